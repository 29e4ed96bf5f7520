//! Tests that stores, states topic and archive agree again after Kafka has lost records, and that lost state is noticed.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::{self, Clear, UnderAttack};
use e2e::{Application, Service, TIMEOUT, run_test, topics::Record, until};
use rdkafka::admin::AdminOptions;
use reqwest::Method;
use serde_json::Value;

use crate::{failover::stores::stores, kafka::brokers::admin, report};

const FLAGS: [(&str, &str); 4] = [
    ("quorum", "1"),
    ("freshness", "1h"),
    ("partitions", "1"),
    ("incident-ends-after", "1s"),
];

/// Reports, and waits until the vote is stored.
async fn say(app: &Application, a: &Service, id: &str, verdict: SiteAttackVerdict) -> Result<()> {
    let (report, api) = (
        report(id, "waf-1", verdict, common::now_ms()),
        a.api().await?,
    );
    app.topics()?.report(&report).await?;
    let vote = async || Ok(api.state(id).await?.votes.first().map(|vote| vote.sequence));
    until("the vote counts", TIMEOUT, vote, |found| {
        *found == Some(report.sequence)
    })
    .await
    .map(drop)
}

/// Lets a topic lose all but these records.
async fn cut(app: &Application, topic: &str, kept: &[Record]) -> Result<()> {
    let topics = app.topics()?;
    topics.recreate(topic).await?;
    for record in kept {
        topics
            .produce(
                topic,
                Some(0),
                record.key.as_deref(),
                record.value.as_deref(),
            )
            .await?;
    }
    Ok(())
}

