//! Runs the units of `deploy/systemd` with the shipped files of settings. `scripts/try-packages.sh` tests the packages.

use std::fs;

use anyhow::{Context as _, Result};
use e2e::{Application, api::client_builder, binary, run_test};
use test_servers::{
    MailCatcher, MailOptions,
    port::Port,
    process::{Process, Signal},
};

use super::{
    Endpoint, LITTLE_MEMORY, MANY, TEST_SETTINGS, is_mailed, no_outage_is_open, project_path,
    root::{Root, Variables, words},
};

/// The variable for the address of each program, and its default. The shipped files rely on these defaults.
const LISTEN: [(&str, &str); 2] = [
    ("LISTEN", "127.0.0.1:8080"),
    ("NOTIFIER_LISTEN", "127.0.0.1:8090"),
];

/// What an operator has set up for all units.
struct Machine<'a> {
    app: &'a Application,
    mail: MailCatcher,
    /// In the order of [`LISTEN`].
    ports: [Port; 2],
}

impl Machine<'_> {
    fn address(&self, program: usize) -> String {
        format!("127.0.0.1:{}", self.ports[program].number())
    }

    /// Installs the shipped files of settings. Only addresses and folders are replaced.
    fn install_settings(&self, root: &Root, name: &str) -> Result<()> {
        let etc = self.app.folder().join(format!("{name}.etc"));
        root.mount(&etc, "/etc/shared-state")?;
        for file in fs::read_dir(project_path("deploy/systemd/etc"))? {
            let file = file?;
            let text = fs::read_to_string(file.path())?
                .replace("\"/", &format!("\"{}", root.path("/").display()))
                .replace("localhost:9092", self.app.bootstrap())
                .replace("http://localhost:8081", self.app.registry_url())
                .replace("localhost:25", &self.mail.address().to_string())
                .replace(LISTEN[0].1, &self.address(0))
                .replace(LISTEN[1].1, &self.address(1));
            fs::write(etc.join(file.file_name()), text)?;
        }
        Ok(())
    }

    fn load(&self, name: &str) -> Result<Unit> {
        let file = project_path(&format!("deploy/systemd/{name}.service"));
        let mut unit = Unit {
            text: fs::read_to_string(file)?,
            root: Root::new(self.app, name)?,
            variables: Variables::new(),
        };
        self.install_settings(&unit.root, name)?;
        unit.mount_folders(self.app, name)?;
        unit.variables = unit.read_variables()?;
        let own = [
            ("APPLICATION_ID", self.app.id()),
            (LISTEN[0].0, &self.address(0)),
            (LISTEN[1].0, &self.address(1)),
        ];
        for (name, value) in TEST_SETTINGS.into_iter().chain(own) {
            unit.variables.insert(name.to_owned(), value.to_owned());
        }
        Ok(unit)
    }
}

struct Unit {
    text: String,
    root: Root,
    variables: Variables,
}

impl Unit {
    fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        let lines = self.text.lines();
        lines.filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
    }

    /// With `ProtectSystem=strict`, only the state folder and a private `/tmp` are writable.
    fn mount_folders(&self, app: &Application, name: &str) -> Result<()> {
        let programs = binary("state-service")?.with_file_name("");
        self.root.mount(&programs, "/usr/bin")?;
        for folder in self.values("StateDirectory") {
            let at = format!("/var/lib/{folder}");
            self.root.mount(&app.state_dir(folder), &at)?;
        }
        if self.values("PrivateTmp").eq(["yes"]) {
            let tmp = app.folder().join(format!("{name}.tmp"));
            self.root.mount(&tmp, "/tmp")?;
        }
        Ok(())
    }

    fn read_variables(&self) -> Result<Variables> {
        let mut lines = Vec::from_iter(self.values("Environment").map(str::to_owned));
        for file in self.values("EnvironmentFile") {
            let text = fs::read_to_string(self.root.path(file))?;
            lines.extend(text.lines().map(str::to_owned));
        }
        let assignments = lines.iter().filter(|line| !line.starts_with('#'));
        let pairs = assignments.filter_map(|line| line.split_once('='));
        Ok(pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect())
    }

    fn start(&self) -> Result<Process> {
        let line = self.values("ExecStart").next().context("no ExecStart")?;
        self.root.start(&words(line), &self.variables, "/")
    }

    async fn run(&self, line: &str) -> Result<()> {
        self.root.run(&words(line), &self.variables, "/").await
    }

    async fn reload(&self, main: &mut Process) -> Result<()> {
        for line in self.values("ExecReload") {
            match line {
                "/bin/kill -HUP $MAINPID" => main.signal(Signal::HUP)?,
                _ => self.run(line).await?,
            }
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_units_answer_back_up_and_mail_alarms_and_outages() -> Result<()> {
    run_test("systemd", async |app| {
        let machine = Machine {
            app,
            mail: MailCatcher::start(MailOptions::default()).await?,
            ports: [Port::reserve()?, Port::reserve()?],
        };
        let api = Endpoint {
            client: client_builder().build()?,
            url: format!("http://{}", machine.address(0)),
        };
        let service_unit = machine.load("shared-state")?;
        let notifier_unit = machine.load("shared-state-notifier")?;
        let mut service = service_unit.start()?;
        api.has_objects(0).await?;
        let mut notifier = notifier_unit.start()?;

        api.add_many_objects().await?;
        api.an_alarm_is_mailed(&machine.mail).await?;
        service_unit.reload(&mut service).await?;
        notifier_unit.reload(&mut notifier).await?;
        api.answers_each_read().await?;

        let settings = "--config /etc/shared-state/state-service.toml";
        let backup = "/var/lib/shared-state/backup.jsonl";
        let export = format!("state-service export {backup} {settings} {LITTLE_MEMORY}");
        service_unit.run(&export).await?;

        let earlier = no_outage_is_open(&machine.mail).await?;
        service.kill().await?;
        is_mailed(&machine.mail, earlier, "ALERTING INTERRUPTED").await?;
        let _service = service_unit.start()?;
        is_mailed(&machine.mail, earlier, "ALERTING RESTORED").await?;
        api.has_objects(MANY + 1).await?;
        notifier_unit.root.check_only_mounts_are_written()
    })
    .await
}
