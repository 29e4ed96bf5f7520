//! Tests `PUT`, `DELETE` and the watch of a service that does not vote.

use anyhow::{Result, ensure};
use e2e::run_test;
use reqwest::Method;
use serde_json::{Value, json};

use super::{counted, get, published, round, shared, start};
use crate::failover::watch::Events;

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sets_deletes_and_watches_through_any_instance() -> Result<()> {
    run_test("counter-writes", async |app| {
        let flags = [("partitions", "2")];
        let (a, b) = (
            start(app, "a", &flags).await?,
            start(app, "b", &flags).await?,
        );
        shared(&a, 1).await?;
        let (topics, reports) = (app.topics()?, app.names().reports);
        round(&topics, &reports).await?;
        counted(&a, 1).await?;
        let mut events = Events::open(&b.url().await?, "", None).await?;
        for user in 0..super::USERS {
            ensure!(events.news().await?.data["object_id"] == format!("user-{user}"));
        }
        ensure!(events.news().await?.name == "live");

        // One of the two instances does not own the object.
        for (calls, api) in [(5, a.api().await?), (6, b.api().await?)] {
            let write = async |method, body: Option<Value>| {
                let answer = api
                    .request(method, "/v1/objects/user-0?wait=30s", body.as_ref())
                    .await?;
                anyhow::Ok((answer.status.as_u16(), answer.body.to_string()))
            };
            for (body, why) in [
                (json!({"calls": -1}), "cannot be negative"),
                (json!({"calls": "many"}), "invalid type"),
                (json!({"cals": 1}), "no field `cals`"),
            ] {
                let (status, said) = write(Method::PUT, Some(body)).await?;
                ensure!(status == 422 && said.contains(why), "{status} {said}");
            }
            ensure!(
                write(
                    Method::PUT,
                    Some(json!({"object_id": "user-0", "calls": calls}))
                )
                .await?
                .0 == 200
            );
            ensure!(get(&api, "objects/user-0").await?["calls"] == calls);
            ensure!(write(Method::DELETE, None).await?.0 == 200);
            ensure!(write(Method::GET, None).await?.0 == 404);
            let (set, deleted) = (events.news().await?, events.news().await?);
            ensure!(
                set.data["calls"] == calls && deleted.name == "deleted",
                "{set:?} {deleted:?}"
            );
        }
        ensure!(published(app).await?["user-0"] == [1, 5, 0, 6, 0]);
        super::call(&topics, &reports, &json!({"user": "user-0"})).await?;
        ensure!(
            events.news().await?.data["stored_calls"] == 1,
            "the deletion has emptied the named store"
        );
        let paths = get(&a.api().await?, "openapi.json").await?["paths"].take();
        ensure!(paths["/v1/objects/{id}"]["put"].is_object() && paths["/v1/watch"].is_object());
        Ok(())
    })
    .await
}
