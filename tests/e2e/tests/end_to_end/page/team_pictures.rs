//! Makes the manual's pictures of an installation with several scenarios. Its sites and their past incidents are made up.

use anyhow::Result;
use common::{
    now_ms,
    schema::{INCIDENT_EVENT, IncidentEvent},
};
use e2e::{Api, Application, Browser, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::json;

use super::{
    SCREEN, be_a_phone, emulate, fill_in, gives, go_to,
    installation::{Installation, report_all, write},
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

/// Writes a month of outages to the archive of `site-down`.
async fn past(app: &Application, api: &Api, sites: &[String]) -> Result<()> {
    let (topics, topic) = (app.topics()?, "site-down.incidents");
    let encoder = topics.registry().encoder(topic, INCIDENT_EVENT).await;
    let outages = [
        (3, 29, 4),
        (9, 22, 12),
        (0, 17, 3),
        (1, 17, 3),
        (6, 11, 47),
        (14, 8, 2),
        (6, 4, 9),
        (19, 2, 6),
    ];
    for (site, days, minutes) in outages {
        let began_ms = now_ms() - days * 86_400_000;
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
    // A state that has never changed would show that its site is new.
    let silence =
        json!({"objects": sites, "action": "SILENCE", "expires_in": "1h", "operator": "bob"});
    write(api, Method::PATCH, "objects", silence).await?;
    write(
        api,
        Method::PATCH,
        "objects",
        json!({"objects": sites, "action": "CLEAR_SILENCE", "operator": "bob"}),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "makes pictures in docs/guides/page.md: run scripts/page-pictures.sh"]
async fn pictures() -> Result<()> {
    run_test("team-pictures", async |app| {
        let installation = Installation::start(app, "", &["site-down", "site-flood", "address-ban"]).await?;
        let (url, [down, flood, bans]) = (&installation.url, [0, 1, 2].map(|n| &installation.apis[n]));
        let browser = &Browser::open(app, SCREEN, &[]).await?;
        browser.go(url).await?;
        browser.run("localStorage.setItem('operator', 'ann')", json!([])).await?;
        shows(browser, "#scenarios .normal", "address-ban").await?;
        take(browser, "nobody", "#headline", "Nobody reports").await?;

        let hosts = ["api", "blog", "cdn", "docs", "login", "mail", "pay", "shop", "status", "www"];
        let sites = hosts.map(|host| ["acme", "globex"].map(|name| format!("{host}.{name}.example"))).concat();
        report_all(down, &sites, json!({"verdict": "UP", "latency_ms": 84})).await?;
        report_all(flood, &sites, json!({"requests_per_second": 20})).await?;
        past(app, down, &sites).await?;
        let silence = json!({"objects": ["docs.globex.example"], "expires_in": "2h", "operator": "bob", "note": "moving to the new CMS"});
        write(down, Method::PUT, "silences/docs", silence).await?;
        browser.go(&format!("{url}/?again#/silences")).await?;
        shows(browser, ".cards", "2 incidents").await?;
        shows(browser, "#headline", "All is calm").await?;
        browser.press("m").await?;
        let tomorrow = "return new Date(Date.now() + 86400000).toISOString().slice(0, 10)";
        let day = browser.run(tomorrow, json!([])).await?;
        let [start, end] = ["22:00", "23:30"].map(|hour| format!("{}T{hour}", day.as_str().unwrap_or_default()));
        let objects = "*.globex.example\npay.acme.example\nlogin.acme.example";
        fill_in(browser, json!({"objects": objects, "start": start, "end": end, "note": "database upgrade"})).await?;
        take(browser, "maintenance", "dialog", "All 3 scenarios").await?;
        browser.point("dialog .go", true).await?;
        take(browser, "silences", "[aria-label=Planned]", "all scenarios").await?;
        browser.point("#headline", false).await?;
        browser.go(url).await?;
        shows(browser, ".cards", "2 incidents").await?;
        shows(browser, "#headline", "planned").await?;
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
        let look = async || browser.text("#rows .curve:has(svg) ~ .since").await;
        until("a curve", TIMEOUT, look, |text| !text.is_empty()).await?;
        go_to(browser, "#/objects/shop.acme.example").await?;
        shows(browser, "#panel", "No message").await?;
        take(browser, "flood", "#panel .elsewhere", "under attack").await
    })
    .await
}
