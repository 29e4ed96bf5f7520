//! Plays a night on call: an attack, a storm, an acknowledgement, a pause, agents that die, a notifier that is killed, and
//! the end. People get mails, and a pager is behind a real Alertmanager.

use std::{collections::BTreeMap, convert::Infallible, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use axum::{Json, Router};
use common::{
    now_ms,
    schema::{
        INCIDENT_MESSAGE, IncidentMessage, SITE_ATTACK_REPORT, SiteAttackReport,
        SiteAttackVerdict::{self, Clear, UnderAttack},
    },
};
use e2e::{Application, TIMEOUT, installed, run_test, until};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions, mail::Message, port::Port};
use tokio::{process::Command, sync::watch};

use crate::report;

const ALERTMANAGER: &str = "prometheus-alertmanager";
const SITES: usize = 61;
const ENDS_AFTER: &str = "15s";
const PAUSE_MS: i64 = 10_000;

fn site(number: usize) -> String {
    format!("s{number:02}.example.com")
}

/// By object: the status and the summary of each page.
type Pages = BTreeMap<String, Vec<(String, String)>>;

/// An Alertmanager that pages for each object with a critical alert.
struct Pager {
    url: String,
    pages: Arc<Mutex<Pages>>,
    _running: (tokio::process::Child, Port),
}

impl Pager {
    async fn start(folder: &Path) -> Result<Self> {
        let pages: Arc<Mutex<Pages>> = Arc::default();
        let got = Arc::clone(&pages);
        let take = async move |Json(body): Json<Value>| {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let page = (
                text(&body["status"]),
                text(&body["commonAnnotations"]["summary"]),
            );
            let object = text(&body["groupLabels"]["object"]);
            got.lock().entry(object).or_default().push(page);
        };
        let hook = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let settings = json!({
            "route": {
                "receiver": "nobody", "group_by": ["object"], "group_wait": "100ms", "group_interval": "1s",
                "routes": [{"receiver": "pager", "matchers": ["severity = critical", "team = network"]}],
            },
            "receivers": [
                {"name": "nobody"},
                {"name": "pager", "webhook_configs": [{"url": format!("http://{}", hook.local_addr()?)}]},
            ],
        });
        tokio::spawn(axum::serve(hook, Router::new().fallback(take)).into_future());
        // JSON is YAML, too.
        std::fs::write(folder.join("alertmanager.yml"), settings.to_string())?;
        let port = Port::reserve()?;
        let address = format!("127.0.0.1:{}", port.number());
        let child = Command::new(ALERTMANAGER)
            .current_dir(folder)
            .args([
                "--config.file=alertmanager.yml",
                "--storage.path=alertmanager",
            ])
            .args([
                "--cluster.listen-address=",
                "--web.listen-address",
                &address,
            ])
            .stderr(std::fs::File::create(folder.join("alertmanager.log"))?)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self {
            url: format!("http://{address}"),
            pages,
            _running: (child, port),
        })
    }
}

/// Two agents report twice a second. `says` has their verdict, and the number of sites about which they report.
async fn agents(
    app: &Application,
    says: watch::Receiver<(SiteAttackVerdict, usize)>,
) -> Result<Infallible> {
    let (topics, mut rounds) = (
        app.topics()?,
        tokio::time::interval(Duration::from_millis(500)),
    );
    let topic = &topics.names().reports;
    let encoder = topics.registry().encoder(topic, SITE_ATTACK_REPORT).await;
    let send = async |report: &SiteAttackReport| {
        let (key, value) = (report.object_id.as_bytes(), encoder.encode(report)?);
        topics.produce(topic, None, Some(key), Some(&value)).await
    };
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let ((verdict, sites), sequence) = (*says.borrow(), now_ms());
        let of = |number| {
            ["waf-1", "waf-2"].map(|agent| report(&site(number), agent, verdict, sequence))
        };
        let reports: Vec<_> = (0..sites).flat_map(of).collect();
        try_join_all(reports.iter().map(send)).await?;
    }
}

/// What the archive says that each recipient was told about each incident.
async fn archived(app: &Application) -> Result<BTreeMap<(String, String), Vec<String>>> {
    let topics = app.topics()?;
    let decoder = common::avro::Decoder::<IncidentMessage>::new(INCIDENT_MESSAGE)?;
    let mut told: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in topics.read(&topics.names().incidents).await? {
        let (id, datum) = common::avro::wire::split(record.value.as_deref().context("no value")?)?;
        let schema = topics.registry().resolve(id).await?;
        if schema.name.ends_with("IncidentMessage") {
            let message = decoder.decode(&schema, datum)?;
            ensure!(record.key_text() == message.incident_id);
            let key = (message.recipient, message.incident_id);
            told.entry(key).or_default().push(message.news);
        }
    }
    Ok(told)
}

