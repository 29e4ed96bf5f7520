//! Reads the planned work from Kafka while the state service is down. The notifier may have missed its last change.

use std::time::Duration;

use common::{
    http::alerting::StoredWork,
    kafka::{
        reader::{last_values, offline_settings},
        topics::TopicNames,
    },
};
use rdkafka::ClientConfig;
use tokio::{task::JoinSet, time::sleep};

use crate::config::Config;

/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Reads the planned work of one application, once for each stop of its service.
pub(super) struct StoredWorkReader {
    settings: ClientConfig,
    topic: String,
    /// Set during a stop. Dropping it ends the reading.
    reading: Option<JoinSet<Option<StoredWork>>>,
}

impl StoredWorkReader {
    pub(super) fn new(config: &Config) -> Self {
        let mut settings = offline_settings(&config.kafka, "notifier-planned-work");
        // The notifier has the permission only for this group.
        settings.set("group.id", config.journal());
        Self {
            settings,
            topic: TopicNames::of(&config.application_id).instances,
            reading: None,
        }
    }

    /// Call this after each probe. Returns the stored work when it has been read.
    pub(super) fn poll(&mut self, is_service_down: bool) -> Option<StoredWork> {
        if !is_service_down {
            self.reading = None;
            return None;
        }
        let reading = self.reading.get_or_insert_with(|| {
            let mut reading = JoinSet::new();
            reading.spawn(read_patiently(self.settings.clone(), self.topic.clone()));
            reading
        });
        reading.try_join_next()?.ok()?
    }
}

/// `None` if the service has never stored planned work.
async fn read_patiently(settings: ClientConfig, topic: String) -> Option<StoredWork> {
    let mut has_failed = false;
    loop {
        match last_values(settings.clone(), topic.clone(), [StoredWork::KEY]).await {
            Ok([row]) => return serde_json::from_slice(&row?).ok(),
            Err(error) if !std::mem::replace(&mut has_failed, true) => {
                tracing::warn!(topic, "cannot read the planned work, retrying: {error:#}");
            }
            Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}
