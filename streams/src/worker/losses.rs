//! Records that Kafka has lost. Each loss is logged, counted, and kept for the watchdog.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use common::process::time::now_ms;
use parking_lot::Mutex;

use crate::metrics::{DELETED_RECORDS, TRUNCATED_RECORDS};

/// Losses of a topic that are less far apart than this are named together; in ms.
const SAME_LOSS_MS: i64 = 60_000;
/// Maximum number of partitions that are named.
const MAX_PARTITIONS: usize = 5;

/// The last loss of each topic. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct LossLog(Arc<Mutex<BTreeMap<String, TopicLoss>>>);

/// The records that a topic has lost at about the same time.
#[derive(Debug, Clone, Default)]
pub struct TopicLoss {
    /// When the last of them was missed, in ms since 1970.
    pub at_ms: i64,
    /// For each partition, the sentence about its records.
    partitions: BTreeMap<i64, String>,
}

impl LossLog {
    /// Notes that the retention has deleted the records at these `offsets` before they were read.
    pub fn deleted(&self, topic: &str, partition: impl Into<i64>, offsets: Range<i64>) {
        let (partition, deleted) = (partition.into(), offsets.end - offsets.start);
        tracing::error!(
            partition,
            deleted,
            topic,
            offset = offsets.start,
            "the retention of the topic has deleted records before they were read: give it a longer retention.ms, or the \
             service more processors"
        );
        metrics::counter!(DELETED_RECORDS).increment(deleted.unsigned_abs());
        let cause = "were deleted before they were read, so retention.ms may be too short";
        self.add(topic, partition, &offsets, cause, now_ms());
    }

    /// Notes that a log was cut at the first of these `offsets`, which were read before.
    pub fn truncated(&self, topic: &str, partition: impl Into<i64>, offsets: Range<i64>) {
        let partition = partition.into();
        tracing::warn!(
            topic,
            partition,
            stored = offsets.end,
            offset = offsets.start,
            "the log was truncated; continuing at the offset where it was cut"
        );
        let count = (offsets.end - offsets.start).max(0);
        metrics::counter!(TRUNCATED_RECORDS).increment(count.unsigned_abs());
        let cause = "were cut off after they were read, so later ones may be lost unread";
        self.add(topic, partition, &offsets, cause, now_ms());
    }

    fn add(&self, topic: &str, partition: i64, offsets: &Range<i64>, cause: &str, now_ms: i64) {
        if offsets.is_empty() {
            return;
        }
        let mut all = self.0.lock();
        let loss = all.entry(topic.to_owned()).or_default();
        if now_ms.saturating_sub(loss.at_ms).abs() > SAME_LOSS_MS {
            loss.partitions.clear();
        }
        loss.at_ms = now_ms;
        let (first, last) = (offsets.start, offsets.end - 1);
        let sentence = format!("offsets {first} to {last} of partition {partition} {cause}");
        loss.partitions.insert(partition, sentence);
    }

    /// The last loss of each topic, by its name.
    #[must_use]
    pub fn by_topic(&self) -> BTreeMap<String, TopicLoss> {
        self.0.lock().clone()
    }
}

impl TopicLoss {
    /// Names the partitions, the offsets and the cause.
    #[must_use]
    pub fn describe(&self) -> String {
        let named = self.partitions.values().take(MAX_PARTITIONS);
        let mut parts = Vec::from_iter(named.cloned());
        if self.partitions.len() > MAX_PARTITIONS {
            parts.push(format!(
                "the log names all {} partitions",
                self.partitions.len()
            ));
        }
        parts.join("; ")
    }
}

#[test]
fn losses_at_about_the_same_time_are_named_together() {
    let log = LossLog::default();
    let described = || log.by_topic()["eve"].describe();
    log.add("eve", 1, &(5..9), "are gone", 1_000);
    log.add("eve", 0, &(2..3), "are gone", 2_000);
    log.add("eve", 2, &(7..7), "are gone", 2_000);
    assert_eq!(
        described(),
        "offsets 2 to 2 of partition 0 are gone; offsets 5 to 8 of partition 1 are gone"
    );
    for partition in 10..19 {
        log.add("eve", partition, &(0..1), "are gone", 3_000 + SAME_LOSS_MS);
    }
    assert!(described().starts_with("offsets 0 to 0 of partition 10"));
    assert!(described().ends_with("partition 14 are gone; the log names all 9 partitions"));
}
