//! Tests the page of a scenario that measures something other than rates.

use anyhow::Result;
use reqwest::Method;
use serde_json::json;

use super::{go_to, run_page_test, shows};

#[tokio::test(flavor = "multi_thread")]
async fn a_latency_has_its_unit_and_a_verdict_its_reason() -> Result<()> {
    let slow = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../scenarios/from-file/site-slow.toml"
    );
    let flags = [("scenario", slow), ("quorum", "1"), ("freshness", "1h")];
    run_page_test("units", &flags, async |_, service, browser| {
        let report = |site, ms| json!({"object_id": site, "agent_id": "a", "latency_ms": ms});
        let reports = json!([report("a.example", 217), report("b.example", 480)]);
        let api = service.api().await?;
        api.request(Method::POST, "/v1/reports", Some(&reports))
            .await?;
        shows(browser, "#headline", "480 ms at most").await?;
        go_to(browser, "#/objects/a.example").await?;
        shows(browser, "#panel", "217 ms").await?;
        shows(browser, "#panel", "median 210 ms, SLOW from 200").await?;
        Ok(())
    })
    .await
}
