//! Tests the ways by which monitors become agents: many reports in one request, webhooks, and real Prometheus servers.

use std::{collections::BTreeSet, fs, sync::Arc, time::Instant};

use anyhow::{Context as _, Result, ensure};
use common::{now_ms, schema::ObjectState};
use e2e::{Api, Application, TIMEOUT, installed, run_test, until};
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions, mail::Message, port::Port};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    process::{Child, Command},
};

const SITE: &str = "shop.example.com";
/// The token of the agent `waf-1`, and its SHA-256.
const TOKEN: &str = "token-of-waf-1";
const TOKEN_SHA256: &str = "7a3fcd478f5dfa84f9aa5f1840eb62c0cd52b5c18f2cf2e6712a62384a94bcb6";

/// Posts a body without a `Content-Type`, as CrowdSec does. Returns the status and the answer.
async fn post(
    api: &Api,
    path: &str,
    headers: &[(&str, &str)],
    body: impl ToString,
) -> Result<(u16, Value)> {
    let client = e2e::api::client_builder().build()?;
    let mut request = client
        .post(format!("{}{path}", api.url()))
        .body(body.to_string());
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let answer = request.send().await?;
    Ok((answer.status().as_u16(), answer.json().await?))
}

async fn state_when(
    api: &Api,
    id: &str,
    wanted: impl Fn(&ObjectState) -> bool,
) -> Result<ObjectState> {
    until(
        &format!("the state of {id}"),
        TIMEOUT,
        async || api.state(id).await,
        wanted,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn many_reports_come_in_one_request() -> Result<()> {
    run_test("batches", async |app| {
        let service = app.state_service("a", &[("votes-for", "UNDER_ATTACK=2"), ("partitions", "2"), ("freshness", "1h")])?;
        service.ready().await?;
        let api = service.api().await?;
        let vote = |agent: &str, verdict: &str| json!({"object_id": SITE, "agent_id": agent, "verdict": verdict});
        let with = |name: &str, value: Value| {
            let mut report = vote("f", "CLEAR");
            report[name] = value;
            report.to_string()
        };
        let lines = [
            vote("a", "CLEAR").to_string(),
            vote("a", "UNDER_ATTACK").to_string(),
            with("verdict", "FINE".into()),
            "{\"object_id\":".to_owned(),
            with("observed_at_ms", (now_ms() + 3_600_000).into()),
            with("object_id", "".into()),
            with("detail", "x".repeat(300_000).into()),
            with("observed_at", 1.into()),
            with("observed_at_ms", (now_ms() - 7_200_000).into()),
        ];
        let (status, answer) = post(&api, "/v1/reports", &[], lines.join("\r\n")).await?;
        let remarks = |list: &str| -> Vec<Value> {
            let remarks = answer[list].as_array().into_iter().flatten();
            remarks.map(|one| json!([one["index"], one["status"]])).collect()
        };
        let expected = json!([202, 4, [[2, 422], [3, 422], [5, 422], [6, 413], [7, 422]], [[4, 202], [8, 202]]]);
        ensure!(json!([status, answer["accepted"], remarks("refused"), remarks("warnings")]) == expected, "{answer}");

        let others = json!([vote("b", "CLEAR"), vote("c", "CLEAR"), vote("d", "CLEAR"), vote("e", "UNDER_ATTACK")]);
        post(&api, "/v1/reports", &[], others).await?;
        let state = state_when(&api, SITE, |state| state.verdict == "UNDER_ATTACK").await?;
        ensure!(state.why.as_deref() == Some("2 votes for UNDER_ATTACK, 2 needed"), "{state:?}");

        let form = [("origin", "http://other.example"), ("content-type", "text/plain")];
        ensure!(post(&api, "/v1/reports", &form, vote("g", "CLEAR")).await?.0 == 415);
        ensure!(post(&api, "/v1/reports", &[], "{}\n".repeat(10_001)).await?.0 == 413);
        ensure!(post(&api, "/v1/reports", &[], "{}").await?.0 == 422);

        let report = |site| format!("{{\"object_id\":\"s{site}.example.com\",\"agent_id\":\"a\",\"verdict\":\"CLEAR\"}}\n");
        let (_, answer) = post(&api, "/v1/reports", &[], (0..10_000).map(report).collect::<String>()).await?;
        ensure!(answer["accepted"] == 10_000, "{answer}");
        let objects = async || Ok(api.request(Method::GET, "/v1/summary", None).await?.body["objects"].clone());
        until("all objects exist", TIMEOUT, objects, |objects| *objects == 10_001).await?;
        ensure!(app.topics()?.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_vote_in_a_scenario_from_a_file() -> Result<()> {
    run_test("hooks", async |app| {
        let mapping = "object = '/url'\nagent = '/from'\nfields = { latency_ms = '/took' }";
        fs::write(app.folder().join("pinger.toml"), mapping)?;
        let slow = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scenarios/from-file/site-slow.toml");
        let service = app.state_service("a", &[("scenario", slow), ("mapping", "pinger.toml"), ("partitions", "2")])?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
        let notifier = app.notifier("notifier", &format!("smtp://{}", catcher.address()), routes, &[])?;
        service.ready().await?;
        notifier.ready().await?;
        let api = service.api().await?;
        let ping = |from: &str, took: Value| json!({"url": "https://shop.example.com/", "from": from, "took": took});
        let pings = json!([ping("a", 217.into()), ping("b", "480".into()), ping("c", Value::Null)]);
        let (status, answer) = post(&api, "/v1/hooks/pinger", &[], pings).await?;
        let why = answer["refused"][0]["detail"].as_str().unwrap_or_default();
        ensure!(status == 202 && answer["accepted"] == 2 && why.contains("missing field `latency_ms`"), "{answer}");
        let state = state_when(&api, SITE, |state| state.verdict == "SLOW").await?;
        let why = "median 210 ms, SLOW from 200";
        ensure!(state.why.as_deref() == Some(why) && state.scenario == "site-slow", "{state:?}");
        ensure!(api.reports(SITE).await?[0].report["latency_ms"] == 217.0);
        let mail = catcher.wait_for_count(1, TIMEOUT).await?.remove(0);
        ensure!(mail.subject().contains("480 ms"), "{}", mail.subject());
        ensure!(mail.text().contains(why) && mail.html().contains(why), "{}", mail.text());
        let (status, answer) = post(&api, "/v1/hooks/nagios", &[], "{}").await?;
        ensure!(status == 404 && answer.to_string().contains("pinger, prometheus"), "{answer}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_login_of_a_monitor_is_its_agent() -> Result<()> {
    run_test("hook-login", async |app| {
        let access = format!(
            "[[tokens]]\nname = 'waf-1'\nsha256 = '{TOKEN_SHA256}'\nroles = ['report', 'read']"
        );
        fs::write(app.folder().join("access.toml"), access)?;
        let flags = [
            ("scenario", "site-down"),
            ("access-file", "access.toml"),
            ("partitions", "1"),
        ];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let api = service.api().await?;
        let login = format!("Bearer {TOKEN}");
        let login = [("authorization", login.as_str())];
        let alerts = json!([{"labels": {"instance": SITE, "agent": "somebody-else"}}]);
        ensure!(post(&api, "/api/v2/alerts", &[], &alerts).await?.0 == 401);
        ensure!(
            post(&api, "/api/v2/alerts?agent=other", &login, &alerts)
                .await?
                .0
                == 403
        );
        ensure!(post(&api, "/api/v2/alerts", &login, &alerts).await?.0 == 200);
        let topics = app.topics()?;
        let states = until(
            "a state",
            TIMEOUT,
            async || topics.states_of(SITE).await,
            |states| !states.is_empty(),
        )
        .await?;
        let votes = &states[0].as_ref().context("deleted")?.votes;
        ensure!(
            votes.len() == 1 && votes[0].agent_id == "waf-1" && votes[0].verdict == "DOWN",
            "{votes:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_counts_and_faults_of_monitors_are_named() -> Result<()> {
    run_test("storm", async |app| {
        let service = app.state_service("a", &[("scenario", "site-down"), ("partitions", "2")])?;
        service.ready().await?;
        let api = service.api().await?;
        let alert = |site: usize| {
            let labels = json!({"alertname": "Failed", "instance": format!("https://me:secret@s{site}.example.com")});
            json!({"status": "firing", "labels": labels, "silenceURL": "x".repeat(2_000)})
        };
        let storm = json!({"alerts": (0..2_000).map(alert).collect::<Vec<_>>(), "truncatedAlerts": 9});
        for agent in ["berlin", "paris"] {
            let (status, answer) = post(&api, &format!("/v1/hooks/grafana?agent={agent}"), &[], &storm).await?;
            ensure!(status == 202 && answer["accepted"] == 2_000 && answer["warnings"][0]["index"] == 2_000, "{answer}");
        }
        let summary = async || Ok(api.request(Method::GET, "/v1/summary", None).await?.body);
        until("all sites are down", TIMEOUT, summary, |summary| summary["verdicts"][1]["objects"] == 2_000).await?;
        let all_bad = json!({"alerts": vec![json!({}); 10_001]});
        let (status, answer) = post(&api, "/v1/hooks/grafana", &[], all_bad).await?;
        ensure!(status == 422 && answer["refused"].as_array().map(Vec::len) == Some(10_000));

        for behind_ms in [61_000, 60_000, 59_000] {
            let alerts = json!([{"labels": {"instance": SITE, "agent": "rome"}, "endsAt": now_ms() - behind_ms}]);
            ensure!(post(&api, "/api/v2/alerts", &[], alerts).await?.0 == 200);
        }
        let state = state_when(&api, SITE, |state| !state.votes.is_empty()).await?;
        ensure!(state.votes[0].verdict == "DOWN", "{state:?}");
        let log = async || Ok(service.log().lines_with("a monitor needs attention").concat());
        let names_all = |log: &String| ["berlin", "paris", "9 alerts", "rome", "behind"].iter().all(|word| log.contains(word));
        until("the log names the monitors", TIMEOUT, log, names_all).await?;
        let has_password = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("secret");
        let records = app.topics()?.read(&app.names().reports).await?;
        ensure!(!records.iter().flat_map(|record| [&record.key, &record.value]).flatten().any(|bytes| has_password(bytes)));
        Ok(())
    })
    .await
}

const PROMETHEUS: &str = "prometheus";
const BLACKBOX: &str = "prometheus-blackbox-exporter";
const PLACES: [&str; 3] = ["berlin", "paris", "rome"];
/// One place at a time cannot reach this site.
const CUT_OFF: &str = "cut-off.example.com";
/// This site has real outages.
const FAILING: &str = "failing.example.com";
const ROUNDS: usize = 100;

/// A web server for both sites. It closes the connection if the path `/{site}/{place}` is in `unreachable`.
struct Sites {
    url: String,
    unreachable: Arc<Mutex<BTreeSet<String>>>,
}

impl Sites {
    async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let unreachable: Arc<Mutex<BTreeSet<String>>> = Arc::default();
        let closed = Arc::clone(&unreachable);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut request = [0; 2_000];
                let length = client.read(&mut request).await.unwrap_or_default();
                let request = String::from_utf8_lossy(&request[..length]);
                if !closed
                    .lock()
                    .contains(request.split(' ').nth(1).unwrap_or_default())
                {
                    drop(
                        client
                            .write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
                            .await,
                    );
                }
            }
        });
        Ok(Self { url, unreachable })
    }

    /// Makes `site` unreachable from exactly these places, and waits until they, and only they, vote DOWN.
    async fn cut(&self, api: &Api, site: &str, places: &[&str]) -> Result<ObjectState> {
        self.unreachable.lock().retain(|path| !path.contains(site));
        self.unreachable
            .lock()
            .extend(places.iter().map(|place| format!("/{site}/{place}")));
        let has_votes = |state: &ObjectState| {
            let down = state.votes.iter().filter(|vote| vote.verdict == "DOWN");
            down.map(|vote| vote.agent_id.as_str())
                .eq(places.iter().copied())
        };
        state_when(api, site, has_votes).await
    }
}

/// Starts the blackbox exporter and the Prometheus of one place. Returns when Prometheus knows where to send alerts.
async fn monitor(
    app: &Application,
    place: &str,
    sites: &Sites,
    service: &Api,
) -> Result<[(Child, Port); 2]> {
    let folder = app.folder().join(place);
    fs::create_dir(&folder)?;
    let start =
        |program: &str, name: &str, settings: Value, more: &[&str]| -> Result<(Child, Port)> {
            // JSON is YAML, too.
            fs::write(folder.join(format!("{name}.yml")), settings.to_string())?;
            let port = Port::reserve()?;
            let child = Command::new(program)
                .current_dir(&folder)
                .arg(format!("--config.file={name}.yml"))
                .arg(format!("--web.listen-address=127.0.0.1:{}", port.number()))
                .args(more)
                .stderr(fs::File::create(
                    app.folder().join(format!("{place}-{name}.log")),
                )?)
                .kill_on_drop(true)
                .spawn()?;
            Ok((child, port))
        };
    let modules =
        json!({"modules": {"http": {"prober": "http", "http": {"preferred_ip_protocol": "ip4"}}}});
    // On a busy machine, a timeout must neither fail a probe nor end an alert.
    let blackbox = start(BLACKBOX, "blackbox", modules, &["--timeout-offset=-30"])?;
    let rules = json!({"groups": [{"name": "probes", "rules": [{"alert": "ProbeFailed", "expr": "last_over_time(probe_success[1m]) == 0"}]}]});
    fs::write(folder.join("rules.yml"), rules.to_string())?;
    let job = |site: &str| {
        json!({
            "job_name": site, "metrics_path": "/probe",
            "params": {"module": ["http"], "target": [format!("{}/{site}/{place}", sites.url)]},
            "static_configs": [{"targets": [format!("127.0.0.1:{}", blackbox.1.number())], "labels": {"instance": format!("https://{site}")}}],
        })
    };
    let settings = json!({
        "global": {"scrape_interval": "250ms", "evaluation_interval": "100ms", "external_labels": {"agent": place}},
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": [service.url().trim_start_matches("http://")]}]}]},
        "rule_files": ["rules.yml"],
        "scrape_configs": [job(CUT_OFF), job(FAILING)],
    });
    let prometheus = start(
        PROMETHEUS,
        "prometheus",
        settings,
        &["--storage.tsdb.path=data"],
    )?;
    let url = format!(
        "http://127.0.0.1:{}/api/v1/alertmanagers",
        prometheus.1.number()
    );
    let client = e2e::api::client_builder().build()?;
    let look = async || Ok(client.get(&url).send().await?.text().await?);
    until("Prometheus knows the service", TIMEOUT, look, |text| {
        text.contains("/api/v2/alerts")
    })
    .await?;
    Ok([blackbox, prometheus])
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_prometheus_servers_must_agree() -> Result<()> {
    installed(PROMETHEUS)?;
    installed(BLACKBOX)?;
    run_test("prometheus", async |app| {
        let flags = [("scenario", "site-down"), ("partitions", "1"), ("incident-ends-after", "100ms")];
        let service = app.state_service("a", &flags)?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
        let notifier = app.notifier("notifier", &format!("smtp://{}", catcher.address()), routes, &[("keep-firing-for", "")])?;
        service.ready().await?;
        notifier.ready().await?;
        let (api, sites) = (service.api().await?, Sites::start().await?);
        let _running = futures_util::future::try_join_all(PLACES.map(|place| monitor(app, place, &sites, &api))).await?;

        let cut_off = async {
            for place in PLACES.into_iter().cycle().take(ROUNDS) {
                sites.cut(&api, CUT_OFF, &[place]).await?;
                sites.cut(&api, CUT_OFF, &[]).await?;
            }
            anyhow::Ok(())
        };
        let outages = async {
            let (began, mut slowest_ms) = (Instant::now(), 0);
            for round in 0..ROUNDS {
                let state = sites.cut(&api, FAILING, &PLACES).await?;
                catcher.wait_for_count(2 * round + 1, TIMEOUT).await?;
                let mut votes_ms: Vec<i64> = state.votes.iter().map(|vote| vote.observed_at_ms).collect();
                votes_ms.sort_unstable();
                slowest_ms = slowest_ms.max(now_ms() - votes_ms[1]);
                sites.cut(&api, FAILING, &[]).await?;
                catcher.wait_for_count(2 * round + 2, TIMEOUT).await?;
            }
            println!("{ROUNDS} outages in {:.0?}; from the second vote to the mail at most {slowest_ms} ms", began.elapsed());
            Ok(slowest_ms)
        };
        let ((), slowest_ms) = tokio::try_join!(cut_off, outages)?;
        ensure!(slowest_ms < 10_000, "{slowest_ms} ms");
        let subjects: Vec<String> = catcher.messages().iter().map(Message::subject).collect();
        let expected = ["DOWN", "ALERTS ENDED"].map(|verdict| format!("{verdict} {FAILING}"));
        let is_right = subjects.iter().zip(expected.iter().cycle()).all(|(subject, begin)| subject.starts_with(begin));
        ensure!(is_right && subjects.len() == 2 * ROUNDS, "{subjects:#?}");
        let states = app.topics()?.states_of(CUT_OFF).await?;
        ensure!(states.iter().flatten().all(|state| state.verdict != "DOWN"));
        Ok(())
    })
    .await
}
