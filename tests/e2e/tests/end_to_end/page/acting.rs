//! Tests what the page shows about objects, and what an operator can do with the mouse and the keys.

use anyhow::{Result, ensure};
use common::{
    now_ms,
    schema::{
        SiteAttackReport,
        SiteAttackVerdict::{Clear, UnderAttack},
    },
};
use e2e::{Api, Application, Browser, TIMEOUT, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    ENTER, ESCAPE, REFUSE, emulate, go_to, night::last_night, phone::on_a_phone, place, refuse,
    run_page_test, shows,
};
use crate::report;

/// The list of the transitions of the open object.
const PAST: &str = "[aria-label='What happened'] .past";

#[tokio::test(flavor = "multi_thread")]
async fn the_page_shows_what_is_attacked_and_why() -> Result<()> {
    let flags = [
        ("quorum", "2"),
        ("freshness", "1h"),
        ("partitions", "2"),
        ("incident-ends-after", "1s"),
    ];
    run_page_test("page", &flags, async |app, service, browser| {
        shows(browser, "#live", "live").await?;
        let api = service.api().await?;
        on_a_phone(app, browser, &api).await?;
        let topics = app.topics()?;
        let vote = async |site: &str, agent: &str, verdict, sequence| {
            topics.report(&report(site, agent, verdict, sequence)).await
        };

        // One vote is not enough, and the page says so.
        vote("one.example", "waf-1", UnderAttack, 1).await?;
        shows(browser, "#rows tr", "only 1").await?;
        let mut fastest = i64::MAX;
        for site in ["one.example", "two.example", "three.example"] {
            vote(site, "waf-1", UnderAttack, 2).await?;
            vote(site, "waf-2", UnderAttack, 1).await?;
            shows(
                browser,
                &format!("#rows tr[data-id='{site}'] .agents"),
                "2 of 2",
            )
            .await?;
            fastest = fastest.min(now_ms() - api.state(site).await?.since_ms);
        }
        ensure!(fastest < 1_000, "a transition is shown after {fastest} ms");
        let title = async || browser.run("return document.title", json!([])).await;
        until("the title", TIMEOUT, title, |t| t == "(3) under attack").await?;

        // The row under the mouse must not move while a newer row is added and another one is removed.
        browser
            .point("#rows tr[data-id='two.example'] .since", false)
            .await?;
        let before = place(browser, "two.example").await?;
        vote("four.example", "waf-1", UnderAttack, 1).await?;
        vote("four.example", "waf-2", UnderAttack, 1).await?;
        let four = "#rows tr[data-id='four.example'] .agents";
        shows(browser, four, "2 of 2").await?;
        for agent in ["waf-1", "waf-2"] {
            vote("three.example", agent, Clear, 9).await?;
        }
        let look = async || browser.text("#rows").await;
        until("a row less", TIMEOUT, look, |rows| !rows.contains("three")).await?;
        let after = place(browser, "two.example").await?;
        ensure!(
            (before - after).abs() < 0.5,
            "the row moved from {before} to {after}"
        );

        // On a small screen, the opened object leaves less room for the list. The rows must not move.
        let small = json!({"width": 1024, "height": 768, "deviceScaleFactor": 1, "mobile": false});
        emulate(browser, "Emulation.setDeviceMetricsOverride", small).await?;
        let before = place(browser, "one.example").await?;
        browser
            .point("#rows tr[data-id='two.example'] .since", true)
            .await?;
        shows(browser, "#panel", "two.example").await?;
        let after = place(browser, "one.example").await?;
        ensure!(
            (before - after).abs() < 0.5,
            "the row moved from {before} to {after}"
        );
        emulate(browser, "Emulation.clearDeviceMetricsOverride", json!({})).await?;
        let why = shows(browser, "#panel", "2 of 2 agents must say “clear”").await?;
        for part in [
            "2 of 2 agents say so",
            "waf-2",
            "attack kind http-flood, requests 900/s",
        ] {
            ensure!(why.contains(part), "{part:?} is not in:\n{why}");
        }
        acknowledges(browser, &api).await?;
        normal_objects_are_found(browser).await?;
        let look = async || Ok(api.state("three.example").await?.incident);
        until("the incident is over", TIMEOUT, look, Option::is_none).await?;
        failures_are_shown(browser).await?;
        keys_act(browser, &api).await?;
        silences_end(app, browser, &api).await?;
        last_night(browser).await?;
        a_dismissal_ends_with_its_alarm(app, browser, &api).await?;
        a_partial_outage_is_shown(browser).await
    })
    .await
}

