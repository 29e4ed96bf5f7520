//! Starts Apache Kafka in KRaft mode. Each broker is also a controller, so a cluster of three brokers still works when
//! one of them is down.

mod mirror;
mod probe;
mod settings;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::sync::Mutex;

use crate::files::Files;
use crate::port::Port;
use crate::process::{Home, Process, Program, Signal};

/// Time limit for the start of a broker. On an idle machine, it takes about 3 s.
const START_PATIENCE: Duration = Duration::from_secs(90);

/// Time limit for the orderly shutdown of a broker. After that, it is killed.
const STOP_PATIENCE: Duration = Duration::from_secs(30);

/// JVM options with which a broker starts quickly and takes little memory. [`KafkaOptions::jvm`] replaces them.
const JVM: [&str; 4] = [
    "-Xms128m",
    "-Xmx512m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
];

/// Options for starting [`Kafka`]. By default, it has one broker, and its data are in a temporary folder.
#[derive(Clone, Debug)]
pub struct KafkaOptions {
    /// Number of brokers. With three or more, each topic has three replicas by default, of which two must be in sync to
    /// accept records.
    pub brokers: usize,
    /// Further settings for `server.properties`. They replace the defaults of this crate.
    pub properties: Vec<(String, String)>,
    /// JVM options of the brokers. The defaults make a broker start quickly, with 512 MB and without the optimising
    /// compiler. Replace them for benchmarks.
    pub jvm: Option<Vec<String>>,
    /// An empty folder for data and logs, which are then kept. By default, they are in a temporary folder that is
    /// removed at the end.
    pub folder: Option<PathBuf>,
}

impl Default for KafkaOptions {
    fn default() -> Self {
        Self {
            brokers: 1,
            properties: Vec::new(),
            jvm: None,
            folder: None,
        }
    }
}

/// A running Kafka cluster. Dropping it kills the brokers. Their data are removed if the folder is temporary.
#[derive(Debug)]
pub struct Kafka {
    bootstrap: String,
    brokers: Vec<Broker>,
    files: Files,
    home: Home,
}

#[derive(Debug)]
struct Broker {
    address: String,
    program: Program,
    process: Mutex<Option<Process>>,
    _ports: [Port; 2],
}

impl Kafka {
    /// Downloads missing files, and starts the brokers. Returns when each broker answers and knows all others.
    ///
    /// # Errors
    /// A download fails, or a broker does not start. In the latter case, the message contains the end of the broker's
    /// log, and the temporary folder is kept, so that you can look for the cause.
    pub async fn start(options: KafkaOptions) -> Result<Self> {
        Self::start_in(options, Vec::new()).await
    }

    /// Like [`Self::start`], with further environment variables for the brokers.
    ///
    /// # Errors
    /// Fails like [`Self::start`].
    pub async fn start_in(
        options: KafkaOptions,
        environment: Vec<(String, String)>,
    ) -> Result<Self> {
        ensure!(options.brokers > 0, "a Kafka needs at least one broker");
        let files = Files::fetch().await?;
        let home = Home::new(options.folder.clone(), "test-servers-kafka-")?;
        let mut brokers = settings::layout(&options, &home, &files)?;
        for broker in &mut brokers {
            broker.program.environment.clone_from(&environment);
        }
        let bootstrap = brokers
            .iter()
            .map(|broker| broker.address.as_str())
            .collect::<Vec<_>>()
            .join(",");
        let mut kafka = Self {
            bootstrap,
            brokers,
            files,
            home,
        };
        if let Err(error) = kafka.start_all().await {
            kafka.home.keep();
            return Err(error);
        }
        Ok(kafka)
    }

    async fn start_all(&self) -> Result<()> {
        // 16 bytes in Base64. With the id of an earlier cluster, an instance would conclude that Kafka has lost its topics.
        let mut random = [0; 8];
        openssl::rand::rand_bytes(&mut random)?;
        let id = format!("test-{:016x}A", u64::from_be_bytes(random));
        let formats = self
            .brokers
            .iter()
            .map(|broker| self.format(broker, &id))
            .collect::<Result<Vec<_>>>()?;
        for format in formats {
            let output = format.wait_with_output().await?;
            let said = String::from_utf8_lossy(&output.stderr);
            ensure!(
                output.status.success(),
                "cannot format a broker's storage ({}): {said}",
                output.status
            );
        }
        // Start all brokers before waiting for the first, because a cluster works only if more than half of them run.
        for broker in &self.brokers {
            *broker.process.lock().await = Some(Process::start(broker.program.clone())?);
        }
        for broker in &self.brokers {
            self.wait_until_ready(broker, self.brokers.len()).await?;
        }
        Ok(())
    }

    /// Starts to format the storage of a broker. Dropping the returned process kills it.
    fn format(&self, broker: &Broker, id: &str) -> Result<tokio::process::Child> {
        tokio::process::Command::from(self.tool("kafka.tools.StorageTool"))
            .args([
                "format",
                "--cluster-id",
                id,
                "--config",
                "server.properties",
            ])
            .current_dir(&broker.program.folder)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot run Kafka's storage tool")
    }

