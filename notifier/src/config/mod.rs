//! The settings of a notifier.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::Context as _;
use clap::Parser;
use common::{
    avro::registry::RegistryArgs,
    kafka::{
        KafkaArgs,
        permissions::{Need, Operation},
        topics::{self, TopicNames},
    },
    process::logging::LogArgs,
};
use jiff::tz::TimeZone;
use lettre::message::Mailbox;
use url::Url;

use crate::{
    policy::Timing,
    routing::{Receiver, mailbox},
};

pub(crate) mod oauth;
pub(crate) mod server;
pub(crate) mod settings;
pub(crate) mod smtp;

use smtp::SmtpArgs;

/// The default of `--from`.
const NO_SENDER: &str = "notifier@localhost";

/// Notify people of incidents
///
/// Reads the states that a shared-state service publishes. A recipient gets one message when incidents begin, one when
/// they are over, and reminders until somebody acknowledges them. Several notifiers of one application can run: one is
/// active, and the others stand by. The notifier keeps its own state in the topic `<application id>.notifier`, so a restart loses
/// nothing.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "notifier",
    version = common::RELEASE,
    after_help = "\
Examples:
  Everything to one person, through the mail server on this machine:
    notifier --service-url localhost:8080 --from alerts@example.com --to on-call@example.com

  Routes from a file, through a provider:
    SMTP_PASSWORD_FILE=/run/secrets/smtp notifier --routes routes.toml --service-url states:8080 \\
      --smtp-url smtps://mail.example.com --smtp-user notifier --from notifier@example.com

  routes.toml:
    [[routes]]
    name = \"on call\"                        # all incidents, and outages of the alerting itself
    recipients = [\"on-call@example.com\"]

    [[routes]]
    name = \"shops\"
    recipients = [\"Shop desk <shops@example.com>\", \"webhook+https://chat.example.com/hook\"]
    template = \"slack\"                      # or mattermost, teams, pagerduty, ntfy, or a file
    objects = [\"shop.example.com\", \"*.shop.example.com\"]       # globs; default: all objects
    transitions = [\"* -> UNDER_ATTACK\"]                        # default: all alarms
    runbook = \"https://wiki.example.com/attacks\"               # shown in the messages
    after = \"15m\"                                             # only if nobody acknowledges it

  In a transition, * is any verdict, and NEW an object without one."
)]
pub struct Config {
    /// TOML file with any of these settings: `smtp-url = "smtp://localhost"`
    #[arg(long, env = "NOTIFIER_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Application whose states are read; they are in the topic `<application id>.states`
    #[arg(
        long,
        env = "APPLICATION_ID",
        value_name = "ID",
        default_value = "site-attack",
        value_parser = topics::check_application_id
    )]
    pub application_id: String,
    /// Address of /livez, /readyz and /metrics; port 0 picks a free port, which is logged
    #[arg(
        long,
        env = "NOTIFIER_LISTEN",
        value_name = "ADDRESS:PORT",
        default_value = "127.0.0.1:8090",
        value_parser = common::http::server::listen_address
    )]
    pub listen: SocketAddr,
    /// Who may do what
    #[command(flatten)]
    pub access: common::http::access::AccessArgs,

    /// Notify this recipient of all incidents; repeatable. An email address, webhook+https://... or
    /// alertmanager+https://...
    #[arg(
        long,
        env = "NOTIFIER_TO",
        value_name = "ADDRESS",
        value_delimiter = ',',
        // The URL of a webhook can have a secret.
        hide_env_values = true,
        help_heading = "Mail"
    )]
    pub to: Vec<Receiver>,
    /// TOML file with routes: recipients, and what they are notified of; see the example below
    #[arg(
        long,
        env = "NOTIFIER_ROUTES",
        value_name = "FILE",
        help_heading = "Mail"
    )]
    pub routes: Option<PathBuf>,
    /// Sender of the emails; required unless all recipients are at localhost. Default: --smtp-user, if that is an email address
    #[arg(
        long,
        env = "NOTIFIER_FROM",
        value_name = "ADDRESS",
        default_value = NO_SENDER,
        value_parser = mailbox,
        help_heading = "Mail"
    )]
    pub from: Mailbox,
    /// Address at which recipients reach the API of the state service; emails then contain links
    #[arg(
        long,
        env = "NOTIFIER_API_URL",
        value_name = "URL",
        value_parser = api_url,
        // A URL can have a password.
        hide_env_values = true,
        help_heading = "Mail"
    )]
    pub api_url: Option<String>,
    /// Address at which the notifier watches the state service. It logs in with the token of the instances in --access-file.
    /// Default: --api-url, without that token. One of the two is required
    #[arg(
        long,
        env = "NOTIFIER_SERVICE_URL",
        value_name = "URL",
        value_parser = api_url,
        hide_env_values = true,
        help_heading = "Mail"
    )]
    pub service_url: Option<String>,
    /// Time zone of messages, such as Europe/Berlin; a route can have its own
    #[arg(
        long,
        env = "NOTIFIER_TIME_ZONE",
        value_name = "ZONE",
        default_value = "UTC",
        help_heading = "Mail"
    )]
    pub time_zone: String,
    /// Folder with a mail.txt, mail.html or subject.txt that replace the built-in ones
    #[arg(
        long,
        env = "NOTIFIER_TEMPLATES",
        value_name = "FOLDER",
        help_heading = "Mail"
    )]
    pub templates: Option<PathBuf>,
    /// PEM file with the certificate authorities to trust for webhooks and Alertmanagers, in addition to the system's
    #[arg(
        long,
        env = "NOTIFIER_WEBHOOK_CA_FILE",
        value_name = "FILE",
        help_heading = "Mail"
    )]
    pub webhook_ca_file: Option<PathBuf>,
    /// Delay the first message about an incident until no other incident has started for this long, so that a storm causes one
    /// message. The total delay is at most five times this
    #[arg(long, env = "NOTIFIER_GROUP_WAIT", value_name = "DURATION", default_value = "3s", value_parser = common::process::time::parse_duration, help_heading = "Mail")]
    pub group_wait: Duration,
    /// Minimum time between a message and a following one about downgrades or resolved incidents. New alarms wait for it only if
    /// the recipient has had three messages in ten minutes, and there are fewer new alarms than in the last message
    #[arg(long, env = "NOTIFIER_GROUP_INTERVAL", value_name = "DURATION", default_value = "1m", value_parser = common::process::time::parse_duration, help_heading = "Mail")]
    pub group_interval: Duration,
    /// How long an object must be normal before its incident is reported as over, so that a flapping object is one incident.
    /// Default: --incident-ends-after of the state service
    #[arg(long, env = "NOTIFIER_KEEP_FIRING_FOR", value_name = "DURATION", value_parser = common::process::time::parse_duration, help_heading = "Mail")]
    pub keep_firing_for: Option<Duration>,
    /// Time between reminders of incidents that nobody has acknowledged; 0s for none
    #[arg(long, env = "NOTIFIER_REPEAT_INTERVAL", value_name = "DURATION", default_value = "1h", value_parser = common::process::time::parse_duration, help_heading = "Mail")]
    pub repeat_interval: Duration,
    /// Delay before a failed delivery is retried; doubles with each attempt
    #[arg(long, env = "NOTIFIER_RETRY_PAUSE", value_name = "DURATION", default_value = "1s", value_parser = common::process::time::parse_duration, help_heading = "Mail")]
    pub retry_pause: Duration,
    /// Maximum delay between two attempts
    #[arg(long, env = "NOTIFIER_RETRY_PAUSE_MAX", value_name = "DURATION", default_value = "1m", value_parser = common::process::time::parse_duration, help_heading = "Mail")]
    pub retry_pause_max: Duration,
    /// Replication factor of the notifier's topics when they are created; -1 is three, or as many as there are brokers
    #[arg(
        long,
        env = "REPLICATION_FACTOR",
        value_name = "N",
        default_value_t = -1,
        allow_negative_numbers = true
    )]
    pub replication_factor: i32,

    /// Mail server.
    #[command(flatten)]
    pub smtp: SmtpArgs,
    /// Kafka.
    #[command(flatten)]
    pub kafka: KafkaArgs,
    /// Schema registry.
    #[command(flatten)]
    pub registry: RegistryArgs,
    /// Logs.
    #[command(flatten)]
    pub telemetry: LogArgs,
}

