//! Registers the schemas of the service, and creates the encoders and decoders that use them.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context as _;
use common::{
    avro::{
        Encoder, Schema,
        registry::{self, Registry},
    },
    kafka::topics::TopicNames,
    schema::{self, CheckCodec},
};
use futures_util::future::join_all;

/// Longest time between two attempts to register the schema of reports with checks.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Creates the client of the schema registry. This is done on another thread, because loading the system's certificates
/// takes 0.1 s. The topics are checked at the same time.
///
/// # Errors
/// The settings are invalid.
pub(crate) async fn client(args: &registry::RegistryArgs) -> anyhow::Result<Registry> {
    let args = args.clone();
    let registry = tokio::task::spawn_blocking(move || Registry::new(&args));
    registry.await.context("client of the schema registry")?
}

pub(crate) struct RegisteredSchemas {
    pub(crate) registry: Registry,
    pub(crate) states: Encoder<schema::ObjectState>,
    pub(crate) incident_events: Encoder<schema::IncidentEvent>,
    pub(crate) mutes: Encoder<schema::MutesInForce>,
    pub(crate) dead_letters: Encoder<schema::DeadLetter>,
    /// The registered form of each schema in [`schema::COMMAND_SCHEMAS`].
    pub(crate) commands: Vec<Arc<Schema>>,
    pub(crate) reports: Arc<Schema>,
    /// The schema of reports with checks, once it is registered.
    pub(crate) checks_schema: Arc<OnceLock<Arc<Schema>>>,
    /// The same for events with a window.
    pub(crate) window_schema: Arc<OnceLock<Arc<Schema>>>,
}

impl RegisteredSchemas {
    /// Registers all schemas of the service. Retries until the registry answers.
    ///
    /// # Errors
    /// The scenario's schema is invalid.
    pub(crate) async fn register(
        names: &TopicNames,
        registry: Registry,
        report_schema: &'static str,
    ) -> anyhow::Result<Self> {
        let checks = CheckCodec::new(report_schema)?;
        let register = |schema: &&'static str| registry.register_patiently(&names.reports, schema);
        let commands = join_all(schema::COMMAND_SCHEMAS.iter().map(register));
        let (reports, states, incident_events, mutes, dead_letters, commands) = tokio::join!(
            registry.register_patiently(&names.reports, report_schema),
            registry.encoder(&names.states, schema::STATE),
            registry.encoder(&names.incidents, schema::INCIDENT_EVENT),
            registry.encoder(&names.incidents, schema::MUTES_IN_FORCE),
            registry.encoder(&names.dead_letters, schema::DEAD_LETTER),
            commands,
        );
        for field in checks.shadowed() {
            tracing::warn!(
                field,
                "the scenario's reports have their own field with this name, so it says nothing about checks"
            );
        }
        let register =
            |schema, loss| register_checks(&registry, (schema, loss), names, RETRY_INTERVAL);
        let loss = "reports by HTTP with check_id, began_at_ms or valid_until_ms get status 503";
        let checks_schema = register(checks.schema(), loss).await;
        let window_schema = register(checks.window_schema(), "late events do not count").await;
        add_default_subjects(&registry, names, schema::STATE);
        tracing::debug!("the schemas are registered");
        Ok(Self {
            registry,
            states,
            incident_events,
            mutes,
            dead_letters,
            commands,
            reports,
            checks_schema,
            window_schema,
        })
    }
}

/// Registers the schemas of states and dead letters under `<topic>-value` too, where tools such as ksqlDB look for them.
/// This runs in the background, and a failure is only logged, because the service does not need these subjects.
pub(super) fn add_default_subjects(registry: &Registry, names: &TopicNames, states: &'static str) {
    let subjects = [
        (format!("{}-value", names.states), states),
        (format!("{}-value", names.dead_letters), schema::DEAD_LETTER),
    ];
    let registry = registry.clone();
    tokio::spawn(async move {
        for (subject, schema) in subjects {
            if let Err(error) = registry.register_as(subject, schema).await {
                tracing::info!(%error, "tools that look for the subject <topic>-value will not find this schema");
            }
        }
    });
}

/// Registers a schema of reports with checks. If that fails, the service starts anyway and goes on trying, because a
/// read-only registry may lack this schema. `loss` says what happens until then.
async fn register_checks(
    registry: &Registry,
    (schema, loss): (&str, &str),
    names: &TopicNames,
    retry_interval: Duration,
) -> Arc<OnceLock<Arc<Schema>>> {
    let (registry, schema) = (registry.clone(), schema.to_owned());
    let topic = CheckCodec::subject_topic(&names.reports);
    let error = match registry.register(&topic, &schema).await {
        Ok(schema) => return Arc::new(schema.into()),
        Err(error) => error,
    };
    tracing::warn!(
        %error,
        schema,
        "{loss} until this schema is registered, retrying"
    );
    let slot = Arc::new(OnceLock::new());
    let wanted = Arc::downgrade(&slot);
    tokio::spawn(async move {
        let mut pause = retry_interval / 128;
        while wanted.upgrade().is_some_and(|slot| slot.get().is_none()) {
            tokio::time::sleep(pause).await;
            pause = retry_interval.min(pause * 2);
            let registered = registry.register(&topic, &schema).await;
            if let (Ok(schema), Some(slot)) = (registered, wanted.upgrade()) {
                tracing::info!("the schema of reports with checks is registered");
                slot.get_or_init(|| schema);
            }
        }
    });
    slot
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use axum::{Json, Router, http::StatusCode};
    use clap::Parser as _;
    use engine::scenario::Scenario as _;
    use serde_json::json;
    use site_attack::SiteAttackScenario;

    use super::*;
    use crate::server::config::Config;

    #[tokio::test]
    async fn the_schema_of_checks_is_registered_once_the_registry_accepts_it() {
        static IS_WRITABLE: AtomicBool = AtomicBool::new(false);
        let answer = async || {
            if IS_WRITABLE.load(Ordering::Relaxed) {
                return (StatusCode::OK, Json(json!({"id": 7})));
            }
            let error = json!({"error_code": 42205, "message": "read-only mode"});
            (StatusCode::UNPROCESSABLE_ENTITY, Json(error))
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
        let config = Config::<SiteAttackScenario>::parse_from([
            "test",
            "--bootstrap-servers=unused",
            "--schema-registry-url",
            &url,
        ]);
        let registry = Registry::new(&config.common.registry).unwrap();
        let codec = CheckCodec::new(SiteAttackScenario::report_schema()).unwrap();

        let slot = register_checks(
            &registry,
            (codec.schema(), "checks are refused"),
            &TopicNames::of("a"),
            Duration::from_millis(1),
        )
        .await;
        assert!(slot.get().is_none());
        IS_WRITABLE.store(true, Ordering::Relaxed);
        let registered = async {
            while slot.get().is_none() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), registered)
            .await
            .unwrap();
        assert_eq!(slot.get().unwrap().id, 7);
    }
}
