//! The command `validate`: reads the files that a service reads at its start, and names the defaults that an operator may have
//! to prepare for. Each function returns the application id.

use std::path::PathBuf;

use anyhow::Result;
use common::{
    avro::registry::Registry, http::access::Access, kafka::topics::TopicNames, process::output,
};
use engine::scenario::Scenario;
use itertools::Itertools as _;
use mappings::Hooks;

use super::{
    config::{Common, Config},
    scenario_settings::joined,
};
use crate::{health::keys::KeyFiles, intake::sources::Sources};

/// `name` is the default application id.
pub(crate) fn of_service(settings: &Common, name: &str) -> Result<String> {
    let access = Access::for_listener(&settings.access, settings.listen)?;
    Registry::new(&settings.registry)?;
    let application_id = settings
        .application
        .application_id
        .as_deref()
        .unwrap_or(name);
    note_access(settings, &access);
    note_storage(settings, application_id);
    Ok(application_id.to_owned())
}

pub(crate) async fn of_scenario<S: Scenario>(config: &Config<S>) -> Result<String> {
    let mappings = config.read_mappings().map_err(joined)?;
    check_names_differ(&config.mappings)?;
    let unreadable = mappings.unreadable::<S::Report>();
    anyhow::ensure!(unreadable.is_empty(), "{}", unreadable.join("; "));
    let keys = KeyFiles {
        access: Access::read(&config.common.access)?,
        path: config.signing_keys.clone(),
        application_id: config.application_id().to_owned(),
    };
    drop(keys.read()?);
    let application_id = of_service(&config.common, S::name())?;
    note_sources(&config.read_sources(&mappings).map_err(joined)?, &mappings);
    note("ids and reports get a hash in place of the query of a URL");
    note("a mute without expires_in ends after a day");
    Ok(application_id)
}

/// Of two mappings with the same name, only the last one is used.
fn check_names_differ(files: &[PathBuf]) -> Result<()> {
    let names = files.iter().unique().filter_map(|file| file.file_stem());
    match names.duplicates().next() {
        Some(name) => anyhow::bail!(
            "mapping: two files are named {}, so the first one is not used: rename it",
            name.display()
        ),
        None => Ok(()),
    }
}

/// Says how each source topic is read, and warns of a mapping that may have been meant for one.
fn note_sources(sources: &Sources, hooks: &Hooks) {
    for source in sources.all() {
        let topic = &source.topic;
        note(&match &source.mapping {
            Some(mapping) => format!("topic {topic} is read with the mapping {}", mapping.name),
            None => format!(
                "topic {topic} has no mapping, so the scenario reads its records as they are"
            ),
        });
    }
    let Some(unmapped) = sources.all().iter().find(|one| one.mapping.is_none()) else {
        return;
    };
    let is_unused = |name: &&str| sources.mappings().all(|used| used.name != *name);
    for name in hooks.own_names().filter(is_unused) {
        output::complain(format!(
            "warning: no source topic uses the mapping {name}, only the hook /v1/hooks/{name}; for a topic, write \
             --source-topic {}={name}",
            unmapped.topic
        ));
    }
}

fn note_access(settings: &Common, access: &Access) {
    if settings.access.access_file.is_none() {
        note("without an access file, requests must name localhost or an IP address as their host");
    }
    if access.instance_token().is_some() {
        note("the instances have a token, so commands count only if they come through the API");
    }
}

fn note_storage(settings: &Common, application_id: &str) {
    if settings.application.replication_factor < 1 {
        note("new topics get three replicas, or as many as there are brokers");
    }
    let reports = TopicNames::of(application_id).reports;
    note(&format!(
        "if Kafka has ACLs, the service needs DescribeConfigs on topic {reports}, and AlterConfigs unless that topic has \
         message.timestamp.type=LogAppendTime"
    ));
    note("stores and exports are private to the user who writes them");
}

fn note(text: &str) {
    output::complain(format!("note: {text}"));
}