/// Adds `http://` to an address that has no protocol. Otherwise, links in mails would lead nowhere, and an Alertmanager would
/// refuse the alerts.
pub(crate) fn api_url(text: &str) -> Result<String, String> {
    let url = if text.contains("://") {
        text.to_owned()
    } else {
        format!("http://{text}")
    };
    let parsed = Url::parse(&url).map_err(|error| error.to_string())?;
    if !matches!(parsed.scheme(), "http" | "https") {
        return Err("write http://HOST:PORT or https://HOST".to_owned());
    }
    // Each of these can be a secret, or the rest of a password, and links would show it.
    if parsed.query().is_some() || parsed.fragment().is_some() || parsed.path().contains('@') {
        return Err("write the address without ? and #, and percent-encode a password".to_owned());
    }
    Ok(url)
}

/// `url` without its user name and password.
fn without_login(url: &str) -> Option<String> {
    if !url.contains('@') {
        return Some(url.to_owned());
    }
    let mut parsed = Url::parse(url).ok()?;
    parsed.set_username("").ok()?;
    parsed.set_password(None).ok()?;
    Some(parsed.into())
}

/// A duration in ms, as the policy takes it.
pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

impl Config {
    /// The address at which the notifier watches the state service. It can have a password.
    pub(crate) fn service_address(&self) -> anyhow::Result<&str> {
        let address = self.service_url.as_deref().or(self.api_url.as_deref());
        address.context(
            "the notifier must watch the state service: give its address, as in --service-url http://localhost:8080 \
             (NOTIFIER_SERVICE_URL), or --api-url, or --applications",
        )
    }

