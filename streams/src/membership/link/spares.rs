//! Producers that are connected in advance, so that a takeover far from Kafka only has to initialise them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use common::kafka::{self, KafkaArgs, topics::TopicNames};
use parking_lot::Mutex;
use rdkafka::producer::Producer as _;

use super::{
    REQUEST_TIMEOUT, claim_producer,
    leader::{connect_producer, initialise},
};
use crate::kafka::transactional::transactional;

/// The time that a broker gets to abort an open transaction, before the second producer of a fence asks for the id.
const ABORT_DELAY: Duration = Duration::from_millis(60);

/// Asks the thread that keeps a producer connected to send it. Dropping this sender closes the producer.
type Keeper = mpsc::Sender<mpsc::Sender<kafka::Producer>>;

/// Producers that are connected, but not initialised: they have not fenced the owners of their transactional ids. Clones
/// share them.
#[derive(Clone)]
pub struct Spares {
    kafka: KafkaArgs,
    plans: String,
    keepers: Arc<Mutex<BTreeMap<String, [Keeper; 2]>>>,
}

impl Spares {
    /// Begins without any producer.
    #[must_use]
    pub fn new(kafka: &KafkaArgs, names: &TopicNames) -> Self {
        Self {
            kafka: kafka.clone(),
            plans: names.plans.clone(),
            keepers: Arc::default(),
        }
    }

    /// From now on, keeps two producers for each of these transactional ids, and no others.
    pub(crate) fn keep(&self, ids: BTreeSet<String>) {
        let mut keepers = self.keepers.lock();
        keepers.retain(|id, _| ids.contains(id));
        for id in ids {
            keepers
                .entry(id)
                .or_insert_with_key(|id| [self.connect(id), self.connect(id)]);
        }
    }

    /// Ignores errors: without a spare producer, [`Self::claim`] creates one, and reports the error if it occurs again.
    fn connect(&self, id: &str) -> Keeper {
        let (keeper, asked): (Keeper, _) = mpsc::channel();
        let (config, plans) = (transactional(&self.kafka, id), self.plans.clone());
        let keep = move || {
            let producer: kafka::Producer = kafka::create(&config).ok()?;
            // This request connects the producer to the broker that a leader writes its plans to.
            drop(
                producer
                    .client()
                    .fetch_watermarks(&plans, 0, REQUEST_TIMEOUT),
            );
            loop {
                producer.poll(Duration::ZERO);
                producer.context().reconnect(producer.client());
                match asked.recv_timeout(Duration::from_secs(1)) {
                    Err(mpsc::RecvTimeoutError::Timeout) => {}
                    taker => return taker.ok()?.send(producer).ok(),
                }
            }
        };
        drop(thread::Builder::new().name("spare".into()).spawn(keep));
        keeper
    }

    fn take(&self, id: &str) -> impl Iterator<Item = kafka::Producer> {
        let keepers = self.keepers.lock().remove(id);
        keepers.into_iter().flatten().filter_map(|keeper| {
            let (taker, taken) = mpsc::channel();
            keeper.send(taker).ok()?;
            taken.recv().ok()
        })
    }

    /// Returns a producer that is the only one with this transactional id.
    ///
    /// # Errors
    /// If the brokers refuse the id, or do not answer in time.
    pub(crate) fn claim(&self, id: &str) -> anyhow::Result<kafka::Producer> {
        self.claim_with(self.take(id).next(), id)
    }

    /// Fences the owner of a transactional id. The returned producers may be fenced, too, and must only be closed.
    ///
    /// If the owner has left a transaction open, the broker aborts it and tells the first producer to try again, which
    /// librdkafka does only after half a second. So a second producer follows closely.
    ///
    /// # Errors
    /// If the brokers refuse the id, or do not answer in time.
    pub(crate) fn fence(&self, id: &str) -> anyhow::Result<Vec<kafka::Producer>> {
        let mut spares = self.take(id);
        let first = spares
            .next()
            .map_or_else(|| connect_producer(&self.kafka, id), Ok)?;
        // After the timeout, librdkafka goes on in the background.
        if first.init_transactions(ABORT_DELAY).is_ok() {
            return Ok(vec![first]);
        }
        Ok(vec![first, self.claim_with(spares.next(), id)?])
    }

    fn claim_with(
        &self,
        spare: Option<kafka::Producer>,
        id: &str,
    ) -> anyhow::Result<kafka::Producer> {
        match spare {
            Some(spare) => initialise(spare, id),
            None => claim_producer(&self.kafka, id),
        }
    }
}
