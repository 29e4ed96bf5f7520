//! Starts Apicurio Registry, which has the same REST API as Confluent's schema registry. By default, it keeps the
//! schemas in memory.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::sync::Mutex;

use crate::files::Files;
use crate::port::Port;
use crate::process::{Home, Process, Program, Signal};

/// Time limit for the start of the registry. On an idle machine with two slow cores, it takes about 8 s.
const START_PATIENCE: Duration = Duration::from_mins(2);
const STOP_PATIENCE: Duration = Duration::from_secs(10);
const JVM: [&str; 4] = [
    "-Xms64m",
    "-Xmx384m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
];

/// A running schema registry. Its schemas are in memory, so they are lost when it stops. Dropping this value kills it.
#[derive(Debug)]
pub struct Registry {
    url: String,
    program: Program,
    process: Mutex<Option<Process>>,
    client: reqwest::Client,
    home: Home,
    _ports: [Port; 2],
}

impl Registry {
    /// Downloads missing files, and starts the registry. Returns when it answers.
    ///
    /// # Errors
    /// A download fails, or the registry does not start. In the latter case, the message contains the end of its log.
    pub async fn start() -> Result<Self> {
        Self::start_with(Vec::new()).await
    }

    /// Like [`Self::start`], with these environment variables. They can select a storage that survives a restart.
    ///
    /// # Errors
    /// Fails like [`Self::start`].
    pub async fn start_with(environment: Vec<(String, String)>) -> Result<Self> {
        let files = Files::fetch().await?;
        let home = Home::new(None, "test-servers-registry-")?;
        let ports = [Port::reserve()?, Port::reserve()?];
        let folder = home.path().to_owned();
        let program = Program {
            name: "schema registry".to_owned(),
            executable: files.java,
            arguments: arguments(&files.registry, &folder, &ports),
            environment,
            log: folder.join("registry.log"),
            leftover: home.leftover(),
            folder,
        };
        let url = format!("http://127.0.0.1:{}/apis/ccompat/v7", ports[0].number());
        let client = reqwest::Client::builder().no_proxy().build()?;
        let mut registry = Self {
            url,
            program,
            process: Mutex::new(None),
            client,
            home,
            _ports: ports,
        };
        if let Err(error) = registry.restart().await {
            registry.home.keep();
            return Err(error);
        }
        Ok(registry)
    }

    /// The URL of the registry for clients, without a slash at the end.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Stops the registry with SIGTERM. Its schemas are lost.
    ///
    /// # Errors
    /// The signal cannot be sent, or the registry is still running after SIGKILL.
    pub async fn stop(&self) -> Result<()> {
        match self.process.lock().await.take() {
            Some(process) => process.stop(STOP_PATIENCE).await,
            None => Ok(()),
        }
    }

    /// Starts a stopped registry again on the same port, **without its schemas**. Returns when it answers.
    ///
    /// # Errors
    /// The registry is already running, or does not start.
    pub async fn restart(&self) -> Result<()> {
        let mut process = self.process.lock().await;
        ensure!(process.is_none(), "the schema registry is running already");
        let process = process.insert(Process::start(self.program.clone())?);
        process.until_ready(START_PATIENCE, || self.answers()).await
    }

    async fn answers(&self) -> Result<()> {
        let answer = self
            .client
            .get(format!("{}/subjects", self.url))
            .send()
            .await?;
        ensure!(
            answer.status().is_success(),
            "it answered {}",
            answer.status()
        );
        Ok(())
    }

    /// Suspends the registry with SIGSTOP. It still accepts connections, but does not answer. Its schemas are kept.
    ///
    /// # Errors
    /// The registry is not running.
    pub async fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP).await
    }

    /// Resumes a suspended registry with SIGCONT.
    ///
    /// # Errors
    /// The registry is not running.
    pub async fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT).await
    }

    async fn signal(&self, signal: Signal) -> Result<()> {
        let mut process = self.process.lock().await;
        process
            .as_mut()
            .context("the schema registry is not running")?
            .signal(signal)
    }
}

fn arguments(application: &Path, folder: &Path, ports: &[Port; 2]) -> Vec<String> {
    let settings = [
        "-Dquarkus.http.host=127.0.0.1".to_owned(),
        format!("-Dquarkus.http.port={}", ports[0].number()),
        "-Dquarkus.management.host=127.0.0.1".to_owned(),
        format!("-Dquarkus.management.port={}", ports[1].number()),
        // The registry unpacks files into the temporary folder. Use its own folder, which is removed at the end.
        format!("-Djava.io.tmpdir={}", folder.display()),
        "-jar".to_owned(),
        application.join("quarkus-run.jar").display().to_string(),
    ];
    JVM.map(str::to_owned).into_iter().chain(settings).collect()
}

#[cfg(test)]
mod tests;
