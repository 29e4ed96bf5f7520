//! Tests that each bad record is kept as a dead letter, and that its partition continues.

use anyhow::{Result, ensure};
use common::{
    avro::Encoder,
    kafka::partitioner::partition_of,
    schema::{DeadLetter, SITE_ATTACK_REPORT, SiteAttackVerdict::Clear},
};
use e2e::{Application, TIMEOUT, Topics, run_test, until};

use crate::report;

const SITE: &str = "shop.example.com";

/// The report schema with one more verdict, `DEGRADED`, which the service does not know.
fn newer_schema() -> String {
    SITE_ATTACK_REPORT.replace("\"UNDER_ATTACK\"]", "\"UNDER_ATTACK\", \"DEGRADED\"]")
}

/// A bad record, and the reason with which the service must reject it.
struct Bad {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    reason: &'static str,
}

async fn bad_records(topics: &Topics) -> Result<Vec<Bad>> {
    let reports = &topics.names().reports;
    let registry = topics.registry();
    let encoder = registry.encoder(reports, SITE_ATTACK_REPORT).await;
    let good = encoder.encode(&report(SITE, "waf-1", Clear, 1))?;
    let mut in_microseconds = report(SITE, "waf-1", Clear, 1);
    in_microseconds.observed_at_ms *= 1_000;
    let newer = registry
        .register(&format!("{reports}-newer"), &newer_schema())
        .await?;
    let mut degraded = common::avro::wire::header(newer.id);
    degraded.extend_from_slice(&good[common::avro::wire::HEADER_LEN..]);
    // Changes the verdict in the encoded report. Before it are the object id and the agent id, each with its length in
    // one byte.
    let verdict_at = common::avro::wire::HEADER_LEN + 1 + SITE.len() + 1 + "waf-1".len();
    degraded[verdict_at] = 4;
    let state = registry.register(reports, common::schema::STATE).await?;
    let mut unknown_id = good.clone();
    unknown_id[1..5].copy_from_slice(&9_999_999u32.to_be_bytes());
    let mut other_type = common::avro::wire::header(state.id);
    other_type.push(0);
    let huge = Encoder::new(registry.register(reports, SITE_ATTACK_REPORT).await?).encode(
        &common::schema::SiteAttackReport {
            detail: Some("x".repeat(300_000)),
            ..report(SITE, "waf-1", Clear, 1)
        },
    )?;
    let site = || Some(SITE.as_bytes().to_vec());
    let bad = |key, value: &[u8], reason| Bad {
        key,
        value: Some(value.to_vec()),
        reason,
    };
    Ok(vec![
        bad(site(), &unknown_id, "unknown-schema"),
        bad(site(), &good[..good.len() - 1], "malformed"),
        bad(site(), &good[..3], "truncated"),
        Bad {
            key: site(),
            value: None,
            reason: "truncated",
        },
        bad(site(), b"{\"json\": true}", "wrong-magic-byte"),
        bad(site(), &degraded, "unresolvable"),
        bad(site(), &other_type, "unexpected-type"),
        bad(Some(vec![]), &good, "invalid-object-id"),
        bad(None, &good, "invalid-object-id"),
        bad(Some(vec![b'x'; 513]), &good, "invalid-object-id"),
        bad(Some(b"other.example.com".to_vec()), &good, "key-mismatch"),
        bad(site(), &encoder.encode(&in_microseconds)?, "malformed"),
        bad(site(), &huge, "too-large"),
    ])
}

