//! Runs the replay and the comparison of `verify` on the topics of a twin.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use anyhow::ensure;
use common::{
    avro::Schema,
    kafka::record::TopicRecord,
    schema::{DeadLetter, IncidentEvent, ObjectState},
};
use itertools::Itertools as _;
use streams::{
    store::keys::CLOCK,
    task::{Original, Schemas, clock_row::ClockRow, processor::Reason},
};
use voting::{
    audit::{
        changelog::{ChangelogReplay, NotChecked, ReplayInput, ReplayedPartition},
        comparison::{ComparisonScope, Finding, Publication, PublishedRecords},
    },
    processor::ScenarioProcessor,
    scenario::Scenario,
};

use super::{
    NEW_RULES, Twins,
    run::{CHANGELOG, DEAD_LETTERS, INCIDENTS, STATES},
};
use crate::testing::Random;

struct TwinReports<'t, S: Scenario> {
    twins: &'t Twins<S>,
    log: &'t [TopicRecord],
    /// The reasons of the dead letters, by the offsets of their records.
    refusals: BTreeMap<i64, Reason>,
    /// The first offset that the retention has left.
    first: i64,
    next: usize,
}

impl<S: Scenario> Schemas for TwinReports<'_, S> {
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>> {
        self.twins.driver.schemas.0.known(id).map(Ok)
    }
}

impl<S: Scenario> ReplayInput<S> for TwinReports<'_, S> {
    fn seek(&mut self, offset: i64) -> anyhow::Result<bool> {
        self.next = offset.try_into()?;
        Ok(offset >= self.first)
    }

    fn next_before(&mut self, end: i64) -> anyhow::Result<Option<(TopicRecord, Option<Reason>)>> {
        let record = self.log.get(self.next).filter(|record| record.offset < end);
        self.next += usize::from(record.is_some());
        Ok(record.map(|record| (record.clone(), self.refusals.get(&record.offset).copied())))
    }

    fn original(&self) -> Option<Original> {
        super::log::original(self.log, self.next - 1)
    }

    fn processor(&self, rules_id: u64) -> Option<ScenarioProcessor<S>> {
        Some(self.twins.processor(rules_id))
    }
}

fn is_commit(record: &TopicRecord) -> bool {
    record.topic == CHANGELOG && record.key.as_deref() == Some(&[CLOCK])
}

fn is_difference(found: &Finding) -> bool {
    matches!(found, Finding::Difference(..))
}

impl<S: Scenario> Twins<S> {
    pub(super) fn audit(
        &self,
        log: &[TopicRecord],
        records: &[TopicRecord],
        random: &mut Random,
    ) -> anyhow::Result<()> {
        let commits = Vec::from_iter(records.iter().positions(is_commit));
        // Half of the audits run beside the service, after retention and compaction.
        let is_whole = random.below(2) == 0;
        let (first, end) = match is_whole {
            true => (0, records.len()),
            false => (
                random.pick(&[0, 1, 50]),
                random.pick(&commits[commits.len() / 2..]) + 1,
            ),
        };
        let compacted = if is_whole {
            0
        } else {
            random.below(end as u64).try_into()?
        };
        let (old, new) = records[..end].split_at(compacted);
        let mut keys = BTreeSet::new();
        let old = old
            .iter()
            .rev()
            .filter(|one| one.topic == INCIDENTS || keys.insert((&one.topic, &one.key)));
        let kept = Vec::from_iter(old.collect_vec().into_iter().rev().chain(new).cloned());
        let whole_since_ms = if is_whole {
            0
        } else {
            new[0].timestamp_ms.unwrap_or_default()
        };

        let mut reports = TwinReports {
            twins: self,
            log,
            refusals: self.refusals(records)?,
            first,
            next: 0,
        };
        let mut replay = ChangelogReplay::new(&mut reports, 0, self.driver.settings.clone(), 0);
        for record in kept.iter().filter(|record| record.topic == CHANGELOG) {
            replay.add(record.clone())?;
        }
        let replayed = replay.finish()?;
        let mut published = kept;
        published.retain(|record| [STATES, INCIDENTS].contains(&&*record.topic));
        let findings = |published: &[TopicRecord]| {
            let mut found =
                self.findings::<ObjectState>(&replayed, STATES, published, whole_since_ms)?;
            found.extend(self.findings::<IncidentEvent>(&replayed, INCIDENTS, published, 0)?);
            anyhow::Ok(found)
        };
        let found = findings(&published)?;
        let wrong = found.iter().find(|one| is_difference(one));
        ensure!(wrong.is_none(), "verify finds {wrong:?}");
        if !is_whole {
            return Ok(());
        }

        let adaptation = self.adaptation(records)?;
        let is_checkable = |record: &TopicRecord| {
            let written_ms = record.timestamp_ms.unwrap_or_default();
            adaptation
                .as_ref()
                .is_none_or(|times| !times.contains(&written_ms))
        };
        let checkable = Vec::from_iter(published.iter().positions(is_checkable));
        ensure!(found.len() == published.len(), "verify leaves records out");
        let unchecked = Vec::from_iter(found.iter().filter(|one| **one != Finding::Right));
        let excused = Finding::NotChecked(NotChecked::RulesChanged);
        ensure!(
            unchecked.len() <= published.len() - checkable.len()
                && unchecked.iter().all(|one| **one == excused),
            "verify finds {unchecked:?}"
        );

        let at = random.pick(&checkable);
        match (random.below(3), &mut published[at].value) {
            (0, Some(value)) => value.truncate(value.len() / 2),
            (1, _) => published.insert(at, published[at].clone()),
            _ => drop(published.remove(at)),
        }
        ensure!(
            findings(&published)?.iter().any(is_difference),
            "verify misses a mistake in record {at}"
        );
        Ok(())
    }

