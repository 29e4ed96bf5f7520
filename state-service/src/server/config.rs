//! The settings of a state service.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    path::PathBuf,
    time::Duration,
};

use clap::Parser;
use common::{
    avro::registry,
    http::{access, server},
    kafka,
    process::{
        config::{Validate, program},
        logging,
        recent::MAX_NAME_BYTES,
    },
};
use engine::scenario::Scenario;
use mappings::{Hooks, parse_proxy, parse_sites};
use streams::kafka::transactional::transactional;

use crate::{
    api::scenarios::PageLink,
    cluster::client::with_scheme,
    health::{keys, list::AgentRules},
    intake::sources::{SourceSetting, Sources},
    objects::incidents::rules::{RuleFlags, as_ms},
};

/// Turns the reports of agents into one trusted state per object, and serves a REST API from any instance
///
/// Start any number of instances with the same application id. They share the partitions, and take over from each other.
/// Every flag can also be set by its environment variable, or in a TOML file under its own name (`quorum = 3`). Flags override
/// the environment, which overrides the file.
#[derive(Debug, Parser)]
#[command(name = program(), version = common::RELEASE)]
// clap names a group after its struct. Without this, a scenario with a settings struct `Config` would have the same
// group twice.
#[group(skip)]
pub struct Config<S: Scenario> {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(flatten, next_help_heading = "Vote")]
    pub(crate) rules: RuleFlags<S>,
    /// How far an agent's clock may be ahead; a later report counts from its arrival
    #[arg(long, env = "MAX_SKEW", help_heading = "Agents", value_name = "DURATION", default_value = "10s", value_parser = common::process::time::parse_duration)]
    pub(crate) max_skew: Duration,
    /// Comma-separated URLs of the notifiers; the page then shows pending emails
    #[arg(
        long = "notifier-url",
        env = "NOTIFIER_URL", help_heading = "Page",
        value_name = "URL",
        value_delimiter = ',',
        // A URL can have a password.
        hide_env_values = true
    )]
    pub(crate) notifier_urls: Vec<String>,
    /// TOML file that turns a tool's webhook into reports; NAME.toml is served at /v1/hooks/NAME; repeatable
    #[arg(
        long = "mapping",
        env = "MAPPING",
        help_heading = "Agents",
        value_name = "FILE",
        value_delimiter = ','
    )]
    pub(crate) mappings: Vec<PathBuf>,
    /// An agent that must report at least this often, such as waf-1=5m; the page, the metrics and the notifier warn if it is
    /// silent or disagrees; repeatable
    #[arg(long = "expect-agent", env = "EXPECT_AGENT", help_heading = "Agents", value_name = "AGENT=DURATION", value_delimiter = ',', value_parser = parse_expected)]
    pub(crate) expected_agents: Vec<(String, Duration)>,
    /// An agent disagrees if it has been alone in this many alarms for one freshness, or for 5 minutes
    #[arg(long, env = "DISAGREES_AT", help_heading = "Agents", value_name = "ALARMS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) disagrees_at: u64,
    /// TOML file with the key of each agent that writes to Kafka; with it, reports count only if they are signed
    #[arg(
        long,
        env = "SIGNING_KEYS",
        help_heading = "Agents",
        value_name = "FILE"
    )]
    pub(crate) signing_keys: Option<PathBuf>,
    /// Also read this existing topic, in Avro or JSON and with any key; a mapping, given by its file or its name, turns the
    /// records into reports; repeatable
    #[arg(
        long = "source-topic",
        env = "SOURCE_TOPIC",
        value_name = "TOPIC[=MAPPING]",
        value_delimiter = ',',
        value_parser = SourceSetting::parse,
        help_heading = "Application"
    )]
    source_topics: Vec<SourceSetting>,
    /// Your sites, such as example.com,*.example.com; hooks skip the events of other sites
    #[arg(
        long,
        env = "SITES",
        value_name = "PATTERN",
        value_delimiter = ',',
        help_heading = "Vote"
    )]
    pub(crate) sites: Vec<String>,
    /// Firewall rules whose matches do not count as attacks, such as a geo-block; give each rule's name or its first words
    #[arg(
        long = "ignore-rule",
        env = "IGNORE_RULE",
        value_name = "RULE",
        value_delimiter = ',',
        help_heading = "Vote"
    )]
    pub(crate) ignored_rules: Vec<String>,
    /// Public addresses or networks of your servers, load balancers and CDN, such as 198.51.100.0/24; in a log, their X-Forwarded-For names the client, and they are never banned
    #[arg(
        long = "trusted-proxy",
        env = "TRUSTED_PROXY",
        value_name = "NETWORK",
        value_delimiter = ',',
        value_parser = parse_proxy,
        help_heading = "Vote"
    )]
    pub(crate) trusted_proxies: Vec<ipnet::IpNet>,
    /// Comma-separated application ids of all scenarios that one proxy serves at /scenarios/ID/; the page then covers
    /// all of them
    #[arg(
        long,
        env = "INSTALLED_SCENARIOS",
        value_name = "ID",
        value_delimiter = ',',
        help_heading = "Page"
    )]
    pub(crate) installed_scenarios: Vec<String>,
    /// How many instances of each scenario share this machine; the default of --memory-mb leaves room for all of them
    #[arg(
        long,
        env = "INSTALLED_INSTANCES",
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..),
        help_heading = "Application"
    )]
    pub(crate) installed_instances: u16,
    /// Link at the top of the page, such as Mails=http://127.0.0.1:8025; repeatable
    #[arg(
        long = "page-link",
        env = "PAGE_LINKS",
        value_name = "NAME=URL",
        value_delimiter = ',',
        value_parser = PageLink::parse,
        help_heading = "Page"
    )]
    pub(crate) page_links: Vec<PageLink>,
    /// Header in which a proxy passes the client's address, such as X-Forwarded-For; the address is only displayed, and never
    /// used for access control
    #[arg(
        long,
        env = "ADDRESS_HEADER",
        value_name = "NAME",
        help_heading = "Page"
    )]
    pub(crate) address_header: Option<axum::http::HeaderName>,
}

