//! Runs a service that does not vote.

use std::sync::{Arc, OnceLock};

use anyhow::ensure;
use common::{
    avro::{self, registry},
    process::shutdown::Shutdown,
    schema,
};
use engine::service::{
    Service,
    hosted::{HostedService, SignatureCheck},
};
use futures_util::future::OptionFuture;
use streams::instance::Instance;
use voting::agents::signatures::Keyring;

use super::{config::Common, host::Host, launcher::Launcher, source_topic::FoundSources};
use crate::{
    api::{context::ValueApp, values},
    cluster::Cluster,
    health::topic_faults::TopicFaults,
    intake::{
        copier::{ForService, TopicCopier},
        sources::Sources,
    },
    objects::{
        values::ValueService,
        watch::feed::{OutputDecoder, TransitionFeed},
        writer::ReportsWriter,
    },
};

/// Runs the service until `shutdown`. Also copies the records of the `sources` to the reports topic.
pub(crate) async fn run<S: Service>(
    common: Common,
    sources: Sources,
    settings: S::Settings,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let host = Host::open(
        common,
        S::NAME,
        values::routes::<S>(),
        None,
        1,
        None,
        &shutdown,
    )
    .await?;
    let copier = OnceLock::new();
    let starting = prepare::<S>(settings, sources, &host, &copier);
    let duties = async |_| {
        // A service has no watchdog, so this only restores the timestamps.
        let watch = Arc::new(TopicFaults::default()).watch(
            host.settings.kafka.clone(),
            host.application_id.clone(),
            host.settings.application.replication_factor,
        );
        tokio::join!(
            watch,
            OptionFuture::from(copier.get().map(TopicCopier::run))
        );
    };
    let result = host.run(starting, duties).await;
    host.close().await;
    result
}

/// Waits for Kafka and the schema registry, and starts the engine. With source topics, sets `copier`.
async fn prepare<S: Service>(
    settings: S::Settings,
    sources: Sources,
    host: &Host<ValueApp<S>>,
    copier: &OnceLock<TopicCopier>,
) -> anyhow::Result<(Instance, Arc<Cluster>)> {
    let identity = host.claim()?;
    let names = &host.names;
    let (registry, layout) =
        tokio::try_join!(host.registry(), host.topics(S::NAME, None, &identity))?;
    host.pin_schemas(&registry, &layout).await;
    let dead_letters = registry.encoder(&names.dead_letters, schema::DEAD_LETTER);
    let dead_letters = dead_letters.await;
    // The registry has just answered. If it does not list its schemas, the service starts without this check.
    let published = registry::records_in(&host.settings.registry, &names.states).await;
    check_kind::<S>(&host.application_id, &published.unwrap_or_default())?;
    let values = registry.encoder(&names.states, S::VALUE_SCHEMA).await;
    super::schemas::add_default_subjects(&registry, names, S::VALUE_SCHEMA);
    let (kafka, application) = (&host.settings.kafka, &host.settings.application);
    let commands = registry.encoder(&names.reports, schema::SET_VALUE).await;
    let tables = sources.tables();
    let source = FoundSources::wait_for(sources, host, &registry).await?;
    let encoder = values.clone();
    let check = signature_check(Arc::clone(&host.keys));
    let factory =
        Arc::new(move |_| HostedService::<S>::new(&settings, encoder.clone(), Arc::clone(&check)));
    let launcher = Launcher::new(factory).awaiting_copies(source.is_some());
    let started = host.start(identity, &layout, &registry, dead_letters.clone(), launcher);
    let (instance, cluster) = started.await?;
    cluster.tables.start(tables);
    if let Some(source) = source {
        let cluster = Arc::clone(&cluster);
        let max_bytes = application.max_record_bytes;
        let meaning = ForService::factory::<S>(&source.sources, layout.partitions, max_bytes);
        copier.get_or_init(|| {
            source.into_copier(host, registry.clone(), cluster, meaning, dead_letters)
        });
    }
    let (reports, states) = (names.reports.clone(), names.states.clone());
    let values = Arc::new(ValueService {
        cluster: Arc::clone(&cluster),
        writer: ReportsWriter::new(
            kafka,
            reports,
            layout.partitions,
            Vec::new(),
            application.max_record_bytes,
            Arc::clone(&host.keys),
        ),
        commands,
        values,
    });
    let (consumer, decoder) = (
        kafka.consumer("watch", &host.application_id),
        OutputDecoder::Values(registry),
    );
    let feed = Arc::new(TransitionFeed::new(
        consumer,
        states,
        decoder,
        cluster.query.states_id(),
    ));
    host.started(&cluster, Arc::new(ValueApp { values, feed }));
    Ok((instance, cluster))
}

fn signature_check(keys: Arc<Keyring>) -> SignatureCheck {
    Arc::new(move |value, signature, now_ms| {
        let keys = keys.read();
        if keys.guards_commands_at(now_ms) {
            keys.check_command(value, signature)?;
        }
        Ok(())
    })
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
    use engine::service::JsonValue;
    use serde::{Deserialize, Serialize};
    use streams::task::processor::{Context, Event, Failure, Processor};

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
