//! Guards against commits that Kafka reports and then loses on some partitions.
//!
//! If a transaction ends while one of its partitions has no leader, Kafka may report the commit without writing the
//! commit marker to that partition. The transaction stays open there until the producer's next transaction on the
//! partition ends: a commit covers both, an abort removes the records that were reported as committed
//! (`docs/adr/0010-what-was-committed-is-looked-for.md`).
//!
//! After an abort, the committer therefore checks that the records of the previous commit are still there. If changelog
//! rows are lost, their input records are processed again, because the input position is one of the rows. Lost
//! outputs would not be written again, so [`LastOutputs`] keeps the last outputs of each partition, and a new worker
//! publishes them if they are missing.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use common::kafka;
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList, consumer::Consumer as _,
    error::KafkaError, producer::Producer as _,
};

use super::{
    CALL_TIMEOUT, COMMIT_CALL, Committer, ErrorAction, output_offsets::OutputOffsets,
    rounds::goes_on,
};
use crate::{
    kafka::{
        offsets::{self, kafka_partition},
        produce::KeyValue,
    },
    task::epoch::{Destination, Epoch, Outputs, TaskEpoch},
    worker::watchdog::Pulse,
};

/// Timeout of one search for records.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// A partition without new outputs for this time is idle. If the output topic has its last outputs, their memory is
/// then freed before the next commit.
const IDLE: Duration = Duration::from_secs(2);
/// When a partition is idle (see [`IDLE`]), its last outputs are freed only if they take at least this much memory, in
/// bytes.
const IDLE_BYTES: usize = 256 << 10;

/// Offsets, by partition.
type Offsets = BTreeMap<i32, i64>;

/// The outputs of each partition's last commit. They are kept when a worker ends, because the next worker may have to
/// publish them again.
#[derive(Debug, Default)]
pub struct LastOutputs {
    epochs: Mutex<BTreeMap<u32, Epochs>>,
    pub(crate) offsets: OutputOffsets,
}

/// The outputs of the last committed epoch, and those of the epoch whose commit is under way or has an unknown outcome.
#[derive(Debug, Default)]
struct Epochs {
    committed: Option<Published>,
    in_flight: Option<Published>,
}

#[derive(Debug, Clone)]
struct Published {
    /// Offset of the last of these outputs in the output topic.
    offset: i64,
    outputs: Arc<Outputs>,
    /// Digest of the store after this epoch. Later epochs without outputs update it.
    digest: u64,
    /// When the outputs were delivered, or last returned by [`LastOutputs::find_idle`].
    checked: Instant,
}

impl LastOutputs {
    /// Adds the outputs of an epoch that is about to be committed. `offset` is the offset of the last output; `None` if
    /// the epoch has no outputs.
    fn delivered(&self, task: &TaskEpoch, offset: Option<i64>) {
        let mut partitions = self.epochs.lock();
        let epochs = partitions.entry(task.partition).or_default();
        epochs.in_flight = match offset {
            Some(offset) => Some(Published {
                offset,
                outputs: Arc::clone(&task.outputs),
                digest: task.digest,
                checked: Instant::now(),
            }),
            None => epochs.committed.clone().map(|last| Published {
                digest: task.digest,
                ..last
            }),
        };
    }

    /// Call this when the epoch in flight is committed. Frees the outputs of the epoch before it.
    pub(super) fn committed(&self, partition: u32) {
        if let Some(epochs) = self.epochs.lock().get_mut(&partition) {
            epochs.committed = epochs.in_flight.take();
        }
    }

    /// Call this when the epoch in flight is aborted. Returns the offset of the last committed output.
    fn aborted(&self, partition: u32) -> Option<i64> {
        let mut partitions = self.epochs.lock();
        let epochs = partitions.get_mut(&partition)?;
        epochs.in_flight = None;
        Some(epochs.committed.as_ref()?.offset)
    }

    /// The offset of the last committed output.
    fn offset(&self, partition: u32) -> Option<i64> {
        let partitions = self.epochs.lock();
        let last = partitions.get(&partition)?.committed.as_ref()?;
        Some(last.offset)
    }

    /// Are there outputs that belong to a store with this digest?
    #[must_use]
    pub fn has(&self, partition: u32, digest: u64) -> bool {
        self.find(partition, digest).is_some()
    }

    fn find(&self, partition: u32, digest: u64) -> Option<Published> {
        let partitions = self.epochs.lock();
        let epochs = partitions.get(&partition)?;
        let mut both = epochs.in_flight.iter().chain(&epochs.committed);
        both.find(|last| last.digest == digest).cloned()
    }

