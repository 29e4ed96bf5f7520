//! Finds the planned work, which is a silence for all objects. Times are in ms since 1970.

use std::{cmp::Ordering, collections::BTreeSet};

use common::http::alerting::PlannedWork;
use serde::{Deserialize, Serialize};
use voting::silences::{PatternSilence, PatternSilences};

/// The silences for all objects, according to the partitions that have processed the latest change. A partition that is stuck
/// may still have a silence that was ended, or may not have a new one yet.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::health) struct WorkSchedule {
    planned_work: BTreeSet<PlannedWork>,
    /// `None` without a partition. It is 0 if no silence was ever set.
    silences_changed_ms: Option<i64>,
}

impl WorkSchedule {
    /// Reads the silences of one partition.
    pub(in crate::health) fn of(silences: &PatternSilences, now_ms: i64) -> Self {
        let all = silences.iter().filter_map(|one| work_of(one, now_ms));
        Self {
            planned_work: all.collect(),
            silences_changed_ms: Some(silences.changed_ms),
        }
    }

    pub(in crate::health) fn merge(&mut self, other: Self) {
        match other.silences_changed_ms.cmp(&self.silences_changed_ms) {
            Ordering::Less => {}
            Ordering::Greater => *self = other,
            // They differ only if an earlier request has not reached all partitions.
            Ordering::Equal => self.planned_work = &self.planned_work & &other.planned_work,
        }
    }

    /// The earliest period, with those that continue it.
    pub(in crate::health) fn first(&self) -> Option<PlannedWork> {
        let all = self.planned_work.iter().copied();
        all.reduce(|mut first, later| {
            if later.from_ms <= first.until_ms {
                first.until_ms = first.until_ms.max(later.until_ms);
            }
            first
        })
    }

    pub(in crate::health) fn changed_ms(&self) -> Option<i64> {
        self.silences_changed_ms.filter(|at_ms| *at_ms > 0)
    }
}

/// `None` unless `silence` is for all objects, and has not ended.
fn work_of(silence: &PatternSilence, now_ms: i64) -> Option<PlannedWork> {
    let is_for_all = silence.objects.iter().any(|pattern| pattern == "*");
    let from_ms = silence.starts_at_ms.max(silence.set_at_ms);
    (is_for_all && silence.expires_at_ms > now_ms)
        .then(|| PlannedWork::new(from_ms, silence.expires_at_ms))
}
