//! What an operator runs: a broker, a registry, two instances behind a load balancer, and a notifier.

use std::{fs, path::PathBuf, time::Duration};

use ::faults::WallClock;
use anyhow::{Result, ensure};
use e2e::{Application, Service, until};
use sha2::{Digest as _, Sha256};
use test_servers::{Kafka, KafkaOptions, port::Port};
use tokio::{net::TcpListener, task::JoinSet};

use super::{
    ChainScenario,
    agents::{AgentPair, PAIRS},
    balancer,
    receivers::Receivers,
};

pub(super) const PARTITIONS: u32 = 2;
/// Indexes in [`Installation::programs`].
pub(super) const INSTANCES: [usize; 2] = [0, 1];
pub(super) const NOTIFIER: usize = 2;
/// The login of the person on call.
pub(super) const OPERATOR: &str = "on-call";
const INSTANCE_NAMES: [&str; 2] = ["a", "b"];
const BACKUP: &str = "backup.jsonl";

pub(super) fn token(login: &str) -> String {
    format!("{login}-0123456789abcdef")
}

/// The settings of the instances that change during a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct InstanceSettings {
    /// Each may be silent for `--outage-after`.
    pub(super) expected_agents: Vec<String>,
    /// The address of a proxy through which the instances reach Kafka. `--stuck-after` is then as short as `--outage-after`.
    pub(super) proxy: Option<String>,
}

pub(super) struct Installation {
    pub(super) programs: Vec<Service>,
    pub(super) kafka: Kafka,
    /// The start of a real one takes more CPU time than a round.
    pub(super) registry: e2e::MockRegistry,
    /// The clocks of the instances.
    pub(super) clocks: [WallClock; 2],
    pub(super) broker_clock: WallClock,
    pub(super) client: reqwest::Client,
    /// The URL of the load balancer.
    pub(super) url: String,
    pub(super) app: Application,
    pub(super) scenario: ChainScenario,
    /// They apply from the next [`Self::start_instance`] on.
    pub(super) settings: InstanceSettings,
    /// Each program keeps its port when it is restarted.
    ports: [Port; 3],
    /// The folder with the programs; empty for those of this build.
    binaries: PathBuf,
    outage_after: Duration,
    _clock_files: tempfile::TempDir,
}

