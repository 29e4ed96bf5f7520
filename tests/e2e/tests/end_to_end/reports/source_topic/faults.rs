//! The copier misses nothing and keeps the order, whatever the topic's producers and brokers do.

use std::{collections::BTreeMap, fs};

use anyhow::{Context as _, Result, ensure};
use common::{avro::wire, kafka::native::last_header, now_ms};
use e2e::{Application, TIMEOUT, eventually, run_test, run_test_with, until};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use reqwest::{Method, StatusCode};
use serde_json::json;

use super::{BANK, Probes, get, probe, problems, state_with, until_clock_shows};
use crate::kafka::brokers::{not_ready, own_kafka};

/// Writes `value` to each of these partitions, and returns the producer whose transaction is still open.
pub(super) fn open_transaction(
    app: &Application,
    topic: &str,
    partitions: &[i32],
    value: &[u8],
) -> Result<BaseProducer> {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", app.bootstrap())
        .set(
            "transactional.id",
            format!("{topic}.open.{}", partitions[0]),
        )
        .set("transaction.timeout.ms", "600000")
        .create()?;
    producer.init_transactions(TIMEOUT)?;
    producer.begin_transaction()?;
    for partition in partitions {
        let record = BaseRecord::to(topic).partition(*partition);
        let sent = producer.send(record.key("open").payload(value));
        sent.map_err(|(error, _)| error)?;
    }
    producer.flush(TIMEOUT)?;
    Ok(producer)
}

impl Probes {
    /// Writes a record to the partition of `region`, and returns the producer whose transaction is still open.
    fn leave_open(&self, app: &Application, region: usize) -> Result<BaseProducer> {
        let value = self.value("aborted", region, true, now_ms())?;
        open_transaction(app, &self.topic, &[region.try_into()?], &value)
    }

    /// Writes one report to partition 0 about each of `count` providers whose names begin with `name`.
    async fn send_many(&self, name: &str, count: usize) -> Result<()> {
        for number in 0..count {
            self.send(&format!("{name}-{number}"), 0, false).await?;
        }
        Ok(())
    }

    /// Waits until the reports topic has exactly `count` copies whose keys begin with `name`.
    async fn copied(&self, name: &str, count: usize) -> Result<()> {
        let look = async || {
            let all = self.topics.read(&self.topics.names().reports).await?;
            let copies = all.iter().filter(|one| one.key_text().starts_with(name));
            Ok(copies.count())
        };
        until(name, 2 * TIMEOUT, look, |found| *found == count).await?;
        Ok(())
    }

    /// Waits until the copier has committed its first position.
    async fn has_position(&self, app: &Application) -> Result<()> {
        let group = format!("{}-source", app.id());
        let look = async || self.topics.committed(&group, &self.topic).await;
        until("the copier starts", TIMEOUT, look, |all| !all.is_empty()).await?;
        Ok(())
    }
}

