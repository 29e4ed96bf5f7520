//! Finds where the copier continues in each source topic, even if that has lost records since the last commit.

use std::{collections::BTreeMap, ops::Range};

use anyhow::{Context as _, ensure};
use common::{
    kafka::{
        self,
        bookmark::{self, Bookmark, PartitionLog, PartitionReader, Resume},
    },
    process::time::now_ms,
};
use rdkafka::{consumer::Consumer as _, producer::FutureRecord};
use streams::{instance::query::LocalTask, task::source_position::SourcePosition};
use tokio::runtime::Handle;

use super::{
    REQUEST_TIMEOUT, RETRY_INTERVAL, TopicCopier, history::FirstStart, position::CopyPosition,
    topic::SourceTopic,
};

impl TopicCopier {
    /// For each topic, the position after the last copied records. `None` if this instance has lost partition 0.
    pub(super) fn find_starts(
        &self,
        consumer: &kafka::Consumer,
        topics: &[SourceTopic],
        is_mine: &dyn Fn() -> bool,
    ) -> anyhow::Result<Option<Vec<CopyPosition>>> {
        let Some(task) = self.await_positions(is_mine)? else {
            return Ok(None);
        };
        let mut positions = Vec::new();
        for topic in topics {
            let position = self.find_start(consumer, topic, &task);
            positions.push(position.context(topic.about())?);
        }
        Ok(Some(positions))
    }

    /// The position has an offset for each partition.
    fn find_start(
        &self,
        consumer: &kafka::Consumer,
        topic: &SourceTopic,
        task: &LocalTask,
    ) -> anyhow::Result<CopyPosition> {
        let mut position = CopyPosition {
            topic: topic.name.clone(),
            topic_id: topic.id.clone(),
            cluster_id: consumer.client().fetch_cluster_id(REQUEST_TIMEOUT),
            offsets: topic.committed(consumer)?.0,
            ..CopyPosition::default()
        };
        let mut log = self.single_records(topic)?;
        let read = |name: &str| SourcePosition::stored(&task.store, name);
        if let Some(stored) = CopyPosition::load(&topic.name, read)? {
            let has_records = |bookmarks: &_| has_records(&mut log, topic, bookmarks);
            position = position.combined_with(stored, &self.name, has_records)?;
        } else if let Some(history_ms) = (self.new_meaning)().history_ms()
            && position.offsets.is_empty()
        {
            let start = FirstStart {
                at_ms: now_ms(),
                ends: topic.ends(consumer)?,
            };
            position.offsets = start.history_offsets(consumer, topic, history_ms)?;
            position.first_start = Some(start);
        }
        ensure!(
            position.first_start.is_none() || topic.offline().next().is_none(),
            "the first copy needs a leader for each partition"
        );
        self.fit_to_log(&mut position, consumer, &mut log, topic)?;
        for partition in topic.offline() {
            position.offsets.entry(partition).or_insert(0);
        }
        position
            .offsets
            .retain(|partition, _| *partition < topic.partitions);
        Ok(position)
    }

    /// A reader that fetches little, because more could use up a quota.
    fn single_records(&self, topic: &SourceTopic) -> anyhow::Result<PartitionReader> {
        let mut config = self.consumer_config();
        config
            .set("fetch.message.max.bytes", "1")
            .set("queued.min.messages", "1");
        PartitionReader::new(&config, &topic.name)
    }

    /// Moves `position` to offsets that the partitions have, and back to where a partition was truncated.
    fn fit_to_log(
        &self,
        position: &mut CopyPosition,
        consumer: &kafka::Consumer,
        log: &mut PartitionReader,
        topic: &SourceTopic,
    ) -> anyhow::Result<()> {
        let beginnings = topic.beginnings(consumer)?;
        let ends = topic.ends(consumer)?;
        let losses = self.cluster.query.losses();
        for ((partition, beginning), end) in beginnings.into_iter().zip(ends.values()) {
            let stored = Resume {
                next: *position.offsets.get(&partition).unwrap_or(&beginning),
                last: position.bookmarks.remove(&partition),
            };
            let resume = resume_in(log.partition(partition), beginning..*end, stored)?;
            if resume.next > stored.next {
                losses.deleted(&topic.name, partition, stored.next..resume.next);
            } else if resume.next < stored.next {
                losses.truncated(&topic.name, partition, resume.next..stored.next);
            }
            position.offsets.insert(partition, resume.next);
            let bookmark = resume.last.map(|last| (partition, last));
            position.bookmarks.extend(bookmark);
        }
        if let Some(start) = &mut position.first_start {
            start.limit_to(&ends);
        }
        Ok(())
    }

