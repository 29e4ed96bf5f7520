//! Counts the objects with each verdict.

use std::collections::BTreeMap;

use common::{process::time::now_ms, schema::Severity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use streams::{instance::query::LocalTask, store};
use voting::agents::late::{LateReport, LateReports};

use super::{ObjectResult, ObjectService, scenario::AnyScenario};
use crate::cluster::{
    ClusterError,
    gather::{GatherScope, ReadTolerance, gather},
    lag::{self, MAX_LAG_MS},
};

/// The number of objects with each verdict.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Summary {
    /// The scenario that decides, such as `site-attack`.
    scenario: String,
    /// The question that the agents answer, if the scenario states one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    question: Option<String>,
    /// The unit of the scenario's measurements, such as `/s` or `ms`.
    #[serde(default)]
    unit: String,
    /// Number of objects.
    objects: u64,
    /// Number of objects with each verdict, in the order of the scenario.
    verdicts: Vec<VerdictCount>,
    /// Number of objects without a fresh vote, override or silence that stay for ever, because `--forget-after` is not set.
    #[serde(default, skip_serializing_if = "is_zero")]
    idle: u64,
    /// The agents whose reports have just come too late to count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    late: Vec<LateReport>,
    /// How far the slowest partition is behind the present, if that is more than 10 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    behind_ms: Option<i64>,
    /// Are objects missing, because they cannot be read at the moment?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The number of objects with a verdict.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct VerdictCount {
    verdict: String,
    /// How serious the verdict is; null for `UNDETERMINED`.
    severity: Option<Severity>,
    /// Is it a finding that needs no person, such as a ban?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    routine: bool,
    objects: u64,
}

/// The numbers of objects in some partitions.
pub(crate) struct ObjectCounts {
    /// Has all verdicts of the scenario, also those that no object has.
    pub(crate) by_verdict: BTreeMap<&'static str, u64>,
    pub(crate) idle: u64,
}

impl ObjectCounts {
    /// The first call for a task reads all its rows; afterwards, the engine keeps the counts up to date.
    pub(crate) fn of(
        scenario: &dyn AnyScenario,
        tasks: &[LocalTask],
    ) -> Result<Self, store::StoreError> {
        let names = scenario.verdict_names().into_iter();
        let mut by_verdict: BTreeMap<_, _> = names.map(|name| (name, 0)).collect();
        let mut idle = 0;
        for task in tasks {
            let found = loop {
                if let Some(found) = scenario.count(&task.store)? {
                    break found;
                }
            };
            for (verdict, objects) in found {
                *by_verdict.entry(verdict).or_default() += objects;
            }
            idle += scenario.count_idle(&task.store);
        }
        Ok(Self { by_verdict, idle })
    }

    fn summary(
        &self,
        scenario: &dyn AnyScenario,
        late: &LateReports,
        behind_ms: Option<i64>,
        partial: bool,
    ) -> Summary {
        let count = |verdict: &'static str| VerdictCount {
            verdict: verdict.to_owned(),
            severity: scenario.verdict_named(verdict).map(|one| one.severity),
            routine: scenario
                .verdict_named(verdict)
                .is_some_and(|one| one.is_routine),
            objects: self.by_verdict[verdict],
        };
        Summary {
            scenario: scenario.name().to_owned(),
            question: None,
            unit: scenario.unit().to_owned(),
            objects: self.by_verdict.values().sum(),
            verdicts: scenario.verdict_names().into_iter().map(count).collect(),
            idle: self.idle,
            late: late.recent(now_ms()),
            behind_ms: behind_ms.filter(|ms| *ms > MAX_LAG_MS),
            partial,
        }
    }
}

impl ObjectService {
    /// Adds up the summaries of the instances.
    pub(crate) async fn summary(
        &self,
        scope: &GatherScope,
        tolerance: ReadTolerance,
    ) -> ObjectResult<Summary> {
        let path = format!("/v1/summary?stale={}ms", tolerance.stale.as_millis());
        let scenario = &*self.scenario;
        let count =
            |tasks: &[LocalTask]| ObjectCounts::of(scenario, tasks).map_err(ClusterError::internal);
        let read = |tasks: &[LocalTask]| {
            let behind_ms = lag::behind_ms(&self.cluster.query, tasks)
                .into_values()
                .max();
            Ok(count(tasks)?.summary(scenario, &self.late, behind_ms, false))
        };
        let found = gather(&self.cluster, scope, &path, tolerance, read).await?;
        let (mut total, late) = (count(&[])?, LateReports::default());
        let behind_ms = found.parts.iter().filter_map(|part| part.behind_ms).max();
        for part in found.parts {
            part.late.into_iter().for_each(|report| late.add(report));
            total.idle += part.idle;
            for count in part.verdicts {
                if let Some(objects) = total.by_verdict.get_mut(&*count.verdict) {
                    *objects += count.objects;
                }
            }
        }
        Ok(Summary {
            question: scenario.question().map(str::to_owned),
            ..total.summary(scenario, &late, behind_ms, found.is_partial)
        })
    }
}
