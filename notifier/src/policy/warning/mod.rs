//! Decides when operators get a warning: one message that does not ring. Something was or may have been lost, or a spare is
//! gone, but alarms get through.
//!
//! A warning stays open until its cause has been absent for a while. That keeps a cause that comes and goes from sending
//! further messages. A warning that is raised during planned work is deferred until the work ends. Times are in ms since 1970.

use std::{collections::BTreeMap, ops::Range};

use common::http::alerting::PlannedWork;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    conditions::{self, About, Condition, WarningKind},
    outage::checkpoint::OutageCheckpoint,
};
use crate::routing::Address;

mod stops;
mod tracking;

use stops::Stops;

/// Maximum number of open warnings of one kind for an application.
const MAX_OPEN: usize = 10;

/// What tells warnings apart. Each cause has at most one open warning.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WarningCause {
    pub application_id: String,
    pub kind: WarningKind,
    /// The agent, the channel or the time of the event; empty if the kind says all.
    pub about: String,
}

/// A problem that a probe has seen, or an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub kind: WarningKind,
    /// See [`WarningCause::about`].
    pub about: String,
    /// A sentence for people. It can come from outside.
    pub detail: String,
    /// When it last happened; `None` if it lasts.
    pub at_ms: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Warning {
    pub cause: WarningCause,
    pub detail: String,
    pub began_ms: i64,
    /// About when the cause was last seen.
    pub seen_ms: i64,
    /// The periods from which reports may be missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub periods: Vec<Range<i64>>,
}

/// An open warning in the watchdog's checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredWarning {
    pub warning: Warning,
    /// The recipients that have it.
    pub told: Vec<Address>,
}

/// What one round of probes says about an application.
#[derive(Debug, Clone)]
pub(crate) struct WarningProbe<'a> {
    pub application_id: &'a str,
    /// Only the active notifier warns.
    pub is_active: bool,
    /// Is another notifier known to be the active one?
    pub is_standby: bool,
    /// Does Kafka or the service not answer, so that reports are refused?
    pub is_stopped: bool,
    /// Is it stopped, or is a partition not processed? That may become an outage.
    pub is_down: bool,
    /// The latest outage that concerns the application. Its own messages say that reports may be missing.
    pub outage: Option<Range<i64>>,
    /// Will a message report that the notifier was stopped? It may cover stops of the application.
    pub has_unreported_gap: bool,
    /// The present or next planned work.
    pub planned_work: Option<PlannedWork>,
    pub findings: &'a [Finding],
}

impl WarningProbe<'_> {
    fn is_planned(&self, now_ms: i64) -> bool {
        self.planned_work.is_some_and(|work| work.excuses(now_ms))
    }

    /// The finding if all objects are still silenced when that no longer counts as planned work.
    fn find_long_silence(&self, now_ms: i64) -> Option<Finding> {
        let work = self.planned_work?;
        if !work.covers(now_ms) || work.excuses(now_ms) {
            return None;
        }
        let until = Timestamp::from_millisecond(work.until_ms).unwrap_or(Timestamp::MAX);
        Some(Finding {
            kind: WarningKind::Other,
            about: work.from_ms.to_string(),
            detail: format!(
                "all objects have been silenced for 12 hours, and no alarm is sent until {}. Unless that is intended, end the silence on the page.",
                until.strftime("%Y-%m-%d %H:%M UTC")
            ),
            at_ms: None,
        })
    }
}

/// Turns findings into warnings.
#[derive(Debug)]
pub(crate) struct WarningDetector {
    /// The value of `--outage-after`.
    after_ms: i64,
    /// The causes without a warning that were in each round since this time.
    suspected: BTreeMap<WarningCause, i64>,
    /// The warnings that are raised, and wait for the end of planned work.
    deferred: BTreeMap<WarningCause, Warning>,
    open: BTreeMap<WarningCause, Warning>,
    /// By application.
    stops: BTreeMap<String, Stops>,
}

impl WarningCause {
    pub(crate) fn condition(&self) -> Condition {
        conditions::of_warning(self.kind, &self.about)
    }
}

impl Finding {
    fn condition(&self) -> Condition {
        conditions::of_warning(self.kind, &self.about)
    }

