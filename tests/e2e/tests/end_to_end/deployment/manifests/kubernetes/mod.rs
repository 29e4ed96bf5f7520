//! Renders each variant of `deploy/kubernetes`, and runs its pods as local processes. Limits of memory and the image's
//! user are not applied.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, api::client_builder, eventually, run_test, until};
use native_tls::TlsConnector;
use reqwest::{
    Client, ClientBuilder,
    header::{AUTHORIZATION, HeaderMap},
};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use test_servers::{MailCatcher, MailOptions, tls::Certificate};

use self::{
    cluster::Cluster,
    manifests::{Manifests, items, selects, text},
    pod::{Container, Pod, claims, secret_folder},
    proxy::{Backend, Proxy},
};
use super::{
    Endpoint, LITTLE_MEMORY, MANY, SITE, TEST_SETTINGS, is_mailed, no_outage_is_open, project_path,
    root::words,
};

mod cluster;
mod manifests;
mod pod;
mod proxy;

const INSTANCES: [&str; 3] = ["state-service-0", "state-service-1", "state-service-2"];
const NOTIFIERS: [&str; 2] = ["notifier-0", "notifier-1"];
const SECRET: &str = "shared-state-files";
const COMPONENTS: &str = "# components: [https, registry]";
const TOKEN: &str = "token-of-the-test";

/// What an operator sets in `kustomization.yaml`, and how clients then reach the service.
struct Setup {
    mail: MailCatcher,
    registry_url: String,
    scheme: &'static str,
    client: Client,
}

impl Setup {
    async fn plain(app: &Application) -> Result<Self> {
        create_logins(&secret_folder(app, SECRET)).await?;
        Ok(Self {
            mail: MailCatcher::start(MailOptions::default()).await?,
            registry_url: app.registry_url().to_owned(),
            scheme: "http",
            client: logged_in()?.build()?,
        })
    }

    async fn https(app: &Application) -> Result<Self> {
        let plain = Self::plain(app).await?;
        let certificate = Certificate::make()?;
        add_certificate(&secret_folder(app, SECRET), &certificate)?;
        let authority = native_tls::Certificate::from_pem(certificate.ca_pem.as_bytes())?;
        let mut tls = TlsConnector::builder();
        let tls = tls.add_root_certificate(authority).build()?;
        Ok(Self {
            scheme: "https",
            client: logged_in()?.tls_backend_preconfigured(tls).build()?,
            ..plain
        })
    }

    async fn apply<'a>(&self, app: &'a Application) -> Result<Cluster<'a>> {
        Cluster::new(app, self.render(app, Vec::new()).await?).await
    }

    /// `own` has further edits of `kustomization.yaml`.
    async fn render(&self, app: &Application, own: Vec<(&str, String)>) -> Result<Manifests> {
        let mut edits = vec![
            ("kafka.kafka:9092", app.bootstrap().to_owned()),
            (
                "http://schema-registry.kafka:8081",
                self.registry_url.clone(),
            ),
            ("mail.example.com", self.mail.address().to_string()),
        ];
        let mut variables = Vec::from(TEST_SETTINGS);
        variables.push(("APPLICATION_ID", app.id()));
        if self.scheme == "https" {
            edits.push((COMPONENTS, "components: [https]".to_owned()));
        }
        let mut literals = "literals:".to_owned();
        for (name, value) in variables {
            literals += &format!("\n      - {name}={value}");
        }
        edits.push(("literals:", literals));
        edits.extend(own);
        Manifests::edited(&manifests_folder(app), &edits).await
    }

    fn endpoint(&self, address: &str) -> Endpoint {
        Endpoint {
            client: self.client.clone(),
            url: format!("{}://{address}", self.scheme),
        }
    }

    fn service(&self, cluster: &Cluster<'_>) -> Result<Endpoint> {
        Ok(self.endpoint(&cluster.resolve("state-service:8080")?))
    }

    fn instance(&self, cluster: &Cluster<'_>, pod: &str) -> Result<Endpoint> {
        Ok(self.endpoint(&cluster.resolve(&format!("{pod}.state-service-pods:8080"))?))
    }
}