    /// Waits until the broker answers and knows at least `seen` brokers, including itself.
    async fn wait_until_ready(&self, broker: &Broker, seen: usize) -> Result<()> {
        let mut process = broker.process.lock().await;
        let process = process
            .as_mut()
            .with_context(|| format!("{} is not running", broker.program.name))?;
        process
            .until_ready(START_PATIENCE, || probe::ready(&broker.address, seen))
            .await
    }

    /// The addresses of all brokers, separated by commas. Clients need them as `bootstrap.servers`.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// Number of brokers in the cluster, including stopped ones.
    pub fn brokers(&self) -> usize {
        self.brokers.len()
    }

    /// Address of the broker with this index. The first broker has index 0 and node id 1.
    ///
    /// # Panics
    /// If there is no broker with this index. This also applies to the other methods with an index.
    pub fn address(&self, index: usize) -> &str {
        &self.brokers[index].address
    }

    /// The folder with the data, settings and logs of all brokers.
    pub fn folder(&self) -> &std::path::Path {
        self.home.path()
    }

    /// Process id of the broker with this index; `None` if it is not running.
    pub async fn pid(&self, index: usize) -> Option<u32> {
        self.brokers[index]
            .process
            .lock()
            .await
            .as_ref()
            .map(Process::pid)
    }

    /// Stops a broker with SIGTERM. The broker first hands over the partitions that it leads. Does nothing if the
    /// broker is not running.
    ///
    /// # Errors
    /// The signal cannot be sent, or the broker is still running after SIGKILL.
    pub async fn stop_broker(&self, index: usize) -> Result<()> {
        match self.brokers[index].process.lock().await.take() {
            Some(process) => process.stop(STOP_PATIENCE).await,
            None => Ok(()),
        }
    }

    /// Kills a broker with SIGKILL. Does nothing if the broker is not running.
    ///
    /// # Errors
    /// The signal cannot be sent, or the broker is still running afterwards.
    pub async fn kill_broker(&self, index: usize) -> Result<()> {
        match self.brokers[index].process.lock().await.take() {
            Some(process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Starts a stopped broker again, with its former ports and data. Returns when it answers and belongs to the
    /// cluster again. After a kill, that takes at least 4 s, because the controller waits until the broker's old
    /// session has expired.
    ///
    /// # Errors
    /// The broker is already running, or does not start.
    pub async fn start_broker(&self, index: usize) -> Result<()> {
        let broker = &self.brokers[index];
        {
            let mut process = broker.process.lock().await;
            ensure!(
                process.is_none(),
                "{} is running already",
                broker.program.name
            );
            *process = Some(Process::start(broker.program.clone())?);
        }
        self.wait_until_ready(broker, 1).await
    }

    /// Suspends a broker with SIGSTOP. Its connections stay open, but it does not answer.
    ///
    /// # Errors
    /// The broker is not running.
    pub async fn pause_broker(&self, index: usize) -> Result<()> {
        self.signal(index, Signal::STOP).await
    }

    /// Resumes a suspended broker with SIGCONT.
    ///
    /// # Errors
    /// The broker is not running.
    pub async fn resume_broker(&self, index: usize) -> Result<()> {
        self.signal(index, Signal::CONT).await
    }

    async fn signal(&self, index: usize, signal: Signal) -> Result<()> {
        let broker = &self.brokers[index];
        let mut process = broker.process.lock().await;
        process
            .as_mut()
            .with_context(|| format!("{} is not running", broker.program.name))?
            .signal(signal)
    }

    /// Creates a command that runs one of Kafka's command-line tools. `class` is the tool's Java class, such as
    /// `org.apache.kafka.tools.TopicCommand`. The caller adds the arguments, including `--bootstrap-server`, and runs
    /// the command.
    pub fn tool(&self, class: &str) -> Command {
        let mut command = Command::new(&self.files.java);
        let log = format!(
            "-Dlog4j2.configurationFile={}",
            self.home.path().join(settings::TOOL_LOG_FILE).display()
        );
        command
            .args(JVM)
            .arg(log)
            .args(["-cp", &self.files.class_path, class]);
        command
    }

    /// Ends all brokers. If their data are kept, they are stopped with SIGTERM, so that the data are complete.
    /// Otherwise, they are killed, which is faster.
    ///
    /// # Errors
    /// A broker cannot be stopped.
    pub async fn stop(self) -> Result<()> {
        let kept = self.home.leftover().is_none();
        let mut stopping = tokio::task::JoinSet::new();
        for broker in &self.brokers {
            let Some(process) = broker.process.lock().await.take() else {
                continue;
            };
            // Stop all brokers at the same time. If they were stopped one after the other, the last ones could not hand
            // over their partitions.
            stopping.spawn(async move {
                if kept {
                    process.stop(STOP_PATIENCE).await
                } else {
                    process.kill().await
                }
            });
        }
        stopping.join_all().await.into_iter().collect()
    }
}
