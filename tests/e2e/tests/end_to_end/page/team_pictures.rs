//! Makes the manual's pictures of an installation with several scenarios. Its sites and their past incidents are made up.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use common::{
    now_ms,
    schema::{INCIDENT_EVENT, IncidentEvent},
};
use e2e::{Application, Browser, run_test};
use reqwest::Method;
use serde_json::json;

use super::{
    SCREEN, be_a_phone, emulate, fill_in, gives, go_to,
    installation::{Installation, report_all, scenario_file, write},
    pictures::picture,
    shows,
};

/// Takes a picture on a phone and one at a desk, as soon as the element shows the text.
async fn take(browser: &Browser, name: &str, selector: &str, text: &str) -> Result<()> {
    shows(browser, selector, text).await?;
    let still = "document.activeElement.blur(); return document.getAnimations().length";
    be_a_phone(browser).await?;
    gives(browser, still, json!(0)).await?;
    picture(browser, &format!("{name}-phone")).await?;
    let desk = json!({"width": 1440, "height": 860, "deviceScaleFactor": 1, "mobile": false});
    emulate(browser, "Emulation.setDeviceMetricsOverride", desk).await?;
    gives(browser, still, json!(0)).await?;
    picture(browser, name).await
}

const DAY_MS: i64 = 86_400_000;

/// The index of a site, how many days ago it was down, and for how many minutes. The oldest comes first.
const OUTAGES: [(usize, i64, i64); 8] = [
    (3, 27, 4),
    (9, 22, 12),
    (0, 17, 3),
    (1, 17, 3),
    (6, 11, 47),
    (12, 8, 2),
    (6, 4, 9),
    (19, 2, 6),
];

/// Imports sites that have been monitored for weeks into `site-down`, which must be stopped. Reports cannot create such a past.
async fn import_sites(app: &Application, sites: &[String]) -> Result<()> {
    let scenario = scenario_file("site-down");
    let run = async |command: &[&str]| {
        let flags = [
            "sites.jsonl",
            "--application-id=site-down",
            "--scenario",
            &scenario,
        ];
        let (code, output) = app
            .command("state-service", &[command, &flags].concat())
            .await?;
        ensure!(code == Some(0), "{output}");
        Ok(())
    };
    run(&["export"]).await?;
    let file = app.folder().join("sites.jsonl");
    let mut lines = Vec::from_iter(fs::read_to_string(&file)?.lines().map(str::to_owned));
    *lines.last_mut().context("the export is empty")? = "{\"end\":{}}\n".to_owned();
    for (site, id) in sites.iter().enumerate() {
        let age_days = if id.starts_with("status.") { 12 } else { 64 };
        let first_ms = now_ms() - age_days * DAY_MS;
        let outage = OUTAGES.iter().rfind(|(down, ..)| *down == site);
        let since_ms = outage.map_or(first_ms, |(_, days, minutes)| {
            now_ms() - days * DAY_MS + minutes * 60_000
        });
        let first = json!({"version": 1, "at_ms": first_ms, "verdict": "UP", "basis": "VOTES", "cause": "VOTE"});
        let state = json!({"version": 3, "since_ms": since_ms, "verdict": "UP", "basis": "VOTES", "cause": "VOTE"});
        let history = json!({"verdict_since_ms": since_ms, "transitions": [first]});
        let object = json!({"id": id, "state": state, "history": history, "votes": []});
        lines.insert(1, json!({"object": object}).to_string());
    }
    fs::write(file, lines.join("\n"))?;
    run(&["import", "--replace"]).await
}

