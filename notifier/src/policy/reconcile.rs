//! Compares the tracked incidents with the present alarms of the state service, and corrects them.
//!
//! The list of alarms races with the states topic, so a difference only makes an object a suspect. A record about the
//! object clears the suspicion. If none comes, the object's state is read from the service, and only that state counts.
//! Times are in ms since 1970.

use std::collections::{BTreeSet, HashMap};

use common::schema::{Basis, ObjectState};

use super::{
    NotificationPolicy,
    incident::{TrackedIncident, normal_state},
    subject::Subject,
};
use crate::routing::{Level, RouteTarget, STATE_LOST};

/// Time between two comparisons. If the list is slow, the time is a multiple of its duration, up to the maximum.
const INTERVAL_MS: i64 = 30_000;
const MAX_INTERVAL_MS: i64 = 75_000;
const INTERVAL_PER_DURATION: i64 = 20;
/// Pause after a failed request, while notices wait for the comparison.
const RETRY_MS: i64 = 2_000;
/// How long the topic gets to explain a difference.
const SETTLE_MS: i64 = 5_000;
/// Maximum number of states in one request.
const MAX_STATES: usize = 200;
/// After a start, alarms and ends wait at most this long for the first comparison. Ends wait longer: a late alarm does
/// more harm than a false one, but a false end does more harm than a late one.
const MAX_ALARM_WAIT_MS: i64 = 15_000;
const MAX_END_WAIT_MS: i64 = 10 * 60_000;
/// If no comparison is possible after a gap, ends wait this long for the states that the service publishes again.
const REPUBLISH_WAIT_MS: i64 = 45_000;
/// How long a correction is remembered. An open transaction can hold back the topic for this time.
const CORRECTION_TTL_MS: i64 = 15 * 60_000;

