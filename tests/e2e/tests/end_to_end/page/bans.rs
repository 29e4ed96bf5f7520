//! Routine verdicts on the page.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn bans_are_listed_with_their_end_and_released_while_their_votes_last() -> Result<()> {
    let flags = [("scenario", "address-ban"), ("partitions", "2")];
    run_page_test("page-bans", &flags, async |app, service, browser| {
        let _standby = app.state_service("b", &flags)?;
        // A release could fail while a partition moves.
        crate::failover::cluster::shared(&service.api().await?, &[("a", 1), ("b", 1)]).await?;
        shows(browser, "#headline", "All is calm").await?;
        let (api, until_ms) = (service.api().await?, common::now_ms() + 600_000);
        let last_ms = until_ms + 4 * 3_600_000;
        let ban = |agent, until_ms: i64| json!({"object_id": "192.0.2.1", "agent_id": agent, "verdict": "BANNED", "reason": "probing", "valid_until_ms": until_ms});
        let reports = json!([ban("edge-1", until_ms), ban("edge-2", last_ms)]);
        api.request(Method::POST, "/v1/reports", Some(&reports)).await?.json::<Value>()?;
        shows(browser, "#rows", "probing").await?;
        let end = browser.run("return Date.parse(document.querySelector('#rows .since time').dateTime)", json!([])).await?;
        anyhow::ensure!(end == until_ms, "{end}");
        shows(browser, "#headline", "1 object: banned").await?;
        shows(browser, "#headline", "All is calm").await?;

        browser.run("localStorage.setItem('operator', 'ann')", json!([])).await?;
        browser.point("#rows tr:has(.routine) button", true).await?;
        shows(browser, "#toast", "1 object released").await?;
        let state = api.state("192.0.2.1").await?;
        let end_ms = state.override_.as_ref().and_then(|set| set.expires_at_ms).context("an end")?;
        anyhow::ensure!(state.verdict == "ALLOWED" && (last_ms..last_ms + 120_000).contains(&end_ms), "{state:?}");
        browser.press("u").await?;
        go_to(browser, "#/objects/192.0.2.1").await?;
        shows(browser, "#panel .figures", "probing").await?;
        shows(browser, "#panel .go", "Release").await?;

        // An operator's own ban has no votes, so its release leaves no override.
        installation::write(&api, Method::PUT, "objects/192.0.2.9", json!({"verdict": "BANNED"})).await?;
        go_to(browser, "#/objects/192.0.2.9").await?;
        shows(browser, "#panel .figures", "never").await?;
        browser.point("#panel .go", true).await?;
        shows(browser, "#panel .past", "override ended by ann").await?;
        api.delete("192.0.2.1").await?;
        shows(browser, "#rest", "0 objects").await?;
        Ok(())
    })
    .await
}
