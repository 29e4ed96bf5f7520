//! Leader election and fencing, both with transactional ids.

use std::{
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use common::kafka::{self, KafkaArgs, errors::is_forgotten, topics::TopicNames};
use rdkafka::{
    consumer::Consumer as _,
    error::KafkaError,
    producer::{BaseRecord, Producer as _},
};

use super::{LeaderRequest, LeadershipChange, REQUEST_TIMEOUT, Spares};
use crate::{
    kafka::transactional::{self, transactional},
    membership::Plan,
    threads::spawn_thread,
};

/// Timeout for connecting and initialising a producer. With TLS and a login, that takes more than 20 round trips.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the leader election in a separate thread, because initialising a producer may take a second. The leader is the
/// instance whose producer owns the transactional id `<application>-leader`.
pub struct LeaderElection {
    requests: mpsc::Sender<LeaderRequest>,
}

impl LeaderElection {
    /// Starts the election thread. `on` is called with the result of each request.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(
        spares: Spares,
        application_id: &str,
        names: &TopicNames,
        on: impl Fn(LeadershipChange) + Send + 'static,
    ) -> anyhow::Result<Self> {
        let (requests, received) = mpsc::channel();
        let id = leader_id(application_id);
        let topic = names.plans.clone();
        spawn_thread("leader", move || {
            let mut producer = None;
            for request in received {
                on(perform(&spares, &id, &topic, &mut producer, request));
            }
        })?;
        Ok(Self { requests })
    }

    /// Sends a request to the election thread. The result is passed to the function `on` of [`Self::start`].
    pub fn ask(&self, request: LeaderRequest) {
        // Sending cannot fail: the thread runs until this sender is dropped.
        drop(self.requests.send(request));
    }
}

/// The transactional id of the leader.
#[must_use]
pub fn leader_id(application_id: &str) -> String {
    format!("{application_id}-leader")
}

fn perform(
    spares: &Spares,
    id: &str,
    topic: &str,
    producer: &mut Option<kafka::Producer>,
    request: LeaderRequest,
) -> LeadershipChange {
    let result = match request {
        LeaderRequest::TakeLead => spares.claim(id).map(|claimed| {
            *producer = Some(claimed);
            LeadershipChange::Elected
        }),
        LeaderRequest::Publish(plan) => match producer {
            Some(producer) => {
                publish(producer, topic, &plan).map(|()| LeadershipChange::Published(plan.number))
            }
            None => Err(anyhow::anyhow!("this instance is not the leader")),
        },
    };
    result.unwrap_or_else(|error| {
        *producer = None;
        if error.downcast_ref().is_some_and(is_forgotten) {
            LeadershipChange::Forgotten
        } else {
            LeadershipChange::Lost(format!("{error:#}"))
        }
    })
}

/// Creates a producer, and makes it the only one with this transactional id.
///
/// # Errors
/// If the brokers refuse the id, or do not answer in time.
pub(crate) fn claim_producer(kafka: &KafkaArgs, id: &str) -> anyhow::Result<kafka::Producer> {
    initialise(connect_producer(kafka, id)?, id)
}

/// Creates a producer with this transactional id, but does not initialise it.
pub(super) fn connect_producer(kafka: &KafkaArgs, id: &str) -> anyhow::Result<kafka::Producer> {
    let producer: kafka::Producer = kafka::create(&transactional(kafka, id))?;
    kafka::await_connection(producer.client());
    Ok(producer)
}

/// Makes a producer the only one with its transactional id.
pub(super) fn initialise(
    producer: kafka::Producer,
    transactional_id: &str,
) -> anyhow::Result<kafka::Producer> {
    let deadline = Instant::now() + CLAIM_TIMEOUT;
    loop {
        match producer.init_transactions(REQUEST_TIMEOUT) {
            Ok(()) => return Ok(producer),
            Err(KafkaError::Transaction(error))
                if error.is_retriable() && Instant::now() < deadline =>
            {
                tracing::warn!(%error, transactional_id, "not fenced yet");
                producer.context().reconnect(producer.client());
            }
            Err(error) => return Err(error.into()),
        }
    }
}

pub(crate) fn publish(producer: &kafka::Producer, topic: &str, plan: &Plan) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec(plan)?;
    producer.begin_transaction()?;
    let record = BaseRecord::to(topic)
        .partition(0)
        .key("plan")
        .payload(&bytes);
    producer.send(record).map_err(|(error, _)| error)?;
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    while producer.in_flight_count() > 0 && Instant::now() < deadline {
        producer.poll(Duration::from_millis(10));
    }
    producer.commit_transaction(REQUEST_TIMEOUT)?;
    Ok(())
}

/// Fences a transactional id: aborts its open transaction, and prevents all existing producers with this id from
/// committing. Retries until it succeeds or `goes_on` returns `false`.
pub fn fence(kafka: &KafkaArgs, transactional_id: &str, goes_on: impl Fn() -> bool) {
    while goes_on() {
        match claim_producer(kafka, transactional_id) {
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    transactional_id,
                    "not fenced yet"
                );
                thread::park_timeout(Duration::from_millis(200));
            }
        }
    }
}

/// Aborts a transaction that a fenced producer with this id left open on a partition. Tries once; the restorer reports
/// the partition again if the transaction is still open.
pub fn abort_hanging(
    kafka: &KafkaArgs,
    transactional_id: &str,
    names: &TopicNames,
    group_id: &str,
    partition: u32,
) {
    let result = claim_producer(kafka, transactional_id).and_then(|producer| {
        let group: kafka::Consumer = kafka::create(&kafka.consumer(transactional_id, group_id))?;
        let group = group
            .group_metadata()
            .context("the consumer has no group")?;
        Ok(transactional::abort_hanging(
            &producer, names, &group, partition,
        )?)
    });
    if let Err(error) = result {
        let error = format!("{error:#}");
        tracing::warn!(
            error,
            transactional_id,
            partition,
            "cannot abort hanging transactions"
        );
    }
}