/// Reads the reports topic until it has seen `count` copies. Returns the original time of each, by its key.
fn original_times(app: &Application, count: usize) -> Result<BTreeMap<String, i64>> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", app.bootstrap())
        .set("group.id", "unused")
        .set("enable.auto.commit", "false")
        .create()?;
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_range(&app.names().reports, 0, 1);
    partitions.set_all_offsets(Offset::Beginning)?;
    consumer.assign(&partitions)?;
    let deadline_ms = now_ms() + i64::try_from(TIMEOUT.as_millis())?;
    let mut times = BTreeMap::new();
    while times.len() < count {
        ensure!(now_ms() < deadline_ms, "{times:?}");
        let message = consumer.poll(TIMEOUT).context("no record")??;
        if let Some(time) = last_header(&message, "shared-state.time") {
            let key = str::from_utf8(message.key().unwrap_or_default())?;
            times.insert(key.to_owned(), str::from_utf8(time)?.parse()?);
        }
    }
    Ok(times)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_holds_up_time_and_is_no_outage() -> Result<()> {
    run_test("source-open", async |app| {
        let probes = Probes::create(app).await?;
        let flags = [
            ("source-topic", &*probes.topic),
            ("partitions", "2"),
            ("freshness", "20s"),
        ];
        let service = app.scenario("payments", "a", &flags)?;
        probes.has_position(app).await?;
        probes.send(BANK, 0, true).await?;
        probes.send(BANK, 1, true).await?;
        probes.send("turns", 0, true).await?;
        let alarm = state_with(&service, BANK, "FAILS", 2).await?;

        // Region 0 of `turns` recovers behind the transaction, before region 1 fails.
        let open = probes.leave_open(app, 0)?;
        probes.send("turns", 0, false).await?;
        until_clock_shows(now_ms() + 2_000).await?;
        probes.send("turns", 1, true).await?;
        while now_ms() < alarm.since_ms + 25_000 {
            probes.send(BANK, 0, true).await?;
            probes.send(BANK, 1, true).await?;
            until_clock_shows(now_ms() + 2_000).await?;
        }
        problems(&service, &[]).await?;
        service.ready().await?;
        let api = service.api().await?;
        let list = api.request(Method::GET, "/v1/list", None).await?;
        ensure!(list.status == StatusCode::OK, "{list:?}");

        open.abort_transaction(TIMEOUT)?;
        probes.send(BANK, 2, true).await?;
        state_with(&service, BANK, "FAILS", 3).await?;
        service.ready().await?;
        ensure!(probes.verdicts(BANK).await? == ["UNDETERMINED", "FAILS"]);
        ensure!(!probes.verdicts("turns").await?.contains(&"FAILS".into()));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_that_follow_each_other_without_a_pause_are_no_outage() -> Result<()> {
    run_test("source-overlap", async |app| {
        let probes = Probes::create(app).await?;
        let flags = [
            ("source-topic", &*probes.topic),
            ("partitions", "2"),
            ("freshness", "1h"),
        ];
        let service = app.scenario("payments", "a", &flags)?;
        probes.has_position(app).await?;
        probes.send(BANK, 0, true).await?;
        probes.send(BANK, 1, true).await?;
        state_with(&service, BANK, "FAILS", 2).await?;

        // The transactions overlap, so the copier never reaches the present.
        let first = probes.leave_open(app, 0)?;
        until_clock_shows(now_ms() + 28_000).await?;
        let _second = probes.leave_open(app, 1)?;
        until_clock_shows(now_ms() + 7_000).await?;
        first.abort_transaction(TIMEOUT)?;
        until_clock_shows(now_ms() + 10_000).await?;

        let api = service.api().await?;
        let list = api.request(Method::GET, "/v1/list", None).await?;
        ensure!(list.status == StatusCode::OK, "{list:?}");
        problems(&service, &[]).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_during_the_first_copy_repeats_no_past_incident() -> Result<()> {
    run_test("source-first", async |app| {
        let probes = Probes::create(app).await?;
        for is_refused in [true, false] {
            probes.send(BANK, 0, is_refused).await?;
            probes.send(BANK, 1, is_refused).await?;
            until_clock_shows(now_ms() + 2).await?;
        }
        // This keeps the first copy from finishing.
        let open = probes.leave_open(app, 2)?;
        let mut service = probes.start(app, "a", "10m")?;
        probes.has_position(app).await?;
        service.kill().await?;
        open.abort_transaction(TIMEOUT)?;
        service.restart().await?;
        state_with(&service, BANK, "WORKS", 2).await?;
        ensure!(probes.verdicts(BANK).await? == ["UNDETERMINED", "WORKS"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_recreated_at_once_is_read_from_its_beginning() -> Result<()> {
    run_test("source-new", async |app| {
        let probes = Probes::create(app).await?;
        let mut service = probes.start(app, "a", "10m")?;
        probes.has_position(app).await?;
        probes.send_many("old", 5).await?;
        probes.copied("old", 5).await?;
        // The service does not see the time in which the topic is missing or short.
        service.pause()?;
        probes.topics.delete(&probes.topic).await?;
        let probes = Probes::create(app).await?;
        probes.send_many("new", 20).await?;
        service.resume()?;
        probes.copied("new", 20).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_topic_is_read_from_where_it_was_cut() -> Result<()> {
    let (kafka, app) = own_kafka("source-cut", 1, &[]).await?;
    run_test_with(app, async |app| {
        let mut probes = Probes::create(app).await?;
        let mut service = probes.start(app, "a", "10m")?;
        probes.has_position(app).await?;
        probes.send_many("kept", 3).await?;
        let path = format!("broker-1/data/{}-0/00000000000000000000.log", probes.topic);
        let segment = fs::File::options()
            .write(true)
            .open(kafka.folder().join(path))?;
        let bytes = segment.metadata()?.len();
        probes.send_many("lost", 5).await?;
        probes.copied("lost", 5).await?;
        service.terminate().await?;
        kafka.kill_broker(0).await?;
        segment.set_len(bytes)?;
        kafka.start_broker(0).await?;

        // The broker rejects the sequence numbers of a producer whose records it has lost.
        probes.topics = app.topics()?;
        probes.send_many("new", 10).await?;
        service.restart().await?;
        probes.copied("new", 10).await?;
        probes.copied("kept", 3).await?;
        let details = problems(&service, &["reports_lost", "too_few_agents"]).await?;
        ensure!(
            details.contains("offsets 3 to 7 of partition 0 were cut off"),
            "{details}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_record_stalls_the_others() -> Result<()> {
    const UNKNOWN_SCHEMAS: u32 = 40;
    run_test("source-stall", async |app| {
        let probes = Probes::create(app).await?;
        let large = [("max.message.bytes", "4000000"), ("retention.ms", "-1")];
        probes.topics.configure(&probes.topic, &large).await?;
        let flags = [
            ("source-topic", &*probes.topic),
            ("partitions", "2"),
            ("max-record-bytes", "3000000"),
        ];
        let service = app.scenario("payments", "a", &flags)?;
        probes.has_position(app).await?;
        // One after the other, these would take more than three minutes.
        for number in 0..UNKNOWN_SCHEMAS {
            probes.write(0, &wire::header(1_000_000 + number)).await?;
        }
        let (topics, topic) = (&probes.topics, &probes.topic);
        topics.produce(topic, Some(0), Some(b"gone"), None).await?;
        // The reports topic does not accept this one, although the service would.
        let mut report = probe(BANK, 0, true, now_ms());
        report["result"]["Refused"]["reason"] = json!("x".repeat(2_000_000));
        probes.write(0, &probes.encoder.encode(&report)?).await?;
        probes.send(BANK, 0, true).await?;
        probes.send(BANK, 1, true).await?;

        state_with(&service, BANK, "FAILS", 2).await?;
        let letters = topics.dead_letters().await?;
        let mut reasons = Vec::from_iter(letters.iter().map(|one| &*one.reason));
        ensure!(reasons.pop() == Some("too-large"), "{reasons:?}");
        ensure!(reasons == ["unknown-schema"; UNKNOWN_SCHEMAS as usize]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_copy_has_the_best_known_time_of_its_record() -> Result<()> {
    run_test("source-times", async |app| {
        let probes = Probes::create(app).await?;
        let settings = [("message.timestamp.after.max.ms", "86400000")];
        probes.topics.configure(&probes.topic, &settings).await?;
        let _service = probes.start(app, "a", "10m")?;
        probes.has_position(app).await?;
        probes.send("first", 0, false).await?;
        probes.copied("first", 1).await?;
        // The copier has seen the partition's end once it has waited for a sample.
        until_clock_shows(now_ms() + 2_000).await?;
        let now_ms = now_ms();
        let observed_ms = now_ms - 500;
        let cases = [
            ("right", now_ms, now_ms),
            ("of-an-event", now_ms - 300_000, observed_ms),
            ("in-1970", 1, observed_ms),
            ("in-the-future", now_ms + 1_800_000, observed_ms),
            ("right-again", now_ms + 1, now_ms + 1),
        ];
        let records = cases.map(|(name, timestamp_ms, _)| {
            let mut report = probe(name, 0, false, observed_ms);
            report["result"] = json!("Accepted");
            (0, timestamp_ms, report.to_string().into_bytes())
        });
        probes.transact(app, &records, true)?;
        let times = original_times(app, cases.len() + 1)?;
        for (name, _, expected_ms) in cases {
            ensure!(times.get(name) == Some(&expected_ms), "{name}: {times:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_without_the_flag_is_named() -> Result<()> {
    run_test("source-flag", async |app| {
        let probes = Probes::create(app).await?;
        let flags = [("partitions", "1"), ("freshness", "10m")];
        let without = app.scenario("payments", "without", &flags)?;
        without.ready().await?;
        let with = probes.start(app, "with", "10m")?;
        probes.send(BANK, 0, true).await?;
        for (service, other) in [(&with, "without"), (&without, "with")] {
            eventually("the other instance is named", TIMEOUT, async || {
                ensure!(get(service, "/v1/cluster").await?["other_sources"] == json!([other]));
                ensure!(!service.log().lines_with("--source-topic").is_empty());
                Ok(())
            })
            .await?;
        }
        not_ready(&with.api().await?, &[&probes.topic, "instance without"]).await?;
        Ok(())
    })
    .await
}
