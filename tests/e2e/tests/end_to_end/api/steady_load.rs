//! Tests that a lasting load costs few commits, and that transitions and waiting requests still commit at once.

use std::cell::Cell;
use std::time::Instant;

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::api::Set;
use e2e::topics::Topics;
use e2e::{Service, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::Value;

use crate::report;

const FLAGS: [(&str, &str); 3] = [("quorum", "1"), ("freshness", "1h"), ("partitions", "2")];
const CALM: &str = "calm.example.com";

/// Runs `test` while an agent confirms its vote without a pause. Returns the number of its reports.
async fn under_load(topics: &Topics, test: impl Future<Output = Result<()>>) -> Result<u32> {
    let is_done = Cell::new(false);
    let load = async {
        let mut sent = 0;
        while !is_done.get() {
            sent += 1;
            topics
                .report(&report(CALM, "waf-1", Clear, sent.into()))
                .await?;
        }
        Ok(sent)
    };
    let test = async { test.await.map(|()| is_done.set(true)) };
    Ok(tokio::try_join!(load, test)?.0)
}

/// The number of commits beyond one for each second since `start`.
async fn extra_commits(service: &Service, start: Instant) -> Result<f64> {
    let commits = service
        .metrics()
        .await?
        .sum("shared_state_commits_total", &[]);
    Ok(commits - start.elapsed().as_secs_f64())
}

async fn fetches_in(service: &Service, mode: &str) -> Result<bool> {
    let is_logged = async || Ok(service.log().text().contains(mode));
    until(mode, 3 * TIMEOUT, is_logged, |is| *is).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_transitions_and_waiting_requests_commit_more_than_once_a_second() -> Result<()> {
    run_test("steady", async |app| {
        let (topics, service) = (app.topics()?, app.state_service("a", &FLAGS)?);
        service.ready().await?;
        let (api, start) = (service.api().await?, Instant::now());
        let test = async {
            fetches_in(&service, "Batched").await?;
            let calm = extra_commits(&service, start).await?;
            ensure!(calm <= 13.0, "{calm} more commits than seconds");
            for sequence in 1..=20 {
                let (partition, offset) = topics
                    .report(&report(CALM, "waf-2", Clear, sequence))
                    .await?;
                let path = format!("/v1/objects/{CALM}?at_least={partition}:{offset}&wait=30s");
                api.request(Method::GET, &path, None)
                    .await?
                    .json::<Value>()?;
            }
            let waited = extra_commits(&service, start).await?;
            ensure!(waited > calm + 5.0, "{calm}, then {waited}");
            for site in 1..=20 {
                let id = format!("{site}.example.com");
                topics.report(&report(&id, "waf-2", UnderAttack, 1)).await?;
                until(&id, TIMEOUT, async || api.get(&id).await, Option::is_some).await?;
            }
            let changed = extra_commits(&service, start).await?;
            ensure!(changed > waited + 5.0, "{waited}, then {changed}");
            Ok(())
        };
        let sent = under_load(&topics, test).await? + 40;

        fetches_in(&service, "Immediate").await?;
        api.delete(CALM).await?;
        let processed = service
            .metrics()
            .await?
            .sum("shared_state_records_consumed_total", &[]);
        ensure!(
            (processed - f64::from(sent + 1)).abs() < 0.5,
            "{processed} of {sent} and a command"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explicit_commit_interval_holds_under_load() -> Result<()> {
    run_test("explicit", async |app| {
        let service = app.state_service("a", &[("commit-interval", "100ms")])?;
        service.ready().await?;
        let start = Instant::now();
        let test = async {
            let extra = async || extra_commits(&service, start).await;
            until("many commits", TIMEOUT, extra, |extra| *extra > 30.0).await?;
            Ok(())
        };
        under_load(&app.topics()?, test).await.map(drop)
    })
    .await
}

/// Overrides without an end set no timers, so no tick brings a later offset.
#[tokio::test(flavor = "multi_thread")]
async fn the_consumer_group_gets_the_last_offset_even_after_a_crash() -> Result<()> {
    run_test("last-offset", async |app| {
        let mut service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        let (topics, api, reports) = (app.topics()?, service.api().await?, app.names().reports);
        for verdict in ["CLEAR", "UNDER_ATTACK"].repeat(10) {
            api.set(
                CALM,
                &Set {
                    verdict,
                    ..Set::default()
                },
            )
            .await?;
        }
        let ends = topics.ends(&reports).await?;
        let committed = async || topics.committed(app.id(), &reports).await;
        until("no lag", TIMEOUT, committed, |at| *at >= ends).await?;
        service.kill().await?;
        topics.commit(app.id(), &reports, 1).await?;
        service.restart().await?;
        until("no lag again", TIMEOUT, committed, |at| *at >= ends).await?;
        Ok(())
    })
    .await
}
