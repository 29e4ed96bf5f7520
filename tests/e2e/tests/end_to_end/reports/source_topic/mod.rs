//! A scenario reads an existing topic of other producers: `payments`, with nested Avro and other keys.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use common::{
    avro::{Encoder, wire},
    now_ms,
    schema::{Fields, ObjectState, SET_STATE, STATE},
};
use e2e::{Application, Service, TIMEOUT, Topics, eventually, run_test, until};
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::Registry;

mod faults;
mod several;
mod troubles;

const SCHEMA: &str = include_str!("../../../../../../scenarios/payments/report.avsc");
const BANK: &str = "acme-bank";
const REGIONS: [&str; 3] = ["eu", "us", "asia"];

/// The topic of the probes. Each region has a partition of its own.
struct Probes {
    topics: Topics,
    topic: String,
    encoder: Encoder<Value>,
}

impl Probes {
    async fn create(app: &Application) -> Result<Self> {
        let topics = app.topics()?;
        let topic = format!("{}.probes", app.id());
        topics.create(&topic, 3).await?;
        let settings = [("cleanup.policy", "delete"), ("retention.ms", "-1")];
        topics.configure(&topic, &settings).await?;
        let encoder = topics.registry().encoder(&topic, SCHEMA).await;
        Ok(Self {
            topics,
            topic,
            encoder,
        })
    }

    /// From now on, writes with a new field in front, another order of branches, and finer units.
    async fn evolve(&mut self) -> Result<()> {
        let mut schema: Value = serde_json::from_str(SCHEMA)?;
        let fields = schema["fields"].as_array_mut().context("a record")?;
        fields[2]["type"]["logicalType"] = json!("timestamp-micros");
        fields[3]["type"]["scale"] = json!(4);
        fields[4]["type"]
            .as_array_mut()
            .context("a union")?
            .reverse();
        fields.insert(
            0,
            json!({"name": "currency", "type": ["null", "string"], "default": null}),
        );
        let subject = format!("{}.next", self.topic);
        self.encoder = self
            .topics
            .registry()
            .encoder(&subject, &schema.to_string())
            .await;
        Ok(())
    }

    fn value(
        &self,
        provider: &str,
        region: usize,
        is_refused: bool,
        at_ms: i64,
    ) -> Result<Vec<u8>> {
        let is_evolved = self.encoder.schema().text().contains("micros");
        let mut probe = probe(provider, region, is_refused, at_ms);
        if is_evolved {
            probe["at"] = json!(at_ms * 1_000);
        }
        Ok(self.encoder.encode(&probe)?)
    }

    async fn send(&self, provider: &str, region: usize, is_refused: bool) -> Result<()> {
        let value = self.value(provider, region, is_refused, now_ms())?;
        self.write(region, &value).await.map(drop)
    }

    /// Returns the offset.
    async fn write(&self, region: usize, value: &[u8]) -> Result<i64> {
        let key = Some(REGIONS[region].as_bytes());
        let partition = Some(region.try_into()?);
        Ok(self
            .topics
            .produce(&self.topic, partition, key, Some(value))
            .await?
            .1)
    }

    /// Writes values with their regions and their timestamps in one transaction.
    fn transact(
        &self,
        app: &Application,
        records: &[(usize, i64, Vec<u8>)],
        commits: bool,
    ) -> Result<()> {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", app.bootstrap())
            .set("transactional.id", &self.topic);
        let producer: BaseProducer = config.create()?;
        producer.init_transactions(TIMEOUT)?;
        producer.begin_transaction()?;
        for (region, at_ms, value) in records {
            let record = BaseRecord::to(&self.topic)
                .partition((*region).try_into()?)
                .timestamp(*at_ms);
            producer
                .send(record.key(REGIONS[*region]).payload(value))
                .map_err(|(error, _)| error)?;
        }
        producer.flush(TIMEOUT)?;
        match commits {
            true => Ok(producer.commit_transaction(TIMEOUT)?),
            false => Ok(producer.abort_transaction(TIMEOUT)?),
        }
    }

    fn start(&self, app: &Application, name: &str, freshness: &str) -> Result<Service> {
        let flags = [
            ("source-topic", &*self.topic),
            ("partitions", "2"),
            ("freshness", freshness),
        ];
        app.scenario("payments", name, &flags)
    }

    /// The verdicts that an object has had.
    async fn verdicts(&self, provider: &str) -> Result<Vec<String>> {
        let states = self.topics.states_of(provider).await?.into_iter().flatten();
        Ok(states.map(|state| state.verdict).collect())
    }
}

