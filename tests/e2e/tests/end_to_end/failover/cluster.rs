//! Tests that instances share the partitions, and that no report is lost or counted twice while they come and go.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use common::schema::{
    ObjectState,
    SiteAttackVerdict::{Clear, UnderAttack},
};
use e2e::{
    Api, Application, Service, TIMEOUT,
    api::{Cluster, Page},
    run_test, until,
};

use crate::failover::rounds::{applied, exactly, flip};
use crate::report;

pub(crate) const FLAGS: [(&str, &str); 2] = [("quorum", "1"), ("freshness", "1h")];

/// Starts the instances `a` and `b`, and waits until each processes four of the eight partitions.
pub(crate) async fn two(app: &Application) -> Result<(Service, Service)> {
    let a = app.state_service("a", &FLAGS)?;
    a.ready().await?;
    let b = app.state_service("b", &FLAGS)?;
    b.ready().await?;
    shared(&b.api().await?, &[("a", 4), ("b", 4)]).await?;
    Ok((a, b))
}

/// Waits until each instance processes the given number of partitions.
pub(crate) async fn shared(api: &Api, shares: &[(&str, usize)]) -> Result<Cluster> {
    let look = async || api.cluster().await;
    until(
        "the partitions are shared",
        TIMEOUT,
        look,
        |cluster: &Cluster| {
            shares
                .iter()
                .all(|(instance, share)| cluster.running_at(instance) == *share)
        },
    )
    .await
}

/// Writes one report about each of `count` objects, and returns the ids of the objects.
async fn fill(app: &Application, count: usize, sequence: i64) -> Result<Vec<String>> {
    let topics = app.topics()?;
    let ids: Vec<String> = (0..count)
        .map(|i| format!("site-{i:04}.example.com"))
        .collect();
    for (i, id) in ids.iter().enumerate() {
        let verdict = if i % 2 == 0 { Clear } else { UnderAttack };
        topics
            .report(&report(id, "waf-1", verdict, sequence))
            .await?;
    }
    Ok(ids)
}

