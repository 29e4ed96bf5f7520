//! Finds the reports in the records of source topics, for the copier and for `backtest`. This code does no I/O.
//!
//! A topic with a mapping is read by that. The records of other topics go to [`Scenario::reports_in`](engine::scenario::Scenario::reports_in),
//! and are otherwise reports themselves.

use std::sync::Arc;

use engine::scenario::{ForeignRecord, Scenario};
use mappings::{HookOptions, Hooks, Mapping, TableFiles, fields::Fields};

mod admitted;
mod json_schemas;
mod reader;
mod setting;

pub(crate) use admitted::AdmittedRecord;
pub(crate) use json_schemas::JsonSchemas;
pub(crate) use reader::{COMMAND_PREFIX, SourceReader};
pub(crate) use setting::SourceSetting;

/// [`Scenario::reports_in`], without the scenario's type.
type ReportsIn =
    Arc<dyn Fn(&ForeignRecord<'_>) -> Result<Option<Vec<Fields<'static>>>, String> + Send + Sync>;

/// A source topic, and how its records are read.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) topic: String,
    pub(crate) mapping: Option<Arc<Mapping>>,
    /// Takes the place of a hook's URL.
    options: HookOptions,
}

impl Source {
    /// The topic's name is the agent, unless the mapping names one.
    fn new(topic: &str, mapping: Option<Arc<Mapping>>) -> Self {
        let names_agent = mapping.as_ref().is_some_and(|one| one.names_agent());
        Self {
            topic: topic.to_owned(),
            mapping,
            options: HookOptions {
                agent: (!names_agent).then(|| topic.to_owned()),
                is_of_topic: true,
                ..HookOptions::default()
            },
        }
    }

    /// Equal on the instances that read the topic in the same way, as in `ids.eve=suricata@0123456789abcdef`.
    pub(crate) fn identity(&self) -> String {
        match &self.mapping {
            Some(mapping) => format!("{}={}@{}", self.topic, mapping.name, mapping.fingerprint),
            None => self.topic.clone(),
        }
    }
}

/// The source topics of an application, sorted by name. Other code names a topic by its index.
pub(crate) struct Sources {
    all: Vec<Source>,
    hooks: Hooks,
    /// The name of the scenario or the service.
    application: &'static str,
    reports_in: Option<ReportsIn>,
}

impl Sources {
    /// Reads the mappings that `settings` name. A topic without one gets the mapping of `--mapping` that has its name.
    ///
    /// # Errors
    /// One sentence for each mistake.
    pub(crate) fn open(
        settings: &[SourceSetting],
        hooks: &Hooks,
        application: &'static str,
    ) -> Result<Self, Vec<String>> {
        let mut all: Vec<Source> = Vec::new();
        let mut errors = Vec::new();
        for setting in settings {
            let topic = &setting.topic;
            let own = hooks.own_names().find(|name| name == topic);
            let name = setting.mapping.as_deref().or(own);
            match name.map(|name| hooks.open(name)).transpose() {
                Ok(_) if all.iter().any(|known| known.topic == *topic) => errors.push(format!(
                    "source-topic: {topic} is named twice; a topic has one mapping"
                )),
                Ok(mapping) => all.push(Source::new(topic, mapping)),
                Err(why) => errors.push(format!("source-topic: {topic}: {why}")),
            }
        }
        all.sort_by(|one, other| one.topic.cmp(&other.topic));
        let sources = Self {
            all,
            hooks: hooks.without_memory(),
            application,
            reports_in: None,
        };
        errors.is_empty().then_some(sources).ok_or(errors)
    }

    /// Lets `scenario` read the topics that have no mapping.
    pub(crate) fn with_scenario<S: Scenario>(mut self, scenario: Arc<S>) -> Self {
        self.reports_in = Some(Arc::new(move |record| {
            let reports = scenario.reports_in(record)?;
            let fields = reports.map(|all| all.iter().map(fields_of).collect());
            fields.transpose()
        }));
        self
    }

    pub(crate) fn all(&self) -> &[Source] {
        &self.all
    }

    pub(crate) fn topics(&self) -> Vec<String> {
        self.all.iter().map(|one| one.topic.clone()).collect()
    }

    pub(crate) fn tables(&self) -> TableFiles {
        self.hooks.tables()
    }

    pub(crate) fn mappings(&self) -> impl Iterator<Item = &Mapping> {
        self.all.iter().filter_map(|one| one.mapping.as_deref())
    }
}

fn fields_of(report: &impl serde::Serialize) -> Result<Fields<'static>, String> {
    match serde_json::to_value(report) {
        Ok(serde_json::Value::Object(fields)) => Ok(fields.into()),
        Ok(_) => Err("the scenario's report is not a record".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