async fn acknowledges(browser: &Browser, api: &Api) -> Result<()> {
    browser
        .point("#rows tr[data-id='two.example'] .taken button", true)
        .await?;
    shows(browser, "dialog", "Your name").await?;
    browser.press(&format!("ann{ENTER}")).await?;
    shows(browser, "#rows tr[data-id='two.example'] .taken", "✓ ann").await?;
    shows(browser, PAST, "acknowledged by ann").await?;
    let acknowledgement = api.state("two.example").await?.acknowledgement;
    ensure!(acknowledgement.is_some_and(|by| by.operator.as_deref() == Some("ann")));

    // Change the operator's name, as the next shift does in the same browser.
    for name in ["bob", "ann"] {
        let change = "[...document.querySelectorAll('#panel form button')]\
            .find((button) => button.textContent === 'Change').click()";
        browser.run(change, json!([])).await?;
        browser.press(&format!("{name}{ENTER}")).await?;
        shows(browser, "#panel form", &format!("as {name}")).await?;
    }
    Ok(())
}

/// The page must find normal objects by any part of their names. It reads them from the API.
async fn normal_objects_are_found(browser: &Browser) -> Result<()> {
    let find = "location.hash = '#/?verdict=CLEAR&find=hRee'";
    browser.run(find, json!([])).await?;
    shows(browser, "#rows", "three.example").await?;
    browser.point("#rows a", true).await?;
    shows(browser, "#panel h1", "three.example").await?;
    Ok(())
}

/// An object that is not attacked cannot be acknowledged. The page must say so, and keep the reason that was typed.
async fn failures_are_shown(browser: &Browser) -> Result<()> {
    go_to(browser, "#/objects/three%2Eexample").await?;
    shows(browser, "#rows", "one.example").await?;
    shows(browser, "#panel .verdict", "clear").await?;
    browser.point("#panel [name=note]", true).await?;
    browser.press(&format!("a long story{ENTER}")).await?;
    shows(browser, "#panel output", "nothing-to-acknowledge").await?;
    let typed = "return document.querySelector('#panel [name=note]').value";
    ensure!(browser.run(typed, json!([])).await? == "a long story");

    // The same form can set the verdict instead. The list shows this at once.
    browser.point("#panel [value=override]", true).await?;
    let choose = "document.querySelector('#panel [name=verdict]').value = 'UNDER_ATTACK'";
    browser.run(choose, json!([])).await?;
    browser.point("#panel .go", true).await?;
    shows(
        browser,
        "#panel .orders",
        "Set to under attack by ann: a long story",
    )
    .await?;
    shows(
        browser,
        "#rows tr[data-id='three.example'] .taken",
        "set by ann",
    )
    .await?;
    Ok(())
}

/// Waits until the row of this object has the focus.
async fn has_focus(browser: &Browser, id: &str) -> Result<()> {
    let script = "return document.activeElement.closest('#rows tr')?.dataset.id ?? ''";
    let look = async || browser.run(script, json!([])).await;
    until("the focus", TIMEOUT, look, |row| row == id).await?;
    Ok(())
}

async fn keys_act(browser: &Browser, api: &Api) -> Result<()> {
    // When the object is closed, its row must get the focus.
    browser.press(ESCAPE).await?;
    has_focus(browser, "three.example").await?;
    browser.press("kkk").await?;
    has_focus(browser, "four.example").await?;

    // Acknowledging all objects must not replace an existing acknowledgement.
    let before = api.state("two.example").await?.acknowledgement;
    browser.press("*a").await?;
    let result = "3 objects acknowledged, 1 object skipped";
    shows(browser, "#news", result).await?;
    ensure!(api.state("two.example").await?.acknowledgement == before);

    // The selection ends with the act, also for the skipped object.
    let is_hidden = "return document.getElementById('selected').hidden";
    let look = async || browser.run(is_hidden, json!([])).await;
    until("no selection", TIMEOUT, look, |hidden| hidden == true).await?;
    browser.press("x").await?;
    until("a selection", TIMEOUT, look, |hidden| hidden == false).await?;

    // The selected object leaves the list while the operator types a reason. The typed letters must stay in the field.
    browser.press("smaj").await?;
    let set = async |verdict: &str| {
        let order = json!({"verdict": verdict, "operator": "bob"});
        let path = "/v1/objects/four.example?wait=10s";
        let written = api.request(Method::PUT, path, Some(&order)).await?;
        written.json::<Value>()
    };
    api.delete("four.example").await?;
    let look = async || browser.text("#rows").await;
    until("a row less", TIMEOUT, look, |rows| {
        !rows.contains("four") || rows.contains("no longer")
    })
    .await?;
    browser.press("or").await?;
    let typed = "return document.querySelector('#selected [name=note]').value + location.hash";
    let typed = browser.run(typed, json!([])).await?;
    ensure!(typed == "major#/", "{typed}");
    set("UNDER_ATTACK").await?;
    let look = async || browser.text("#rows").await;
    until("the attack is back", TIMEOUT, look, |rows| {
        rows.contains("four") && !rows.contains("no longer")
    })
    .await?;
    browser.press(ESCAPE).await?;
    let link = "document.querySelector(`#rows tr[data-id='three.example'] a`).focus()";
    browser.run(link, json!([])).await?;
    has_focus(browser, "three.example").await?;

    // Escape leaves the search field with its text. The field always shows what the list is filtered by.
    let find = "return document.getElementById('find').value";
    browser.press("/two").await?;
    let look = async || browser.run("return location.hash", json!([])).await;
    until("the filter", TIMEOUT, look, |hash| hash == "#/?find=two").await?;
    let look = async || browser.text("#rows").await;
    until("only what is found", TIMEOUT, look, |rows| {
        !rows.contains("three")
    })
    .await?;
    browser.press(ESCAPE).await?;
    let found = browser.run(find, json!([])).await?;
    ensure!(found == "two", "{found}");
    browser.run("location.hash = '#/'", json!([])).await?;
    let look = async || browser.run(find, json!([])).await;
    until("an empty search field", TIMEOUT, look, |text| text == "").await?;
    shows(browser, "#rows", "three.example").await?;
    let link = "document.querySelector(`#rows tr[data-id='three.example'] a`).focus()";
    browser.run(link, json!([])).await?;
    has_focus(browser, "three.example").await
}

