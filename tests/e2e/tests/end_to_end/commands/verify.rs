//! Tests `verify` on what running services have published, and on a damaged copy of it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use common::{
    kafka::{KafkaArgs, RecordWriter},
    schema::{
        Basis, RULES_IN_FORCE, RulesInForce, STATE,
        SiteAttackVerdict::{self, Clear, UnderAttack},
    },
};
use e2e::{Application, TIMEOUT, run_test, topics::Topics, until};
use faults::{KafkaProxy, proxy::ApiKey};
use futures_util::future::try_join_all;
use rdkafka::producer::FutureRecord;
use test_servers::port::Port;

use crate::report;

const SITES: usize = 100;
/// Kafka's code for `KAFKA_STORAGE_ERROR`.
const STORAGE_ERROR: i16 = 56;

/// Lets agents vote on all sites, and waits until the states topic has this number of records for each site.
async fn vote(
    topics: &Topics,
    agents: &[&str],
    verdict: SiteAttackVerdict,
    states: usize,
) -> Result<()> {
    for agent in agents {
        let reports = Vec::from_iter(
            (0..SITES).map(|n| report(&format!("https://Shop-{n}.example/"), agent, verdict, 1)),
        );
        try_join_all(reports.iter().map(|report| topics.report(report))).await?;
    }
    let look = async || Ok(topics.read(&topics.names().states).await?.len());
    until("the states are published", TIMEOUT, look, |found| {
        *found == states * SITES
    })
    .await?;
    Ok(())
}

