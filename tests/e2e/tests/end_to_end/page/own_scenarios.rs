//! Tests that the page reads well for scenarios that it was not made for: nested reports, numbers, and sensors.

use anyhow::{Result, ensure};
use common::now_ms;
use e2e::{Application, Browser, Service, run_test};
use serde_json::{Value, json};
use tokio::process::Command;

use super::{be_a_phone, be_operator, gives, go_to, post_reports, shows};
use crate::integrations::sensors;

const LAPTOP: (u32, u32) = (1366, 768);

/// A script that returns the ids in the list.
const LISTED: &str =
    "return [...document.querySelectorAll('#rows tr')].map((row) => row.dataset.id).sort()";

/// A script that returns the heads of the columns that can be read in full.
const COLUMNS: &str = "return [...document.querySelectorAll('#head th:not(.pick)')]\
    .filter((head) => head.clientWidth && head.scrollWidth <= head.clientWidth).map((head) => head.innerText)";

const QUEUES: &str = r#"
name = "queues"
rule = "median"
freshness = "1h"
quorum = 3
measurement = "waiting"
unit = "jobs"
verdicts = [
  { name = "FLOWS", severity = "normal" },
  { name = "LAGS", severity = "warning", from = 200 },
  { name = "STALLS", severity = "critical", from = 1000 },
]
fields = { waiting = "number", team = "text" }
"#;

async fn on_page_of(
    app: &Application,
    service: &Service,
    test: impl AsyncFnOnce(&Browser, &Service) -> Result<()>,
) -> Result<()> {
    let browser = Browser::open(app, LAPTOP, &[]).await?;
    service.ready().await?;
    browser.go(&service.url().await?).await?;
    be_operator(&browser, "ann").await?;
    test(&browser, service).await?;
    browser.close().await
}

/// Runs the command of the empty page in a shell, and waits for its vote about `object`.
async fn send_the_example(browser: &Browser, object: &str) -> Result<()> {
    let command = shows(browser, ".first-steps pre", "curl").await?;
    let mut shell = Command::new("sh");
    shell.args(["-c", &command]).env("no_proxy", "*");
    let output = shell.output().await?;
    ensure!(output.status.success(), "{output:?}");
    let row = format!("#rows tr[data-id='{object}']");
    shows(browser, &row, "only 1").await.map(drop)
}

async fn filter_by(browser: &Browser, field: &str) -> Result<()> {
    let script = "const menu = document.getElementById('field'); menu.value = arguments[0]; menu.dispatchEvent(new Event('change'))";
    browser.run(script, json!([field])).await.map(drop)
}

async fn acknowledge(browser: &Browser, id: &str) -> Result<()> {
    let cell = format!("#rows tr[data-id='{id}'] .taken");
    browser.point(&format!("{cell} button"), true).await?;
    shows(browser, &cell, "✓ ann").await.map(drop)
}

