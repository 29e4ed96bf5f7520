//! The settings of the whole process: its applications, and its watchdog.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};
use clap::Parser;
use common::{
    kafka::topics::check_application_id,
    process::{
        config::secret::{self, Secret},
        time::parse_duration,
    },
};
use url::Url;

use super::{Config, api_url};

/// The default of `--outage-after`.
pub(crate) const OUTAGE_AFTER: Duration = Duration::from_mins(1);

// A doc comment would replace the description of `Config` in `--help`.
#[derive(Debug, Clone, Parser)]
#[command(name = "notifier")]
pub(crate) struct NotifierSettings {
    #[command(flatten)]
    pub config: Config,
    /// Applications to watch, each with the address of its state service; replaces --application-id and
    /// --service-url. Links for the first one point to --api-url, and those for the others to /scenarios/ID below it
    #[arg(
        long,
        env = "NOTIFIER_APPLICATIONS",
        value_name = "ID=URL",
        value_delimiter = ',',
        value_parser = application,
        // A URL can have a password.
        hide_env_values = true,
        help_heading = "Several applications"
    )]
    pub applications: Vec<ApplicationAddress>,
    /// Send a message when alarms have been unable to get through for this long; 0s disables outage messages and warnings about
    /// lost reports
    #[arg(long, env = "NOTIFIER_OUTAGE_AFTER", value_name = "DURATION", default_value = "1m", value_parser = parse_duration, help_heading = "Watchdog")]
    pub outage_after: Duration,
    /// URL that gets a GET request while alarms can be detected and delivered, for a dead man's switch
    #[arg(
        long,
        env = "NOTIFIER_HEARTBEAT_URL",
        value_name = "URL",
        hide_env_values = true,
        help_heading = "Watchdog"
    )]
    heartbeat_url: Option<Secret>,
    /// File with the heartbeat URL
    #[arg(
        long,
        env = "NOTIFIER_HEARTBEAT_URL_FILE",
        value_name = "FILE",
        help_heading = "Watchdog"
    )]
    heartbeat_url_file: Option<PathBuf>,
    /// Time between two requests to the heartbeat URL
    #[arg(long, env = "NOTIFIER_HEARTBEAT_INTERVAL", value_name = "DURATION", default_value = "30s", value_parser = parse_duration, help_heading = "Watchdog")]
    pub heartbeat_interval: Duration,
}

/// An entry of `--applications`.
#[derive(Debug, Clone)]
pub(crate) struct ApplicationAddress {
    pub id: String,
    service_url: String,
}

fn application(text: &str) -> Result<ApplicationAddress, String> {
    let parts = text.split_once('=');
    let (id, url) = parts.ok_or("write ID=URL, as in site-down=http://site-down:8080")?;
    Ok(ApplicationAddress {
        id: check_application_id(id.trim())?,
        service_url: api_url(url.trim())?,
    })
}

impl NotifierSettings {
    /// The settings of each application. There is at least one.
    pub(crate) fn configs(&self) -> Vec<Config> {
        if self.applications.is_empty() {
            return vec![self.config.clone()];
        }
        let config = |(index, application): (usize, &ApplicationAddress)| Config {
            application_id: application.id.clone(),
            service_url: Some(application.service_url.clone()),
            api_url: self.config.api_url.as_ref().map(|base| match index {
                0 => base.clone(),
                // The page has relative URLs, so it needs the final slash.
                _ => format!(
                    "{}/scenarios/{}/",
                    base.trim_end_matches('/'),
                    application.id
                ),
            }),
            ..self.config.clone()
        };
        self.applications.iter().enumerate().map(config).collect()
    }

    /// The heartbeat URL. It is a secret, so errors do not show it.
    pub(crate) fn heartbeat_url(&self) -> Result<Option<Url>> {
        let text = secret::read(
            self.heartbeat_url.as_ref(),
            self.heartbeat_url_file.as_deref(),
        );
        let parse = |text: Secret| {
            let url = Url::parse(text.expose()).ok();
            url.filter(|url| matches!(url.scheme(), "http" | "https"))
                .context("--heartbeat-url: write https://HOST/PATH")
        };
        text.context("--heartbeat-url-file")?.map(parse).transpose()
    }
}
