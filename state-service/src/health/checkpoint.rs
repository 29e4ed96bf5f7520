//! Keeps the absences of the expected agents and the roster in the instances topic, so that they survive a restart of all
//! instances.
//!
//! All instances know nearly the same, so they overwrite one row. That row also has the fields of an instance that has left,
//! which makes the membership of every release ignore it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use common::{
    http::alerting::StoredWork,
    kafka::{
        KafkaArgs, RecordWriter,
        reader::{last_values, offline_settings},
        topics::TopicNames,
    },
    process::time::now_ms,
};
use rdkafka::producer::FutureRecord;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use streams::membership::{InstanceRow, InstanceStatus};
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};

use super::{
    AgentService,
    absence::{AgentAbsences, StoredAbsences},
    planned_work,
    roster::Roster,
};

/// The key of the row.
const KEY: &str = "(expected agents)";
/// Time between two writes, unless one is [urgent](is_urgent).
const WRITE_INTERVAL: Duration = Duration::from_secs(10);
/// The same if no agent is expected, and only the times in the roster have changed.
const ROSTER_WRITE_INTERVAL: Duration = Duration::from_hours(1);
/// Time between two checks whether a write is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Checkpoint {
    expected_agents: StoredAbsences,
    #[serde(default)]
    roster: Roster,
}

#[derive(Serialize, Deserialize)]
struct Row<T> {
    #[serde(flatten)]
    instance: InstanceRow,
    #[serde(flatten)]
    content: T,
}

/// Restores the checkpoint, and then stores it and the [planned work](planned_work) whenever that is due. Never returns.
pub(crate) async fn run(service: Arc<AgentService>, kafka: KafkaArgs, application_id: String) {
    let expected = &service.rules.max_absence_ms;
    let topic = TopicNames::of(&application_id).instances;
    let (stored, work) = read_patiently(&kafka, &application_id, &topic).await;
    *service.absences.lock() =
        AgentAbsences::resume(expected.keys(), &stored.expected_agents, now_ms());
    service.roster.lock().merge(&stored.roster);
    let writer = RowWriter {
        kafka,
        topic,
        writer: OnceCell::new(),
    };
    tokio::join!(
        keep_storing(&service, &writer, stored),
        planned_work::run(&service, &writer, work)
    );
}

async fn keep_storing(service: &AgentService, writer: &RowWriter, mut stored: Checkpoint) {
    let expected = &service.rules.max_absence_ms;
    let mut written_at: Option<Instant> = None;
    let mut has_failed = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let latest = Checkpoint {
            expected_agents: service.absences.lock().to_stored(now_ms()),
            roster: service.roster.lock().to_stored(),
        };
        let age = written_at.map_or(WRITE_INTERVAL, |at| at.elapsed());
        if !is_due(expected, &stored, &latest, age) {
            continue;
        }
        written_at = Some(Instant::now());
        let written = writer.write(KEY, &latest).await;
        if let Err(error) = &written
            && !has_failed
        {
            tracing::warn!("cannot store when the agents were heard, retrying: {error:#}");
        }
        has_failed = written.is_err();
        if !has_failed {
            stored = latest;
        }
    }
}

/// Must `latest` be written? The last attempt to write was `age` ago.
fn is_due(
    limits_ms: &BTreeMap<String, i64>,
    stored: &Checkpoint,
    latest: &Checkpoint,
    age: Duration,
) -> bool {
    if is_urgent(limits_ms, &stored.expected_agents, &latest.expected_agents) {
        true
    } else if !limits_ms.is_empty() || latest.roster.differs_from(&stored.roster) {
        age >= WRITE_INTERVAL
    } else {
        age >= ROSTER_WRITE_INTERVAL && latest.roster != stored.roster
    }
}

/// Would a restart cost an agent more than a tenth of its allowed absence? That is so after a rare heartbeat.
fn is_urgent(
    limits_ms: &BTreeMap<String, i64>,
    stored: &StoredAbsences,
    latest: &StoredAbsences,
) -> bool {
    limits_ms.iter().any(|(agent_id, limit_ms)| {
        let [stored_ms, latest_ms] = [stored, latest].map(|all| all.get(agent_id)?.last_heard_ms);
        latest_ms > stored_ms.map(|ms| ms.saturating_add(limit_ms / 10))
    })
}

async fn read_patiently(
    kafka: &KafkaArgs,
    application_id: &str,
    topic: &str,
) -> (Checkpoint, StoredWork) {
    let mut consumer = offline_settings(kafka, "expected-agents");
    // The service has the permission only for this group.
    consumer.set("group.id", application_id);
    loop {
        match last_values(consumer.clone(), topic.to_owned(), [KEY, StoredWork::KEY]).await {
            Ok([checkpoint, work]) => return (decode(checkpoint), decode(work)),
            Err(error) => {
                tracing::warn!("cannot read when the agents were heard, retrying: {error:#}");
            }
        }
        sleep(WRITE_INTERVAL).await;
    }
}

/// The content of a row; the default if it is missing or invalid.
fn decode<T: Default + DeserializeOwned>(json: Option<Vec<u8>>) -> T {
    let Some(json) = json else {
        return T::default();
    };
    let row = serde_json::from_slice::<Row<T>>(&json).inspect_err(
        |error| tracing::warn!(%error, "ignored an invalid row of the instances topic"),
    );
    row.map(|row| row.content).unwrap_or_default()
}

/// Writes the rows of the instances topic that belong to no instance.
pub(super) struct RowWriter {
    kafka: KafkaArgs,
    topic: String,
    /// Many applications never have anything to store.
    writer: OnceCell<RecordWriter>,
}

impl RowWriter {
    pub(super) async fn write(&self, key: &str, content: impl Serialize) -> anyhow::Result<()> {
        let connect = async || RecordWriter::new(&self.kafka.producer("expected-agents"));
        let writer = self.writer.get_or_try_init(connect).await?;
        let instance = InstanceRow {
            status: InstanceStatus::Left,
            ..InstanceRow::first("", Vec::new())
        };
        let json = serde_json::to_vec(&Row { instance, content })?;
        let record = FutureRecord::to(&self.topic).partition(0).key(key);
        writer.write(record.payload(&json)).await?;
        Ok(())
    }
}

#[test]
fn the_row_of_release_0_6_is_read_and_only_gains_the_roster() {
    let written = include_str!("../../golden/expected-agents-0.6.json");
    let row: Row<Checkpoint> = serde_json::from_str(written).unwrap();
    let mut expected: serde_json::Value = serde_json::from_str(written).unwrap();
    expected["roster"] = serde_json::json!({});
    assert_eq!(serde_json::json!(row), expected);
}

#[test]
fn the_row_of_release_0_7_keeps_its_steady_agents() {
    let written = include_str!("../../golden/expected-agents-0.7.json");
    let row: Row<Checkpoint> = serde_json::from_str(written).unwrap();
    assert_eq!(row.content.roster.get("berlin").pace_ms, Some(3_087));
    assert_eq!(
        serde_json::json!(row),
        serde_json::from_str::<serde_json::Value>(written).unwrap()
    );
}