    fn refusals(&self, records: &[TopicRecord]) -> anyhow::Result<BTreeMap<i64, Reason>> {
        let mut refusals = BTreeMap::new();
        for record in records.iter().filter(|record| record.topic == DEAD_LETTERS) {
            let value = record.value.as_deref().unwrap_or_default();
            let letter: DeadLetter = self.decode(value).map_err(anyhow::Error::msg)?;
            refusals.extend(Reason::named(&letter.reason).map(|reason| (letter.offset, reason)));
        }
        Ok(refusals)
    }

    /// The timestamps of the commits that `verify` cannot check, even with all records.
    ///
    /// With a shorter freshness, idle objects are forgotten earlier. The sweep moves their timers at a time that is not in the
    /// log, so the service notes a discontinuity. The result goes from the last commit with the old rules to that note.
    fn adaptation(&self, records: &[TopicRecord]) -> anyhow::Result<Option<RangeInclusive<i64>>> {
        let freshness_ms = |rules_id| self.processor(rules_id).scenario.freshness_ms();
        if freshness_ms(NEW_RULES) >= freshness_ms(0) {
            return Ok(None);
        }
        let mut from_ms = 0;
        let mut until_ms = None;
        let mut discontinuities = None;
        for record in records.iter().filter(|record| is_commit(record)) {
            let row = record.value.as_deref().unwrap_or_default();
            let row = ClockRow::decode(row).map_err(anyhow::Error::msg)?;
            if row.rules_id != NEW_RULES {
                from_ms = record.timestamp_ms.unwrap_or_default();
            } else if row.discontinuities != discontinuities {
                until_ms = record.timestamp_ms;
            }
            discontinuities = row.discontinuities;
        }
        Ok(until_ms.map(|until_ms| from_ms..=until_ms))
    }

    fn findings<T: Publication>(
        &self,
        replayed: &ReplayedPartition,
        topic: &str,
        records: &[TopicRecord],
        whole_since_ms: i64,
    ) -> anyhow::Result<Vec<Finding>> {
        let records = records
            .iter()
            .filter(|record| record.topic == topic)
            .cloned();
        let by_key = records.into_group_map_by(|record| record.key.clone().unwrap_or_default());
        let published = PublishedRecords {
            by_key: by_key.into_iter().collect(),
            ends: vec![i64::MAX],
            whole_since_ms,
        };
        let (scope, mut found) = (
            ComparisonScope {
                since_ms: 0,
                skew_ms: 1,
            },
            Vec::new(),
        );
        replayed.compare::<T>(
            &published,
            scope,
            |value| Ok(self.decode(value)),
            |one| found.push(one),
        )?;
        Ok(found)
    }
}
