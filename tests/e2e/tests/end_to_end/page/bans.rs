//! Routine verdicts on the page.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn bans_are_listed_with_their_end_and_the_page_stays_calm() -> Result<()> {
    run_page_test("page-bans", &[("scenario", "address-ban")], async |app, service, browser| {
let _standby = app.state_service("b", &[("scenario", "address-ban")])?;
        shows(browser, "#headline", "All is calm").await?;
        let (api, until_ms) = (service.api().await?, common::now_ms() + 600_000);
        let ban = |agent| json!({"object_id": "192.0.2.1", "agent_id": agent, "verdict": "BANNED", "reason": "probing", "valid_until_ms": until_ms});
        let reports = json!([ban("edge-1"), ban("edge-2")]);
        api.request(Method::POST, "/v1/reports", Some(&reports)).await?.json::<Value>()?;
        shows(browser, "#rows", "probing").await?;
        let end = browser.run("return Date.parse(document.querySelector('#rows .since time').dateTime)", json!([])).await?;
        anyhow::ensure!(end == until_ms, "{end}");
        shows(browser, "#headline", "1 object is banned").await?;
        shows(browser, "#headline", "All is calm").await?;
        api.delete("192.0.2.1").await?;
        shows(browser, "#rest", "0 objects").await?;
        Ok(())
    })
    .await
}
