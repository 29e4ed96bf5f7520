//! Gaps: outages that are noticed only afterwards, such as a reboot, a paused machine, or records that Kafka has lost.

use serde::{Deserialize, Serialize};

use super::{Outage, OutageCause, OutageDetector, OutageScope, ProbeFailure, ScopeHistory};

/// A shorter pause of the process is never reported, even with a short `--outage-after`.
const MIN_PAUSE_MS: i64 = 5_000;

/// A gap that is not reported yet. It lasts until the probes succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub began_ms: i64,
    /// Has Kafka lost records, or may it have?
    pub has_lost_records: bool,
}

impl Gap {
    pub(crate) fn unwatched(began_ms: i64) -> Self {
        Self {
            began_ms,
            has_lost_records: false,
        }
    }

    pub(crate) fn lost_records(began_ms: i64) -> Self {
        Self {
            began_ms,
            has_lost_records: true,
        }
    }
}

impl Outage {
    /// Is it only known that no notifier was at work?
    pub(super) fn is_plain_gap(&self) -> bool {
        self.failure.cause == OutageCause::Unwatched && !self.has_lost_records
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
        let before = history.gap;
        let own = history.gap.get_or_insert(gap);
        own.began_ms = own.began_ms.min(gap.began_ms);
        own.has_lost_records |= gap.has_lost_records;
        if history.gap != before {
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
    /// Turns the gap into an outage, once the probes have succeeded for `wait_ms`.
    ///
    /// The end of an outage rings no pager. So an outage with lost records is open at first, unless another one `has_rung`.
    pub(super) fn report_gap(
        &mut self,
        scope: OutageScope,
        wait_ms: i64,
        is_standby: bool,
        has_rung: bool,
    ) {
        if let Some((since_ms, uptime_ms)) = self.recovery
            && uptime_ms >= wait_ms
            && self.open().is_none()
            && let Some(gap) = self.gap.take()
            // The active notifier has either worked during the gap, or reports it.
            && (!is_standby || gap.has_lost_records)
        {
            let failure = ProbeFailure::new(OutageCause::Unwatched, String::new());
            let must_ring = gap.has_lost_records && !has_rung;
            if must_ring {
                self.recovery = Some((since_ms, 0));
                self.doublings = 0;
            }
            self.latest = Some(Outage {
                ended_ms: (!must_ring).then_some(since_ms),
                is_ours: true,
                has_lost_records: gap.has_lost_records,
                ..Outage::begin(scope, failure, gap.began_ms.min(since_ms))
            });
        }
    }
}
