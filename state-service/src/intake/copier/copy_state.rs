//! What a [session](super::session) has read, and what has changed since its last commit.

use std::time::{Duration, Instant};

use common::process::time::now_ms;

use super::{
    batch::Batch, history::History, meaning::Meaning, original::Original, position::CopyPosition,
    reader::OrderedReader, topic::Stalls,
};

/// A transaction collects records for at most this time.
pub(super) const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a backlog, where fewer transactions matter more than the delay. It must stay below half of the merge's tolerance.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(400);
/// A record that was written this long ago is part of a backlog; in ms.
const BACKLOG_AGE_MS: i64 = 5_000;

/// How far the copying has come. The lists have an entry for each topic.
pub(super) struct CopyState<'q> {
    pub(super) reader: OrderedReader<'q>,
    pub(super) meaning: Box<dyn Meaning>,
    /// Like `stalls`, as of the last commit.
    pub(super) positions: Vec<CopyPosition>,
    pub(super) stalls: Vec<Stalls>,
    pub(super) histories: Vec<Option<History>>,
}

/// What a commit stores about a topic.
pub(super) struct TopicChange {
    pub(super) topic: usize,
    pub(super) partitions: Vec<i32>,
    /// Has anything changed that is not about one partition?
    pub(super) is_whole: bool,
}

impl CopyState<'_> {
    /// The partitions that have moved, stalled or come back since the last commit.
    pub(super) fn changes(&self) -> Vec<TopicChange> {
        let change = |topic: usize| {
            let offsets = &self.positions[topic].offsets;
            let stalls = self.reader.stalls(topic);
            let mut changed = self.reader.next_offsets(topic);
            changed.retain(|partition, next| {
                offsets.get(partition) != Some(next)
                    || stalls.get(partition) != self.stalls[topic].get(partition)
            });
            (!changed.is_empty()).then(|| TopicChange {
                topic,
                partitions: changed.into_keys().collect(),
                is_whole: false,
            })
        };
        (0..self.positions.len()).filter_map(change).collect()
    }

    /// Takes the reader's progress in a topic, for a commit.
    pub(super) fn advance(&mut self, change: &mut TopicChange) {
        let position = &mut self.positions[change.topic];
        let was_first_copy = position.first_start.is_some();
        self.reader.advance(change.topic, position);
        change.is_whole = was_first_copy && position.first_start.is_none();
        self.histories[change.topic].take_if(|_| position.first_start.is_none());
        let stalls = self.reader.stalls(change.topic);
        log_stalls(&position.topic, &self.stalls[change.topic], &stalls);
        self.stalls[change.topic] = stalls;
    }

    /// Adds records to `batch`, until its time or its size is used up.
    pub(super) fn fill(&mut self, batch: &mut Batch<'_>) -> anyhow::Result<()> {
        let [usual, in_backlog] = [BATCH_INTERVAL, BACKLOG_INTERVAL].map(|d| Instant::now() + d);
        let backlog_until_ms = now_ms() - BACKLOG_AGE_MS;
        let mut deadline = usual;
        while !batch.is_full()
            && let Some(original) = self.reader.next(deadline)?
        {
            let is_backlog = original.time.best_ms(None) < backlog_until_ms;
            deadline = if is_backlog { in_backlog } else { usual };
            let history = history_with(original, &self.positions, &self.histories);
            batch.add(original, self.meaning.copies(original, history)?)?;
        }
        Ok(())
    }
}

/// The history of the topic of `original`, if that record is a part of it.
fn history_with<'h>(
    original: &Original<'_>,
    positions: &[CopyPosition],
    histories: &'h [Option<History>],
) -> Option<&'h History> {
    let mut topics = histories.iter().zip(positions);
    topics.find_map(|(history, position)| {
        history.as_ref().filter(|history| {
            position.topic == original.topic && history.contains(original.place())
        })
    })
}

fn log_stalls(topic: &str, before: &Stalls, now: &Stalls) {
    for (partition, cause) in now.iter().filter(|(at, _)| !before.contains_key(at)) {
        tracing::warn!(
            topic,
            partition,
            cause,
            "a partition has stalled; the others go on without it"
        );
    }
    for partition in before.keys().filter(|at| !now.contains_key(at)) {
        tracing::info!(topic, partition, "a stalled partition is back");
    }
}
