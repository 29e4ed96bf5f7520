//! Decides when a partition needs a tick, and writes it.
//!
//! Ticks are written outside of the worker's transactions, because an open transaction would hold the reports behind it
//! back. A tick only reveals the time, so a repeated one, or one of a former owner, does no harm.

use std::{sync::mpsc, time::Duration};

use common::kafka::{self, KafkaArgs};
use rdkafka::{
    message::{Header, OwnedHeaders},
    producer::{BaseRecord, Producer as _},
};

use crate::{
    task::clock::{TICK_INTERVAL_MS, Tick},
    threads::spawn_thread,
};

/// A due timer waits for a record for this time before it gets a tick, in ms. This includes the wait of a fetch.
const RECORD_WAIT_MS: i64 = 200;
/// Minimum time between two ticks of a partition, in ms.
const MIN_INTERVAL_MS: i64 = 250;

/// Do the timers of a partition wait for copies?
#[derive(Debug, Clone, Copy)]
pub(super) enum AwaitedCopies {
    None,
    NoNews,
    /// The copies that the next timer waits for have arrived, and no tick has said so.
    Arrived,
}

/// What the worker knows about a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct TickNeed {
    /// When the next timer is due, in ms since 1970; `i64::MAX` if there is none.
    pub(super) timer_ms: i64,
    /// The time of the partition's clock.
    pub(super) clock_ms: i64,
    /// Are all records processed?
    pub(super) is_at_end: bool,
    /// Has the last processed tick announced another one?
    pub(super) is_announced: bool,
    /// May the clock of the brokers be behind? Only a tick can show that.
    pub(super) doubts_brokers: bool,
    pub(super) copies: AwaitedCopies,
}

impl TickNeed {
    /// Returns [`Tick::repeats`] of the tick to write now, if one is needed. This worker has written `last` before.
    pub(super) fn tick(self, last: Option<Tick>, wall_ms: i64) -> Option<bool> {
        let last_ms = last.map_or(0, |last| last.issued_at_ms);
        if (0..MIN_INTERVAL_MS).contains(&(wall_ms - last_ms)) {
            return None;
        }
        // All partitions get their regular ticks at the same moment, so that one commit serves them all.
        let is_regular = wall_ms / TICK_INTERVAL_MS != last_ms / TICK_INTERVAL_MS;
        let has_announced = last.map_or(self.is_announced, |last| last.repeats);
        if self.timer_ms == i64::MAX {
            // The records that wait may set timers.
            let repeats = has_announced && !self.is_at_end;
            return (is_regular && (has_announced || self.is_announced || self.doubts_brokers))
                .then_some(repeats);
        }
        let is_due = self.clock_ms < self.timer_ms && self.timer_ms <= wall_ms - RECORD_WAIT_MS;
        let releases_timer = match self.copies {
            AwaitedCopies::None => is_due && self.is_at_end,
            AwaitedCopies::NoNews => false,
            AwaitedCopies::Arrived => true,
        };
        (is_regular || !has_announced || releases_timer).then_some(true)
    }
}

/// Starts the thread that writes ticks to `topic`. It connects for the first tick, and ends when the sender is dropped.
pub(super) fn start_writer(kafka: &KafkaArgs, topic: String) -> anyhow::Result<mpsc::Sender<Tick>> {
    let mut config = kafka::without_rebootstrap(&kafka.client("ticks"));
    // A lost tick is replaced by the next one.
    config
        .set("enable.idempotence", "false")
        .set("linger.ms", "1")
        .set("message.timeout.ms", (2 * TICK_INTERVAL_MS).to_string());
    let (sender, ticks) = mpsc::channel::<Tick>();
    spawn_thread("ticks", move || {
        let mut connected: Option<kafka::Producer> = None;
        for tick in ticks {
            let text = tick.to_json();
            let header = Header {
                key: kafka::tick::HEADER,
                value: Some(&text),
            };
            let record = BaseRecord::to(&topic)
                .partition(tick.partition)
                .key(Tick::KEY)
                .headers(OwnedHeaders::new().insert(header));
            match connected.take().map_or_else(|| kafka::create(&config), Ok) {
                Ok(producer) => write(connected.insert(producer), record),
                Err(error) => {
                    tracing::warn!(%error, "cannot create the producer of ticks, retrying");
                }
            }
        }
    })?;
    Ok(sender)
}

fn write(producer: &kafka::Producer, tick: BaseRecord<'_, [u8], [u8]>) {
    if let Err((error, tick)) = producer.send(tick) {
        tracing::debug!(%error, partition = tick.partition, "cannot write a tick");
    }
    // Each call takes one delivery report or log message.
    for _ in 0..=producer.in_flight_count() {
        producer.poll(Duration::ZERO);
    }
    producer.context().reconnect(producer.client());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_gets_ticks_only_while_it_has_timers() {
        const NONE: i64 = i64::MAX;
        // It is 103 s now, so the last regular tick was due at 100 s.
        for (timer_ms, is_at_end, last, expected) in [
            (NONE, true, None, None),
            (NONE, false, None, None),
            (NONE, true, Some((99_000, true)), Some(false)),
            (NONE, false, Some((99_000, true)), Some(true)),
            (NONE, true, Some((99_000, false)), None),
            (200_000, true, None, Some(true)),
            (200_000, true, Some((100_000, true)), None),
            (200_000, true, Some((100_000, false)), Some(true)),
            (200_000, false, Some((99_000, true)), Some(true)),
            (102_700, true, Some((100_000, true)), Some(true)),
            (102_700, true, Some((102_800, true)), None),
            (102_700, false, Some((100_000, true)), None),
            (102_900, true, Some((100_000, true)), None),
            (100_500, true, Some((100_000, true)), None),
            // The wall clock was set back.
            (200_000, true, Some((900_000, true)), Some(true)),
        ] {
            let need = TickNeed {
                timer_ms,
                clock_ms: 101_000,
                is_at_end,
                is_announced: false,
                doubts_brokers: false,
                copies: AwaitedCopies::None,
            };
            let last = last.map(|(issued_at_ms, repeats)| Tick {
                partition: 0,
                issued_at_ms,
                repeats,
                copied_until_ms: None,
                missing_since_ms: None,
            });
            assert_eq!(need.tick(last, 103_000), expected, "{need:?} {last:?}");
        }
    }
}
