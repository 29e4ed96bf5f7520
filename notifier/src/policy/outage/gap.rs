//! Gaps: outages that are noticed only afterwards, such as a reboot, a paused machine, or records that Kafka has lost.
//! They are over by then, so they ring no pager.

use serde::{Deserialize, Serialize};

use super::{Outage, OutageCause, OutageDetector, OutageScope, ProbeFailure, ScopeHistory};
use crate::policy::{
    conditions::WarningKind,
    warning::{Warning, WarningCause},
};

/// A shorter pause of the process is never reported, even with a short `--outage-after`.
const MIN_PAUSE_MS: i64 = 5_000;

/// A gap that is not reported yet. It lasts until the probes succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub began_ms: i64,
    /// Was it found that Kafka has lost records?
    pub has_lost_records: bool,
    /// Have the notifier and Kafka stopped together, so that a loss could have left no trace?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unclean: bool,
}

impl Gap {
    pub(crate) fn unwatched(began_ms: i64) -> Self {
        Self {
            began_ms,
            has_lost_records: false,
            is_unclean: false,
        }
    }

    pub(crate) fn unclean(began_ms: i64) -> Self {
        Self {
            is_unclean: true,
            ..Self::unwatched(began_ms)
        }
    }

    pub(crate) fn lost_records(began_ms: i64) -> Self {
        Self {
            has_lost_records: true,
            ..Self::unwatched(began_ms)
        }
    }

    /// The gap that covers both.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            began_ms: self.began_ms.min(other.began_ms),
            has_lost_records: self.has_lost_records || other.has_lost_records,
            is_unclean: self.is_unclean || other.is_unclean,
        }
    }

    /// `None` if it is only known that no notifier was at work.
    pub(super) fn warning_kind(self) -> Option<WarningKind> {
        if self.has_lost_records {
            Some(WarningKind::RecordsLost)
        } else {
            self.is_unclean.then_some(WarningKind::UncleanStop)
        }
    }
}

impl Outage {
    pub(super) fn is_gap(&self) -> bool {
        self.failure.cause == OutageCause::Unwatched
    }
}

impl OutageDetector {
    /// Call this at least every 3 s. A long time between two calls means that the process or its machine was paused.
    pub(crate) fn awake(&mut self, now_ms: i64) {
        let before_ms = self.awake_ms.replace(now_ms).unwrap_or(now_ms);
        if now_ms - before_ms >= self.after_ms.max(MIN_PAUSE_MS) {
            self.probed_ms = None;
            for history in self.scopes.values_mut() {
                history.recovery = None;
            }
            self.add_gap(OutageScope::Kafka, Gap::unwatched(before_ms));
        }
    }

    /// Notes a gap. Its message also resolves an alert that was triggered during the gap.
    pub(crate) fn add_gap(&mut self, scope: OutageScope, gap: Gap) {
        let history = self.scopes.entry(scope).or_default();
        let merged = history.gap.map_or(gap, |own| own.merge(gap));
        if history.gap.replace(merged) != Some(merged) {
            history.recovery = None;
        }
    }

    /// The gaps that are not reported yet.
    pub(crate) fn gaps(&self) -> Vec<(OutageScope, Gap)> {
        let scopes = self.scopes.iter();
        scopes
            .filter_map(|(scope, history)| Some((scope.clone(), history.gap?)))
            .collect()
    }
}

impl ScopeHistory {
    /// Since when the probes succeed, if they have for `wait_ms`.
    fn recovered_ms(&self, wait_ms: i64) -> Option<i64> {
        let (since_ms, uptime_ms) = self.recovery?;
        (uptime_ms >= wait_ms).then_some(since_ms)
    }

    /// The warning about a gap in which Kafka has or may have lost records, once the probes have succeeded for `wait_ms`.
    /// It does not wait for the end of an outage, which can be late.
    pub(super) fn report_loss(
        &mut self,
        application_id: &str,
        wait_ms: i64,
        now_ms: i64,
    ) -> Option<Warning> {
        let ended_ms = self.recovered_ms(wait_ms)?;
        let gap = self.gap?;
        let cause = WarningCause {
            application_id: application_id.to_owned(),
            kind: gap.warning_kind()?,
            about: gap.began_ms.to_string(),
        };
        self.gap = Some(Gap::unwatched(gap.began_ms));
        let period = gap.began_ms.min(ended_ms)..ended_ms;
        Some(Warning::of_periods(cause, vec![period], now_ms))
    }

    /// Turns the gap into an outage that has ended, once the probes have succeeded for `wait_ms`.
    pub(super) fn report_gap(&mut self, scope: OutageScope, wait_ms: i64, is_standby: bool) {
        if let Some(ended_ms) = self.recovered_ms(wait_ms)
            && self.open().is_none()
            && let Some(gap) = self.gap.take()
            // The active notifier has either worked during the gap, or reports it.
            && !is_standby
        {
            let failure = ProbeFailure::new(OutageCause::Unwatched, String::new());
            self.latest = Some(Outage {
                ended_ms: Some(ended_ms),
                is_ours: true,
                ..Outage::begin(scope, failure, gap.began_ms.min(ended_ms))
            });
        }
    }
}