fn manifests_folder(app: &Application) -> PathBuf {
    app.folder().join("manifests")
}

fn logged_in() -> Result<ClientBuilder> {
    let login = HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {TOKEN}").parse()?)]);
    Ok(client_builder()
        .default_headers(login)
        .pool_max_idle_per_host(0))
}

/// Creates the logins as the manual says, and adds that of the test.
async fn create_logins(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder.parent().context("no parent")?)?;
    let mut script = tokio::process::Command::new(project_path("scripts/new-logins.sh"));
    let output = script.arg(folder).output().await?;
    ensure!(output.status.success(), "{output:?}");
    let digest = Sha256::digest(TOKEN);
    let sha256 = String::from_iter(digest.iter().map(|byte| format!("{byte:02x}")));
    let login =
        format!("[[tokens]]\nname = 'edge'\nsha256 = '{sha256}'\nroles = ['read', 'report']");
    add_to_access_file(folder, &login)
}

fn add_certificate(folder: &Path, certificate: &Certificate) -> Result<()> {
    fs::write(folder.join("server.pem"), &certificate.key_and_chain)?;
    fs::write(folder.join("ca.pem"), &certificate.ca_pem)?;
    add_to_access_file(
        folder,
        "[tls]\ncertificate = 'server.pem'\nkey = 'server.pem'\nca = 'ca.pem'",
    )
}

fn add_to_access_file(folder: &Path, table: &str) -> Result<()> {
    let file = folder.join("access.toml");
    let before = fs::read_to_string(&file)?;
    Ok(fs::write(file, format!("{before}\n{table}\n"))?)
}

/// Starts all instances, and waits until each runs a task, so that reads must be forwarded.
async fn start_instances(setup: &Setup, cluster: &mut Cluster<'_>) -> Result<()> {
    cluster.start(&INSTANCES).await?;
    let service = setup.service(cluster)?;
    let look = async || service.json("/v1/cluster").await;
    let is_spread = |view: &Value| {
        let has_task = |pod| items(&view["tasks"]).any(|task| task["owner"] == pod);
        INSTANCES.into_iter().all(has_task)
            && items(&view["tasks"]).all(|task| task["running"] == true)
    };
    until("each instance runs a task", 2 * TIMEOUT, look, is_spread).await?;
    Ok(())
}

async fn check_reads_and_mails(setup: &Setup, cluster: &mut Cluster<'_>) -> Result<()> {
    start_instances(setup, cluster).await?;
    cluster.start(&NOTIFIERS).await?;
    let service = setup.service(cluster)?;
    service.an_alarm_is_mailed(&setup.mail).await?;
    for pod in INSTANCES {
        setup.instance(cluster, pod)?.answers_each_read().await?;
    }

    let earlier = no_outage_is_open(&setup.mail).await?;
    for pod in INSTANCES {
        cluster.kill(pod).await?;
    }
    is_mailed(&setup.mail, earlier, "ALERTING INTERRUPTED").await?;
    // A notifier with a wrong address would report an outage too, but never its end.
    cluster.start(&INSTANCES).await?;
    is_mailed(&setup.mail, earlier, "ALERTING RESTORED").await
}

async fn check_other_pods_need_a_login(cluster: &Cluster<'_>) -> Result<()> {
    let client = client_builder().build()?;
    let url = format!(
        "http://{}/v1/objects/{SITE}",
        cluster.resolve("state-service:8080")?
    );
    for request in [
        client.get(&url),
        client.delete(&url),
        client.post(format!("{url}/reports")),
    ] {
        ensure!(request.send().await?.status() == 401);
    }
    Ok(())
}

