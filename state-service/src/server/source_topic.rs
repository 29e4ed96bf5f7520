//! Waits for the topic that `--source-topic` names, and creates its [copier](crate::copier).

use std::sync::Arc;

use common::{
    avro::{Encoder, registry::Registry},
    kafka::topics,
    process::time::now_ms,
    schema::{self, DeadLetter},
};
use engine::runtime::task::source_position::SourcePosition;

use super::host::Host;
use crate::{
    cluster::Cluster,
    copier::{Meaning, TopicCopier, name_of_copier},
};

/// A source topic that exists, before the instance has started.
pub(crate) struct FoundSource {
    topic: String,
    positions: Encoder<SourcePosition>,
}

impl FoundSource {
    /// Registers the schema of positions, and waits for the topic.
    pub(crate) async fn wait_for<A>(
        topic: String,
        host: &Host<A>,
        registry: &Registry,
    ) -> anyhow::Result<Self>
    where
        A: Send + Sync + 'static,
    {
        let positions = registry
            .encoder(&host.names.reports, schema::SOURCE_POSITION)
            .await;
        host.wait_for(format!("waiting for topic {topic}"));
        let client = host
            .settings
            .kafka
            .client(&name_of_copier(&host.application_id));
        topics::wait_for_source(&client, &topic).await?;
        Ok(Self { topic, positions })
    }

    /// From now on, the health checks of `cluster` expect the copier to run.
    pub(crate) fn into_copier<A>(
        self,
        host: &Host<A>,
        registry: Registry,
        cluster: Arc<Cluster>,
        meaning: impl Meaning + 'static,
        dead_letters: Encoder<DeadLetter>,
    ) -> TopicCopier {
        let limit = host.settings.application.open_transaction_limit;
        cluster.source.start(&self.topic, limit, now_ms());
        TopicCopier {
            kafka: host.settings.kafka.clone(),
            registry,
            cluster,
            meaning: Arc::new(meaning),
            name: name_of_copier(&host.application_id),
            from: self.topic,
            names: host.names.clone(),
            positions: self.positions,
            dead_letters,
        }
    }
}