/// Silences the object whose row has the focus, and then ends the silence. The first two attempts to end it fail.
async fn silences_end(app: &Application, browser: &Browser, api: &Api) -> Result<()> {
    browser.press("s").await?;
    let choose = "document.querySelector('#panel [name=end]').value = '1d'";
    browser.run(choose, json!([])).await?;
    browser.press(&format!("maintenance{ENTER}")).await?;
    let orders = shows(browser, "#panel .orders", "maintenance, until ").await?;
    let end = orders.split("maintenance, until ").nth(1);
    ensure!(
        end.is_some_and(|end| end.contains(':')),
        "no hour: {orders}"
    );

    browser.run(REFUSE, json!([])).await?;
    let end = "[aria-label='End the silence']";
    let again = "#rows tr[data-id='three.example'] .taken button";
    let fails = async || {
        refuse(browser, Some("PATCH")).await?;
        browser.point(end, true).await?;
        shows(browser, "#panel output", "End the silence: refused by").await?;
        shows(browser, "#news", "1 object failed: refused by").await?;
        refuse(browser, None).await?;
        shows(browser, again, "Try again").await
    };
    fails().await?;
    // The page offers to repeat the failed action. It must withdraw the offer when the object changes, because the
    // action may be wrong by then.
    let silence = json!({"operator": "bob", "expires_in": "2h"});
    let path = "/v1/objects/three.example/silence?wait=10s";
    let written = api.request(Method::PUT, path, Some(&silence)).await?;
    written.json::<Value>()?;
    let look = async || browser.text(again).await;
    until("no old act", TIMEOUT, look, String::is_empty).await?;
    fails().await?;
    browser.point(again, true).await?;
    shows(browser, PAST, "silence ended by ann").await?;

    let old = SiteAttackReport {
        observed_at_ms: now_ms() - 7_200_000,
        ..report("three.example", "waf-3", UnderAttack, 1)
    };
    app.topics()?.report(&old).await?;
    shows(browser, "#panel .silent", "2 h late").await?;
    shows(browser, "#headline", "Reports arrive too late").await?;
    Ok(())
}

async fn a_dismissal_ends_with_its_alarm(
    app: &Application,
    browser: &Browser,
    api: &Api,
) -> Result<()> {
    let topics = app.topics()?;
    let both_say = async |verdict, sequence| {
        for agent in ["waf-1", "waf-2"] {
            let vote = report("five.example", agent, verdict, sequence);
            topics.report(&vote).await?;
        }
        anyhow::Ok(())
    };
    both_say(UnderAttack, 1).await?;
    go_to(browser, "#/objects/five%2Eexample").await?;
    shows(browser, "#panel .verdict", "under attack").await?;

    browser.point("#panel [value=override]", true).await?;
    let choose = "const verdict = document.querySelector('#panel [name=verdict]');\
        verdict.value = 'CLEAR'; verdict.dispatchEvent(new Event('change'))";
    browser.run(choose, json!([])).await?;
    browser.point("#panel .go", true).await?;
    shows(browser, "#panel .orders", "until the agents recover").await?;

    both_say(Clear, 2).await?;
    let look = async || Ok(api.state("five.example").await?.override_);
    until("the dismissal has ended", TIMEOUT, look, Option::is_none).await?;
    Ok(())
}

async fn a_partial_outage_is_shown(browser: &Browser) -> Result<()> {
    browser.run(REFUSE, json!([])).await?;
    refuse(browser, Some("v1/summary")).await?;
    shows(browser, "#live", "● live, but refused by the test").await?;
    let script = json!({"source": format!("{REFUSE}; window.refused = 'v1/summary'")});
    emulate(browser, "Page.addScriptToEvaluateOnNewDocument", script).await?;
    browser
        .ask(Method::POST, "/refresh", Some(&json!({})))
        .await?;
    shows(browser, "#rest", "Cannot read the objects: refused by").await?;
    refuse(browser, None).await?;
    shows(browser, "#live", "● live").await?;
    Ok(())
}