    /// Waits until partition 0 has stored all positions that were written so far, and returns its task.
    fn await_positions(&self, is_mine: &dyn Fn() -> bool) -> anyhow::Result<Option<LocalTask>> {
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

/// Does the topic have the records of these `bookmarks` at their offsets? One of them must show that, and none may differ.
fn has_records(
    log: &mut PartitionReader,
    topic: &SourceTopic,
    bookmarks: &BTreeMap<i32, Bookmark>,
) -> anyhow::Result<bool> {
    let mut has_any = false;
    for (partition, last) in bookmarks {
        if !topic.led.contains(partition) {
            continue;
        }
        let log = log.partition(*partition);
        let offsets = log.offsets()?;
        if last.offset < offsets.start {
            continue;
        }
        if last.offset >= offsets.end
            || !log
                .first_from(last.offset)?
                .is_some_and(|found| found.is_same(last))
        {
            return Ok(false);
        }
        has_any = true;
    }
    Ok(has_any)
}

/// Where to continue in a `log` that has these `offsets`, if the copier had come as far as `stored`.
fn resume_in(
    log: &mut impl PartitionLog,
    offsets: Range<i64>,
    stored: Resume,
) -> anyhow::Result<Resume> {
    let unchanged = Resume {
        next: stored.next.min(offsets.end).max(offsets.start),
        ..stored
    };
    let Some(last) = stored.last.filter(|last| last.offset >= offsets.start) else {
        return Ok(unchanged);
    };
    if last.offset >= offsets.end {
        return bookmark::after_cut(log, &last);
    }
    match log.first_from(last.offset)? {
        Some(found) if found.is_same(&last) => Ok(unchanged),
        Some(found) if found.offset == last.offset => bookmark::after_cut(log, &last),
        _ => Ok(cut_before_gap(log, &last)?.unwrap_or(unchanged)),
    }
}

/// The offset of `last` has no record now. Either compaction has removed it, or the log was truncated, and has the marker of a
/// transaction there. Returns where to continue in the second case.
fn cut_before_gap(log: &mut impl PartitionLog, last: &Bookmark) -> anyhow::Result<Option<Resume>> {
    // Only the leader epochs decide. An old record with a timestamp in the future would look new, and be copied twice.
    let by_epoch = Bookmark {
        read_at_ms: i64::MAX,
        ..*last
    };
    let resume = bookmark::after_cut(log, &by_epoch)?;
    let next = log.first_from(resume.next)?;
    let has_new_records = next.is_some_and(|record| record.offset < last.offset);
    Ok(has_new_records.then_some(Resume::at(resume.next)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each offset: `o` is an old record, `f` an old one with a timestamp in the future, `n` a record of a later
    /// leader, `r` a new record in a restored backup, `-` a gap, and `x` was deleted by the retention.
    struct Log(&'static str);

    fn record(offset: i64, letter: char) -> Option<Bookmark> {
        let (leader_epoch, timestamp_ms) = match letter {
            'o' => (1, 10),
            'f' => (1, 9_999),
            'n' => (2, 0),
            'r' => (0, 500),
            _ => return None,
        };
        Some(Bookmark {
            offset,
            leader_epoch,
            timestamp_ms,
            read_at_ms: 100,
            hash: letter.into(),
        })
    }

    impl Log {
        fn records(&self) -> impl Iterator<Item = Bookmark> {
            let all = (0..).zip(self.0.chars());
            all.filter_map(|(offset, letter)| record(offset, letter))
        }
    }

    impl PartitionLog for Log {
        fn offsets(&mut self) -> anyhow::Result<Range<i64>> {
            Ok(self.0.matches('x').count().try_into()?..self.0.len().try_into()?)
        }

        fn first_since(&mut self, timestamp_ms: i64) -> anyhow::Result<Option<i64>> {
            let first = self.records().find(|one| one.timestamp_ms >= timestamp_ms);
            Ok(first.map(|one| one.offset))
        }

        fn first_from(&mut self, offset: i64) -> anyhow::Result<Option<Bookmark>> {
            Ok(self.records().find(|one| one.offset >= offset))
        }
    }

    #[test]
    fn the_copier_continues_at_the_first_record_that_it_has_not_copied() {
        // The record at offset 3 was the last one, and a marker followed it.
        let stored = Resume {
            next: 5,
            last: record(3, 'o'),
        };
        for (case, letters, expected) in [
            ("unchanged", "oooo-o", 5),
            ("compacted", "fo---o", 5),
            ("compacted to its end", "fo---", 5),
            ("deleted by the retention", "xxxxxxo", 6),
            ("truncated", "oo", 2),
            ("truncated, and shorter than before", "onn", 1),
            ("truncated, and longer than before", "oonnnnn", 2),
            ("truncated, with a marker at the bookmark", "oon-nnn", 2),
            ("restored from a backup", "orrrrrr", 1),
        ] {
            let mut log = Log(letters);
            let offsets = log.offsets().unwrap();
            let resume = resume_in(&mut log, offsets, stored).unwrap();
            assert_eq!(resume.next, expected, "{case}");
        }
    }
}
