//! Finds out up to which time each source topic was copied, and what holds it up.
//!
//! Each instance compares the offsets of the copier's consumer group with the high watermarks of the topics. It needs no word
//! from the copier, so it also notices if no instance copies at all.

use std::{collections::BTreeMap, convert::Infallible, ops::Range, sync::Arc, time::Duration};

use anyhow::{anyhow, ensure};
use common::{kafka, process::time::now_ms};
use rdkafka::consumer::Consumer as _;

use super::{
    TopicCopier,
    ends::PartitionEnds,
    topic::{Offsets, SourceTopic},
};
use crate::cluster::source::SourceDelay;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// If a partition is behind by this time, the brokers are asked for the cause; in ms.
const EXPLAINED_AFTER_MS: i64 = 5_000;

/// How far each partition of a topic was copied.
#[derive(Default)]
struct CopyProgress {
    topic_id: Option<String>,
    partitions: BTreeMap<i32, PartitionEnds>,
}

impl CopyProgress {
    /// Takes the group's offsets, and the `ends` that the partitions had after those were read.
    ///
    /// # Errors
    /// The offsets are not those of this log.
    fn add(
        &mut self,
        copied: &Offsets,
        ends: &Offsets,
        asked_ms: Range<i64>,
    ) -> anyhow::Result<()> {
        for (partition, end) in ends {
            let next = copied.get(partition).copied().unwrap_or(0);
            ensure!(
                next <= *end,
                "partition {partition} ends before the records that were copied"
            );
            let known = self.partitions.entry(*partition).or_default();
            known.add(*end, asked_ms.clone());
            known.reach(next);
        }
        Ok(())
    }

    fn copied_until_ms(&self) -> Option<i64> {
        let all = self.partitions.values();
        all.map(PartitionEnds::read_until_ms).min().flatten()
    }

    /// The partitions that are not copied until `at_ms`.
    fn behind(&self, at_ms: i64) -> Vec<i32> {
        let all = self.partitions.iter();
        all.filter(|(_, ends)| ends.read_until_ms() < Some(at_ms))
            .map(|(partition, _)| *partition)
            .collect()
    }
}

/// Asks the brokers about the progress. All methods block.
struct ProgressWatcher {
    copier: TopicCopier,
    /// Its ends are the high watermarks.
    uncommitted: kafka::Consumer,
    /// Its ends are the last stable offsets.
    committed: kafka::Consumer,
    /// For each topic.
    progress: Vec<CopyProgress>,
}

impl ProgressWatcher {
    fn new(copier: TopicCopier) -> anyhow::Result<Self> {
        Ok(Self {
            uncommitted: copier.uncommitted_client()?,
            committed: kafka::create(&copier.consumer_config())?,
            progress: copier
                .from
                .iter()
                .map(|_| CopyProgress::default())
                .collect(),
            copier,
        })
    }

    /// Informs the engine and the health checks of the progress.
    fn sample(&mut self) {
        for client in [&self.uncommitted, &self.committed] {
            kafka::native::serve_logs(client.client());
        }
        let cluster = Arc::clone(&self.copier.cluster);
        for source in 0..self.progress.len() {
            let sampled = self.sample_topic(source);
            self.copier.note_delay(source, sampled);
            if let Some(until_ms) = self.progress[source].copied_until_ms() {
                cluster.source.set_copied_until(source, until_ms);
            }
        }
        let all = self.progress.iter().map(CopyProgress::copied_until_ms);
        if let Some(until_ms) = all.min().flatten() {
            cluster.query.set_copied_until(until_ms);
        }
    }

    /// Returns why the remaining records of a topic wait.
    fn sample_topic(&mut self, source: usize) -> anyhow::Result<SourceDelay> {
        let topic = SourceTopic::describe(&self.uncommitted, source, &self.copier.from[source])?;
        let progress = &mut self.progress[source];
        if topic.id != progress.topic_id {
            progress.topic_id.clone_from(&topic.id);
            progress.partitions.clear();
        }
        let copied = topic.committed(&self.uncommitted)?;
        let asked_ms = now_ms();
        let ends = topic.ends(&self.uncommitted)?;
        progress.add(&copied, &ends, asked_ms..now_ms())?;
        let mut blocked = progress.behind(asked_ms - EXPLAINED_AFTER_MS);
        if !blocked.is_empty() {
            let stable = topic.ends(&self.committed)?;
            blocked.retain(|at| stable.get(at) <= copied.get(at) && stable.get(at) < ends.get(at));
        }
        Ok(match blocked.is_empty() {
            true => SourceDelay::Backlog,
            false => SourceDelay::OpenTransaction(blocked),
        })
    }
}

impl TopicCopier {
    /// Keeps the engine and the health checks informed of the copier's progress.
    pub(super) async fn watch_progress(&self) -> Infallible {
        let mut watcher = None;
        loop {
            if let Err(error) = self.sample(&mut watcher).await {
                for source in 0..self.from.len() {
                    self.note_delay(source, Err(anyhow!("{error:#}")));
                }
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

    /// Logs only the first of several failures in a row.
    fn note_delay(&self, source: usize, sampled: anyhow::Result<SourceDelay>) {
        let delay = sampled.unwrap_or_else(|error| SourceDelay::Unknown(kafka::explain(&error)));
        let before = self
            .cluster
            .source
            .set_delay(source, delay.clone(), now_ms());
        if let SourceDelay::Unknown(error) = delay
            && !matches!(before, SourceDelay::Unknown(_))
        {
            tracing::warn!(
                error,
                topic = self.from[source],
                "cannot find out how far the source topic was copied, retrying"
            );
        }
    }
}

#[test]
fn the_topic_is_copied_until_the_last_sample_that_all_partitions_have_reached() {
    let offsets = |all: [i64; 2]| (0..).zip(all).collect::<Offsets>();
    let mut progress = CopyProgress::default();
    for (at_ms, copied, ends, expected) in [
        (1, [0, 0], [5, 0], None),
        (2, [5, 0], [9, 0], Some(1)),
        (3, [9, 0], [9, 4], Some(2)),
        (4, [9, 3], [9, 4], Some(2)),
        (5, [9, 4], [9, 4], Some(5)),
    ] {
        let added = progress.add(&offsets(copied), &offsets(ends), at_ms..at_ms);
        added.unwrap();
        assert_eq!(progress.copied_until_ms(), expected, "at {at_ms}");
    }
    // The log was truncated, so its last records may be new ones.
    let added = progress.add(&offsets([9, 4]), &offsets([7, 4]), 6..6);
    assert!(added.is_err());
    assert_eq!(progress.copied_until_ms(), Some(5));
}
