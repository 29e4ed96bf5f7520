//! Looks up the start and end offsets of partitions, and converts partition numbers to the type that librdkafka uses.

use std::time::Duration;

use anyhow::{Context as _, bail};
use common::kafka;
use rdkafka::{Offset, TopicPartitionList, consumer::Consumer as _};

/// Looks up the first offset ([`Offset::Beginning`]) or the end offset ([`Offset::End`]) of these partitions of a
/// topic, as `which` says. Returns the offsets in the same order. For a client that reads only committed records, the
/// end is the last stable offset: the start of the first open transaction, or the high watermark if no transaction is
/// open.
///
/// Sends one request to each broker. The response can be delayed by a pending fetch of this client.
///
/// # Errors
/// If the offset of a partition is not known in time.
pub(crate) fn ask(
    client: &kafka::Consumer,
    topic: &str,
    partitions: &[i32],
    which: Offset,
    within: Duration,
) -> anyhow::Result<Vec<i64>> {
    let mut list = TopicPartitionList::new();
    for partition in partitions {
        list.add_partition_offset(topic, *partition, which)?;
    }
    let answer = client.offsets_for_times(list, within);
    let answer = answer.with_context(|| format!("cannot look up offsets of {topic}"))?;
    partitions
        .iter()
        .map(|partition| offset_in(&answer, topic, *partition))
        .collect()
}

fn offset_in(answer: &TopicPartitionList, topic: &str, partition: i32) -> anyhow::Result<i64> {
    let found = answer.find_partition(topic, partition);
    let found = found.context("the broker's response lacks a partition")?;
    found.error()?;
    match found.offset() {
        Offset::Offset(offset) => Ok(offset),
        other => bail!("the broker's response has no offset but {other:?}"),
    }
}

/// Converts a partition number to the type that librdkafka uses.
pub(crate) fn kafka_partition(partition: u32) -> i32 {
    i32::try_from(partition).unwrap_or(i32::MAX)
}
