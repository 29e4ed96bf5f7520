//! Detects input partitions that have unread reports and deliver none.
//!
//! A quiet partition looks the same to a consumer as one that the broker cannot read, because librdkafka hides some errors
//! and retries. So the worker asks the brokers about each partition that stands still. They answer with the last stable
//! offset: the first record of an open transaction, or else the end of the partition.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use common::kafka;
use itertools::Itertools as _;
use rdkafka::Offset;

use crate::kafka::offsets::{self, kafka_partition};

/// If a partition cannot be read for this time, the worker is not ready. Kafka replaces a dead leader sooner.
const UNREADABLE_AFTER: Duration = Duration::from_secs(12);
/// Time between two requests for last stable offsets.
const REQUEST_INTERVAL: Duration = Duration::from_secs(3);
/// Timeout of such a request. A separate thread waits for the answer, not the worker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A partition, and its last stable offset or the error of the request.
type Answer = (u32, Result<i64, String>);

/// What the consumer knows about a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConsumerPosition {
    /// The next offset to read.
    pub(super) next: i64,
    /// The end of the partition, including open transactions.
    pub(super) end: Option<i64>,
}

/// Why a partition stands still.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StallCause {
    OpenTransaction,
    Unreadable,
}

/// What was found out about a partition since it last delivered a record.
#[derive(Debug)]
struct PartitionStall {
    position: ConsumerPosition,
    since: Instant,
    /// The cause that the last answers show, and the time of the first of these answers.
    suspected: Option<(StallCause, Instant)>,
    /// That cause, if it has lasted too long.
    confirmed: Option<StallCause>,
}

impl PartitionStall {
    fn at(position: ConsumerPosition, before: Option<Self>, now: Instant) -> Self {
        match before {
            Some(before) if before.position.next == position.next => Self { position, ..before },
            _ => Self {
                position,
                since: now,
                suspected: None,
                confirmed: None,
            },
        }
    }

    /// Handles the last stable offset; `None` if the brokers do not tell it.
    fn answer(&mut self, stable: Option<i64>, open_transaction_limit: Duration, now: Instant) {
        let (cause, limit) = match stable {
            Some(_) if self.position.end > stable => {
                (StallCause::OpenTransaction, open_transaction_limit)
            }
            Some(stable) if stable <= self.position.next => {
                self.suspected = None;
                self.confirmed = None;
                return;
            }
            _ => (StallCause::Unreadable, UNREADABLE_AFTER),
        };
        self.suspected.take_if(|(before, _)| *before != cause);
        let (_, since) = self.suspected.get_or_insert((cause, now));
        self.confirmed = (now.duration_since(*since) >= limit).then_some(cause);
    }
}

/// Watches the input partitions of a worker.
pub(super) struct StallDetector {
    client: Arc<kafka::Consumer>,
    topic: String,
    open_transaction_limit: Duration,
    partitions: BTreeMap<u32, PartitionStall>,
    /// The last error of the consumer or of a request, and its time.
    error: Option<(String, Instant)>,
    /// When the brokers were last asked, and the channel for their answers.
    asked: (Instant, mpsc::Receiver<Answer>),
    not_ready: Option<String>,
}

impl StallDetector {
    pub(super) fn new(
        client: Arc<kafka::Consumer>,
        topic: &str,
        open_transaction_limit: Duration,
    ) -> Self {
        Self {
            client,
            topic: topic.to_owned(),
            open_transaction_limit,
            partitions: BTreeMap::new(),
            error: None,
            asked: (Instant::now(), mpsc::channel().1),
            not_ready: None,
        }
    }

    /// Remembers an error, which may explain why a partition cannot be read.
    pub(super) fn on_error(&mut self, text: String) {
        self.error = Some((text, Instant::now()));
    }

    /// Returns why reports cannot be read, if so. `positions` has all partitions that are not paused. `is_busy` says that
    /// the consumer's queue was never empty since the last call, so that a partition may just wait for its turn.
    pub(super) fn look(
        &mut self,
        positions: Vec<(u32, ConsumerPosition)>,
        is_busy: bool,
    ) -> Option<&str> {
        let now = Instant::now();
        let mut before = std::mem::take(&mut self.partitions);
        for (partition, position) in positions {
            let still = PartitionStall::at(position, before.remove(&partition), now);
            self.partitions.insert(partition, still);
        }
        if self.take_answers(now) && !is_busy && now >= self.asked.0 + REQUEST_INTERVAL {
            self.ask(now);
        }
        self.error
            .take_if(|(_, at)| now > *at + 2 * UNREADABLE_AFTER);
        let not_ready = self.describe();
        match (&self.not_ready, &not_ready) {
            (None, Some(not_ready)) => tracing::warn!("reports are not processed: {not_ready}"),
            (Some(_), None) => tracing::info!("the reports of all partitions can be read again"),
            _ => {}
        }
        self.not_ready = not_ready;
        self.not_ready.as_deref()
    }

    /// Takes the answers that have arrived. Returns `false` if more will follow.
    fn take_answers(&mut self, now: Instant) -> bool {
        loop {
            let (partition, stable) = match self.asked.1.try_recv() {
                Ok(answer) => answer,
                Err(error) => return error == mpsc::TryRecvError::Disconnected,
            };
            let stable = stable.map_err(|error| self.on_error(error)).ok();
            if let Some(still) = self.partitions.get_mut(&partition) {
                still.answer(stable, self.open_transaction_limit, now);
            }
        }
    }

