//! Records in the incidents topic who was told what, and when.
//!
//! Messages do not depend on the archive. Its records wait in a queue until they can be written, and are lost if the queue
//! is full or the notifier is killed.

use std::time::Duration;

use anyhow::{Result, bail};
use common::{
    avro::{Encoder, registry::Registry},
    kafka::{
        self, RecordWriter,
        access::Access,
        permissions::{MissingAcls, Need, Operation},
        topics::TopicNames,
    },
    schema::{INCIDENT_MESSAGE, IncidentMessage},
};
use futures_util::future::join_all;
use rdkafka::producer::FutureRecord;
use tokio::{sync::mpsc, task::spawn_blocking};

use crate::config::Config;

/// Maximum number of records that wait.
pub(crate) const MAX_QUEUED: usize = 100_000;
/// Maximum number of records that are written at the same time.
const MAX_BATCH: usize = 100;
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Writes the records from `queue`, until that is closed and empty.
pub(crate) async fn run(config: Config, mut queue: mpsc::Receiver<IncidentMessage>) {
    let topic = TopicNames::of(&config.application_id).incidents;
    let mut batch = Vec::new();
    let mut opened = None;
    let mut has_warned = false;
    while !batch.is_empty() || queue.recv_many(&mut batch, MAX_BATCH).await > 0 {
        let attempt = async {
            let (writer, encoder) = match opened.take() {
                Some(opened) => opened,
                None => open(&config, &topic).await?,
            };
            let written = join_all(
                batch
                    .iter()
                    .map(|message| write_one(&writer, &encoder, &topic, message)),
            )
            .await;
            let mut results = written.iter();
            batch.retain(|_| results.next().is_some_and(Result::is_err));
            Result::<Vec<_>>::from_iter(written)?;
            anyhow::Ok((writer, encoder))
        };
        match attempt.await {
            Ok(working) => {
                opened = Some(working);
                has_warned = false;
            }
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(topic, "messages are sent, but not archived: {error:#}");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn write_one(
    writer: &RecordWriter,
    encoder: &Encoder<IncidentMessage>,
    topic: &str,
    message: &IncidentMessage,
) -> Result<()> {
    let value = encoder.encode(message)?;
    let record = FutureRecord::to(topic).key(&message.incident_id);
    writer.write(record.payload(&value)).await?;
    Ok(())
}

/// Checks that the topic can be written, and registers the schema.
async fn open(config: &Config, topic: &str) -> Result<(RecordWriter, Encoder<IncidentMessage>)> {
    let mut settings = config.kafka.producer("notifier-archive");
    // The brokers must not create the topic, because only the state service knows its settings.
    let writer = RecordWriter::new(settings.set("allow.auto.create.topics", "false"))?;
    let asking = writer.clone();
    let name = topic.to_owned();
    let missing = MissingAcls(vec![Need::topic(topic, &[Operation::Write])]);
    // If this request fails, go on: the write then reports what is wrong.
    for found in spawn_blocking(move || {
        kafka::access::topics(asking.client(), &[&name], Duration::from_secs(5))
    })
    .await?
    .unwrap_or_default()
    {
        match found.access {
            Access::Absent => {
                bail!("the topic does not exist; a state service of this release creates it")
            }
            Access::Refused => bail!(missing),
            Access::Allowed(allowed) if !allowed.contains(&Operation::Write) => bail!(missing),
            Access::Allowed(_) | Access::Untold => {}
        }
    }
    let registry = Registry::new(&config.registry)?;
    let schema = registry.register(topic, INCIDENT_MESSAGE).await?;
    Ok((writer, Encoder::new(schema)))
}
