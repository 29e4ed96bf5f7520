//! Runs a scenario: connects the engine with the API.

use std::sync::{Arc, OnceLock};

use common::{
    avro::registry::Registry,
    kafka::{record::ValueDecoder, topics::TopicNames},
    process::{shutdown::Shutdown, time::now_ms},
    schema::RulesInForce,
};
use engine::scenario::Scenario;
use futures_util::future::LocalBoxFuture;
use streams::instance::{Instance, identity::Identity};
use tokio::task::JoinSet;
use voting::agents::activity::AgentActivity;

use super::{
    config::{Common, Config},
    host::Host,
    object_gauges,
    scenario_settings::{ApiSettings, ScenarioSettings, SharedParts},
    schemas::RegisteredSchemas,
    source_topic::FoundSources,
    topics::TopicLayout,
};
use crate::{
    api::{context::ScenarioApp, routes},
    cluster::Cluster,
    health::{AgentService, checkpoint, monitor, senders::SenderLog},
    intake::copier::ForScenario,
    intake::{admission::Admission, requests::RequestIntake},
    objects::{
        ObjectService,
        incidents::{IncidentService, archive::IncidentArchive, repair, rule_set::RuleSet, rules},
        legacy,
        scenario::AnyScenario,
        watch::feed::{OutputDecoder, TransitionFeed},
        writer::ReportsWriter,
    },
};
use streams::task::intake::RecordLimits;

/// Runs a state service until `shutdown`. Then commits, and hands the partitions over to other instances.
///
/// # Errors
/// The service cannot start or continue, for example because its address is in use, or a topic has wrong settings. If
/// the brokers or the registry do not answer, the service waits instead of failing.
pub async fn run<S: Scenario>(config: Config<S>, shutdown: Shutdown) -> anyhow::Result<()> {
    run_with(config, None, shutdown).await
}

/// `flags` are the rules in `settings` as texts, if they are known.
pub(crate) async fn run_with<S: Scenario>(
    settings: Config<S>,
    flags: Option<Vec<String>>,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    serve(ScenarioSettings::of(&settings, flags)?, shutdown).await
}

/// The future is boxed, because otherwise each program that polls it would compile it again.
fn serve(
    settings: ScenarioSettings,
    shutdown: Shutdown,
) -> LocalBoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let host = Host::open(
            settings.common.clone(),
            settings.name,
            routes::of_scenario(settings.report_schema),
            settings.address_header.clone(),
            settings.processes,
            settings.signing_keys.clone(),
            &shutdown,
        )
        .await?;
        let forgets = settings.forgets;
        let scenario = OnceLock::new();
        // Dropping the set ends its tasks.
        let mut tasks = JoinSet::new();
        // Without optimisation, each caller would have a copy of this large future on its stack.
        let starting = Box::pin(prepare(settings, &host, &mut tasks, &scenario));
        let count = |query| {
            let scenario = scenario.get().expect("the instance has started");
            object_gauges::update(query, Arc::clone(scenario), forgets)
        };
        let result = host.run(starting, count).await;
        host.close().await;
        result
    })
}

/// Waits for Kafka and the schema registry, starts the engine, and sets `scenario`.
async fn prepare(
    settings: ScenarioSettings,
    host: &Host<ScenarioApp>,
    tasks: &mut JoinSet<()>,
    scenario: &OnceLock<Arc<dyn AnyScenario>>,
) -> anyhow::Result<(Instance, Arc<Cluster>)> {
    let identity = host.claim()?;
    let topics = host.topics(settings.name, Some(settings.stored_rules), &identity);
    let (registry, layout) = tokio::try_join!(host.registry(), topics)?;
    host.pin_schemas(&registry, &layout).await;
    let report_schema = settings.report_schema;
    let schemas = RegisteredSchemas::register(&host.names, registry.clone(), report_schema).await?;
    match (&layout.archive, settings.written_rules) {
        (Err(why), _) => tracing::warn!("{why}"),
        (Ok(()), Some(rules)) => archive_rules(rules, &identity, &registry, host, tasks),
        (Ok(()), None) => {}
    }
    let source = FoundSources::wait_for(settings.sources, host, &registry).await?;

    let expected_agents = settings.api.agent_rules.max_absence_ms.keys().cloned();
    let shared = SharedParts {
        late: Arc::default(),
        activity: Arc::new(AgentActivity::new(expected_agents.collect())),
        keys: Arc::clone(&host.keys),
    };
    let rules_id = settings.rules_id;
    let for_api = settings.factory.for_api(&schemas)?;
    let launcher = settings
        .factory
        .launcher(&schemas, shared.clone(), rules_id)?
        .awaiting_copies(source.is_some());
    let dead_letters = schemas.dead_letters.clone();
    let started = host.start(identity, &layout, &registry, dead_letters.clone(), launcher);
    let (instance, cluster) = started.await?;
    if rules_id.is_known() {
        cluster.peers.set_rules(rules_id);
    }

    let partitions = layout.partitions;
    let parts = AppParts {
        common: &host.settings,
        application_id: &host.application_id,
        api: settings.api,
        scenario: Arc::clone(scenario.get_or_init(|| for_api)),
        schemas,
        shared,
    };
    let app = parts.into_app(Arc::clone(&cluster), layout, Arc::clone(&host.senders))?;
    cluster.tables.start(app.intake.hooks.tables());
    start_duties(&app, host, tasks);
    if let Some(source) = source {
        let meaning = ForScenario::factory(
            app.intake.admission.clone(),
            &host.senders,
            &source.sources,
            partitions,
        );
        let cluster = Arc::clone(&cluster);
        let copier = source.into_copier(host, registry, cluster, meaning, dead_letters);
        tasks.spawn(async move { match copier.run().await {} });
    }
    host.started(&cluster, Arc::new(app));
    Ok((instance, cluster))
}

