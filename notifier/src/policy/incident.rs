//! The notifier's copy of an object's latest state and of its incident.
//!
//! The incident is the one in the state. A compacted topic can hold states without one, so the rules of [`common::schema::incident`]
//! derive it from their verdicts.

use common::{
    now_ms,
    schema::{
        Basis, Cause, Evidence, Fields, Incident, ObjectState, Phase, Severity, Taken,
        incident::{CALM_FOR_MS, IncidentInput, shortened},
    },
};
use serde::{Deserialize, Serialize};

use super::{Timing, catch_up::CatchUpDeferral, subject::Subject};
use crate::routing::{Level, RouteTarget, routes::Routes};

/// Maximum number of votes of a state that are kept. Messages show no more.
const MAX_VOTES: usize = 50;
/// Maximum length in bytes of a text from agents or operators that is kept.
const MAX_TEXT_BYTES: usize = 400;
/// How long the state service gets to publish the end of a silence, or the silence that follows it; in ms.
const SILENCE_GRACE_MS: i64 = 10_000;

/// An object, from a change of its verdict until the end of the incident. A later alarm gets a new value. All times are
/// in ms since 1970, and none is later than the notifier's clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TrackedIncident {
    /// The latest state, with long texts and lists truncated. Unlike the published state, it keeps the incident after
    /// its end, and keeps the previous verdict when the state is published again with the same verdict.
    pub state: ObjectState,
    /// The number of votes for the verdict, and of all votes.
    pub agents: (usize, usize),
    /// The verdict before `started_ms`; `None` if the object had no state.
    pub before: Option<String>,
    /// The verdict of the last alarm; `None` if there is no incident.
    pub last_alarm: Option<String>,
    /// When the incident began. Without an incident, when the verdict first changed.
    pub started_ms: i64,
    /// When the verdict last changed.
    pub changed_ms: i64,
    /// Since when the notifier knows that the incident is neither acknowledged nor silenced.
    #[serde(default = "now_ms")]
    pub unattended_ms: i64,
    /// Set for a published incident, until an acknowledgement or a silence ends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_first_alert: bool,
    /// What the agents measured during the incident.
    pub evidence: Option<Evidence>,
    #[serde(default, rename = "agent", skip_serializing_if = "Subject::is_object")]
    pub subject: Subject,
    /// Set while notices wait for the [comparison](super::reconcile) with the state service, or for a probe.
    #[serde(skip)]
    pub is_unconfirmed: bool,
    /// Set while the latest state may be a stage of a replay.
    #[serde(default, rename = "hold", skip_serializing_if = "Option::is_none")]
    pub deferral: Option<CatchUpDeferral>,
    /// Has the object been deferred, without an alarm after that?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replayed: bool,
    /// The expiry of the last silence that the notifier has ended by its own clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expired_silence_ms: Option<i64>,
    /// Has the incident ended only because its alerts have expired, and has no agent voted since?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_expired: bool,
    /// The values of fields by which routes have selected the object. Such a route keeps the incident until its end, even if
    /// the field changes or disappears.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matched_fields: Vec<Fields>,
}

impl TrackedIncident {
    /// Starts to track the object of `state`.
    pub(crate) fn new(state: ObjectState, timing: &Timing, now_ms: i64) -> Self {
        let started_ms = verdict_since_ms(&state, now_ms);
        // A state that was published again, for example for an acknowledgement, has its own verdict as the previous one.
        // Recipients must still be told of such an alarm, so it counts as the object's first state.
        let is_alarm = Level::of(&state) == Level::Alarm;
        let before = state.previous_verdict.clone();
        let mut without_incident = state.clone();
        without_incident.incident = None;
        let mut tracked = Self {
            before: before.filter(|before| !is_alarm || *before != state.verdict),
            state: without_incident,
            agents: (0, 0),
            last_alarm: None,
            started_ms,
            changed_ms: started_ms,
            unattended_ms: now_ms,
            is_first_alert: state.incident.is_some(),
            evidence: None,
            subject: Subject::Object,
            is_unconfirmed: false,
            deferral: None,
            is_replayed: false,
            expired_silence_ms: None,
            has_expired: false,
            matched_fields: Vec::new(),
        };
        tracked.update(state, timing, now_ms);
        tracked
    }

