//! Collects the records of concurrent requests while Kafka stores the previous ones, and then sends them in one round.
//!
//! This saves requests to the brokers, and wakes threads less often. It also avoids a busy loop: if records are ready while [`MAX_IN_FLIGHT`] others of
//! their partition await a response, librdkafka's thread polls without a pause (`rd_kafka_toppar_producer_serve` of 2.16).

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

/// librdkafka's limit of requests for a partition, which it compares with the number of records.
const MAX_IN_FLIGHT: usize = 5;
/// With fewer records in flight, the next ones do not wait: their delay would save little.
const MIN_ROUND: usize = 4;
/// How long a round waits for the previous one. A distant or failed broker must not delay all records.
const ROUND_DELAY: Duration = Duration::from_millis(5);
/// How long records wait for a busy partition at most, because their time limit begins only in librdkafka.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// How long the producer holds a batch with [`Pace::Lingering`].
pub(super) const LINGER: Duration = Duration::from_millis(1);

/// When the producer should send a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    AtOnce,
    /// After [`LINGER`]. Otherwise, it would send the first records while the others are still being queued.
    Lingering,
}

/// The records of one request for one partition, and where their results go.
struct Write<R, T> {
    partition: u32,
    records: Vec<R>,
    done: oneshot::Sender<Vec<T>>,
}

pub(super) struct Batcher<R, T>(mpsc::UnboundedSender<Write<R, T>>);

impl<R: Send + 'static, T: Send + 'static> Batcher<R, T> {
    /// Starts a task that lives as long as the batcher. `store` must return a result for each record, in their order.
    pub(super) fn start<F>(store: impl Fn(u32, Vec<R>, Pace) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Vec<T>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::unbounded_channel();
        tokio::spawn(run(receiver, store));
        Self(sender)
    }

    /// Queues records, which stay together and in order. They are stored even if the receiver is dropped.
    pub(super) fn write(&self, partition: u32, records: Vec<R>) -> oneshot::Receiver<Vec<T>> {
        let (done, results) = oneshot::channel();
        // If the runtime has ended the task, the receiver fails.
        drop(self.0.send(Write {
            partition,
            records,
            done,
        }));
        results
    }
}

/// The state of one partition.
struct Lane<R, T> {
    waiting: Vec<Write<R, T>>,
    /// The number of records without a response.
    in_flight: usize,
    /// When the last batch was begun.
    begun_at: Instant,
    /// The pace of that batch.
    pace: Pace,
}

impl<R, T> Lane<R, T> {
    fn new() -> Self {
        Self {
            waiting: Vec::new(),
            in_flight: 0,
            begun_at: Instant::now(),
            pace: Pace::AtOnce,
        }
    }

    /// Does the producer still hold the last batch? More records can then join it, and need no request of their own.
    fn is_lingering(&self, now: Instant) -> bool {
        self.pace == Pace::Lingering && self.in_flight > 0 && now < self.begun_at + LINGER
    }

    /// When the waiting records are sent, if the next round begins at `round`. `None` if there are none.
    fn due(&self, now: Instant, round: Instant) -> Option<Instant> {
        if self.waiting.is_empty() {
            None
        } else if self.is_lingering(now) {
            Some(now)
        } else if self.in_flight >= MAX_IN_FLIGHT {
            Some(round.max(self.begun_at + MAX_DELAY))
        } else {
            Some(round)
        }
    }

    /// Takes the waiting records, which are in flight from `now` on.
    fn take(&mut self, now: Instant) -> (Vec<R>, Askers<T>) {
        let (records, askers) = join(&mut self.waiting);
        let joins = self.is_lingering(now);
        self.in_flight += records.len();
        if !joins {
            self.begun_at = now;
            self.pace = pace(self.in_flight);
        }
        (records, askers)
    }
}

type Lanes<R, T> = BTreeMap<u32, Lane<R, T>>;

async fn run<R, T, F: Future<Output = Vec<T>>>(
    mut writes: mpsc::UnboundedReceiver<Write<R, T>>,
    store: impl Fn(u32, Vec<R>, Pace) -> F,
) {
    let mut lanes = Lanes::new();
    let mut batches = FuturesUnordered::new();
    let mut arrived = Vec::new();
    loop {
        let now = Instant::now();
        let round = next_round(&lanes, now);
        for (&partition, lane) in &mut lanes {
            if lane.due(now, round).is_some_and(|due| due <= now) {
                let (records, askers) = lane.take(now);
                let stored = store(partition, records, lane.pace);
                batches.push(answer(partition, stored, askers));
            }
        }
        let due = lanes.values().filter_map(|lane| lane.due(now, round)).min();
        tokio::select! {
            biased;
            Some((partition, stored)) = batches.next() => {
                lanes.entry(partition).and_modify(|lane| lane.in_flight -= stored);
            }
            1.. = writes.recv_many(&mut arrived, usize::MAX) => queue(&mut lanes, &mut arrived),
            () = async { sleep_until(due.unwrap_or(now)).await }, if due.is_some() => {}
            else => return,
        }
    }
}

/// When the next round begins, unless Kafka responds to the last one before that.
fn next_round<R, T>(lanes: &Lanes<R, T>, now: Instant) -> Instant {
    let in_flight: usize = lanes.values().map(|lane| lane.in_flight).sum();
    let busy = lanes.values().filter(|lane| lane.in_flight > 0);
    match busy.map(|lane| lane.begun_at).max() {
        Some(last_round) if in_flight >= MIN_ROUND => last_round + ROUND_DELAY,
        _ => now,
    }
}

