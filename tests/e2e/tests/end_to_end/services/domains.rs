//! Follows `docs/guides/your-own-service.md`.

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{Application, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::get;
use crate::report;

#[tokio::test(flavor = "multi_thread")]
async fn a_domain_has_its_attacked_sites_until_they_are_deleted() -> Result<()> {
    run_test("domain-sites", async |sites| {
        let scenario = sites.state_service("a", &[("quorum", "1"), ("freshness", "1h")])?;
        let app = Application::at("domains", sites.bootstrap(), sites.registry_url())?;
        let service = app.scenario("domain-attacks", "a", &[("source-topic", &sites.names().states)])?;
        scenario.ready().await?;
        service.ready().await?;
        let (topics, api) = (sites.topics()?, service.api().await?);
        let domains_are = async |expected: Value| {
            let look = async || Ok(get(&api, "objects").await?["objects"].take());
            until("the domains", TIMEOUT, look, |found| *found == expected).await.map(drop)
        };
        let domain = |sites, under_attack: &[&str], contact: Option<&str>| {
            json!([{"object_id": "example.com", "sites": sites, "under_attack": under_attack, "contact": contact}])
        };
        for (site, verdict) in [("shop.example.com", UnderAttack), ("blog.example.com", Clear)] {
            topics.report(&report(site, "waf-1", verdict, 1)).await?;
        }
        domains_are(domain(2, &["shop.example.com"], None)).await?;
        let contact = json!({"contact": "ann"});
        let set = api.request(Method::PUT, "/v1/objects/example.com?wait=30s", Some(&contact)).await?;
        ensure!(set.status.is_success(), "{set:?}");
        domains_are(domain(2, &["shop.example.com"], Some("ann"))).await?;
        scenario.api().await?.delete("shop.example.com").await?;
        domains_are(domain(1, &[], Some("ann"))).await?;
        ensure!(app.topics()?.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}
