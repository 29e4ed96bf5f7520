//! Finds out up to which time each source topic was copied, and what holds it up.
//!
//! Each instance compares the offsets of the copier's consumer group with the high watermarks of the topics. So it also notices
//! if no instance copies at all.
//!
//! A partition counts as *missing* if the copier says that it has stalled, or if the brokers have not described it for some time.
//! The progress then leaves it out, unless no other partition is left.

use std::{collections::BTreeMap, convert::Infallible, ops::Range, time::Duration};

use anyhow::ensure;
use common::{kafka, process::time::now_ms};
use rdkafka::consumer::Consumer as _;

use super::{
    TopicCopier,
    ends::PartitionEnds,
    topic::{Offsets, SourceTopic, Stalls},
};
use crate::cluster::source::{MissingRecords, STALLED_AFTER_MS, TopicStatus};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// If a partition is behind by this time, the brokers are asked for the cause; in ms.
const EXPLAINED_AFTER_MS: i64 = 5_000;

/// Why the brokers do not describe a topic or a partition.
#[derive(Debug, Clone)]
struct SampleFailure {
    why: String,
    /// Since when that has lasted while another partition was there, in ms since 1970.
    since_ms: i64,
}

impl SampleFailure {
    fn note(known: &mut Option<Self>, why: String, now_ms: i64) {
        let since_ms = known.as_ref().map_or(now_ms, |known| known.since_ms);
        *known = Some(Self { why, since_ms });
    }

    fn lasting_cause(&self, now_ms: i64) -> Option<&String> {
        (now_ms - self.since_ms >= STALLED_AFTER_MS).then_some(&self.why)
    }
}

#[derive(Default)]
struct PartitionProgress {
    ends: PartitionEnds,
    /// Why the partition has stalled, as the copier has noted with its offset.
    stall: Option<String>,
    failure: Option<SampleFailure>,
}

impl PartitionProgress {
    fn why_missing(&self, now_ms: i64) -> Option<&String> {
        let failure = self.failure.as_ref();
        failure
            .and_then(|one| one.lasting_cause(now_ms))
            .or(self.stall.as_ref())
    }
}

/// How far each partition of a topic was copied.
#[derive(Default)]
struct TopicProgress {
    topic_id: Option<String>,
    partitions: BTreeMap<i32, PartitionProgress>,
    /// The partitions that are copied up to an open transaction.
    open_transactions: Vec<i32>,
    failure: Option<SampleFailure>,
}

impl TopicProgress {
    /// Takes what the group has committed, and the `ends` that the partitions had after that was read.
    ///
    /// # Errors
    /// The offsets are not those of this log.
    fn add(
        &mut self,
        (copied, stalls): &(Offsets, Stalls),
        ends: &Offsets,
        asked_ms: Range<i64>,
    ) -> anyhow::Result<()> {
        for (partition, end) in ends {
            let next = copied.get(partition);
            ensure!(
                next <= Some(end),
                "partition {partition} ends before the records that were copied"
            );
            let known = self.partitions.entry(*partition).or_default();
            known.ends.add(*end, asked_ms.clone());
            // Without an offset, the copier has not stored where it begins.
            known.ends.reach(*next.unwrap_or(&-1));
            (known.stall, known.failure) = (stalls.get(partition).cloned(), None);
        }
        Ok(())
    }

    fn add_offline(&mut self, partition: i32, now_ms: i64) {
        let known = self.partitions.entry(partition).or_default();
        let why = format!("partition {partition} has no leader");
        SampleFailure::note(&mut known.failure, why, now_ms);
    }

    /// The partitions that are not copied until `at_ms`.
    fn behind(&self, at_ms: i64) -> Vec<i32> {
        let all = self.partitions.iter();
        all.filter(|(_, one)| one.ends.read_until_ms() < Some(at_ms))
            .map(|(partition, _)| *partition)
            .collect()
    }

    fn has_working_partition(&self) -> bool {
        let mut all = self.partitions.values();
        self.failure.is_none() && all.any(|one| one.failure.is_none() && one.stall.is_none())
    }

    /// Without any working partition, the trouble is not that of single ones.
    fn count_nothing_as_missing(&mut self, now_ms: i64) {
        let of_partitions = self.partitions.values_mut().map(|one| {
            one.stall = None;
            &mut one.failure
        });
        for failure in of_partitions.chain([&mut self.failure]).flatten() {
            failure.since_ms = now_ms;
        }
    }