    /// Notes which routes select the latest state by its fields.
    pub(super) fn match_fields(&mut self, routes: &Routes) {
        if let Some(fields) = &self.state.fields {
            routes.add_matches(fields, &mut self.matched_fields);
        }
    }

    /// What selects the routes of this incident.
    pub(super) fn target(&self) -> RouteTarget<'_> {
        let target = self.subject.target(&self.state.object_id);
        target.with_fields(&self.matched_fields)
    }

    /// Does `state` begin another incident? The caller then needs [`Self::new`] instead of [`Self::update`].
    pub(crate) fn is_replaced_by(&self, state: &ObjectState, timing: &Timing, now_ms: i64) -> bool {
        // Compaction can have removed the states between two incidents, and another problem ends a dismissed one without a state.
        let incident = state.incident.as_ref();
        let has_missed_end = incident.is_some_and(|incident| incident.began_ms > self.changed_ms)
            && self.state.incident.as_ref().map(|own| &own.id) != incident.map(|new| &new.id)
            && (self.ended_ms().is_none() || self.state.is_released());
        Level::of(state) == Level::Alarm
            && (has_missed_end || !self.is_open(timing, verdict_since_ms(state, now_ms)))
    }

    /// Takes the next state of the object.
    pub(crate) fn update(&mut self, mut state: ObjectState, timing: &Timing, now_ms: i64) {
        let level = Level::of(&state);
        let at_ms = verdict_since_ms(&state, now_ms);
        let is_changed = state.verdict != self.state.verdict;
        let is_open = level == Level::Alarm || self.is_open(timing, state.since_ms.min(now_ms));
        // A service that catches up can publish the silence again, and its second end would page again.
        state
            .silence
            .take_if(|silence| Some(silence.expires_at_ms) <= self.expired_silence_ms);
        state.previous_verdict = self.state.previous_verdict.take();
        if is_changed {
            state.previous_verdict = Some(self.state.verdict.clone());
            self.changed_ms = at_ms;
        }
        if level == Level::Alarm {
            self.last_alarm = Some(state.verdict.clone());
        }
        // If an acknowledgement ends because its incident is over, recipients must not be notified again.
        let was_attended = self.state.silence.is_some() || is_open && self.is_attended();
        self.has_expired = (self.has_expired || ends_by_expiry(&state))
            && state.votes.is_empty()
            && state.override_.is_none();
        self.agents = count_votes(&state);
        let own = self.state.incident.take();
        let published = state.incident.take();
        self.evidence = worst(self.evidence.take(), state.evidence.as_ref());
        self.state = state;
        if was_attended && !self.is_attended() {
            self.unattended_ms = now_ms;
            self.is_first_alert = false;
        }
        self.state.incident = if is_open {
            published.or_else(|| self.derive(own, is_changed))
        } else {
            own
        };
        if let Some(peak) = self.state.incident.as_ref().and_then(|i| i.peak.as_ref()) {
            let peak = Evidence::new(peak.kind.clone(), peak.measured());
            self.evidence = worst(self.evidence.take(), Some(&peak));
        }
        shorten(&mut self.state);
    }

    /// When the notifier ends the silence by its own clock.
    pub(super) fn silence_end_ms(&self) -> Option<i64> {
        let silence = self.state.silence.as_ref()?;
        Some(silence.expires_at_ms.saturating_add(SILENCE_GRACE_MS))
    }

    /// Removes a silence whose time has passed, unless the state may be a stage of a replay. Returns `true` if it did.
    pub(super) fn end_expired_silence(&mut self, now_ms: i64) -> bool {
        let is_expired =
            self.deferral.is_none() && self.silence_end_ms().is_some_and(|ms| ms <= now_ms);
        let Some(silence) = self.state.silence.take_if(|_| is_expired) else {
            return false;
        };
        self.expired_silence_ms = Some(silence.expires_at_ms);
        if !self.is_attended() {
            self.unattended_ms = now_ms;
            self.is_first_alert = false;
        }
        true
    }

    /// Journal rows written before incidents existed have none. Derives one from the verdict.
    pub(crate) fn upgrade(&mut self) {
        if self.level() == Level::Alarm {
            self.last_alarm = Some(self.state.verdict.clone());
        }
        let stored = self.state.incident.take();
        self.state.incident = stored.or_else(|| self.derive(None, true));
    }

    /// The incident after the latest state, if the state service has published none. `own` is the incident so far.
    fn derive(&self, own: Option<Incident>, is_changed: bool) -> Option<Incident> {
        let state = &self.state;
        let alarm = self.last_alarm.as_deref()?;
        let severity = state.severity.filter(|s| *s != Severity::Normal);
        let severity = severity.unwrap_or(Severity::Critical);
        let object_id = state.object_id.as_bytes();
        let is_new = own.is_none();
        let mut incident =
            own.unwrap_or_else(|| Incident::begin(object_id, alarm, severity, self.started_ms));
        let sight = match (self.level(), state.basis, state.cause) {
            (Level::Alarm, ..) => IncidentInput::Alarm(alarm, severity),
            (Level::Normal, _, Cause::Expiry) => IncidentInput::NormalByExpiry,
            (Level::Normal, ..) => IncidentInput::Normal,
            (Level::Unknown, Basis::Tie, _) => IncidentInput::Tied,
            (Level::Unknown, ..) => IncidentInput::Silent,
        };
        // The incident rules only check whether the list of agreeing agents is empty. Old states do not always name an
        // agent, so an empty id stands in.
        let is_by_agents = state.basis != Basis::Override || self.agents.0 > 0;
        if is_by_agents && (is_new || self.level() == Level::Alarm) {
            incident.agree("");
        }
        if is_changed {
            incident.see(sight, self.changed_ms, CALM_FOR_MS);
        }
        let taken = state.acknowledgement.clone().map(|taken| Taken {
            operator: taken.operator,
            note: None,
            at_ms: taken.set_at_ms,
        });
        incident.taken = incident.taken.or(taken);
        Some(incident)
    }

    /// The level of the latest state.
    pub(crate) fn level(&self) -> Level {
        Level::of(&self.state)
    }

    /// When the object became normal; `None` while the alarm goes on or may go on, and without an incident.
    pub(crate) fn ended_ms(&self) -> Option<i64> {
        Some(self.state.incident.as_ref()?.ended_ms?.min(self.changed_ms))
    }

    /// When the incident is over for the recipients, unless the alarm comes back; `None` if [`Self::ended_ms`] is.
    pub(crate) fn over_ms(&self, timing: &Timing) -> Option<i64> {
        let incident = self.state.incident.as_ref()?;
        // Only a dismissal publishes an incident that is over. Its alarm cannot come back, so there is nothing to wait for.
        if incident.phase == Phase::Over {
            return self.ended_ms();
        }
        // An incident that an operator has set to normal has no `over_ms`, but it ends for the recipients.
        let calm_ms = incident
            .over_ms
            .and_then(|ms| ms.checked_sub(incident.ended_ms?));
        let calm_ms = timing.keep_firing_ms.or(calm_ms).unwrap_or(CALM_FOR_MS);
        Some(self.ended_ms()?.saturating_add(calm_ms))
    }

    /// Is there an incident that is not over at `now_ms`?
    pub(crate) fn is_open(&self, timing: &Timing, now_ms: i64) -> bool {
        self.last_alarm.is_some() && self.over_ms(timing).is_none_or(|over_ms| now_ms < over_ms)
    }

    /// The verdict of the last alarm, if the alarm may go on although the object is undetermined.
    pub(crate) fn lost_alarm(&self) -> Option<&str> {
        let is_lost = self.level() == Level::Unknown && self.ended_ms().is_none();
        self.last_alarm.as_deref().filter(|_| is_lost)
    }

    /// Does an alarm go on, or may it?
    pub(crate) fn may_be_alarm(&self) -> bool {
        self.level() == Level::Alarm || self.lost_alarm().is_some()
    }

    /// The time in the key of a pager's alert. The first one comes from the state, so that an alert which the journal has
    /// lost is triggered again with the same key.
    pub(super) fn alert_since_ms(&self) -> i64 {
        if self.is_first_alert {
            self.started_ms
        } else {
            self.unattended_ms
        }
    }

    /// Has an operator acknowledged or silenced the object?
    pub(crate) fn is_attended(&self) -> bool {
        self.state.acknowledgement.is_some() || self.state.silence.is_some()
    }
}

