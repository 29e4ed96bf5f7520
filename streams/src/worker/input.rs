//! Which partitions of the input topic a worker reads, and from which offsets.
//!
//! The state of an application keeps its number of partitions. If an operator adds partitions to the input topic,
//! agents write to them, but no task owns them: each is read by an existing task, which forwards its records to the
//! partitions of their keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use common::kafka::{access, topics::TopicNames};
use rdkafka::{Offset, consumer::Consumer as _, error::KafkaError};

use super::{
    RunningTask, WorkerError, WorkerSettings,
    fetch_mode::{FetchMode, FetchTuner},
    losses::LossLog,
    position::{PositionCheck, Search},
    stall::ConsumerPosition,
    waiting::WaitingRecord,
};
use crate::{
    kafka::{
        fetch::{Fetcher, find_leaders},
        offsets::{self, kafka_partition},
    },
    store::origin::{InputChange, Origin},
    task::{Task, hooks::TaskProcessor},
    threads::spawn_thread,
};

type Tasks<P> = BTreeMap<u32, RunningTask<P>>;

/// Timeout of a request for the ids of topics.
const TOPIC_ID_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a request for offsets. All tasks of the worker wait for it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The added partitions that the task of `partition` reads, if the state has `state` partitions and the input topic
/// has `input`.
fn added_to(partition: u32, state: u32, input: u32) -> impl Iterator<Item = u32> {
    (state..input).filter(move |added| reader_of(*added, state) == partition)
}

/// The partition whose task reads an added partition.
pub(super) fn reader_of(added: u32, state: u32) -> u32 {
    added % state.max(1)
}

/// Returns the offset from which to continue, and the number of records that were deleted before they were read. `next`
/// is the next offset to read, and `low` the first offset of the partition. A new application (`is_new`) has not
/// missed anything: it begins with the first record in the topic.
fn resume(next: i64, is_new: bool, low: i64) -> (i64, i64) {
    match next {
        _ if is_new => (low, 0),
        next if next < low => (low, low - next),
        next => (next, 0),
    }
}

/// The consumer of the input topic.
pub(super) struct InputConsumer {
    pub(super) fetcher: Fetcher,
    /// `None` if the mode of fetches is fixed.
    tuner: Option<FetchTuner>,
    pub(super) check: PositionCheck,
    losses: LossLog,
    /// The partitions that the fetcher reads.
    assigned: BTreeSet<u32>,
    names: Arc<TopicNames>,
    /// Number of partitions of the state.
    state: u32,
    /// Number of partitions of the input topic.
    partitions: u32,
    /// The ids that the topics had when the worker started.
    origin: Option<Origin>,
}

impl InputConsumer {
    /// Asks the brokers for the ids of the topics.
    pub(super) fn new<P>(
        fetcher: Fetcher,
        tuner: Option<FetchTuner>,
        settings: &WorkerSettings<P>,
    ) -> Result<Self, KafkaError> {
        let origin = ask_origin(&fetcher, &settings.names)?;
        find_leaders(fetcher.consumer(), &settings.names.reports);
        let id = &settings.transactional_id;
        let group = &settings.application_id;
        Ok(Self {
            check: PositionCheck::new(
                settings.kafka.consumer(id, group),
                &settings.names.reports,
                settings.losses.clone(),
            ),
            losses: settings.losses.clone(),
            assigned: BTreeSet::new(),
            origin,
            fetcher,
            tuner,
            names: Arc::clone(&settings.names),
            state: settings.task.partitions,
            partitions: settings.input_partitions,
        })
    }

    pub(super) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    pub(super) fn fetch_mode(&self) -> FetchMode {
        self.tuner
            .as_ref()
            .map_or(FetchMode::Immediate, FetchTuner::mode)
    }

