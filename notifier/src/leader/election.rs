//! Decides which notifier is active.
//!
//! All notifiers of an application are members of one consumer group, and subscribe to the journal. The journal has one
//! partition. The notifier that Kafka assigns it to is active, and the others stand by.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use common::kafka::{
    self, KafkaContext,
    permissions::{MissingAcls, Need, Operation},
    reader::{Positions, positions},
};
use parking_lot::Mutex;
use rdkafka::{
    ClientContext, Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext, Rebalance},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    metadata::Metadata,
};

use crate::{
    config::Config,
    health::{Component, Health},
};

/// The membership of this notifier in the consumer group.
pub(super) struct LeaderElection {
    consumer: BaseConsumer<ElectionContext>,
    states: String,
    group_id: String,
}

struct ElectionContext {
    connection: KafkaContext,
    health: Health,
    is_active: AtomicBool,
    /// Has the group given this notifier nothing, for a reason that is not known yet?
    is_passed_over: AtomicBool,
    /// The last value of [`Self::is_active`] that was logged.
    logged: Mutex<Option<bool>>,
}

impl ElectionContext {
    fn announce(&self, is_active: bool) {
        self.health.set_ok(Component::KAFKA);
        if self.logged.lock().replace(is_active) == Some(is_active) {
            return;
        }
        if is_active {
            tracing::info!("this notifier is active");
        } else {
            tracing::info!("another notifier is active, this one stands by");
        }
    }
}

impl ClientContext for ElectionContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.connection.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.connection.error(error, reason);
    }
}

impl ConsumerContext for ElectionContext {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if !matches!(rebalance, Rebalance::Assign(_)) {
            self.is_active.store(false, Ordering::Release);
            self.is_passed_over.store(false, Ordering::Release);
            self.health.set_elected(false);
        }
    }

    fn post_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        match rebalance {
            Rebalance::Assign(_) => {
                let is_active = consumer.assignment().is_ok_and(|list| list.count() > 0);
                self.is_active.store(is_active, Ordering::Release);
                self.is_passed_over.store(!is_active, Ordering::Release);
                self.health.set_elected(is_active);
                if is_active {
                    self.announce(true);
                }
            }
            Rebalance::Revoke(_) | Rebalance::Error(_) => {
                let reason = kafka::last_connection_error().map(|error| format!(": {error}"));
                let why = "not a member of the group now".to_owned() + &reason.unwrap_or_default();
                self.health.set_failed(Component::KAFKA, &why);
            }
        }
    }
}

impl LeaderElection {
    /// Joins the group.
    pub(super) fn join(config: &Config, states: &str, health: &Health) -> Result<Self> {
        let group_id = config.journal();
        let mut settings =
            kafka::without_rebootstrap(&config.kafka.consumer("notifier", &group_id));
        // With `group.protocol=consumer`, the brokers define these settings, and librdkafka refuses them.
        let by_brokers = settings.get("group.protocol") == Some("consumer");
        let own = [
            // All members of a group must use the same strategy, also during an upgrade.
            ("partition.assignment.strategy", "cooperative-sticky"),
            // The shortest timeout that brokers allow by default. Another notifier takes over from a killed one after
            // this time.
            ("session.timeout.ms", "6000"),
            ("heartbeat.interval.ms", "1500"),
        ];
        for (key, value) in own.into_iter().filter(|_| !by_brokers) {
            if settings.get(key).is_none() {
                settings.set(key, value);
            }
        }
        let context = ElectionContext {
            connection: KafkaContext::of(&settings),
            health: health.clone(),
            is_active: AtomicBool::new(false),
            is_passed_over: AtomicBool::new(false),
            logged: Mutex::new(None),
        };
        let consumer: BaseConsumer<ElectionContext> = kafka::create_with(&settings, context)
            .context("cannot create a consumer with these Kafka settings")?;
        let subscribed = consumer.subscribe(&[&group_id]);
        subscribed.with_context(|| format!("cannot subscribe to {group_id}"))?;
        Ok(Self {
            consumer,
            states: states.to_owned(),
            group_id,
        })
    }