// The settings that a service has even if it does not vote. A doc comment would replace the description in `--help`.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub(crate) struct Common {
    /// TOML file with settings
    #[arg(long, env = "CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Address to serve HTTP on; port 0 picks a free port
    #[arg(
        long,
        env = "LISTEN",
        value_name = "ADDRESS:PORT",
        default_value = "127.0.0.1:8080",
        value_parser = server::listen_address
    )]
    pub(crate) listen: SocketAddr,
    /// URL or host:port by which the other instances reach this one; default: the address in --listen, or if that is 0.0.0.0,
    /// the address from which this machine reaches Kafka
    #[arg(long, env = "ADVERTISE", value_name = "URL")]
    pub(crate) advertise: Option<String>,
    /// Keep accepting connections for this long after SIGTERM, so that load balancers can notice the shutdown; a lone instance
    /// exits immediately
    #[arg(long, env = "ACCEPT_AFTER_STOP", value_name = "DURATION", default_value = "5s", value_parser = common::process::time::parse_duration)]
    pub(crate) accept_after_stop: Duration,
    /// Who may do what
    #[command(flatten)]
    pub(crate) access: access::AccessArgs,
    /// Settings of the application and its engine
    #[command(flatten)]
    pub(crate) application: streams::instance::config::InstanceArgs,
    /// Settings of the Kafka clients
    #[command(flatten)]
    pub(crate) kafka: kafka::KafkaArgs,
    /// Settings of the client of the schema registry
    #[command(flatten)]
    pub(crate) registry: registry::RegistryArgs,
    /// Settings of the logs
    #[command(flatten)]
    pub(crate) telemetry: logging::LogArgs,
}

impl<S: Scenario> Config<S> {
    /// Reads the files of `--mapping`. Returns one sentence for each file with a mistake.
    pub(crate) fn read_mappings(&self) -> Result<Hooks, Vec<String>> {
        Hooks::read::<S::Verdict>(&self.mappings, S::report_schema())
    }