    /// Call this after each read. If the load has changed, goes on at the same offsets with another consumer.
    pub(super) fn adapt_fetches<P: TaskProcessor>(
        &mut self,
        has_records: bool,
        tasks: &Tasks<P>,
    ) -> Result<(), WorkerError> {
        let is_settled =
            !self.check.has_doubts() && tasks.values().all(|r| !r.paused && r.waiting.is_empty());
        let Some(tuner) = self.tuner.as_mut().filter(|_| is_settled) else {
            return Ok(());
        };
        let Some(next) = tuner.on_read(has_records, &self.names.reports, &self.assigned) else {
            return Ok(());
        };
        // Closing a consumer takes a while. If no thread can be started, it is closed here.
        let previous = std::mem::replace(&mut self.fetcher, next);
        drop(spawn_thread("disconnect", move || drop(previous)));
        self.assigned.clear();
        for (partition, next) in self.positions(tasks)? {
            let reader = &tasks[&reader_of(partition, self.state)];
            self.start(partition, &reader.task, next, 0)?;
        }
        Ok(())
    }

    /// Ends the worker if the topic has another id than at the start. The next worker reads it from its beginning.
    pub(super) fn check_id(&self, id: Option<u128>) -> Result<(), WorkerError> {
        if id.is_some() && id != self.origin.map(|origin| origin.input) {
            return Err(
                format!("topic {} was deleted and created again", self.names.reports).into(),
            );
        }
        Ok(())
    }

    /// Starts to read the partition of a task and its added partitions, each after its last committed record.
    pub(super) fn assign<P: TaskProcessor>(
        &mut self,
        partition: u32,
        task: &Task<P>,
    ) -> Result<(), WorkerError> {
        self.start(partition, task, task.committed_offset(), 0)?;
        // The partition may still be paused from an earlier assignment.
        self.set_paused(partition, false)?;
        self.assign_added(partition, task, self.state)
    }

    /// Starts to read the added partitions that belong to the task of `partition`, from partition number `from` on.
    fn assign_added<P: TaskProcessor>(
        &mut self,
        partition: u32,
        task: &Task<P>,
        from: u32,
    ) -> Result<(), WorkerError> {
        for added in self.added_to(partition).filter(|added| *added >= from) {
            self.start(added, task, task.positions().added_offset(added)?, 0)?;
        }
        Ok(())
    }

    /// Starts to read an input partition of `task`, whose next offset is `next`. The partition has no records before `low`.
    fn start<P: TaskProcessor>(
        &mut self,
        partition: u32,
        task: &Task<P>,
        next: i64,
        low: i64,
    ) -> Result<(), WorkerError> {
        let topic = &self.names.reports;
        let check = &mut self.check;
        let last = task.positions().bookmark(partition)?;
        if !check.is_searching(partition)
            && task.positions().change(partition)? == InputChange::Copied
        {
            let is_copy = true;
            check.search(
                partition,
                Search {
                    next,
                    last,
                    is_copy,
                },
            );
        }
        let assigned = match last.filter(|last| last.offset + 1 == next && last.offset >= low) {
            // Leave the partition unassigned. If it were assigned at its end, librdkafka could look that offset up after the next
            // assignment, and skip to it.
            _ if check.is_searching(partition) => return Ok(()),
            Some(last) => {
                check.expect(partition, last);
                self.fetcher.assign(topic, partition, last.offset)
            }
            None => {
                check.forget(partition);
                self.fetcher.assign(topic, partition, next)
            }
        };
        self.assigned.insert(partition);
        assigned.map_err(|e| failed("assign", partition, &e))
    }

    fn stop(&mut self, partition: u32) -> Result<(), WorkerError> {
        if !self.assigned.remove(&partition) {
            return Ok(());
        }
        self.fetcher
            .unassign(&self.names.reports, partition)
            .map_err(|e| failed("unassign", partition, &e))
    }

    /// Stops reading the partition of a task and its added partitions.
    pub(super) fn unassign(&mut self, partition: u32) -> Result<(), WorkerError> {
        for partition in std::iter::once(partition).chain(self.added_to(partition)) {
            self.stop(partition)?;
        }
        Ok(())
    }

    /// Like [`Self::unassign`], for a task that is closed.
    pub(super) fn remove(&mut self, partition: u32) -> Result<(), WorkerError> {
        for partition in std::iter::once(partition).chain(self.added_to(partition)) {
            self.check.forget(partition);
        }
        self.unassign(partition)
    }

