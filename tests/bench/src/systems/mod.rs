//! Starts and stops instances of the two systems that are compared: shared-state and Kafka Streams.

pub mod ours;
pub mod streams;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use common::schema::ObjectState;
use e2e::{Application, Service};
use reqwest::StatusCode;

use crate::lab::Lab;
use crate::machine::Usage;

/// Time limit for the start or the end of an instance.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(3);

/// Name of shared-state in results.
pub const OURS: &str = "shared-state";
/// Name of the program of `--before` in results.
pub const BEFORE: &str = "earlier release";
/// Name of Kafka Streams in results.
pub const STREAMS: &str = "Kafka Streams";
/// Name of Kafka Streams with its store in memory, in results.
pub const STREAMS_IN_MEMORY: &str = "Kafka Streams in memory";

/// One of the two systems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum System {
    /// The state service of this project.
    Ours,
    /// An application for Kafka Streams that makes the same decisions.
    Streams,
}

/// A system with the settings with which it is measured.
#[derive(Clone, Debug)]
pub struct Variant {
    /// Name of the system with these settings in results.
    pub name: String,
    /// The measured system.
    pub system: System,
    /// Settings of the system: flags of the state service without dashes, or settings of the Kafka Streams application.
    pub settings: BTreeMap<String, String>,
    /// JVM options for Kafka Streams. With `None`, it gets those in [`streams::JVM`].
    pub jvm: Option<Vec<String>>,
    /// The state service: a program of this workspace, or an absolute path.
    pub program: &'static str,
}

impl Variant {
    /// Creates a variant of a system with these settings.
    #[must_use]
    pub fn new(name: &str, system: System, settings: &[(&str, &str)]) -> Self {
        let settings = settings.iter();
        Self {
            name: name.to_owned(),
            system,
            settings: settings
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            jvm: None,
            program: "state-service",
        }
    }

    /// shared-state with its default settings. Votes are valid for a day, so that none expires during a measurement.
    #[must_use]
    pub fn ours() -> Self {
        Self::new(OURS, System::Ours, &[("freshness", "24h")])
    }

    /// Kafka Streams with the settings that were fastest (see its README). Votes are valid for a day, so that none
    /// expires during a measurement.
    #[must_use]
    pub fn streams() -> Self {
        Self::new(STREAMS, System::Streams, &[("freshness.ms", "86400000")])
    }

    /// Turns off the record cache of Kafka Streams. That is faster if nearly every report is about another object.
    #[must_use]
    pub fn uncached(self) -> Self {
        self.with("cache.mb", "0")
    }

    /// Gives Kafka Streams its store in memory instead of RocksDB.
    #[must_use]
    pub fn in_memory(mut self) -> Self {
        STREAMS_IN_MEMORY.clone_into(&mut self.name);
        self.with("store", "memory")
    }

    /// Adds or replaces a setting.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.settings.insert(name.to_owned(), value.to_owned());
        self
    }

    /// All settings, including the JVM options if they are not the default.
    #[must_use]
    pub fn all_settings(&self) -> BTreeMap<String, String> {
        let mut settings = self.settings.clone();
        if let Some(jvm) = &self.jvm {
            settings.insert("JVM".to_owned(), jvm.join(" "));
        }
        settings
    }

    /// Sets the commit interval.
    #[must_use]
    pub fn committing_every_ms(self, ms: u32) -> Self {
        match self.system {
            System::Ours => self.with("commit-interval", &format!("{ms}ms")),
            System::Streams => self.with("commit.interval.ms", &ms.to_string()),
        }
    }

    /// Sets the number of threads. Each thread processes and commits its own partitions.
    #[must_use]
    pub fn with_threads(self, count: u32) -> Self {
        let name = match self.system {
            System::Ours => "workers",
            System::Streams => "threads",
        };
        self.with(name, &count.to_string())
    }

    /// Gives each partition a standby, as shared-state does by default.
    #[must_use]
    pub fn with_standby(self) -> Self {
        match self.system {
            System::Ours => self.with("num-standby-replicas", "1"),
            System::Streams => self.with("standby.replicas", "1"),
        }
    }

    /// Number of standbys that each partition has.
    #[must_use]
    pub fn standbys(&self) -> u32 {
        let name = match self.system {
            System::Ours => "num-standby-replicas",
            System::Streams => "standby.replicas",
        };
        let value = self.settings.get(name);
        value.and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    /// Starts an instance. It is not ready yet when this returns.
    ///
    /// # Errors
    /// The program is not built, or cannot be started.
    pub fn start(&self, lab: &Lab, app: &Application, name: &str) -> Result<Instance> {
        Ok(match self.system {
            System::Ours => Instance::Ours(ours::start(app, name, self, &[])?),
            System::Streams => Instance::Streams(lab.peer.start(app, name, self)?),
        })
    }
}

