//! Turns the settings of a scenario into values without its type, so that the code which runs it is compiled only once.

use std::{path::PathBuf, sync::Arc};

use common::avro::Encoder;
use engine::scenario::Scenario;
use mappings::Hooks;
use streams::{task::rules_id::RulesId, worker::ProcessorFactory};
use voting::{
    agents::{activity::AgentActivity, late::LateReports, signatures::Keyring},
    processor::{Codecs, ScenarioProcessor},
};

use super::{
    config::{Common, Config},
    launcher::Launcher,
    schemas::RegisteredSchemas,
    stored_rules::StoredRules,
};
use crate::{
    api::scenarios::InstalledScenarios,
    health::{AgentsNeeded, list::AgentRules},
    intake::{doubts::TimeRules, sources::Sources},
    objects::{
        encoder::ReportEncoder,
        incidents::{
            rule_set::RuleSet,
            rules::{RuleFlags, as_ms},
        },
        scenario::{AnyScenario, TypedScenario},
    },
};

pub(crate) struct ScenarioSettings {
    pub(crate) name: &'static str,
    pub(crate) common: Common,
    pub(super) address_header: Option<axum::http::HeaderName>,
    /// The number of instances of all scenarios on this machine, as far as it is known.
    pub(super) processes: usize,
    pub(super) signing_keys: Option<PathBuf>,
    pub(super) sources: Sources,
    pub(crate) report_schema: &'static str,
    pub(super) stored_rules: StoredRules,
    /// `None` if a program has built its `Config` itself.
    pub(super) written_rules: Option<RuleSet>,
    pub(super) rules_id: RulesId,
    /// Are idle objects removed?
    pub(super) forgets: bool,
    pub(crate) api: ApiSettings,
    pub(crate) factory: Box<dyn ScenarioFactory>,
}

/// What only the API needs.
pub(crate) struct ApiSettings {
    pub(super) hooks: Hooks,
    pub(super) agent_rules: AgentRules,
    pub(super) time_rules: TimeRules,
    /// See [`Admission`](crate::intake::admission::Admission).
    pub(super) max_ahead_ms: Option<i64>,
    pub(super) notifier_urls: Vec<String>,
    pub(super) scenarios: InstalledScenarios,
}

impl ScenarioSettings {
    /// `flags` are the rules in `config` as texts, if they are known.
    ///
    /// # Errors
    /// A mapping has a mistake.
    pub(crate) fn of<S: Scenario>(
        config: &Config<S>,
        flags: Option<Vec<String>>,
    ) -> anyhow::Result<Self> {
        let scenario = Arc::new(S::new(config.rules.scenario.clone()));
        let agents_needed = AgentsNeeded::by_rules_of(Arc::clone(&scenario), &config.rules.shared);
        let file = scenario.rule_file().map(str::to_owned);
        let written_rules = flags.map(|flags| RuleSet { flags, file });
        let api = ApiSettings::of(config, &*scenario, agents_needed)?;
        let sources = config.read_sources(&api.hooks).map_err(joined)?;
        Ok(Self {
            name: S::name(),
            common: config.common.clone(),
            address_header: config.address_header.clone(),
            processes: config.installed_scenarios.len().max(1)
                * usize::from(config.installed_instances),
            signing_keys: config.signing_keys.clone(),
            sources: sources.with_scenario(Arc::clone(&scenario)),
            report_schema: S::report_schema(),
            stored_rules: StoredRules::of::<S>(),
            rules_id: config.rules.id(written_rules.as_ref()),
            written_rules,
            forgets: config.rules.forget_after.is_some() || scenario.forget_after_ms().is_some(),
            api,
            factory: Box::new(TypedFactory::new(config, scenario)),
        })
    }
}

impl ApiSettings {
    fn of<S: Scenario>(
        config: &Config<S>,
        scenario: &S,
        agents_needed: AgentsNeeded,
    ) -> anyhow::Result<Self> {
        let time_rules = TimeRules {
            max_skew_ms: as_ms(config.max_skew),
            freshness_ms: scenario.freshness_ms(),
            is_freshness_a_limit: scenario.is_freshness_a_limit()
                || config.rules.shared.has_freshness(),
            max_validity_ms: as_ms(config.rules.max_validity),
        };
        // An object must remember a signed report until the time at which it is dated.
        let max_signed_ahead_ms = time_rules.max_validity_ms.max(time_rules.max_skew_ms);
        Ok(Self {
            hooks: read_hooks(config)?,
            agent_rules: AgentRules {
                agents_needed: Some(agents_needed),
                ..config.agent_rules()
            },
            time_rules,
            max_ahead_ms: config.signing_keys.is_some().then_some(max_signed_ahead_ms),
            notifier_urls: config.notifier_urls.clone(),
            scenarios: InstalledScenarios::new(
                &config.installed_scenarios,
                config.application_id(),
                &config.page_links,
            ),
        })
    }
}