    /// Does a partition seem to end before its last processed record?
    pub(super) fn is_record_overdue(&self) -> bool {
        self.check
            .is_overdue(|partition| self.fetcher.last_known_end(&self.names.reports, partition))
    }

    pub(super) fn set_paused(&self, partition: u32, paused: bool) -> Result<(), WorkerError> {
        self.fetcher
            .set_paused(&self.names.reports, partition, paused)
            .map_err(|e| failed("pause or resume", partition, &e))
    }

    pub(super) fn added_to(&self, partition: u32) -> impl Iterator<Item = u32> + use<> {
        added_to(partition, self.state, self.partitions)
    }

    /// Starts to read the new partitions, if the input topic has grown to `partitions`.
    pub(super) fn grow<P: TaskProcessor>(
        &mut self,
        partitions: u32,
        tasks: &Tasks<P>,
    ) -> Result<(), WorkerError> {
        let before = self.partitions;
        self.partitions = before.max(partitions);
        let mut tasks = tasks.iter();
        tasks.try_for_each(|(partition, running)| {
            self.assign_added(*partition, &running.task, before)
        })
    }

    /// For each partition from which no record was ever read, stores its first offset with the next commit. The next
    /// owner can then tell whether records were deleted before they were read.
    pub(super) fn note_unread<P: TaskProcessor>(
        &self,
        tasks: &mut Tasks<P>,
    ) -> Result<(), WorkerError> {
        let mut unread = Vec::new();
        for (partition, running) in &*tasks {
            // Check the next offset too: the first records may have been read, but not committed yet.
            let is_read = running.next_offset() > 0 || running.task.has_read(*partition)?;
            if !is_read && running.waiting.is_empty() {
                unread.push(kafka_partition(*partition));
            }
        }
        if unread.is_empty() {
            return Ok(());
        }
        let client = self.fetcher.consumer();
        let topic = &self.names.reports;
        let Ok(first) = offsets::ask(client, topic, &unread, Offset::Beginning, REQUEST_TIMEOUT)
        else {
            // Continue without the offsets: they are only needed to count deleted records correctly.
            return Ok(());
        };
        for (partition, first) in unread.into_iter().zip(first) {
            if let Some(running) = tasks.get_mut(&partition.unsigned_abs()) {
                running.task.skip_to(partition.unsigned_abs(), first);
            }
        }
        Ok(())
    }

    /// The partitions that the worker reads, each with the next offset to read.
    fn positions<P: TaskProcessor>(
        &self,
        tasks: &Tasks<P>,
    ) -> Result<Vec<(u32, i64)>, WorkerError> {
        let mut positions = Vec::new();
        for (partition, running) in tasks {
            positions.push((*partition, running.next_offset()));
            for added in self.added_to(*partition) {
                positions.push((added, running.task.positions().added_offset(added)?));
            }
        }
        Ok(positions)
    }

    /// How far the consumer has read each partition, except those that wait for their turn, a schema or a search.
    pub(super) fn unpaused<P: TaskProcessor>(
        &self,
        tasks: &Tasks<P>,
    ) -> Result<Vec<(u32, ConsumerPosition)>, WorkerError> {
        let after_markers = self.fetcher.positions();
        let mut positions = self.positions(tasks)?;
        positions.retain(|(partition, _)| !tasks.get(partition).is_some_and(|r| r.paused));
        positions.retain(|(partition, _)| !self.check.is_searching(*partition));
        let positions = positions.into_iter().map(|(partition, next)| {
            let next = after_markers
                .get(&partition)
                .map_or(next, |at| next.max(*at));
            let end = self.fetcher.last_known_end(&self.names.reports, partition);
            (partition, ConsumerPosition { next, end })
        });
        Ok(positions.collect())
    }

