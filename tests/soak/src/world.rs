//! The cluster that the soak breaks: Kafka, a schema registry, the instances with their proxies, and the writer of
//! records.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use common::kafka::{
    KafkaArgs,
    topics::{self, TopicSpec},
};
use e2e::Application;
use e2e::api::Cluster;
use parking_lot::Mutex;
use test_servers::{Kafka, KafkaOptions, Registry};

use crate::checker::input::{Limits, Reader};
use crate::checker::{Checker, Place};
use crate::generator::{FOREIGN_PARTITIONS, HEAVY, History, Schemas, Shape, bad, foreign_topic};
use crate::instance::Instance;
use crate::model::Rules;
use crate::now_ms;
use crate::options::Options;
use crate::probes::Probes;
use crate::writer::Writer;

const FRESHNESS: Duration = Duration::from_secs(5);
const MAX_VALIDITY: Duration = Duration::from_secs(8);
const FORGET_AFTER: Duration = Duration::from_secs(3);
pub(crate) const MAX_SKEW: Duration = Duration::from_secs(3);
const QUORUM: usize = 2;
const OBJECTS: usize = 120;
const AGENTS: usize = 5;
/// Prevents Kafka from compacting the topics within 7 days, because the checker needs all records.
const NEVER: (&str, &str) = ("min.compaction.lag.ms", "604800000");

/// When a fault was active, and which instance it broke.
#[derive(Clone, Debug)]
pub struct Trouble {
    /// Name of the broken instance; `None` if the fault affects all, for example because a broker is down.
    pub victim: Option<String>,
    /// When the fault began, in ms since 1970.
    pub from_ms: i64,
    /// When the fault ended, in ms since 1970. `i64::MAX` while it is active.
    pub to_ms: i64,
}

/// The cluster that the soak breaks, and the tools that write to it and watch it.
pub struct World {
    /// The Kafka cluster. A fault of a broker holds the lock, so that only one broker is broken at a time.
    pub kafka: tokio::sync::Mutex<Kafka>,
    /// The settings with which the soak itself reaches Kafka.
    pub client: KafkaArgs,
    /// The application under test.
    pub app: Application,
    /// All instances of the application, except those that join later.
    pub instances: Vec<Instance>,
    /// Writes the generated records to the reports topic.
    pub writer: Writer,
    /// Measure how long partitions are interrupted.
    pub probes: Arc<Probes>,
    /// All faults of this run, including active ones.
    pub troubles: Mutex<Vec<Trouble>>,
    /// Flags with which each instance is started.
    pub(crate) flags: Vec<(String, String)>,
    /// The program of the first instance, if that is of an earlier release.
    pub(crate) earlier: Option<PathBuf>,
    brokers: usize,
    _registry: Registry,
}

