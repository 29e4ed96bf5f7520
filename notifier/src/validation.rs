//! Checks the settings, and reads the routes that they name.

use common::process::config::Validate;
use itertools::Itertools as _;
use jiff::tz::TimeZone;
use lettre::message::Mailbox;

use crate::{
    config::{Config, settings::NotifierSettings},
    delivery::templates,
    leader::journal,
    policy::notice::Notice,
    routing::{
        Receiver, RouteTarget,
        routes::{self, Route, Routes},
    },
};

impl Config {
    /// The routes of the file, and a route for `--to`. Logs the [warnings](Self::warnings) about them.
    pub(crate) fn routes(&self) -> anyhow::Result<Routes> {
        let routes = self.read_routes();
        let routes = routes.map_err(|errors| anyhow::anyhow!(errors.join("; ")))?;
        for warning in self.warnings(&routes) {
            tracing::warn!("{warning}");
        }
        Ok(routes)
    }

    fn read_routes(&self) -> Result<Routes, Vec<String>> {
        let mut all = match &self.routes {
            Some(path) => routes::file::read(path)?,
            None => Vec::new(),
        };
        if !self.to.is_empty() {
            all.push(Route::everything("--to", self.to.clone()));
        }
        let (routes, mut errors) = (Routes::new(all), Vec::new());
        for to in routes.contacts() {
            if let Err(why) = templates::check(self, &Notice::test(&to.address, &routes, 0)) {
                errors.push(format!("--routes: the template of the {to}: {why:#}"));
            }
        }
        errors.is_empty().then_some(routes).ok_or(errors)
    }

    /// Warnings about settings and routes that are valid, but probably not intended. They do not stop the notifier.
    pub(crate) fn warnings(&self, routes: &Routes) -> Vec<String> {
        let mut warnings = Vec::new();
        for route in routes.settings() {
            let name = |warning| format!("route {:?}: {warning}", route.name);
            warnings.extend(route.warnings().into_iter().map(name));
        }
        let zones = routes.settings().flat_map(|route| &route.time_zone);
        for zone in zones.chain([&self.time_zone]) {
            if zone != "UTC" && TimeZone::get(zone).is_err() {
                warnings.push(format!(
                    "this system has no time zone {zone:?}, so it is not used"
                ));
            }
        }
        let is_local = |mailbox: &Mailbox| mailbox.email.domain() == "localhost";
        let is_far = |to: &Receiver| matches!(to, Receiver::Mail(to) if !is_local(to));
        warnings.extend(self.smtp.smtp_url.scheme_mismatch());
        let sender = self.sender();
        if is_local(&sender) && routes.contacts().any(|to| is_far(&to.receiver)) {
            let from = &sender.email;
            warnings.push(format!(
                "other machines may drop mails from {from}: set --from"
            ));
        }
        warnings
    }

    /// The errors in all settings. Unlike [`Validate::validate`], this accepts settings without a recipient.
    pub(crate) fn errors(&self) -> Vec<String> {
        let mut errors = self.read_routes().err().unwrap_or_default();
        if self.retry_pause.is_zero() || self.retry_pause > self.retry_pause_max {
            errors.push("--retry-pause: must be above 0 and at most --retry-pause-max".into());
        }
        if self.replication_factor == 0 || self.replication_factor < -1 {
            errors.push("--replication-factor: at least 1, or -1 for the brokers' default".into());
        }
        errors.extend(self.smtp.errors());
        let journal = journal::settings(&self.kafka, &self.journal());
        errors.extend(self.kafka.mistakes(&journal));
        errors
    }
}

impl Validate for Config {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.errors();
        if self.to.is_empty() && self.routes.is_none() {
            errors.insert(0, "there are no recipients: give --to or --routes".into());
        }
        errors
    }
}

impl NotifierSettings {
    /// Like [`Config::routes`], and also logs the [warnings](Self::warnings) that depend on the applications.
    pub(crate) fn routes(&self) -> anyhow::Result<Routes> {
        let routes = self.config.routes()?;
        for warning in self.warnings(&routes) {
            tracing::warn!("{warning}");
        }
        Ok(routes)
    }

    /// Warnings in addition to [`Config::warnings`]. A route may name an unknown application, because several notifiers
    /// can share one routes file.
    pub(crate) fn warnings(&self, routes: &Routes) -> Vec<String> {
        let ids = self
            .configs()
            .into_iter()
            .map(|config| config.application_id)
            .collect_vec();
        let mut warnings = Vec::new();
        for route in routes.settings() {
            let name = &route.name;
            if route.applications.as_ref().is_some_and(Vec::is_empty) {
                warnings.push(format!(
                    "route {name:?}: applications is empty, so nothing matches"
                ));
            }
            for id in route
                .applications
                .iter()
                .flatten()
                .filter(|id| !ids.contains(id))
            {
                warnings.push(format!(
                    "route {name:?}: this notifier has no application {id:?}"
                ));
            }
        }
        for id in ids.iter().filter(|_| !self.outage_after.is_zero()) {
            let mut own = routes.of_target(RouteTarget::Outage(Some(id)));
            if own.next().is_none() {
                warnings.push(format!(
                    "no route reports outages of {id}: add `outages = true` to one"
                ));
            }
        }
        warnings
    }
}

impl Validate for NotifierSettings {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.config.validate();
        let repeated = self
            .applications
            .iter()
            .map(|application| &application.id)
            .duplicates();
        errors.extend(repeated.map(|id| format!("--applications: name {id} only once")));
        errors.extend(self.heartbeat_url().err().map(|error| format!("{error:#}")));
        if self.heartbeat_interval.is_zero() {
            errors.push("--heartbeat-interval: must be above 0".into());
        }
        errors
    }
}

#[cfg(test)]
mod tests;
