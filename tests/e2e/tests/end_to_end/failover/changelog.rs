//! Tests that known problems of Kafka do no harm: committed offsets that go back, lost transactions, hanging
//! transactions, and compaction at any time.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result, anyhow, ensure};
use common::kafka::KafkaArgs;
use common::schema::{ObjectState, SiteAttackVerdict::UnderAttack};
use e2e::api::{Cluster, Set};
use e2e::topics::Record;
use e2e::{Application, TIMEOUT, run_test, run_test_with, until};
use rdkafka::admin::AdminOptions;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use streams::worker::commit::{MissingRecord, missing};
use test_servers::{Kafka, KafkaOptions};

use crate::failover::stores::{CALL, FLAGS, fill, states, stores};
use crate::kafka::brokers::admin;
use crate::report;

/// Kafka's limit for a record applies after compression, so it shows whether a topic is compressed.
#[tokio::test(flavor = "multi_thread")]
async fn the_changelog_is_compressed() -> Result<()> {
    run_test("lz4", async |app| {
        let (topics, service) = (app.topics()?, app.state_service("a", &FLAGS)?);
        service.ready().await?;
        let changelog = &topics.names().changelog;
        (topics.configure(changelog, &[("max.message.bytes", "10000")])).await?;
        let mut long = report("example.com", "waf-1", UnderAttack, 1);
        long.detail = Some("flood ".repeat(20_000));
        topics.report(&long).await?;
        let has_row = |rows: &Vec<Record>| {
            let mut values = rows.iter().filter_map(|row| row.value.as_ref());
            values.any(|value| value.len() > 100_000)
        };
        let rows = async || topics.read(changelog).await;
        until("the row is written", TIMEOUT, rows, has_row).await?;
        Ok(())
    })
    .await
}

/// Kafka can apply a repeated offset commit in a later transaction of the same producer. The group's committed offsets
/// then go back. The service must continue at the offset in its own state.
#[tokio::test(flavor = "multi_thread")]
async fn the_input_goes_on_where_the_state_ends() -> Result<()> {
    run_test("goes-back", async |app| {
        let id = "example.com";
        let topics = app.topics()?;
        let mut a = app.state_service("a", &FLAGS)?;
        a.ready().await?;
        for verdict in ["CLEAR", "UNDER_ATTACK", "CLEAR"] {
            a.api().await?.set(id, &set(verdict)).await?;
        }
        a.kill().await?;
        topics.commit(app.id(), &topics.names().reports, 0).await?;

        a.restart().await?;
        a.ready().await?;
        a.api().await?.set(id, &set("UNDER_ATTACK")).await?;
        let states = topics.states_of(id).await?;
        let versions: Vec<_> = states.iter().flatten().map(|state| state.version).collect();
        ensure!(versions == [1, 2, 3, 4], "{versions:?}");
        let committed = topics.committed(app.id(), &topics.names().reports).await?;
        let commands = topics.read(&topics.names().reports).await?;
        let last = &commands[3];
        ensure!(committed[&last.partition] > last.offset, "{committed:?}");
        Ok(())
    })
    .await
}

fn set(verdict: &str) -> Set<'_> {
    Set {
        verdict,
        ..Set::default()
    }
}

/// Kafka can lose a transaction that it has reported as committed (see
/// `docs/adr/0010-what-was-committed-is-looked-for.md`). The service must write it again. The test replaces the
/// changelog by a copy that lacks the last transaction.
#[tokio::test(flavor = "multi_thread")]
async fn what_kafka_says_is_committed_and_is_not_there_is_done_again() -> Result<()> {
    run_test("forgotten", async |app| {
        let flags = [("quorum", "1"), ("freshness", "1h"), ("partitions", "1")];
        let mut a = app.state_service("a", &flags)?;
        a.ready().await?;
        fill(app, &a, 20).await?;
        let topics = app.topics()?;
        let changelog = app.names().changelog;
        let believed = topics.ends(&changelog).await?;
        topics
            .report(&report("last.example.com", "waf-1", UnderAttack, 1))
            .await?;
        let api = a.api().await?;
        let known = async || api.get("last.example.com").await;
        until("the last one is known", TIMEOUT, known, Option::is_some).await?;
        ensure!(a.terminate().await? == 0, "{}", a.end_of_log());
        let records = topics.read(&changelog).await?;
        topics.recreate(&changelog).await?;
        forget(app, &changelog, &records, believed[&0]).await?;
        // The copy has another id, which a changelog that has lost a transaction does not have.
        let store = rocksdb::DB::open_default(stores(app, "a", app.id()).join("0"))?;
        store.delete(b"\0changelog")?;
        store.flush()?;
        drop(store);

        a.restart().await?;
        a.ready().await?;
        let api = a.api().await?;
        let known = async || api.get("last.example.com").await;
        until("it is processed again", TIMEOUT, known, Option::is_some).await?;
        let reason = [("reason", "uncommitted")];
        let aside = a
            .metrics()
            .await?
            .sum("shared_state_stores_discarded_total", &reason);
        ensure!((aside - 1.0).abs() < 0.5, "{aside} stores set aside, not 1");
        ensure!(a.log().lines_with("missing from the changelog").len() == 1);
        let after = topics.read(&changelog).await?;
        let again = after.iter().filter(|r| r.key_text() == "olast.example.com");
        ensure!(again.count() == 1, "the changelog has it, too");
        Ok(())
    })
    .await
}

