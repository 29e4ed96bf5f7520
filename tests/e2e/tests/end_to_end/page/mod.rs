//! Tests the page for the person on call in a real browser: what it shows, and what an operator can do there.
//! What needs neither layout nor a service is tested without a browser, in `state-service/tests/page`.

use anyhow::{Context as _, Result};
use common::schema::{SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackVerdict::UnderAttack};
use e2e::{Application, Browser, Service, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};

use crate::report;

mod acting;
mod agents;
mod bans;
mod calm;
mod forms;
mod installation;
mod mistakes;
mod night;
mod operators;
mod outages;
mod own_scenarios;
mod phone;
mod pictures;
mod scenarios;
mod storm;
mod team_pictures;
mod units;

const SCREEN: (u32, u32) = (1600, 1000);

/// The keys Enter and Escape in WebDriver's table.
const ENTER: &str = "\u{e007}";

const ESCAPE: &str = "\u{e00c}";

/// A script that makes requests of the page fail if their method and path contain the text in `window.refused`.
const REFUSE: &str = "const send = window.fetch; window.fetch = (path, options) => \
    `${options?.method ?? 'GET'} ${path}`.includes(window.refused) \
    ? Promise.resolve(Response.json({detail: 'refused by the test'}, {status: 503})) : send(path, options)";

/// A script that keeps the announcements for screen readers. The page removes them after 10 s, so a slow test would miss them.
const KEEP_NEWS: &str = "const news = document.getElementById('news'); \
    news.append = (line) => news.appendChild(line.cloneNode(true))";

/// Runs a test with a browser that shows the page of the first instance.
pub(crate) async fn run_page_test(
    name: &str,
    flags: &[(&str, &str)],
    test: impl AsyncFnOnce(&Application, &mut Service, &Browser) -> Result<()>,
) -> Result<()> {
    run_test(name, async |app| {
        let mut service = app.state_service("a", flags)?;
        let browser = Browser::open(app, SCREEN, &[]).await?;
        service.ready().await?;
        browser.go(&service.url().await?).await?;
        test(app, &mut service, &browser).await?;
        browser.close().await
    })
    .await
}

/// Waits until the element shows this text.
pub(crate) async fn shows(browser: &Browser, selector: &str, wanted: &str) -> Result<String> {
    let what = format!("{selector} shows {wanted:?}");
    let look = async || browser.text(selector).await;
    until(&what, TIMEOUT, look, |text| text.contains(wanted)).await
}

/// Waits until a script returns `wanted`.
async fn gives(browser: &Browser, script: &str, wanted: Value) -> Result<()> {
    let look = async || browser.run(script, json!([])).await;
    until(script, TIMEOUT, look, |seen| *seen == wanted)
        .await
        .map(drop)
}

/// Clicks the first button with this text within an element.
async fn click_button(browser: &Browser, within: &str, text: &str) -> Result<()> {
    let script = "[...document.querySelectorAll(`${arguments[0]} button`)].find((one) => one.textContent === arguments[1]).click()";
    browser.run(script, json!([within, text])).await.map(drop)
}

async fn be_operator(browser: &Browser, name: &str) -> Result<()> {
    let script = "localStorage.setItem('operator', arguments[0])";
    browser.run(script, json!([name])).await.map(drop)
}

/// Sends reports over HTTP, and fails if the service rejects all of them.
async fn post_reports(service: &Service, reports: Value) -> Result<()> {
    let api = service.api().await?;
    let answer = api.request(Method::POST, "/v1/reports", Some(&reports));
    answer.await?.json::<Value>().map(drop)
}

/// Sets fields of the open dialog, by their names.
async fn fill_in(browser: &Browser, fields: Value) -> Result<()> {
    let script = "for (const [name, value] of Object.entries(arguments[0])) document.querySelector(`dialog [name=${name}]`).value = value";
    browser.run(script, json!([fields])).await.map(drop)
}

async fn go_to(browser: &Browser, address: &str) -> Result<()> {
    let script = "location.hash = arguments[0]";
    browser.run(script, json!([address])).await?;
    Ok(())
}

/// Lets two agents report an attack on each site.
pub(crate) async fn attack(
    app: &Application,
    sites: impl IntoIterator<Item = String>,
) -> Result<()> {
    let reports =
        |site: String| ["waf-1", "waf-2"].map(|agent| report(&site, agent, UnderAttack, 1));
    send(app, sites.into_iter().flat_map(reports)).await
}

/// Sends reports at the same time.
async fn send(app: &Application, reports: impl Iterator<Item = SiteAttackReport>) -> Result<()> {
    let topics = &app.topics()?;
    let topic = &topics.names().reports;
    let encoder = &topics.registry().encoder(topic, SITE_ATTACK_REPORT).await;
    let send = |report: SiteAttackReport| async move {
        let (key, value) = (report.object_id.as_bytes(), encoder.encode(&report)?);
        topics.produce(topic, None, Some(key), Some(&value)).await
    };
    futures_util::future::try_join_all(reports.map(send)).await?;
    Ok(())
}

/// Vertical position of the row of an object on the screen.
async fn place(browser: &Browser, id: &str) -> Result<f64> {
    let script = "return document.querySelector(`#rows tr[data-id=\"${arguments[0]}\"]`)?.getBoundingClientRect().top";
    let top = browser.run(script, json!([id])).await?;
    top.as_f64().with_context(|| format!("no row of {id}"))
}

/// Sends a command of Chromium's developer tools, and returns its result.
async fn devtools(browser: &Browser, command: &str, parameters: Value) -> Result<Value> {
    let body = json!({"cmd": command, "params": parameters});
    browser
        .ask(Method::POST, "/goog/cdp/execute", Some(&body))
        .await
}

async fn emulate(browser: &Browser, command: &str, parameters: Value) -> Result<()> {
    devtools(browser, command, parameters).await.map(drop)
}

async fn be_a_phone(browser: &Browser) -> Result<()> {
    let phone = json!({"width": 360, "height": 740, "deviceScaleFactor": 2, "mobile": true});
    emulate(browser, "Emulation.setDeviceMetricsOverride", phone).await
}

/// Refuses requests of the page; see [`REFUSE`].
async fn refuse(browser: &Browser, requests: Option<&str>) -> Result<()> {
    let script = "window.refused = arguments[0]";
    browser.run(script, json!([requests])).await?;
    Ok(())
}
