//! Starts and stops the Kafka Streams application with which shared-state is compared. Its source is in
//! `tests/bench/kafka-streams`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use e2e::Application;
use serde::{Deserialize, Serialize};
use test_servers::Files;
use test_servers::process::{Process, Program, Signal, tail};

use super::{TIMEOUT, Variant, client};

/// Version of Kafka Streams. It must be the same as in the application's `pom.xml`.
pub const VERSION: &str = "4.4.0";

/// Default JVM options for Kafka Streams. `kafka-streams/README.md` explains them.
pub const JVM: [&str; 3] = ["-Xms256m", "-Xmx2g", "-XX:+UseParallelGC"];

/// Where the peer is.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Folder with the peer's jars
    #[arg(long, global = true, value_name = "DIR", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/kafka-streams/target/peer"), hide_default_value = true)]
    pub peer: PathBuf,
}

/// The installed Kafka Streams application, which can start instances.
#[derive(Clone, Debug)]
pub struct Peer {
    files: Files,
    jars: PathBuf,
}

/// What an instance reports about its work.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Stats {
    /// State of the Kafka Streams client, such as `RUNNING`.
    pub state: String,
    /// Number of records that the instance has read from the topics of sensors.
    pub source_records: u64,
    /// Number of records that the instance has processed.
    pub records: u64,
    /// Number of reports that changed nothing, because the same or a newer one of the agent was known.
    pub ignored: u64,
    /// Number of records that are not valid reports.
    pub rejected: u64,
    /// Number of states that the instance has published.
    pub transitions: u64,
}

/// What an instance reports about its tasks. It can report this only while it reaches the broker.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Tasks {
    /// Number of partitions that the instance processes.
    #[serde(default)]
    pub active_tasks: u32,
    /// Number of partitions of which the instance keeps a copy, including those that will move to it (warm-up
    /// replicas).
    #[serde(default)]
    pub standby_tasks: u32,
    /// Number of changelog records that are missing in the stores of the instance.
    #[serde(default)]
    pub lag: i64,
}

impl Peer {
    /// Finds a Java runtime. The jars of the application are needed only when an instance is started.
    ///
    /// # Errors
    /// No Java runtime can be found or downloaded.
    pub async fn find(args: &Args) -> Result<Self> {
        Ok(Self {
            files: Files::fetch().await?,
            jars: std::path::absolute(&args.peer)?,
        })
    }

    /// The files of the servers. Kafka Streams runs with the same Java.
    #[must_use]
    pub fn files(&self) -> &Files {
        &self.files
    }

    pub(super) fn start(
        &self,
        app: &Application,
        name: &str,
        variant: &Variant,
    ) -> Result<Running> {
        ensure!(
            self.jars.join("kafka-streams-peer-0.1.0.jar").is_file(),
            "the peer is not built ({} is missing): mvn -q package in tests/bench/kafka-streams",
            self.jars.display()
        );
        let state = app.folder().join(format!("{name}.state"));
        let mut settings = vec![
            format!("application.id={}", app.id()),
            format!("bootstrap.servers={}", app.bootstrap()),
            format!("schema.registry.url={}", app.registry_url()),
            format!("state.dir={}", state.display()),
        ];
        let own = variant.settings.iter();
        settings.extend(own.map(|(name, value)| format!("{name}={value}")));
        let jvm = variant.jvm.clone();
        let jvm = jvm.unwrap_or_else(|| JVM.map(str::to_owned).to_vec());
        let classes = format!("{}/*", self.jars.display());
        let fixed = [
            // Java unpacks RocksDB's library into its temporary folder. Use the application's folder, which is removed
            // at the end.
            format!("-Djava.io.tmpdir={}", app.folder().display()),
            "--enable-native-access=ALL-UNNAMED".to_owned(),
            "-cp".to_owned(),
            classes,
            "sharedstate.peer.Main".to_owned(),
        ];
        let program = Program {
            name: format!("Kafka Streams {name}"),
            executable: self.files.java.clone(),
            arguments: jvm.into_iter().chain(fixed).chain(settings).collect(),
            folder: app.folder().to_owned(),
            log: app.folder().join(format!("{name}.log")),
            environment: Vec::new(),
            leftover: Some(app.folder().to_owned()),
        };
        Running::start(name, program)
    }
}

/// An instance of Kafka Streams. It can be stopped and started again. Dropping this value kills the process.
#[derive(Debug)]
pub struct Running {
    name: String,
    program: Program,
    process: Option<Process>,
    /// Size of the log file in bytes when the process was last started. Everything after that belongs to the current
    /// process.
    latest: usize,
    /// The client keeps its connections open, because the instance gets many requests.
    client: reqwest::Client,
    url: OnceLock<String>,
}