/// Waits for a comparison. Returns the states from this position on, sorted.
async fn healed(app: &Application, a: &Service, from: usize) -> Result<Vec<String>> {
    let lines = async || Ok(a.log().lines_with("the topic agrees with the store").len());
    until("they agree", 2 * TIMEOUT, lines, |count| *count > 0).await?;
    let states = app.topics()?.states().await?.into_iter().skip(from);
    let mut shown = Vec::from_iter(states.map(|(record, state)| match state {
        Some(one) => format!(
            "{} {} -> {} {}",
            one.object_id,
            one.previous_verdict.unwrap_or_default(),
            one.verdict,
            one.version
        ),
        None => format!("{} deleted", record.key_text()),
    }));
    shown.sort();
    Ok(shown)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_states_topic_gets_exactly_what_it_has_lost() -> Result<()> {
    run_test("lost-states", async |app| {
        let log = ("log", "info,streams::worker::output_check=debug");
        let mut a = app.state_service("a", &[&FLAGS[..], &[log]].concat())?;
        let states = app.names().states;
        a.ready().await?;
        // Before the first check, the store could be the one that has lost something, so `gone` would be restored.
        let lines = async || Ok(a.log().lines_with("the outputs are verified").len());
        until("the first check is done", TIMEOUT, lines, |count| {
            *count > 0
        })
        .await?;
        for id in ["calm", "gone", "shop"] {
            say(app, &a, id, Clear).await?;
        }
        say(app, &a, "shop", UnderAttack).await?;
        say(app, &a, "new", UnderAttack).await?;
        a.api().await?.delete("gone").await?;
        a.terminate().await?;
        cut(app, &states, &app.topics()?.read(&states).await?[..3]).await?;
        a.restart().await?;
        let expected = [
            "gone deleted",
            "new UNDER_ATTACK -> UNDER_ATTACK 1",
            "shop CLEAR -> UNDER_ATTACK 2",
        ];
        assert_eq!(healed(app, &a, 3).await?, expected);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_instance_notices_lost_states_and_incidents() -> Result<()> {
    run_test("lost-running", async |app| {
        let a = app.state_service("a", &FLAGS)?;
        a.ready().await?;
        say(app, &a, "shop", UnderAttack).await?;
        say(app, &a, "shop", Clear).await?;
        let api = a.api().await?;
        let over = async || {
            let path = "/v1/incidents?status=over";
            let page: Value = api.request(Method::GET, path, None).await?.json()?;
            Ok(page["incidents"][0].clone())
        };
        let before = until("it is over", TIMEOUT, over, |found| {
            found["over_ms"].is_i64()
        })
        .await?;
        app.topics()?.empty(&app.names().incidents).await?;
        until("it is archived again", 2 * TIMEOUT, over, |found| {
            *found == before
        })
        .await?;
        cut(app, &app.names().states, &[]).await?;
        assert_eq!(healed(app, &a, 0).await?, ["shop CLEAR -> CLEAR 2"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_that_only_the_states_topic_has_goes_on() -> Result<()> {
    run_test("lost-rows", async |app| {
        let (mut a, topics, names) = (app.state_service("a", &FLAGS)?, app.topics()?, app.names());
        a.ready().await?;
        say(app, &a, "shop", Clear).await?;
        let rows = topics.read(&names.changelog).await?;
        say(app, &a, "shop", UnderAttack).await?;
        say(app, &a, "new", UnderAttack).await?;
        a.terminate().await?;
        cut(app, &names.changelog, &rows).await?;
        topics.empty(&names.reports).await?;
        a.restart().await?;
        assert_eq!(healed(app, &a, 3).await?, [""; 0]);
        let api = a.api().await?;
        for id in ["shop", "new"] {
            assert_eq!(
                Some(api.state(id).await?),
                topics.states_of(id).await?.pop().flatten()
            );
        }
        let path = "/v1/objects/shop/reports";
        api.request(Method::GET, path, None)
            .await?
            .json::<Value>()?;
        say(app, &a, "shop", Clear).await?;
        assert_eq!(healed(app, &a, 3).await?, ["shop UNDER_ATTACK -> CLEAR 3"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_that_are_processed_again_after_an_outage_publish_nothing_twice() -> Result<()> {
    run_test("lost-commits", async |app| {
        let (mut a, topics, names) = (app.state_service("a", &FLAGS)?, app.topics()?, app.names());
        a.ready().await?;
        say(app, &a, "shop", Clear).await?;
        let rows = topics.read(&names.changelog).await?;
        for verdict in [UnderAttack, Clear, UnderAttack] {
            say(app, &a, "shop", verdict).await?;
        }
        // With four more ticks, the rows are older than those at any takeover.
        let end = async || Ok(topics.ends(&names.reports).await?[&0]);
        let first = end().await?;
        until("time passes", TIMEOUT, end, |end| *end >= first + 4).await?;
        a.terminate().await?;
        cut(app, &names.changelog, &rows).await?;
        a.restart().await?;
        assert_eq!(healed(app, &a, 4).await?, [""; 0]);
        assert_eq!(a.api().await?.state("shop").await?.version, 4);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_keeps_its_stores_when_kafka_has_lost_all_topics() -> Result<()> {
    run_test("lost-topics", async |app| {
        let (mut a, names) = (app.state_service("a", &FLAGS)?, app.names());
        a.ready().await?;
        say(app, &a, "shop", UnderAttack).await?;
        a.terminate().await?;
        let all = [
            &*names.reports,
            &names.changelog,
            &names.states,
            &names.plans,
            &names.instances,
        ];
        admin(app)?
            .delete_topics(&all, &AdminOptions::new())
            .await?;
        a.restart().await?;
        until(
            "it refuses",
            TIMEOUT,
            async || a.ended(),
            |code| *code == Some(1),
        )
        .await?;
        ensure!(
            a.end_of_log().contains("may be its last copy"),
            "{}",
            a.end_of_log()
        );

        // On another cluster, it starts.
        let folder = stores(app, "a", app.id());
        fs::write(folder.join("origin.json"), r#"{"cluster_id": "other"}"#)?;
        a.restart().await?;
        a.ready().await?;
        ensure!(a.api().await?.get("shop").await?.is_none());
        let beside = fs::read_dir(folder.parent().context("a slot")?)?.flatten();
        ensure!(
            beside
                .filter(|entry| entry.path().join("0/CURRENT").exists())
                .count()
                == 2
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_states_topic_that_a_consumer_has_created_needs_no_reset() -> Result<()> {
    run_test("small-states", async |app| {
        let flags = [("quorum", "1"), ("freshness", "1h"), ("partitions", "2")];
        let (mut a, topics, states) = (
            app.state_service("a", &flags)?,
            app.topics()?,
            app.names().states,
        );
        a.ready().await?;
        say(app, &a, "shop", UnderAttack).await?;
        a.terminate().await?;
        topics.delete(&states).await?;
        topics.create(&states, 1).await?;
        a.restart().await?;
        until("it refuses", TIMEOUT, async || a.ended(), Option::is_some).await?;
        let log = a.end_of_log();
        ensure!(log.contains("publishes all states again"), "{log}");
        topics.delete(&states).await?;
        a.restart().await?;
        a.ready().await?;
        let count = async || Ok(app.topics()?.read(&states).await?.len());
        until("the state is back", TIMEOUT, count, |count| *count == 1)
            .await
            .map(drop)
    })
    .await
}
