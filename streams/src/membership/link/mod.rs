//! Access to the membership topics. This module reads them; [`Heartbeats`] writes the instance's row; [`LeaderElection`]
//! handles leadership and fencing.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use common::kafka::{self, KafkaArgs, topics::TopicNames};
use rdkafka::{Message as _, Offset, TopicPartitionList, consumer::Consumer as _};

use super::{InstanceRow, PlanRow, catch_up::MembershipTopic};
use crate::kafka::fetch::{Fetched, Fetcher, find_leaders};

mod heartbeats;
mod leader;
mod spares;

pub use super::{
    MembershipUpdate,
    controller::{LeaderRequest, LeadershipChange},
    heartbeat::HEARTBEAT_INTERVAL,
};
pub use heartbeats::Heartbeats;
pub use leader::{LeaderElection, abort_hanging, fence, leader_id};
pub(crate) use leader::{claim_producer, publish};
pub use spares::Spares;

/// The key of the record in the plans topic that is not a plan. In it, the host describes the stored data.
pub const MANIFEST_KEY: &str = "manifest";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of records that a catch-up takes from librdkafka at once.
const BATCH: usize = 500;
/// How long to wait for the records of a catch-up before doing other work.
const POLL_TIMEOUT: Duration = Duration::from_millis(1);
/// A catch-up that gets no record for this time begins again.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Reads both membership topics continuously.
pub struct Link {
    names: TopicNames,
    tail_consumer: Arc<kafka::Consumer>,
    /// Reads a topic to its end on request. The tail consumer cannot tell whether a response is newer than the request.
    catch_up_consumer: Fetcher,
    catch_up: Option<CatchUp>,
    instances: TopicPosition,
    /// The offset of the last plan that was read.
    last_plan: i64,
    /// Collects the rows that were written before this process started; `None` after that. The topic may still have the
    /// heartbeats of several days, of which only the last one of each instance matters.
    old_rows: Option<LatestRows>,
    /// The last plan from before this process started. Earlier ones can belong to a state that was replaced since.
    old_plan: Option<PlanRow>,
}

/// A topic that is being read to its end. Reading begins at the last known record, so that the first response has a
/// record. That response also has the end of the topic, so a catch-up usually takes one round trip.
struct CatchUp {
    topic: MembershipTopic,
    from: i64,
    /// The end of the topic, as of the response with the first record.
    end: Option<i64>,
    /// When the last record arrived, or reading began.
    read_at: Instant,
}

/// How far the two consumers have read the topic `instances`.
#[derive(Default)]
struct TopicPosition {
    /// The offset after the last record of the tail consumer.
    tail: i64,
    /// The offset after the last record of the catch-up consumer. The tail consumer skips records before it.
    caught_up: i64,
}

impl Link {
    /// Connects to the brokers. [`Self::read_to_end`] must be called before [`Self::poll`].
    ///
    /// # Errors
    /// Fails if librdkafka rejects the configuration.
    pub fn new(
        kafka: &KafkaArgs,
        names: &TopicNames,
        application_id: &str,
        client_id: &str,
    ) -> anyhow::Result<Self> {
        // The consumers join no group, but librdkafka looks up the coordinator of the configured one, which needs a
        // permission. This instance has that permission for the application's group.
        let mut config = kafka.consumer(client_id, application_id);
        // Longer than the time between two heartbeats, so that no fetch is empty. Other requests of this client to the same
        // broker wait behind a fetch.
        config.set("fetch.wait.max.ms", "500");
        let tail_consumer: kafka::Consumer = kafka::create(&kafka::without_rebootstrap(&config))?;
        // The end of a topic is reported with the response to a fetch, which waits for at most this time.
        config
            .set("fetch.wait.max.ms", "2")
            .set("enable.partition.eof", "true");
        let catch_up_consumer = Fetcher::new(&config, BATCH)?;
        kafka::await_connection(catch_up_consumer.consumer().client());
        for topic in [&names.instances, &names.plans] {
            find_leaders(catch_up_consumer.consumer(), topic);
            find_leaders(&tail_consumer, topic);
        }
        Ok(Self {
            names: names.clone(),
            tail_consumer: Arc::new(tail_consumer),
            catch_up_consumer,
            catch_up: None,
            instances: TopicPosition::default(),
            last_plan: 0,
            old_rows: Some(LatestRows::default()),
            old_plan: None,
        })
    }

