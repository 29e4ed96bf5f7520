//! Tests that time comes from the reports topic: an outage delays the states, and does not change them.

use anyhow::{Context as _, Result, ensure};
use common::{
    kafka::partitioner::partition_of,
    schema::{
        Cause, ObjectState, SITE_ATTACK_REPORT,
        SiteAttackVerdict::{self, Clear, UnderAttack},
    },
};
use e2e::{Application, TIMEOUT, Topics, eventually, run_test, until};
use reqwest::Method;

use crate::report;

const SITE: &str = "shop.example.com";

/// Lets two agents report. Returns when the broker has stored the second report, in ms since 1970.
async fn vote(topics: &Topics, verdict: SiteAttackVerdict) -> Result<i64> {
    for agent in ["a", "b"] {
        topics.report(&report(SITE, agent, verdict, 1)).await?;
    }
    last_timestamp_ms(topics, &topics.names().reports).await
}

async fn last_timestamp_ms(topics: &Topics, topic: &str) -> Result<i64> {
    let last = topics.read(topic).await?.pop();
    last.and_then(|last| last.timestamp_ms).context("no record")
}

/// Waits until the site has published this number of states, and returns them.
async fn states(topics: &Topics, count: usize) -> Result<Vec<ObjectState>> {
    let look = async || {
        Ok(Vec::from_iter(
            topics.states_of(SITE).await?.into_iter().flatten(),
        ))
    };
    until("the states are published", TIMEOUT, look, |all| {
        all.len() >= count
    })
    .await
}

