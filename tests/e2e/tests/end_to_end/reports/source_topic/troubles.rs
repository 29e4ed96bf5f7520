//! The trouble of one of three topics stays with that topic.

use std::{cell::Cell, collections::BTreeMap};

use anyhow::{Context as _, Result, ensure};
use common::now_ms;
use e2e::{Application, Service, TIMEOUT, run_test, run_test_with, until};
use engine::testing::Random;
use rdkafka::{
    admin::{AdminOptions, NewTopic, TopicReplication},
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use serde_json::json;
use test_servers::{Kafka, Registry};

use super::{
    faults::open_transaction, get, problems, several::Sensors, state_with, until_clock_shows,
};
use crate::kafka::brokers::{admin, own_kafka};

/// The sensor whose topic has the trouble.
const VICTIM: usize = 1;
const WORKING: [usize; 2] = [0, 2];
/// The stated 30 s, and the time to notice the trouble and to copy the backlog on a busy machine; in ms.
const MAX_DELAY_MS: i64 = 60_000;
/// Each trouble lasts this long, in ms. An alarm that has waited for its end is therefore late.
const TROUBLE_MS: i64 = 90_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trouble {
    Deleted,
    HangingTransaction,
    Throttled,
    /// The only broker that has the topic is down.
    Leaderless,
}

/// Sensors that go on reporting, and what must become of their reports.
struct Watch<'a> {
    sensors: Sensors<'a>,
    copies: BTreeMap<String, usize>,
    /// For each attacked host: by when its alarm must be published, in ms since 1970.
    deadlines_ms: BTreeMap<String, i64>,
}

impl Watch<'_> {
    async fn find(&mut self, sensor: usize, host: &str) -> Result<()> {
        *self.copies.entry(host.to_owned()).or_default() += 1;
        self.sensors.find(sensor, &[host]).await
    }

    /// Every three seconds, the working sensors find a new attack, and one of them suspects an innocent host. One attack lasts,
    /// and needs the votes of the victim.
    async fn report_for(&mut self, time_ms: i64, trouble: Option<Trouble>) -> Result<()> {
        let until_ms = now_ms() + time_ms;
        while now_ms() < until_ms {
            let at_ms = now_ms();
            let host = format!("attacked-{at_ms}");
            for sensor in WORKING {
                self.find(sensor, &host).await?;
            }
            self.deadlines_ms.insert(host, at_ms + MAX_DELAY_MS);
            self.find(WORKING[0], &format!("innocent-{at_ms}")).await?;
            self.find(WORKING[0], "lasting").await?;
            if !matches!(trouble, Some(Trouble::Deleted | Trouble::Leaderless)) {
                self.find(VICTIM, "lasting").await?;
            }
            if trouble == Some(Trouble::Throttled) {
                self.flood_victim().await?;
            }
            until_clock_shows(at_ms + 3_000).await?;
        }
        Ok(())
    }

    /// Kafka's tools can take longer than a vote counts, so the sensors must not wait for them.
    async fn report_during(
        &mut self,
        trouble: Option<Trouble>,
        change: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let is_done = Cell::new(false);
        let change = async { change.await.map(|()| is_done.set(true)) };
        let report = async {
            while !is_done.get() {
                self.report_for(1_000, trouble).await?;
            }
            Ok(())
        };
        tokio::try_join!(change, report).map(drop)
    }

    /// Writes more than the quota lets through in three seconds.
    async fn flood_victim(&self) -> Result<()> {
        let mut random = Random::new(now_ms().unsigned_abs());
        for _ in 0..10 {
            let padding = Vec::from_iter((0..2_000).map(|_| random.below(1_000_000)));
            let noise = json!({"is_noise": true, "padding": padding});
            self.sensors
                .write(VICTIM, noise.to_string().as_bytes())
                .await?;
        }
        Ok(())
    }

    async fn suffer(&mut self, trouble: Trouble, service: &Service) -> Result<()> {
        self.report_for(TROUBLE_MS, Some(trouble)).await?;
        let agents = get(service, "/v1/agents").await?;
        let mut all = agents["alerting"]["problems"]
            .as_array()
            .into_iter()
            .flatten();
        let topic = &self.sensors.names[VICTIM];
        let is_named =
            all.any(|one| one["reason"] == "source_stalled" && one["agent_id"] == *topic);
        ensure!(is_named, "{trouble:?}: {}", agents["alerting"]);
        Ok(())
    }

    async fn check_states(&self) -> Result<()> {
        let (topics, mut deadlines_ms) = (&self.sensors.topics, self.deadlines_ms.clone());
        let states = topics.states().await?;
        for (record, state) in states {
            let Some(state) = state.filter(|state| state.verdict == "COMPROMISED") else {
                continue;
            };
            ensure!(!state.object_id.starts_with("innocent"), "{state:?}");
            if let Some(deadline_ms) = deadlines_ms.remove(&state.object_id) {
                let late_ms = record.timestamp_ms.context("no timestamp")? - deadline_ms;
                ensure!(late_ms <= 0, "{} is {late_ms} ms late", state.object_id);
            }
        }
        ensure!(deadlines_ms.is_empty(), "no alarm for {deadlines_ms:?}");
        let lasting = self.sensors.verdicts("lasting").await?;
        ensure!(
            lasting[1..].iter().all(|one| one == "COMPROMISED"),
            "{lasting:?}"
        );
        Ok(())
    }
}

