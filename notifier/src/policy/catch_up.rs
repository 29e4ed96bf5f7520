//! Defers notices while the state service catches up with a backlog.
//!
//! The service then publishes past states, and each may be outdated by the next one a moment later. So an object with a
//! late state is deferred: its states are tracked as usual, but no recipient is notified. When the catch-up ends, all
//! objects are released together, which makes one notice.
//!
//! If the reports topic has the timestamps of its producers, or if copied reports are overtaken, the service dates each state by
//! its replay instead. Only the times in the votes then show that an alarm has lasted longer than a moment.

use std::ops::Range;

use common::schema::{Cause, ObjectState};
use serde::{Deserialize, Serialize};

use super::{NotificationPolicy, Timing, TrackedObject, incident::TrackedIncident};
use crate::routing::Level;

/// A state is late, and the service is behind, from this lag on. A takeover is shorter.
const MIN_LAG_MS: i64 = 5_000;
/// The catch-up counts as ended after this time without a late state or a reported lag. Longer than the time between
/// two polls of the service.
const MIN_QUIET_MS: i64 = 5_000;
/// A long backlog has longer gaps between its states, so the quiet time grows by the lag divided by this number.
const LAG_PER_QUIET: i64 = 30;
const MAX_QUIET_MS: i64 = 30_000;
/// After the service says that it has caught up, its last states get this time to arrive.
const IN_TRANSIT_MS: i64 = 2_000;
/// No object is deferred for longer, because an overloaded service may never catch up.
const MAX_DEFERRAL_MS: i64 = 10 * 60_000;

/// Why an object is deferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatchUpDeferral {
    /// When its first late state was read, in ms since 1970.
    pub since_ms: i64,
    /// How long after its own time that state was published.
    lag_ms: i64,
}

impl CatchUpDeferral {
    /// How long a catch-up with this lag may go on without another late state.
    fn quiet_ms(self) -> i64 {
        (MIN_QUIET_MS + self.lag_ms / LAG_PER_QUIET).min(MAX_QUIET_MS)
    }

    /// Must the deferral end although the catch-up continues? It at most doubles the delay of an open alarm.
    fn is_expired(self, has_ended: bool, now_ms: i64) -> bool {
        let deferred_ms = now_ms.saturating_sub(self.since_ms);
        deferred_ms >= MAX_DEFERRAL_MS || !has_ended && deferred_ms >= self.lag_ms
    }
}

/// When the report was made that has caused `state`, by its agent's clock.
fn reported_ms(state: &ObjectState) -> Option<i64> {
    let newest_ms = state.votes.iter().map(|vote| vote.observed_at_ms).max()?;
    (state.cause == Cause::Vote).then_some(newest_ms.min(state.since_ms))
}

impl TrackedObject {
    /// Call this before the next `state` is taken. If it ends an alarm that was too short for a notice only because it was
    /// replayed, the notice is owed. Returns the real period of such an alarm.
    pub(super) fn find_fast_replay(
        &mut self,
        state: &ObjectState,
        timing: &Timing,
        now_ms: i64,
    ) -> Option<Range<i64>> {
        let tracked = &self.tracked;
        if Level::of(state) == Level::Alarm {
            return None;
        }
        let began_ms = reported_ms(&tracked.state)?;
        let ended_ms = reported_ms(state).unwrap_or(state.since_ms);
        if tracked.level() != Level::Alarm {
            // The agents were tied between the alarm and its end.
            let is_fast_replay = tracked.is_replayed
                && tracked.lost_alarm().is_some()
                && state.since_ms - ended_ms >= MIN_LAG_MS;
            return is_fast_replay.then_some(tracked.started_ms..ended_ms);
        }
        // A clock that is behind shifts both times alike, and so makes no difference.
        let hidden_ms = (ended_ms - began_ms) - (state.since_ms - tracked.state.since_ms);
        if hidden_ms < MIN_LAG_MS {
            return None;
        }
        let started_ms = began_ms.min(tracked.started_ms);
        // The cap leaves out routes with `after`: operators could not acknowledge an alarm while it waited in Kafka.
        let is_owed =
            self.owe_what_is_due(state.since_ms.min(now_ms) + hidden_ms.min(timing.group_wait_ms));
        is_owed.then_some(started_ms..ended_ms)
    }
}

