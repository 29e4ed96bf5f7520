//! Tests the requests about many objects: their alarms, and one change for all of them.

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::UnderAttack;
use e2e::{TIMEOUT, run_test, until};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::{failover::cluster::shared, page::attack, report};

#[tokio::test(flavor = "multi_thread")]
async fn one_request_changes_many_objects_at_any_instance() -> Result<()> {
    run_test("many", async |app| {
        let flags = [("quorum", "2"), ("freshness", "1h"), ("partitions", "2")];
        let (a, b) = (
            app.state_service("a", &flags)?,
            app.state_service("b", &flags)?,
        );
        a.ready().await?;
        b.ready().await?;
        let api = a.api().await?;
        shared(&api, &[("a", 1), ("b", 1)]).await?;
        let sites: Vec<String> = (0..8).map(|n| format!("shop-{n}.example")).collect();
        attack(app, sites.clone()).await?;
        // The present rate follows the reports, and the peak stays.
        let topics = app.topics()?;
        for (site, agent) in sites
            .iter()
            .flat_map(|site| [(site, "waf-1"), (site, "waf-2")])
        {
            let mut weaker = report(site, agent, UnderAttack, 2);
            weaker.requests_per_second = Some(70.0);
            topics.report(&weaker).await?;
        }
        let look = async || Ok(api.request(Method::GET, "/v1/alarms", None).await?.body);
        until("all rates have fallen", TIMEOUT, look, |alarms| {
            let all = alarms["objects"].as_array().into_iter().flatten();
            all.filter(|one| one["rate"] == 70 && one["peak_rate"] == 900)
                .count()
                == 8
        })
        .await?;

        let send = async |order: Value| {
            api.request(Method::PATCH, "/v1/objects?wait=10s", Some(&order))
                .await
        };
        send(json!({"objects": [&sites[0]], "action": "ACKNOWLEDGE", "operator": "bob"})).await?;
        let objects = [&sites[..], &["unknown.example".to_owned(), String::new()]].concat();
        let answer =
            send(json!({"objects": objects, "action": "ACKNOWLEDGE", "operator": "ann"})).await?;
        let results = answer.body["results"].as_array().context("results")?;
        let statuses: Value = results.iter().map(|one| one["status"].clone()).collect();
        ensure!(
            statuses == json!([409, 200, 200, 200, 200, 200, 200, 200, 422, 400]),
            "{answer:?}"
        );
        ensure!(results[0]["before"]["operator"] == "bob", "{answer:?}");
        let by = api
            .state(&sites[7])
            .await?
            .acknowledgement
            .and_then(|by| by.operator);
        ensure!(by.as_deref() == Some("ann"));
        for wrong in [
            json!({"objects": vec!["a"; 1_001], "action": "ACKNOWLEDGE"}),
            json!({"objects": ["a"], "action": "SET_STATE"}),
            json!({"objects": ["a"], "action": "ACKNOWLEDGE", "note": "x".repeat(10_001)}),
        ] {
            let answer = send(wrong).await?;
            ensure!(
                answer.status == StatusCode::UNPROCESSABLE_ENTITY,
                "{answer:?}"
            );
        }
        Ok(())
    })
    .await
}
