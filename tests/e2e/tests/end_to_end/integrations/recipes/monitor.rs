//! The monitoring of one place: an installation with rules and routes of its own, plus the recipes of the manual.

use std::{collections::BTreeSet, fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use e2e::{Api, Application, TIMEOUT, eventually, until};
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{
    port::Port,
    process::{Process, Program},
};

use super::site::{BLOG, SHOP};

pub(super) const PROMETHEUS: &str = "prometheus";
pub(super) const ALERTMANAGER: &str = "prometheus-alertmanager";
pub(super) const BLACKBOX: &str = "prometheus-blackbox-exporter";

/// The rules beside the manual's `ProbeFailed`.
const RULES: &str = r#"
- { alert: SiteDown, expr: "last_over_time(probe_success[1m]) == 0", for: 2s, labels: { severity: page } }
- { alert: HttpError, expr: "probe_http_status_code >= 500" }
- { alert: SlowProbe, expr: "probe_duration_seconds > 0.1", labels: { severity: warning } }
- { alert: VerySlowProbe, expr: "probe_duration_seconds > 0.14", for: 1s, labels: { severity: critical } }
- { alert: CertificateExpiresSoon, expr: "probe_ssl_earliest_cert_expiry - time() < 86400 * 20", labels: { severity: warning } }
- { alert: CertificateExpires, expr: "probe_ssl_earliest_cert_expiry - time() < 86400 * 3", labels: { severity: critical } }
- { alert: Watchdog, expr: "vector(1)", labels: { severity: none } }
- { alert: DiskFull, expr: "node_filesystem_avail_bytes < 1e9", for: 1s, labels: { severity: critical } }
- { alert: TargetDown, expr: "up == 0", for: 1s, labels: { severity: critical } }
"#;

/// The only changes to the recipes, besides address and token: the test cannot wait for minutes.
const FASTER: [(&str, &str); 4] = [
    ("  for: 1m\n", ""),
    ("group_wait: 5s", "group_wait: 100ms"),
    ("group_interval: 10s", "group_interval: 300ms"),
    ("repeat_interval: 1m", "repeat_interval: 2s"),
];

/// The block of the manual that begins with this comment.
pub(super) fn recipe(comment: &str) -> Result<String> {
    let manual = include_str!("../../../../../../docs/guides/monitors.md");
    let block = manual.split_once(&format!("\n# {comment}\n"));
    let block = block.and_then(|(_, rest)| rest.split_once("```"));
    let (block, _) = block.with_context(|| format!("the manual has no block {comment:?}"))?;
    let faster = |block: String, (slow, fast)| block.replace(slow, fast);
    Ok(FASTER.into_iter().fold(block.to_owned(), faster))
}

/// One program of a monitor. It keeps its port and its files when it is restarted.
pub(super) struct Server {
    program: Program,
    process: Option<Process>,
    api: Api,
    port: Port,
}

impl Server {
    fn start(
        app: &Application,
        name: &str,
        executable: &str,
        settings: &str,
        flags: &[&str],
    ) -> Result<Self> {
        let (folder, port) = (app.folder().join(name), Port::reserve()?);
        fs::create_dir(&folder)?;
        fs::write(folder.join("settings.yml"), settings)?;
        let address = format!("127.0.0.1:{}", port.number());
        let own = [
            "--config.file=settings.yml",
            "--web.listen-address",
            &address,
        ];
        let program = Program {
            name: name.to_owned(),
            executable: PathBuf::from(executable),
            arguments: own
                .iter()
                .chain(flags)
                .map(|&flag| flag.to_owned())
                .collect(),
            environment: Vec::new(),
            folder,
            log: app.folder().join(format!("{name}.log")),
            leftover: None,
        };
        Ok(Self {
            process: Some(Process::start(program.clone())?),
            program,
            api: Api::new(
                e2e::api::client_builder().build()?,
                format!("http://{address}"),
            ),
            port,
        })
    }

    pub(super) async fn stop(&mut self) -> Result<()> {
        self.process
            .take()
            .context("not running")?
            .stop(TIMEOUT)
            .await
    }

    pub(super) fn start_again(&mut self) -> Result<()> {
        self.process = Some(Process::start(self.program.clone())?);
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.api.request(Method::GET, path, None).await?.json()
    }
}

pub(super) struct Monitor {
    pub(super) place: &'static str,
    pub(super) prometheus: Server,
    /// Without one, Prometheus sends its alerts to the service.
    pub(super) alertmanager: Option<Server>,
    _blackbox: Server,
}

impl Monitor {
    /// `site` and `service` are addresses.
    pub(super) fn start(
        app: &Application,
        place: &'static str,
        has_alertmanager: bool,
        site: &str,
        service: &str,
    ) -> Result<Self> {
        // YAML allows a list at the indentation of its key, so the blocks only need that of their key.
        let paste = |comment: &str, indentation: &str| -> Result<String> {
            let block = recipe(comment)?.replace("vote.example.com:8080", service);
            let block = block.replace("TOKEN", &format!("token-of-{place}"));
            Ok(block
                .lines()
                .flat_map(|line| [indentation, line, "\n"])
                .collect())
        };
        let start = |program: &str, executable, settings: &str, flags: &[&str]| {
            Server::start(
                app,
                &format!("{place}-{program}"),
                executable,
                settings,
                flags,
            )
        };
        // On a busy machine, a scrape may time out, which makes a monitor blind. A probe must not, because that would be
        // an outage that the test does not know of.
        let modules = "modules: { http: { prober: http, http: { preferred_ip_protocol: ip4 } } }";
        let blackbox = start("blackbox", BLACKBOX, modules, &["--timeout-offset=-30"])?;

        // With the default `group_interval`, an alert that was silenced at first would reach the team after five minutes.
        let routes = format!(
            "route:\n  receiver: team\n  group_by: [alertname]\n  group_wait: 100ms\n  group_interval: 1s\n  routes:\n{}  \
             - {{ receiver: nobody, matchers: ['severity =~ \"none|page\"'] }}\n{}\
             receivers:\n- name: nobody\n- {{ name: team, webhook_configs: [{{ url: 'http://{site}/team' }}] }}\n{}",
            paste("alertmanager.yml, first under route.routes", "  ")?,
            paste("alertmanager.yml, last under route.routes", "  ")?,
            paste("alertmanager.yml, under receivers", "")?,
        );
        let flags = ["--storage.path=data", "--cluster.listen-address="];
        let alertmanager =
            has_alertmanager.then(|| start("alertmanager", ALERTMANAGER, &routes, &flags));
        let alertmanager = alertmanager.transpose()?;

        let rules = app.folder().join(format!("{place}-rules.yml"));
        let pasted = paste("a rule file, under rules", "")?;
        let all_rules = format!("{RULES}{pasted}").replace('\n', "\n  ");
        fs::write(&rules, format!("groups:\n- name: all\n  rules:{all_rules}"))?;
        let exporter = format!("127.0.0.1:{}", blackbox.port.number());
        let target = |address: &str, path: &str, instance: &str, probed: &str| {
            let labels =
                json!({"instance": instance, "__metrics_path__": path, "__param_target": probed});
            json!({"targets": [address], "labels": labels})
        };
        // Each place spells the sites in its own way.
        let spelling = if has_alertmanager { "https://" } else { "" };
        let job = |name: &str, targets| json!({"job_name": name, "params": {"module": ["http"]}, "static_configs": targets});
        let probe = |name| {
            target(
                &exporter,
                "/probe",
                &format!("{spelling}{name}"),
                &format!("http://{site}/pages/{name}/{place}"),
            )
        };
        let node = |name| target(site, &format!("/metrics/{name}"), name, "");
        let jobs = json!([
            job("probes", [SHOP, BLOG].map(probe).to_vec()),
            job("nodes", [SHOP, BLOG].map(node).to_vec()),
            job("forgotten", vec![target(site, "/gone", BLOG, "")]),
        ]);
        let alerting = match &alertmanager {
            Some(server) => format!(
                "alerting: {{ alertmanagers: [{{ static_configs: [{{ targets: ['127.0.0.1:{}'] }}] }}] }}",
                server.port.number()
            ),
            None => paste("prometheus.yml", "")?,
        };
        let settings = format!(
            "global: {{ scrape_interval: 500ms, evaluation_interval: 250ms }}\nrule_files: [{}]\nscrape_configs: {jobs}\n{alerting}",
            json!(rules)
        );
        // An alert is valid for four times this delay.
        let flags = ["--storage.tsdb.path=data", "--rules.alert.resend-delay=3s"];
        Ok(Self {
            place,
            prometheus: start("prometheus", PROMETHEUS, &settings, &flags)?,
            alertmanager,
            _blackbox: blackbox,
        })
    }

    /// Waits until the monitor probes, and knows where to send its alerts.
    pub(super) async fn ready(&self) -> Result<()> {
        let look = async || {
            let receivers = self.prometheus.get("/api/v1/alertmanagers").await?;
            ensure!(
                receivers["data"]["activeAlertmanagers"][0].is_object(),
                "{receivers}"
            );
            let targets = self.prometheus.get("/api/v1/targets").await?;
            let up =
                list(&targets["data"]["activeTargets"]).filter(|target| target["health"] == "up");
            ensure!(up.count() == 4, "{targets}");
            self.firing().await
        };
        eventually(&format!("{} is ready", self.place), TIMEOUT, look).await?;
        Ok(())
    }

    /// The names of the alerts about the shop that fire in Prometheus, and those in the Alertmanager.
    async fn firing(&self) -> Result<Vec<BTreeSet<String>>> {
        let names = |alerts: &Value| {
            let alerts = list(alerts).filter(|alert| alert["state"] != "pending");
            let alerts = alerts.filter(|alert| {
                alert["labels"]["instance"]
                    .as_str()
                    .is_some_and(|id| id.ends_with(SHOP))
            });
            alerts
                .filter_map(|alert| Some(alert["labels"]["alertname"].as_str()?.to_owned()))
                .collect()
        };
        let mut all = vec![names(
            &self.prometheus.get("/api/v1/alerts").await?["data"]["alerts"],
        )];
        if let Some(alertmanager) = &self.alertmanager {
            all.push(names(&alertmanager.get("/api/v2/alerts").await?));
        }
        Ok(all)
    }

    /// Waits until all these alerts about the shop fire, or until none does.
    pub(super) async fn wait_for(&self, alerts: &[&str], fire: bool) -> Result<()> {
        let what = format!("in {}, {alerts:?} fire: {fire}", self.place);
        let is_so =
            |firing: &BTreeSet<String>| alerts.iter().all(|name| firing.contains(*name) == fire);
        until(
            &what,
            TIMEOUT,
            async || self.firing().await,
            |all| all.iter().all(is_so),
        )
        .await?;
        Ok(())
    }

    /// Silences all alerts in the Alertmanager, if there is one.
    pub(super) async fn silence(&self) -> Result<()> {
        let Some(server) = &self.alertmanager else {
            return Ok(());
        };
        let silence = json!({
            "matchers": [{"name": "alertname", "value": ".+", "isRegex": true}], "createdBy": "ann", "comment": "maintenance",
            "startsAt": "2000-01-01T00:00:00Z", "endsAt": "2200-01-01T00:00:00Z",
        });
        server
            .api
            .request(Method::POST, "/api/v2/silences", Some(&silence))
            .await?
            .json::<Value>()?;
        Ok(())
    }

    pub(super) async fn end_silence(&self) -> Result<()> {
        let Some(server) = &self.alertmanager else {
            return Ok(());
        };
        let silences = server.get("/api/v2/silences").await?;
        for silence in list(&silences).filter(|silence| silence["status"]["state"] == "active") {
            let path = format!(
                "/api/v2/silence/{}",
                silence["id"].as_str().unwrap_or_default()
            );
            let answer = server.api.request(Method::DELETE, &path, None).await?;
            ensure!(answer.status.is_success(), "{answer:?}");
        }
        Ok(())
    }
}

pub(super) fn list(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
