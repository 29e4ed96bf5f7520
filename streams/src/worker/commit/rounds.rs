//! Passes an epoch to librdkafka in rounds: at most one request for each partition, and the next round after all of
//! them are delivered.
//!
//! An idempotent producer has one request in flight per partition. If more records wait behind it, librdkafka's thread
//! polls in a busy loop until the response arrives (`rd_kafka_toppar_producer_serve` of 2.16 compares the number of
//! records in flight with the maximum number of requests).

use std::{sync::atomic::Ordering, time::Duration};

use rdkafka::error::KafkaError;

use super::{CommitterSettings, ErrorAction, OutputTopics, classify};
use crate::{
    kafka::{
        offsets::kafka_partition,
        produce::{BatchProducer, PinnedRecords as _},
    },
    task::epoch::{Destination, Epoch, TaskEpoch},
};

/// Maximum size of the keys and values of one partition in one round, in bytes. A request has at most 1,000,000 bytes
/// (`batch.size`), including some overhead for each record.
pub(super) const ROUND_BYTES: usize = 800_000;
/// The least that [`round_bytes`] returns.
const SMALL_ROUND_BYTES: usize = 100_000;
/// The size of a round for each millisecond of a round trip.
const BYTES_PER_MS: usize = 20_000;

/// The size of a round for each partition, if a call to the brokers takes `round_trip`. With a short round trip,
/// requests are small: if a request exceeds a user's quota, the brokers throttle all of that user's connections. That
/// includes the heartbeats, which reads depend on.
pub(super) fn round_bytes(round_trip: Duration) -> usize {
    let ms = usize::try_from(round_trip.as_millis()).unwrap_or(usize::MAX);
    ms.saturating_mul(BYTES_PER_MS)
        .clamp(SMALL_ROUND_BYTES, ROUND_BYTES)
}

/// How much of an epoch was passed to librdkafka.
pub(super) struct Rounds<'e> {
    tasks: Vec<Sent<'e>>,
}

struct Sent<'e> {
    task: &'e TaskEpoch,
    round_bytes: usize,
    rows: usize,
    outputs: usize,
}

impl<'e> Rounds<'e> {
    pub(super) fn of(epoch: &'e Epoch, round_bytes: usize) -> Self {
        let tasks = epoch.tasks.iter().map(|task| Sent {
            task,
            round_bytes,
            rows: 0,
            outputs: 0,
        });
        Self {
            tasks: tasks.collect(),
        }
    }

    /// Sends the next round. Returns `true` if more rounds follow.
    pub(super) fn send(
        &mut self,
        producer: &mut BatchProducer,
        topics: OutputTopics,
        settings: &CommitterSettings,
    ) -> Result<bool, (ErrorAction, String)> {
        for sent in &mut self.tasks {
            sent.send_rows(producer, topics, settings)
                .map_err(refused)?;
            sent.send_outputs(producer, topics, settings)
                .map_err(refused)?;
        }
        Ok(!self.tasks.iter().all(Sent::is_all))
    }
}

impl Sent<'_> {
    fn is_all(&self) -> bool {
        self.rows == self.task.rows.len() && self.outputs == self.task.outputs.len()
    }

    fn send_rows(
        &mut self,
        producer: &mut BatchProducer,
        topics: OutputTopics,
        settings: &CommitterSettings,
    ) -> Result<(), KafkaError> {
        let rows = &self.task.rows;
        let until = rows.up_to(self.rows, self.round_bytes);
        let range = std::mem::replace(&mut self.rows, until)..until;
        let partition = Some(kafka_partition(self.task.partition));
        producer.produce_pinned(topics.changelog, partition, rows, range, || {
            goes_on(settings)
        })
    }

    fn send_outputs(
        &mut self,
        producer: &mut BatchProducer,
        topics: OutputTopics,
        settings: &CommitterSettings,
    ) -> Result<(), KafkaError> {
        let outputs = &self.task.outputs;
        let until = outputs.up_to(self.outputs, self.round_bytes);
        let range = std::mem::replace(&mut self.outputs, until)..until;
        // Consecutive outputs with the same destination are sent together, which keeps their order.
        for (to, range) in outputs.runs(range) {
            let (topic, partition) = match to {
                Destination::States => (topics.states, Some(self.task.partition)),
                Destination::DeadLetters(_) => (topics.dead_letters, None),
                Destination::Archive => match topics.archive {
                    Some(archive) => (archive, None),
                    None => continue,
                },
                Destination::Input { partition } => (topics.reports, Some(partition)),
            };
            let partition = partition.map(kafka_partition);
            let mut from = range.start;
            for (index, headers) in outputs.headers(range.clone()) {
                producer
                    .produce_pinned(topic, partition, outputs, from..index, || goes_on(settings))?;
                from = index + 1;
                for record in outputs.messages(index..from) {
                    producer.produce_with_headers((topic, partition), record, headers, || {
                        goes_on(settings)
                    })?;
                }
            }
            producer.produce_pinned(topic, partition, outputs, from..range.end, || {
                goes_on(settings)
            })?;
        }
        Ok(())
    }
}

/// Should the committer continue to wait while librdkafka's queue is full?
pub(super) fn goes_on(settings: &CommitterSettings) -> bool {
    settings.pulse.beat();
    !settings.stop.load(Ordering::Acquire)
}

fn refused(error: KafkaError) -> (ErrorAction, String) {
    (classify(&error, false), format!("produce: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{store::rows::Rows, task::epoch::Outputs};

    #[test]
    fn rounds_grow_with_the_distance() {
        let bytes = [1, 10, 100].map(|ms| round_bytes(Duration::from_millis(ms)));
        assert_eq!(bytes, [SMALL_ROUND_BYTES, 200_000, ROUND_BYTES]);
    }

    #[test]
    fn a_round_has_as_many_records_as_fit_but_at_least_one() {
        let third = ROUND_BYTES / 3;
        for (sizes, fits) in [
            (&[][..], 0),
            (&[2 * ROUND_BYTES, 1], 1),
            (&[third, third, third, third], 3),
            (&[1, 2 * ROUND_BYTES], 1),
        ] {
            let mut rows = Rows::default();
            let mut outputs = Outputs::default();
            for bytes in sizes {
                let value = vec![0; *bytes];
                rows.push(b"", Some(&value));
                outputs.emit(b"", Some(&value));
            }
            assert_eq!(rows.up_to(0, ROUND_BYTES), fits, "{sizes:?}");
            assert_eq!(rows.up_to(sizes.len(), ROUND_BYTES), sizes.len());
            assert_eq!(outputs.up_to(0, ROUND_BYTES), fits, "{sizes:?}");
        }
    }
}
