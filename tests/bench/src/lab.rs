//! The servers that both systems use, and the installed Kafka Streams application.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use common::kafka::topics::{self, TopicNames, TopicSpec};
use e2e::Application;
use tempfile::NamedTempFile;
use test_servers::{KafkaOptions, Servers};

use crate::machine::{self, Usage};
use crate::systems::streams;
use crate::topic;

/// Number of partitions of the reports topic, if a measurement does not need another one.
pub const PARTITIONS: u32 = 8;

/// Without this option, the JVM ends idle compiler threads, and their CPU time can no longer be read.
const KEEP_COMPILERS: &str = "-XX:-UseDynamicNumberOfCompilerThreads";

/// The garbage collector with which the broker's JVM runs.
#[derive(Clone, Copy, Debug)]
pub enum Collector {
    /// G1, which Kafka's start script also uses. If there are many small requests, it stops the broker for 20 to 30 ms
    /// once or twice a second.
    G1,
    /// The parallel collector, with much memory for new objects. It runs rarely, and takes less CPU time than ZGC.
    Parallel,
}

impl Collector {
    fn arguments(self) -> &'static str {
        match self {
            Self::G1 => {
                "-XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent"
            }
            Self::Parallel => {
                "-XX:+UseParallelGC -Xms4g -Xmx4g -Xmn3g -XX:+AlwaysPreTouch -XX:+UseTransparentHugePages"
            }
        }
    }
}

/// The servers that both systems use, and the installed Kafka Streams application.
#[derive(Debug)]
pub struct Lab {
    /// Kafka and the schema registry.
    pub servers: Servers,
    /// The installed Kafka Streams application, which can start instances.
    pub peer: streams::Peer,
    /// A file with the options of the broker's JVM. The broker reads it when it starts.
    collector: NamedTempFile,
}

impl Lab {
    /// Starts Kafka and the schema registry, or uses those that the environment names.
    ///
    /// # Errors
    /// A server cannot be downloaded, or does not start.
    pub async fn open(peer: &streams::Args) -> Result<Self> {
        let peer = streams::Peer::find(peer).await?;
        let collector = NamedTempFile::new()?;
        fs::write(collector.path(), Collector::G1.arguments())?;
        let read = format!("@{}", collector.path().display());
        eprintln!("starting Kafka and the schema registry");
        let servers = Servers::acquire_with(KafkaOptions {
            jvm: Some(
                ["-Xms1g", "-Xmx1g", "-server", KEEP_COMPILERS, &read]
                    .map(str::to_owned)
                    .to_vec(),
            ),
            ..KafkaOptions::default()
        })
        .await?;
        Ok(Self {
            servers,
            peer,
            collector,
        })
    }

