//! What the next active notifier needs to finish the messages about outages.

use std::collections::BTreeMap;

use common::http::alerting::ProblemReason;
use serde::{Deserialize, Serialize};

use super::{Outage, OutageCause, OutageDetector, OutageScope, gap::Gap, planned::WorkPlan};
use crate::{policy::warning::StoredWarning, routing::Address};

/// The state of the watchdog, as the journal stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutageCheckpoint {
    /// Renewed regularly. An outage of Kafka cannot be stored while it lasts, but it leaves this time behind.
    pub at_ms: i64,
    /// The outages that are open, or whose end is not delivered yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<StoredOutage>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<(OutageScope, Gap)>,
    /// Like `outages`, for [`OutageScope::Disk`].
    #[serde(default, rename = "warnings", skip_serializing_if = "Vec::is_empty")]
    pub low_disks: Vec<StoredOutage>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open_warnings: Vec<StoredWarning>,
    /// By application.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub planned_work: BTreeMap<String, WorkPlan>,
    /// For each application that does not respond: since when.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stopped_since: BTreeMap<String, i64>,
}

impl OutageCheckpoint {
    pub(crate) fn new(
        at_ms: i64,
        unfinished: Vec<StoredOutage>,
        open_warnings: Vec<StoredWarning>,
        detector: &OutageDetector,
    ) -> Self {
        let (low_disks, outages) = unfinished
            .into_iter()
            .partition(|one| one.outage.scope == OutageScope::Disk);
        let mut planned_work = detector.plans.clone();
        planned_work.retain(|_, plan| !plan.is_empty());
        Self {
            at_ms,
            outages,
            gaps: detector.gaps(),
            low_disks,
            open_warnings,
            planned_work,
            stopped_since: BTreeMap::new(),
        }
    }

    pub(crate) fn warnings_of(&self, application_id: &str) -> impl Iterator<Item = &StoredWarning> {
        let all = self.open_warnings.iter();
        all.filter(move |stored| stored.warning.cause.application_id == application_id)
    }

    /// Was the checkpoint written during planned work on this application?
    pub(crate) fn is_planned(&self, application_id: &str) -> bool {
        let plan = self.planned_work.get(application_id);
        plan.is_some_and(|plan| plan.excuses(self.at_ms))
    }

    /// Does the watchdog report it as an outage if too few agents are left for this application? It sends no new message
    /// for that while an outage with another cause is open.
    pub(crate) fn reports_too_few_agents(&self, application_id: &str) -> bool {
        let all = self.outages.iter().map(|stored| &stored.outage);
        all.filter(|outage| outage.is_open())
            .filter(|outage| outage.scope.application_id() == Some(application_id))
            .all(|outage| outage.failure.problem == Some(ProblemReason::TooFewAgents))
    }

    /// Does only the time differ?
    pub(crate) fn repeats(&self, old: &Self) -> bool {
        self.outages == old.outages
            && self.gaps == old.gaps
            && self.low_disks == old.low_disks
            && self.open_warnings == old.open_warnings
            && self.planned_work == old.planned_work
            && self.stopped_since == old.stopped_since
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredOutage {
    pub outage: Outage,
    pub receipts: BTreeMap<Address, OutageReceipt>,
}

/// What a recipient was sent about one outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutageReceipt {
    /// The time of the first notice, which later mails refer to.
    pub thread_ms: i64,
    pub has_end: bool,
}

impl OutageDetector {
    /// Continues from the `checkpoint` in the journal of the application `id`. Returns the outages that it has adopted.
    ///
    /// The journal of the first of `all_ids` also speaks for Kafka, for the disks, and for applications that were removed.
    pub(crate) fn restore(
        &mut self,
        checkpoint: &OutageCheckpoint,
        id: &str,
        all_ids: &[String],
        now_ms: i64,
    ) -> Vec<StoredOutage> {
        self.restore_plans(checkpoint, all_ids);
        let is_first = all_ids.first().is_some_and(|first| first == id);
        let own = OutageScope::Application(id.to_owned());
        self.scopes.entry(own.clone()).or_default().journal_wait_ms = 0;
        let mut scopes = vec![own];
        if is_first {
            scopes.push(OutageScope::Kafka);
        }
        let mut adopted = checkpoint.outages.clone();
        adopted.retain_mut(|StoredOutage { outage, .. }| {
            let is_removed = outage
                .scope
                .application_id()
                .is_some_and(|id| all_ids.iter().all(|known| known != id));
            if is_removed && outage.is_open() {
                outage.failure.cause = OutageCause::Removed;
                outage.ended_ms = Some(now_ms);
            }
            (scopes.contains(&outage.scope) || is_first && is_removed) && self.adopt(outage)
        });
        adopted.extend(
            checkpoint
                .low_disks
                .iter()
                .filter(|one| is_first && self.adopt(&one.outage))
                .cloned(),
        );
        let has_watched = self.started_ms.is_some_and(|ms| ms <= checkpoint.at_ms);
        let mut gaps = checkpoint.gaps.clone();
        gaps.retain(|(scope, gap)| scopes.contains(scope) && !self.has_reported(scope, *gap));
        if !has_watched && now_ms - checkpoint.at_ms >= self.after_ms {
            for scope in scopes {
                // An adopted outage whose end is not delivered yet becomes part of the gap.
                let own = adopted.iter().find(|stored| stored.outage.scope == scope);
                let began_ms = own.map_or(checkpoint.at_ms, |stored| stored.outage.began_ms);
                if !self.has_reported(&scope, Gap::unwatched(checkpoint.at_ms)) {
                    gaps.push((scope, Gap::unwatched(began_ms)));
                }
            }
        }
        for (scope, gap) in gaps {
            self.add_gap(scope, gap);
        }
        adopted
    }

    fn restore_plans(&mut self, checkpoint: &OutageCheckpoint, all_ids: &[String]) {
        for id in all_ids {
            let own = self.plans.entry(id.clone()).or_default();
            if let Some(stored) = checkpoint.planned_work.get(id) {
                own.restore(stored);
            }
        }
    }

    /// Does an outage already cover `gap`? A warning about it is not repeated either, because its cause is the same.
    fn has_reported(&self, scope: &OutageScope, gap: Gap) -> bool {
        let latest = self.scopes.get(scope).and_then(|own| own.latest.as_ref());
        latest.is_some_and(|own| {
            own.is_reported_after(gap.began_ms)
                && own.began_ms <= gap.began_ms
                && gap.warning_kind().is_none()
        })
    }

    /// Returns `false` if this notifier already reports the same outage, or a later one.
    fn adopt(&mut self, outage: &Outage) -> bool {
        let history = self.scopes.entry(outage.scope.clone()).or_default();
        if history
            .latest
            .iter()
            .any(|own| own.is_reported_after(outage.began_ms))
        {
            return false;
        }
        // A standby does not see the failures of the active notifier's reader.
        history
            .recovery
            .take_if(|(since_ms, _)| *since_ms <= outage.began_ms);
        history.latest = Some(outage.clone());
        true
    }
}

impl Outage {
    /// Does this notifier report the outage, and did it last beyond this time?
    fn is_reported_after(&self, at_ms: i64) -> bool {
        self.is_ours && self.ended_ms.is_none_or(|ms| ms >= at_ms)
    }
}
