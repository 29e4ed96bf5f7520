//! Tests the page of a scenario that measures something other than rates.

use anyhow::Result;
use reqwest::Method;
use serde_json::json;

use super::{be_a_phone, gives, go_to, run_page_test, shows};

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

#[tokio::test(flavor = "multi_thread")]
async fn the_page_leads_with_the_site_and_the_cause_on_which_most_agents_agree() -> Result<()> {
    let flags = [("scenario", "site-down")];
    run_page_test("causes", &flags, async |_, service, browser| {
        let reports = [
            ("shop.example", "rome", 2_000, "name not found"),
            ("shop.example", "berlin", 60, "certificate has expired"),
            ("shop.example", "paris", 60, "certificate has expired"),
            ("blog.example", "berlin", 10_000, "timeout"),
            ("blog.example", "paris", 10_000, "timeout"),
        ];
        let reports = json!(reports.map(|(site, agent, ms, reason)| {
            json!({"object_id": site, "agent_id": agent, "verdict": "DOWN", "latency_ms": ms, "reason": reason})
        }));
        let api = service.api().await?;
        api.request(Method::POST, "/v1/reports", Some(&reports))
            .await?;
        shows(browser, "#rows", "timeout").await?;
        shows(browser, "#rows tr:first-child", "certificate has expired").await?;

        be_a_phone(browser).await?;
        let is_list_first = "const top = (selector) => document.querySelector(selector).getBoundingClientRect().top; \
            return top('#rows') < top('#scroll .timeline')";
        gives(browser, is_list_first, json!(true)).await?;
        go_to(browser, "#/objects/shop.example").await?;
        shows(browser, "table.votes", "name not found").await?;

        let work = json!({"objects": ["*"], "expires_in": "30d"});
        api.request(Method::PUT, "/v1/silences/work", Some(&work))
            .await?;
        go_to(browser, "#/").await?;
        shows(browser, "#headline h1", "No alarm is sent until").await?;
        Ok(())
    })
    .await
}