/// Copies the states to `copy`, and damages one record of each site. Returns how `verify` must name these.
async fn copy_with_damage(
    app: &Application,
    topics: &Topics,
    copy: &str,
) -> Result<BTreeSet<String>> {
    topics.create(copy, 2).await?;
    let encoder = topics.registry().encoder(copy, STATE).await;
    let kafka = KafkaArgs {
        bootstrap_servers: app.bootstrap().to_owned(),
        kafka: Vec::new(),
    };
    let writer = RecordWriter::new(kafka.producer("copy").set("linger.ms", "0"))?;
    let (mut damaged, mut numbers) = (BTreeSet::new(), BTreeMap::new());
    for (record, state) in topics.states().await? {
        let (mut state, count) = (state.context("a state")?, numbers.len());
        let number = *numbers.entry(record.key_text()).or_insert(count);
        let is_damaged = usize::try_from(state.version)? == number % 3 + 1;
        match number % 10 {
            _ if !is_damaged => {}
            0 => {
                state.verdict = if state.verdict == "CLEAR" {
                    "UNDER_ATTACK"
                } else {
                    "CLEAR"
                }
                .into();
            }
            1 => state.basis = Basis::Override,
            2 => state.previous_verdict = Some("CLEAR".into()),
            3 => state.votes.clear(),
            4 => state.votes[0].weight = 9,
            5 => state.votes[0].observed_at_ms += 1,
            6 => state.since_ms -= 3_600_000,
            7 => state.object_id.push('x'),
            8 => state.votes[0].agent_id.push('x'),
            _ => {}
        }
        let mut value = encoder.encode(&state)?;
        if is_damaged && number % 10 == 9 {
            value.truncate(20);
        }
        let key = record.key_text();
        let copied = FutureRecord::to(copy)
            .partition(record.partition)
            .key(&key)
            .payload(&value);
        let at = writer
            .write(copied.timestamp(record.timestamp_ms.context("a time")?))
            .await?;
        if is_damaged {
            damaged.insert(format!(
                "{key}  partition {}, offset {}",
                at.partition, at.offset
            ));
        }
    }
    Ok(damaged)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_states_are_right_and_100_damaged_ones_are_named() -> Result<()> {
    run_test("verify", async |app| {
        let verify = async |flags: &[&str]| {
            app.command("state-service", &[&["verify"], flags].concat())
                .await
        };
        let flags = [("partitions", "2"), ("freshness", "10m")];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let topics = app.topics()?;
        vote(&topics, &["a"], Clear, 1).await?;
        vote(&topics, &["b"], UnderAttack, 2).await?;
        let look = async || Ok(topics.read(&topics.names().incidents).await?.len());
        until("the rules are archived", TIMEOUT, look, |records| {
            *records == 1
        })
        .await?;
        service.kill().await?;
        service.restart().await?;
        vote(&topics, &["c"], UnderAttack, 3).await?;
        topics
            .produce(
                &topics.names().reports,
                None,
                Some(b"shop-1.example"),
                Some(b"?"),
            )
            .await?;
        let (code, said) = verify(&["--reports-mb", "1", "--tolerance", "1s"]).await?;
        ensure!(
            code == Some(0)
                && said.ends_with("incidents: 100\nRight: 300 transitions\nDifferences: 0\n"),
            "{said}"
        );

        let copy = format!("{}.copy", app.id());
        let damaged = copy_with_damage(app, &topics, &copy).await?;
        let (code, said) = verify(&["--states-topic", &copy]).await?;
        let named = said.lines().filter_map(|line| {
            Some(
                line.strip_prefix("  ")?
                    .split_once("  ")?
                    .1
                    .split_once(':')?
                    .0
                    .to_owned(),
            )
        });
        ensure!(
            damaged.len() == 100 && named.collect::<BTreeSet<_>>() == damaged,
            "{said}"
        );
        ensure!(
            code == Some(1) && said.contains("Differences: 100\n"),
            "{said}"
        );

        // With the new quorum, the next vote leaves each site undetermined.
        ensure!(service.terminate().await? == 0);
        let service = app.state_service("a", &[flags[0], flags[1], ("quorum", "5")])?;
        service.ready().await?;
        vote(&topics, &["d"], Clear, 4).await?;
        let look = async || verify(&[]).await;
        let knows = |(_, said): &(_, String)| said.contains("started with --quorum=5");
        let (code, said) = until("the change is named", TIMEOUT, look, knows).await?;
        ensure!(
            code == Some(0) && said.ends_with("Right: 400 transitions\nDifferences: 0\n"),
            "{said}"
        );

        let unknown = RulesInForce {
            instance: "b".to_owned(),
            started_ms: common::now_ms(),
            flags: vec!["colour=red".to_owned()],
        };
        let archive = &topics.names().incidents;
        let value = topics
            .registry()
            .encoder(archive, RULES_IN_FORCE)
            .await
            .encode(&unknown)?;
        topics
            .produce(archive, None, Some(b"rules"), Some(&value))
            .await?;
        let (code, said) = verify(&[]).await?;
        ensure!(code == Some(0) && said.contains("cannot be used"), "{said}");

        let (code, said) = verify(&["--states-topic", "none"]).await?;
        ensure!(
            code == Some(2) && said.contains("cannot read topic none"),
            "{said}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_kafka_has_dropped_or_does_not_return_is_no_difference() -> Result<()> {
    run_test("verify-gaps", async |app| {
        let verify = async |flags: &[&str]| {
            app.command("state-service", &[&["verify"], flags].concat())
                .await
        };
        let service = app.state_service("a", &[("partitions", "2"), ("freshness", "10m")])?;
        service.ready().await?;
        let topics = app.topics()?;
        vote(&topics, &["a"], Clear, 1).await?;
        vote(&topics, &["b"], UnderAttack, 2).await?;
        let is_right = |(code, said): &(_, String)| {
            *code == Some(0) && said.ends_with("Right: 200 transitions\nDifferences: 0\n")
        };
        until(
            "all is right",
            TIMEOUT,
            async || verify(&[]).await,
            is_right,
        )
        .await?;

        let port = Port::reserve()?;
        let nowhere = format!("http://127.0.0.1:{}", port.number());
        let (broken, cut) = (
            KafkaProxy::start(app.bootstrap()).await?,
            KafkaProxy::start(app.bootstrap()).await?,
        );
        broken.fail_fetches(1, Some(STORAGE_ERROR));
        cut.drop_answer(ApiKey::ListOffsets, 1);
        cut.drop_answer(ApiKey::Fetch, 2);
        let (no_registry, no_records, interrupted) = tokio::try_join!(
            async { verify(&["--schema-registry-url", &nowhere]).await },
            async { verify(&["--bootstrap-servers", broken.bootstrap()]).await },
            async { verify(&["--bootstrap-servers", cut.bootstrap()]).await },
        )?;
        ensure!(
            is_right(&interrupted) && cut.dropped() == 3,
            "{interrupted:?}"
        );
        // The service has stored copies of its schemas.
        ensure!(is_right(&no_registry), "{no_registry:?}");
        let (code, said) = no_records;
        ensure!(
            code == Some(2) && said.contains("cannot read topic"),
            "{said}"
        );

        // Compaction leaves the last state of each site.
        let copy = format!("{}.copy", app.id());
        topics.create(&copy, 2).await?;
        for (record, state) in topics.states().await? {
            if state.is_some_and(|state| state.version == 2) {
                let (key, value) = (record.key.as_deref(), record.value.as_deref());
                topics
                    .produce(&copy, Some(record.partition), key, value)
                    .await?;
            }
        }
        let (code, said) = verify(&["--states-topic", &copy]).await?;
        ensure!(
            code == Some(0) && said.contains("Not checked: 100, because Kafka has compacted"),
            "{said}"
        );

        topics.empty(&topics.names().reports).await?;
        let (code, said) = verify(&[]).await?;
        ensure!(
            code == Some(0)
                && said.contains("Not checked: 200, because Kafka has deleted their reports"),
            "{said}"
        );
        Ok(())
    })
    .await
}
