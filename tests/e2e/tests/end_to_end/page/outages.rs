//! Tests the page while instances end and come back.

use anyhow::{Result, ensure};
use e2e::{TIMEOUT, api::Answer, until};
use reqwest::{Method, StatusCode};
use serde_json::json;

use super::{KEEP_NEWS, attack, run_page_test, shows};
use crate::failover::cluster::shared;

#[tokio::test(flavor = "multi_thread")]
async fn the_page_shows_a_takeover_an_outage_and_when_it_is_not_live() -> Result<()> {
    let flags = [
        ("quorum", "1"),
        ("freshness", "1h"),
        ("partitions", "4"),
        // With the following flags, partitions are taken over only as long as they are nearly empty.
        ("num-standby-replicas", "0"),
        ("restart-grace", "1h"),
        ("acceptable-recovery-lag", "12"),
    ];
    run_page_test("takeover", &flags, async |app, a, browser| {
        let mut b = app.state_service("b", &flags)?;
        b.ready().await?;
        let url = a.url().await?;
        browser.go(&format!("{url}/#/cluster?group=none")).await?;
        shows(browser, "[aria-label='Instance b']", "2 active").await?;
        shows(browser, "[aria-label='Instance a']", "2 active").await?;
        b.kill().await?;
        shows(browser, "[aria-label=Changes]", "b is gone").await?;
        shows(browser, "[aria-label='Instance a']", "4 active").await?;
        shows(browser, ".cluster", "All 4 partitions are processed").await?;
        attack(app, (0..99).map(|n| format!("shop-{n}.example"))).await?;
        shows(browser, "#rows tr:nth-child(99)", "shop-").await?;

        a.pause()?;
        // `watch.test.js` checks with a simulated clock that this takes 5 s.
        shows(browser, "#live", "NOT LIVE, last news").await?;
        let look = "const style = (one) => getComputedStyle(document.querySelector(one)); \
            const isSeen = (one) => style(one).color !== style(one).backgroundColor; \
            return [style('main').filter, isSeen('#to-cluster'), isSeen('#find')]";
        let seen = browser.run(look, json!([])).await?;
        ensure!(seen == json!(["grayscale(1)", true, true]), "{seen}");
        // After the interruption, the page must announce an alarm that it has missed.
        browser.run(KEEP_NEWS, json!([])).await?;
        attack(app, ["late.example".to_owned()]).await?;
        a.resume()?;
        shows(browser, "#live", "● live").await?;
        shows(browser, "#news", "late.example: under attack").await?;

        // When the instance that has served the page ends, the page must offer a link to the other instance.
        b.restart().await?;
        b.ready().await?;
        shows(browser, "[aria-label='Instance b']", &b.url().await?).await?;
        let api = b.api().await?;
        shared(&api, &[("a", 2), ("b", 2)]).await?;
        a.kill().await?;
        shows(browser, "#others a", "b").await?;
        let look = async || {
            api.request(Method::GET, "/v1/objects?partial=true", None)
                .await
        };
        let is_partial = |answer: &Answer| answer.body["partial"] == true;
        let answer = until("some are missing", TIMEOUT, look, is_partial).await?;
        let found = answer.body["objects"].as_array().map_or(0, Vec::len);
        ensure!((1..100).contains(&found), "{answer:?}");
        let all = api.request(Method::GET, "/v1/objects", None).await?;
        ensure!(all.status == StatusCode::SERVICE_UNAVAILABLE, "{all:?}");

        // The link opens the page during an outage, so the page must show the objects that can be read.
        browser.point("#others a", true).await?;
        shows(browser, ".cluster", "Served by b").await?;
        shows(browser, "#live", "some objects cannot be read").await?;
        shows(browser, "#rest", &format!("{found} objects by name")).await?;
        a.restart().await?;
        shows(browser, "#live", "● live").await?;
        shows(browser, "#verdicts a", "100").await?;
        shows(browser, "#rows tr:nth-child(100)", "shop-").await?;
        shows(browser, "#rows", "late.example").await?;
        Ok(())
    })
    .await
}