/// Writes [`OUTAGES`] to the archive of `site-down`.
async fn archive_outages(app: &Application, sites: &[String]) -> Result<()> {
    let (topics, topic) = (app.topics()?, "site-down.incidents");
    let encoder = topics.registry().encoder(topic, INCIDENT_EVENT).await;
    for (site, days, minutes) in OUTAGES {
        let began_ms = now_ms() - days * DAY_MS;
        let (id, end_ms) = (
            format!("{began_ms}-{site:016x}"),
            began_ms + minutes * 60_000,
        );
        let event: IncidentEvent = serde_json::from_value(json!({
            "object_id": sites[site], "event": "OVER", "at_ms": end_ms,
            "incident": {
                "id": id, "verdict": "DOWN", "severity": "CRITICAL", "phase": "OVER", "phase_since_ms": end_ms, "began_ms": began_ms,
                "ended_ms": end_ms, "over_ms": end_ms, "pause_count": 0, "pauses": [], "agents": [],
            },
        }))?;
        topics
            .produce(
                topic,
                None,
                Some(id.as_bytes()),
                Some(&encoder.encode(&event)?),
            )
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "makes pictures in docs/guides/page.md: run make pictures"]
async fn pictures() -> Result<()> {
    run_test("team-pictures", async |app| {
        let scenarios = ["site-down", "site-flood", "address-ban"];
        let empty = Installation::start(app, "", &scenarios).await?;
        let browser = &Browser::open(app, SCREEN, &[]).await?;
        browser.go(&empty.url).await?;
        shows(browser, "#scenarios .normal", "address-ban").await?;
        take(browser, "nobody", "#headline", "Nobody reports").await?;
        browser.go("about:blank").await?;
        for mut service in empty.services {
            service.terminate().await?;
        }

        let hosts = ["api", "blog", "cdn", "docs", "login", "mail", "pay", "shop", "status", "www"];
        let sites = hosts.map(|host| ["acme", "globex"].map(|name| format!("{host}.{name}.example"))).concat();
        import_sites(app, &sites).await?;
        let installation = Installation::start(app, "", &scenarios).await?;
        let (url, [down, flood, bans]) = (&installation.url, [0, 1, 2].map(|n| &installation.apis[n]));
        report_all(down, &sites, json!({"verdict": "UP", "latency_ms": 84})).await?;
        report_all(flood, &sites, json!({"requests_per_second": 20})).await?;
        archive_outages(app, &sites).await?;
        let silence = json!({"objects": ["docs.globex.example"], "expires_in": "2h", "operator": "bob", "note": "moving to the new CMS"});
        write(down, Method::PUT, "silences/docs", silence).await?;
        browser.go(&format!("{url}/#/silences")).await?;
        browser.run("localStorage.setItem('operator', 'ann')", json!([])).await?;
        shows(browser, ".cards", "2 incidents").await?;
        shows(browser, "#headline", "All is calm").await?;
        browser.press("m").await?;
        let tomorrow = "return new Date(Date.now() + 86400000).toISOString().slice(0, 10)";
        let day = browser.run(tomorrow, json!([])).await?;
        let [start, end] = ["22:00", "23:30"].map(|hour| format!("{}T{hour}", day.as_str().unwrap_or_default()));
        let objects = "*.globex.example\npay.acme.example\nlogin.acme.example";
        fill_in(browser, json!({"objects": objects, "start": start, "end": end, "note": "database upgrade"})).await?;
        browser.run("document.querySelector('dialog textarea').dispatchEvent(new Event('input', {bubbles: true}))", json!([])).await?;
        shows(browser, "dialog .coverage", " objects").await?;
        take(browser, "maintenance", "dialog", "All 3 scenarios").await?;
        browser.point("dialog .go", true).await?;
        browser.point("#headline", false).await?;
        take(browser, "silences", "[aria-label=Planned]", "all scenarios").await?;
        browser.go(url).await?;
        shows(browser, ".cards", "2 incidents").await?;
        shows(browser, "#headline", "planned").await?;
        // Only the two newest sites have days without data, once the histories have been read.
        gives(browser, "return document.querySelectorAll('.days:has(.blank)').length", json!(2)).await?;
        take(browser, "calm", "#headline", "All is calm").await?;

        for (n, reason) in (1..).zip(["http-probing", "ssh-brute-force", "sql-injection", "http-flood"]) {
            let addresses = [format!("203.0.113.{}", 7 * n), format!("198.51.100.{}", 23 * n)];
            let ban = json!({"verdict": "BANNED", "reason": reason, "valid_until_ms": now_ms() + (5 - n) * 3_500_000});
            report_all(bans, &addresses, ban).await?;
        }
        browser.go(&format!("{url}/scenarios/address-ban/#/objects/203.0.113.7")).await?;
        shows(browser, "#headline", "All is calm").await?;
        take(browser, "ban", "#panel .figures", "Ends").await?;
        browser.point("#panel .go", true).await?;
        shows(browser, "#verdicts", "7").await?;
        take(browser, "released", "#panel .orders", "Set to allowed").await?;

        browser.go(url).await?;
        report_all(flood, &["shop.acme.example", "www.acme.example"], json!({"requests_per_second": 480})).await?;
        shows(browser, "#elsewhere", "www.acme.example").await?;
        report_all(down, &["shop.acme.example"], json!({"verdict": "DOWN", "reason": "timeout", "latency_ms": 10_000})).await?;
        shows(browser, "#rows", "shop.acme.example").await?;
        go_to(browser, "#/objects/shop.acme.example").await?;
        shows(browser, "#panel", "No message").await?;
        take(browser, "flood", "#panel .elsewhere", "under attack").await
    })
    .await
}