    /// The address of the page, for links in messages: `--api-url` without its login.
    pub(crate) fn page_url(&self) -> Option<String> {
        without_login(self.api_url.as_deref()?)
    }

    /// The sender of the mails. Without `--from`, that is the login if it is an address, because providers refuse others.
    pub(crate) fn sender(&self) -> Mailbox {
        let login = self
            .smtp
            .smtp_user
            .as_deref()
            .and_then(|user| mailbox(user).ok());
        match login {
            Some(login)
                if self.from.to_string() == NO_SENDER && smtp::has_domain(login.email.domain()) =>
            {
                login
            }
            _ => self.from.clone(),
        }
    }

    /// The first time zone that this system has: `own`, that of the settings, or UTC.
    pub(crate) fn zone(&self, own: Option<&str>) -> TimeZone {
        let mut names = own.into_iter().chain([self.time_zone.as_str()]);
        let found = names.find_map(|name| TimeZone::get(name).ok());
        found.unwrap_or(TimeZone::UTC)
    }

    /// Settings of a consumer that reads all partitions of a topic. It does not join a group. But librdkafka requires a
    /// group id, and the notifier has the permission to use this one.
    pub(crate) fn states_consumer(&self) -> rdkafka::ClientConfig {
        self.kafka.consumer("notifier-states", &self.journal())
    }

    /// The name of the journal's topic. It is also the name of the consumer group, and the transactional id.
    pub(crate) fn journal(&self) -> String {
        format!("{}.notifier", self.application_id)
    }

    /// How long notices wait, from the settings.
    pub(crate) fn timing(&self) -> Timing {
        Timing {
            group_wait_ms: millis(self.group_wait),
            group_interval_ms: millis(self.group_interval),
            keep_firing_ms: self.keep_firing_for.map(millis),
            repeat_ms: millis(self.repeat_interval),
            retry_ms: (millis(self.retry_pause), millis(self.retry_pause_max)),
            unknown_pause_ms: 5 * 60_000,
        }
    }

    /// The topic for records that cannot be decoded, and for messages that a server has refused for good.
    pub(crate) fn dead_letters(&self) -> String {
        format!("{}.notifier.dead-letters", self.application_id)
    }

    /// The permissions that a notifier needs. It also works without the one for the archive.
    pub(crate) fn permissions(&self) -> Vec<Need> {
        use Operation::{Create, Read, Write};
        vec![
            Need::topic(&TopicNames::of(&self.application_id).states, &[Read]),
            Need::topic(&self.dead_letters(), &[Create, Write]),
            Need::topic(&self.journal(), &[Create, Read, Write]),
            Need::group(&self.journal(), &[Read]),
        ]
    }
}

/// Timeouts that have no flag. Tests use shorter ones.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// Time between two checks of the states topic: its id, its partitions, and their ends.
    pub topic_check_interval: Duration,
    /// Timeout of such a check. Without an answer, the work goes on, and the next check asks again.
    pub topic_check: Duration,
    /// A partition counts as unreadable if it has records, but returns none for this time.
    pub stall: Duration,
    /// After this time, `/readyz` says that a server does not answer. The mail then stops counting towards the limit of
    /// connections, so that other mails can be sent.
    pub slow_server: Duration,
    /// Timeout for the registry when a refused message must be stored. The recipient gets no other message meanwhile.
    pub registry: Duration,
}

pub(crate) const TIMEOUTS: Timeouts = Timeouts {
    topic_check_interval: Duration::from_secs(10),
    topic_check: Duration::from_secs(2),
    stall: Duration::from_secs(30),
    slow_server: Duration::from_secs(10),
    registry: Duration::from_secs(30),
};
