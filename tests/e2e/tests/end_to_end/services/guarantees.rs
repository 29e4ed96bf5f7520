//! The promises of `docs/explanations/reliability.md` that are not about votes.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use common::now_ms;
use e2e::{TIMEOUT, eventually, run_test, run_test_with, until};
use faults::{KafkaProxy, proxy::Direction};
use reqwest::{Method, StatusCode};
use serde::Deserialize as _;
use serde_json::json;

use super::{User, call, counted, get, published, published_once, round, shared, start};
use crate::{
    failover::changelog::forget,
    failover::connections::{REQUESTS, dropped},
    failover::stores::stores,
    kafka::brokers::{own_kafka, position},
};

const FOUR: [(&str, &str); 1] = [("partitions", "4")];
const ONE: [(&str, &str); 1] = [("partitions", "1")];

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_takes_over_with_all_stores_and_no_read_goes_back() -> Result<()> {
    run_test("counter-takeover", async |app| {
        let (mut a, b) = (start(app, "a", &FOUR).await?, start(app, "b", &FOUR).await?);
        let (topics, reports) = (app.topics()?, app.names().reports);
        shared(&b, 2).await?;
        round(&topics, &reports).await?;
        counted(&a, 1).await?;
        a.pause()?;
        round(&topics, &reports).await?;
        counted(&b, 2).await?;
        a.resume()?;
        for user in 0..super::USERS {
            let path = format!("/v1/objects/user-{user}");
            let answer = a.api().await?.request(Method::GET, &path, None).await?;
            ensure!(
                answer.body["calls"] == 2 || answer.status == StatusCode::SERVICE_UNAVAILABLE,
                "{answer:?}"
            );
        }
        shared(&b, 2).await?;
        round(&topics, &reports).await?;
        a.kill().await?;
        round(&topics, &reports).await?;
        counted(&b, 4).await?;
        ensure!(b.log().lines_with("set aside").is_empty());
        published_once(app, 4).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_answers_and_a_distant_kafka_double_nothing() -> Result<()> {
    run_test("counter-connections", async |app| {
        let proxy = KafkaProxy::start(app.bootstrap()).await?;
        let service = start(
            app,
            "a",
            &[FOUR[0], ("bootstrap-servers", proxy.bootstrap())],
        )
        .await?;
        let (topics, reports, worker) = (
            app.topics()?,
            app.names().reports,
            format!("{}-a-0", app.id()),
        );
        for (calls, request) in (1..).zip(&REQUESTS[1..]) {
            let before = proxy.dropped();
            proxy.drop_answer_to(&worker, *request, 1);
            round(&topics, &reports).await?;
            counted(&service, calls).await?;
            dropped(&proxy, *request, before + 1).await?;
        }
        proxy.cut().await;
        round(&topics, &reports).await?;
        proxy.restore().await;
        counted(&service, 6).await?;
        proxy.delay(Direction::ToClient, Duration::from_millis(250));
        let (api, value) = (service.api().await?, json!({"calls": 7}));
        let set = api
            .request(Method::PUT, "/v1/objects/ann?wait=30s", Some(&value))
            .await?;
        ensure!(
            set.status == StatusCode::OK && get(&api, "objects/ann").await?["calls"] == 7,
            "{set:?}"
        );
        published_once(app, 6).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_record_or_a_value_that_is_too_large_stops_nothing() -> Result<()> {
    run_test("counter-bad", async |app| {
        let mut service = start(app, "a", &ONE).await?;
        // In a backlog, the panic also discards the dead letter before it.
        service.terminate().await?;
        let (topics, reports) = (app.topics()?, app.names().reports);
        round(&topics, &reports).await?;
        let large = json!({"user": "user-1", "grow": 9 << 20});
        for bad in [
            &large,
            &json!("text"),
            &json!({"user": "user-2", "panics": true}),
            &large,
        ] {
            call(&topics, &reports, bad).await?;
        }
        topics
            .produce(&reports, None, Some(b"user-3"), None)
            .await?;
        round(&topics, &reports).await?;
        service.restart().await?;
        service.ready().await?;
        counted(&service, 2).await?;
        let count = service
            .metrics()
            .await?
            .sum("shared_state_dead_letters_total", &[]);
        ensure!(count == 5.0, "{count} dead letters were counted");
        let letters = topics.dead_letters().await?;
        let reasons = letters.iter().map(|letter| &*letter.reason);
        ensure!(
            reasons.eq([
                "object-too-large",
                "malformed",
                "panicked",
                "object-too-large",
                "truncated"
            ]),
            "{letters:?}"
        );
        ensure!(letters[0].detail.contains(r#""user-1""#), "{letters:?}");
        super::run(
            app,
            "dead-letters --reason malformed",
            0,
            "not the expected JSON",
        )
        .await?;
        super::run(app, "dead-letters --resend", 2, "name the places").await?;
        super::run(app, "dead-letters --resend 0:0", 0, "Sent: 1").await?;
        let letters = async || Ok(topics.dead_letters().await?.len());
        until("it is refused again", TIMEOUT, letters, |count| *count == 6).await?;
        published_once(app, 2).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_delays_records_and_timers_and_does_not_change_them() -> Result<()> {
    run_test("counter-outage", async |app| {
        let mut service = start(app, "a", &ONE).await?;
        let (topics, reports) = (app.topics()?, app.names().reports);
        service.terminate().await?;
        call(&topics, &reports, &json!({"user": "ann", "idle_ms": 500})).await?;
        let sent_ms = topics.read(&reports).await?[0].timestamp_ms.unwrap_or(0);
        until(
            "the timer is due",
            TIMEOUT,
            async || Ok(now_ms()),
            |at_ms| *at_ms > sent_ms + 600,
        )
        .await?;
        call(&topics, &reports, &json!({"user": "ann"})).await?;
        service.restart().await?;
        eventually("both calls count", TIMEOUT, async || {
            let ann = User::deserialize(get(&service.api().await?, "objects/ann").await?)?;
            ensure!(
                (ann.calls, ann.idle_since_ms) == (2, Some(sent_ms + 500)),
                "{ann:?}"
            );
            Ok(())
        })
        .await?;
        ensure!(published(app).await?["ann"] == [1, 1, 2]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_store_and_a_lost_transaction_are_repaired() -> Result<()> {
    run_test("counter-store", async |app| {
        let mut service = start(app, "a", &ONE).await?;
        let (topics, names, folder) = (
            app.topics()?,
            app.names(),
            stores(app, "a", app.id()).join("0"),
        );
        round(&topics, &names.reports).await?;
        counted(&service, 1).await?;
        service.terminate().await?;
        fs::remove_file(folder.join("CURRENT"))?;
        let believed = topics.ends(&names.changelog).await?[&0];
        service.restart().await?;
        round(&topics, &names.reports).await?;
        counted(&service, 2).await?;
        ensure!(service.log().lines_with("the store is set aside").len() == 1);

        service.terminate().await?;
        let records = topics.read(&names.changelog).await?;
        topics.recreate(&names.changelog).await?;
        forget(app, &names.changelog, &records, believed).await?;
        // The copy has another id, which a changelog that has lost a transaction does not have.
        let store = rocksdb::DB::open_default(folder)?;
        store.delete(b"\0changelog")?;
        store.flush()?;
        drop(store);
        service.restart().await?;
        round(&topics, &names.reports).await?;
        counted(&service, 3).await?;
        ensure!(service.log().lines_with("missing from the changelog").len() == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_cut_or_a_new_topic_no_record_is_skipped_and_no_command_repeated() -> Result<()> {
    let (kafka, app) = own_kafka("counter-cut", 1, &[]).await?;
    run_test_with(app, async |app| {
        let (mut service, reports) = (start(app, "a", &ONE).await?, app.names().reports);
        let (api, value) = (service.api().await?, json!({"calls": 7}));
        api.request(Method::PUT, "/v1/objects/ann?wait=30s", Some(&value))
            .await?;
        api.delete("ann").await?;
        let bytes = fs::metadata(position::segment(&kafka, app))?.len();
        round(&app.topics()?, &reports).await?;
        counted(&service, 1).await?;
        service.terminate().await?;
        position::lose_end(&kafka, app, bytes).await?;
        let topics = app.topics()?;
        round(&topics, &reports).await?;
        round(&topics, &reports).await?;
        service.restart().await?;
        counted(&service, 3).await?;

        service.terminate().await?;
        let set = topics.read(&reports).await?.remove(0);
        topics.recreate(&reports).await?;
        topics
            .configure(&reports, &[("cleanup.policy", "delete")])
            .await?;
        let topics = app.topics()?;
        topics
            .produce(&reports, None, set.key.as_deref(), set.value.as_deref())
            .await?;
        round(&topics, &reports).await?;
        service.restart().await?;
        counted(&service, 4).await?;
        ensure!(published(app).await?["ann"] == [7, 0] && topics.dead_letters().await?.len() == 1);
        published_once(app, 4).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_cannot_be_written_stops_no_service() -> Result<()> {
    run_test("counter-log", async |app| {
        let closed = std::io::pipe()?.1;
        let _service = tokio::process::Command::new(e2e::binary("counter")?)
            .args([
                "--application-id",
                app.id(),
                "--bootstrap-servers",
                app.bootstrap(),
            ])
            .args([
                "--schema-registry-url",
                app.registry_url(),
                "--listen=127.0.0.1:0",
                "--partitions=1",
            ])
            .current_dir(app.folder())
            .stdout(closed.try_clone()?)
            .stderr(closed)
            .kill_on_drop(true)
            .spawn()?;
        let (topics, names) = (app.topics()?, app.names());
        eventually("the topics exist", TIMEOUT, async || {
            topics.leader(&names.states, 0)
        })
        .await?;
        round(&topics, &names.reports).await?;
        eventually("all is published", TIMEOUT, async || {
            published_once(app, 1).await
        })
        .await
    })
    .await
}
