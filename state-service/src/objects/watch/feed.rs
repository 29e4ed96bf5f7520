//! Reads the states topic for all watchers of this instance.
//!
//! One thread reads the topic and keeps the last transitions in memory. Each watcher only has a position in them, so a
//! watcher costs little. A slow watcher does not take more memory: when its next transition has been dropped, the
//! watcher must start again.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use common::{
    avro::{registry::Registry, wire},
    kafka::{
        reader::{Positions, ReadEvent, TopicReader},
        record::{DecodeError, TopicRecord, ValueDecoder},
    },
    process::time::now_ms,
    schema::ObjectState,
};
use parking_lot::RwLock;
use rdkafka::ClientConfig;
use streams::instance::query::TopicId;
use tokio::{runtime::Handle, sync::watch};

use super::{
    lookback,
    transitions::{RecentTransitions, StateChange},
};
use crate::objects::values::view;

/// How long the reading thread waits for a record.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause before a failed connection is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of the consumer's queue, in bytes.
const QUEUE_BYTES: usize = 1 << 20;

/// Decodes the values of the states topic.
pub(crate) enum OutputDecoder {
    States(Box<ValueDecoder<ObjectState>>),
    /// For a service that does not vote: any record, with the schema in this registry.
    Values(Registry),
}

impl OutputDecoder {
    async fn read(&self, object_id: &str, value: &[u8]) -> Result<StateChange, DecodeError> {
        let malformed = |why: String| DecodeError::Undecodable("malformed", why);
        let registry = match self {
            Self::States(decoder) => {
                return Ok(StateChange::State(decoder.read(value).await?.into()));
            }
            Self::Values(registry) => registry,
        };
        let (id, datum) = wire::split(value).map_err(|why| malformed(why.to_string()))?;
        let json = registry.resolve(id).await?.to_json(datum);
        let json = json.map_err(|why| malformed(why.to_string()))?;
        view(object_id, json)
            .map(StateChange::Value)
            .map_err(malformed)
    }
}

/// The transitions of all objects, for the watchers of this instance. The reading begins with the first watcher.
pub(crate) struct TransitionFeed {
    settings: ClientConfig,
    topic: String,
    topic_id: TopicId,
    reader: Arc<OutputDecoder>,
    transitions: Arc<RwLock<RecentTransitions>>,
    latest: OnceLock<watch::Receiver<Option<u64>>>,
    /// Does the reading thread wait for the schema registry?
    is_waiting: Arc<AtomicBool>,
}

impl TransitionFeed {
    /// `settings` are those of a consumer of `topic`, which has the states.
    pub(crate) fn new(
        mut settings: ClientConfig,
        topic: String,
        reader: OutputDecoder,
        topic_id: TopicId,
    ) -> Self {
        streams::kafka::fetch::bound_queue(&mut settings, QUEUE_BYTES);
        Self {
            settings,
            topic,
            topic_id,
            reader: Arc::new(reader),
            transitions: Arc::default(),
            latest: OnceLock::new(),
            is_waiting: Arc::default(),
        }
    }

    /// Does the reading wait for the schema registry? Watchers may miss transitions then.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// The last transitions. Lock them only for a moment.
    pub(crate) fn transitions(&self) -> &RwLock<RecentTransitions> {
        &self.transitions
    }

    /// The number of transitions so far, which can be watched for changes. It is `None` until the topic was read to its
    /// end.
    pub(crate) fn latest(&self) -> watch::Receiver<Option<u64>> {
        let latest = self.latest.get_or_init(|| {
            let (sender, receiver) = watch::channel(None);
            let work = FeedThread {
                settings: self.settings.clone(),
                topic: self.topic.clone(),
                topic_id: self.topic_id.clone(),
                reader: Arc::clone(&self.reader),
                transitions: Arc::clone(&self.transitions),
                latest: sender,
                is_waiting: Arc::clone(&self.is_waiting),
                runtime: Handle::current(),
            };
            let started = thread::Builder::new()
                .name("watch".into())
                .spawn(move || work.run());
            if let Err(error) = started {
                tracing::error!(%error, "cannot start the thread that reads states for watchers");
            }
            receiver
        });
        latest.clone()
    }
}

