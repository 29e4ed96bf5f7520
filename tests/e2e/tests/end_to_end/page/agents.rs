//! Tests the view of the agents, a mute, and the withdrawal of a vote.

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::UnderAttack;
use e2e::Browser;
use serde_json::json;

use super::{ENTER, attack, be_a_phone, go_to, run_page_test, send, shows};
use crate::report;

/// Types a reason into the open dialog, and submits it.
pub(super) async fn give_reason(browser: &Browser, note: &str) -> Result<()> {
    browser.point("dialog [name=note]", true).await?;
    browser.press(&format!("{note}{ENTER}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sees_agents_mutes_one_and_withdraws_a_vote() -> Result<()> {
    let flags = [
        ("quorum", "2"),
        ("freshness", "1h"),
        ("expect-agent", "gone=1s"),
    ];
    run_page_test("page-agents", &flags, async |app, _, browser| {
        browser.run("localStorage.setItem('operator', 'ann')", json!([])).await?;
        browser.point("#to-agents", true).await?;
        shows(browser, "#panel .agent", "silent").await?;
        shows(browser, "#headline", "Agent gone is silent").await?;

        // New agents appear without a reload, and their names stay text.
        let hostile = format!("<img src=x>/?#{}", "x".repeat(80));
        send(app, [report("blog.example", &hostile, UnderAttack, 1)].into_iter()).await?;
        attack(app, ["shop.example".to_owned()]).await?;
        shows(browser, "#panel", &hostile).await?;
        shows(browser, "[data-key='waf-1']", "Heard").await?;
        shows(browser, "[data-key='waf-2']", "Heard").await?;

        browser.point("[aria-label='Mute waf-2']", true).await?;
        give_reason(browser, "bad rule").await?;
        shows(browser, "[data-key='waf-2']", "Muted by ann: bad rule").await?;
        shows(browser, "#headline", "Agent waf-2 is muted").await?;
        go_to(browser, "#/objects/shop.example").await?;
        shows(browser, "section[aria-label=Agents] h2", "1 vote, 1 muted").await?;
        shows(browser, "#panel", "a mute or a withdrawal").await?;

        go_to(browser, "#/agents").await?;
        shows(browser, "[data-key='waf-2']", "Unmute").await?;
        browser.point("[aria-label='Unmute waf-2']", true).await?;
        shows(browser, "#toast", "waf-2 is unmuted").await?;
        go_to(browser, "#/objects/shop.example").await?;
        // A vote from before the mute does not count again.
        shows(browser, "section[aria-label=Agents] h2", "1 vote, 1 silent").await?;
        send(app, [report("shop.example", "waf-2", UnderAttack, 2)].into_iter()).await?;
        shows(browser, "section[aria-label=Agents] h2", "2 votes").await?;
        browser.point(".withdraw", true).await?;
        browser.run("document.querySelector('dialog [name=agent]').value = 'waf-1'", json!([])).await?;
        give_reason(browser, "a load test").await?;
        shows(browser, "table.votes", "Withdrawn by ann: a load test").await?;
        shows(browser, "section[aria-label=Agents] h2", "1 vote, 1 withdrawn").await?;

        be_a_phone(browser).await?;
        go_to(browser, "#/agents").await?;
        shows(browser, "#panel", &hostile).await?;
        let look = "const panel = document.getElementById('panel'); \
            return [document.images.length, panel.scrollWidth - panel.clientWidth, document.getElementById('header').offsetHeight]";
        let seen = browser.run(look, json!([])).await?;
        ensure!(seen == json!([0, 0, 80]), "images, overflow and height of the header: {seen}");
        Ok(())
    })
    .await
}