/// Waits until this instance lists `count` objects, and returns their states by id.
async fn listed(api: &Api, count: usize) -> Result<BTreeMap<String, ObjectState>> {
    let look = async || Ok(api.list("").await?.objects);
    let objects = until("every object is listed", TIMEOUT, look, |o| {
        o.len() == count
    })
    .await?;
    Ok(objects
        .into_iter()
        .map(|o| (o.object_id.clone(), o))
        .collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn any_instance_answers_for_any_object() -> Result<()> {
    run_test("any", async |app| {
        let (a, b) = two(app).await?;
        let (a, b) = (a.api().await?, b.api().await?);
        let ids = fill(app, 40, 1).await?;
        let objects = listed(&a, ids.len()).await?;
        ensure!(
            objects == listed(&b, ids.len()).await?,
            "both list the same"
        );
        for id in &ids {
            ensure!(a.state(id).await? == b.state(id).await?, "{id}");
            ensure!(a.reports(id).await? == b.reports(id).await?, "{id}");
        }
        let page = a.list("?limit=15").await?;
        ensure!(page.objects.len() == 15);
        let next = page.next.context("there are more")?;
        let rest = b.list(&format!("?limit=100&after={next}")).await?;
        ensure!(rest.objects.len() == 25 && rest.next.is_none());
        let attacked = b.list("?verdict=UNDER_ATTACK").await?;
        ensure!(attacked.objects.len() == 20);
        Ok(())
    })
    .await
}

/// When an instance answers a list request of another one, it must refuse if it no longer has all expected partitions.
#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_a_list_is_whole_or_refused() -> Result<()> {
    run_test("parts", async |app| {
        let (a, _b) = two(app).await?;
        let api = a.api().await?;
        let ids = fill(app, 40, 1).await?;
        listed(&api, ids.len()).await?;
        let cluster = api.cluster().await?;
        let of = |owner: &str| -> Vec<u32> {
            let tasks = cluster.tasks.iter();
            let owned = tasks.filter(|task| task.owner.as_deref() == Some(owner));
            owned.map(|task| task.partition).collect()
        };
        let ask = async |partitions: &[u32]| {
            let listed: Vec<String> = partitions.iter().map(u32::to_string).collect();
            let request = reqwest::Client::new()
                .get(format!("{}/v1/objects", api.url()))
                .header("x-shared-state-hop", "1")
                .header("x-shared-state-partitions", listed.join(","));
            let answer = request.send().await?;
            let status = answer.status().as_u16();
            anyhow::Ok((status, answer.text().await?))
        };
        let (mine, theirs) = (of("a"), of("b"));
        let (status, body) = ask(&mine[..2]).await?;
        let page: Page = serde_json::from_str(&body)?;
        let known = page
            .objects
            .iter()
            .map(|o| cluster.partition_of(&o.object_id));
        let known: BTreeSet<u32> = known.collect();
        ensure!(status == 200 && known == mine[..2].iter().copied().collect());
        let (status, body) = ask(&[mine[0], theirs[0]]).await?;
        ensure!(status == 503, "{status}: {body}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_restores_only_the_delta() -> Result<()> {
    run_test("delta", async |app| {
        let mut a = app.state_service("a", &FLAGS)?;
        a.ready().await?;
        let ids = fill(app, 80, 1).await?;
        let before = listed(&a.api().await?, ids.len()).await?;
        ensure!(a.terminate().await? == 0, "{}", a.end_of_log());

        // Instance b has no store, so it must read the whole changelog.
        let mut b = app.state_service("b", &FLAGS)?;
        b.ready().await?;
        let read = b.metrics().await?.changelog_records_read();
        ensure!(read >= 80.0, "{read} records for 80 objects");
        // While `a` is stopped, change ten objects. Later, `a` must restore only the rows of these.
        let topics = app.topics()?;
        for id in &ids[..10] {
            topics.report(&report(id, "waf-2", Clear, 1)).await?;
        }
        let api = b.api().await?;
        let look = async || {
            let mut heard = 0;
            for id in &ids[..10] {
                heard += usize::from(api.reports(id).await?.len() == 2);
            }
            Ok(heard)
        };
        until("the reports have been heard", TIMEOUT, look, |n| *n == 10).await?;
        b.kill().await?;

        a.restart().await?;
        a.ready().await?;
        let read = a.metrics().await?.changelog_records_read();
        ensure!(
            (read - 10.0).abs() < 0.5,
            "{read} records read, not the delta of 10"
        );
        let after = listed(&a.api().await?, ids.len()).await?;
        ensure!(ids[10..].iter().all(|id| after.get(id) == before.get(id)));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_or_doubled_while_instances_come_and_go() -> Result<()> {
    run_test("churn", async |app| {
        let (mut a, mut b) = two(app).await?;
        let topics = app.topics()?;
        for round in 1..=12 {
            flip(&topics, round).await?;
            match round {
                3 => a.kill().await?,
                5 => a.restart().await?,
                7 => {
                    a.ready().await?;
                    b.pause()?;
                }
                9 => b.resume()?,
                11 => drop(b.terminate().await?),
                _ => {}
            }
        }
        a.ready().await?;
        applied(&a.api().await?, 12).await?;
        exactly(app, 12).await
    })
    .await
}

/// A load balancer sends new connections to an instance for some seconds after its SIGTERM.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_instance_answers_new_connections_for_a_while() -> Result<()> {
    run_test("accepting", async |app| {
        let a = app.state_service("a", &[("accept-after-stop", "1h")])?;
        let b = app.state_service("b", &[])?;
        let api = b.api().await?;
        shared(&api, &[("a", 4), ("b", 4)]).await?;
        let url = a.url().await?;
        let pid = a.pid().context("a process")?.to_string();
        ensure!(
            std::process::Command::new("sh")
                .args(["-c", "kill $0", &pid])
                .status()?
                .success()
        );
        let look = async || Ok(api.cluster().await?.running_at("b"));
        until("b has all partitions", TIMEOUT, look, |n| *n == 8).await?;

        // Each answer closes its connection.
        let stopped = Api::new(e2e::api::client_builder().build()?, url);
        let set = e2e::api::Set {
            verdict: "CLEAR",
            ..Default::default()
        };
        stopped.set("shop.example.com", &set).await?;
        ensure!(stopped.list("").await?.objects.len() == 1);
        ensure!(
            stopped
                .request(reqwest::Method::GET, "/readyz", None)
                .await?
                .status
                == 503
        );
        Ok(())
    })
    .await
}