    /// Finds a partition whose outputs take much memory and should be freed, because it has no newer ones. Returns the
    /// same partition again after [`IDLE`] at the earliest.
    pub(crate) fn find_idle(&self, is_owned: impl Fn(u32) -> bool) -> Option<u32> {
        let mut partitions = self.epochs.lock();
        partitions.iter_mut().find_map(|(partition, epochs)| {
            let last = epochs.committed.as_mut()?;
            let is_idle = last.checked.elapsed() >= IDLE
                && last.outputs.bytes() >= IDLE_BYTES
                && is_owned(*partition);
            is_idle.then(|| {
                last.checked = Instant::now();
                *partition
            })
        })
    }

    /// Replaces the remembered outputs of a partition by `last`, which is committed.
    fn put(&self, partition: u32, last: Published) {
        let epochs = Epochs {
            committed: Some(last),
            in_flight: None,
        };
        self.epochs.lock().insert(partition, epochs);
    }

    /// Simulates that the output topic has lost the last output of a partition.
    #[cfg(test)]
    pub(super) fn lose(&self, partition: u32) {
        let mut partitions = self.epochs.lock();
        let last = partitions.get_mut(&partition).unwrap().committed.as_mut();
        last.unwrap().offset += 1;
    }

    /// Frees the outputs that are kept for a partition.
    pub fn forget(&self, partition: u32) {
        self.epochs.lock().remove(&partition);
    }
}

impl Committer {
    /// Keeps the outputs of an epoch that is about to be committed, in case Kafka loses them.
    pub(super) fn keep_outputs(&self, epoch: &Epoch) -> Result<(), String> {
        let _access = self.lock_stores()?;
        for task in &epoch.tasks {
            let end = self.position(self.topics.states, task);
            if let Some(end) = end {
                let offsets = &self.settings.last_outputs.offsets;
                offsets.delivered(task.partition, task.outputs.state_count(), end);
            }
            let offset = end.map(|end| end - 1);
            self.settings.last_outputs.delivered(task, offset);
        }
        Ok(())
    }

    /// After an abort: checks that the topics still have the records of the previous commit.
    pub(super) fn check_previous_commit(&self, epoch: &Epoch) -> Result<(), String> {
        let (rows, outputs) = self.previous_commit(epoch)?;
        let names = &self.settings.names;
        for (topic, offsets) in [(&names.changelog, &rows), (&names.states, &outputs)] {
            let missing = search(
                self.settings.consumer.clone(),
                topic,
                offsets,
                &self.settings.pulse,
            )?;
            if let Some((partition, MissingRecord { offset, .. })) = missing.first_key_value() {
                return Err(format!(
                    "records up to offset {offset} of {topic}/{partition} were reported as committed, but are missing \
                     after the abort"
                ));
            }
        }
        Ok(())
    }

    /// The offsets of the last committed changelog rows and of the last committed outputs, by partition.
    fn previous_commit(&self, epoch: &Epoch) -> Result<(Offsets, Offsets), String> {
        let _access = self.lock_stores()?;
        let mut rows = Offsets::new();
        let mut outputs = Offsets::new();
        for task in &epoch.tasks {
            let partition = kafka_partition(task.partition);
            if let Some(offset) = self.settings.last_outputs.aborted(task.partition) {
                outputs.insert(partition, offset);
            }
            let store = task.store.upgrade().ok_or("the store is closed")?;
            if let Some(offset) = store.unverified_offset().map_err(|e| e.to_string())? {
                rows.insert(partition, offset);
            }
        }
        Ok((rows, outputs))
    }

    /// Publishes the last outputs of a partition again if they belong to a store with this digest and are missing in
    /// the output topic.
    pub(super) fn restore_outputs(&mut self, partition: u32, digest: u64) -> Result<(), String> {
        let Some(last) = self.settings.last_outputs.find(partition, digest) else {
            return Ok(());
        };
        let mut missing = self.find_outputs(partition, last.offset)?;
        if missing.is_some_and(|missing| missing.open) {
            self.abort_hanging(partition)?;
            missing = self.find_outputs(partition, last.offset)?;
        }
        if missing.is_none() {
            return Ok(());
        }
        let outputs = last.outputs.iter();
        let outputs = outputs.filter(|output| output.to == Destination::States);
        let outputs = outputs.map(|output| (output.key, output.value));
        let offset = self
            .publish(kafka_partition(partition), outputs)
            .map_err(|(_, reason)| format!("publish the last outputs again: {reason}"))?;
        tracing::error!(
            partition,
            offset = last.offset,
            "Kafka reported a commit whose outputs are missing in the output topic; published them again"
        );
        // Keep the outputs, because this commit may be lost as well.
        let republished = Published { offset, ..last };
        self.settings.last_outputs.put(partition, republished);
        Ok(())
    }