    fn cause(&self, application_id: &str) -> WarningCause {
        WarningCause {
            application_id: application_id.to_owned(),
            kind: self.kind,
            about: self.about.clone(),
        }
    }
}

impl WarningDetector {
    pub(crate) fn new(after_ms: i64) -> Self {
        Self {
            after_ms,
            suspected: BTreeMap::new(),
            deferred: BTreeMap::new(),
            open: BTreeMap::new(),
            stops: BTreeMap::new(),
        }
    }

    /// Takes the next round for one application.
    pub(crate) fn observe(&mut self, probe: &WarningProbe<'_>, now_ms: i64) {
        self.add_up_stops(probe, now_ms);
        let mut suspected = BTreeMap::new();
        let long_silence = probe.find_long_silence(now_ms);
        for finding in probe.findings.iter().chain(&long_silence) {
            if probe.is_active && self.is_news(finding, probe, now_ms) {
                let cause = finding.cause(probe.application_id);
                let since_ms = self
                    .suspected
                    .get(&cause)
                    .map_or(now_ms, |ms| now_ms.min(*ms));
                self.confirm(&cause, finding, since_ms, now_ms);
                suspected.insert(cause, since_ms);
            }
        }
        self.suspected
            .retain(|cause, _| cause.application_id != probe.application_id);
        self.suspected.extend(suspected);
        self.open.retain(|cause, warning| {
            (now_ms - warning.seen_ms).abs() < cause.condition().quiet_ms(self.after_ms)
        });
        if !probe.is_planned(now_ms) {
            self.open_deferred(probe);
        }
    }

    /// Opens the deferred warnings of an application. One about stops waits for a gap, so that they share a message.
    fn open_deferred(&mut self, probe: &WarningProbe<'_>) {
        let ready = self.deferred.extract_if(.., |cause, _| {
            let awaits_gap = cause.kind == WarningKind::Stops && probe.has_unreported_gap;
            cause.application_id == probe.application_id && !awaits_gap
        });
        self.open.extend(ready);
    }

    /// Is `finding` neither too old, nor a loss that operators know or will know of? A lasting problem counts only outside
    /// of planned work, because the work may fix it.
    fn is_news(&self, finding: &Finding, probe: &WarningProbe<'_>, now_ms: i64) -> bool {
        let Some(at_ms) = finding.at_ms else {
            return !probe.is_planned(now_ms);
        };
        if finding.kind == WarningKind::VotersLost && probe.is_planned(now_ms) {
            return false;
        }
        // Reports that have waited in the agents arrive a moment after the gap, and are too late.
        let is_known = probe
            .outage
            .iter()
            .any(|gap| (gap.start..gap.end.saturating_add(self.after_ms / 2)).contains(&at_ms));
        let is_covered = finding.kind == WarningKind::ReportsLost && (is_known || probe.is_down);
        now_ms - at_ms < finding.condition().quiet_ms(self.after_ms) && !is_covered
    }

    /// Keeps the warning of `cause` open, or opens it if the finding has lasted long enough.
    fn confirm(&mut self, cause: &WarningCause, finding: &Finding, since_ms: i64, now_ms: i64) {
        let seen_ms = finding.at_ms.unwrap_or(now_ms).min(now_ms);
        if let Some(open) = self.open.get_mut(cause).or(self.deferred.get_mut(cause)) {
            // Each change of a warning is a write to the journal. Objects that lose their voters now are named in the next
            // warning, so they must not keep this one open.
            if seen_ms - open.seen_ms >= self.after_ms && finding.kind != WarningKind::VotersLost {
                open.seen_ms = seen_ms;
            }
        } else if now_ms - since_ms >= finding.condition().wait_ms(self.after_ms) {
            self.raise(Warning {
                cause: cause.clone(),
                detail: finding.detail.clone(),
                began_ms: since_ms.min(seen_ms),
                seen_ms,
                periods: Vec::new(),
            });
        }
    }