    /// Skips records that the retention of the input topic has deleted before they were read, and finds logs that were
    /// cut. Checks all partitions, because librdkafka does not say which one lacks its next record. Returns `false` if the
    /// brokers do not answer.
    pub(super) fn check_offsets<P: TaskProcessor>(
        &mut self,
        tasks: &mut Tasks<P>,
    ) -> Result<bool, WorkerError> {
        let Ok(origin) = ask_origin(&self.fetcher, &self.names) else {
            return Ok(false);
        };
        self.check_id(origin.map(|origin| origin.input))?;
        let positions = self.positions(tasks)?;
        let partitions: Vec<i32> = positions.iter().map(|(p, _)| kafka_partition(*p)).collect();
        let topic = &Arc::clone(&self.names).reports;
        let client = self.fetcher.consumer();
        let low = offsets::ask(
            client,
            topic,
            &partitions,
            Offset::Beginning,
            REQUEST_TIMEOUT,
        );
        let high = offsets::ask(client, topic, &partitions, Offset::End, REQUEST_TIMEOUT);
        let (low, high) = match (low, high) {
            (Ok(low), Ok(high)) => (low, high),
            (Err(error), _) | (_, Err(error)) => {
                let error = format!("{error:#}");
                tracing::warn!(error, topic, "cannot look up the first offsets; retrying");
                return Ok(false);
            }
        };
        for ((partition, next), (low, high)) in positions.into_iter().zip(low.into_iter().zip(high))
        {
            let reader = reader_of(partition, self.state);
            let Some(running) = tasks.get_mut(&reader) else {
                continue;
            };
            if self.check.is_searching(partition) {
                continue;
            }
            let is_new = next == 0 && !running.task.has_read(partition)?;
            let (mut from, deleted) = resume(next, is_new, low);
            // The log may have been cut before records that wait, so read them again.
            if reader == partition
                && let Some(first) = running.waiting.front().map(WaitingRecord::offset)
                && first >= low
            {
                running.waiting.clear();
                from = first;
            }
            if deleted > 0 {
                self.losses.deleted(topic, partition, next..low);
            }
            if reader == partition {
                running.read = Some((from, Instant::now()));
            }
            // Do not skip records that wait for their schema: they are before `from`, and must still be processed.
            if from > next && (reader != partition || running.waiting.is_empty()) {
                running.task.skip_to(partition, from);
            }
            self.stop(partition)?;
            if from > high {
                let last = running.task.positions().bookmark(partition)?;
                let search = Search {
                    next: from,
                    last,
                    is_copy: false,
                };
                self.check.search(partition, search);
            }
            self.start(partition, &running.task, from, low)?;
        }
        Ok(true)
    }
}

/// The ids of the topics; `None` if the input topic does not exist, or the brokers tell no ids.
fn ask_origin(fetcher: &Fetcher, names: &TopicNames) -> Result<Option<Origin>, KafkaError> {
    let both = [names.reports.as_str(), &names.changelog];
    let found = access::topics(fetcher.consumer().client(), &both, TOPIC_ID_TIMEOUT)?;
    let [input, changelog] = both.map(|name| found.iter().find(|topic| topic.name == name)?.id);
    Ok(input
        .zip(changelog)
        .map(|(input, changelog)| Origin { input, changelog }))
}

fn failed(what: &str, partition: u32, error: &KafkaError) -> WorkerError {
    format!("{what} partition {partition}: {error}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_added_partition_is_read_by_one_task() {
        let read = |partition| added_to(partition, 3, 8).collect::<Vec<_>>();
        assert_eq!(
            [read(0), read(1), read(2)],
            [vec![3, 6], vec![4, 7], vec![5]]
        );
        assert_eq!(added_to(0, 3, 3).count(), 0);
        assert_eq!(added_to(0, 3, 2).count(), 0);
    }

    #[test]
    fn counts_what_was_deleted_before_it_was_read() {
        for (next, low, expected) in [
            (7, 0, (7, 0)),
            (7, 7, (7, 0)),
            (7, 9, (9, 2)),
            // The partition was empty when the application last read it.
            (0, 9, (9, 9)),
        ] {
            assert_eq!(resume(next, false, low), expected, "{next} from {low} on");
        }
        assert_eq!(resume(0, true, 9), (9, 0));
    }
}