/// What the reading thread needs.
struct FeedThread {
    settings: ClientConfig,
    topic: String,
    topic_id: TopicId,
    reader: Arc<OutputDecoder>,
    transitions: Arc<RwLock<RecentTransitions>>,
    latest: watch::Sender<Option<u64>>,
    is_waiting: Arc<AtomicBool>,
    runtime: Handle,
}

impl FeedThread {
    /// Reads until the process ends, or until `TransitionFeed` and all watchers are dropped.
    fn run(&self) {
        let mut id = self.topic_id.get();
        let (mut states, positions) = self.open(now_ms() - lookback::MAX_AGE_MS);
        *self.transitions.write() = RecentTransitions::starting_at(&positions);
        while !self.latest.is_closed() {
            let known = std::mem::replace(&mut id, self.topic_id.get());
            if known.is_some() && known != id {
                tracing::warn!("the states topic is a new one; watchers start again");
                let positions;
                (states, positions) = self.open(now_ms());
                self.transitions.write().start_again_at(&positions);
            }
            if let ReadEvent::Record(record) = states.next(POLL_TIMEOUT) {
                self.add(&record);
            }
            if states.has_caught_up() {
                let latest = Some(self.transitions.read().end());
                self.latest.send_if_modified(|known| {
                    let is_new = *known != latest;
                    *known = latest;
                    is_new
                });
            }
        }
    }

    /// Opens the topic at this time. Retries until Kafka answers.
    fn open(&self, since_ms: i64) -> (TopicReader, Positions) {
        loop {
            match lookback::open(&self.settings, &self.topic, since_ms) {
                Ok(opened) => return opened,
                Err(error) => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "cannot open the states topic for watchers, retrying"
                    );
                    thread::sleep(RETRY_INTERVAL);
                }
            }
        }
    }

    fn add(&self, record: &TopicRecord) {
        let object_id = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        let change = match &record.value {
            None => StateChange::Deleted(object_id.into_owned()),
            Some(value) => loop {
                let read = self.runtime.block_on(self.reader.read(&object_id, value));
                let is_waiting = matches!(read, Err(DecodeError::Unavailable(_)));
                self.is_waiting.store(is_waiting, Ordering::Relaxed);
                match read {
                    Ok(change) => break change,
                    Err(DecodeError::Unavailable(why)) => {
                        tracing::warn!(why, "schema lookup for watchers failed, retrying");
                        thread::sleep(RETRY_INTERVAL);
                    }
                    Err(DecodeError::Undecodable(reason, detail)) => {
                        tracing::warn!(reason, detail, "a record of the states topic is skipped");
                        return;
                    }
                }
            },
        };
        let mut transitions = self.transitions.write();
        transitions.add(record.partition, record.offset, &change);
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use common::kafka;
    use rdkafka::{mocking::MockCluster, producer::FutureRecord};

    use super::*;

    #[derive(Debug, Clone, clap::Parser)]
    struct Settings {
        #[command(flatten)]
        kafka: kafka::KafkaArgs,
        #[command(flatten)]
        registry: common::avro::registry::RegistryArgs,
    }

    /// The schema of a state is unknown, and no registry listens.
    #[tokio::test(flavor = "multi_thread")]
    async fn says_that_it_waits_for_the_registry() {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("a.states", 1, 1).unwrap();
        let bootstrap = brokers.bootstrap_servers();
        let no_registry = "http://127.0.0.1:1";
        let args = [
            "test",
            "--bootstrap-servers",
            &bootstrap,
            "--schema-registry-url",
            no_registry,
        ];
        let settings = Settings::parse_from(args);
        let writer = kafka::RecordWriter::new(&settings.kafka.producer("test")).unwrap();
        let record = FutureRecord::to("a.states").key("shop");
        writer
            .write(record.payload(&[0, 0, 0, 0, 9, 1]))
            .await
            .unwrap();
        let reader = ValueDecoder::with_fallback(
            common::schema::STATE,
            Registry::new(&settings.registry).unwrap(),
        )
        .unwrap();
        let feed = TransitionFeed::new(
            settings.kafka.consumer("test", "test"),
            "a.states".to_owned(),
            OutputDecoder::States(reader.into()),
            TopicId::default(),
        );
        let _latest = feed.latest();
        let waiting = async {
            while !feed.is_waiting() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok());
    }
}