    pub(crate) fn agent_rules(&self) -> AgentRules {
        let expected = self.expected_agents.iter();
        AgentRules {
            agents_needed: None,
            max_absence_ms: expected
                .map(|(id, limit)| (id.clone(), as_ms(*limit)))
                .collect(),
            disagrees_at: self.disagrees_at,
        }
    }

    /// The application id. Defaults to the name of the scenario.
    pub(crate) fn application_id(&self) -> &str {
        self.common
            .application
            .application_id
            .as_deref()
            .unwrap_or(S::name())
    }

    /// Reads the mappings of the source topics. Returns one sentence for each mistake.
    ///
    /// The application's own reports topic is left out. A scenario can share its environment with a service that reads that one.
    pub(crate) fn read_sources(&self, hooks: &Hooks) -> Result<Sources, Vec<String>> {
        let own = kafka::topics::TopicNames::of(self.application_id()).reports;
        let settings = SourceSetting::others(&self.source_topics, &own);
        let sources = Sources::open(&settings, hooks, S::name())?;
        let mappings = sources.mappings();
        let mut errors =
            Vec::from_iter(mappings.filter_map(|one| hooks.why_unreadable::<S::Report>(one)));
        if self.signing_keys.is_some() && sources.mappings().next().is_some() {
            let why = "signing-keys: the reports that a mapping makes of a topic have no signature, so none would count";
            errors.push(why.to_owned());
        }
        errors.is_empty().then_some(sources).ok_or(errors)
    }

    fn check_installed_scenarios(&self) -> Option<String> {
        let all = &self.installed_scenarios;
        let own = self.application_id();
        let is_id = |id: &String| {
            !id.is_empty()
                && id
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        let is_valid = all.is_empty() || all.iter().all(is_id) && all.iter().any(|id| id == own);
        (!is_valid).then(|| format!("installed-scenarios: write application ids with commas between them, including {own}"))
    }
}

impl<S: Scenario> Validate for Config<S> {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.common.mistakes();
        errors.extend(self.rules.mistakes());
        let hooks = self.read_mappings();
        let sources = hooks.and_then(|hooks| self.read_sources(&hooks));
        errors.extend(sources.err().unwrap_or_default());
        errors.extend(self.signing_keys.as_deref().and_then(keys::check));
        if self.signing_keys.is_some() && self.common.access.access_file.is_none() {
            errors.push(
                "signing-keys: needs an --access-file, or the API would sign for everybody"
                    .to_owned(),
            );
        }
        errors.extend(parse_sites(&self.sites).err());
        errors.extend(self.check_installed_scenarios());
        errors
    }
}

impl Common {
    /// The URL at which other instances reach this one. `bound` is the address on which it listens, with HTTPS if
    /// `has_tls`.
    pub(crate) fn endpoint(&self, bound: SocketAddr, has_tls: bool) -> String {
        let scheme = if has_tls { "https" } else { "http" };
        if let Some(url) = &self.advertise {
            return with_scheme(url, scheme).trim_end_matches('/').to_owned();
        }
        if !bound.ip().is_unspecified() {
            return format!("{scheme}://{bound}");
        }
        if let Some(ip) = address_towards(&self.kafka.bootstrap_servers, bound) {
            return format!("{scheme}://{}", SocketAddr::new(ip, bound.port()));
        }
        let host = hostname::get()
            .ok()
            .and_then(|name| name.into_string().ok());
        let host = host.unwrap_or_else(|| "localhost".to_owned());
        format!("{scheme}://{host}:{}", bound.port())
    }

    /// Has the user or the program chosen the commit interval? The user may have chosen the default value.
    pub(crate) fn has_commit_interval(&self) -> bool {
        const DEFAULT: Duration = Duration::from_millis(100);
        let args = Vec::from_iter(std::env::args_os());
        self.application.commit_interval != DEFAULT
            || common::process::config::peek(&args, "commit-interval", "COMMIT_INTERVAL").is_some()
    }

