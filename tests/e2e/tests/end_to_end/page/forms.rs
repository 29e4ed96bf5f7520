//! Tests that a form does what its button says, to the incident that the operator has seen.

use anyhow::{Context as _, Result, ensure};
use e2e::{Browser, Service, TIMEOUT, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    ENTER, REFUSE, be_operator, fill_in, gives, go_to,
    mistakes::{both_say, search},
    post_reports, refuse, run_page_test, shows,
};

const SITE_DOWN: [(&str, &str); 2] = [("scenario", "site-down"), ("freshness", "1h")];
const HELD: &str = "name = 'hosts'\nquorum = 0\nfreshness = '1h'
    verdicts = [{ name = 'CLEAN', severity = 'normal' }, { name = 'COMPROMISED', severity = 'critical', votes = 1, hold = true }]";
const NOTE: &str = "return document.querySelector('#panel [name=note]').value";

async fn open(browser: &Browser, id: &str, verdict: &str) -> Result<()> {
    go_to(browser, &format!("#/objects/{id}")).await?;
    shows(browser, "#panel .verdict", verdict).await.map(drop)
}

async fn type_note(browser: &Browser, keys: &str) -> Result<()> {
    browser.point("#panel [name=note]", true).await?;
    browser.press(keys).await
}

/// Sends Bob's order for one object, and returns its result.
async fn as_bob(service: &Service, id: &str, mut order: Value) -> Result<Value> {
    order["objects"] = json!([id]);
    order["operator"] = json!("bob");
    let api = service.api().await?;
    let answer = api.request(Method::PATCH, "/v1/objects?wait=10s", Some(&order));
    Ok(answer.await?.json::<Value>()?["results"][0].take())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dismissal_is_not_repeated_at_the_next_outage() -> Result<()> {
    run_page_test("page-dismissal", &SITE_DOWN, async |_, service, browser| {
        be_operator(browser, "ann").await?;
        both_say(service, "shop", "DOWN").await?;
        open(browser, "shop", "down").await?;
        browser.point("#panel [value=override]", true).await?;
        shows(browser, "#panel .go", "Set to up").await?;
        type_note(browser, &format!("false alarm{ENTER}")).await?;
        shows(browser, "#panel .orders", "Set to up by ann").await?;
        both_say(service, "shop", "UP").await?;
        let has_orders = "return document.querySelectorAll('#panel .orders li').length > 0";
        gives(browser, has_orders, json!(false)).await?;

        go_to(browser, "#/").await?;
        both_say(service, "shop", "DOWN").await?;
        open(browser, "shop", "down").await?;
        type_note(browser, &format!("on it{ENTER}")).await?;
        shows(browser, "#panel .orders", "Acknowledged by ann: on it").await?;
        ensure!(service.api().await?.state("shop").await?.verdict == "DOWN");
        Ok(())
    })
    .await
}

/// Runs a test with the form of a host whose alarm is held, in which Release is chosen.
async fn with_release_chosen(
    name: &str,
    test: impl AsyncFnOnce(&Service, &Browser) -> Result<()>,
) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let rules = folder.path().join("hosts.toml");
    std::fs::write(&rules, HELD)?;
    let flags = [("scenario", rules.to_str().context("no path")?)];
    run_page_test(name, &flags, async |_, service, browser| {
        be_operator(browser, "ann").await?;
        find(service, "edr").await?;
        open(browser, "web", "compromised").await?;
        browser.point("#panel [value=release]", true).await?;
        test(service, browser).await
    })
    .await
}