    /// Polls the consumer, which keeps this notifier in the group. Must be called regularly. Returns whether this
    /// notifier is the active one.
    pub(super) fn check(&self, wait: Duration) -> Result<bool> {
        let context = self.consumer.context();
        context.connection.reconnect(self.consumer.client());
        match self.consumer.poll(wait) {
            // Another consumer reads the journal. This one only takes part in the group.
            Some(Ok(_)) => self.consumer.pause(&self.consumer.assignment()?)?,
            Some(Err(error)) => {
                if let Some((code, why)) = self.consumer.client().fatal_error() {
                    bail!("the consumer has failed ({code}): {why}");
                }
                if error.rdkafka_error_code() == Some(RDKafkaErrorCode::GroupAuthorizationFailed) {
                    let missing =
                        MissingAcls(vec![Need::group(&self.group_id, &[Operation::Read])]);
                    context.health.set_failed(Component::KAFKA, &missing);
                    tracing::error!("{missing}");
                } else if !context.health.is_working(Component::KAFKA) {
                    let why = kafka::explain(&error.clone().into());
                    context.health.set_failed(Component::KAFKA, &why);
                }
                tracing::warn!(%error, "the consumer group reports an error, trying again");
            }
            None => {}
        }
        Ok(context.is_active.load(Ordering::Acquire))
    }

    /// Is the assignment empty, and [`Self::is_journal_lost`] has yet to find out why?
    pub(super) fn is_passed_over(&self) -> bool {
        self.consumer
            .context()
            .is_passed_over
            .load(Ordering::Acquire)
    }

    /// Do the brokers say that the journal does not exist? Then no notifier is active. Only if it exists does an empty
    /// assignment mean that another member has it.
    pub(super) fn is_journal_lost(&self, within: Duration) -> bool {
        let context = self.consumer.context();
        let topic = &self.group_id;
        let metadata = self.consumer.fetch_metadata(Some(topic), within);
        let Some(found) = metadata.iter().flat_map(Metadata::topics).next() else {
            return false;
        };
        if !found.partitions().is_empty() && context.is_passed_over.swap(false, Ordering::AcqRel) {
            context.announce(false);
        }
        let is_lost =
            found.error().map(Into::into) == Some(RDKafkaErrorCode::UnknownTopicOrPartition);
        if is_lost {
            context
                .health
                .set_failed(Component::KAFKA, &format!("topic {topic} does not exist"));
        }
        is_lost
    }

    /// The topic id of the journal; `None` if the brokers do not tell it.
    pub(super) fn journal_id(&self, within: Duration) -> Option<u128> {
        kafka::await_connection(self.consumer.client());
        let found = kafka::access::topics(self.consumer.client(), &[&self.group_id], within);
        found.ok()?.first()?.id
    }

    /// The offsets that the group has committed for these partitions of the states topic.
    pub(super) fn committed(&self, partitions: &[i32]) -> Result<Positions> {
        let list = self.list(partitions.iter().map(|p| (*p, Offset::Invalid)))?;
        let found = self
            .consumer
            .committed_offsets(list, Duration::from_secs(10));
        Ok(positions(
            &found.context("cannot read the committed offsets")?,
        ))
    }

    /// The end of the committed records in these partitions of the states topic. Empty if Kafka does not answer in time.
    pub(super) fn ends(&self, partitions: &[i32], within: Duration) -> Positions {
        self.offsets_at(partitions.iter().map(|p| (*p, Offset::End)), within)
    }

    /// The first offset at or after a time, for each partition of the states topic that has one. Empty without an answer.
    pub(super) fn offsets_at(
        &self,
        times: impl Iterator<Item = (i32, Offset)>,
        within: Duration,
    ) -> Positions {
        let list = self.list(times);
        let found = list.and_then(|list| self.consumer.offsets_for_times(list, within));
        found.as_ref().map(positions).unwrap_or_default()
    }

    /// Commits the positions as the group's offsets, for lag monitoring. The notifier itself continues from the
    /// positions in the journal.
    pub(super) fn commit(&self, positions: &Positions) {
        let list = self.list(positions.iter().map(|(p, at)| (*p, Offset::Offset(*at))));
        if let Err(error) = list.and_then(|list| self.consumer.commit(&list, CommitMode::Async)) {
            tracing::debug!(%error, "offsets not committed");
        }
    }

    fn list(
        &self,
        offsets: impl Iterator<Item = (i32, Offset)>,
    ) -> KafkaResult<TopicPartitionList> {
        let offsets = offsets.map(|(partition, at)| ((self.states.clone(), partition), at));
        TopicPartitionList::from_topic_map(&offsets.collect())
    }
}

#[cfg(test)]
mod tests;
