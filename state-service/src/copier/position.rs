//! Finds where the copier continues in the source topic.

use std::collections::BTreeMap;

use anyhow::bail;
use common::kafka;
use engine::{
    metrics::count_deleted_records,
    runtime::{instance::query::LocalTask, task::source_position::SourcePosition},
};
use rdkafka::{consumer::Consumer as _, producer::FutureRecord};
use tokio::runtime::Handle;

use super::{
    REQUEST_TIMEOUT, RETRY_INTERVAL, TopicCopier,
    topic::{Offsets, SourceTopic},
};

/// Where the copier starts.
pub(super) struct Start {
    pub(super) position: SourcePosition,
    /// Has this application never copied the topic?
    pub(super) is_first: bool,
}

impl TopicCopier {
    /// The position after the last copied records, with an offset for each partition. `None` if this instance has lost
    /// partition 0.
    pub(super) fn find_start(
        &self,
        consumer: &kafka::Consumer,
        topic: &SourceTopic,
        is_mine: &impl Fn() -> bool,
    ) -> anyhow::Result<Option<Start>> {
        let Some(task) = self.await_positions(is_mine)? else {
            return Ok(None);
        };
        let in_group = SourcePosition {
            topic: self.from.clone(),
            topic_id: topic.id.clone(),
            cluster_id: consumer.client().fetch_cluster_id(REQUEST_TIMEOUT),
            next_offsets: stored_form(&topic.committed(consumer)?),
        };
        let stored = SourcePosition::stored(&task.store, &self.from)?;
        let is_first = stored.is_none() && in_group.next_offsets.is_empty();
        let mut position = merge(in_group, stored, &self.name)?;
        let mut offsets = Offsets::new();
        for partition in 0..topic.partitions {
            let next = position.next_offsets.get(&partition.to_string()).copied();
            offsets.insert(partition, self.nearest_offset(consumer, partition, next)?);
        }
        position.next_offsets = stored_form(&offsets);
        Ok(Some(Start { position, is_first }))
    }

    /// `next`, or the nearest offset that the partition has. Without `next`, that is its oldest one.
    fn nearest_offset(
        &self,
        consumer: &kafka::Consumer,
        partition: i32,
        next: Option<i64>,
    ) -> anyhow::Result<i64> {
        let (low, high) = consumer.fetch_watermarks(&self.from, partition, REQUEST_TIMEOUT)?;
        let next = next.unwrap_or(low);
        let topic = &self.from;
        if next < low {
            let deleted = low - next;
            tracing::error!(
                partition,
                deleted,
                topic,
                "the retention of the topic has deleted records before they were copied: give it a longer retention.ms"
            );
            count_deleted_records(deleted.unsigned_abs());
        } else if next > high {
            tracing::warn!(
                partition,
                topic,
                "the log was truncated; copying from its new end"
            );
        }
        Ok(next.min(high).max(low))
    }

    /// Waits until partition 0 has stored all positions that were written so far, and returns its task.
    fn await_positions(&self, is_mine: &impl Fn() -> bool) -> anyhow::Result<Option<LocalTask>> {
        let Some(task) = self.first_task() else {
            return Ok(None);
        };
        let value = self.positions.encode(&SourcePosition::default())?;
        let mut config = self.kafka.producer(&self.name);
        let writer = kafka::RecordWriter::new(config.set(
            "message.timeout.ms",
            REQUEST_TIMEOUT.as_millis().to_string(),
        ))?;
        let record = FutureRecord::to(&self.names.reports)
            .partition(0)
            .key(SourcePosition::KEY);
        let offset = Handle::current()
            .block_on(writer.write(record.payload(&value)))?
            .offset;
        while is_mine() {
            let applied = self.cluster.query.wait_until_applied(&task, offset);
            if let Ok(is_open) = Handle::current()
                .block_on(async { tokio::time::timeout(RETRY_INTERVAL, applied).await })
            {
                return Ok(is_open.then_some(task));
            }
        }
        Ok(None)
    }
}

/// The offsets as a [`SourcePosition`] has them.
pub(super) fn stored_form(offsets: &Offsets) -> BTreeMap<String, i64> {
    let all = offsets.iter();
    all.map(|(partition, next)| (partition.to_string(), *next))
        .collect()
}

/// The reverse of [`stored_form`].
pub(super) fn offsets_of(position: &SourcePosition) -> Offsets {
    let all = position.next_offsets.iter();
    all.filter_map(|(partition, next)| Some((partition.parse().ok()?, *next)))
        .collect()
}

/// Adds the `stored` offsets to those of the consumer group. The later one counts: the group can have lost its offsets, and
/// an operator can move the group's.
fn merge(
    mut position: SourcePosition,
    stored: Option<SourcePosition>,
    group: &str,
) -> anyhow::Result<SourcePosition> {
    let Some(stored) = stored else {
        return Ok(position);
    };
    if stored.topic_id == position.topic_id {
        for (partition, offset) in stored.next_offsets {
            let next = position.next_offsets.entry(partition).or_default();
            *next = offset.max(*next);
        }
    } else if stored.cluster_id != position.cluster_id && position.next_offsets.is_empty() {
        bail!(
            "the state is from another Kafka, whose offsets do not apply here: say where to continue, with `kafka-consumer-groups \
             --reset-offsets --execute --group {group} --topic {}` and --to-earliest, --to-latest or --to-datetime",
            position.topic
        );
    }
    Ok(position)
}

#[test]
fn the_later_offset_counts_unless_the_topic_is_another_one() {
    let at = |cluster: &str, topic: &str, offsets: &[i64]| SourcePosition {
        topic: "audit".to_owned(),
        topic_id: Some(topic.to_owned()),
        cluster_id: Some(cluster.to_owned()),
        next_offsets: (0..)
            .zip(offsets)
            .map(|(at, next): (u8, _)| (at.to_string(), *next))
            .collect(),
    };
    let cases: [(&str, _, Option<&[i64]>); 5] = [
        ("a deleted group", at("c", "t", &[]), Some(&[5, 7])),
        (
            "a group that was moved",
            at("c", "t", &[9, 0]),
            Some(&[9, 7]),
        ),
        ("a new topic", at("c", "new", &[]), Some(&[])),
        ("a mirror", at("other", "copy", &[1, 2]), Some(&[1, 2])),
        ("a mirror without offsets", at("other", "copy", &[]), None),
    ];
    for (what, group, expected) in cases {
        let merged = merge(group, Some(at("c", "t", &[5, 7])), "group").ok();
        let offsets = merged.map(|one| Vec::from_iter(one.next_offsets.into_values()));
        assert_eq!(offsets.as_deref(), expected, "{what}");
    }
}
