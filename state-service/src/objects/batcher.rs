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
const ROUND_HOLD: Duration = Duration::from_millis(5);
/// How long records wait for a busy partition at most, because their time limit begins only in librdkafka.
const MAX_HOLD: Duration = Duration::from_millis(500);

/// When the producer should send a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    AtOnce,
    /// After a millisecond. Otherwise, it would send the first records while the others are still being queued.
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
    /// The number of records without a response, and when the last of them were sent.
    in_flight: usize,
    sent_at: Instant,
}

impl<R, T> Lane<R, T> {
    fn new() -> Self {
        Self {
            waiting: Vec::new(),
            in_flight: 0,
            sent_at: Instant::now(),
        }
    }

    /// When the waiting records are sent, if the next round begins at `round`. `None` if there are none.
    fn due(&self, round: Instant) -> Option<Instant> {
        let is_busy = self.in_flight >= MAX_IN_FLIGHT;
        let due = if is_busy {
            round.max(self.sent_at + MAX_HOLD)
        } else {
            round
        };
        (!self.waiting.is_empty()).then_some(due)
    }
}

async fn run<R, T, F: Future<Output = Vec<T>>>(
    mut writes: mpsc::UnboundedReceiver<Write<R, T>>,
    store: impl Fn(u32, Vec<R>, Pace) -> F,
) {
    let mut lanes = BTreeMap::<u32, Lane<R, T>>::new();
    let mut batches = FuturesUnordered::new();
    let mut arrived = Vec::new();
    let mut last_round = Instant::now();
    loop {
        let now = Instant::now();
        let in_flight: usize = lanes.values().map(|lane| lane.in_flight).sum();
        let round = if in_flight < MIN_ROUND {
            now
        } else {
            last_round + ROUND_HOLD
        };
        for (&partition, lane) in &mut lanes {
            if lane.due(round).is_some_and(|due| due <= now) {
                let (records, askers) = join(&mut lane.waiting);
                lane.in_flight += records.len();
                (lane.sent_at, last_round) = (now, now);
                let stored = store(partition, records, pace(lane.in_flight));
                batches.push(answer(partition, stored, askers));
            }
        }
        let due = lanes.values().filter_map(|lane| lane.due(round)).min();
        tokio::select! {
            biased;
            Some((partition, stored)) = batches.next() => {
                lanes.entry(partition).and_modify(|lane| lane.in_flight -= stored);
            }
            1.. = writes.recv_many(&mut arrived, usize::MAX) => {
                for write in arrived.drain(..) {
                    lanes.entry(write.partition).or_insert_with(Lane::new).waiting.push(write);
                }
            }
            () = async { sleep_until(due.unwrap_or(now)).await }, if due.is_some() => {}
            else => return,
        }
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

    #[test]
    fn records_miss_a_round_only_if_librdkafka_would_not_send_them() {
        let mut lane = Lane::<u8, u8>::new();
        let round = lane.sent_at + ROUND_HOLD;
        assert_eq!(lane.due(round), None);
        lane.waiting.push(Write {
            partition: 0,
            records: vec![1],
            done: oneshot::channel().0,
        });
        for (in_flight, due) in [(0, round), (4, round), (5, lane.sent_at + MAX_HOLD)] {
            lane.in_flight = in_flight;
            assert_eq!(lane.due(round), Some(due));
        }
    }
}