    /// Frees the last outputs of a partition if the output topic has them.
    pub(super) fn release_outputs(&self, partition: u32) {
        let Some(offset) = self.settings.last_outputs.offset(partition) else {
            return;
        };
        match self.find_outputs(partition, offset) {
            Ok(None) => {}
            Ok(Some(_)) => tracing::warn!(partition, "the last outputs cannot be read yet"),
            Err(reason) => tracing::debug!(partition, reason, "cannot check the last outputs"),
        }
    }

    /// Searches the output topic for the last output of a partition. If it is there, frees the outputs that are kept
    /// for the partition.
    fn find_outputs(&self, partition: u32, offset: i64) -> Result<Option<MissingRecord>, String> {
        let offsets = Offsets::from([(kafka_partition(partition), offset)]);
        let consumer = self.settings.consumer.clone();
        let missing = search(
            consumer,
            &self.settings.names.states,
            &offsets,
            &self.settings.pulse,
        )?;
        if missing.is_empty() {
            self.settings.last_outputs.forget(partition);
        }
        Ok(missing.into_values().next())
    }

    /// Commits outputs in a transaction of their own. Returns the offset of the last one.
    fn publish<'o>(
        &mut self,
        partition: i32,
        outputs: impl Iterator<Item = KeyValue<'o>>,
    ) -> Result<i64, (ErrorAction, String)> {
        self.producer.forget_deliveries();
        self.call_with_retries("begin", |producer, _| producer.begin_transaction())?;
        let states = self.topics.states;
        self.producer
            .produce(states, Some(partition), outputs, || goes_on(&self.settings))
            .map_err(|e| (ErrorAction::Close, e.to_string()))?;
        self.deliver()?;
        self.call_with_retries(COMMIT_CALL, |producer, _| {
            producer.commit_transaction(CALL_TIMEOUT)
        })?;
        let position = self.producer.position(states, partition);
        position
            .map(|position| position - 1)
            .ok_or_else(|| (ErrorAction::Close, "nothing was delivered".into()))
    }
}

/// A committed record that was not found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingRecord {
    /// Offset of the record.
    pub offset: i64,
    /// Is a transaction on the partition still open? Then the record may appear when that transaction ends.
    pub open: bool,
}

/// Searches `topic` for a committed record at or after each of these offsets. Returns the partitions without one. A
/// record that retention has deleted since then counts as found.
///
/// # Errors
/// Fails if the brokers do not answer in time.
pub fn missing(
    config: ClientConfig,
    topic: &str,
    offsets: &Offsets,
) -> Result<BTreeMap<i32, MissingRecord>, String> {
    search(config, topic, offsets, &Pulse::default())
}

/// Like [`missing`], and shows the watchdog that the thread is running.
fn search(
    mut config: ClientConfig,
    topic: &str,
    offsets: &Offsets,
    pulse: &Pulse,
) -> Result<BTreeMap<i32, MissingRecord>, String> {
    let mut found = BTreeMap::new();
    if offsets.is_empty() {
        return Ok(found);
    }
    config
        .set("enable.partition.eof", "true")
        .set("fetch.wait.max.ms", "20")
        .set("auto.offset.reset", "error");
    let consumer: kafka::Consumer =
        kafka::create(&config).map_err(|error| cannot_read(topic, &error))?;
    let partitions: Vec<i32> = offsets.keys().copied().collect();
    let bounds = readable_offsets(&consumer, topic, &partitions, pulse)
        .map_err(|error| format!("cannot look up the offsets of {topic}: {error:#}"))?;
    let mut from = TopicPartitionList::new();
    let mut left = Offsets::new();
    for ((partition, offset), (first, stable)) in offsets.iter().zip(bounds) {
        let partition = *partition;
        let offset = *offset;
        if offset < first {
            continue;
        }
        if stable <= offset {
            // No committed record can be read at or after this offset. Do not read this partition: librdkafka reports
            // no end of partition if reading starts after the end.
            found.insert(partition, MissingRecord { offset, open: true });
            continue;
        }
        left.insert(partition, offset);
        from.add_partition_offset(topic, partition, Offset::Offset(offset))
            .map_err(|error| cannot_read(topic, &error))?;
    }
    consumer
        .assign(&from)
        .map_err(|error| cannot_read(topic, &error))?;
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let mut last_error = "none".to_owned();
    while !left.is_empty() {
        pulse.beat();
        if Instant::now() > deadline {
            return Err(format!(
                "timeout while reading {topic} from {left:?}; last error: {last_error}"
            ));
        }
        match consumer.poll(Duration::from_millis(100)) {
            None => {}
            Some(Ok(message)) => drop(left.remove(&message.partition())),
            Some(Err(KafkaError::PartitionEOF(partition))) => {
                if let Some(offset) = left.remove(&partition) {
                    let open = false;
                    found.insert(partition, MissingRecord { offset, open });
                }
            }
            Some(Err(error @ KafkaError::MessageConsumption(_))) => last_error = error.to_string(),
            Some(Err(error)) => return Err(cannot_read(topic, &error)),
        }
    }
    Ok(found)
}

