//! Watches what others can change in the application's topics while the service runs: their replicas, and the timestamps of the
//! reports topic.

use std::{sync::Arc, time::Duration};

use common::kafka::{
    KafkaArgs,
    topics::{TopicAdmin, TopicNames},
};
use parking_lot::Mutex;

use super::alerting::{AlertingFacts, Condition};

/// Time between two checks of the timestamps.
const INTERVAL: Duration = Duration::from_secs(30);
/// The replicas are checked once for this many checks of the timestamps, because that lists all topics of the cluster.
const CHECKS_FOR_REPLICAS: u32 = 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The sentence about each fault that the last checks have found. While Kafka does not respond, they stay.
#[derive(Debug, Default)]
pub(crate) struct TopicFaults {
    few_replicas: Mutex<Option<String>>,
    wrong_timestamps: Mutex<Option<String>>,
}

impl TopicFaults {
    /// Restores the timestamps if it may. `replication` is `--replication-factor`. Never returns.
    pub(crate) async fn watch(
        self: Arc<Self>,
        kafka: KafkaArgs,
        application_id: String,
        replication: i32,
    ) {
        let config = kafka.client(&format!("{application_id}-admin"));
        let reports = TopicNames::of(&application_id).reports;
        loop {
            let Ok(topics) = TopicAdmin::look(&config, REQUEST_TIMEOUT).await else {
                tokio::time::sleep(INTERVAL).await;
                continue;
            };
            *self.few_replicas.lock() = topics.too_few_replicas(&application_id, replication);
            for _ in 0..CHECKS_FOR_REPLICAS {
                if let Ok(found) = topics.set_broker_timestamps(&reports).await {
                    *self.wrong_timestamps.lock() = found.remedy();
                }
                tokio::time::sleep(INTERVAL).await;
            }
            topics.close();
        }
    }

    pub(super) fn add_to(&self, facts: &mut AlertingFacts, now_ms: i64) {
        if let Some(which) = self.few_replicas.lock().as_deref() {
            facts.add(&Condition::FewReplicas { which }, now_ms);
        }
        if let Some(remedy) = self.wrong_timestamps.lock().as_deref() {
            facts.add(&Condition::WrongTimestamps { remedy }, now_ms);
        }
    }
}
