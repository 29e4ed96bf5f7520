//! Tests "Last night", and what the page does for a person who is not looking at it.

use anyhow::{Context as _, Result, ensure};
use e2e::{Browser, TIMEOUT, until};
use reqwest::Method;
use serde_json::json;

use super::{ESCAPE, attack, emulate, gives, go_to, run_page_test, shows};

/// After a reload, the page has the incidents from the archive: as a picture, a table and timelines.
pub(super) async fn last_night(browser: &Browser) -> Result<()> {
    browser.press(ESCAPE).await?;
    go_to(browser, "#/night").await?;
    browser
        .ask(Method::POST, "/refresh", Some(&json!({})))
        .await?;
    shows(browser, ".report", "on 12 objects").await?;
    shows(browser, "#night .names", "four.example").await?;
    shows(browser, ".incidents", "ann after").await?;
    browser.point("#night .lanes svg", true).await?;
    shows(browser, "[aria-label=Story]", "the alarm began").await?;
    let clipboard = json!({"permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]});
    emulate(browser, "Browser.grantPermissions", clipboard).await?;
    browser.point("#panel .copy", true).await?;
    let look = async || {
        browser
            .run("return navigator.clipboard.readText()", json!([]))
            .await
    };
    until("the story is copied", TIMEOUT, look, |text| {
        text.to_string().contains("# UNDER ATTACK")
    })
    .await?;
    browser.press("n?").await?;
    shows(browser, "dialog", "undo").await?;
    browser.press(ESCAPE).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_rings_and_says_what_happened_while_it_was_away() -> Result<()> {
    let flags = [("freshness", "1h"), ("partitions", "2")];
    run_page_test("away", &flags, async |app, service, browser| {
        shows(browser, "#live", "● live").await?;
        let locks = "return navigator.locks.query().then(({held}) => held.map(({name}) => name))";
        gives(browser, locks, json!(["awake"])).await?;

        // The real sounds and notifications are made, and also noted.
        emulate(browser, "Browser.grantPermissions", json!({"permissions": ["notifications"]})).await?;
        let listen = "window.heard = []; \
            window.Notification = class extends Notification { constructor(...all) { super(...all); heard.push(all[0]); } }; \
            window.OscillatorNode = class extends OscillatorNode { start(at) { super.start(at); heard.push('tone'); } }";
        browser.run(listen, json!([])).await?;
        browser.point("#bell", true).await?;
        gives(browser, "return heard.splice(0)", json!(["tone", "tone", "tone"])).await?;
        attack(app, ["shop.example".to_owned()]).await?;
        gives(browser, "return heard", json!(["tone", "tone", "tone", "shop.example: under attack"])).await?;
        shows(browser, "#headline h1", "shop.example: under attack").await?;

        // The computer sleeps for an hour: it gets no news, and its clock jumps.
        service.pause()?;
        shows(browser, "#live", "NOT LIVE").await?;
        attack(app, ["blog.example".to_owned()]).await?;
        browser.run("const now = Date.now; Date.now = () => now() + 3600000", json!([])).await?;
        service.resume()?;
        shows(browser, "#away", "This page was away from").await?;
        shows(browser, "#rows", "blog.example").await?;
        browser.point("#away a", true).await?;
        shows(browser, ".incidents", "blog.example").await?;
        browser.point("#away button", true).await?;
        gives(browser, "return document.getElementById('away').hidden", json!(true)).await?;

        browser.go(&format!("{}/?again#/night", service.url().await?)).await?;
        gives(browser, "return document.getElementById('bell').ariaPressed", json!("true")).await?;
        shows(browser, ".report", "2 incidents").await?;
        a_span_is_chosen(browser).await
    })
    .await
}

/// Chooses a time span with the date fields, and then a part of it with the mouse.
async fn a_span_is_chosen(browser: &Browser) -> Result<()> {
    let type_in = "const fields = document.querySelectorAll('.times input'); \
        arguments[0].forEach((value, i) => fields[i].value = value); \
        fields[1].dispatchEvent(new Event('change')); \
        return arguments[0].map((value) => new Date(value).getTime())";
    let span = "const given = new URLSearchParams(location.hash.split('?')[1]); \
        return [Number(given.get('from')), Number(given.get('until'))]";
    let night = browser
        .run(type_in, json!([["2020-03-01T22:00", "2020-03-02T06:00"]]))
        .await?;
    gives(browser, span, night.clone()).await?;
    shows(browser, ".report", "1 Mar 2020 22:00 to 2 Mar 2020 06:00").await?;
    shows(browser, ".report", "No incidents").await?;
    // An end before the beginning is not taken.
    browser
        .run(type_in, json!([["2020-03-01T22:00", "2020-03-01T06:00"]]))
        .await?;
    ensure!(browser.run(span, json!([])).await? == night);

    // The mouse is pressed in the middle, and released below and beside the picture.
    let middle = "const {x, y, width, right} = document.querySelector('#night .lanes').getBoundingClientRect(); \
        return [x + width / 2, y + 10, right + 8, y + 400].map(Math.round)";
    let at = browser.run(middle, json!([])).await?;
    let steps = json!([
        {"type": "pointerMove", "x": at[0], "y": at[1]}, {"type": "pointerDown", "button": 0},
        {"type": "pointerMove", "x": at[2], "y": at[3]}, {"type": "pointerUp", "button": 0},
    ]);
    let drag = json!({"actions": [{"type": "pointer", "id": "mouse", "actions": steps}]});
    browser.ask(Method::POST, "/actions", Some(&drag)).await?;
    let look = async || browser.run(span, json!([])).await;
    let part = until("a shorter span", TIMEOUT, look, |span| *span != night).await?;
    let hours = (part[0].as_f64().context("from")? - night[0].as_f64().context("from")?) / 3.6e6;
    ensure!(
        (hours - 4.0).abs() < 0.1 && part[1] == night[1],
        "{part} of {night}"
    );
    gives(
        browser,
        "return document.querySelector('.times input').value.slice(0, 12)",
        json!("2020-03-02T0"),
    )
    .await
}