async fn verify(app: &Application) -> Result<String> {
    let (code, said) = app.command("state-service", &["verify"]).await?;
    ensure!(code == Some(0), "{said}");
    Ok(said)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attack_during_an_outage_has_its_real_times_as_in_verify_and_backtest() -> Result<()> {
    run_test("time-backlog", async |app| {
        let flags = [
            ("partitions", "1"),
            ("freshness", "5s"),
            ("incident-ends-after", "1s"),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        ensure!(service.terminate().await? == 0);
        let topics = app.topics()?;
        let began_ms = vote(&topics, UnderAttack).await?;
        let ended_ms = vote(&topics, Clear).await?;
        let look = async || vote(&topics, Clear).await;
        until(
            "the attack is older than the freshness",
            TIMEOUT,
            look,
            |at_ms| *at_ms > ended_ms + 5_000,
        )
        .await?;

        service.restart().await?;
        let all = states(&topics, 4).await?;
        let incident = all[3].incident.as_ref().context("no incident")?;
        ensure!(
            (incident.began_ms, incident.ended_ms) == (began_ms, Some(ended_ms)),
            "{all:?}"
        );
        eventually(
            "verify confirms the beginning and the end",
            TIMEOUT,
            async || {
                let said = verify(app).await?;
                ensure!(
                    said.contains("incidents: 2\n") && !said.contains("Not checked"),
                    "{said}"
                );
                Ok(())
            },
        )
        .await?;
        let (_, said) = app
            .command("state-service", &["backtest", "--json"])
            .await?;
        ensure!(
            said.contains(&began_ms.to_string()) && said.contains(&ended_ms.to_string()),
            "{said}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_outage_agents_get_time_to_report_again() -> Result<()> {
    run_test("time-grace", async |app| {
        let mut service = app.state_service("a", &[("partitions", "1"), ("freshness", "8s")])?;
        service.ready().await?;
        let topics = app.topics()?;
        let (reports, other) = (&topics.names().reports, format!("{}.other", app.id()));
        vote(&topics, UnderAttack).await?;
        let look = async || Ok(topics.ends(reports).await?[&0]);
        until("a tick is written", TIMEOUT, look, |end| *end > 2).await?;
        service.kill().await?;

        topics.create(&other, 1).await?;
        let time_ms = async || {
            topics.produce(&other, None, Some(b"time"), None).await?;
            last_timestamp_ms(&topics, &other).await
        };
        let killed_ms = time_ms().await?;
        let back_ms = until("it is an outage", TIMEOUT, time_ms, |at_ms| {
            *at_ms > killed_ms + 10_000
        })
        .await?;
        service.restart().await?;
        let (api, path) = (service.api().await?, format!("/v1/objects/{SITE}"));
        let look = async || api.request(Method::GET, &path, None).await?.json();
        // On a busy machine, the grace period can be over before the first answer.
        let has_expired = |state: &ObjectState| state.votes.is_empty();
        let read = until("the votes expire", TIMEOUT, look, has_expired).await?;
        ensure!(read.kept_until_ms.is_some() == (read.verdict == "UNDER_ATTACK"));
        let all = states(&topics, 3).await?;
        ensure!(
            all[2].verdict == "UNDETERMINED" && all[2].since_ms >= back_ms + 8_000,
            "{back_ms}: {all:?}"
        );
        let said = verify(app).await?;
        ensure!(
            said.ends_with("Right: 3 transitions\nDifferences: 0\n"),
            "{said}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_partition_with_timers_gets_ticks_and_its_votes_expire_in_time() -> Result<()> {
    run_test("time-quiet", async |app| {
        let service = app.state_service("a", &[("partitions", "2"), ("freshness", "6s")])?;
        service.ready().await?;
        let topics = app.topics()?;
        vote(&topics, Clear).await?;
        let all = states(&topics, 3).await?;
        let due_ms = all[1].votes[0].observed_at_ms + 6_000;
        let late_ms = last_timestamp_ms(&topics, &topics.names().states).await? - due_ms;
        ensure!(
            all[2].since_ms == due_ms && late_ms <= 1_000,
            "{late_ms} ms late: {all:?}"
        );
        let ends = topics.ends(&topics.names().reports).await?;
        ensure!(ends.values().any(|end| *end == 0), "{ends:?}");
        ensure!(topics.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn timestamps_of_producers_harm_nothing() -> Result<()> {
    run_test("time-producers", async |app| {
        let topics = app.topics()?;
        let reports = &topics.names().reports;
        let service = app.state_service("a", &[("partitions", "1"), ("freshness", "6s")])?;
        service.ready().await?;
        // As on a cluster that does not support the brokers' timestamps.
        topics
            .use_producer_timestamps(&[("retention.ms", "-1")])
            .await?;

        let now_ms = vote(&topics, UnderAttack).await?;
        let kafka = common::kafka::KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let writer = common::kafka::RecordWriter::new(&kafka.producer("odd-clock"))?;
        for at_ms in [1, now_ms + 1_800_000] {
            let record = rdkafka::producer::FutureRecord::to(reports).key("other.example");
            writer.write(record.payload("?").timestamp(at_ms)).await?;
        }
        vote(&topics, Clear).await?;
        let verdicts = Vec::from_iter(states(&topics, 5).await?.into_iter().map(|one| one.verdict));
        ensure!(
            verdicts[1..] == ["UNDER_ATTACK", "UNDETERMINED", "CLEAR", "UNDETERMINED"],
            "{verdicts:?}"
        );
        let said = verify(app).await?;
        ensure!(
            said.contains("no usable timestamps of the brokers"),
            "{said}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_the_service_ends_no_attack_whose_reports_are_forwarded() -> Result<()> {
    run_test("time-forwarded", async |app| {
        let flags = [("partitions", "2"), ("freshness", "16s"), ("quorum", "1")];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let topics = app.topics()?;
        let reports = &topics.names().reports;
        let encoder = topics.registry().encoder(reports, SITE_ATTACK_REPORT).await;
        let own = |site: &str| partition_of(site.as_bytes(), 2).cast_signed();
        let other = (0..9)
            .map(|n| format!("s{n}.example"))
            .find(|site| own(site) != own(SITE));
        let other = other.context("no site on the other partition")?;
        // Each partition gets the reports for the other one, so neither log has a gap.
        let send = async || {
            for site in [SITE, &other] {
                let value = encoder.encode(&report(site, "a", UnderAttack, 1))?;
                let (wrong, key) = (Some(1 - own(site)), Some(site.as_bytes()));
                topics.produce(reports, wrong, key, Some(&value)).await?;
            }
            last_timestamp_ms(&topics, reports).await
        };
        let look = async || {
            send().await?;
            topics.ticks().await
        };
        let ticks = until("ticks are written", TIMEOUT, look, |all| all.len() >= 4).await?;
        ensure!(ticks.iter().all(|tick| tick.value.is_none()), "{ticks:?}");
        ensure!(service.terminate().await? == 0);
        let expiry_ms = send().await? + 16_000;
        until("the votes expire", TIMEOUT, send, |at_ms| {
            *at_ms > expiry_ms
        })
        .await?;

        service.restart().await?;
        let all = states(&topics, 2).await?;
        ensure!(all[1].since_ms > expiry_ms + 10_000, "{expiry_ms}: {all:?}");
        let said = verify(app).await?;
        ensure!(!said.contains("Not checked"), "{said}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_attacks_keep_their_times_although_an_instance_is_killed_in_the_catch_up()
-> Result<()> {
    run_test("time-copies", async |app| {
        let flags = [
            ("partitions", "4"),
            ("freshness", "8s"),
            ("incident-ends-after", "1s"),
        ];
        let mut first = app.state_service("a", &flags)?;
        first.ready().await?;
        ensure!(first.terminate().await? == 0);

        let topics = app.topics()?;
        let reports = &topics.names().reports;
        let encoder = topics.registry().encoder(reports, SITE_ATTACK_REPORT).await;
        let sites = Vec::from_iter((0..12).map(|n| format!("s{n}.example")));
        let send = async |verdict| {
            for (site, agent) in sites.iter().flat_map(|site| [(site, "a"), (site, "b")]) {
                let value = encoder.encode(&report(site, agent, verdict, 1))?;
                let wrong = (partition_of(site.as_bytes(), 4) + 1) % 4;
                let key = Some(site.as_bytes());
                topics
                    .produce(reports, Some(wrong.cast_signed()), key, Some(&value))
                    .await?;
            }
            anyhow::Ok(common::now_ms())
        };
        let before_ms = common::now_ms();
        let attacked_ms = send(UnderAttack).await?;
        let ended_ms = send(Clear).await?;
        let look = async || send(Clear).await;
        until("the attacks are old", TIMEOUT, look, |at_ms| {
            *at_ms > ended_ms + 12_000
        })
        .await?;

        let second = app.state_service("b", &flags)?;
        first.restart().await?;
        first.ready().await?;
        first.kill().await?;
        first.restart().await?;
        second.ready().await?;
        for site in &sites {
            let look = async || {
                Ok(Vec::from_iter(
                    topics.states_of(site).await?.into_iter().flatten(),
                ))
            };
            let has_expired = |all: &Vec<ObjectState>| {
                all.last().is_some_and(|last| {
                    last.cause == Cause::Expiry && last.verdict == "UNDETERMINED"
                })
            };
            let all = until(site, TIMEOUT, look, has_expired).await?;
            let incident = all
                .iter()
                .filter_map(|state| state.incident.as_ref())
                .next_back();
            let incident = incident.context("no incident")?;
            ensure!(
                (before_ms..=attacked_ms).contains(&incident.began_ms),
                "{all:?}"
            );
            ensure!(
                incident
                    .ended_ms
                    .is_some_and(|at_ms| (attacked_ms..=ended_ms).contains(&at_ms)),
                "{all:?}"
            );
        }
        let said = verify(app).await?;
        ensure!(!said.contains("Not checked"), "{said}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_confirms_the_states_of_agents_with_fast_clocks() -> Result<()> {
    run_test("time-fast", async |app| {
        let service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        let topics = app.topics()?;
        for agent in ["a", "b"] {
            let mut early = report(SITE, agent, UnderAttack, 1);
            early.observed_at_ms += 3_600_000;
            topics.report(&early).await?;
        }
        states(&topics, 2).await?;
        let look = async || verify(app).await;
        let has_both = |said: &String| said.contains("Right: 2 transitions");
        until("verify confirms both states", TIMEOUT, look, has_both).await?;
        Ok(())
    })
    .await
}