    fn missing(&self, now_ms: i64) -> Option<MissingRecords> {
        let of_topic = self
            .failure
            .as_ref()
            .and_then(|one| one.lasting_cause(now_ms));
        let mut parts = Vec::from_iter(&self.partitions);
        parts.retain(|(_, one)| of_topic.is_some() || one.why_missing(now_ms).is_some());
        let cause = of_topic.or_else(|| parts.first()?.1.why_missing(now_ms))?;
        let numbers = parts.iter().map(|(partition, _)| **partition);
        Some(MissingRecords {
            partitions: of_topic.is_none().then(|| numbers.collect()),
            cause: cause.clone(),
            since_ms: parts
                .iter()
                .filter_map(|(_, one)| one.ends.read_until_ms())
                .max(),
        })
    }

    fn status(&self, now_ms: i64) -> TopicStatus {
        let missing = self.missing(now_ms);
        let counts = |partition| {
            missing
                .as_ref()
                .is_none_or(|part| !part.contains(partition))
        };
        let all = self.partitions.iter();
        let present = Vec::from_iter(all.filter_map(|(at, one)| counts(Some(*at)).then_some(one)));
        let own_failure = self.failure.as_ref().filter(|_| counts(None));
        let failure = own_failure.or_else(|| present.iter().find_map(|one| one.failure.as_ref()));
        let slowest_ms = present.iter().map(|one| one.ends.read_until_ms()).min();
        TopicStatus {
            // If all of it is missing, nothing is waited for.
            copied_until_ms: slowest_ms.unwrap_or(missing.is_some().then_some(now_ms)),
            error: failure.map(|failure| failure.why.clone()),
            open_transactions: self.open_transactions.clone(),
            missing,
        }
    }
}

/// The status of each of these topics.
fn statuses(topics: &mut [TopicProgress], now_ms: i64) -> Vec<TopicStatus> {
    if !topics.iter().any(TopicProgress::has_working_partition) {
        for topic in &mut *topics {
            topic.count_nothing_as_missing(now_ms);
        }
    }
    topics.iter().map(|topic| topic.status(now_ms)).collect()
}

/// Asks the brokers about the progress. All methods block.
struct ProgressWatcher {
    copier: TopicCopier,
    /// Its ends are the high watermarks.
    uncommitted: kafka::Consumer,
    /// Its ends are the last stable offsets.
    committed: kafka::Consumer,
    /// For each topic.
    progress: Vec<TopicProgress>,
}

impl ProgressWatcher {
    fn new(copier: TopicCopier) -> anyhow::Result<Self> {
        Ok(Self {
            uncommitted: copier.uncommitted_client()?,
            committed: kafka::create(&copier.consumer_config())?,
            progress: copier
                .from
                .iter()
                .map(|_| TopicProgress::default())
                .collect(),
            copier,
        })
    }

    /// Informs the engine and the health checks of the progress.
    fn sample(&mut self) {
        for client in [&self.uncommitted, &self.committed] {
            kafka::native::serve_logs(client.client());
        }
        for source in 0..self.progress.len() {
            let sampled = self.sample_topic(source);
            let progress = &mut self.progress[source];
            match sampled {
                Ok(()) => progress.failure = None,
                Err(error) => {
                    progress.open_transactions.clear();
                    SampleFailure::note(&mut progress.failure, kafka::explain(&error), now_ms());
                }
            }
        }
        self.copier.publish(statuses(&mut self.progress, now_ms()));
    }

    fn sample_topic(&mut self, source: usize) -> anyhow::Result<()> {
        let topic = SourceTopic::describe(&self.uncommitted, source, &self.copier.from[source])?;
        let progress = &mut self.progress[source];
        if topic.id != progress.topic_id {
            progress.topic_id.clone_from(&topic.id);
            progress.partitions.clear();
        }
        let committed = topic.committed(&self.uncommitted)?;
        let asked_ms = now_ms();
        let ends = topic.ends(&self.uncommitted)?;
        progress.add(&committed, &ends, asked_ms..now_ms())?;
        for partition in topic.offline() {
            progress.add_offline(partition, asked_ms);
        }
        let mut blocked = progress.behind(asked_ms - EXPLAINED_AFTER_MS);
        if !blocked.is_empty() {
            let (stable, copied) = (topic.ends(&self.committed)?, committed.0);
            blocked.retain(|at| stable.get(at) <= copied.get(at) && stable.get(at) < ends.get(at));
        }
        progress.open_transactions = blocked;
        Ok(())
    }
}

