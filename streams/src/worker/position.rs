//! Makes sure that an input partition continues after the last processed record, even if its log was cut or copied to
//! another cluster.
//!
//! Reading begins one record early, and that record is compared with the task's bookmark. If they differ, a thread searches
//! the log, and the partition's records are ignored until it has an answer.

use std::{
    collections::BTreeMap,
    sync::mpsc,
    time::{Duration, Instant, UNIX_EPOCH},
};

use common::kafka::bookmark::{self, Bookmark, CopySearch, PartitionLog, PartitionReader, Resume};
use rdkafka::ClientConfig;

use super::losses::LossLog;
use crate::{kafka::offsets::kafka_partition, threads::spawn_thread};

/// Pause before a search without an answer is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// If the bookmarked record has not arrived after this time, the log may end before it.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

/// A search for the place at which a partition continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Search {
    /// The stored offset.
    pub(super) next: i64,
    /// The last processed record, if it is known.
    pub(super) last: Option<Bookmark>,
    /// Is the topic a copy on another cluster? Otherwise, its log may have been cut.
    pub(super) is_copy: bool,
}

/// Why the records of a partition are not processed yet.
enum Doubt {
    /// The next record must be this one. Reading began at the given time.
    Unverified(Bookmark, Instant),
    /// With the outcome of the last attempt, if there was one.
    Searching(Search, Option<Outcome>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Outcome {
    Found(Resume),
    /// The copy lacks the last processed record, and the consumer group has an offset.
    AtGroupOffset(i64),
    /// The copy lacks the last processed record before this offset. An operator may have to choose.
    Missing(i64),
    Failed(String),
}

/// The partitions of a worker whose position is not confirmed.
pub(super) struct PositionCheck {
    consumer: ClientConfig,
    topic: String,
    doubts: BTreeMap<u32, Doubt>,
    /// The outcomes from the thread that is searching, if there is one.
    outcomes: Option<mpsc::Receiver<(u32, Search, Outcome)>>,
    /// When the last thread ended.
    searched_at: Instant,
    losses: LossLog,
}

impl PositionCheck {
    /// `consumer` has the settings of a consumer in the application's group.
    pub(super) fn new(consumer: ClientConfig, topic: &str, losses: LossLog) -> Self {
        Self {
            consumer,
            losses,
            topic: topic.to_owned(),
            doubts: BTreeMap::new(),
            outcomes: None,
            searched_at: Instant::now(),
        }
    }

    #[inline]
    pub(super) fn has_doubts(&self) -> bool {
        !self.doubts.is_empty()
    }

    pub(super) fn doubts(&self, partition: u32) -> bool {
        self.doubts.contains_key(&partition)
    }

    pub(super) fn is_searching(&self, partition: u32) -> bool {
        matches!(self.doubts.get(&partition), Some(Doubt::Searching(..)))
    }

    /// Expects `last` as the next record of a partition.
    pub(super) fn expect(&mut self, partition: u32, last: Bookmark) {
        let doubt = Doubt::Unverified(last, Instant::now());
        self.doubts.insert(partition, doubt);
    }

    pub(super) fn search(&mut self, partition: u32, search: Search) {
        let doubt = Doubt::Searching(search, None);
        self.doubts.insert(partition, doubt);
    }

    pub(super) fn forget(&mut self, partition: u32) {
        self.doubts.remove(&partition);
    }

    /// May this record be processed? The expected record is not processed again.
    pub(super) fn admits(&mut self, partition: u32, record: impl FnOnce() -> Bookmark) -> bool {
        match self.doubts.get(&partition) {
            None => return true,
            Some(Doubt::Unverified(last, _)) if last.is_same(&record()) => self.forget(partition),
            Some(Doubt::Unverified(last, _)) => {
                let search = Search {
                    next: last.offset + 1,
                    last: Some(*last),
                    is_copy: false,
                };
                self.search(partition, search);
            }
            Some(Doubt::Searching(..)) => {}
        }
        false
    }

    /// Does a log seem to end before an expected record? librdkafka reports no error if it ends exactly there.
    pub(super) fn is_overdue(&self, known_end: impl Fn(u32) -> Option<i64>) -> bool {
        self.doubts.iter().any(|(partition, doubt)| {
            matches!(doubt, Doubt::Unverified(last, since) if since.elapsed() >= OVERDUE_AFTER
                && known_end(*partition).is_some_and(|end| end <= last.offset))
        })
    }

    /// Starts the searches that are due. Returns where partitions continue, and whether their log has changed. The caller
    /// must assign these partitions again.
    pub(super) fn poll(&mut self) -> Vec<(u32, Resume, bool)> {
        let mut found = Vec::new();
        while let Some(outcomes) = &self.outcomes {
            match outcomes.try_recv() {
                Ok((partition, search, outcome)) => {
                    found.extend(self.on_outcome(partition, search, outcome));
                }
                Err(mpsc::TryRecvError::Empty) => return found,
                Err(mpsc::TryRecvError::Disconnected) => {
                    self.outcomes = None;
                    self.searched_at = Instant::now();
                }
            }
        }
        if found.is_empty() {
            self.start_thread();
        }
        found
    }

    fn on_outcome(
        &mut self,
        partition: u32,
        search: Search,
        outcome: Outcome,
    ) -> Option<(u32, Resume, bool)> {
        let topic = &self.topic;
        let before = match self.doubts.get_mut(&partition) {
            Some(Doubt::Searching(wanted, before)) if *wanted == search => before,
            _ => return None,
        };
        let resume = match outcome {
            Outcome::Found(resume) => resume,
            Outcome::AtGroupOffset(offset) => {
                tracing::warn!(
                    topic,
                    partition,
                    offset,
                    "the copy of the topic lacks the last processed record; continuing at the offset of the consumer group, or at an earlier record that is not older"
                );
                return Some((partition, Resume::at(offset), true));
            }
            Outcome::Missing(_) | Outcome::Failed(_) => {
                *before = Some(outcome);
                return None;
            }
        };
        let offset = resume.next;
        let stored = search.next;
        let has_changed = search.is_copy || resume.last != search.last || offset < stored;
        if search.is_copy {
            tracing::warn!(
                topic,
                partition,
                stored,
                offset,
                "the topic was copied from another cluster; continuing after the last processed record"
            );
        } else if has_changed {
            self.losses.truncated(topic, partition, offset..stored);
        }
        Some((partition, resume, has_changed))
    }

    fn start_thread(&mut self) {
        let may_retry = self.searched_at.elapsed() >= RETRY_AFTER;
        let mut due = Vec::new();
        for (partition, doubt) in &self.doubts {
            match doubt {
                Doubt::Searching(search, Some(Outcome::Missing(to))) if may_retry => {
                    due.push((*partition, *search, *to));
                }
                Doubt::Searching(search, outcome) if may_retry || outcome.is_none() => {
                    due.push((*partition, *search, 0));
                }
                _ => {}
            }
        }
        if due.is_empty() {
            return;
        }
        let consumer = self.consumer.clone();
        let topic = self.topic.clone();
        let (sender, outcomes) = mpsc::channel();
        self.outcomes = Some(outcomes);
        // If the thread cannot be started, the channel closes, and the next call tries again.
        drop(spawn_thread("position", move || {
            let mut reader = PartitionReader::new(&consumer, &topic);
            for (partition, search, searched_to) in due {
                let outcome = match &mut reader {
                    Ok(log) => look(
                        log.partition(kafka_partition(partition)),
                        search,
                        searched_to,
                    )
                    .unwrap_or_else(|error| Outcome::Failed(format!("{error:#}"))),
                    Err(error) => Outcome::Failed(format!("{error:#}")),
                };
                if sender.send((partition, search, outcome)).is_err() {
                    return;
                }
            }
        }));
    }

    /// Why the worker is not ready, if it searches a partition.
    pub(super) fn obstacle(&self) -> Option<String> {
        let searches = self.doubts.iter().filter_map(|(p, doubt)| match doubt {
            Doubt::Searching(search, outcome) => Some((p, search, outcome)),
            Doubt::Unverified(..) => None,
        });
        let (partition, search, outcome) =
            searches.min_by_key(|(.., outcome)| outcome.is_none())?;
        let topic = &self.topic;
        let looking =
            format!("looking for the last processed record on partition {partition} of {topic}");
        Some(match outcome {
            Some(Outcome::Missing(_)) => {
                let group = self.consumer.get("group.id").unwrap_or_default();
                let near = search.last.map_or_else(String::new, |last| {
                    let time = UNIX_EPOCH
                        + Duration::from_millis(
                            last.timestamp_ms.min(last.read_at_ms).unsigned_abs(),
                        );
                    format!(
                        "`--to-datetime {}`, or with ",
                        humantime::format_rfc3339_millis(time)
                    )
                });
                format!(
                    "topic {topic} was copied from another cluster, and the position on partition {partition} is unknown: \
                     let the mirror finish, or choose one with `kafka-consumer-groups --reset-offsets --execute --group \
                     {group} --topic {topic}:{partition}` and {near}`--to-earliest`"
                )
            }
            Some(Outcome::Failed(why)) => format!("{looking}: {why}"),
            _ => looking,
        })
    }
}

fn look(log: &mut PartitionReader, search: Search, searched_to: i64) -> anyhow::Result<Outcome> {
    let searched_to = match (search.last, search.is_copy) {
        (Some(last), false) => return Ok(Outcome::Found(bookmark::after_cut(log, &last)?)),
        (Some(last), true) => match bookmark::in_copy(log, &last, searched_to)? {
            CopySearch::Found(resume) => return Ok(Outcome::Found(resume)),
            CopySearch::Missing { searched_to } => searched_to,
        },
        (None, true) if search.next > 0 => 0,
        // Nothing was processed, or nothing shows where the log was cut.
        (None, _) => return Ok(Outcome::Found(Resume::at(log.offsets()?.start))),
    };
    let offsets = log.offsets()?;
    Ok(match log.group_offset()? {
        Some(offset) if offset <= offsets.end => {
            Outcome::AtGroupOffset(not_after(log, search.last, offset)?.max(offsets.start))
        }
        _ => Outcome::Missing(searched_to),
    })
}

/// Lowers a group's `offset` to the first record that is not older than `last`. A mirror can translate an offset to one
/// that is too high (KAFKA-12468).
fn not_after(
    log: &mut impl PartitionLog,
    last: Option<Bookmark>,
    offset: i64,
) -> anyhow::Result<i64> {
    let Some(last) = last else { return Ok(offset) };
    let first = log.first_since(last.timestamp_ms.min(last.read_at_ms))?;
    Ok(first.map_or(offset, |first| first.min(offset)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with the timestamps 0, 10 … 90.
    struct Log;

    impl PartitionLog for Log {
        fn offsets(&mut self) -> anyhow::Result<std::ops::Range<i64>> {
            Ok(0..10)
        }

        fn first_since(&mut self, timestamp_ms: i64) -> anyhow::Result<Option<i64>> {
            Ok(self.offsets()?.find(|offset| offset * 10 >= timestamp_ms))
        }

        fn first_from(&mut self, _: i64) -> anyhow::Result<Option<Bookmark>> {
            unreachable!("no record is read")
        }
    }

    #[test]
    fn the_offset_of_a_group_skips_no_newer_record() {
        for (timestamp_ms, of_group, expected) in [(45, 8, 5), (45, 2, 2), (99, 10, 10)] {
            let last = Bookmark {
                offset: 1_000,
                leader_epoch: 0,
                timestamp_ms,
                read_at_ms: 100,
                hash: 0,
            };
            assert_eq!(not_after(&mut Log, Some(last), of_group).unwrap(), expected);
        }
    }
}
