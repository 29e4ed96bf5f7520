//! Tests entity tags: reads of what has not changed, and writes of several operators at the same moment.

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::UnderAttack;
use e2e::{TIMEOUT, api::client_builder, run_test, until};
use futures_util::future::try_join_all;
use reqwest::{Method, header};
use serde_json::json;

use crate::{failover::cluster::shared, report};

const SITE: &str = "xn--mnchen-3ya.example";

#[tokio::test(flavor = "multi_thread")]
async fn of_several_operators_at_the_same_moment_only_one_writes() -> Result<()> {
    run_test("conditions", async |app| {
        let flags = [("quorum", "1"), ("freshness", "1h"), ("partitions", "2")];
        let (a, b) = (
            app.state_service("a", &flags)?,
            app.state_service("b", &flags)?,
        );
        a.ready().await?;
        b.ready().await?;
        let apis = [a.api().await?, b.api().await?];
        shared(&apis[0], &[("a", 1), ("b", 1)]).await?;
        let vote = async |agent: &str, votes: usize| {
            app.topics()?
                .report(&report(SITE, agent, UnderAttack, 1))
                .await?;
            let look = async || Ok(apis[0].state(SITE).await?.votes.len());
            until("the vote counts", TIMEOUT, look, |seen| *seen == votes).await
        };
        vote("waf-1", 1).await?;

        // Both instances give the same tag, although only one owns the object.
        let client = client_builder().build()?;
        let head = client.head(apis[0].object_url(SITE)).send().await?;
        let tag = &head.headers()[header::ETAG];
        let read = |n: usize| {
            client
                .get(apis[n].object_url(SITE))
                .header(header::IF_NONE_MATCH, tag)
                .send()
        };
        ensure!(read(0).await?.status() == 304 && read(1).await?.status() == 304);
        for api in &apis {
            let state = api
                .request(Method::GET, "/v1/objects/münchen.example", None)
                .await?
                .body;
            let list = api.request(Method::GET, "/v1/objects", None).await?.body;
            ensure!(
                state["name"] == "münchen.example" && list["names"][SITE] == state["name"],
                "{state} {list}"
            );
        }
        vote("waf-2", 2).await?;
        ensure!(read(1).await?.status() == 200);

        // The second vote has changed the tag, but not the version.
        let write = |n: usize| {
            let order = json!({"verdict": "UNDER_ATTACK", "operator": n.to_string()});
            client
                .put(apis[n % 2].object_url(SITE))
                .header(header::IF_MATCH, tag)
                .json(&order)
                .send()
        };
        let answers = try_join_all((0..8).map(write)).await?;
        let statuses = Vec::from_iter(answers.iter().map(|answer| answer.status().as_u16()));
        let winners = Vec::from_iter((0..8).filter(|n| statuses[*n] != 412));
        ensure!(
            winners.len() == 1 && statuses[winners[0]] == 200,
            "{statuses:?}"
        );
        let state = apis[0].state(SITE).await?;
        let by = state.override_.and_then(|set| set.operator);
        ensure!(state.version == 2 && by == Some(winners[0].to_string()));

        let letters = app.topics()?.dead_letters().await?.len();
        ensure!(write(0).await?.status() == 412);
        ensure!(
            app.topics()?.dead_letters().await?.len() == letters,
            "an old version makes no dead letter"
        );

        // Acknowledging many objects never replaces a colleague's acknowledgement.
        let acknowledge = async |n: usize| {
            let order =
                json!({"objects": [SITE], "action": "ACKNOWLEDGE", "operator": n.to_string()});
            let answer = apis[n % 2]
                .request(Method::PATCH, "/v1/objects?wait=10s", Some(&order))
                .await?;
            anyhow::Ok(answer.body["results"][0]["status"].as_u64())
        };
        let mut statuses = try_join_all((0..4).map(acknowledge)).await?;
        statuses.sort();
        ensure!(statuses == [200, 409, 409, 409].map(Some), "{statuses:?}");
        let many = client
            .patch(format!("{}/v1/objects", apis[0].url()))
            .header(header::IF_MATCH, tag);
        let many = many.json(&json!({"objects": [SITE], "action": "CLEAR_OVERRIDE"}));
        ensure!(many.send().await?.status() == 400);
        Ok(())
    })
    .await
}
