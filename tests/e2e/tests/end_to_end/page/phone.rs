//! Tests the page on a phone, and with ids that are hard to show.

use anyhow::{Result, ensure};
use e2e::{Api, Application, Browser, TIMEOUT, until};
use serde_json::json;

use super::{ENTER, ESCAPE, REFUSE, attack, be_a_phone, emulate, go_to, refuse, shows};

/// A script that waits until a new row moves the first one down, and then taps on the button of the moved row. Some
/// versions of Safari report the click of a tap as one of a mouse.
/// `window.isIgnored` says whether the page has ignored the tap.
const TAP: &str = "const rows = document.getElementById('rows'); \
    const second = rows.firstElementChild; \
    const observer = new MutationObserver(() => { \
        if (rows.firstElementChild === second) return; \
        observer.disconnect(); \
        const tap = (type, pointerType) => second.querySelector('.taken button').dispatchEvent( \
            new PointerEvent(type, {bubbles: true, cancelable: true, pointerType})); \
        tap('pointerdown', 'touch'); \
        window.isIgnored = !tap('click', 'mouse'); \
    }); \
    observer.observe(rows, {childList: true})";

/// Uses the page on a phone. Afterwards, the service has no objects, and the browser is as before.
pub(super) async fn on_a_phone(app: &Application, browser: &Browser, api: &Api) -> Result<()> {
    be_a_phone(browser).await?;
    acts_only_on_what_is_seen(app, browser, api).await?;
    browser.go(api.url()).await?;
    hostile_ids_stay_text(app, browser).await?;
    for state in api.list("").await?.objects {
        api.delete(&state.object_id).await?;
    }
    browser.run("localStorage.clear()", json!([])).await?;
    emulate(browser, "Emulation.clearDeviceMetricsOverride", json!({})).await?;
    browser.go(api.url()).await
}

async fn hostile_ids_stay_text(app: &Application, browser: &Browser) -> Result<()> {
    let long = "x".repeat(500);
    for id in [
        "<img src=x onerror=alert(1)>",
        &long,
        // A query becomes a hash, and ends at a space.
        "a/b?~50a3c2c8377c c=d&e#f%20g\u{202e}\u{200d} ",
    ] {
        let shown = id.replace("\u{202e}\u{200d} ", "‹U+202E›‹U+200D›‹U+0020›");
        attack(app, [id.to_owned()]).await?;
        shows(browser, "#rows tr", &shown).await?;
        browser
            .run("document.querySelector('#rows a').click()", json!([]))
            .await?;
        shows(browser, "#panel h1", &shown).await?;
        shows(browser, "#panel .verdict", "under attack").await?;
        let look = "return [document.images.length, document.documentElement.scrollWidth]";
        let seen = browser.run(look, json!([])).await?;
        ensure!(seen == json!([0, 360]), "images and width: {seen}");
    }
    // An international name is shown and found as people write it.
    attack(app, ["xn--mnchen-3ya.example".to_owned()]).await?;
    go_to(browser, "#/objects/M%C3%BCnchen.example").await?;
    shows(browser, "#panel h1", "münchen.example").await?;
    shows(browser, "#panel", "xn--mnchen-3ya.example").await?;
    go_to(browser, "#/?find=M%C3%BCn").await?;
    shows(browser, "#rows tr:only-child", "münchen.example").await?;
    browser.point("#rows a", true).await?;
    shows(browser, "#panel h1", "münchen.example").await?;
    // On a phone, the page shows either the list or an object. The choice of a verdict must lead back to the list.
    browser.point("#verdicts a", true).await?;
    let width = "return document.getElementById('list').clientWidth";
    let look = async || browser.run(width, json!([])).await;
    until("the list is back", TIMEOUT, look, |width| *width != 0).await?;
    Ok(())
}

async fn acts_only_on_what_is_seen(app: &Application, browser: &Browser, api: &Api) -> Result<()> {
    browser
        .run("localStorage.setItem('operator', 'ann')", json!([]))
        .await?;
    for site in ["one.test", "two.test", "three.test"] {
        attack(app, [site.to_owned()]).await?;
        shows(browser, "#rows tr", site).await?;
    }
    // A new alarm moves the other rows, so a tap can hit the wrong row. The page must ignore such a tap.
    browser.run(TAP, json!([])).await?;
    attack(app, ["four.test".to_owned()]).await?;
    let look = async || browser.run("return window.isIgnored", json!([])).await;
    until("the tap is ignored", TIMEOUT, look, |seen| *seen == true).await?;

    // An opened object hides the list. So a key must act on this object only, and not on the selected ones.
    browser.press(&format!("jxjxj{ENTER}")).await?;
    shows(browser, "#panel h1", "two.test").await?;
    browser.press("a").await?;
    shows(browser, "#panel .orders", "Acknowledged by ann").await?;
    for site in ["one.test", "three.test", "four.test"] {
        ensure!(api.state(site).await?.acknowledgement.is_none(), "{site}");
    }
    browser.press(&format!("{ESCAPE}{ESCAPE}")).await?;

    // During an outage, the page hides the search field on a phone, but only while the field is empty.
    browser.press("/two").await?;
    browser.run(REFUSE, json!([])).await?;
    refuse(browser, Some("v1/summary")).await?;
    shows(browser, "#live", "refused by the test").await?;
    let look = "return getComputedStyle(document.getElementById('find')).display !== 'none'";
    ensure!(browser.run(look, json!([])).await? == true, "no filter");
    Ok(())
}
