//! Finds routes that select by a field that the states do not have. Such a route matches nothing, so its recipients would
//! silently miss their alarms.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result};
use common::http::access::Access;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{
    config::Config,
    leader::service::ServiceClient,
    routing::routes::{Route, Routes, RoutesWatch},
};

const SERVICE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time until a state service that has not responded is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// What the state services have said about their fields, by application; see [`ServiceClient::field_names`].
pub(crate) struct KnownFields(BTreeMap<String, Result<Option<Vec<String>>>>);

impl KnownFields {
    /// Asks the services of the applications that have a route with `fields`.
    pub(crate) async fn ask(configs: &[Config], access: &Access, routes: &Routes) -> Self {
        let is_needed = |config: &&Config| {
            let own = routes.of_applications(&[&config.application_id]);
            own.select_by_fields()
        };
        let answers = configs.iter().filter(is_needed).map(|config| async {
            let asked = timeout(SERVICE_TIMEOUT, field_names(config, access)).await;
            let names = asked.context("no answer").flatten();
            (config.application_id.clone(), names)
        });
        Self(join_all(answers).await.into_iter().collect())
    }

    /// A sentence for each application whose service could not be asked.
    pub(crate) fn failures(&self) -> Vec<String> {
        let failures = self.0.iter().filter_map(|(id, answer)| {
            let why = answer.as_ref().err()?.root_cause();
            Some(format!(
                "the fields in the routes are not checked, because the state service of {id} cannot be asked: {why}"
            ))
        });
        failures.collect()
    }

    /// A sentence for each field of a route that none of the route's applications is known to have.
    pub(crate) fn mistakes(&self, routes: &Routes) -> Vec<String> {
        let mut mistakes = Vec::new();
        for route in routes.iter() {
            let names = route.field_names();
            mistakes.extend(names.filter_map(|name| self.mistake(route, name)));
        }
        mistakes
    }

    fn mistake(&self, route: &Route, field: &str) -> Option<String> {
        let mut lacking = Vec::new();
        let mut advice = "";
        for (id, answer) in self.0.iter().filter(|(id, _)| route.has_application(id)) {
            match answer {
                Err(_) => return None,
                Ok(Some(names)) if names.iter().any(|name| name == field) => return None,
                Ok(Some(names)) if names.is_empty() => lacking.push(format!("{id} has no fields")),
                Ok(Some(names)) => lacking.push(format!("{id} has only {}", names.join(", "))),
                Ok(None) => advice = "; if another application has it, name that in `applications`",
            }
        }
        let (route, existing) = (&route.settings.name, lacking.join("; "));
        (!lacking.is_empty()).then(|| {
            format!("route {route:?} selects by the unknown field {field:?}: {existing}{advice}")
        })
    }
}

async fn field_names(config: &Config, access: &Access) -> Result<Option<Vec<String>>> {
    let client = ServiceClient::new(config, access)?;
    client.check_application().await?;
    client.field_names().await
}

/// Logs the mistakes as soon as the services respond, and again after each reload of the routes.
pub(crate) async fn warn_of_mistakes(configs: Vec<Config>, access: Access, mut watch: RoutesWatch) {
    let mut logged = Vec::new();
    loop {
        let routes = watch.borrow_and_update().clone();
        let known = KnownFields::ask(&configs, &access, &routes).await;
        for mistake in known.mistakes(&routes) {
            if !logged.contains(&mistake) {
                tracing::warn!("{mistake}");
                logged.push(mistake);
            }
        }
        let pause = match known.failures().is_empty() {
            true => Duration::MAX,
            false => RETRY_PAUSE,
        };
        match timeout(pause, watch.changed()).await {
            Ok(Ok(())) => logged.clear(),
            Ok(Err(_)) => return,
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests;