/// A normal state that no state service has published: that of a deleted object, another [`Subject`], or a test.
pub(super) fn normal_state(
    object_id: &str,
    scenario: &str,
    verdict: &str,
    since_ms: i64,
) -> ObjectState {
    ObjectState {
        object_id: object_id.to_owned(),
        scenario: scenario.to_owned(),
        verdict: verdict.to_owned(),
        previous_verdict: None,
        basis: Basis::Override,
        cause: Cause::Override,
        since_ms,
        version: 1,
        votes: Vec::new(),
        override_: None,
        severity: Some(Severity::Normal),
        evidence: None,
        acknowledgement: None,
        silence: None,
        verdict_since_ms: None,
        why: None,
        unit: None,
        kept_until_ms: None,
        field_roles: None,
        reason: None,
        fields: None,
        incident: None,
    }
}

/// The number of votes for the verdict, and of all votes.
pub(crate) fn count_votes(state: &ObjectState) -> (usize, usize) {
    let agree = state.votes.iter().filter(|v| v.verdict == state.verdict);
    (agree.count(), state.votes.len())
}

/// Does the incident end with this state, although expired or withdrawn alerts have only left too few votes for a verdict?
fn ends_by_expiry(state: &ObjectState) -> bool {
    let ended_ms = state
        .incident
        .as_ref()
        .and_then(|incident| incident.ended_ms);
    (state.basis, ended_ms) == (Basis::NoQuorum, Some(state.since_ms))
        && state.cause != Cause::Override
}