impl Installation {
    /// Starts all but the notifier, and waits until the instances are ready.
    pub(super) async fn start(
        binaries: PathBuf,
        scenario: ChainScenario,
        outage_after: Duration,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self> {
        let clock_files = tempfile::tempdir()?;
        let clock = |name| WallClock::at(&clock_files.path().join(name));
        let broker_clock = clock("broker")?;
        // A broker on a busy machine must not fence itself, and nothing here waits for retention.
        let properties = [
            ("broker.session.timeout.ms", "9000"),
            ("broker.heartbeat.interval.ms", "2000"),
            ("log.retention.check.interval.ms", "300000"),
            ("log.cleaner.backoff.ms", "15000"),
        ];
        let options = KafkaOptions {
            properties: properties
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..KafkaOptions::default()
        };
        let kafka = Kafka::start_in(options, broker_clock.environment()).await?;
        let registry = e2e::MockRegistry::start(1).await?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        // With a connection for each request, both instances get reports.
        let client = e2e::api::client_builder().pool_max_idle_per_host(0);
        let mut installation = Self {
            programs: Vec::new(),
            app: Application::at("chain", kafka.bootstrap(), registry.url())?,
            scenario,
            settings: InstanceSettings::default(),
            kafka,
            registry,
            clocks: [clock("a")?, clock("b")?],
            broker_clock,
            client: client.timeout(Duration::from_secs(15)).build()?,
            url: format!("http://{}", listener.local_addr()?),
            ports: [Port::reserve()?, Port::reserve()?, Port::reserve()?],
            binaries,
            outage_after,
            _clock_files: clock_files,
        };
        let addresses = INSTANCES.map(|index| installation.address(index));
        tasks.spawn(balancer::run(
            listener,
            installation.client.clone(),
            addresses,
        ));
        installation.write_access_file()?;
        for index in INSTANCES {
            let instance = installation.start_instance(index)?;
            installation.programs.push(instance);
            installation.first_ready(index).await?;
        }
        Ok(installation)
    }

    fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index].number())
    }

    fn write_access_file(&self) -> Result<()> {
        let agents = PAIRS
            .into_iter()
            .filter(|pair| pair.uses_http)
            .flat_map(AgentPair::agents);
        let mut text = "[instances]\ntoken_file = 'instances.token'\n".to_owned();
        for (name, role) in agents
            .map(|name| (name, "report"))
            .chain([(OPERATOR.to_owned(), "operate")])
        {
            let hash: String = Sha256::digest(token(&name))
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            text +=
                &format!("[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{role}']\n");
            if role == "report" {
                text += &format!("agents = ['{name}*']\n");
            }
        }
        fs::write(
            self.app.folder().join("instances.token"),
            token("instances"),
        )?;
        Ok(fs::write(self.app.folder().join("access.toml"), text)?)
    }

    pub(super) fn start_instance(&self, index: usize) -> Result<Service> {
        let flags = [
            ("access-file", "access.toml"),
            ("listen", &self.address(index)),
            (
                "notifier-url",
                &format!("http://{}", self.address(NOTIFIER)),
            ),
            ("partitions", &PARTITIONS.to_string()),
            ("incident-ends-after", &millis(self.outage_after / 2)),
        ];
        let mut flags = [&flags, self.scenario.selection(), self.scenario.rules()].concat();
        let outage_after = millis(self.outage_after);
        let expected: Vec<_> = (self.settings.expected_agents.iter())
            .map(|agent_id| format!("{agent_id}={outage_after}"))
            .collect();
        flags.extend(expected.iter().map(|one| ("expect-agent", one.as_str())));
        if let Some(proxy) = &self.settings.proxy {
            flags.push(("bootstrap-servers", proxy));
            flags.push(("stuck-after", &outage_after));
        }
        self.app.start(
            &self.binaries.join("state-service").to_string_lossy(),
            INSTANCE_NAMES[index],
            &flags,
            &self.clocks[index].environment(),
        )
    }

    pub(super) async fn export(&self) -> Result<()> {
        self.command(&["export", BACKUP], &[]).await
    }

    /// Runs the import without `--replace`. It prints its plan, and refuses to go on.
    pub(super) async fn plan_import(&self) -> Result<()> {
        let planned = self.command(&["import", BACKUP], self.scenario.rules());
        match planned.await {
            Err(error) if error.to_string().contains("--replace") => Ok(()),
            other => other,
        }
    }

    /// Dropping the future kills the command.
    pub(super) async fn import(&self) -> Result<()> {
        self.command(&["import", BACKUP, "--replace"], self.scenario.rules())
            .await
    }

    /// Restores the backup, and skips the reports since then.
    pub(super) async fn go_back(&self) -> Result<()> {
        let words = ["import", BACKUP, "--replace", "--skip-reports"];
        self.command(&words, self.scenario.rules()).await
    }

    pub(super) async fn reset(&self) -> Result<()> {
        self.command(&["reset", "--execute", "--accept-loss"], &[])
            .await
    }

    async fn command(&self, words: &[&str], flags: &[(&str, &str)]) -> Result<()> {
        let flags: Vec<_> = (self.scenario.selection().iter().chain(flags))
            .map(|(name, value)| format!("--{name}={value}"))
            .collect();
        let mut arguments = words.to_vec();
        arguments.extend(flags.iter().map(String::as_str));
        let program = self.binaries.join("state-service");
        let (code, output) = (self.app)
            .command(&program.to_string_lossy(), &arguments)
            .await?;
        ensure!(code == Some(0), "{} has failed: {output}", words[0]);
        Ok(())
    }

    pub(super) async fn start_notifier(&mut self, receivers: &Receivers) -> Result<()> {
        let routes = receivers.routes() + &receivers.pager_route();
        let notifier = self.notifier("notifier", &self.address(NOTIFIER), &routes, receivers)?;
        self.programs.push(notifier);
        self.first_ready(NOTIFIER).await
    }

    /// Starts a second notifier, whose routes lack the pager.
    pub(super) fn start_standby(&self, receivers: &Receivers) -> Result<Service> {
        self.notifier("standby", "127.0.0.1:0", &receivers.routes(), receivers)
    }

    fn notifier(
        &self,
        name: &str,
        address: &str,
        routes: &str,
        receivers: &Receivers,
    ) -> Result<Service> {
        let flags = [
            ("access-file", "access.toml"),
            ("listen", address),
            ("service-url", &self.url),
            ("outage-after", &millis(self.outage_after)),
            ("heartbeat-url", &format!("{}/heartbeat", receivers.url)),
            ("heartbeat-interval", &millis(self.outage_after / 10)),
            ("retry-pause-max", &millis(self.outage_after / 6)),
            ("group-wait", "1s"),
            ("group-interval", "1s"),
            ("keep-firing-for", ""),
        ];
        let program = self.binaries.join("notifier");
        self.app.start_notifier(
            &program.to_string_lossy(),
            name,
            &receivers.smtp_url,
            routes,
            &flags,
        )
    }

    async fn first_ready(&self, index: usize) -> Result<()> {
        let look = async || Ok(self.is_ready(index).await);
        let ready = until("a program is ready", Duration::from_mins(2), look, |is| *is).await;
        ready
            .map(drop)
            .map_err(|error| error.context(self.programs[index].end_of_log()))
    }

    pub(super) async fn is_ready(&self, index: usize) -> bool {
        balancer::is_ready(&self.client, &self.address(index)).await
    }

    /// Has the program ended by itself?
    pub(super) fn has_exited(&mut self, index: usize) -> bool {
        matches!(self.programs[index].ended(), Ok(Some(_)))
    }

    /// The folder with the broker's partitions.
    pub(super) fn broker_data(&self) -> PathBuf {
        self.kafka.folder().join("broker-1/data")
    }
}

fn millis(time: Duration) -> String {
    format!("{}ms", time.as_millis())
}