fn payment(provider: &str, probe: &str, region: &str) -> Value {
    json!({
        "provider": provider, "origin": {"probe": probe, "region": region}, "at": now_ms(), "amount": 120.1,
        "result": {"Refused": {"reason": "timeout"}},
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn payments_have_labelled_reports_and_no_count_of_votes_as_their_reason() -> Result<()> {
    run_test("page-payments", async |app| {
        let service = app.scenario("payments", "a", &[("freshness", "1h")])?;
        on_page_of(app, &service, check_payments).await
    })
    .await
}

async fn check_payments(browser: &Browser, service: &Service) -> Result<()> {
    shows(browser, ".first-steps", "An alarm needs 2 agents").await?;
    send_the_example(browser, "example-provider").await?;
    service.api().await?.delete("example-provider").await?;

    // Both probes of paynow are in one region, which is not enough.
    let reports = json!([
        payment("paynow", "berlin", "eu"),
        payment("paynow", "paris", "eu"),
        payment("acme-bank", "berlin", "eu"),
        payment("acme-bank", "ohio", "us"),
    ]);
    post_reports(service, reports).await?;
    shows(browser, "#headline h1", "acme-bank: fails").await?;
    shows(browser, ".cards", "No alarm, although 2 agents say “fails”").await?;
    shows(browser, "#rows", "timeout\ttransfers\t240.2").await?;
    let columns = [
        "Object",
        "Cause",
        "Team",
        "Lost amount",
        "Since",
        "Votes",
        "Acknowledged by",
    ];
    gives(browser, COLUMNS, json!(columns)).await?;
    acknowledge(browser, "acme-bank").await?;
    shows(browser, "#headline", "acknowledged by ann").await?;

    browser.point("#rows .name a", true).await?;
    gives(browser, "return document.activeElement.id", json!("panel")).await?;
    let first_report = "return document.querySelector('#panel .said')?.innerText.trim()";
    let expected = "region eu, refused: timeout, amount 120.10";
    gives(browser, first_report, json!(expected)).await?;
    shows(browser, "[aria-label=Why]", "from the reports of 2 agents").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_numeric_rule_file_has_its_fields_and_long_ids_keep_their_ends() -> Result<()> {
    run_test("page-queues", async |app| {
        let rules = app.folder().join("queues.toml");
        std::fs::write(&rules, QUEUES)?;
        let service = app.state_service("a", &[("scenario", &rules.display().to_string())])?;
        on_page_of(app, &service, check_queues).await
    })
    .await
}

async fn check_queues(browser: &Browser, service: &Service) -> Result<()> {
    shows(browser, ".first-steps", "An alarm needs 3 agents").await?;
    send_the_example(browser, "example-object").await?;
    service.api().await?.delete("example-object").await?;

    let shards =
        [1, 2].map(|n| format!("orders.fulfilment.warehouse-frankfurt.priority.shard-0{n}"));
    for (queue, waiting, team) in [
        (&*shards[0], 250, "shop"),
        (&*shards[1], 320, "shop"),
        ("emails", 3, "shop"),
        ("invoices", 1_450, "billing"),
    ] {
        let report = |agent| json!({"object_id": queue, "agent_id": agent, "waiting": waiting, "team": team});
        post_reports(service, json!(["a", "b", "c"].map(report))).await?;
    }
    shows(browser, "#headline h1", "invoices: stalls").await?;
    shows(browser, "#rows tr:first-child", "1,450 jobs").await?;
    let columns = [
        "Object",
        "Value",
        "Trend",
        "Team",
        "Since",
        "Votes",
        "Acknowledged by",
    ];
    gives(browser, COLUMNS, json!(columns)).await?;

    filter_by(browser, "team:shop").await?;
    gives(browser, LISTED, json!(shards)).await?;
    shows(browser, ".cards", "emails").await?;
    filter_by(browser, "team:billing").await?;
    gives(browser, LISTED, json!(["invoices"])).await?;
    gives(
        browser,
        "return document.querySelectorAll('.cards li').length",
        json!(0),
    )
    .await?;

    be_a_phone(browser).await?;
    go_to(browser, "#/").await?;
    shows(browser, "#rows tr:first-child", "stalls · 1,450 jobs").await?;
    // For the rows and the bars of both shards: is the start of the name cut, and its end within its cell?
    let ends = "return [...document.querySelectorAll('#rows .start, #scroll .names .start')].map((start) => { \
            const end = new Range(); end.selectNode(start.nextSibling); \
            const cell = start.closest('td, .names').getBoundingClientRect(); \
            return start.scrollWidth > start.clientWidth && end.getBoundingClientRect().right <= cell.right })";
    gives(browser, ends, json!([true, true, true, true])).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sensors_example_shows_each_finding_and_who_released_the_host() -> Result<()> {
    run_test("page-sensors", async |app| {
        let service = sensors::start_service(app)?;
        sensors::simulate(app).await?;
        on_page_of(app, &service, check_sensors).await
    })
    .await
}

async fn check_sensors(browser: &Browser, _: &Service) -> Result<()> {
    shows(browser, "#headline h1", "2 objects: compromised").await?;
    shows(
        browser,
        ".cards",
        "No alarm, although 1 agent says “compromised”",
    )
    .await?;
    let columns = [
        "Object",
        "Cause",
        "Team",
        "Since",
        "Votes",
        "Acknowledged by",
    ];
    gives(browser, COLUMNS, json!(columns)).await?;
    filter_by(browser, "team:shop").await?;
    gives(browser, LISTED, json!(["web-1"])).await?;
    acknowledge(browser, "web-1").await?;

    let findings = [
        "Shell from a web server",
        "Shell command in a database query",
    ];
    browser.point("#rows .name a", true).await?;
    // The list has only the worst finding.
    shows(browser, "#rows .kind", findings[0]).await?;
    for finding in findings {
        shows(browser, "[aria-label=Findings]", finding).await?;
    }
    let link = "return document.querySelector('#panel a[href*=incidents]').hash";
    let incident = browser.run(link, json!([])).await?;
    browser.point("#panel [value=release]", true).await?;
    browser.point("#panel .go", true).await?;
    shows(browser, "#panel .verdict", "clean").await?;

    go_to(browser, incident.as_str().unwrap_or_default()).await?;
    shows(browser, "[aria-label=Story]", "ann released the alarm").await?;
    for finding in findings {
        shows(browser, "[aria-label=Story]", &format!("found: {finding}")).await?;
    }
    shows(browser, "#panel .facts", "Team\nshop")
        .await
        .map(drop)
}
