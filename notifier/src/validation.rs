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
    /// The routes of the file, and a route for `--to`.
    pub(crate) fn routes(&self) -> anyhow::Result<Routes> {
        let routes = self.read_routes();
        routes.map_err(|errors| anyhow::anyhow!(errors.join("; ")))
    }

    /// The routes, without the checks that need all of them.
    fn parse_routes(&self) -> Result<Routes, Vec<String>> {
        let mut all = match &self.routes {
            Some(path) => routes::file::read(path)?,
            None => Vec::new(),
        };
        if !self.to.is_empty() {
            all.push(Route::everything("--to", self.to.clone()));
        }
        Ok(Routes::new(all))
    }

    fn read_routes(&self) -> Result<Routes, Vec<String>> {
        let routes = self.parse_routes()?;
        let mut errors = routes.unused_keys();
        for route in routes.settings() {
            let unknown = route.time_zone.as_deref().and_then(unknown_zone);
            errors.extend(unknown.map(|why| format!("route {:?}: time_zone: {why}", route.name)));
        }
        for to in routes.contacts() {
            if let Err(why) = templates::check(self, &Notice::test(&to.address, &routes, 0)) {
                errors.push(format!("--routes: the template of the {to}: {why:#}"));
            }
        }
        errors.is_empty().then_some(routes).ok_or(errors)
    }

    /// The error if mails to other machines would come from `localhost`. The first mail server accepts such a mail, and a
    /// later one drops it, so the notifier would never learn of the loss.
    fn local_sender(&self, routes: &Routes) -> Option<String> {
        let is_local = |mailbox: &Mailbox| mailbox.email.domain() == "localhost";
        let is_far = |to: &Receiver| matches!(to, Receiver::Mail(to) if !is_local(to));
        let sender = self.sender();
        let is_wrong = is_local(&sender) && routes.contacts().any(|to| is_far(&to.receiver));
        is_wrong.then(|| {
            format!(
                "other machines drop emails from {}: set a sender, as in --from alerts@example.com (NOTIFIER_FROM)",
                sender.email
            )
        })
    }

    /// The errors in all settings. Unlike [`Validate::validate`], this accepts settings without a recipient.
    pub(crate) fn errors(&self) -> Vec<String> {
        let mut errors = self.read_routes().err().unwrap_or_default();
        if self.retry_pause.is_zero() || self.retry_pause > self.retry_pause_max {
            errors.push("--retry-pause: must be above 0 and at most --retry-pause-max".into());
        }
        if self.replication_factor == 0 || self.replication_factor < -1 {
            errors.push("--replication-factor: at least 1, or -1 for up to three".into());
        }
        errors.extend(unknown_zone(&self.time_zone).map(|why| format!("--time-zone: {why}")));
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

fn unknown_zone(name: &str) -> Option<String> {
    let is_unknown = name != "UTC" && TimeZone::get(name).is_err();
    is_unknown.then(|| {
        format!("this system has no time zone {name:?}: write one such as Europe/Berlin, or install tzdata")
    })
}

impl NotifierSettings {
    /// The routes for a notifier that runs. Unlike [`Config::routes`], this fails for [routes that would lose
    /// messages](Self::route_errors).
    pub(crate) fn routes(&self) -> anyhow::Result<Routes> {
        let routes = self.config.routes()?;
        let errors = self.route_errors(&routes);
        anyhow::ensure!(errors.is_empty(), errors.join("; "));
        Ok(routes)
    }

    /// Why a notifier with these settings and `routes` would lose messages.
    pub(crate) fn route_errors(&self, routes: &Routes) -> Vec<String> {
        let configs = self.configs().into_iter();
        let ids = configs.map(|config| config.application_id).collect_vec();
        let mut errors = Vec::from_iter(self.config.local_sender(routes));
        for route in routes.settings() {
            let named = route.applications.iter().flatten();
            for id in named.filter(|id| !ids.contains(id)) {
                errors.push(format!(
                    "route {:?}: applications: this notifier has no {id:?}: remove it, or write one of {}",
                    route.name,
                    ids.join(", ")
                ));
            }
        }
        for id in ids.iter().filter(|_| !self.outage_after.is_zero()) {
            let mut own = routes.of_target(RouteTarget::Outage(Some(id)));
            if own.next().is_none() {
                errors.push(format!(
                    "no recipient would be notified if alerting for {id} stopped: in the routes file, add \
                     `outages = true` to the route of your operators"
                ));
            }
        }
        errors
    }

    /// The errors that also keep the commands `test` and `routes` from working.
    pub(crate) fn command_errors(&self) -> Vec<String> {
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

    /// Is the state service watched at `--api-url`, because no other address is set?
    pub(crate) fn watches_api_url(&self) -> bool {
        let config = &self.config;
        self.applications.is_empty() && config.service_url.is_none() && config.api_url.is_some()
    }

    /// Remarks on settings that are valid, but may not do what their author expects.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.config.smtp.smtp_url.scheme_mismatch());
        if self.watches_api_url() {
            notes.push(
                "the notifier watches the state service at --api-url; `notifier test` shows whether that works. If it \
                 does not, set --service-url (NOTIFIER_SERVICE_URL) to the service's own address"
                    .to_owned(),
            );
        }
        if self.config.page_url() != self.config.api_url {
            notes.push("links in messages leave out the login in --api-url".to_owned());
        }
        notes
    }
}

impl Validate for NotifierSettings {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.command_errors();
        if let Err(error) = self.configs()[0].service_address() {
            errors.push(error.to_string());
        }
        if let Ok(routes) = self.config.parse_routes()
            && routes.contacts().next().is_some()
        {
            errors.extend(self.route_errors(&routes));
        }
        errors
    }
}

#[cfg(test)]
mod tests;