/// The first offset and the last stable offset of each partition.
fn readable_offsets(
    consumer: &kafka::Consumer,
    topic: &str,
    partitions: &[i32],
    pulse: &Pulse,
) -> anyhow::Result<Vec<(i64, i64)>> {
    // Far from Kafka, a new consumer needs the time of several calls to connect.
    let mut attempts = 0;
    let stable = loop {
        pulse.beat();
        let answer = offsets::ask(consumer, topic, partitions, Offset::End, CALL_TIMEOUT);
        attempts += 1;
        if answer.is_ok() || attempts == 3 {
            break answer;
        }
    };
    pulse.beat();
    let first = offsets::ask(consumer, topic, partitions, Offset::Beginning, CALL_TIMEOUT)?;
    Ok(first.into_iter().zip(stable?).collect())
}

fn cannot_read(topic: &str, error: &KafkaError) -> String {
    format!("cannot read {topic}: {error}")
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::*;
    use crate::store::rows::Rows;

    const PARTITION: u32 = 3;

    fn epoch(digest: u64) -> TaskEpoch {
        TaskEpoch {
            partition: PARTITION,
            store: Weak::new(),
            rows: Rows::default().into(),
            timers: Rows::default(),
            outputs: Outputs::default().into(),
            next_offset: None,
            records: 0,
            digest,
            class_changes: Vec::new(),
        }
    }

    /// The offsets of the outputs that belong to stores with the digests 1, 2 and 3.
    fn offsets(last_outputs: &LastOutputs) -> [Option<i64>; 3] {
        [1, 2, 3].map(|digest| Some(last_outputs.find(PARTITION, digest)?.offset))
    }

    #[test]
    fn outputs_are_found_by_the_digest_of_their_store() {
        let last_outputs = LastOutputs::default();
        last_outputs.delivered(&epoch(1), Some(10));
        assert_eq!(offsets(&last_outputs), [Some(10), None, None], "in flight");
        last_outputs.committed(PARTITION);
        // An epoch without outputs.
        last_outputs.delivered(&epoch(2), None);
        assert_eq!(offsets(&last_outputs), [Some(10), Some(10), None]);
        last_outputs.committed(PARTITION);
        assert_eq!(offsets(&last_outputs), [None, Some(10), None]);
        last_outputs.delivered(&epoch(3), Some(30));
        assert_eq!(offsets(&last_outputs), [None, Some(10), Some(30)]);
        assert_eq!(last_outputs.aborted(PARTITION), Some(10));
        assert_eq!(offsets(&last_outputs), [None, Some(10), None]);
        last_outputs.forget(PARTITION);
        assert_eq!(offsets(&last_outputs), [None; 3]);
        assert_eq!(last_outputs.aborted(PARTITION), None);
    }

    #[test]
    fn large_outputs_are_idle_after_a_while_and_once_per_check() {
        let last_outputs = LastOutputs::default();
        let age = |bytes: usize, age: Duration| {
            let mut outputs = Outputs::default();
            outputs.emit(b"site", Some(&vec![0; bytes]));
            let last = Published {
                offset: 7,
                outputs: outputs.into(),
                digest: 0,
                checked: Instant::now().checked_sub(age).unwrap(),
            };
            last_outputs.put(PARTITION, last);
        };
        age(IDLE_BYTES, Duration::ZERO);
        assert_eq!(last_outputs.find_idle(|_| true), None, "not idle yet");
        age(1, IDLE);
        assert_eq!(last_outputs.find_idle(|_| true), None, "too small");
        age(IDLE_BYTES, IDLE);
        assert_eq!(last_outputs.find_idle(|_| false), None, "of another worker");
        assert_eq!(last_outputs.find_idle(|_| true), Some(PARTITION));
        assert_eq!(last_outputs.find_idle(|_| true), None, "checked just now");
    }
}