/// Writes copies of `records` to an empty topic with one partition. Those before `end` get their original offsets. The
/// offsets after them are taken by an aborted transaction.
pub(crate) async fn forget(
    app: &Application,
    topic: &str,
    records: &[Record],
    end: i64,
) -> Result<()> {
    let topics = app.topics()?;
    let mut next = 0;
    for record in records.iter().take_while(|record| record.offset < end) {
        // In the original topic, transaction markers took some offsets. Fill these by writing the record again until
        // one copy has its original offset.
        while next <= record.offset {
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            (_, next) = topics.produce(topic, Some(0), key, value).await?;
            next += 1;
        }
    }
    let last = records.last().context("the changelog has records")?.offset;
    let records = usize::try_from(last + 1 - next)?;
    transaction(app, topic, records)?.abort_transaction(CALL)?;
    Ok(())
}

/// Writes this number of records to partition 0 in a transaction, and leaves the transaction open.
pub(crate) fn transaction(app: &Application, topic: &str, records: usize) -> Result<BaseProducer> {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", app.bootstrap());
    config.set("transactional.id", format!("{}-forgets", app.id()));
    config.set("transaction.timeout.ms", "600000");
    let producer: BaseProducer = config.create()?;
    producer.init_transactions(CALL)?;
    producer.begin_transaction()?;
    for _ in 0..records {
        let record: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(topic).partition(0).key(b"o");
        producer.send(record.payload(b"")).map_err(|(e, _)| e)?;
    }
    producer.flush(CALL)?;
    Ok(producer)
}

/// After a failed commit, the service checks which of its records are in the changelog. The last committed record must
/// count as present, even after retention has deleted it. Records of aborted and of open transactions must count as
/// missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_was_not_committed_is_not_there() -> Result<()> {
    run_test("not-there", async |app| {
        let topics = app.topics()?;
        let changelog = app.names().changelog;
        topics.create(&changelog, 1).await?;
        let (_, committed) = topics
            .produce(&changelog, Some(0), Some(b"o"), None)
            .await?;
        let kafka = KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let look = |offset: i64| {
            let config = kafka.consumer("e2e", app.id());
            missing(config, &changelog, &BTreeMap::from([(0, offset)]))
        };
        let gone = |offset, open| Ok(BTreeMap::from([(0, MissingRecord { offset, open })]));
        let seen = look(committed);
        ensure!(seen == Ok(BTreeMap::new()), "{seen:?}");
        let transaction = transaction(app, &changelog, 3)?;
        for offset in committed + 1..=committed + 3 {
            let open = look(offset);
            ensure!(open == gone(offset, true), "{open:?}");
        }
        let seen = look(committed);
        ensure!(seen == Ok(BTreeMap::new()), "{seen:?}");
        transaction.abort_transaction(CALL)?;
        // The broker confirms the abort before it has written the transaction's end marker. So wait for the marker.
        for offset in committed + 1..=committed + 3 {
            let aborted = async || look(offset).map_err(|problem| anyhow!("{problem:?}"));
            let is_gone = |seen: &_| Ok(seen) == gone(offset, false).as_ref();
            until("the record is aborted", TIMEOUT, aborted, is_gone).await?;
        }

        // Retention deletes the committed record. That does not mean that the commit was lost.
        let mut all = TopicPartitionList::new();
        all.add_partition_offset(&changelog, 0, Offset::End)?;
        let options = AdminOptions::new();
        admin(app)?.delete_records(&all, &options).await?;
        let seen = look(committed);
        ensure!(seen == Ok(BTreeMap::new()), "{seen:?}");
        Ok(())
    })
    .await
}