impl Running {
    fn start(name: &str, program: Program) -> Result<Self> {
        let before = fs::read(&program.log).map_or(0, |log| log.len());
        Ok(Self {
            name: name.to_owned(),
            process: Some(Process::start(program.clone())?),
            program,
            latest: before,
            client: client(Duration::from_secs(5))?,
            url: OnceLock::new(),
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn log(&self) -> &Path {
        &self.program.log
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    pub(super) async fn url(&self) -> Result<String> {
        if let Some(url) = self.url.get() {
            return Ok(url.clone());
        }
        let url = self.told_url().await?;
        Ok(self.url.get_or_init(|| url).clone())
    }

    async fn told_url(&self) -> Result<String> {
        let what = format!("{} says where it listens", self.name);
        e2e::eventually(&what, TIMEOUT, async || {
            let log = fs::read(self.log())?;
            let log = String::from_utf8_lossy(log.get(self.latest..).unwrap_or_default());
            let after = log.split("listening address=").nth(1);
            // Wait for the end of the line: before that, the address can be incomplete.
            let address = after.and_then(|rest| rest.split_once('\n'));
            let address = address.with_context(|| tail(self.log()))?.0;
            Ok(format!("http://{}", address.trim()))
        })
        .await
    }

    /// Asks the instance about its work.
    ///
    /// # Errors
    /// The instance does not answer.
    pub async fn stats(&self) -> Result<Stats> {
        self.ask("stats").await
    }

    /// Returns how many partitions the instance processes and copies, and how far its stores are behind.
    ///
    /// # Errors
    /// The instance does not answer.
    pub async fn tasks(&self) -> Result<Tasks> {
        self.ask("tasks").await
    }

    async fn ask<T: serde::de::DeserializeOwned>(&self, what: &str) -> Result<T> {
        let url = format!("{}/{what}", self.url().await?);
        let answer = self.client.get(url).send().await?;
        Ok(answer.error_for_status()?.json().await?)
    }

    /// Number of changelog records that were restored since the last start. Kafka Streams logs it for each store.
    pub(super) fn restored(&self) -> Result<u64> {
        let log = fs::read(self.log())?;
        let log = String::from_utf8_lossy(log.get(self.latest..).unwrap_or_default());
        Ok(log.lines().filter_map(restored).sum())
    }

    pub(super) async fn kill(&mut self) -> Result<()> {
        self.taken()?.kill().await
    }

    pub(super) async fn terminate(&mut self) -> Result<()> {
        let mut process = self.taken()?;
        process.signal(Signal::TERM)?;
        // A JVM that is ended by SIGTERM exits with code 143, even if it has ended in an orderly way.
        match process.wait(TIMEOUT).await? {
            Some(status) if matches!(status.code(), Some(0 | 143)) => Ok(()),
            Some(status) => bail!("{} ended with {status}:\n{}", self.name, tail(self.log())),
            None => bail!(
                "{} still runs after SIGTERM:\n{}",
                self.name,
                tail(self.log())
            ),
        }
    }

    pub(super) fn pause(&mut self) -> Result<()> {
        self.running()?.signal(Signal::STOP)
    }

    pub(super) fn resume(&mut self) -> Result<()> {
        self.running()?.signal(Signal::CONT)
    }

    pub(super) async fn restart(&mut self) -> Result<()> {
        if let Some(process) = self.process.take() {
            process.kill().await?;
        }
        *self = Self::start(&self.name, self.program.clone())?;
        Ok(())
    }

    fn running(&mut self) -> Result<&mut Process> {
        let why = format!("{} is not running", self.name);
        self.process.as_mut().context(why)
    }

    fn taken(&mut self) -> Result<Process> {
        let why = format!("{} is not running", self.name);
        self.process.take().context(why)
    }
}

/// Returns N from a log line such as `Finished restoring changelog NAME to store NAME with a total number of N
/// records`.
fn restored(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("Finished restoring changelog ")?;
    let (_, rest) = rest.split_once("with a total number of ")?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_tells_what_was_restored() {
        let line = "2026-01-01T00:00:00.000Z INFO StoreChangelogReader - stream-thread [x] Finished restoring \
                    changelog a-objects-changelog-0 to store objects with a total number of 1234 records";
        assert_eq!(restored(line), Some(1234));
        assert_eq!(restored("state=RUNNING before=REBALANCING"), None);
    }

    #[test]
    fn the_version_is_that_of_the_build() {
        let pom = include_str!("../../kafka-streams/pom.xml");
        assert!(pom.contains(&format!("<kafka.version>{VERSION}<")));
    }
}