    /// One sentence for each mistake in the settings.
    pub(crate) fn mistakes(&self) -> Vec<String> {
        let mut errors = self.application.check();
        errors.extend(self.kafka.mistakes(&transactional(&self.kafka, "check")));
        let advertised = self.advertise.as_deref();
        if advertised.is_some_and(|url| !is_endpoint(&with_scheme(url, "http"))) {
            // Do not show the URL, because it can have a password.
            let why = "advertise: write an HTTP URL without a login, such as http://10.0.0.7:8080";
            errors.push(why.to_owned());
        }
        errors
    }
}

/// Parses a value of `--expect-agent`.
fn parse_expected(text: &str) -> anyhow::Result<(String, Duration)> {
    match common::process::config::split_amount(text) {
        Some((agent, limit)) if (1..=MAX_NAME_BYTES).contains(&agent.len()) => {
            let limit = common::process::time::parse_duration(limit)?;
            anyhow::ensure!(limit.as_secs() >= 1, "must be at least 1s");
            Ok((agent.to_owned(), limit))
        }
        _ => anyhow::bail!(
            "write each agent and its longest silence, with commas: waf-1=5m,waf-2=5m"
        ),
    }
}

/// Can an instance advertise this URL? A URL with a login is rejected, because logs and `/v1/cluster` show the URL.
fn is_endpoint(url: &str) -> bool {
    reqwest::Url::parse(url).is_ok_and(|url| {
        let has_login = !url.username().is_empty() || url.password().is_some();
        ["http", "https"].contains(&url.scheme()) && url.has_host() && !has_login
    })
}

/// The IP address that this machine uses to reach the brokers; `None` if that is a loopback address, or if no
/// broker can be reached. Other machines can nearly always reach this address. With a host name, that often fails.
fn address_towards(brokers: &str, bound: SocketAddr) -> Option<IpAddr> {
    let mut addresses = reachable_from(brokers, bound).filter_map(|broker| {
        let any: IpAddr = match broker {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // This sends nothing: for UDP, it only chooses the route.
        socket.connect(broker).ok()?;
        Some(socket.local_addr().ok()?.ip())
    });
    addresses.next().filter(|address| !address.is_loopback())
}

/// The port of a broker that is given without one.
const KAFKA_PORT: u16 = 9092;

/// The addresses of the brokers, without IPv6 addresses if the service listens only on IPv4. Like librdkafka, this
/// accepts brokers with a protocol and without a port.
fn reachable_from(brokers: &str, bound: SocketAddr) -> impl Iterator<Item = SocketAddr> {
    let resolve = |broker: &str| {
        let broker = broker.trim();
        let address = broker.split_once("://").map_or(broker, |(_, rest)| rest);
        let found = if address.contains(':') {
            address.to_socket_addrs()
        } else {
            (address, KAFKA_PORT).to_socket_addrs()
        };
        found.ok()
    };
    let found = brokers.split(',').filter_map(resolve).flatten();
    found.filter(move |broker| broker.is_ipv4() || bound.is_ipv6())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_an_http_url_without_a_login() {
        let cases = [
            ("10.0.0.7:8080", true),
            ("https://a.example/b", true),
            ("http://me:secret@a.example", false),
            ("secret@a.example:8080", false),
            ("ftp://a.example", false),
            ("a b", false),
        ];
        for (url, expected) in cases {
            assert_eq!(is_endpoint(&with_scheme(url, "http")), expected, "{url}");
        }
    }
    #[test]
    fn only_addresses_that_others_can_reach_are_advertised() {
        let brokers = "SASL_SSL://192.0.2.1:9093, 192.0.2.2, [2001:db8::1]:9092, 192.0.2.3:x";
        let found = |bound: &str| -> Vec<String> {
            let bound = bound.parse().unwrap();
            let found = reachable_from(brokers, bound);
            found.map(|address| address.to_string()).collect()
        };
        let v4 = ["192.0.2.1:9093", "192.0.2.2:9092"];
        assert_eq!(found("0.0.0.0:8080"), v4);
        assert_eq!(
            found("[::]:8080"),
            [&v4[..], &["[2001:db8::1]:9092"]].concat()
        );
    }
}
