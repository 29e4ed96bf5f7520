//! An application under test: its id, its servers, its folder, and the programs that belong to it.

use std::path::{Path, PathBuf};
use std::{env, fs, thread};

use anyhow::{Context as _, Result};
use common::kafka::topics::TopicNames;
use parking_lot::Mutex;
use tempfile::TempDir;
use test_servers::Servers;
use test_servers::process::tail;
use tokio::task::JoinSet;
use uuid::Uuid;

use crate::flags::{Pairs, command_line};
use crate::service::{Agents, Plan, Service};
use crate::topics::Topics;

/// An application with a unique id. So the tests can share the same servers.
///
/// Dropping it removes its folder with all state and logs. The folder is kept after a call of [`keep`](Self::keep), if
/// the environment variable `KEEP` is 1, or if the test panics. After a panic, the end of each log is printed too.
#[derive(Debug)]
pub struct Application {
    id: String,
    bootstrap: String,
    registry_url: String,
    folder: TempDir,
    /// The servers of [`Self::stub_service`].
    stubs: Mutex<JoinSet<()>>,
}

impl Application {
    /// Creates an application that uses these servers. Its id is `name` with a random suffix.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn on(name: &str, servers: &Servers) -> Result<Self> {
        Self::at(name, servers.bootstrap(), servers.registry_url())
    }

    /// Creates an application that uses the servers at these addresses.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn at(name: &str, bootstrap: &str, registry_url: &str) -> Result<Self> {
        let unique = Uuid::new_v4().simple().to_string();
        let folder = tempfile::Builder::new()
            .prefix(&format!("shared-state-{name}-"))
            .tempdir()
            .context("cannot make a temporary folder")?;
        let mut application = Self {
            id: format!("{name}-{}", &unique[..8]),
            bootstrap: bootstrap.to_owned(),
            registry_url: registry_url.to_owned(),
            folder,
            stubs: Mutex::default(),
        };
        if env::var("KEEP").is_ok_and(|keep| keep == "1") {
            application.keep();
        }
        Ok(application)
    }

    /// The same application on other brokers, with a folder of its own.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn moved_to(&self, bootstrap: &str) -> Result<Self> {
        let mut moved = Self::at(&self.id, bootstrap, &self.registry_url)?;
        moved.id.clone_from(&self.id);
        Ok(moved)
    }

    /// Id of the application.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Addresses of Kafka's brokers, as `bootstrap.servers`.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// URL of the schema registry.
    pub fn registry_url(&self) -> &str {
        &self.registry_url
    }

    /// Folder with the state and the logs of all programs of this application.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Names of the application's topics.
    pub fn names(&self) -> TopicNames {
        TopicNames::of(&self.id)
    }

    /// Creates a client that reads and writes the application's topics.
    ///
    /// # Errors
    /// The Kafka client or the client of the schema registry cannot be created.
    pub fn topics(&self) -> Result<Topics> {
        Topics::new(&self.id, &self.bootstrap, &self.registry_url)
    }

    /// Starts a state service with the instance id `name`, on a free port and with its own state folder. `flags` are
    /// pairs of name (without dashes) and value. They replace the flags that this function sets itself:
    /// `application-id`, `bootstrap-servers`, `schema-registry-url`, `listen`, `instance-id` and `state-dir`.
    ///
    /// The service is not ready yet when this returns. To wait for it, call [`Service::ready`].
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub fn state_service(&self, name: &str, flags: &Pairs<'_>) -> Result<Service> {
        self.state_service_in(name, flags, &[])
    }

    /// The state folder of the instance `name`.
    pub fn state_dir(&self, name: &str) -> PathBuf {
        self.folder().join(format!("{name}.state"))
    }

    /// Like [`Self::state_service`], with further environment variables for the program.
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub fn state_service_in(
        &self,
        name: &str,
        flags: &Pairs<'_>,
        environment: &[(String, String)],
    ) -> Result<Service> {
        self.start("state-service", name, flags, environment)
    }

    /// Like [`Self::state_service`], for the program of another scenario, such as `link-health`.
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub fn scenario(
        &self,
        program: &'static str,
        name: &str,
        flags: &Pairs<'_>,
    ) -> Result<Service> {
        self.start(program, name, flags, &[])
    }

    /// Like [`Self::state_service_in`], for any `program`: the name of one of ours, or an absolute path.
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub fn start(
        &self,
        program: &str,
        name: &str,
        flags: &Pairs<'_>,
        environment: &[(String, String)],
    ) -> Result<Service> {
        let state = self.state_dir(name).display().to_string();
        let mut defaults = self.connection();
        defaults.extend([
            ("listen", "127.0.0.1:0"),
            ("instance-id", name),
            ("state-dir", &state),
        ]);
        let mut plan = self.plan(name, program, command_line(&defaults, flags));
        // Tests have no load balancer to wait for. This is a variable, because earlier releases would refuse the flag.
        plan.environment = vec![("ACCEPT_AFTER_STOP".to_owned(), "0s".to_owned())];
        plan.environment.extend_from_slice(environment);
        Service::start(plan)
    }

    /// Starts a notifier that sends mails to the server at `smtp_url`. `routes` is the content of its routes file. It
    /// sends mails without the usual delay, unless `flags` set one. With an empty `keep-firing-for`, the state service
    /// decides when an incident is over. Unless `flags` have the address of a state service, the notifier watches a
    /// [stub](Self::stub_service).
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub fn notifier(
        &self,
        name: &str,
        smtp_url: &str,
        routes: &str,
        flags: &Pairs<'_>,
    ) -> Result<Service> {
        self.start_notifier("notifier", name, smtp_url, routes, flags)
    }

    /// Like [`Self::notifier`], for any `program`: the name of one of ours, or an absolute path.
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub fn start_notifier(
        &self,
        program: &str,
        name: &str,
        smtp_url: &str,
        routes: &str,
        flags: &Pairs<'_>,
    ) -> Result<Service> {
        let file = self.folder().join(format!("{name}.routes.toml"));
        fs::write(&file, routes).with_context(|| format!("cannot write {}", file.display()))?;
        let file = file.display().to_string();
        let mut defaults = self.connection();
        defaults.extend([
            ("listen", "127.0.0.1:0"),
            ("smtp-url", smtp_url),
            ("routes", &file),
            ("group-wait", "0s"),
            ("group-interval", "0s"),
            ("keep-firing-for", "0s"),
            ("from", "alerts@example.com"),
        ]);
        let addresses = ["service-url", "api-url", "applications"];
        let stub_url;
        if !flags.iter().any(|(name, _)| addresses.contains(name)) {
            stub_url = self.stub_service()?;
            defaults.push(("service-url", &stub_url));
        }
        let mut arguments = command_line(&defaults, flags);
        arguments.retain(|argument| argument != "--keep-firing-for=");
        Service::start(self.plan(name, program, arguments))
    }

    /// Starts a server that responds like a ready service without an API, and returns its URL. A notifier must watch a
    /// service. With this one, it takes all its news from the states topic, and a test can stop its real services without
    /// causing an outage message.
    ///
    /// # Errors
    /// There is no free port.
    pub fn stub_service(&self) -> Result<String> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let url = format!("http://{}", listener.local_addr()?);
        let router = axum::Router::new().route("/readyz", axum::routing::get(async || "ready\n"));
        let server = axum::serve(tokio::net::TcpListener::from_std(listener)?, router);
        self.stubs.lock().spawn(async { drop(server.await) });
        Ok(url)
    }

    /// Starts `agent-sim` with these arguments, such as `["simulate", "--agents", "5"]`. `name` becomes the name of its
    /// log file.
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub fn agents(&self, name: &str, arguments: &[&str]) -> Result<Agents> {
        let mut line: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
        line.extend(command_line(&self.connection(), &[]));
        Agents::start(self.plan(name, "agent-sim", line))
    }

    /// Runs a command of a program to its end. Returns its exit code, and all that it has printed.
    ///
    /// # Errors
    /// The program cannot be built or started.
    pub async fn command(
        &self,
        program: &str,
        arguments: &[&str],
    ) -> Result<(Option<i32>, String)> {
        let mut command = tokio::process::Command::new(crate::binary(program)?);
        command
            .args(arguments)
            .current_dir(self.folder())
            .kill_on_drop(true);
        command
            .env("APPLICATION_ID", self.id())
            .env("KAFKA_BOOTSTRAP", self.bootstrap());
        let output = command
            .env("SCHEMA_REGISTRY_URL", self.registry_url())
            .output()
            .await?;
        let said = [output.stderr, output.stdout].concat();
        Ok((
            output.status.code(),
            String::from_utf8_lossy(&said).into_owned(),
        ))
    }

    /// The last lines of each log in the folder, with the name of its file.
    pub fn tails(&self) -> String {
        let mut text = format!("the folder with all logs: {}\n", self.folder().display());
        for log in self.logs() {
            let name = log.file_name().unwrap_or_default().to_string_lossy();
            text += &format!("--- the end of {name}\n{}\n", tail(&log));
        }
        text
    }

    /// Keeps the folder after the test.
    pub fn keep(&mut self) {
        self.folder.disable_cleanup(true);
    }

    fn logs(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.folder()).into_iter().flatten().flatten();
        let mut logs: Vec<_> = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|end| end == "log"))
            .collect();
        logs.sort();
        logs
    }

    fn connection(&self) -> Vec<(&str, &str)> {
        vec![
            ("application-id", &self.id),
            ("bootstrap-servers", &self.bootstrap),
            ("schema-registry-url", &self.registry_url),
        ]
    }

    fn plan(&self, name: &str, program: &str, arguments: Vec<String>) -> Plan {
        Plan {
            name: name.to_owned(),
            program: program.to_owned(),
            arguments,
            environment: Vec::new(),
            folder: self.folder().to_owned(),
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        if thread::panicking() {
            self.keep();
            eprintln!("{}", self.tails());
        }
    }
}