fn probe(provider: &str, region: usize, is_refused: bool, at_ms: i64) -> Value {
    let result = match is_refused {
        true => json!({"Refused": {"reason": "timeout"}}),
        false => json!({"Accepted": {}}),
    };
    let origin = json!({"probe": format!("probe-{region}"), "region": REGIONS[region]});
    json!({"provider": provider, "origin": origin, "at": at_ms, "amount": 617.28, "result": result})
}

async fn get(service: &Service, path: &str) -> Result<Value> {
    service
        .api()
        .await?
        .request(Method::GET, path, None)
        .await?
        .json()
}

async fn state_with(
    service: &Service,
    provider: &str,
    verdict: &str,
    votes: usize,
) -> Result<ObjectState> {
    let path = format!("/v1/objects/{provider}");
    let look = async || {
        Ok(serde_json::from_value::<ObjectState>(
            get(service, &path).await?,
        )?)
    };
    until("the votes count", TIMEOUT, look, |state| {
        state.verdict == verdict && state.votes.len() == votes
    })
    .await
}

/// Waits until the watchdog would find problems with exactly these reasons. Returns their details.
async fn problems(service: &Service, reasons: &[&str]) -> Result<String> {
    eventually("the problems are known", TIMEOUT, async || {
        let agents = get(service, "/v1/agents").await?;
        let all = agents["alerting"]["problems"]
            .as_array()
            .context("no problems")?;
        let found: BTreeSet<_> = all
            .iter()
            .filter_map(|one| one["reason"].as_str())
            .collect();
        ensure!(found == reasons.iter().copied().collect(), "{all:?}");
        Ok(json!(all).to_string())
    })
    .await
}

