//! Checks the settings, and reads the routes that they name.

use common::process::config::Validate;
use jiff::tz::TimeZone;
use lettre::message::Mailbox;

use crate::{
    config::Config,
    delivery::templates,
    leader::journal,
    policy::notice::Notice,
    routing::{
        Receiver,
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
        if is_local(&self.from) && routes.contacts().any(|to| is_far(&to.receiver)) {
            let from = &self.from.email;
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

#[cfg(test)]
mod tests;