/// A bug in Kafka can leave a transaction open forever: neither its timeout nor the next producer with its id ends it.
/// The service must abort such a transaction, both of its own producer and of an instance whose partitions it takes
/// over.
#[tokio::test(flavor = "multi_thread")]
async fn what_kafka_leaves_open_is_ended() -> Result<()> {
    let verification = "transaction.partition.verification.enable";
    let kafka = Kafka::start(KafkaOptions {
        properties: vec![(verification.to_owned(), "false".to_owned())],
        ..KafkaOptions::default()
    })
    .await?;
    let servers = e2e::shared_servers().await?;
    let app = Application::at("left-open", kafka.bootstrap(), servers.registry_url())?;
    run_test_with(app, async |app| {
        let names = app.names();
        let of_a = format!("{}-a-0", app.id());
        let leave_open = async |partition: u32| {
            let partition = i32::try_from(partition)?;
            for topic in [&names.changelog, &names.states, &names.reports] {
                faults::leave_open(&kafka, &of_a, topic, partition, b"oleft-open").await?;
            }
            anyhow::Ok(())
        };

        let mut a = app.state_service("a", &FLAGS)?;
        a.ready().await?;
        let before = fill(app, &a, 10).await?;
        a.kill().await?;
        leave_open(0).await?;
        a.restart().await?;
        a.ready().await?;
        ensure!(!a.log().lines_with("hangs; aborting it").is_empty());
        ensure!(states(&a.api().await?, before.keys()).await? == before);

        let mut b = app.state_service("b", &FLAGS)?;
        b.ready().await?;
        let api = b.api().await?;
        let shared = async || api.cluster().await;
        let both = |cluster: &Cluster| cluster.running_at("a") == 1 && cluster.running_at("b") == 1;
        for is_killed in [false, true] {
            let cluster = until("they share", TIMEOUT, shared, both).await?;
            let owned = cluster
                .tasks
                .iter()
                .find(|task| task.owner.as_deref() == Some("a"));
            // Suspend b, so that the hanging transaction exists before b takes over.
            b.pause()?;
            match is_killed {
                true => a.kill().await?,
                false => ensure!(a.terminate().await? == 0),
            }
            leave_open(owned.context("a owns one")?.partition).await?;
            b.resume()?;
            let look = async || api.cluster().await;
            until("b has both", TIMEOUT * 2, look, |c| c.running_at("b") == 2).await?;
            let aborted = b.log().lines_with("hangs; aborting it").len();
            ensure!(aborted >= if is_killed { 2 } else { 1 }, "{aborted}");
            ensure!(states(&api, before.keys()).await? == before);
            a.restart().await?;
        }

        // Processing continues, and the records of the hanging transaction are never read.
        for id in before.keys() {
            let topics = app.topics()?;
            topics.report(&report(id, "waf-1", UnderAttack, 2)).await?;
        }
        let known = async || states(&api, before.keys()).await;
        let attacked =
            |s: &BTreeMap<String, ObjectState>| s.values().all(|s| s.verdict == "UNDER_ATTACK");
        until("all are attacked", TIMEOUT, known, attacked).await?;
        for topic in [&names.changelog, &names.states, &names.reports] {
            let records = app.topics()?.read(topic).await?;
            ensure!(
                records.iter().all(|r| r.key_text() != "oleft-open"),
                "{topic}"
            );
        }
        Ok(())
    })
    .await
}

/// Kafka may compact the changelog at any time. A restore must give the same states afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_changelog_restores_the_same() -> Result<()> {
    run_test("compacted", async |app| {
        let mut a = app.state_service("a", &FLAGS)?;
        a.ready().await?;
        let topics = app.topics()?;
        let changelog = app.names().changelog;
        let often = [
            ("cleanup.policy", "compact"),
            ("segment.ms", "100"),
            ("min.cleanable.dirty.ratio", "0.01"),
        ];
        topics.configure(&changelog, &often).await?;
        let mut expected = fill(app, &a, 40).await?;
        let api = a.api().await?;
        let deleted = "site-0001.example.com";
        api.delete(deleted).await?;
        expected.remove(deleted);
        // Kafka compacts only closed segments. So write one segment in each round.
        let mut sequence = 1;
        let mut oldest_row = async || {
            sequence += 1;
            for id in expected.keys() {
                let again = report(id, "waf-1", UnderAttack, sequence);
                topics.report(&again).await?;
            }
            let records = topics.read(&changelog).await?;
            let mut rows = records.iter();
            let oldest = rows.find(|r| r.key_text() == "osite-0000.example.com");
            Ok(oldest.map(|row| row.offset))
        };
        let before = oldest_row().await?;
        ensure!(before.is_some(), "the object has no row");
        let replaced = |oldest: &Option<i64>| *oldest > before;
        until("rows are compacted away", TIMEOUT, oldest_row, replaced).await?;
        // Reports that only confirm a vote are committed later than transitions.
        let reports = &topics.names().reports;
        let ends = topics.ends(reports).await?;
        let committed = async || topics.committed(app.id(), reports).await;
        until("all are committed", TIMEOUT, committed, |at| {
            ends.iter()
                .all(|(partition, end)| at.get(partition) >= Some(end))
        })
        .await?;
        let known = async || states(&api, expected.keys()).await;
        let attacked = |states: &BTreeMap<String, ObjectState>| {
            states.len() == 39 && states.values().all(|s| s.verdict == "UNDER_ATTACK")
        };
        let expected = until("all are attacked", TIMEOUT, known, attacked).await?;

        // Restart once with the old store and once without a store.
        a.kill().await?;
        a.restart().await?;
        a.ready().await?;
        ensure!(states(&a.api().await?, expected.keys()).await? == expected);
        let aside = a
            .metrics()
            .await?
            .sum("shared_state_stores_discarded_total", &[]);
        ensure!(aside < 0.5, "{aside} stores set aside");
        a.kill().await?;
        fs::remove_dir_all(stores(app, "a", app.id()))?;
        a.restart().await?;
        a.ready().await?;
        let api = a.api().await?;
        ensure!(states(&api, expected.keys()).await? == expected);
        ensure!(api.get(deleted).await?.is_none(), "it is deleted");
        Ok(())
    })
    .await
}