impl TopicCopier {
    /// Keeps the engine and the health checks informed of the copier's progress.
    pub(super) async fn watch_progress(&self) -> Infallible {
        let mut watcher = None;
        loop {
            if let Err(error) = self.sample(&mut watcher).await {
                let status = TopicStatus {
                    error: Some(kafka::explain(&error)),
                    ..TopicStatus::default()
                };
                self.publish(vec![status; self.from.len()]);
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Lends the watcher in `slot` to a thread for one sample. Creates the watcher if there is none.
    async fn sample(&self, slot: &mut Option<ProgressWatcher>) -> anyhow::Result<()> {
        let mut watcher = match slot.take() {
            Some(watcher) => watcher,
            None => ProgressWatcher::new(self.clone())?,
        };
        let sample = move || {
            watcher.sample();
            watcher
        };
        *slot = Some(tokio::task::spawn_blocking(sample).await?);
        Ok(())
    }

    /// Informs the engine and the health checks of the `statuses` of all topics.
    fn publish(&self, statuses: Vec<TopicStatus>) {
        let health = &self.cluster.source;
        health.set_statuses(statuses, now_ms());
        self.cluster.query.set_source_progress(health.progress());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets(all: [i64; 2]) -> Offsets {
        (0..).zip(all).collect()
    }

    impl TopicProgress {
        fn sample(&mut self, copied: [i64; 2], ends: [i64; 2], at_ms: i64) -> anyhow::Result<()> {
            self.add(
                &(offsets(copied), Stalls::new()),
                &offsets(ends),
                at_ms..at_ms,
            )
        }
    }

    #[test]
    fn the_topic_is_copied_until_the_last_sample_that_all_partitions_have_reached() {
        let mut progress = TopicProgress::default();
        for (at_ms, copied, ends, expected) in [
            (1, [0, 0], [5, 0], None),
            (2, [5, 0], [9, 0], Some(1)),
            (3, [9, 0], [9, 4], Some(2)),
            (4, [9, 3], [9, 4], Some(2)),
            (5, [9, 4], [9, 4], Some(5)),
        ] {
            progress.sample(copied, ends, at_ms).unwrap();
            assert_eq!(
                progress.status(at_ms).copied_until_ms,
                expected,
                "at {at_ms}"
            );
        }
        // The log was truncated, so its last records may be new ones.
        assert!(progress.sample([9, 4], [7, 4], 6).is_err());
        assert_eq!(progress.status(6).copied_until_ms, Some(5));
    }

    #[test]
    fn not_even_an_empty_topic_is_copied_before_the_copier_has_started() {
        let mut progress = TopicProgress::default();
        progress
            .add(&Default::default(), &offsets([0, 0]), 1..1)
            .unwrap();
        assert_eq!(progress.status(1).copied_until_ms, None);
    }

    #[test]
    fn a_topic_is_missing_once_it_has_failed_for_a_while_and_another_one_has_not() {
        let mut both = [TopicProgress::default(), TopicProgress::default()];
        // At each second: which topics fail, and until which second the first one counts as copied.
        for (second, fails, copied_until, is_missing) in [
            (1, [false, false], 1, false),
            (2, [true, true], 1, false),
            (100, [true, true], 1, false),
            (101, [true, false], 1, false),
            (130, [true, false], 130, true),
            (131, [false, false], 131, false),
        ] {
            let now_ms = second * 1_000;
            for (topic, fails) in both.iter_mut().zip(fails) {
                if fails {
                    SampleFailure::note(&mut topic.failure, "gone".to_owned(), now_ms);
                } else {
                    topic.failure = None;
                    topic.sample([0, 0], [0, 0], now_ms).unwrap();
                }
            }
            let first = statuses(&mut both, now_ms).remove(0);
            assert_eq!(
                first.copied_until_ms,
                Some(copied_until * 1_000),
                "at {second}"
            );
            assert_eq!(
                first.error.is_some(),
                fails[0] && !is_missing,
                "at {second}"
            );
            let since_ms = first.missing.map(|missing| missing.since_ms);
            assert_eq!(since_ms, is_missing.then_some(Some(1_000)), "at {second}");
        }
    }

    #[test]
    fn a_stalled_or_offline_partition_is_left_out_unless_it_is_the_last() {
        let mut topic = [TopicProgress::default()];
        topic[0].sample([0, 0], [0, 0], 1).unwrap();
        topic[0].add_offline(2, 1);
        let mut status_with = |stalled: &[i32]| {
            let stalls = stalled.iter().map(|at| (*at, "slow".to_owned())).collect();
            let added = topic[0].add(&(offsets([0, 0]), stalls), &offsets([9, 0]), 60_000..60_000);
            added.unwrap();
            let status = statuses(&mut topic, 60_000).remove(0);
            (
                status.copied_until_ms,
                status.missing.and_then(|missing| missing.partitions),
            )
        };
        assert_eq!(status_with(&[]), (Some(1), Some(vec![2])));
        assert_eq!(status_with(&[0]), (Some(60_000), Some(vec![0, 2])));
        assert_eq!(status_with(&[0, 1]), (None, None));
    }
}
