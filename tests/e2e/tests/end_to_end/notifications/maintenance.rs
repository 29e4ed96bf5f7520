//! Tests a silence for a pattern, from the API to the mail.

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions};

use crate::report;

const ROUTES: &str = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";

#[tokio::test(flavor = "multi_thread")]
async fn only_the_site_that_is_still_in_trouble_afterwards_is_mailed() -> Result<()> {
    run_test("maintenance", async |app| {
        let mut service = app.state_service("a", &[("quorum", "1"), ("freshness", "1h")])?;
        service.ready().await?;
        let (catcher, topics) = (
            MailCatcher::start(MailOptions::default()).await?,
            app.topics()?,
        );
        let notifier = app.notifier(
            "notifier",
            &format!("smtp://{}", catcher.address()),
            ROUTES,
            &[],
        )?;
        notifier.ready().await?;
        let sites =
            Vec::from_iter((0..20).map(|n| format!("https://shop-{n:02}.acme.example/health")));
        let vote = async |sites: &[String], verdict, sequence| {
            for site in sites {
                topics
                    .report(&report(site, "edge", verdict, sequence))
                    .await?;
            }
            anyhow::Ok(())
        };
        let silence = async |api: e2e::Api, expires_in: &str| {
            let body = json!({"objects": ["*.acme.example"], "expires_in": expires_in});
            api.request(Method::PUT, "/v1/silences/tonight?wait=30s", Some(&body))
                .await?
                .json::<Value>()
        };

        // The other half of the sites is new.
        vote(&sites[..10], Clear, 1).await?;
        silence(service.api().await?, "1h").await?;
        service.kill().await?;
        service.restart().await?;
        service.ready().await?;
        vote(&sites, UnderAttack, 2).await?;
        let look = async || {
            Ok(service
                .api()
                .await?
                .list("?verdict=UNDER_ATTACK")
                .await?
                .objects
                .len())
        };
        until("all sites are attacked", TIMEOUT, look, |count| {
            *count == 20
        })
        .await?;
        vote(&["other.example".to_owned()], UnderAttack, 1).await?;
        let text = catcher.wait_for_count(1, TIMEOUT).await?[0].text();
        ensure!(
            text.contains("other.example") && !text.contains("acme"),
            "{text}"
        );

        vote(&sites[1..], Clear, 3).await?;
        silence(service.api().await?, "1s").await?;
        let text = catcher.wait_for_count(2, 2 * TIMEOUT).await?[1].text();
        let named = Vec::from_iter(sites.iter().filter(|site| text.contains(*site)));
        ensure!(named == [&sites[0]], "{text}");
        Ok(())
    })
    .await
}