async fn find(service: &Service, sensor: &str) -> Result<()> {
    post_reports(
        service,
        json!({"object_id": "web", "agent_id": sensor, "verdict": "COMPROMISED"}),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_has_failed_stays_a_release() -> Result<()> {
    with_release_chosen("page-release-fails", async |_, browser| {
        browser.run(REFUSE, json!([])).await?;
        refuse(browser, Some("PATCH")).await?;
        type_note(browser, &format!("cleaned{ENTER}")).await?;
        shows(browser, "#panel output", "refused by the test").await?;
        refuse(browser, None).await?;
        browser.press(ENTER).await?;
        shows(browser, "#panel .verdict", "clean").await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_is_not_aimed_at_the_next_incident() -> Result<()> {
    with_release_chosen("page-next-incident", async |service, browser| {
        type_note(browser, "cleaned").await?;
        // The page learns nothing of what follows.
        browser.run(REFUSE, json!([])).await?;
        refuse(browser, Some("v1/objects/web")).await?;
        shows(browser, "#panel", "These values are old").await?;
        let released = as_bob(
            service,
            "web",
            json!({"action": "SET_STATE", "verdict": "CLEAN"}),
        )
        .await?;
        ensure!(released["status"] == 200, "{released}");
        find(service, "ids").await?;
        let api = service.api().await?;
        let look = async || Ok(api.state("web").await?.verdict);
        until("the next alarm", TIMEOUT, look, |verdict| {
            verdict == "COMPROMISED"
        })
        .await?;

        browser.press(ENTER).await?;
        shows(browser, "#panel output", "an incident has ended or begun").await?;
        ensure!(api.state("web").await?.verdict == "COMPROMISED");
        refuse(browser, None).await?;
        shows(browser, "#panel .go", "Acknowledge").await?;
        gives(browser, NOTE, json!("")).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledgement_does_not_take_over_from_a_faster_colleague() -> Result<()> {
    run_page_test("page-colleague", &SITE_DOWN, async |_, service, browser| {
        both_say(service, "shop", "DOWN").await?;
        open(browser, "shop", "down").await?;
        browser.point("#panel .go", true).await?;
        shows(browser, "dialog", "Your name").await?;
        let taken = as_bob(service, "shop", json!({"action": "ACKNOWLEDGE"})).await?;
        ensure!(taken["status"] == 200, "{taken}");
        fill_in(browser, json!({"operator": "ann"})).await?;
        browser.press(ENTER).await?;
        shows(browser, "#toast", "skipped: already acknowledged").await?;
        shows(browser, "#panel .orders", "Acknowledged by bob")
            .await
            .map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keyboard_skips_no_alarm() -> Result<()> {
    run_page_test("page-keys", &SITE_DOWN, async |_, service, browser| {
        be_operator(browser, "ann").await?;
        for site in ["a", "b", "c"] {
            both_say(service, site, "DOWN").await?;
        }
        let ids = "return [...document.querySelectorAll('#rows tr')].map((row) => row.dataset.id)";
        let look = async || {
            Ok(serde_json::from_value::<Vec<String>>(
                browser.run(ids, json!([])).await?,
            )?)
        };
        let focus = "return document.activeElement.closest('#rows tr')?.dataset.id";
        for id in until("three alarms", TIMEOUT, look, |ids| ids.len() == 3).await? {
            browser.press("j").await?;
            gives(browser, focus, json!(id)).await?;
            browser.press("a").await?;
            shows(browser, &format!("#rows tr[data-id='{id}'] .taken"), "ann").await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_search_takes_each_wildcard_of_the_manual() -> Result<()> {
    run_page_test("page-wildcards", &SITE_DOWN, async |_, service, browser| {
        for site in ["site01.example", "site02.example", "api.example"] {
            both_say(service, site, "DOWN").await?;
            shows(browser, "#rows", site).await?;
        }
        let ids = "return [...document.querySelectorAll('#rows tr')].map((row) => row.dataset.id).sort().join()";
        for (pattern, expected) in [
            ("site0?.example", "site01.example,site02.example"),
            ("{api,myapi}.example", "api.example"),
            ("site0[2-5].example", "site02.example"),
        ] {
            search(browser, pattern).await?;
            gives(browser, ids, json!(expected)).await?;
        }
        Ok(())
    })
    .await
}