    /// The tail consumer's client, which other components may use for occasional requests.
    #[must_use]
    pub fn client(&self) -> Arc<kafka::Consumer> {
        Arc::clone(&self.tail_consumer)
    }

    /// Reads new records. Waits up to `timeout` for the first one, unless a catch-up is under way.
    pub fn poll(&mut self, timeout: Duration, on: &mut impl FnMut(MembershipUpdate)) {
        let consumer = &self.tail_consumer;
        consumer.context().reconnect(consumer.client());
        let mut timeout = self.catch_up.as_ref().map_or(timeout, |_| POLL_TIMEOUT);
        while let Some(polled) = consumer.poll(timeout) {
            timeout = Duration::ZERO;
            match polled {
                Ok(message) if message.topic() == self.names.instances => {
                    if self.instances.follow(message.offset()) {
                        on_instance(message.key().unwrap_or_default(), message.payload(), on);
                    }
                }
                Ok(message) if !is_plan(message.key()) => {}
                Ok(message) => {
                    self.last_plan = message.offset();
                    on_plan(message.payload(), on);
                }
                Err(error) => tracing::debug!(%error, "membership"),
            }
        }
    }

    /// Reads what both topics have at the start, as long as `goes_on` returns `true`.
    ///
    /// # Errors
    /// Fails if the ends are not reached within `limit`, or if `goes_on` returns `false`. The next call continues where
    /// this one has stopped.
    pub fn read_to_end(
        &mut self,
        limit: Duration,
        goes_on: &dyn Fn() -> bool,
        on: &mut impl FnMut(MembershipUpdate),
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + limit;
        if self.catch_up.is_none() {
            self.begin_catch_up(MembershipTopic::Instances)?;
        }
        while goes_on() && Instant::now() < deadline {
            let mut last_plan = self.old_plan.take();
            let complete = self.continue_catch_up(&mut |update| match update {
                MembershipUpdate::Plan(plan) if supersedes(&plan, last_plan.as_ref()) => {
                    last_plan = Some(plan);
                }
                MembershipUpdate::Plan(_) => {}
                row => on(row),
            });
            self.old_plan = last_plan;
            match complete? {
                Some(MembershipTopic::Instances) => {
                    for (id, row) in self.old_rows.take().unwrap_or_default().in_order() {
                        on_instance(&id, row.as_deref(), on);
                    }
                    self.begin_catch_up(MembershipTopic::Plans)?;
                }
                Some(MembershipTopic::Plans) => {
                    if let Some(plan) = self.old_plan.take() {
                        on(MembershipUpdate::Plan(plan));
                    }
                    return self.begin_tail();
                }
                None => {}
            }
        }
        let (instances, plans) = (&self.names.instances, &self.names.plans);
        anyhow::bail!(
            "cannot read {instances} and {plans} to their ends; are the brokers available?"
        )
    }

    /// Lets the tail consumer continue where the catch-up consumer has stopped.
    fn begin_tail(&mut self) -> anyhow::Result<()> {
        self.instances.tail = self.instances.caught_up;
        let mut both = TopicPartitionList::new();
        both.add_partition_offset(
            &self.names.instances,
            0,
            Offset::Offset(self.instances.tail),
        )?;
        both.add_partition_offset(&self.names.plans, 0, Offset::Offset(self.last_plan))?;
        Ok(self.tail_consumer.assign(&both)?)
    }

    /// Begins to read a topic to its current end. A plan that was committed before the call can still be missing then:
    /// its commit marker may not be written yet, or an earlier transaction may still be open.
    pub(crate) fn begin_catch_up(&mut self, topic: MembershipTopic) -> anyhow::Result<()> {
        let from = match topic {
            MembershipTopic::Instances => (self.instances.next() - 1).max(0),
            MembershipTopic::Plans => self.last_plan,
        };
        let name = name_of(topic, &self.names);
        self.catch_up_consumer.assign(name, 0, from)?;
        self.catch_up = Some(CatchUp {
            topic,
            from,
            end: None,
            read_at: Instant::now(),
        });
        Ok(())
    }