impl TrackedIncident {
    /// Dates the incident by the `period` of [`TrackedObject::find_fast_replay`].
    pub(super) fn take_real_times(&mut self, period: Option<Range<i64>>) {
        if let Some(period) = period {
            self.is_replayed = true;
            self.started_ms = period.start;
            self.changed_ms = period.end.max(period.start);
        }
    }
}

impl NotificationPolicy {
    /// Call this after each state from the states topic, with its `since_ms` and the timestamp of its record.
    pub(crate) fn published(
        &mut self,
        object_id: &str,
        since_ms: i64,
        published_ms: i64,
        now_ms: i64,
    ) {
        let lag_ms = published_ms.saturating_sub(since_ms);
        // After its own outage, the notifier can read the states of a catch-up that has ended long ago.
        let is_late = lag_ms >= MIN_LAG_MS && now_ms.saturating_sub(published_ms) < MAX_DEFERRAL_MS;
        let deferral = is_late.then_some(CatchUpDeferral {
            since_ms: now_ms,
            lag_ms,
        });
        // A catch-up can stall, so a service that reports its lag must say that it has ended.
        let least_ms = if self.service_reports_lag {
            MAX_DEFERRAL_MS
        } else {
            0
        };
        let end_ms = deferral.map(|deferral| now_ms + deferral.quiet_ms().max(least_ms));
        self.catch_up_end_ms = self.catch_up_end_ms.max(end_ms);
        let Some(object) = self.objects.get_mut(object_id) else {
            return;
        };
        let is_present_alarm = !is_late && object.tracked.level() == Level::Alarm;
        let deferral = object
            .tracked
            .deferral
            .or(deferral)
            .filter(|_| !is_present_alarm);
        if deferral != object.tracked.deferral {
            object.tracked.deferral = deferral;
            object.compare(&self.routes, self.timing);
            self.changed_objects.insert(object_id.to_owned());
        }
    }

    /// Takes the service's own answer to how far its slowest partition is behind.
    pub(super) fn service_is_behind_by(&mut self, lag_ms: i64, now_ms: i64) {
        self.service_reports_lag = true;
        self.catch_up_end_ms = self.catch_up_end_ms.map(|end_ms| match lag_ms {
            MIN_LAG_MS.. => now_ms + MAX_DEFERRAL_MS,
            _ => end_ms.min(now_ms + IN_TRANSIT_MS),
        });
    }

    /// Begins the quiet time again, after a start of the notifier or after its clock was set back.
    pub(super) fn resume_catch_up(&mut self, now_ms: i64) {
        let deferrals = self
            .objects
            .awake()
            .filter_map(|object| object.tracked.deferral);
        self.catch_up_end_ms = deferrals.map(|deferral| now_ms + deferral.quiet_ms()).max();
    }

    /// Ends the deferrals that have expired, or all of them if the catch-up has ended.
    pub(super) fn end_deferrals(&mut self, now_ms: i64) {
        let Some(end_ms) = self.catch_up_end_ms else {
            return;
        };
        let has_caught_up = end_ms <= now_ms;
        for (object_id, object) in self.objects.awake_mut() {
            let has_ended = object.tracked.ended_ms().is_some();
            if object
                .tracked
                .deferral
                .take_if(|deferral| has_caught_up || deferral.is_expired(has_ended, now_ms))
                .is_some()
            {
                object.compare(&self.routes, self.timing);
                self.changed_objects.insert(object_id.clone());
            }
        }
        if has_caught_up {
            self.catch_up_end_ms = None;
        }
    }
}