impl World {
    /// Starts the servers and the instances, and waits until each instance is ready.
    ///
    /// # Errors
    /// A server or an instance does not start.
    pub async fn start(options: &Options, seed: u64) -> Result<(Self, Checker)> {
        let brokers = KafkaOptions {
            brokers: usize::from(options.brokers),
            // Small segments are compacted, so that a restarted broker loads the committed offsets quickly.
            properties: vec![("offsets.topic.segment.bytes".into(), "1048576".into())],
            ..KafkaOptions::default()
        };
        let (kafka, registry) = tokio::try_join!(Kafka::start(brokers), Registry::start())?;
        let mut app = Application::at("soak", kafka.bootstrap(), registry.url())?;
        // Keep the folder for now. `soak::run` removes it at the end if there are no findings.
        app.keep();
        let partitions = u32::from(options.partitions);
        let client = KafkaArgs {
            bootstrap_servers: kafka.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        create_topics(&client, &app, partitions).await?;
        let names = app.names();
        let topics = app.topics()?;
        let shape = Shape {
            partitions,
            objects: OBJECTS,
            agents: AGENTS,
            freshness_ms: ms(FRESHNESS),
            max_validity_ms: ms(MAX_VALIDITY),
            max_skew_ms: ms(MAX_SKEW),
            has_source_topic: options.source_topic,
        };
        let schemas = Schemas::register(topics.registry(), &names.reports).await?;
        let history = History::new(seed, shape, schemas);
        let probes = Arc::new(Probes::new(partitions));
        probes.watch(&client, &names.states)?;
        let writer = Writer::start(
            &client,
            &names.reports,
            history,
            Arc::clone(&probes),
            options.rate,
        )?;
        let limits = Limits {
            partitions,
            object_id_bytes: bad::OBJECT_ID_BYTES,
            record_bytes: bad::RECORD_BYTES,
            max_skew_ms: ms(MAX_SKEW),
        };
        let runtime = tokio::runtime::Handle::current();
        let reader = Reader::new(limits, topics.registry().clone(), runtime)?;
        let rules = Rules {
            scenario: "site-attack".to_owned(),
            freshness_ms: ms(FRESHNESS),
            max_validity_ms: ms(MAX_VALIDITY),
            max_skew_ms: ms(MAX_SKEW),
            forget_after_ms: Some(ms(FORGET_AFTER)),
            quorum: QUORUM,
            weights: [("agent-0".to_owned(), HEAVY)].into(),
        };
        let place = Place {
            kafka: client.clone(),
            application_id: app.id().to_owned(),
            partitions: i32::try_from(partitions)?,
            has_source_topic: options.source_topic,
        };
        let checker = Checker::new(place, reader, rules)?;
        let mut world = Self {
            brokers: kafka.brokers(),
            kafka: tokio::sync::Mutex::new(kafka),
            client,
            app,
            instances: Vec::new(),
            writer,
            probes,
            troubles: Mutex::default(),
            flags: flags(partitions),
            earlier: options.beside.clone(),
            _registry: registry,
        };
        let foreign = foreign_topic(&names.reports);
        if options.source_topic {
            world.flags.push(("source-topic".into(), foreign.clone()));
        }
        for number in 0..options.instances {
            let name = format!("i{number}");
            let instance = Instance::start(&world, &name, usize::from(number)).await?;
            if number == 0 && world.earlier.is_some() {
                // As in an upgrade, the earlier release runs first.
                instance.service.lock().await.ready().await?;
            }
            world.instances.push(instance);
        }
        for instance in &world.instances {
            let mut service = instance.service.lock().await;
            instance.show(&world, &mut service).await?;
        }
        if options.source_topic {
            world.wait_for_copier(&foreign).await?;
        }
        Ok((world, checker))
    }

    /// At its first start, the copier skips reports that were replaced. So nothing may be written before its first commit.
    async fn wait_for_copier(&self, foreign: &str) -> Result<()> {
        let topics = self.app.topics()?;
        let group = format!("{}-source", self.app.id());
        let look = async || {
            let committed = topics.committed(&group, foreign).await?;
            ensure!(!committed.is_empty(), "no offsets");
            Ok(())
        };
        e2e::eventually("the copier has started", e2e::TIMEOUT, look).await
    }

    /// Number of brokers in the Kafka cluster.
    pub fn brokers(&self) -> usize {
        self.brokers
    }

    /// The instances and partitions, as seen by any instance that is neither `victim` nor broken.
    ///
    /// # Errors
    /// No instance answers.
    pub async fn cluster(&self, victim: &str) -> Result<Cluster> {
        let mut last = anyhow::anyhow!("all instances are being broken");
        for instance in self.instances.iter().filter(|i| i.name != victim) {
            let Some(api) = instance.api() else { continue };
            match tokio::time::timeout(Duration::from_secs(2), api.cluster()).await {
                Ok(Ok(cluster)) => return Ok(cluster),
                Ok(Err(error)) => last = error,
                Err(_) => last = anyhow::anyhow!("{} did not answer in time", instance.name),
            }
        }
        Err(last)
    }

    /// The state folders of all instances, including those that joined later.
    ///
    /// # Errors
    /// The folder cannot be listed.
    pub fn state_dirs(&self) -> Result<Vec<PathBuf>> {
        let folder = self.app.folder();
        let entries = std::fs::read_dir(folder).with_context(|| format!("{}", folder.display()))?;
        let mut states: Vec<PathBuf> = entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.is_dir() && path.extension().is_some_and(|end| end == "state"))
            .collect();
        states.sort();
        Ok(states)
    }