    /// While a warning about short stops is open, further ones wait for the next. Planned stops can be as long as an outage,
    /// so they get a warning of their own.
    fn add_up_stops(&mut self, probe: &WarningProbe<'_>, now_ms: i64) {
        let id = probe.application_id;
        let condition = conditions::of_warning(WarningKind::Stops, "");
        let least_ms = condition.wait_ms(self.after_ms);
        let has_room = self.has_room(id, WarningKind::Stops);
        let stops = self.stops.entry(id.to_owned()).or_default();
        stops.observe(probe.is_stopped, probe.is_planned(now_ms), now_ms);
        if let Some(outage) = &probe.outage {
            stops.forget_within(outage, least_ms);
        }
        if probe.is_stopped {
            return;
        }
        let Some(start_ms) = stops.start_if_longer(least_ms) else {
            return stops.forget_before(now_ms - condition.quiet_ms(self.after_ms));
        };
        let cause = WarningCause {
            application_id: id.to_owned(),
            kind: WarningKind::Stops,
            about: match stops.are_planned {
                true => start_ms.to_string(),
                false => String::new(),
            },
        };
        let is_raised = self.open.contains_key(&cause) || self.deferred.contains_key(&cause);
        // A notifier that has just started learns only from the journal whether it is the active one.
        let is_undecided = stops.are_planned && !probe.is_active && !probe.is_standby;
        if is_raised || is_undecided || !has_room {
            return;
        }
        let periods = stops.take();
        if probe.is_active {
            self.raise(Warning::of_periods(cause, periods, now_ms));
        }
    }

    /// Raises a warning without a wait, unless its cause has one, or there are too many of its kind. The next call of
    /// [`Self::observe`] outside of planned work opens it.
    pub(crate) fn raise(&mut self, warning: Warning) {
        let cause = &warning.cause;
        if !self.open.contains_key(cause) && self.has_room(&cause.application_id, cause.kind) {
            self.deferred.entry(cause.clone()).or_insert(warning);
        }
    }

    /// Continues from the `checkpoint` in the journal of the application `id`. A warning that no recipient has yet is deferred
    /// again during planned work.
    pub(crate) fn restore(&mut self, checkpoint: &OutageCheckpoint, id: &str) {
        for StoredWarning { warning, told } in checkpoint.warnings_of(id) {
            self.raise(warning.clone());
            if !told.is_empty() {
                self.open.extend(self.deferred.remove_entry(&warning.cause));
            }
        }
        if checkpoint.is_planned(id) {
            let stops = self.stops.entry(id.to_owned()).or_default();
            stops.resume(checkpoint.stopped_since.get(id).copied(), checkpoint.at_ms);
        }
    }

    fn has_room(&self, application_id: &str, kind: WarningKind) -> bool {
        let all = self.open.keys().chain(self.deferred.keys());
        let similar =
            all.filter(|other| other.kind == kind && other.application_id == application_id);
        similar.count() < MAX_OPEN
    }

    /// The open warnings.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        self.open.values().cloned().collect()
    }

    /// The warnings that wait for the end of planned work, for the checkpoint.
    pub(crate) fn deferred_warnings(&self) -> impl Iterator<Item = StoredWarning> {
        self.deferred.values().map(|warning| StoredWarning {
            warning: warning.clone(),
            told: Vec::new(),
        })
    }

    /// For each application that does not respond: since when.
    pub(crate) fn stopped_since(&self) -> BTreeMap<String, i64> {
        let all = self.stops.iter();
        all.filter_map(|(id, stops)| Some((id.clone(), stops.since_ms()?)))
            .collect()
    }
}

impl Warning {
    /// A warning about something that has happened once, at `now_ms`.
    pub(crate) fn of_event(
        application_id: &str,
        kind: WarningKind,
        detail: String,
        now_ms: i64,
    ) -> Self {
        Self {
            cause: WarningCause {
                application_id: application_id.to_owned(),
                kind,
                about: now_ms.to_string(),
            },
            detail,
            began_ms: now_ms,
            seen_ms: now_ms,
            periods: Vec::new(),
        }
    }

    /// A warning that reports from these `periods` may be missing.
    pub(super) fn of_periods(cause: WarningCause, periods: Vec<Range<i64>>, now_ms: i64) -> Self {
        Self {
            cause,
            detail: String::new(),
            began_ms: periods.first().map_or(now_ms, |first| first.start),
            seen_ms: now_ms,
            periods,
        }
    }

    /// The agent or the application, for the subject of a message.
    pub(crate) fn name(&self) -> &str {
        let cause = &self.cause;
        if cause.condition().about == About::Agent && !cause.about.is_empty() {
            &cause.about
        } else {
            &cause.application_id
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
