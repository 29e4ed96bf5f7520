//! Waits for the topics that `--source-topic` names, and creates their [copier](crate::intake::copier).

use std::sync::Arc;

use common::{
    avro::{Encoder, registry::Registry},
    kafka::topics,
    process::time::now_ms,
    schema::{self, DeadLetter},
};
use futures_util::future::select_ok;
use streams::task::source_position::SourcePosition;

use super::host::Host;
use crate::{
    cluster::{Cluster, source::SourceSettings},
    intake::{
        copier::{NewMeaning, TopicCopier, name_of_copier},
        sources::{Source, Sources},
    },
};

/// Source topics of which at least one exists, before the instance has started.
pub(crate) struct FoundSources {
    pub(crate) sources: Arc<Sources>,
    positions: Encoder<SourcePosition>,
}

impl FoundSources {
    /// Registers the schema of positions, and waits for one of the topics. The watchdog names those that stay missing.
    /// `None` if there are no source topics.
    pub(crate) async fn wait_for<A>(
        sources: Sources,
        host: &Host<A>,
        registry: &Registry,
    ) -> anyhow::Result<Option<Self>>
    where
        A: Send + Sync + 'static,
    {
        if sources.all().is_empty() {
            return Ok(None);
        }
        let positions = registry
            .encoder(&host.names.reports, schema::SOURCE_POSITION)
            .await;
        let client = host
            .settings
            .kafka
            .client(&name_of_copier(&host.application_id));
        let names = sources.topics();
        host.wait_for(format!("waiting for topic {}", names.join(" or ")));
        let waits = names
            .iter()
            .map(|topic| Box::pin(topics::wait_for_source(&client, topic)));
        drop(select_ok(waits).await?);
        Ok(Some(Self {
            sources: Arc::new(sources),
            positions,
        }))
    }

    /// From now on, the health checks of `cluster` expect the copier to run.
    pub(crate) fn into_copier<A>(
        self,
        host: &Host<A>,
        registry: Registry,
        cluster: Arc<Cluster>,
        new_meaning: NewMeaning,
        dead_letters: Encoder<DeadLetter>,
    ) -> TopicCopier {
        let settings = SourceSettings {
            topics: self.sources.topics(),
            identities: self.sources.all().iter().map(Source::identity).collect(),
            open_transaction_limit: host.settings.application.open_transaction_limit,
        };
        cluster.source.start(settings, now_ms());
        TopicCopier {
            kafka: host.settings.kafka.clone(),
            registry,
            cluster,
            new_meaning,
            name: name_of_copier(&host.application_id),
            from: self.sources.topics(),
            names: host.names.clone(),
            positions: self.positions,
            dead_letters,
        }
    }
}