    /// Reads the records that have arrived for the catch-up. Returns its topic when it is complete. Must also be called
    /// between catch-ups, so that their consumer stays connected.
    pub(crate) fn continue_catch_up(
        &mut self,
        on: &mut impl FnMut(MembershipUpdate),
    ) -> anyhow::Result<Option<MembershipTopic>> {
        let consumer = &mut self.catch_up_consumer;
        let Some(catch_up) = &mut self.catch_up else {
            drop(consumer.next(Duration::ZERO));
            return Ok(None);
        };
        let (topic, name) = (catch_up.topic, name_of(catch_up.topic, &self.names));
        let (mut has_records, mut at_end) = (false, false);
        for fetched in consumer.next(POLL_TIMEOUT).iter() {
            has_records |= matches!(fetched, Fetched::Record(..));
            match fetched {
                Fetched::Record(_, record)
                    if topic == MembershipTopic::Plans && !is_plan(record.key) => {}
                Fetched::Record(_, record) if topic == MembershipTopic::Plans => {
                    self.last_plan = record.offset;
                    on_plan(record.value, on);
                }
                Fetched::Record(_, record) if record.offset < self.instances.next() => {}
                Fetched::Record(_, record) => {
                    self.instances.caught_up = record.offset + 1;
                    let id = record.key.unwrap_or_default();
                    match &mut self.old_rows {
                        Some(old) => old.add(record.offset, id, record.value),
                        None => on_instance(id, record.value, on),
                    }
                }
                Fetched::End(_) => at_end = true,
                Fetched::Trouble(_, error) => tracing::debug!(error, topic = name, "membership"),
            }
        }
        if has_records {
            catch_up.read_at = Instant::now();
            catch_up.end = catch_up.end.or(consumer.last_known_end(name, 0));
        }
        if let Some(end) = catch_up.end {
            at_end |= consumer.positions().get(&0).is_some_and(|at| *at >= end);
        }
        if !at_end && catch_up.read_at.elapsed() < STALLED_AFTER {
            return Ok(None);
        }
        consumer.unassign(name, 0)?;
        if !at_end {
            tracing::warn!(
                topic = name,
                "cannot read the topic to its end yet, retrying"
            );
        } else if topic == MembershipTopic::Plans && catch_up.end.is_none() && catch_up.from > 0 {
            // The last known plan is gone, because a reset has created the topic again. Look for plans before it.
            self.last_plan = 0;
        } else {
            self.catch_up = None;
            return Ok(Some(topic));
        }
        self.begin_catch_up(topic)?;
        Ok(None)
    }
}

/// Does `plan` replace one that comes `before` it in the topic? Numbers can be compared only within a generation.
fn supersedes(plan: &PlanRow, before: Option<&PlanRow>) -> bool {
    before.is_none_or(|before| {
        before.generation() != plan.generation() || before.number() < plan.number()
    })
}

fn name_of(topic: MembershipTopic, names: &TopicNames) -> &str {
    match topic {
        MembershipTopic::Instances => &names.instances,
        MembershipTopic::Plans => &names.plans,
    }
}

/// The last row of each instance, with its offset.
#[derive(Default)]
struct LatestRows(HashMap<Vec<u8>, (i64, Option<Vec<u8>>)>);

impl LatestRows {
    fn add(&mut self, offset: i64, id: &[u8], row: Option<&[u8]>) {
        let row = row.map(<[u8]>::to_vec);
        match self.0.get_mut(id) {
            Some(last) => *last = (offset, row),
            None => drop(self.0.insert(id.to_vec(), (offset, row))),
        }
    }

    fn in_order(self) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
        let mut rows: Vec<_> = self.0.into_iter().collect();
        rows.sort_by_key(|(_, (offset, _))| *offset);
        rows.into_iter().map(|(id, (_, row))| (id, row))
    }
}