#[tokio::test(flavor = "multi_thread")]
async fn each_bad_record_becomes_a_dead_letter_and_the_partition_goes_on() -> Result<()> {
    run_test("bad", async |app: &Application| {
        let service = app.state_service("a", &[("quorum", "1"), ("partitions", "2")])?;
        service.ready().await?;
        let topics = app.topics()?;
        let records = bad_records(&topics).await?;
        let mut sent = Vec::new();
        for bad in &records {
            let right = bad.key.as_deref().map_or(0, |key| partition_of(key, 2));
            let at = topics
                .produce(
                    &topics.names().reports,
                    Some(i32::try_from(right)?),
                    bad.key.as_deref(),
                    bad.value.as_deref(),
                )
                .await?;
            sent.push((at, bad));
        }
        // The partition must also process the good record that follows the bad ones.
        topics.report(&report(SITE, "waf-1", Clear, 2)).await?;
        let api = service.api().await?;
        let look = async || Ok(api.get(SITE).await?.map(|s| s.verdict));
        until("the good report counts", TIMEOUT, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;

        let look = async || topics.dead_letters().await;
        let letters = until("all dead letters", TIMEOUT, look, |l| {
            l.len() >= records.len()
        })
        .await?;
        ensure!(letters.len() == records.len(), "{letters:?}");
        let metrics = api.metrics().await?;
        for ((partition, offset), bad) in sent {
            let of = |l: &&DeadLetter| l.partition == partition && l.offset == offset;
            let Some(letter) = letters.iter().find(of) else {
                anyhow::bail!("no dead letter for the {} record", bad.reason);
            };
            ensure!(
                letter.reason == bad.reason,
                "{} is not {}: {}",
                letter.reason,
                bad.reason,
                letter.detail
            );
            ensure!(letter.topic == topics.names().reports);
            ensure!(letter.value == bad.value, "the original bytes are kept");
            ensure!(letter.key == bad.key, "the original key is kept");
            ensure!(
                metrics.sum("shared_state_dead_letters_total", &[("reason", bad.reason)]) >= 1.0
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_on_the_wrong_partition_is_sent_to_the_right_one() -> Result<()> {
    run_test("misrouted", async |app| {
        let service = app.state_service("a", &[("quorum", "1"), ("partitions", "4")])?;
        service.ready().await?;
        let topics = app.topics()?;
        let reports = topics.names().reports.clone();
        let encoder = topics
            .registry()
            .encoder(&reports, SITE_ATTACK_REPORT)
            .await;
        let value = encoder.encode(&report(SITE, "waf-1", Clear, 1))?;
        let wrong = (partition_of(SITE.as_bytes(), 4) + 1) % 4;
        topics
            .produce(
                &reports,
                Some(i32::try_from(wrong)?),
                Some(SITE.as_bytes()),
                Some(&value),
            )
            .await?;
        let api = service.api().await?;
        let look = async || Ok(api.get(SITE).await?.map(|s| s.verdict));
        until("the report counts", TIMEOUT, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;
        ensure!(
            api.metrics()
                .await?
                .sum("shared_state_misrouted_records_total", &[])
                == 1.0
        );
        ensure!(topics.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}

/// Size of a value that brokers just accept by default, because the record must not exceed 1 MiB with its overhead.
const NEARLY_A_MEGABYTE: usize = 1_040_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_record_as_large_as_brokers_take_becomes_a_dead_letter_as_it_is() -> Result<()> {
    run_test("huge", async |app| {
        let service = app.state_service("a", &[("quorum", "1")])?;
        service.ready().await?;
        let topics = app.topics()?;
        let reports = topics.names().reports.clone();
        let value: Vec<u8> = (0..=250).cycle().take(NEARLY_A_MEGABYTE).collect();
        let at = topics
            .produce(&reports, None, Some(SITE.as_bytes()), Some(&value))
            .await?;
        topics.report(&report(SITE, "waf-1", Clear, 1)).await?;
        let api = service.api().await?;
        let look = async || Ok(api.get(SITE).await?.map(|s| s.verdict));
        until("the partition goes on", TIMEOUT, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;
        let letters = topics.dead_letters().await?;
        ensure!(letters.len() == 1, "{} dead letters", letters.len());
        let letter = &letters[0];
        ensure!((letter.partition, letter.offset) == at);
        ensure!(letter.reason == "too-large", "{}", letter.reason);
        ensure!(letter.value == Some(value), "the original bytes are kept");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_grows_beyond_a_megabyte_and_not_beyond_what_a_row_may_be() -> Result<()> {
    run_test("grown-object", async |app| {
        const AGENTS: usize = 30;
        let mut service = app.state_service("a", &[("quorum", "1"), ("freshness", "1h")])?;
        service.ready().await?;
        let topics = app.topics()?;
        let large = |agent: usize, sequence| common::schema::SiteAttackReport {
            detail: Some("x".repeat(200_000)),
            ..report(SITE, &format!("waf-{agent:02}"), Clear, sequence)
        };
        for agent in 0..AGENTS {
            topics.report(&large(agent, 1)).await?;
        }
        // An agent's next report replaces its previous one, so the object does not grow.
        topics.report(&large(0, 2)).await?;
        let api = service.api().await?;
        let look = async || {
            let first = api.reports(SITE).await?.into_iter().next();
            Ok(first.map(|report| report.report["sequence"].to_string()))
        };
        until("the last report counts", TIMEOUT, look, |sequence| {
            sequence.as_deref() == Some("2")
        })
        .await?;

        let kept = api.reports(SITE).await?.len();
        ensure!(
            kept > 10,
            "{kept} reports are no more than a megabyte or two"
        );
        let letters = topics.dead_letters().await?;
        ensure!(kept + letters.len() == AGENTS, "{kept}, {}", letters.len());
        ensure!(!letters.is_empty(), "30 of them are more than a row may be");
        for letter in letters {
            ensure!(letter.reason == "object-too-large", "{}", letter.reason);
        }
        // The partition still accepts reports about other objects.
        topics
            .report(&report("b.example.com", "waf-1", Clear, 1))
            .await?;
        let counts = async |api: &e2e::Api| {
            let look = async || Ok(api.get("b.example.com").await?.map(|s| s.verdict));
            let clear = |v: &Option<String>| v.as_deref() == Some("CLEAR");
            until("it counts", TIMEOUT, look, clear).await
        };
        counts(&api).await?;

        // The large row can also be restored.
        service.kill().await?;
        std::fs::remove_dir_all(app.state_dir("a"))?;
        service.restart().await?;
        service.ready().await?;
        let api = service.api().await?;
        counts(&api).await?;
        ensure!(api.reports(SITE).await?.len() == kept);
        Ok(())
    })
    .await
}