/// When the object got its verdict. A stored state can have only the time of its last change.
fn verdict_since_ms(state: &ObjectState, now_ms: i64) -> i64 {
    state.verdict_since_ms.unwrap_or(state.since_ms).min(now_ms)
}

/// The evidence with the higher rate. If it has no kind, it gets that of the other evidence.
pub(crate) fn worst(old: Option<Evidence>, new: Option<&Evidence>) -> Option<Evidence> {
    let mut both: Vec<Evidence> = new.cloned().into_iter().chain(old).collect();
    if let [new, old] = &both[..]
        && old.measured() > new.measured()
    {
        both.reverse();
    }
    let kind = both.iter().find_map(|evidence| evidence.kind.as_deref());
    let kind = kind.map(|kind| shortened(kind).to_owned());
    Some(Evidence::new(kind, both.first()?.measured()))
}

/// Cuts everything that agents and operators can make long, so that each row of the journal fits into a Kafka record.
pub(super) fn shorten(state: &mut ObjectState) {
    state.votes.truncate(MAX_VOTES);
    state.votes.shrink_to_fit();
    state.evidence = None;
    let mut texts: Vec<&mut String> = state.votes.iter_mut().map(|v| &mut v.agent_id).collect();
    let set = state
        .override_
        .as_mut()
        .map(|o| [&mut o.operator, &mut o.note]);
    let taken = state.acknowledgement.as_mut();
    let taken = taken.map(|a| [&mut a.operator, &mut a.note]);
    texts.extend([set, taken].into_iter().flatten().flatten().flatten());
    if let Some(silence) = &mut state.silence {
        silence.operator = None;
        silence.note = None;
    }
    if let Some(incident) = &mut state.incident {
        incident.agents.truncate(1);
        incident.pauses = Vec::new();
        if let Some(details) = &mut incident.details {
            details.actions = Vec::new();
            details.changes = Vec::new();
            details.findings_left_out += super::notice::keep_shown(&mut details.findings);
        }
        texts.extend(incident.taken.iter_mut().flat_map(|t| &mut t.operator));
    }
    for text in texts {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        text.shrink_to_fit();
    }
}