    /// Asks the brokers about the partitions that have delivered nothing since the last request.
    fn ask(&mut self, now: Instant) {
        let still = self
            .partitions
            .iter()
            .filter(|(_, still)| still.since <= self.asked.0);
        let partitions: Vec<i32> = still
            .map(|(partition, _)| kafka_partition(*partition))
            .collect();
        let (sender, answers) = mpsc::channel();
        self.asked = (now, answers);
        if partitions.is_empty() {
            return;
        }
        let client = Arc::clone(&self.client);
        let topic = self.topic.clone();
        if let Err(error) = thread::Builder::new()
            .name("standstill".into())
            .spawn(move || send_stable_offsets(&client, &topic, &partitions, &sender))
        {
            tracing::warn!(%error, "cannot start a thread that checks quiet partitions");
        }
    }

    fn describe(&self) -> Option<String> {
        if let Some(partitions) = self.partitions_with(StallCause::Unreadable) {
            let error = self
                .error
                .as_ref()
                .map_or_else(String::new, |(text, _)| format!(": {text}"));
            return Some(format!(
                "the brokers do not return those on {partitions} of {}; if they run, look for a damaged segment or \
                 disk in their logs{error}",
                self.topic
            ));
        }
        Some(format!(
            "those on {} are held back by an open transaction until its producer commits or aborts it, or it times out; \
             `kafka-transactions.sh` can find and abort it",
            self.partitions_with(StallCause::OpenTransaction)?
        ))
    }

    /// Names the partitions that are stalled for this cause, as in "partitions 1, 4".
    fn partitions_with(&self, cause: StallCause) -> Option<String> {
        let found = self
            .partitions
            .iter()
            .filter(|(_, still)| still.confirmed == Some(cause));
        match &found.map(|(partition, _)| partition).collect_vec()[..] {
            [] => None,
            [partition] => Some(format!("partition {partition}")),
            several => Some(format!("partitions {}", several.iter().join(", "))),
        }
    }
}

/// Asks the brokers for the last stable offset of each partition. Blocks.
fn send_stable_offsets(
    client: &kafka::Consumer,
    topic: &str,
    partitions: &[i32],
    sender: &mpsc::Sender<Answer>,
) {
    let all = offsets::ask(client, topic, partitions, Offset::End, REQUEST_TIMEOUT);
    for (index, partition) in partitions.iter().enumerate() {
        let stable = match &all {
            Ok(all) => Ok(all[index]),
            // One partition without a leader makes the whole request fail.
            Err(_) => offsets::ask(client, topic, &[*partition], Offset::End, REQUEST_TIMEOUT)
                .map(|one| one[0]),
        };
        let stable = stable.map_err(|error| format!("{error:#}"));
        if sender.send((partition.unsigned_abs(), stable)).is_err() {
            return;
        }
    }
}

#[test]
fn only_a_lasting_cause_makes_the_worker_not_ready() {
    /// A time in seconds, the next offset to read, the last stable offset, and the end. -1 means unknown.
    type Moment = (u64, [i64; 3]);
    let open = Some(StallCause::OpenTransaction);
    let unreadable = Some(StallCause::Unreadable);
    #[rustfmt::skip]
    let cases: [(&str, &[Moment], _); 11] = [
        ("all is read", &[(0, [5, 5, 5]), (300, [5, 5, 5])], None),
        ("open for 119 s", &[(0, [5, 5, 5]), (300, [5, 5, 7]), (419, [5, 5, 7])], None),
        ("open for 120 s", &[(0, [5, 5, 7]), (120, [5, 5, 8])], open),
        ("open behind aborted records", &[(0, [3, 5, 7]), (120, [3, 5, 8])], open),
        ("each is aborted soon", &[(0, [5, 5, 7]), (120, [7, 7, 9]), (240, [9, 9, 11])], None),
        ("it was aborted", &[(0, [5, 5, 7]), (120, [5, 5, 7]), (122, [5, 8, 8])], None),
        ("a report has just arrived", &[(0, [5, 5, 5]), (300, [5, 6, 5])], None),
        ("errors for 11 s", &[(0, [5, 9, -1]), (11, [5, 9, -1])], None),
        ("errors for 12 s", &[(0, [5, 9, -1]), (12, [5, 9, -1])], unreadable),
        ("no leader", &[(0, [5, -1, 5]), (12, [5, -1, 5])], unreadable),
        ("repaired", &[(0, [5, 9, -1]), (12, [5, 9, -1]), (13, [6, 9, 9])], None),
    ];
    let start = Instant::now();
    let known = |offset: i64| (offset >= 0).then_some(offset);
    for (case, moments, expected) in cases {
        let last = moments
            .iter()
            .fold(None, |before, &(second, [next, stable, end])| {
                let now = start + Duration::from_secs(second);
                let mut still = PartitionStall::at(
                    ConsumerPosition {
                        next,
                        end: known(end),
                    },
                    before,
                    now,
                );
                still.answer(known(stable), Duration::from_mins(2), now);
                Some(still)
            });
        assert_eq!(last.unwrap().confirmed, expected, "{case}");
    }
}
