//! Planned work is a silence for all objects. No alarm would be sent in that time, so outages and warnings wait, and the
//! heartbeat continues. That lasts for at most 12 hours. Times are in ms since 1970.

use common::http::alerting::PlannedWork;
use serde::{Deserialize, Serialize};

use super::{ApplicationProbe, OutageDetector, OutageScope, ProbeFailure, ProbeRound};

/// What the notifier remembers of an application's planned work, also while its service is down.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkPlan {
    /// The work in the service's latest response.
    announced: Option<PlannedWork>,
    /// When the silences in that response were last changed. A stored checkpoint can lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    changed_ms: Option<i64>,
}

impl WorkPlan {
    /// A service that has not processed all its partitions may respond with past silences, for example during a replay. Its
    /// response then counts only if it is not older than the plan. So does what Kafka has stored of a service that is down.
    pub(super) fn observe(&mut self, probe: &ApplicationProbe) {
        let is_down = probe.result.as_ref().is_err_and(ProbeFailure::is_down);
        let is_newer = probe.silences_changed_ms > self.changed_ms;
        let is_as_new = probe.silences_changed_ms == self.changed_ms;
        if !is_down || is_newer || is_as_new && probe.planned_work.is_some() {
            self.announced = probe.planned_work;
            self.changed_ms = probe.silences_changed_ms;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Takes the plan in the journal, unless this notifier has learned of one that is at least as new.
    pub(super) fn restore(&mut self, stored: &Self) {
        if self.is_empty() || stored.changed_ms > self.changed_ms {
            self.clone_from(stored);
        }
    }

    pub(super) fn excuses(&self, at_ms: i64) -> bool {
        self.announced.is_some_and(|work| work.excuses(at_ms))
    }
}

impl OutageDetector {
    /// The present or next planned work of an application.
    pub(super) fn announced_work(&self, application_id: &str) -> Option<PlannedWork> {
        self.plans.get(application_id)?.announced
    }

    /// Does planned work excuse the outages of `scope`? For Kafka and the disks, all applications must have one.
    pub(super) fn is_excused(&self, scope: &OutageScope, now_ms: i64) -> bool {
        match scope.application_id() {
            Some(id) => self.is_planned(id, now_ms),
            None => self.plans.values().all(|plan| plan.excuses(now_ms)),
        }
    }

    pub(crate) fn is_planned(&self, application_id: &str, now_ms: i64) -> bool {
        let plan = self.plans.get(application_id);
        plan.is_some_and(|plan| plan.excuses(now_ms))
    }

    /// Does `round` allow a heartbeat? One from a standby would hide that the active notifier cannot deliver.
    pub(crate) fn allows_heartbeat(&self, round: &ProbeRound, now_ms: i64) -> bool {
        let is_well = |probe: &ApplicationProbe| {
            round.kafka.is_ok() && probe.result.is_ok() || self.is_planned(&probe.id, now_ms)
        };
        round.applications.iter().all(is_well)
            && round.applications.iter().any(|probe| !probe.is_standby)
    }
}

#[cfg(test)]
mod tests;
