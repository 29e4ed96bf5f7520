//! Records that a task does not process, but copies: to the partition of their key, or to the dead letters.

use std::sync::Once;

use common::kafka::partitioner::partition_of;

use super::{
    Task, TaskSettings,
    clock::Tick,
    dead_letter,
    epoch::{Destination, Output},
    hooks::TaskProcessor,
    intake::{self, Intake, TaskRecord},
    processor::{Failure, Reason, Rejected},
};
use crate::kafka::headers::{ORIGINAL_KEY, Original};

impl<P: TaskProcessor> Task<P> {
    /// Forwards a record to the partition of its key. It was read from `added`, a partition that was added to the
    /// input topic.
    ///
    /// # Errors
    /// Fails if a dead letter cannot be encoded; the task must then be closed.
    pub(crate) fn forward_added(
        &mut self,
        record: &TaskRecord<'_>,
        added: u32,
        now_ms: i64,
    ) -> Result<(), Failure> {
        let TaskSettings {
            partitions, limits, ..
        } = self.settings;
        match intake::inspect(record, added, partitions, limits) {
            Intake::Misrouted { partition } => self.forward(record, added, partition),
            Intake::Reject(_) if Tick::of(record).is_some() || Tick::is_stripped(record) => {}
            Intake::Reject(_) if P::RAW_RECORDS => match self.raw_target(record) {
                Ok((_, partition)) => self.forward(record, added, partition),
                Err(rejected) => self.reject(record, added, rejected, now_ms)?,
            },
            Intake::Reject(rejected) => self.reject(record, added, rejected, now_ms)?,
            // `inspect` never returns this here, because no key belongs to an added partition.
            Intake::Process { .. } => {}
        }
        self.positions.set_added_offset(added, record.offset + 1);
        self.epochs.records += 1;
        Ok(())
    }

    /// Makes a record of the task's own partition a dead letter without processing it.
    ///
    /// # Errors
    /// Fails if the dead letter cannot be encoded; the task must then be closed.
    pub(crate) fn refuse(
        &mut self,
        record: &TaskRecord<'_>,
        rejected: Rejected,
    ) -> Result<(), Failure> {
        let now_ms = self.time.clock.now_ms;
        match self.time.replay {
            Some(end) if record.offset < end.next_offset => self.withholding_outputs(|task| {
                task.reject(record, task.partition, rejected, now_ms)
            })?,
            _ => self.reject(record, self.partition, rejected, now_ms)?,
        }
        self.pass(record);
        self.epochs.records += 1;
        Ok(())
    }

    /// Forwards a record under `key`, unless that key belongs to this partition. Returns `true` if it has.
    pub(super) fn forward_under(
        &mut self,
        key: &[u8],
        record: &TaskRecord<'_>,
    ) -> Result<bool, Rejected> {
        intake::check_key(Some(key), self.settings.limits.object_id_bytes)
            .map_err(|why| Rejected::new(Reason::InvalidObjectId, why))?;
        let partition = partition_of(key, self.settings.partitions);
        if partition != self.partition {
            self.push_copy(
                record,
                self.partition,
                Output {
                    to: Destination::Input { partition },
                    key: Some(key),
                    value: record.value,
                },
            );
        }
        Ok(partition != self.partition)
    }

    /// Forwards a record that was written to the wrong partition, `from`, to its own `partition`, unchanged.
    pub(super) fn forward(&mut self, record: &TaskRecord<'_>, from: u32, partition: u32) {
        static LOGGED: Once = Once::new();
        // `backtest` and `verify` have their stores in memory, and write nothing.
        if self.store.is_on_disk() {
            LOGGED.call_once(|| {
                tracing::info!(
                    "a record on the wrong partition is forwarded: to save that work, set partitioner=murmur2_random in \
                     producers that use librdkafka"
                );
            });
        }
        self.outputs.counts.misrouted_records += 1;
        self.push_copy(
            record,
            from,
            Output {
                to: Destination::Input { partition },
                key: record.key,
                value: record.value,
            },
        );
    }

    pub(super) fn reject(
        &mut self,
        record: &TaskRecord<'_>,
        partition: u32,
        mut rejected: Rejected,
        now_ms: i64,
    ) -> Result<(), Failure> {
        // Shorten the detail, because instances keep the last rejections of each partition in memory.
        dead_letter::shorten(&mut rejected);
        let reason = rejected.reason;
        if partition == self.partition {
            self.wall.has_future_records |= reason == Reason::FromTheFuture;
            self.outputs.note_rejected(record.offset, rejected.clone());
        }
        let topic = &self.settings.input_topic;
        let letter = dead_letter::letter(topic, partition, record, rejected, now_ms);
        let value = self
            .settings
            .dead_letters
            .encode(&letter)
            .map_err(|e| Failure::Broken(e.to_string()))?;
        self.push_copy(
            record,
            partition,
            Output {
                to: Destination::DeadLetters(reason),
                key: letter.key.as_deref(),
                value: Some(&value),
            },
        );
        Ok(())
    }

    /// The time and the place of a record that was read from the partition `from`.
    fn as_original(&self, record: &TaskRecord<'_>, from: u32) -> Original {
        let dates_copies = P::TASK_DUTIES.dates_copies;
        // The clock has already judged whether the timestamp can be right.
        let by_clock = dates_copies && from == self.partition;
        let timestamp_ms = record.timestamp_ms.filter(|_| !by_clock);
        Original {
            at_ms: timestamp_ms.unwrap_or(self.time.clock.now_ms),
            partition: dates_copies.then_some(from),
            ..Original::default()
        }
    }

    /// Adds an output with the headers of `record`, which was read from the partition `from`.
    fn push_copy(&mut self, record: &TaskRecord<'_>, from: u32, copy: Output<'_>) {
        let is_forwarded = matches!(copy.to, Destination::Input { .. });
        let mut headers = record.headers.all();
        if P::TASK_DUTIES.keeps_record_times || is_forwarded {
            headers.set_original(self.as_original(record, from));
        }
        if P::RAW_RECORDS && is_forwarded && copy.key != record.key {
            headers.set_once(ORIGINAL_KEY, record.key.map(<[u8]>::to_vec));
        }
        self.outputs.push(copy);
        self.outputs.set_last_headers(headers);
    }
}