/// What to ask the state service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ComparisonRequest {
    Alarms,
    States(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ComparisonAnswer {
    /// All objects in trouble, by id.
    Alarms(HashMap<String, ListedAlarm>),
    /// The state of each object; `None` if the service does not know the object.
    States(Vec<(String, Option<ObjectState>)>),
    /// The service does not answer, or its answer is partial or behind.
    Failed,
    /// The notifier has no login for the service, or the service has no such list.
    Unsupported,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListedAlarm {
    pub version: i64,
    /// `false` if the object is listed for its incident or its override.
    pub is_alarm: bool,
}

/// The progress of the comparisons. The journal does not store it.
#[derive(Debug, Default)]
pub(super) struct Reconciliation {
    /// When the request was made whose answer is awaited.
    asked_ms: Option<i64>,
    next_ms: i64,
    interval_ms: i64,
    suspects: BTreeSet<String>,
    /// The version and the time of each state that was taken from the service, and when it was taken.
    corrections: HashMap<String, ((i64, i64), i64)>,
    /// Until when unconfirmed alarms and ends wait.
    alarm_deadline_ms: Option<i64>,
    end_deadline_ms: Option<i64>,
    /// What replaces `end_deadline_ms` if no comparison is possible.
    blind_deadline_ms: i64,
}

impl Reconciliation {
    pub(super) fn has_deadline(&self) -> bool {
        self.alarm_deadline_ms.or(self.end_deadline_ms).is_some()
    }

    pub(super) fn forget(&mut self, object_id: &str) {
        self.suspects.remove(object_id);
        self.corrections.remove(object_id);
    }
}

/// Is `state` earlier than the state with this version and time? Neither alone shows it: versions are used again after a
/// deletion or a loss, and clocks are set back.
fn is_before(state: &ObjectState, (version, since_ms): (i64, i64)) -> bool {
    state.version < version && state.since_ms < since_ms
}

/// Does an import take back the override in `known`? It publishes the `earlier` state with its own verdict as the previous
/// one, and keeps all alarms that votes have raised.
fn is_undone_override(known: &ObjectState, earlier: &ObjectState) -> bool {
    known.basis == Basis::Override && earlier.previous_verdict.as_ref() == Some(&earlier.verdict)
}

/// The state that ends an alarm which the service has lost. It has the alarm's version, so earlier states stay earlier.
fn lost_state(known: &ObjectState, now_ms: i64) -> ObjectState {
    let mut state = normal_state(
        &known.object_id,
        &known.scenario,
        STATE_LOST,
        known.since_ms,
    );
    state.version = known.version;
    state.verdict_since_ms = Some(now_ms);
    state.unit.clone_from(&known.unit);
    state.fields.clone_from(&known.fields);
    state
}

fn differs(tracked: &TrackedIncident, listed: Option<ListedAlarm>) -> bool {
    let own = ListedAlarm {
        version: tracked.state.version,
        is_alarm: tracked.level() == Level::Alarm,
    };
    listed.map_or(tracked.may_be_alarm(), |listed| listed != own)
}

impl NotificationPolicy {
    /// What `state` means for the recipients, who must not get a past state as the end of an alarm. `None` if nothing.
    pub(super) fn as_news(&mut self, mut state: ObjectState, now_ms: i64) -> Option<ObjectState> {
        let own = &mut self.reconciliation;
        let corrected = own.corrections.get(&state.object_id);
        if corrected.is_some_and(|(taken, _)| is_before(&state, *taken)) {
            return None;
        }
        own.forget(&state.object_id);
        let tracked = self.objects.get(&state.object_id).map(|o| &o.tracked);
        let Some(later) =
            tracked.filter(|t| is_before(&state, (t.state.version, t.state.since_ms)))
        else {
            return Some(state);
        };
        match Level::of(&state) {
            Level::Alarm => Some(state),
            _ if is_undone_override(&later.state, &state) => {
                state.verdict_since_ms = Some(now_ms);
                Some(state)
            }
            _ if later.may_be_alarm() => Some(lost_state(&later.state, now_ms)),
            _ => None,
        }
    }

    /// Holds back the notices about all known objects until they are compared. Call this once the topic was read after a
    /// start, because it can have lost records that the notifier has never seen. `has_gap` says that this is likely.
    pub(crate) fn await_comparison(&mut self, has_gap: bool, now_ms: i64) {
        let own = &mut self.reconciliation;
        own.alarm_deadline_ms = Some(now_ms + MAX_ALARM_WAIT_MS);
        own.end_deadline_ms = Some(now_ms + MAX_END_WAIT_MS);
        own.blind_deadline_ms = if has_gap {
            now_ms + REPUBLISH_WAIT_MS
        } else {
            0
        };
        for object in self.objects.wake_all().values_mut() {
            object.set_unconfirmed(
                object.tracked.subject.is_object(),
                &self.routes,
                self.timing,
            );
        }
    }

    /// Releases the notices that have waited too long for a comparison.
    pub(super) fn release_unconfirmed(&mut self, now_ms: i64) {
        let own = &mut self.reconciliation;
        let alarms = own
            .alarm_deadline_ms
            .take_if(|at_ms| is_wait_over(*at_ms, MAX_ALARM_WAIT_MS, now_ms))
            .is_some();
        let all = own
            .end_deadline_ms
            .take_if(|at_ms| is_wait_over(*at_ms, MAX_END_WAIT_MS, now_ms))
            .is_some();
        if alarms || all {
            self.confirm(|tracked| all || tracked.level() != Level::Normal);
        }
    }

    fn confirm(&mut self, is_confirmed: impl Fn(&TrackedIncident) -> bool) {
        for object in self
            .objects
            .awake_mut()
            .values_mut()
            .filter(|o| is_confirmed(&o.tracked))
        {
            object.set_unconfirmed(false, &self.routes, self.timing);
        }
    }

    /// The request that is due, if any. Call [`Self::compared`] with its answer.
    pub(crate) fn comparison_request(&mut self, now_ms: i64) -> Option<ComparisonRequest> {
        let own = &mut self.reconciliation;
        if own.asked_ms.is_some() || (1..=MAX_INTERVAL_MS).contains(&(own.next_ms - now_ms)) {
            return None;
        }
        own.asked_ms = Some(now_ms);
        own.corrections
            .retain(|_, (_, at_ms)| now_ms - *at_ms < CORRECTION_TTL_MS);
        Some(if own.suspects.is_empty() {
            ComparisonRequest::Alarms
        } else {
            ComparisonRequest::States(own.suspects.iter().take(MAX_STATES).cloned().collect())
        })
    }

    /// Takes the answer to the last request. Returns the number of objects that it has corrected.
    pub(crate) fn compared(&mut self, answer: ComparisonAnswer, now_ms: i64) -> usize {
        let own = &mut self.reconciliation;
        let asked_ms = own.asked_ms.take().unwrap_or(now_ms);
        let mut corrected = 0;
        own.next_ms = now_ms + INTERVAL_MS;
        let pause_ms = match answer {
            ComparisonAnswer::Failed => {
                own.suspects.clear();
                if own.end_deadline_ms.is_some() {
                    own.next_ms = now_ms + RETRY_MS;
                }
                return 0;
            }
            ComparisonAnswer::Unsupported => {
                own.suspects.clear();
                own.alarm_deadline_ms = own.alarm_deadline_ms.min(Some(now_ms));
                own.end_deadline_ms = own.end_deadline_ms.min(Some(own.blind_deadline_ms));
                return 0;
            }
            ComparisonAnswer::Alarms(list) => {
                own.interval_ms = ((now_ms - asked_ms) * INTERVAL_PER_DURATION)
                    .clamp(INTERVAL_MS, MAX_INTERVAL_MS);
                let suspects = self.suspects(list, asked_ms, now_ms);
                self.confirm(|tracked| !suspects.contains(&tracked.state.object_id));
                self.reconciliation.suspects = suspects;
                SETTLE_MS
            }
            ComparisonAnswer::States(states) => {
                for (object_id, state) in states {
                    corrected += usize::from(self.correct(object_id, state, now_ms));
                }
                0
            }
        };
        let own = &mut self.reconciliation;
        own.next_ms = now_ms + pause_ms;
        if own.suspects.is_empty() {
            own.next_ms = now_ms + own.interval_ms;
            own.end_deadline_ms = own.end_deadline_ms.min(Some(now_ms));
        }
        corrected
    }

    /// The objects about which `list` and the journal disagree.
    fn suspects(
        &self,
        mut list: HashMap<String, ListedAlarm>,
        asked_ms: i64,
        now_ms: i64,
    ) -> BTreeSet<String> {
        let mut suspects = BTreeSet::new();
        for (id, object) in self.objects.all() {
            let tracked = &object.tracked;
            let listed = list.remove(id);
            // In a storm, many objects change while the list is read. Asking for each of them would add to the load.
            let is_newer = (asked_ms..now_ms).contains(&tracked.state.since_ms);
            if tracked.subject.is_object() && !is_newer && differs(tracked, listed) {
                suspects.insert(id.clone());
            }
        }
        list.retain(|id, listed| {
            listed.is_alarm && matches!(RouteTarget::parse(id), RouteTarget::Object(..))
        });
        suspects.extend(list.into_keys());
        suspects
    }

    /// Takes the present state of a suspect. Returns `true` if the journal was wrong.
    fn correct(&mut self, object_id: String, state: Option<ObjectState>, now_ms: i64) -> bool {
        if !self.reconciliation.suspects.contains(&object_id) {
            return false;
        }
        self.reconciliation.forget(&object_id);
        let tracked = self.objects.get(&object_id).map(|o| &o.tracked);
        let taken = state.as_ref().map(|state| (state.version, state.since_ms));
        let news = match (state, tracked) {
            (None, Some(own)) if own.may_be_alarm() => Some(lost_state(&own.state, now_ms)),
            (Some(state), Some(TrackedIncident { state: own, .. }))
                if taken == Some((own.version, own.since_ms)) && state.verdict == own.verdict =>
            {
                None
            }
            (Some(state), Some(_)) => self.as_news(state, now_ms),
            (state, _) => state.filter(|state| Level::of(state) == Level::Alarm),
        };
        let Some(state) = news else {
            return false;
        };
        self.track(Subject::Object, state, now_ms);
        let corrections = &mut self.reconciliation.corrections;
        corrections.extend(taken.map(|taken| (object_id, (taken, now_ms))));
        true
    }
}

/// A wait is also over if its deadline is further away than `wait_ms`, because the clock was set back then.
fn is_wait_over(deadline_ms: i64, wait_ms: i64, now_ms: i64) -> bool {
    !(1..=wait_ms).contains(&(deadline_ms - now_ms))
}