/// Waits until the archive says that both recipients know this news about all sites.
async fn both_know(app: &Application, news: &str) -> Result<()> {
    let look = async || {
        let told = archived(app).await?.into_values();
        Ok(told
            .filter(|told| told.last().is_some_and(|last| last == news))
            .count())
    };
    until(news, TIMEOUT, look, |knowing| *knowing == 2 * SITES).await?;
    Ok(())
}

async fn night(app: &Application, says: watch::Sender<(SiteAttackVerdict, usize)>) -> Result<()> {
    let flags = [
        ("freshness", "6s"),
        ("incident-ends-after", ENDS_AFTER),
        ("partitions", "2"),
    ];
    let service = app.state_service("a", &flags)?;
    let pager = Pager::start(app.folder()).await?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    let routes = format!(
        "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com', 'alertmanager+{}']\nlabels = {{ team = 'network' }}",
        pager.url
    );
    let smtp = format!("smtp://{}", catcher.address());
    let start = |name, keep_firing, interval| {
        let flags = [
            ("group-wait", "2s"),
            ("group-interval", interval),
            ("keep-firing-for", keep_firing),
        ];
        app.notifier(name, &smtp, &routes, &flags)
    };
    // Without this setting, the mail about the silent agents would wait for a minute.
    let mut first = start("first", ENDS_AFTER, "20s")?;
    service.ready().await?;
    first.ready().await?;
    let api = service.api().await?;
    let all_are = async |verdict: &str| {
        let query = format!("?verdict={verdict}&limit=100");
        let look = async || Ok(api.list(&query).await?.objects.len());
        until(verdict, TIMEOUT, look, |sites| *sites == SITES).await
    };

    says.send((UnderAttack, 1))?;
    catcher.wait_for_count(1, TIMEOUT).await?;
    says.send((UnderAttack, SITES))?;
    both_know(app, "UNDER ATTACK").await?;

    let take = async |number| {
        let path = format!("/v1/objects/{}/acknowledgement?wait=10s", site(number));
        let body = json!({"operator": "ann"});
        api.request(Method::PUT, &path, Some(&body))
            .await?
            .json::<Value>()
    };
    try_join_all((0..SITES).map(take)).await?;

    says.send((Clear, SITES))?;
    let back_ms = now_ms() + PAUSE_MS;
    all_are("CLEAR").await?;
    until(
        "the pause ends",
        TIMEOUT,
        async || Ok(now_ms()),
        |now| *now > back_ms,
    )
    .await?;
    says.send((UnderAttack, SITES))?;
    all_are("UNDER_ATTACK").await?;

    says.send((UnderAttack, 0))?;
    both_know(app, "AGENTS SILENT").await?;
    // A notifier that is killed before it has stored the outcome may send the same mail again.
    let is_stored = async || {
        let mut rows = app
            .topics()?
            .read(&format!("{}.notifier", app.id()))
            .await?;
        rows.retain(|row| row.key_text() == "recipient/ops@example.com");
        let row = rows.pop().and_then(|row| row.value).unwrap_or_default();
        Ok(serde_json::from_slice::<Value>(&row)?["row"]["sending"].is_null())
    };
    until("the outcome is stored", TIMEOUT, is_stored, |is| *is).await?;
    first.kill().await?;

    // This notifier leaves it to the state service when an incident is over.
    let _second = start("second", "", "5s")?;
    says.send((Clear, SITES))?;
    both_know(app, "over").await?;
    let look = async || Ok(pager.pages.lock().values().map(Vec::len).sum::<usize>());
    until("the pager has all ends", TIMEOUT, look, |n| *n >= 2 * SITES).await?;

    for (object, pages) in pager.pages.lock().iter() {
        let page = |status: &str| (status.to_owned(), format!("{object} is UNDER_ATTACK"));
        ensure!(*pages == [page("firing"), page("resolved")], "{pages:?}");
    }
    for (to, told) in archived(app).await? {
        ensure!(
            told == ["UNDER ATTACK", "AGENTS SILENT", "over"],
            "{to:?}: {told:?}"
        );
    }
    let mails = catcher.messages();
    let subjects: Vec<String> = mails.iter().map(Message::subject).collect();
    println!("{subjects:#?}");
    let begins = [
        "UNDER ATTACK s00",
        "UNDER ATTACK 60 objects",
        "AGENTS SILENT 61 objects",
        "CLEAR 61 objects",
    ];
    let is_right = (subjects.iter().zip(begins)).all(|(subject, begin)| subject.starts_with(begin));
    ensure!(is_right && subjects.len() == begins.len(), "{subjects:#?}");
    let end = mails[3].text();
    ensure!(
        end.contains("61 acknowledged by ann")
            && end.matches("acknowledged by ann after").count() == 10,
        "{end}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_night_is_four_mails_and_one_page_for_each_site() -> Result<()> {
    installed(ALERTMANAGER)?;
    run_test("night", async |app| {
        let (says, heard) = watch::channel((Clear, 0));
        tokio::select! {
            ended = night(app, says) => ended,
            Err(error) = agents(app, heard) => Err(error),
        }
    })
    .await
}