/// Adds the task that writes the rules to the incidents topic, and keeps them there.
fn archive_rules(
    rules: RuleSet,
    identity: &Identity,
    registry: &Registry,
    host: &Host<ScenarioApp>,
    tasks: &mut JoinSet<()>,
) {
    let started = RulesInForce {
        instance: identity.instance_id.clone(),
        started_ms: now_ms(),
        flags: rules.flags,
    };
    tasks.spawn(rules::publish(
        host.settings.kafka.clone(),
        registry.clone(),
        host.names.incidents.clone(),
        started,
        rules.file,
    ));
}

/// Adds the tasks that look after agents, objects and incidents.
fn start_duties(app: &ScenarioApp, host: &Host<ScenarioApp>, tasks: &mut JoinSet<()>) {
    tasks.spawn(legacy::move_urls(Arc::clone(&app.objects)));
    tasks.spawn(monitor::run(Arc::clone(&app.agents)));
    tasks.spawn(checkpoint::run(
        Arc::clone(&app.agents),
        host.settings.kafka.clone(),
        host.application_id.clone(),
    ));
    tasks.spawn(Arc::clone(&app.agents.topic_faults).watch(
        host.settings.kafka.clone(),
        host.application_id.clone(),
        host.settings.application.replication_factor,
    ));
    tasks.spawn(repair::run(
        Arc::clone(&app.incidents),
        host.settings.kafka.clone(),
        host.application_id.clone(),
    ));
}

/// What the API of a scenario is made from.
pub(crate) struct AppParts<'s> {
    pub(crate) common: &'s Common,
    pub(crate) application_id: &'s str,
    pub(crate) api: ApiSettings,
    pub(crate) scenario: Arc<dyn AnyScenario>,
    pub(crate) schemas: RegisteredSchemas,
    pub(crate) shared: SharedParts,
}

impl AppParts<'_> {
    /// Creates what the request handlers use.
    pub(crate) fn into_app(
        self,
        cluster: Arc<Cluster>,
        layout: TopicLayout,
        senders: Arc<SenderLog>,
    ) -> anyhow::Result<ScenarioApp> {
        let Common {
            kafka, application, ..
        } = self.common;
        let schemas = self.schemas;
        let names = TopicNames::of(self.application_id);
        let archive = match layout.archive {
            Ok(()) => Ok(IncidentArchive::new(
                kafka.consumer("incidents", self.application_id),
                names.incidents,
                &schemas.registry,
            )?),
            Err(why) => Err(why),
        };
        let states = ValueDecoder::with_fallback(common::schema::STATE, schemas.registry.clone())?;
        let feed = TransitionFeed::new(
            kafka.consumer("watch", self.application_id),
            names.states,
            OutputDecoder::States(states.into()),
            cluster.query.states_id(),
        );
        let objects = Arc::new(ObjectService {
            cluster,
            writer: ReportsWriter::new(
                kafka,
                names.reports,
                layout.partitions,
                schemas.commands,
                application.max_record_bytes,
                self.shared.keys,
            ),
            scenario: self.scenario,
            registry: schemas.registry,
            late: self.shared.late,
            max_object_id_bytes: application.max_object_id_bytes,
            last_lists: tokio::sync::Mutex::default(),
        });
        let intake = RequestIntake {
            objects: Arc::clone(&objects),
            admission: Admission {
                scenario: Arc::clone(&objects.scenario),
                checks_schema: schemas.checks_schema,
                window_schema: schemas.window_schema,
                limits: RecordLimits {
                    object_id_bytes: application.max_object_id_bytes,
                    record_bytes: application.max_record_bytes,
                },
                max_ahead_ms: self.api.max_ahead_ms,
            },
            hooks: self.api.hooks,
            time_rules: self.api.time_rules,
        };
        let agents = AgentService::new(
            Arc::clone(&objects),
            self.shared.activity,
            senders,
            self.api.agent_rules,
            application.state_dir.clone(),
        );
        Ok(ScenarioApp {
            intake: Arc::new(intake),
            agents: Arc::new(agents),
            objects: Arc::clone(&objects),
            incidents: Arc::new(IncidentService { objects, archive }),
            feed: Arc::new(feed),
            notifier_urls: self.api.notifier_urls,
            scenarios: self.api.scenarios,
        })
    }
}
