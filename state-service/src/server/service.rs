//! Runs a service that does not vote.

use std::sync::{Arc, OnceLock};

use anyhow::ensure;
use common::{
    avro::{self, registry},
    kafka::topics,
    process::shutdown::Shutdown,
    schema,
};
use engine::{runtime::instance::Instance, service::Service};

use super::{host::Host, source_topic::TopicCopier};
use crate::{api::values, cluster::Cluster, config::Common};

/// Runs the service until `shutdown`. With a `source_topic`, also copies its records to the reports topic.
pub(crate) async fn run<S: Service>(
    common: Common,
    source_topic: Option<String>,
    settings: S::Settings,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let host = Host::open(common, S::NAME, values::routes::<S>(), &shutdown).await?;
    let copier = OnceLock::new();
    let starting = prepare::<S>(settings, source_topic, &host, &copier);
    let copy = async |query| match copier.get() {
        Some(copier) => match copier.clone().run(query).await {},
        None => std::future::pending().await,
    };
    let result = host.run(starting, copy).await;
    host.close().await;
    result
}

/// Waits for Kafka and the schema registry, and starts the engine. With a `source_topic`, sets `copier`.
async fn prepare<S: Service>(
    settings: S::Settings,
    source_topic: Option<String>,
    host: &Host<Cluster>,
    copier: &OnceLock<TopicCopier>,
) -> anyhow::Result<(Instance, Arc<Cluster>)> {
    let identity = host.claim()?;
    let names = &host.names;
    let registered = async {
        let settings = &host.settings.registry;
        let registry = host.registry().await?;
        let dead_letters = registry.encoder(&names.dead_letters, schema::DEAD_LETTER);
        let dead_letters = dead_letters.await;
        // The registry has just answered. If it does not list its schemas, the service starts without this check.
        let published = registry::records_in(settings, &names.states).await;
        check_kind::<S>(&host.application_id, &published.unwrap_or_default())?;
        let values = registry.encoder(&names.states, S::VALUE_SCHEMA).await;
        super::schemas::add_default_subjects(&registry, names, S::VALUE_SCHEMA);
        anyhow::Ok((registry, values, dead_letters))
    };
    let ((registry, values, dead_letters), layout) =
        tokio::try_join!(registered, host.topics(None))?;
    if let Some(from) = source_topic {
        let (kafka, name) = (
            host.settings.kafka.clone(),
            format!("{}-source", host.application_id),
        );
        host.wait_for(format!("waiting for topic {from}"));
        topics::wait_for(&kafka.client(&name), &from).await?;
        copier.get_or_init(|| TopicCopier {
            kafka,
            registry: registry.clone(),
            name,
            from,
            to: names.reports.clone(),
            partitions: layout.partitions,
        });
    }
    let factory = Arc::new(move |_| S::new(&settings, values.clone()));
    let started = host.start(identity, &layout, &registry, dead_letters, factory);
    let (instance, cluster) = started.await?;
    host.started(&cluster, Arc::clone(&cluster));
    Ok((instance, cluster))
}

/// Refuses to join the application of a scenario: it would give this service partitions whose rows the service cannot
/// read. `published` has the names of all records with a schema in the application's states topic.
fn check_kind<S: Service>(application_id: &str, published: &[String]) -> anyhow::Result<()> {
    let has = |schema| anyhow::Ok(published.contains(&avro::Schema::parse(0, schema)?.name));
    ensure!(
        has(S::VALUE_SCHEMA)? || !has(schema::STATE)?,
        "the application {application_id} belongs to a scenario, and {} is another program: choose another \
         --application-id",
        S::NAME
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use common::avro::Encoder;
    use engine::{
        runtime::task::processor::{Context, Event, Failure, Processor},
        service::JsonValue,
    };
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Visit {}

    impl JsonValue for Visit {}

    #[derive(Debug, Clone, clap::Args)]
    struct NoSettings {}

    struct Visits;

    impl Processor for Visits {
        type Value = Visit;

        fn process(&mut self, _: Event<'_>, _: &mut Context<'_, Visit>) -> Result<(), Failure> {
            Ok(())
        }
    }

    impl Service for Visits {
        const NAME: &'static str = "visits";
        const VALUE_SCHEMA: &'static str =
            r#"{"type": "record", "name": "Visit", "namespace": "example", "fields": []}"#;
        type Settings = NoSettings;

        fn new(_: &NoSettings, _: Encoder<Visit>) -> Self {
            Self
        }
    }

    #[test]
    fn a_service_does_not_join_the_application_of_a_scenario() {
        let cases: [(&[&str], bool); 5] = [
            (&[], true),
            (&["sharedstate.State"], false),
            (&["example.Visit"], true),
            (&["example.Visit", "sharedstate.State"], true),
            // An earlier release of the service had another schema.
            (&["example.OldVisit"], true),
        ];
        for (published, expected) in cases {
            let names: Vec<String> = published.iter().map(|name| (*name).to_owned()).collect();
            let checked = check_kind::<Visits>("site-attack", &names);
            assert_eq!(checked.is_ok(), expected, "{published:?}: {checked:?}");
        }
    }

    #[tokio::test]
    async fn a_service_has_no_page() {
        let url = crate::api::tests::starting(values::routes::<Visits>()).await;
        assert_eq!(reqwest::get(url).await.unwrap().status(), 404);
    }
}
