//! Waits for the topic that `--source-topic` names, and creates its [copier](crate::copier).

use std::sync::Arc;

use common::{
    avro::{Encoder, registry::Registry},
    kafka::topics,
    schema::{self, DeadLetter},
};
use engine::runtime::task::source_position::SourcePosition;

use super::host::Host;
use crate::{
    cluster::Cluster,
    copier::{TopicCopier, name_of_copier},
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

    /// `partitions` is the number of partitions of the application's state.
    pub(crate) fn into_copier<A>(
        self,
        host: &Host<A>,
        registry: Registry,
        cluster: Arc<Cluster>,
        partitions: u32,
        dead_letters: Encoder<DeadLetter>,
    ) -> TopicCopier {
        TopicCopier {
            kafka: host.settings.kafka.clone(),
            registry,
            cluster,
            objects: None,
            name: name_of_copier(&host.application_id),
            from: self.topic,
            names: host.names.clone(),
            partitions,
            max_record_bytes: host.settings.application.max_record_bytes,
            positions: self.positions,
            dead_letters,
        }
    }
}
