//! One edge: Debian's nginx with a detector, set up by pasting from the guides. All its files are in one folder,
//! and all its servers listen on loopback.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
};

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, eventually, installed};
use test_servers::{
    port::Port,
    process::{Process, Program},
};
use tokio::process::Command;

mod firewalls;

pub(super) const SHOP: &str = "shop.example.com";
pub(super) const BLOG: &str = "blog.example.com";
/// How long the detectors ban, in seconds.
pub(super) const BAN_SECONDS: u64 = 120;

const GUIDE: &str = include_str!("../../../../../../../docs/guides/bans.md");
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/edge");

/// The block of a guide that begins with this comment.
pub(super) fn block<'g>(guide: &'g str, comment: &str) -> Result<&'g str> {
    let block = guide
        .split_once(&format!("\n# {comment}\n"))
        .and_then(|(_, rest)| rest.split_once("```"));
    Ok(block
        .with_context(|| format!("the guide has no block {comment:?}"))?
        .0)
}

pub(super) struct Edge {
    name: String,
    pub(super) folder: PathBuf,
    /// What the guide's addresses and paths become.
    replacements: Vec<(String, String)>,
    port: Port,
    crowdsec_port: Port,
    client: reqwest::Client,
    processes: Vec<Process>,
}

impl Edge {
    /// Starts nginx. `services` has the URL of each host of the guides.
    pub(super) async fn start(
        app: &Application,
        name: &str,
        services: &[(&str, &str)],
    ) -> Result<Self> {
        let folder = app.folder().join(name);
        let mut replacements = Vec::from_iter(
            services
                .iter()
                .map(|(host, url)| (format!("http://{host}.example.com:8080"), (*url).to_owned())),
        );
        replacements.extend(
            ["/etc/", "/var/log/"]
                .map(|path| (path.to_owned(), format!("{}{path}", folder.display()))),
        );
        replacements.push(("TOKEN".to_owned(), format!("token-of-{name}")));
        let (port, client) = (Port::reserve()?, e2e::api::client_builder().build()?);
        let mut edge = Self {
            name: name.to_owned(),
            folder,
            replacements,
            port,
            crowdsec_port: Port::reserve()?,
            client,
            processes: Vec::new(),
        };
        let (root, port) = (edge.folder.display().to_string(), edge.port.number());
        let site = |name| {
            format!(
                "server {{ include snippets/vote.conf; include snippets/flooded.conf; location ~ ^/alias/(.*)$ {{ alias {root}/www/$1; }} error_page 403 @denied; location @denied {{ return 403 no; }} error_page 502 /index.html; location /login {{ proxy_pass http://unix:{root}/dead; }} location /flooded {{ if ($flooded) {{ return 429; }} }} listen 127.0.0.1:{port}; server_name {name}; root {root}/www; }}"
            )
        };
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {root}/tmp;"));
        // The test is a proxy in front of the edge, and names each visitor in a header.
        let settings = format!(
            "user root; daemon off; pid {root}/nginx.pid; error_log {root}/var/log/nginx/error.log; events {{}}
             http {{ {} access_log {root}/var/log/nginx/access.log; set_real_ip_from 127.0.0.1; include conf.d/*.conf; {} {} }}",
            temporary.concat(), site(SHOP), site(BLOG),
        );
        edge.write("/etc/nginx/nginx.conf", &settings)?;
        for file in [
            "/var/log/nginx/error.log",
            "/www/index.html",
            "/etc/nginx/banned.list",
            "/etc/nginx/flooded.list",
        ] {
            edge.write(file, "")?;
        }
        edge.write("/etc/edge.token", &format!("token-of-{name}\n"))?;
        for file in ["conf.d/vote", "snippets/vote", "snippets/flooded"] {
            edge.paste(GUIDE, &format!("/etc/nginx/{file}.conf"))?;
        }
        let nginx = installed("nginx")?.1;
        edge.command(
            "nginx",
            &format!(
                "{} -e {root}/nginx.log -c {root}/etc/nginx/nginx.conf",
                nginx.display()
            ),
        )?;
        edge.run(app, "nginx", &format!("{root}/bin/nginx"))?;
        eventually("nginx answers", TIMEOUT, async || {
            edge.visit("192.0.2.1", SHOP, "/").await
        })
        .await?;
        Ok(edge)
    }

    pub(super) fn write(&self, path: &str, text: &str) -> Result<PathBuf> {
        let path = self.folder.join(&path[1..]);
        fs::create_dir_all(path.parent().context("no folder")?)?;
        fs::write(&path, text)?;
        Ok(path)
    }

    fn local(&self, text: &str) -> String {
        self.replacements
            .iter()
            .fold(text.to_owned(), |text, (old, new)| text.replace(old, new))
    }

    fn paste(&self, guide: &str, path: &str) -> Result<PathBuf> {
        self.write(path, &self.local(block(guide, path)?))
    }

    /// Defines what a command means on this edge.
    fn command(&self, name: &str, line: &str) -> Result<PathBuf> {
        let path = self.write(
            &format!("/bin/{name}"),
            &format!("#!/bin/sh\nexec {line} \"$@\"\n"),
        )?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }

    fn run(&mut self, app: &Application, name: &str, line: &str) -> Result<u32> {
        let mut words = line.split_whitespace().map(str::to_owned);
        let path = format!(
            "{}/bin:{SCRIPTS}:{}",
            self.folder.display(),
            std::env::var("PATH")?
        );
        let process = Process::start(Program {
            name: name.to_owned(),
            executable: words.next().context("no program")?.into(),
            arguments: words.collect(),
            environment: vec![
                ("PATH".to_owned(), path),
                ("no_proxy".to_owned(), "*".to_owned()),
            ],
            folder: self.folder.clone(),
            log: app.folder().join(format!("{}-{name}.log", self.name)),
            leftover: None,
        })?;
        let pid = process.pid();
        self.processes.push(process);
        Ok(pid)
    }

    fn unit(&self, name: &str) -> Result<String> {
        let line = block(GUIDE, name)?
            .lines()
            .find_map(|line| line.strip_prefix("ExecStart="));
        Ok(self.local(line.context("no ExecStart")?))
    }

    /// Starts a unit of the guide, with these further arguments.
    pub(super) fn start_unit(&mut self, app: &Application, name: &str, more: &str) -> Result<()> {
        let line = format!("{} {more}", self.unit(name)?);
        self.run(app, name.rsplit('/').next().unwrap_or(name), &line)
            .map(drop)
    }

    /// Reports the bans of the detectors that are running. `more` has further arguments.
    pub(super) fn report_bans(&mut self, app: &Application, more: &str) -> Result<()> {
        let mut line = self.unit("/etc/systemd/system/report-bans.service")?;
        let crowdsec = self.local("--crowdsec /etc/crowdsec/edge.key");
        for (flag, client) in [(&*crowdsec, "cscli"), ("--fail2ban", "fail2ban-client")] {
            if !self.folder.join("bin").join(client).exists() {
                line = line.replace(flag, "");
            }
        }
        self.run(
            app,
            "report-bans",
            &format!(
                "{line} {more} --state-file votes.json --crowdsec-url http://127.0.0.1:{}",
                self.crowdsec_port.number()
            ),
        )
        .map(drop)
    }

    /// Stops the program that was started last.
    pub(super) async fn stop_last(&mut self) -> Result<()> {
        self.processes
            .pop()
            .context("no program")?
            .stop(TIMEOUT)
            .await
            .map(drop)
    }

    /// Runs one of this edge's commands, such as `cscli`.
    pub(super) async fn type_in(&self, line: &str) -> Result<String> {
        let (name, arguments) = line.split_once(' ').context("no arguments")?;
        output(Command::new(self.folder.join("bin").join(name)).args(arguments.split(' '))).await
    }

    /// Is this address in the table of nftables?
    pub(super) async fn drops(&self, address: &str) -> bool {
        let set = if address.contains(':') {
            "banned6"
        } else {
            "banned4"
        };
        self.type_in(&format!("nft get element inet vote {set} {{ {address} }}"))
            .await
            .is_ok()
    }

    /// Enforces the list with nftables, in a network namespace that has nothing else.
    pub(super) async fn start_nftables(&mut self, app: &Application) -> Result<()> {
        let pid = self.run(app, "namespace", "unshare --net sleep 1h")?;
        let namespace = format!("/proc/{pid}/ns/net");
        eventually("a namespace of its own", TIMEOUT, async || {
            ensure!(fs::read_link(&namespace)? != fs::read_link("/proc/self/ns/net")?);
            Ok(())
        })
        .await?;
        self.command(
            "nft",
            &format!(
                "nsenter --net={namespace} {}",
                installed("nft")?.1.display()
            ),
        )?;
        let line = self.unit("/etc/systemd/system/fetch-bans.service")?;
        let line = line.replace(
            &self.local("nginx-addresses /etc/nginx/banned.list"),
            "nftables vote",
        );
        self.run(app, "fetch-nftables", &line).map(drop)
    }

    /// Starts CrowdSec with the parsers and the scenario for probing that Debian enables, and without its central API.
    pub(super) async fn start_crowdsec(&mut self, app: &Application) -> Result<()> {
        let (package, crowdsec) = installed("crowdsec")?;
        let (root, hub) = (
            self.folder.display().to_string(),
            package.join("usr/share/crowdsec/hub"),
        );
        let (etc, address) = (
            self.folder.join("etc/crowdsec"),
            format!("127.0.0.1:{}", self.crowdsec_port.number()),
        );
        let settings = format!(
            "common: {{ log_media: stdout }}
config_paths: {{ config_dir: {root}/etc/crowdsec, data_dir: {root}, hub_dir: {}, simulation_path: {}/etc/crowdsec/simulation.yaml,
  notification_dir: {root}/etc/crowdsec/notifications, plugin_dir: {root}/plugins }}
crowdsec_service: {{ acquisition_path: {root}/etc/crowdsec/acquis.yaml }}
db_config: {{ type: sqlite, db_path: {root}/crowdsec.db, use_wal: true }}
plugin_config: {{ user: '', group: '' }}
prometheus: {{ enabled: false }}
cscli: {{ output: human }}
api:
  client: {{ credentials_path: {root}/etc/crowdsec/login.yaml }}
  server: {{ listen_uri: '{address}', profiles_path: {root}/etc/crowdsec/profiles.yaml, console_path: {root}/console.yaml }}",
            hub.display(), package.display(),
        );
        let settings = self.write("/etc/crowdsec/config.yaml", &settings)?;
        self.write(
            "/etc/crowdsec/login.yaml",
            &format!("{{ url: 'http://{address}', login: local, password: local }}"),
        )?;
        self.write("/etc/crowdsec/acquis.yaml", &self.local("{ filenames: [/var/log/nginx/sites.log, /var/log/nginx/error.log], labels: { type: nginx } }"))?;
        let profile = fs::read_to_string(package.join("etc/crowdsec/profiles.yaml"))?;
        let profile = profile.replace("duration: 4h", &format!("duration: {BAN_SECONDS}s"));
        self.write(
            "/etc/crowdsec/profiles.yaml",
            &format!("notifications: [vote]\n{profile}"),
        )?;
        self.paste(
            include_str!("../../../../../../../docs/guides/monitors.md"),
            "/etc/crowdsec/notifications/vote.yaml",
        )?;
        fs::create_dir(self.folder.join("plugins"))?;
        fs::copy(
            package.join("usr/lib/crowdsec/plugins/http"),
            self.folder.join("plugins/notification-http"),
        )?;
        symlink(package.join("etc/crowdsec/patterns"), etc.join("patterns"))?;
        for (folder, item) in [
            ("parsers/s00-raw", "syslog-logs"),
            ("parsers/s01-parse", "nginx-logs"),
            ("parsers/s02-enrich", "http-logs"),
            ("scenarios", "http-probing"),
        ] {
            fs::create_dir_all(etc.join(folder))?;
            symlink(
                hub.join(format!("{folder}/crowdsecurity/{item}.yaml")),
                etc.join(format!("{folder}/{item}.yaml")),
            )?;
        }
        self.command(
            "cscli",
            &format!(
                "{} -c {}",
                installed("cscli")?.1.display(),
                settings.display()
            ),
        )?;
        self.type_in("cscli machines add local --password=local --file=-")
            .await?;
        self.write(
            "/etc/crowdsec/edge.key",
            &self.type_in("cscli bouncers add edge -o raw").await?,
        )?;
        self.run(
            app,
            "crowdsec",
            &format!("{} -c {}", crowdsec.display(), settings.display()),
        )?;
        self.logs(app, "crowdsec", "Starting processing data").await
    }

    /// Starts fail2ban with Debian's filter for bots. Its usual action would change the firewall, so it has none.
    pub(super) async fn start_fail2ban(&mut self, app: &Application) -> Result<()> {
        let ((package, server), root) = (
            installed("fail2ban-server")?,
            self.folder.display().to_string(),
        );
        output(
            Command::new("cp")
                .arg("-r")
                .arg(package.join("etc/fail2ban"))
                .arg(self.folder.join("etc")),
        )
        .await?;
        fs::remove_file(self.folder.join("etc/fail2ban/jail.d/defaults-debian.conf"))?;
        self.write("/etc/fail2ban/fail2ban.local", &format!("[DEFAULT]\nlogtarget = STDERR\nsocket = {root}/sock\npidfile = {root}/pid\ndbfile = :memory:"))?;
        let defaults = format!(
            "[DEFAULT]\nbanaction = none\nusedns = no\nbantime = {BAN_SECONDS}\nnginx_error_log = /var/log/nginx/error.log"
        );
        self.write("/etc/fail2ban/jail.local", &self.local(&defaults))?;
        self.write(
            "/etc/fail2ban/action.d/none.conf",
            "[Definition]\nactionban =",
        )?;
        self.write(
            "/etc/fail2ban/jail.d/bots.local",
            "[nginx-botsearch]\nenabled = true",
        )?;
        self.command(
            "fail2ban-client",
            &format!(
                "{} -c {root}/etc/fail2ban",
                installed("fail2ban-client")?.1.display()
            ),
        )?;
        let line = format!("{} -f -c {root}/etc/fail2ban start", server.display());
        self.run(app, "fail2ban", &line)?;
        self.logs(app, "fail2ban", "Jail 'nginx-botsearch' started")
            .await
    }

    /// Waits until the log of a program has this text.
    pub(super) async fn logs(&self, app: &Application, program: &str, text: &str) -> Result<()> {
        let log = app.folder().join(format!("{}-{program}.log", self.name));
        eventually(&format!("{program} logs {text:?}"), TIMEOUT, async || {
            ensure!(
                fs::read_to_string(&log)?.contains(text),
                test_servers::process::tail(&log)
            );
            Ok(())
        })
        .await
    }

    /// The status of a visitor's login at the shop, whose backend is dead.
    pub(super) async fn log_in(&self, visitor: &str) -> Result<u16> {
        let request = self
            .client
            .post(format!("http://127.0.0.1:{}/login", self.port.number()));
        let request = request
            .header("host", SHOP)
            .header("x-real-ip", visitor)
            .header("content-type", "application/x-www-form-urlencoded");
        Ok(request.body("user=ann").send().await?.status().as_u16())
    }

    /// The status of a visitor's request.
    pub(super) async fn visit(&self, visitor: &str, site: &str, path: &str) -> Result<u16> {
        let url = format!("http://127.0.0.1:{}{path}", self.port.number());
        let send = || {
            let request = self.client.get(&url).header("host", site);
            request.header("x-real-ip", visitor).send()
        };
        // A reload closes idle connections. Browsers then repeat the request, too.
        let answer = match send().await {
            Err(_) => send().await?,
            Ok(answer) => answer,
        };
        Ok(answer.status().as_u16())
    }
}

impl Drop for Edge {
    /// SIGKILL would leave the workers of nginx and the plug-ins of CrowdSec behind.
    fn drop(&mut self) {
        let stops = self
            .processes
            .drain(..)
            .map(|process| process.stop(TIMEOUT));
        let stop_all = futures_util::future::join_all(stops);
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(stop_all));
    }
}

/// What a command prints. It must succeed.
pub(super) async fn output(command: &mut Command) -> Result<String> {
    let output = command.output().await?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
