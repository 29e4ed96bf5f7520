//! Checks whether the topics of the application have enough replicas. Operators add replicas while the service runs, and the
//! notifier may create its topics later, so the check is repeated.

use std::{sync::Arc, time::Duration};

use common::kafka::{KafkaArgs, topics::TopicAdmin};

use super::AgentService;

/// Time between two checks. It is long, because each check lists all topics of the cluster.
const INTERVAL: Duration = Duration::from_mins(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// `replication` is `--replication-factor`. Never returns.
pub(crate) async fn run(
    service: Arc<AgentService>,
    kafka: KafkaArgs,
    application_id: String,
    replication: i32,
) {
    let config = kafka.client(&format!("{application_id}-admin"));
    loop {
        // While Kafka does not respond, the last result stays.
        if let Ok(topics) = TopicAdmin::look(&config, REQUEST_TIMEOUT).await {
            *service.few_replicas.lock() = topics.too_few_replicas(&application_id, replication);
            topics.close();
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
