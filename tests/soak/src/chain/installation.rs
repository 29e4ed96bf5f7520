//! What an operator runs: a broker, a registry, two instances behind a load balancer, and a notifier.

use std::{fs, path::PathBuf, time::Duration};

use ::faults::WallClock;
use anyhow::Result;
use e2e::{Application, Service, until};
use sha2::{Digest as _, Sha256};
use test_servers::{Kafka, KafkaOptions, port::Port};
use tokio::{net::TcpListener, task::JoinSet};

use super::{
    agents::{AgentPair, PAIRS},
    balancer,
    receivers::Receivers,
};

pub(super) const PARTITIONS: u32 = 2;
/// Indexes in [`Installation::programs`].
pub(super) const INSTANCES: [usize; 2] = [0, 1];
pub(super) const NOTIFIER: usize = 2;
/// The login of the person on call.
pub(super) const READER: &str = "on-call";

pub(super) fn token(login: &str) -> String {
    format!("{login}-0123456789abcdef")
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
        for name in ["a", "b"] {
            installation.start_instance(name).await?;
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
            .chain([(READER.to_owned(), "read")])
        {
            let hash: String = Sha256::digest(token(&name))
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            text +=
                &format!("[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{role}']\n");
        }
        fs::write(
            self.app.folder().join("instances.token"),
            token("instances"),
        )?;
        Ok(fs::write(self.app.folder().join("access.toml"), text)?)
    }

    async fn start_instance(&mut self, name: &str) -> Result<()> {
        let index = self.programs.len();
        let flags = [
            ("access-file", "access.toml"),
            ("listen", &self.address(index)),
            (
                "notifier-url",
                &format!("http://{}", self.address(NOTIFIER)),
            ),
            ("partitions", &PARTITIONS.to_string()),
            ("incident-ends-after", &millis(self.outage_after / 2)),
            // These are the rules of site-down, which suit agents that report only changes.
            ("freshness", "24h"),
            ("quorum", "1"),
            ("votes-for", "UNDER_ATTACK=2"),
        ];
        let program = self.binaries.join("state-service");
        let environment = self.clocks[index].environment();
        self.programs.push(self.app.start(
            &program.to_string_lossy(),
            name,
            &flags,
            &environment,
        )?);
        self.first_ready(index).await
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
