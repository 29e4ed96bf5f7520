//! Keeps the silences of the expected agents in the instances topic, so that they survive a restart of all instances.
//!
//! All instances know nearly the same, so they overwrite one row. That row also has the fields of an instance that has left,
//! which makes the membership of every release ignore it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use common::{
    kafka::{
        KafkaArgs, RecordWriter,
        reader::{Positions, ReadEvent, TopicReader, offline_settings},
        topics::TopicNames,
    },
    process::time::now_ms,
};
use engine::{
    runtime::membership::{InstanceRow, InstanceStatus},
    scenario::general::Scenario,
};
use rdkafka::{ClientConfig, producer::FutureRecord};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    AgentService,
    silence::{AgentSilences, StoredSilences},
};

/// The key of the row. All other keys of the topic are ids of instances.
const KEY: &str = "(expected agents)";
/// Time between two writes, unless one is [urgent](is_urgent).
const WRITE_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two checks whether a write is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct CheckpointRow {
    #[serde(flatten)]
    instance: InstanceRow,
    expected_agents: StoredSilences,
}

/// Restores the silences, and then stores them regularly. Never returns, unless no agents are expected.
pub(crate) async fn run<S: Scenario>(
    service: Arc<AgentService<S>>,
    kafka: KafkaArgs,
    application_id: String,
) {
    let expected = &service.rules.max_silence_ms;
    if expected.is_empty() {
        return;
    }
    let topic = TopicNames::of(&application_id).instances;
    let mut consumer = offline_settings(&kafka, "expected-agents");
    // The service has the permission only for this group.
    consumer.set("group.id", application_id);
    let (mut stored, writer) = loop {
        let found = read(consumer.clone(), topic.clone()).await;
        match found.and_then(|found| {
            Ok((
                found,
                RecordWriter::new(&kafka.producer("expected-agents"))?,
            ))
        }) {
            Ok(opened) => break opened,
            Err(error) => tracing::warn!(
                "cannot read when the expected agents were heard, retrying: {error:#}"
            ),
        }
        sleep(WRITE_INTERVAL).await;
    };
    *service.silences.lock() = AgentSilences::resume(expected.keys(), &stored, now_ms());
    let (mut due, mut has_failed) = (Instant::now(), false);
    loop {
        sleep(CHECK_INTERVAL).await;
        let latest = service.silences.lock().to_stored(now_ms());
        if Instant::now() < due && !is_urgent(expected, &stored, &latest) {
            continue;
        }
        let written = write(&writer, &topic, latest.clone()).await;
        if let (Err(error), false) = (&written, has_failed) {
            tracing::warn!("cannot store when the expected agents were heard, retrying: {error:#}");
        }
        (stored, due, has_failed) = (latest, Instant::now() + WRITE_INTERVAL, written.is_err());
    }
}

/// Would a restart cost an agent more than a tenth of its allowed silence? That is so after a rare heartbeat.
fn is_urgent(
    limits_ms: &BTreeMap<String, i64>,
    stored: &StoredSilences,
    latest: &StoredSilences,
) -> bool {
    limits_ms.iter().any(|(agent_id, limit_ms)| {
        let [stored_ms, latest_ms] = [stored, latest].map(|all| all.get(agent_id)?.last_heard_ms);
        latest_ms > stored_ms.map(|ms| ms.saturating_add(limit_ms / 10))
    })
}

/// Reads the topic to its end. The reading thread ends when the future is dropped.
async fn read(consumer: ClientConfig, topic: String) -> anyhow::Result<StoredSilences> {
    let (sender, receiver) = oneshot::channel();
    // A blocking task of tokio would delay the end of the process while Kafka does not answer.
    std::thread::Builder::new()
        .name("agents".to_owned())
        .spawn(move || {
            let found =
                TopicReader::open(&consumer, &topic, &Positions::default()).map(|mut reader| {
                    let mut last = None;
                    while !reader.has_caught_up() && !sender.is_closed() {
                        if let ReadEvent::Record(record) = reader.next(POLL_TIMEOUT)
                            && record.key.as_deref() == Some(KEY.as_bytes())
                        {
                            last = record.value;
                        }
                    }
                    last
                });
            drop(sender.send(found));
        })?;
    let Some(json) = receiver.await?? else {
        return Ok(StoredSilences::new());
    };
    let row = serde_json::from_slice::<CheckpointRow>(&json).inspect_err(
        |error| tracing::warn!(%error, "ignored an invalid row about the expected agents"),
    );
    Ok(row.map(|row| row.expected_agents).unwrap_or_default())
}

async fn write(
    writer: &RecordWriter,
    topic: &str,
    expected_agents: StoredSilences,
) -> anyhow::Result<()> {
    let instance = InstanceRow {
        status: InstanceStatus::Left,
        ..InstanceRow::first("", Vec::new())
    };
    let json = serde_json::to_vec(&CheckpointRow {
        instance,
        expected_agents,
    })?;
    writer
        .write(FutureRecord::to(topic).partition(0).key(KEY).payload(&json))
        .await?;
    Ok(())
}