/// A running instance of one of the two systems.
#[derive(Debug)]
pub enum Instance {
    /// An instance of shared-state.
    Ours(Service),
    /// An instance of Kafka Streams.
    Streams(streams::Running),
}

impl Instance {
    /// Name of the instance.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Ours(service) => service.name(),
            Self::Streams(peer) => peer.name(),
        }
    }

    /// URL of the instance's API. Waits until the instance has logged its address.
    ///
    /// # Errors
    /// The instance does not log its address in time.
    pub async fn url(&self) -> Result<String> {
        match self {
            Self::Ours(service) => service.url().await,
            Self::Streams(peer) => peer.url().await,
        }
    }

    /// URL at which the state of an object can be read.
    ///
    /// # Errors
    /// Fails like [`Self::url`].
    pub async fn state_url(&self, object: &str) -> Result<String> {
        let object: String = form_urlencoded::byte_serialize(object.as_bytes()).collect();
        let path = match self {
            Self::Ours(_) => "v1/objects",
            Self::Streams(_) => "state",
        };
        Ok(format!("{}/{path}/{object}", self.url().await?))
    }

    /// CPU time and memory that the instance has used so far.
    ///
    /// # Errors
    /// The instance is not running.
    pub fn usage(&self) -> Result<Usage> {
        Usage::of(self.process_id()?)
    }

    /// Process id of the instance.
    ///
    /// # Errors
    /// The instance is not running.
    pub fn process_id(&self) -> Result<u32> {
        let pid = match self {
            Self::Ours(service) => service.pid(),
            Self::Streams(peer) => peer.pid(),
        };
        pid.with_context(|| format!("{} is not running", self.name()))
    }

    /// Does this instance process the object?
    ///
    /// # Errors
    /// The instance does not answer.
    pub async fn owns(&self, object: &str) -> Result<bool> {
        match self {
            Self::Ours(service) => {
                let cluster = service.api().await?.cluster().await?;
                Ok(cluster.owner_of(object) == Some(service.name()))
            }
            Self::Streams(_) => {
                let client = client(Duration::from_secs(5))?;
                Ok(read(&client, &self.state_url(object).await?)
                    .await?
                    .is_some())
            }
        }
    }

    /// URL of the health check that says whether the instance is ready.
    ///
    /// # Errors
    /// Fails like [`Self::url`].
    pub async fn ready_url(&self) -> Result<String> {
        let path = match self {
            Self::Ours(_) => "readyz",
            Self::Streams(_) => "ready",
        };
        Ok(format!("{}/{path}", self.url().await?))
    }

    /// Waits until the instance processes all partitions that it owns.
    ///
    /// # Errors
    /// The instance is not ready in time. The error contains the end of its log.
    pub async fn ready(&self) -> Result<()> {
        let url = self.ready_url().await?;
        let client = client(Duration::from_secs(5))?;
        let what = format!("{} is ready", self.name());
        e2e::eventually(&what, TIMEOUT, async || {
            let answer = client.get(&url).send().await?;
            ensure!(answer.status().is_success(), "{}", answer.status());
            Ok(())
        })
        .await
        .with_context(|| test_servers::process::tail(self.log()))
    }

    /// Number of records that the instance has processed since its start.
    ///
    /// # Errors
    /// The instance does not answer.
    pub async fn processed(&self) -> Result<u64> {
        match self {
            Self::Ours(service) => ours::processed(service).await,
            Self::Streams(peer) => Ok(peer.stats().await?.records),
        }
    }

    /// Number of changelog records that the instance's standbys lack.
    ///
    /// # Errors
    /// The instance does not process exactly `share` partitions, or is not the standby of as many.
    pub async fn standby_lag(&self, share: u32) -> Result<u64> {
        let lag = match self {
            Self::Ours(service) => ours::standby_lag(service, share as usize).await?,
            Self::Streams(peer) => {
                let tasks = peer.tasks().await?;
                ensure!(
                    tasks.active_tasks == share && tasks.standby_tasks == share,
                    "{tasks:?}"
                );
                tasks.lag
            }
        };
        Ok(lag.max(0).cast_unsigned())
    }

    /// Number of changelog records that the instance has read since its start, to restore its stores.
    ///
    /// # Errors
    /// The instance does not answer, or its log cannot be read.
    pub async fn restored(&self) -> Result<u64> {
        match self {
            Self::Ours(service) => ours::restored(service).await,
            Self::Streams(peer) => peer.restored(),
        }
    }

    /// Path of the instance's log file.
    #[must_use]
    pub fn log(&self) -> &Path {
        match self {
            Self::Ours(service) => service.log().path(),
            Self::Streams(peer) => peer.log(),
        }
    }

    /// Kills the instance with SIGKILL, and waits until it has ended.
    ///
    /// # Errors
    /// The instance is not running.
    pub async fn kill(&mut self) -> Result<()> {
        match self {
            Self::Ours(service) => service.kill().await,
            Self::Streams(peer) => peer.kill().await,
        }
    }

    /// Stops the instance with SIGTERM, and waits until it has ended.
    ///
    /// # Errors
    /// The instance is not running, does not end in time, or reports an error.
    pub async fn terminate(&mut self) -> Result<()> {
        match self {
            Self::Ours(service) => match service.terminate().await? {
                0 => Ok(()),
                code => bail!("exit code {code}"),
            },
            Self::Streams(peer) => peer.terminate().await,
        }
    }

    /// Suspends the instance with SIGSTOP.
    ///
    /// # Errors
    /// The instance is not running.
    pub fn pause(&mut self) -> Result<()> {
        match self {
            Self::Ours(service) => service.pause(),
            Self::Streams(peer) => peer.pause(),
        }
    }

    /// Resumes a suspended instance with SIGCONT.
    ///
    /// # Errors
    /// The instance is not running.
    pub fn resume(&mut self) -> Result<()> {
        match self {
            Self::Ours(service) => service.resume(),
            Self::Streams(peer) => peer.resume(),
        }
    }

    /// Starts the instance again with the same state folder. If it is still running, it is killed first.
    ///
    /// # Errors
    /// The program cannot be started.
    pub async fn restart(&mut self) -> Result<()> {
        match self {
            Self::Ours(service) => service.restart().await,
            Self::Streams(peer) => peer.restart().await,
        }
    }
}

/// Creates an HTTP client. `timeout` applies to each request.
///
/// # Errors
/// The client cannot be created.
pub fn client(timeout: Duration) -> Result<reqwest::Client> {
    let client = e2e::api::client_builder()
        .tcp_nodelay(true)
        .connect_timeout(Duration::from_secs(1))
        .timeout(timeout);
    client.build().context("an HTTP client")
}

/// Reads the state of an object at this URL. Returns `None` if the instance does not have it.
///
/// # Errors
/// The instance does not answer, or answers with an unexpected status.
pub async fn read(client: &reqwest::Client, url: &str) -> Result<Option<ObjectState>> {
    let answer = client.get(url).send().await?;
    match answer.status() {
        StatusCode::OK => Ok(Some(answer.json().await?)),
        StatusCode::NOT_FOUND | StatusCode::SERVICE_UNAVAILABLE => Ok(None),
        status => bail!("{url} answered {status}"),
    }
}