async fn set_quota(kafka: &Kafka, client_id: &str, bytes_per_second: u32) -> Result<()> {
    let mut command = kafka.tool("org.apache.kafka.tools.ConfigCommand");
    command
        .args(["--bootstrap-server", kafka.bootstrap(), "--alter"])
        .args(["--entity-type", "clients", "--entity-name", client_id])
        .args([
            "--add-config",
            &format!("consumer_byte_rate={bytes_per_second}"),
        ]);
    let output = tokio::process::Command::from(command).output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Creates each sensor's topic again, on the one broker that has the sensor's index.
async fn give_each_topic_a_broker(app: &Application, sensors: &mut Sensors<'_>) -> Result<()> {
    let admin = admin(app)?;
    for (node, name) in (1..).zip(&sensors.names) {
        sensors.topics.delete(name).await?;
        let replicas: [&[i32]; 2] = [&[node], &[node]];
        let topic = NewTopic::new(name, 2, TopicReplication::Variable(&replicas));
        let create = async || Ok(admin.create_topics([&topic], &AdminOptions::new()).await?);
        until("the topic is there", TIMEOUT, create, |all| all[0].is_ok()).await?;
    }
    sensors.topics = app.topics()?;
    Ok(())
}

/// `TROUBLE_ROUNDS` repeats the trouble, for a soak.
async fn the_others_go_on(name: &str, trouble: Trouble) -> Result<()> {
    let rounds = std::env::var("TROUBLE_ROUNDS").map_or(Ok(1), |text| text.parse())?;
    let brokers = if trouble == Trouble::Leaderless { 3 } else { 1 };
    let (kafka, app) = own_kafka(name, brokers, &[]).await?;
    run_test_with(app, async |app| {
        let mut sensors = Sensors::create(app).await?;
        if brokers > 1 {
            give_each_topic_a_broker(app, &mut sensors).await?;
        }
        let flags = [("freshness", "20s"), ("open-transaction-limit", "30s")];
        let service = sensors.start("a", &[0, 1, 2], &flags)?;
        service.ready().await?;
        let topic = sensors.names[VICTIM].clone();
        let copier = format!("{}-source-{topic}", app.id());
        let mut watch = Watch {
            sensors,
            copies: BTreeMap::new(),
            deadlines_ms: BTreeMap::new(),
        };
        for _ in 0..rounds {
            watch.report_for(6_000, None).await?;
            watch.sensors.has_copies(&watch.copies).await?;
            match trouble {
                Trouble::Deleted => {
                    watch.sensors.topics.delete(&topic).await?;
                    watch.suffer(trouble, &service).await?;
                    watch.sensors.topics = app.topics()?;
                    watch.sensors.topics.create(&topic, 2).await?;
                }
                Trouble::HangingTransaction => {
                    let open = open_transaction(app, &topic, &[0, 1], b"{}")?;
                    watch.suffer(trouble, &service).await?;
                    open.abort_transaction(TIMEOUT)?;
                }
                Trouble::Throttled => {
                    let change = set_quota(&kafka, &copier, 10_000);
                    watch.report_during(None, change).await?;
                    watch.suffer(trouble, &service).await?;
                    let change = set_quota(&kafka, &copier, 1_000_000_000);
                    watch.report_during(None, change).await?;
                }
                Trouble::Leaderless => {
                    let change = kafka.stop_broker(VICTIM);
                    watch.report_during(Some(trouble), change).await?;
                    watch.suffer(trouble, &service).await?;
                    let change = kafka.start_broker(VICTIM);
                    watch.report_during(Some(trouble), change).await?;
                }
            }
            watch.report_for(21_000, None).await?;
        }
        watch.sensors.has_copies(&watch.copies).await?;
        let last = watch.deadlines_ms.keys().last().context("no attack")?;
        state_with(&service, last, "COMPROMISED", 2).await?;
        watch.check_states().await?;
        let agents = get(&service, "/v1/agents").await?;
        ensure!(!agents.to_string().contains("source_stalled"), "{agents}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_go_on_while_a_topic_is_deleted() -> Result<()> {
    the_others_go_on("trouble-deleted", Trouble::Deleted).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_go_on_while_a_transaction_hangs() -> Result<()> {
    the_others_go_on("trouble-hanging", Trouble::HangingTransaction).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_go_on_while_a_topic_is_throttled() -> Result<()> {
    the_others_go_on("trouble-throttled", Trouble::Throttled).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_go_on_while_a_topic_has_no_leader() -> Result<()> {
    the_others_go_on("trouble-leaderless", Trouble::Leaderless).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_go_on_while_a_record_waits_for_its_schema() -> Result<()> {
    let registry = Registry::start().await?;
    let kafka = e2e::shared_servers().await?.bootstrap();
    let app = Application::at("trouble-schema", kafka, registry.url())?;
    run_test_with(app, async |app| {
        let sensors = Sensors::create(app).await?;
        let service = sensors.start("a", &[0, 1, 2], &[("freshness", "1h")])?;
        service.ready().await?;
        registry.pause().await?;
        let paused_ms = now_ms();
        // Only the third sensor writes Avro.
        for sensor in [2, 0, 1] {
            sensors.find(sensor, &["web"]).await?;
        }
        until_clock_shows(paused_ms + 25_000).await?;
        state_with(&service, "web", "COMPROMISED", 2).await?;
        let agents = get(&service, "/v1/agents").await?;
        let found = agents["alerting"]["problems"].to_string();
        ensure!(found.contains(&sensors.names[2]), "{found}");

        registry.resume().await?;
        state_with(&service, "web", "COMPROMISED", 3).await?;
        sensors.has_copies(&[("web".to_owned(), 3)].into()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_starts_without_a_topic_and_names_what_the_retention_has_deleted() -> Result<()>
{
    run_test("trouble-start", async |app| {
        let sensors = Sensors::create(app).await?;
        let mut service = sensors.start("a", &[0, 1, 2], &[("freshness", "1h")])?;
        service.ready().await?;
        service.terminate().await?;
        sensors.topics.delete(&sensors.names[VICTIM]).await?;
        for _ in 0..3 {
            let lost = sensors
                .topics
                .produce(&sensors.names[0], Some(1), None, Some(b"{}"));
            lost.await?;
        }
        sensors.topics.empty(&sensors.names[0]).await?;
        for sensor in WORKING {
            sensors.find(sensor, &["web"]).await?;
        }

        service.restart().await?;
        until_clock_shows(now_ms() + 20_000).await?;
        let details = problems(&service, &["reports_lost", "source_stalled"]).await?;
        let lost = format!(
            "topic {} has lost records: offsets 0 to 2 of partition 1",
            sensors.names[0]
        );
        ensure!(
            details.contains(&lost) && details.contains("does not exist"),
            "{details}"
        );
        state_with(&service, "web", "COMPROMISED", 2).await?;
        service.ready().await
    })
    .await
}

/// Writes a finding of the first sensor, whose clock is 50 minutes ahead.
fn find_ahead(
    producer: &BaseProducer,
    sensors: &Sensors<'_>,
    partition: i32,
    host: &str,
) -> Result<()> {
    let at_ms = now_ms() + 3_000_000;
    let value = sensors.value(0, &[host], true, at_ms)?;
    let record = BaseRecord::<[u8], _>::to(&sensors.names[0]).partition(partition);
    let sent = producer.send(record.timestamp(at_ms).payload(&value));
    sent.map_err(|(error, _)| error)?;
    Ok(producer.flush(TIMEOUT)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_known_wrong_clock_is_corrected_after_a_stop_and_an_unknown_one_is_named() -> Result<()> {
    run_test("trouble-clock", async |app| {
        let sensors = Sensors::create(app).await?;
        let mut service = sensors.start("a", &[0, 2], &[("freshness", "15s")])?;
        service.ready().await?;
        let producer = rdkafka::ClientConfig::new()
            .set("bootstrap.servers", app.bootstrap())
            .create()?;
        for host in ["first", "second", "third"] {
            until_clock_shows(now_ms() + 1_000).await?;
            find_ahead(&producer, &sensors, 0, host)?;
        }
        sensors.find(2, &["innocent"]).await?;
        state_with(&service, "third", "CLEAN", 1).await?;
        state_with(&service, "innocent", "CLEAN", 1).await?;
        service.terminate().await?;

        until_clock_shows(now_ms() + 25_000).await?;
        sensors.find(2, &["attacked"]).await?;
        for (partition, host) in [(0, "attacked"), (0, "innocent"), (1, "undated")] {
            find_ahead(&producer, &sensors, partition, host)?;
        }
        service.restart().await?;
        let look = async || sensors.verdicts("attacked").await;
        until("the alarm", TIMEOUT, look, |all| {
            all.contains(&"COMPROMISED".into())
        })
        .await?;
        let details = problems(&service, &["trouble_missed"]).await?;
        ensure!(details.contains("so check undated\""), "{details}");
        ensure!(sensors.verdicts("innocent").await? == ["CLEAN"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bytes_for_a_finding_do_not_depend_on_the_number_of_partitions() -> Result<()> {
    run_test("trouble-bytes", async |app| {
        let sensors = Sensors::create(app).await?;
        let (topics, topic) = (&sensors.topics, &sensors.names[0]);
        topics.grow(topic, 100).await?;
        let service = sensors.start("a", &[0], &[("freshness", "1h")])?;
        service.ready().await?;
        let positions = async || {
            let all = topics.read(&app.names().reports).await?.into_iter();
            let positions = all.filter(|record| record.key_text() == "..");
            anyhow::Ok(positions.flat_map(|record| record.value).flatten().count())
        };
        let before = positions().await?;
        topics
            .produce(
                topic,
                Some(7),
                None,
                Some(&sensors.value(0, &["web"], true, now_ms())?),
            )
            .await?;
        state_with(&service, "web", "CLEAN", 1).await?;
        let bytes = positions().await? - before;
        ensure!((1..300).contains(&bytes), "{bytes}");
        Ok(())
    })
    .await
}
