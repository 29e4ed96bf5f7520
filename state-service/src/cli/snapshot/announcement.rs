//! [Announces a repair](common::kafka::repair), so that the notifiers ring nobody for the stopped service.

use anyhow::Result;
use common::kafka::{RecordWriter, repair};
use rdkafka::producer::FutureRecord;
use tokio::task::JoinSet;

use super::application::{FoundApp, REQUEST_TIMEOUT, block_on};

/// The repair is announced until this value is dropped.
pub(super) struct Announcement {
    _repeats: JoinSet<()>,
}

impl Announcement {
    /// Returns after the first announcement. `None` for an application without topics.
    pub(super) fn begin(application: &FoundApp<'_>) -> Result<Option<Self>> {
        let topic = application.offline.names.plans.clone();
        if application.topics.partitions(&topic).is_none() {
            return Ok(None);
        }
        let mut config = application.kafka.producer("repair");
        config.set("enable.idempotence", "false").set(
            "message.timeout.ms",
            REQUEST_TIMEOUT.as_millis().to_string(),
        );
        let writer = RecordWriter::new(&config)?;
        block_on(announce(&writer, &topic));
        let mut repeats = JoinSet::new();
        repeats.spawn(async move {
            loop {
                tokio::time::sleep(repair::INTERVAL).await;
                announce(&writer, &topic).await;
            }
        });
        Ok(Some(Self { _repeats: repeats }))
    }
}

/// The command itself says what is wrong with Kafka or the permissions.
async fn announce(writer: &RecordWriter, topic: &str) {
    let record = FutureRecord::<str, [u8]>::to(topic)
        .partition(0)
        .key(repair::KEY);
    if let Err(error) = writer.write(record).await {
        tracing::debug!(%error, "cannot announce the repair");
    }
}