/// Waits for a time of the wall clock, because the service measures outages by it.
async fn until_clock_shows(at_ms: i64) -> Result<()> {
    until(
        "the time has passed",
        TIMEOUT,
        async || Ok(now_ms()),
        |now_ms| *now_ms >= at_ms,
    )
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_is_quiet_and_the_alarm_outlasts_a_new_schema() -> Result<()> {
    run_test("source-alarm", async |app| {
        let mut probes = Probes::create(app).await?;
        let now_ms = now_ms();
        let weeks_ago_ms = now_ms - 21 * 86_400_000;
        let mut history = vec![(0, weeks_ago_ms, b"an old format".to_vec())];
        for (at_ms, is_refused) in [
            (weeks_ago_ms, true),
            (now_ms - 120_000, true),
            (now_ms - 60_000, false),
        ] {
            for region in 0..2 {
                history.push((
                    region,
                    at_ms,
                    probes.value(BANK, region, is_refused, at_ms)?,
                ));
            }
        }
        probes.transact(app, &history, true)?;
        let mut service = probes.start(app, "a", "10m")?;
        state_with(&service, BANK, "WORKS", 2).await?;
        problems(&service, &[]).await?;
        ensure!(probes.verdicts(BANK).await? == ["UNDETERMINED", "WORKS"]);

        probes.send(BANK, 0, true).await?;
        probes.send(BANK, 1, true).await?;
        let fields = Some(
            Fields::new()
                .with("team", "transfers")
                .with("lost_amount", 1234.56),
        );
        ensure!(state_with(&service, BANK, "FAILS", 2).await?.fields == fields);
        let published = probes
            .topics
            .decoded::<ObjectState>(&app.names().states, STATE)
            .await?;
        ensure!(
            published
                .last()
                .and_then(|(_, state)| state.as_ref()?.fields.clone())
                == fields
        );

        probes.evolve().await?;
        for region in 0..3 {
            probes.send(BANK, region, region < 2).await?;
        }
        ensure!(state_with(&service, BANK, "FAILS", 3).await?.fields == fields);

        // The topic ends with records that the copier never sees.
        let aborted = (
            0,
            common::now_ms(),
            probes.value(BANK, 0, false, common::now_ms())?,
        );
        probes.transact(app, &[aborted], false)?;
        let group = format!("{}-source", app.id());
        eventually("the position is at the end", TIMEOUT, async || {
            ensure!(
                probes.topics.committed(&group, &probes.topic).await?
                    == probes.topics.ends(&probes.topic).await?
            );
            Ok(())
        })
        .await?;
        ensure!(probes.verdicts(BANK).await? == ["UNDETERMINED", "WORKS", "FAILS"]);
        ensure!(probes.topics.dead_letters().await?.is_empty());

        service.terminate().await?;
        for command in [
            &["verify", "--freshness", "10m"][..],
            &["export", "state.jsonl"],
            &["import", "state.jsonl", "--replace", "--freshness", "10m"],
        ] {
            let (code, said) = app.command("payments", command).await?;
            ensure!(code == Some(0), "{said}");
        }
        service.restart().await?;
        problems(&service, &[]).await?;
        ensure!(state_with(&service, BANK, "FAILS", 3).await?.fields == fields);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn json_counts_and_other_records_are_dead_letters_that_name_their_origin() -> Result<()> {
    run_test("source-bad", async |app| {
        let probes = Probes::create(app).await?;
        let service = probes.start(app, "a", "10m")?;
        problems(&service, &[]).await?;
        let registry = probes.topics.registry();
        let command = json!({"object_id": BANK, "verdict": "FAILS", "issued_at_ms": now_ms(), "ends_with_incident": false});
        let command = registry
            .encoder(&probes.topic, SET_STATE)
            .await
            .encode(&command)?;
        probes.write(0, &command).await?;
        let other = r#"{"type": "record", "name": "Refund", "fields": []}"#;
        let valid = probes.value(BANK, 0, true, now_ms())?;
        let mut expected = Vec::new();
        for (value, reason) in [
            (b"\x0a\x03abc".to_vec(), "wrong-magic-byte"),
            (br#"{"provider": 7}"#.to_vec(), "malformed"),
            (wire::header(u32::MAX), "unknown-schema"),
            (
                registry
                    .encoder(&probes.topic, other)
                    .await
                    .encode(&json!({}))?,
                "unexpected-type",
            ),
            (valid[..valid.len() - 1].to_vec(), "malformed"),
            (probes.value("", 0, true, now_ms())?, "invalid-object-id"),
            (probes.value(BANK, 0, true, now_ms() * 1_000)?, "malformed"),
        ] {
            expected.push((
                probes.topic.clone(),
                1,
                probes.write(1, &value).await?,
                reason.to_owned(),
            ));
        }
        for region in 0..2 {
            let mut report = probe(BANK, region, false, now_ms());
            report["result"] = json!("Accepted");
            report["unknown"] = json!(true);
            probes.write(region, report.to_string().as_bytes()).await?;
        }
        ensure!(
            state_with(&service, BANK, "WORKS", 2)
                .await?
                .override_
                .is_none()
        );
        let letters = probes.topics.dead_letters().await?.into_iter();
        let found: Vec<_> = letters
            .map(|one| (one.topic, one.partition, one.offset, one.reason))
            .collect();
        ensure!(found == expected, "{found:?}");
        let details = problems(&service, &["reports_lost"]).await?;
        ensure!(details.contains("records of the source topic"), "{details}");
        let (code, said) = app
            .command("payments", &["dead-letters", "--resend"])
            .await?;
        ensure!(
            code == Some(1) && said.contains("write it to that topic again"),
            "{said}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_record_is_copied_once_although_the_copier_is_killed() -> Result<()> {
    run_test("source-kills", async |app| {
        let probes = Probes::create(app).await?;
        let mut both = [
            probes.start(app, "a", "10m")?,
            probes.start(app, "b", "10m")?,
        ];
        problems(&both[0], &[]).await?;
        let mut written = Vec::new();
        for round in 0..3_u64 {
            let copier = eventually("both instances run", TIMEOUT, async || {
                let cluster = both[0].api().await?.cluster().await?;
                ensure!(cluster.running_at("a") == 1 && cluster.running_at("b") == 1);
                Ok(usize::from(cluster.tasks[0].owner.as_deref() == Some("b")))
            });
            let copier = copier.await?;
            let mut records = Vec::new();
            for number in 0..3_000 {
                let value = probes.value(
                    &format!("provider-{round}-{}", number / 3),
                    number % 3,
                    false,
                    now_ms(),
                )?;
                written.push(value.clone());
                records.push((number % 3, now_ms(), value));
            }
            probes.transact(app, &records, true)?;
            // Each kill comes at another point of the copier's transactions.
            tokio::time::sleep(Duration::from_millis(70 * round)).await;
            both[copier].restart().await?;
            both[copier].ready().await?;
        }
        written.sort();
        eventually("all records are copied once", TIMEOUT, async || {
            let records = probes.topics.read(&app.names().reports).await?.into_iter();
            let reports = records.filter(|record| record.key_text().starts_with("provider"));
            let mut copied: Vec<_> = reports.filter_map(|record| record.value).collect();
            copied.sort();
            ensure!(copied == written, "{} of {}", copied.len(), written.len());
            Ok(())
        })
        .await?;
        problems(&both[0], &[]).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_keeps_its_order_and_its_times() -> Result<()> {
    run_test("source-backlog", async |app| {
        let probes = Probes::create(app).await?;
        let mut service = probes.start(app, "a", "10m")?;
        problems(&service, &[]).await?;
        for provider in [BANK, "turns", "both"] {
            probes.send(provider, 0, provider == BANK).await?;
            probes.send(provider, 1, provider == BANK).await?;
        }
        state_with(&service, "both", "WORKS", 2).await?;
        let look = async || Ok(probes.topics.ticks().await?.len());
        until("both partitions have ticks", TIMEOUT, look, |ticks| {
            *ticks >= 4
        })
        .await?;
        service.terminate().await?;

        // The regions of `turns` fail one after the other, and those of `both` at the same time.
        let steps = [
            ("turns", 0, true),
            ("turns", 0, false),
            ("turns", 1, true),
            ("turns", 1, false),
            ("turns", 0, true),
            ("turns", 0, false),
            ("both", 0, true),
            ("both", 1, true),
            ("both", 0, false),
            ("both", 1, false),
        ];
        let stopped_ms = now_ms();
        let mut backlog = Vec::new();
        for (second, (provider, region, is_refused)) in (1..).zip(steps) {
            let at_ms = stopped_ms + second * 1_000;
            backlog.push((
                region,
                at_ms,
                probes.value(provider, region, is_refused, at_ms)?,
            ));
        }
        until_clock_shows(stopped_ms + 12_000).await?;
        probes.transact(app, &backlog, true)?;
        service.restart().await?;
        let look = async || probes.verdicts("both").await;
        until("the backlog", TIMEOUT, look, |all| all.len() == 4).await?;
        let incident = get(&service, "/v1/objects/both").await?["incident"].take();
        let times = ["began_ms", "ended_ms"].map(|name| incident[name].as_i64());
        let expected = [8_000, 9_000].map(|ms| Some(stopped_ms + ms));
        ensure!(times == expected, "{stopped_ms}: {incident}");
        problems(&service, &[]).await?;
        ensure!(probes.verdicts("both").await? == ["UNDETERMINED", "WORKS", "FAILS", "WORKS"]);
        ensure!(probes.verdicts("turns").await? == ["UNDETERMINED", "WORKS"]);
        ensure!(probes.verdicts(BANK).await? == ["UNDETERMINED", "FAILS"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_vote_expires_while_the_topic_cannot_be_read() -> Result<()> {
    run_test("source-gone", async |app| {
        let probes = Probes::create(app).await?;
        let service = probes.start(app, "a", "20s")?;
        problems(&service, &[]).await?;
        probes.send(BANK, 0, true).await?;
        probes.send(BANK, 1, true).await?;
        let alarm = state_with(&service, BANK, "FAILS", 2).await?;
        probes.topics.delete(&probes.topic).await?;
        let details = problems(&service, &["partition_behind", "partition_stopped"]).await?;
        ensure!(details.contains("cannot copy topic"), "{details}");
        until_clock_shows(alarm.since_ms + 25_000).await?;

        let probes = Probes::create(app).await?;
        problems(&service, &[]).await?;
        for region in 0..3 {
            probes.send(BANK, region, true).await?;
        }
        state_with(&service, BANK, "FAILS", 3).await?;
        ensure!(probes.verdicts(BANK).await? == ["UNDETERMINED", "FAILS"]);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_owner_waits_for_the_schemas_of_stored_reports() -> Result<()> {
    let registry = Registry::start().await?;
    let app = &Application::at(
        "source-registry",
        e2e::shared_servers().await?.bootstrap(),
        registry.url(),
    )?;
    let mut probes = Probes::create(app).await?;
    let flags = [("partitions", "1"), ("freshness", "15s")];
    let mut owner = app.scenario("payments", "a", &flags)?;
    owner.ready().await?;
    let heir = app.scenario("payments", "b", &flags)?;
    heir.ready().await?;
    // Only the owner looks this schema up. The first vote expires while the other two still count.
    probes.evolve().await?;
    let now_ms = now_ms();
    for (region, at_ms) in [(0, now_ms - 5_000), (1, now_ms), (2, now_ms)] {
        let value = probes.value(BANK, region, true, at_ms)?;
        probes
            .topics
            .produce(
                &app.names().reports,
                None,
                Some(BANK.as_bytes()),
                Some(&value),
            )
            .await?;
    }
    state_with(&owner, BANK, "FAILS", 3).await?;
    registry.pause().await?;
    owner.kill().await?;
    until_clock_shows(now_ms + 20_000).await?;
    registry.resume().await?;

    let look = async || probes.verdicts(BANK).await;
    let verdicts = until("the votes expire", TIMEOUT, look, |all| all.len() > 2).await?;
    ensure!(
        verdicts == ["UNDETERMINED", "FAILS", "UNDETERMINED"],
        "{verdicts:?}"
    );
    Ok(())
}