impl TopicPosition {
    /// The first offset that neither consumer has read.
    fn next(&self) -> i64 {
        self.tail.max(self.caught_up)
    }

    /// Handles a record of the tail consumer. Returns `true` if the catch-up consumer has not read it yet.
    fn follow(&mut self, offset: i64) -> bool {
        // The offset went back: the topic was deleted and created again.
        if offset < self.tail {
            self.caught_up = 0;
        }
        self.tail = offset + 1;
        offset >= self.caught_up
    }
}

fn on_instance(id: &[u8], row: Option<&[u8]>, on: &mut impl FnMut(MembershipUpdate)) {
    let id = String::from_utf8_lossy(id).into_owned();
    match row.map(InstanceRow::read).transpose() {
        Ok(row) => on(MembershipUpdate::Row(id, row)),
        Err(error) => {
            tracing::warn!(%error, instance = id, "ignored an invalid row of the topic instances");
        }
    }
}

/// The plans topic also has the manifest, and can have tombstones with other keys.
fn is_plan(key: Option<&[u8]>) -> bool {
    let others = [MANIFEST_KEY, "repair"];
    others.iter().all(|other| key != Some(other.as_bytes()))
}

fn on_plan(row: Option<&[u8]>, on: &mut impl FnMut(MembershipUpdate)) {
    match PlanRow::read(row.unwrap_or_default()) {
        Ok(plan) => on(MembershipUpdate::Plan(plan)),
        Err(error) => tracing::warn!(%error, "ignored an invalid row of the topic plans"),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rdkafka::{
        mocking::MockCluster,
        producer::{BaseRecord, Producer as _},
    };

    use super::*;

    /// Kafka keeps the heartbeats of some days.
    #[test]
    fn a_long_topic_is_read_in_several_attempts() {
        let brokers = MockCluster::new(1).unwrap();
        let kafka = KafkaArgs {
            bootstrap_servers: brokers.bootstrap_servers(),
            kafka: Vec::new(),
        };
        let names = TopicNames::of("test");
        for topic in [&names.instances, &names.plans] {
            brokers.create_topic(topic, 1, 1).unwrap();
        }
        let producer: kafka::Producer = kafka::create(&kafka.producer("test")).unwrap();
        for beat in 0..3_000 {
            let row = format!(
                r#"{{"version":999,"incarnation":"one","beat":{beat},"endpoint":"","status":"present"}}"#
            );
            let key = format!("instance-{}", beat % 3);
            let record = BaseRecord::to(&names.instances).key(&key).payload(&row);
            producer.send(record).map_err(|(error, _)| error).unwrap();
        }
        producer.flush(REQUEST_TIMEOUT).unwrap();

        let mut link = Link::new(&kafka, &names, "test", "test").unwrap();
        let mut beats = HashMap::new();
        let mut attempt = || {
            let polls = Cell::new(0);
            let goes_on = || polls.replace(polls.get() + 1) < 3;
            link.read_to_end(REQUEST_TIMEOUT, &goes_on, &mut |update| {
                if let MembershipUpdate::Row(id, Some(row)) = update {
                    beats.insert(id, row.beat);
                }
            })
        };
        assert!(attempt().is_err());
        assert!((0..10_000).any(|_| attempt().is_ok()));
        let mut beats: Vec<u64> = beats.into_values().collect();
        beats.sort_unstable();
        assert_eq!(beats, [2_997, 2_998, 2_999]);
    }

    #[test]
    fn the_tail_consumer_skips_known_records_unless_the_topic_is_new() {
        let mut reading = TopicPosition::default();
        assert!(reading.follow(0));
        reading.caught_up = 3;
        let update = [1, 2, 3, 4].map(|offset| reading.follow(offset));
        assert_eq!(update, [false, false, true, true]);
        // The new topic is shorter than the old one.
        reading.caught_up = 9;
        let update = [0, 1, 2].map(|offset| reading.follow(offset));
        assert_eq!(update, [true; 3]);
    }
}