    /// Creates an application with its own id and folder. `name` is the first part of the id.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn application(&self, name: &str) -> Result<Application> {
        Application::on(name, &self.servers)
    }

    /// Creates the reports topic of an application, so that reports can be written before an instance starts.
    /// It has the broker's timestamps, like the topic that the service creates.
    ///
    /// # Errors
    /// The broker refuses to create the topic.
    pub async fn reports_topic(&self, app: &Application) -> Result<()> {
        self.reports_topic_of(app, PARTITIONS).await
    }

    /// Like [`Self::reports_topic`], with this number of partitions.
    ///
    /// # Errors
    /// The broker refuses to create the topic.
    pub async fn reports_topic_of(&self, app: &Application, partitions: u32) -> Result<()> {
        let config = vec![("message.timestamp.type", "LogAppendTime")];
        self.create_topic(&TopicNames::of(app.id()).reports, partitions, config)
            .await
    }

    /// Creates a topic that is not compacted, and has the timestamps of its producers.
    ///
    /// # Errors
    /// The broker refuses to create the topic.
    pub async fn topic(&self, name: &str, partitions: u32) -> Result<()> {
        self.create_topic(name, partitions, Vec::new()).await
    }

    async fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        config: Vec<(&'static str, &'static str)>,
    ) -> Result<()> {
        let spec = TopicSpec {
            name: name.to_owned(),
            partitions,
            exact: true,
            compact: false,
            config,
        };
        let client = topic::clients(self.servers.bootstrap()).client("bench");
        topics::ensure(&client, &[spec], -1, Duration::from_secs(30)).await?;
        Ok(())
    }

    /// Restarts the broker with this garbage collector. Does nothing if this program has not started the broker.
    ///
    /// # Errors
    /// The broker does not stop, or does not start again.
    pub async fn restart_broker(&self, collector: Collector) -> Result<()> {
        let Some(kafka) = self.servers.kafka() else {
            return Ok(());
        };
        fs::write(self.collector.path(), collector.arguments())?;
        kafka.stop_broker(0).await?;
        kafka.start_broker(0).await
    }

    /// CPU time and memory of the broker; `None` if this program has not started it.
    ///
    /// # Errors
    /// The broker is not running.
    pub async fn broker(&self) -> Result<Option<Usage>> {
        self.broker_pid().await?.map(Usage::of).transpose()
    }

    /// Size of an application's changelog on the broker's disk, in bytes; `None` if this program has not started the broker.
    ///
    /// # Errors
    /// The broker's files cannot be listed.
    pub fn changelog_bytes(&self, app: &Application) -> Result<Option<u64>> {
        let Some(kafka) = self.servers.kafka() else {
            return Ok(None);
        };
        let mut bytes = 0;
        for partition in fs::read_dir(kafka.folder().join("broker-1/data"))? {
            let partition = partition?;
            let name = partition.file_name().display().to_string();
            if name.starts_with(app.id()) && name.contains("changelog") {
                for file in fs::read_dir(partition.path())? {
                    let file = file?;
                    if file.path().extension().is_some_and(|end| end == "log") {
                        bytes += file.metadata()?.len();
                    }
                }
            }
        }
        Ok(Some(bytes))
    }

    /// CPU time that the broker's JVM has spent on compiling code, in seconds; `None` if this program has not started
    /// the broker.
    ///
    /// # Errors
    /// The broker is not running.
    pub async fn broker_compiled_s(&self) -> Result<Option<f64>> {
        self.broker_pid()
            .await?
            .map(machine::compiled_s)
            .transpose()
    }

    async fn broker_pid(&self) -> Result<Option<u32>> {
        let Some(kafka) = self.servers.kafka() else {
            return Ok(None);
        };
        let pid = kafka.pid(0).await;
        pid.context("the broker is not running").map(Some)
    }

    /// Versions of both systems and of the software that they use. The key is the name.
    #[must_use]
    pub fn software(&self) -> BTreeMap<String, String> {
        let (_, librdkafka) = rdkafka::util::get_rdkafka_version();
        let files = self.peer.files();
        let versions = [
            ("shared-state", common::RELEASE.to_owned()),
            ("Kafka Streams", streams::VERSION.to_owned()),
            ("Kafka", files.kafka_version().to_owned()),
            ("Java", java_version(&files.java)),
            ("librdkafka", librdkafka),
        ];
        let versions = versions.into_iter();
        versions
            .map(|(name, version)| (name.to_owned(), version))
            .collect()
    }

    /// Stops the servers that this program has started.
    ///
    /// # Errors
    /// A server cannot be stopped.
    pub async fn close(self) -> Result<()> {
        self.servers.stop().await
    }
}

/// Major version of a Java runtime, such as 25. Empty if it does not run.
fn java_version(java: &Path) -> String {
    let output = Command::new(java).arg("-version").output();
    let said = output.map(|output| output.stderr).unwrap_or_default();
    let said = String::from_utf8_lossy(&said);
    let version = said.split('"').nth(1).unwrap_or_default();
    version.split('.').next().unwrap_or_default().to_owned()
}