fn read_hooks<S: Scenario>(config: &Config<S>) -> anyhow::Result<Hooks> {
    let hooks = config
        .read_mappings()
        .and_then(|all| all.with_sites(&config.sites))
        .map(|all| all.with_ignored_rules(&config.ignored_rules))
        .map(|all| all.with_proxies(&config.trusted_proxies))
        .map_err(joined)?;
    // Only `validate` refuses these, because a service that has run with such a mapping must still start.
    for mistake in hooks.unreadable::<S::Report>() {
        tracing::warn!("{mistake}");
    }
    Ok(hooks)
}

pub(super) fn joined(errors: Vec<String>) -> anyhow::Error {
    anyhow::anyhow!(errors.join("; "))
}

/// What the processors share with the API.
#[derive(Clone)]
pub(crate) struct SharedParts {
    pub(crate) late: Arc<LateReports>,
    pub(crate) activity: Arc<AgentActivity>,
    pub(crate) keys: Arc<Keyring>,
}

/// Makes what needs both the type of the scenario and its registered schemas. Fails if its schema of reports is invalid.
pub(crate) trait ScenarioFactory: Send + Sync {
    fn for_api(&self, schemas: &RegisteredSchemas) -> anyhow::Result<Arc<dyn AnyScenario>>;

    fn launcher(
        &self,
        schemas: &RegisteredSchemas,
        shared: SharedParts,
        rules_id: RulesId,
    ) -> anyhow::Result<Launcher>;
}

pub(crate) struct TypedFactory<S: Scenario> {
    scenario: Arc<S>,
    rules: Arc<RuleFlags<S>>,
    max_skew_ms: i64,
    checks_signatures: bool,
    trusted_proxies: Vec<ipnet::IpNet>,
}

impl<S: Scenario> TypedFactory<S> {
    pub(crate) fn new(config: &Config<S>, scenario: Arc<S>) -> Self {
        Self {
            scenario,
            rules: Arc::new(config.rules.clone()),
            max_skew_ms: as_ms(config.max_skew),
            trusted_proxies: config.trusted_proxies.clone(),
            checks_signatures: config.signing_keys.is_some(),
        }
    }

    /// Creates the processor of each partition.
    pub(crate) fn processors(
        &self,
        schemas: &RegisteredSchemas,
        shared: SharedParts,
    ) -> anyhow::Result<ProcessorFactory<ScenarioProcessor<S>>> {
        let scenario = Arc::clone(&self.scenario);
        let codecs = codecs(schemas)?;
        let rules = Arc::clone(&self.rules);
        let max_skew_ms = self.max_skew_ms;
        let keys = self.checks_signatures.then(|| Arc::clone(&shared.keys));
        Ok(Arc::new(move |_| {
            let processor =
                ScenarioProcessor::new(Arc::clone(&scenario), Arc::clone(&codecs), max_skew_ms);
            rules
                .apply_to(processor)
                .with_late_reports(Arc::clone(&shared.late))
                .with_activity(Arc::clone(&shared.activity))
                .with_signatures(keys.clone())
                .with_signed_commands(Arc::clone(&shared.keys))
        }))
    }
}

impl<S: Scenario> ScenarioFactory for TypedFactory<S> {
    fn for_api(&self, schemas: &RegisteredSchemas) -> anyhow::Result<Arc<dyn AnyScenario>> {
        Ok(Arc::new(TypedScenario(
            ReportEncoder {
                scenario: Arc::clone(&self.scenario),
                codecs: codecs(schemas)?,
                reports: Encoder::new(Arc::clone(&schemas.reports)),
            },
            self.trusted_proxies.clone(),
        )))
    }

    fn launcher(
        &self,
        schemas: &RegisteredSchemas,
        shared: SharedParts,
        rules_id: RulesId,
    ) -> anyhow::Result<Launcher> {
        let create = self.processors(schemas, shared)?;
        Ok(Launcher::new(Arc::new(move |partition| {
            create(partition).with_rules(rules_id)
        })))
    }
}

fn codecs<S: Scenario>(schemas: &RegisteredSchemas) -> anyhow::Result<Arc<Codecs<S>>> {
    let codecs = Codecs::new(schemas.states.clone())?
        .with_registry(schemas.registry.clone())
        .with_archive(schemas.incident_events.clone())
        .with_mute_archive(schemas.mutes.clone());
    Ok(Arc::new(codecs))
}
