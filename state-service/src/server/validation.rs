//! Reads the files that a service reads at its start, for the command `validate`. Each function returns the application id.

use anyhow::Result;
use common::{avro::registry::Registry, http::access::Access};
use engine::scenario::general::Scenario;

use crate::{
    agents::keys::KeyFiles,
    config::{Common, ProgramSettings},
};

/// `name` is the default application id.
pub(crate) fn of_service(settings: &Common, name: &str) -> Result<String> {
    Access::for_listener(&settings.access, settings.listen)?;
    Registry::new(&settings.registry)?;
    Ok(settings
        .application
        .application_id
        .as_deref()
        .unwrap_or(name)
        .to_owned())
}

pub(crate) async fn of_scenario<S: Scenario>(settings: &ProgramSettings<S>) -> Result<String> {
    let config = &settings.config;
    let mappings = config
        .read_mappings()
        .map_err(|errors| anyhow::anyhow!(errors.join("; ")))?;
    let unreadable = mappings.unreadable::<S::Report>();
    anyhow::ensure!(unreadable.is_empty(), "{}", unreadable.join("; "));
    let keys = KeyFiles {
        access: Access::read(&config.access)?,
        path: config.signing_keys.clone(),
        application_id: config.application_id().to_owned(),
    };
    drop(keys.read()?);
    of_service(&config.common(), S::name())
}