async fn check_all_pods_are_scraped(app: &Application, cluster: &Cluster<'_>) -> Result<()> {
    let monitoring = Manifests::render(&project_path("deploy/kubernetes/monitoring")).await?;
    let monitor = &monitoring.get("ServiceMonitor", "shared-state")?["spec"];
    let login = &monitor["endpoints"][0]["authorization"]["credentials"];
    let token =
        fs::read_to_string(secret_folder(app, text(&login["name"])).join(text(&login["key"])))?;
    let client = client_builder().build()?;
    let mut scraped = Vec::new();
    for service in cluster.manifests.all("Service") {
        let labels = &service["metadata"]["labels"];
        if !selects(&monitor["selector"]["matchLabels"], labels) {
            continue;
        }
        let mut ports = items(&service["spec"]["ports"]);
        let port = ports.find(|port| port["name"] == monitor["endpoints"][0]["port"]);
        let port = &port.context("no port for metrics")?["targetPort"];
        for pod in cluster.selected_by(service) {
            let request = client.get(format!("http://{}/metrics", pod.address(port)?));
            request
                .bearer_auth(&token)
                .send()
                .await?
                .error_for_status()?;
            scraped.push(&pod.name);
        }
    }
    ensure!(scraped.len() == cluster.pods.len(), "{scraped:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pods_answer_and_mail_alarms_and_outages() -> Result<()> {
    run_test("kubernetes", async |app| {
        let setup = Setup::plain(app).await?;
        let mut cluster = setup.apply(app).await?;
        check_reads_and_mails(&setup, &mut cluster).await?;
        check_other_pods_need_a_login(&cluster).await?;
        check_all_pods_are_scraped(app, &cluster).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn with_https_the_pods_answer_and_mail_alarms_and_outages() -> Result<()> {
    run_test("kubernetes-https", async |app| {
        let setup = Setup::https(app).await?;
        let mut cluster = setup.apply(app).await?;
        check_reads_and_mails(&setup, &mut cluster).await?;
        run_job(app, &cluster, "state-service export backup.jsonl").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_stores_reports_while_all_pods_wait_for_the_registry() -> Result<()> {
    run_test("kubernetes-registry", async |app| {
        let mut setup = Setup::plain(app).await?;
        let address = app.registry_url().split('/').nth(2).context("no host")?;
        let backend = Backend {
            address: address.to_owned(),
            probe: None,
        };
        let registry = Proxy::start("127.0.0.1", vec![backend], setup.client.clone()).await?;
        setup.registry_url = setup
            .registry_url
            .replace(address, &registry.address.to_string());
        let mut cluster = setup.apply(app).await?;
        start_instances(&setup, &mut cluster).await?;

        drop(registry);
        let topics = app.topics()?;
        let reports = app.names().reports;
        let with_new_schema = [0, 0x7f, 0, 0, 0, 0];
        // These keys reach all partitions.
        for site in (0..60).map(|number| format!("site-{number}.example")) {
            let key = Some(site.as_bytes());
            let value = Some(&with_new_schema[..]);
            topics.produce(&reports, None, key, value).await?;
        }
        for pod in INSTANCES {
            let instance = setup.instance(&cluster, pod)?;
            eventually("/readyz names the registry", TIMEOUT, async || {
                let error = instance.get("/readyz").await.err().context("it is ready")?;
                ensure!(error.to_string().contains("schema registry"), "{error}");
                Ok(())
            })
            .await?;
            cluster.check_probes(pod).await?;
        }

        let service = setup.service(&cluster)?;
        service.report(&["by-http.example"], "CLEAR").await?;
        let stored = topics.read(&reports).await?;
        ensure!(stored.iter().any(|one| one.key_text() == "by-http.example"));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pods_read_a_source_topic_with_files_from_the_config_map() -> Result<()> {
    run_test("kubernetes-sensors", async |app| {
        let files = ["hosts.toml", "suricata.toml", "inventory.toml", "routes.toml"];
        let example = project_path("examples/sensors");
        fs::create_dir(manifests_folder(app))?;
        for file in files {
            fs::copy(example.join(file), manifests_folder(app).join(file))?;
        }
        let (topics, source) = (app.topics()?, format!("{}-suricata", app.id()));
        topics.create(&source, 1).await?;
        let settings = format!(
            "literals:\n      - SCENARIO=/config/hosts.toml\n      - SOURCE_TOPIC={source}=/config/suricata.toml"
        );
        let edits = vec![
            ("files: []", format!("files: {files:?}")),
            ("literals:", settings),
            ("NOTIFIER_TO=on-call@example.com", "NOTIFIER_ROUTES=/config/routes.toml".to_owned()),
            // The example counts findings, so it rejects a quorum.
            ("\n      - QUORUM=1", String::new()),
        ];
        let setup = Setup::plain(app).await?;
        let mut cluster = Cluster::new(app, setup.render(app, edits).await?).await?;
        cluster.start(&[INSTANCES[0], NOTIFIERS[0]]).await?;

        let finding = serde_json::json!({
            "timestamp": common::now_ms(), "event_type": "alert", "src_ip": "10.0.0.11", "dest_ip": "10.0.0.21",
            "alert": {"severity": 1, "signature": "a shell"},
        });
        let finding = finding.to_string();
        topics.produce(&source, None, Some(b"ids-1"), Some(finding.as_bytes())).await?;
        let service = setup.service(&cluster)?;
        service.eventually_json("/v1/objects/web-1").await?;
        run_job(app, &cluster, "state-service export backup.jsonl").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_is_allowed_in_the_namespace_and_keeps_its_plain_probe() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let edits = [(COMPONENTS, COMPONENTS.replace("# ", ""))];
    let manifests = Manifests::edited(folder.path(), &edits).await?;
    let registry = manifests.get("StatefulSet", "registry")?;
    let probe = &registry["spec"]["template"]["spec"]["containers"][0]["readinessProbe"];
    ensure!(probe["httpGet"]["scheme"].is_null(), "{probe}");
    let pod = Pod::new("registry-0".to_owned(), registry.clone())?;
    let service = manifests.get("Service", "registry")?;
    ensure!(selects(&service["spec"]["selector"], pod.labels()));
    Ok(())
}

/// Temporary files are as large as a partition, so an `emptyDir` would fill the node's disk, or get the pod evicted.
fn check_temporary_files_go_to_a_claim(app: &Application, container: &Container) -> Result<()> {
    let folder = container.temporary_folder()?;
    ensure!(
        folder.starts_with(claims(app).canonicalize()?),
        "{folder:?}"
    );
    Ok(())
}

async fn run_job(app: &Application, cluster: &Cluster<'_>, command: &str) -> Result<()> {
    let job = cluster.job(&format!("{command} {LITTLE_MEMORY}"))?;
    job.run(&job.command).await?;
    check_temporary_files_go_to_a_claim(app, &job)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_jobs_of_the_manual_back_up_and_replace_a_large_state() -> Result<()> {
    run_test("kubernetes-jobs", async |app| {
        let setup = Setup::plain(app).await?;
        let mut cluster = setup.apply(app).await?;
        let pod = INSTANCES[0];
        cluster.start(&[pod]).await?;
        let service = setup.service(&cluster)?;
        service.add_many_objects().await?;

        let export = format!("state-service export backup.jsonl {LITTLE_MEMORY}");
        cluster.container(pod)?.run(&words(&export)).await?;
        check_temporary_files_go_to_a_claim(app, cluster.container(pod)?)?;

        let manual = fs::read_to_string(project_path("docs/operate/deploy.md"))?;
        let jobs = manual.lines().filter_map(|line| line.strip_prefix("job "));
        let jobs = Vec::from_iter(jobs.filter(|job| job.starts_with("state-service")));
        let [export, import, reset, repartition] = jobs[..] else {
            anyhow::bail!("the manual has other jobs: {jobs:?}");
        };
        run_job(app, &cluster, export).await?;
        let mut objects = MANY;
        for command in [import, reset, repartition] {
            cluster.stop(pod).await?;
            run_job(app, &cluster, command).await?;
            cluster.start(&[pod]).await?;
            // New reports count only after the replay of their partition, which the next command needs.
            let sites = Vec::from_iter((0..100).map(|number| format!("new-{}", objects + number)));
            service.report(&sites, "CLEAR").await?;
            objects += sites.len();
            service.has_objects(objects).await?;
        }
        ensure!(service.json("/v1/cluster").await?["partitions"] == 16);
        Ok(())
    })
    .await
}