fn queue<R, T>(lanes: &mut Lanes<R, T>, writes: &mut Vec<Write<R, T>>) {
    for write in writes.drain(..) {
        let lane = lanes.entry(write.partition).or_insert_with(Lane::new);
        lane.waiting.push(write);
    }
}

/// `in_flight` includes the new batch.
fn pace(in_flight: usize) -> Pace {
    if in_flight <= MAX_IN_FLIGHT {
        Pace::AtOnce
    } else {
        Pace::Lingering
    }
}

/// For each request in a batch, the number of its records, and where their results go.
type Askers<T> = Vec<(usize, oneshot::Sender<Vec<T>>)>;

fn join<R, T>(writes: &mut Vec<Write<R, T>>) -> (Vec<R>, Askers<T>) {
    let (mut all, mut askers) = (Vec::new(), Vec::new());
    for Write { records, done, .. } in writes.drain(..) {
        askers.push((records.len(), done));
        all.extend(records);
    }
    (all, askers)
}

/// Passes the results to the requests. Returns the partition and the number of records.
async fn answer<T>(
    partition: u32,
    stored: impl Future<Output = Vec<T>>,
    askers: Askers<T>,
) -> (u32, usize) {
    let mut results = stored.await.into_iter();
    let mut records = 0;
    for (count, done) in askers {
        drop(done.send(results.by_ref().take(count).collect()));
        records += count;
    }
    (partition, records)
}

#[cfg(test)]
mod tests {
    use super::{Pace::*, *};

    /// A batch that waits for its response. It is stored when this is dropped.
    struct InFlight {
        batch: (Vec<u8>, Pace),
        _response: oneshot::Sender<()>,
    }

    /// The result of each record is the record.
    fn start() -> (Batcher<u8, u8>, mpsc::UnboundedReceiver<InFlight>) {
        let (sender, sent) = mpsc::unbounded_channel();
        let batcher = Batcher::start(move |_, records: Vec<u8>, pace| {
            let (response, responded) = oneshot::channel();
            let in_flight = InFlight {
                batch: (records.clone(), pace),
                _response: response,
            };
            assert!(sender.send(in_flight).is_ok());
            async move {
                responded.await.unwrap_err();
                records
            }
        });
        (batcher, sent)
    }

    #[tokio::test]
    async fn waiting_requests_share_a_batch_and_get_their_own_results() {
        let (batcher, mut sent) = start();
        let first = batcher.write(0, vec![1; 6]);
        let large = sent.recv().await.unwrap();
        assert_eq!(large.batch, (vec![1; 6], Lingering));
        let [second, abandoned, last] = [vec![2, 3], vec![4], vec![5]].map(|r| batcher.write(0, r));
        drop((abandoned, batcher, large));
        assert_eq!(sent.recv().await.unwrap().batch.0, [2, 3, 4, 5]);
        assert_eq!(first.await.unwrap(), [1; 6]);
        assert_eq!(second.await.unwrap(), [2, 3]);
        assert_eq!(last.await.unwrap(), [5]);
        assert!(sent.recv().await.is_none(), "the task has ended");
    }

    #[tokio::test]
    async fn records_are_sent_although_earlier_ones_get_no_response() {
        let (batcher, mut sent) = start();
        let mut unanswered = Vec::new();
        for (count, pace) in [(1, AtOnce), (4, AtOnce), (1, Lingering)] {
            drop(batcher.write(0, vec![0; count]));
            let in_flight = sent.recv().await.unwrap();
            assert_eq!(in_flight.batch, (vec![0; count], pace));
            unanswered.push(in_flight);
        }
    }

    #[tokio::test]
    async fn a_busy_partition_does_not_hold_up_another() {
        let (batcher, mut sent) = start();
        drop(batcher.write(0, vec![1; 5]));
        let _unanswered = sent.recv().await.unwrap();
        let other = batcher.write(1, vec![2]);
        assert_eq!(sent.recv().await.unwrap().batch, (vec![2], AtOnce));
        assert_eq!(other.await.unwrap(), [2]);
    }

    fn add(lane: &mut Lane<u8, u8>, records: usize) {
        lane.waiting.push(Write {
            partition: 0,
            records: vec![0; records],
            done: oneshot::channel().0,
        });
    }

    #[test]
    fn records_miss_a_round_only_if_librdkafka_would_not_send_them() {
        let mut lane = Lane::new();
        let now = lane.begun_at;
        let round = now + ROUND_DELAY;
        assert_eq!(lane.due(now, round), None);
        add(&mut lane, 1);
        for (in_flight, due) in [(0, round), (4, round), (5, now + MAX_DELAY)] {
            lane.in_flight = in_flight;
            assert_eq!(lane.due(now, round), Some(due));
        }
    }

    #[test]
    fn records_join_a_lingering_batch_and_do_not_prolong_it() {
        let mut lane = Lane::new();
        let begun = lane.begun_at;
        let round = begun + ROUND_DELAY;
        add(&mut lane, 6);
        lane.take(begun);

        let soon = begun + LINGER / 2;
        add(&mut lane, 1);
        assert_eq!(lane.due(soon, round), Some(soon));
        lane.take(soon);
        assert_eq!((lane.in_flight, lane.pace), (7, Lingering));

        add(&mut lane, 1);
        assert_eq!(lane.due(begun + LINGER, round), Some(begun + MAX_DELAY));
    }
}