    /// Notes that a fault begins. Returns the number that [`Self::end_trouble`] needs.
    pub fn begin_trouble(&self, victim: Option<&str>, from_ms: i64) -> usize {
        let mut troubles = self.troubles.lock();
        troubles.push(Trouble {
            victim: victim.map(str::to_owned),
            from_ms,
            to_ms: i64::MAX,
        });
        troubles.len() - 1
    }

    /// Sets the end of a fault. `index` is the number that [`Self::begin_trouble`] has returned.
    pub fn end_trouble(&self, index: usize, to_ms: i64) {
        if let Some(trouble) = self.troubles.lock().get_mut(index) {
            trouble.to_ms = to_ms;
        }
    }

    /// Was a broker broken at any time since `from_ms`? Then exceeded time limits are not findings.
    pub fn brokers_were_away(&self, from_ms: i64) -> bool {
        let troubles = self.troubles_between(from_ms, now_ms());
        troubles.iter().any(|trouble| trouble.victim.is_none())
    }

    /// Calls `look` until it succeeds, and returns its result. The time limit begins again if a broker was broken in
    /// the meantime.
    ///
    /// # Errors
    /// `look` did not succeed within `patience`.
    pub async fn eventually<T>(
        &self,
        what: &str,
        patience: Duration,
        mut look: impl AsyncFnMut() -> Result<T>,
    ) -> Result<T> {
        loop {
            let from_ms = now_ms();
            match e2e::eventually(what, patience, &mut look).await {
                Err(_) if self.brokers_were_away(from_ms) => {}
                seen => return seen,
            }
        }
    }

    /// All faults that were active at any time between `from_ms` and `to_ms`.
    pub fn troubles_between(&self, from_ms: i64, to_ms: i64) -> Vec<Trouble> {
        let troubles = self.troubles.lock();
        let within = troubles
            .iter()
            .filter(|t| t.from_ms <= to_ms && t.to_ms >= from_ms);
        within.cloned().collect()
    }
}

fn flags(partitions: u32) -> Vec<(String, String)> {
    let flag = |name: &str, value: String| (name.to_owned(), value);
    vec![
        flag("partitions", partitions.to_string()),
        flag("quorum", QUORUM.to_string()),
        flag("freshness", format!("{}ms", ms(FRESHNESS))),
        flag("max-validity", format!("{}ms", ms(MAX_VALIDITY))),
        flag("forget-after", format!("{}ms", ms(FORGET_AFTER))),
        flag("max-skew", format!("{}ms", ms(MAX_SKEW))),
        flag("weight", format!("agent-0={HEAVY}")),
        flag("max-object-id-bytes", bad::OBJECT_ID_BYTES.to_string()),
        flag("max-record-bytes", bad::RECORD_BYTES.to_string()),
    ]
}

/// Creates the topics before the service does. Their settings prevent compaction during the run.
async fn create_topics(client: &KafkaArgs, app: &Application, partitions: u32) -> Result<()> {
    let names = app.names();
    let spec = |name: &str, compact| TopicSpec {
        name: name.to_owned(),
        partitions,
        exact: true,
        compact,
        config: if compact { vec![NEVER] } else { Vec::new() },
    };
    let specs = [
        TopicSpec {
            config: vec![("message.timestamp.type", "LogAppendTime")],
            ..spec(&names.reports, false)
        },
        spec(&names.states, true),
        spec(&names.changelog, true),
        spec(&names.dead_letters, false),
        TopicSpec {
            partitions: FOREIGN_PARTITIONS,
            ..spec(&foreign_topic(&names.reports), false)
        },
    ];
    topics::ensure(&client.client("soak"), &specs, -1, Duration::from_secs(30)).await?;
    Ok(())
}

fn ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
