//! Creates Kafka clients with the settings of this project. Users can add any other setting of librdkafka.

pub mod access;
mod async_producer;
mod batch;
pub mod bookmark;
pub mod certificates;
mod connection_errors;
pub mod errors;
pub mod native;
pub mod partitioner;
pub mod permissions;
pub mod reader;
mod reconnect;
pub mod record;
mod repeats;
pub mod signature;
pub mod tick;
pub mod token;
pub mod topics;
mod writer;

pub use connection_errors::last_connection_error;
pub use reconnect::{await_connection, without_rebootstrap};
pub use writer::RecordWriter;

use std::{
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};

use rdkafka::{
    ClientConfig, ClientContext,
    client::Client,
    config::{FromClientConfigAndContext, RDKafkaLogLevel},
    consumer::{BaseConsumer, ConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::DeliveryResult,
    producer::{BaseProducer, ProducerContext},
    types::RDKafkaConfRes,
};

use errors::Remedy;
use native::AnyClient;

/// Size limit of the records that a service writes, with their overhead: 8 MiB, the most that managed Kafka clusters
/// allow. The brokers' default of 1 MiB is too small for a dead letter with a large record in it, and for the row of an
/// object with many agents.
pub const LARGEST_RECORD_BYTES: usize = 8 << 20;

/// How to reach Kafka.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Kafka")]
// clap names a group after its struct. Without a group, the name cannot collide with a struct of a scenario.
#[group(skip)]
pub struct KafkaArgs {
    /// Bootstrap brokers, as a comma-separated list of host:port
    #[arg(
        long,
        env = "KAFKA_BOOTSTRAP",
        value_name = "HOST:PORT",
        default_value = "localhost:9092"
    )]
    pub bootstrap_servers: String,
    /// A librdkafka property, passed through unchanged; repeatable. In the environment, separate properties with `;`, and put
    /// double quotes around one that contains it: `"sasl.password=a;b"`. In the file, use a table: `kafka.security.protocol =
    /// "SASL_SSL"`
    #[arg(
        long,
        env = "KAFKA_SETTINGS",
        value_name = "KEY=VALUE",
        value_delimiter = ';',
        hide_env_values = true
    )]
    pub kafka: Vec<Setting>,
}

/// Context of all Kafka clients: forwards librdkafka's logs, and reconnects a client that has lost all brokers (see
/// [`Self::reconnect`]).
#[derive(Debug, Clone)]
pub struct KafkaContext {
    servers: Arc<str>,
    check: Arc<reconnect::ConnectionCheck>,
}

/// Creates a Kafka client with a [`KafkaContext`].
///
/// # Errors
/// librdkafka refuses the configuration.
pub fn create<T: FromClientConfigAndContext<KafkaContext> + AnyClient>(
    config: &ClientConfig,
) -> KafkaResult<T> {
    create_with(config, KafkaContext::of(config))
}

/// Creates a Kafka client with a context of the caller. Only clients from this function and from [`create`] get tokens
/// from a file or a command.
///
/// # Errors
/// librdkafka refuses the configuration.
pub fn create_with<C: ClientContext, T: FromClientConfigAndContext<C> + AnyClient>(
    config: &ClientConfig,
    context: C,
) -> KafkaResult<T> {
    let mut config = config.clone();
    if config.get("debug").is_some() {
        // The setting `debug` enables messages of the level Debug, which rdkafka filters out by default.
        config.set_log_level(RDKafkaLogLevel::Debug);
    }
    certificates::remember(&config);
    if !token::is_needed(&config).map_err(KafkaError::ClientCreation)? {
        return config.create_with_context(context);
    }
    let client: T = config
        .set("enable_sasl_queue", "true")
        .create_with_context(context)?;
    native::supply_tokens(client.base())?;
    Ok(client)
}

impl KafkaContext {
    /// Creates the context for a client with these settings.
    #[must_use]
    pub fn of(config: &ClientConfig) -> Self {
        Self {
            servers: config.get("bootstrap.servers").unwrap_or_default().into(),
            check: Arc::default(),
        }
    }

    /// Every 5 s, checks whether the client still reaches a broker, and reconnects it if not. The thread that polls the
    /// client must call this regularly, for example after each poll.
    pub fn reconnect<C: ClientContext>(&self, client: &Client<C>) {
        if self.check.is_due(Instant::now()) {
            reconnect::check_connection(client, &self.servers);
        }
    }
}

impl ClientContext for KafkaContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        // A client that does not take errors as events logs them as `ERROR`.
        let is_failure = facility == "FAIL" || facility == "ERROR" && message.contains("token");
        if is_failure && !matches!(level, RDKafkaLogLevel::Debug) {
            connection_errors::record_message(message);
        }
        match level {
            // librdkafka retries most failed requests. If that does not help, a call returns the error, and its caller
            // logs it.
            RDKafkaLogLevel::Emerg
            | RDKafkaLogLevel::Alert
            | RDKafkaLogLevel::Critical
            | RDKafkaLogLevel::Error
            | RDKafkaLogLevel::Warning
                if repeats::is_new(message) =>
            {
                tracing::warn!(facility, "librdkafka: {message}");
            }
            _ => tracing::debug!(facility, "librdkafka: {message}"),
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::PartitionEOF) => {}
            Some(RDKafkaErrorCode::Authentication) => connection_errors::record_message(reason),
            // librdkafka also logs this error, and the call that failed returns it.
            _ => tracing::debug!(%error, reason, "librdkafka"),
        }
    }
}

impl ConsumerContext for KafkaContext {}

impl ProducerContext for KafkaContext {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

/// A consumer that the program polls itself, without an async runtime.
pub type Consumer = BaseConsumer<KafkaContext>;

/// A producer that the program polls itself, without an async runtime. It does not report which records were delivered.
pub type Producer = BaseProducer<KafkaContext>;

/// A setting `key=value` for librdkafka. `Debug` hides the values of passwords and keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Setting {
    /// librdkafka's name of the setting, such as `security.protocol`.
    pub key: String,
    /// Value of the setting.
    pub value: String,
}

impl FromStr for Setting {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        // Error messages must not contain any part of the value. If a password with a `;` was split into two settings,
        // the text before the `=` can be a part of the password too.
        let quote = "a setting that contains ; needs double quotes";
        let (given, value) = text.split_once('=').ok_or_else(|| {
            format!("write key=value, for example security.protocol=SSL; {quote}")
        })?;
        let given = given.trim();
        let alias = ALIASES.iter().find(|(alias, _)| *alias == given);
        let key = alias.map_or(given, |(_, key)| *key);
        if RESERVED.contains(&key) {
            return Err(format!("{given} belongs to the service and cannot be set"));
        }
        // A secret in a variable often has the line end of the file from which it was made.
        let is_secret = key.ends_with("password") || key.ends_with("secret");
        let value = value.trim_end_matches(|c| is_secret && matches!(c, '\r' | '\n'));
        // Creating a configuration makes librdkafka check the name and the value.
        let known = ClientConfig::new().set(key, value).create_native_config();
        known.map_err(|error| match error {
            KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, why, ..) => {
                if is_like_a_key(given) {
                    why
                } else {
                    format!("no setting of librdkafka has this name; {quote}")
                }
            }
            KafkaError::ClientConfig(_, why, ..) => why,
            other => other.to_string(),
        })?;
        Ok(Self {
            key: key.to_owned(),
            value: value.to_owned(),
        })
    }
}

/// Is the text a misspelt name of a setting, rather than a part of a password? Only then may a message show it.
fn is_like_a_key(text: &str) -> bool {
    text.contains('.') && text.chars().all(|c| c.is_ascii_lowercase() || c == '.')
}

impl std::fmt::Debug for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let secret = [
            "password",
            "secret",
            "key.pem",
            "jaas",
            "oauthbearer.config",
            "passphrase",
        ];
        let hidden = secret.iter().any(|word| self.key.contains(word));
        write!(
            f,
            "{}={}",
            self.key,
            if hidden { "***" } else { &self.value }
        )
    }
}

/// Settings that users cannot change. Exactly-once processing depends on most of them, and `bootstrap.servers` has a
/// flag of its own.
const RESERVED: [&str; 10] = [
    "group.id",
    "transactional.id",
    "isolation.level",
    "enable.auto.commit",
    "enable.auto.offset.store",
    "enable.idempotence",
    "auto.offset.reset",
    "partitioner",
    "message.max.bytes",
    "bootstrap.servers",
];

/// Settings that users give for producers. A consumer would warn that it ignores them.
const FOR_PRODUCERS: [&str; 5] = [
    "compression.type",
    "compression.level",
    "batch.size",
    "linger.ms",
    "message.timeout.ms",
];

/// Settings for which librdkafka accepts two names. The first name is replaced by the second, which this program uses.
/// If a client had both, librdkafka would use one of them at random.
const ALIASES: [(&str, &str); 9] = [
    ("metadata.broker.list", "bootstrap.servers"),
    ("queue.buffering.max.ms", "linger.ms"),
    ("compression.codec", "compression.type"),
    ("delivery.timeout.ms", "message.timeout.ms"),
    ("max.partition.fetch.bytes", "fetch.message.max.bytes"),
    ("max.in.flight", "max.in.flight.requests.per.connection"),
    ("message.send.max.retries", "retries"),
    ("request.required.acks", "acks"),
    ("sasl.mechanisms", "sasl.mechanism"),
];

impl KafkaArgs {
    /// The mistakes in the user's settings that librdkafka finds only when it sees all settings together. `producer`
    /// has the settings of the program's producer. Connects to no broker.
    #[must_use]
    pub fn mistakes(&self, producer: &ClientConfig) -> Vec<String> {
        if self.kafka.is_empty() {
            return Vec::new();
        }
        if let Err(mistake) = token::is_needed(producer) {
            return vec![format!("kafka: {mistake}")];
        }
        // These clients do not come from `create`, so they run no command for a token.
        let offline = |config: &ClientConfig| config.clone().remove("bootstrap.servers").clone();
        let producer = offline(producer).create::<BaseProducer>().map(drop);
        let consumer = offline(&self.consumer("check", "check"))
            .create::<BaseConsumer>()
            .map(drop);
        let errors = [producer, consumer].into_iter().filter_map(Result::err);
        let mut mistakes: Vec<_> = errors.map(|error| format!("kafka: {error}")).collect();
        mistakes.dedup();
        mistakes
    }

    /// Logs a warning for each of the user's settings that has no effect because the program sets it itself. `producer`
    /// has the settings of the program's producer.
    pub fn tell_overwritten(&self, producer: &ClientConfig) {
        let consumer = self.consumer("", "");
        let is_other = |config: &ClientConfig, setting: &Setting| {
            config.get(&setting.key) != Some(setting.value.as_str())
        };
        for setting in &self.kafka {
            let is_for_consumers = !FOR_PRODUCERS.contains(&setting.key.as_str());
            if is_other(producer, setting) || (is_for_consumers && is_other(&consumer, setting)) {
                let key = &setting.key;
                tracing::warn!(
                    key,
                    "this Kafka setting has no effect: the program sets it itself"
                );
            }
        }
    }

    /// Calls `attempt` once a second until the brokers answer and the program has its permissions. Passes the reason of
    /// each failure to `waiting`. `attempt` should create its own clients: a client that has lost all brokers may not
    /// find them again.
    ///
    /// # Errors
    /// Errors that waiting cannot resolve: invalid settings, and errors that are not from Kafka.
    pub async fn patiently<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
        waiting: impl Fn(&str),
    ) -> anyhow::Result<T> {
        let mut logged = String::new();
        loop {
            let error = match attempt().await {
                Err(error) if is_transient(&error) => error,
                ended => return ended,
            };
            let why = explain(&error);
            let brokers = &self.bootstrap_servers;
            if why != logged {
                tracing::warn!(why, brokers, "Kafka is not ready, trying again");
                logged.clone_from(&why);
            }
            waiting(&why);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Settings of a client named `client_id`. The user's settings take precedence over those set here.
    #[must_use]
    pub fn client(&self, client_id: &str) -> ClientConfig {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &self.bootstrap_servers)
            .set("client.id", client_id)
            // Reconnect to a restarted broker within 2 s instead of the default of 10 s. With 1 s, the clients of an instance
            // would together make more than 30 connections a second. A new client waits half of
            // `reconnect.backoff.ms` before it opens its permanent connection.
            .set("reconnect.backoff.ms", "20")
            .set("reconnect.backoff.max.ms", "2000")
            .set("topic.metadata.refresh.fast.interval.ms", "100")
            // Do not send metrics of the client to the brokers (KIP-714): they take 100 KB for each connection, and few
            // brokers collect them.
            .set("enable.metrics.push", "false")
            // Otherwise, brokers would create a missing topic with their default settings, not with the required ones.
            .set("allow.auto.create.topics", "false");
        for Setting { key, value } in &self.kafka {
            config.set(key, value);
        }
        config
    }

    /// Settings of a consumer that reads only committed records, and that commits offsets only when the program says
    /// so.
    #[must_use]
    pub fn consumer(&self, client_id: &str, group_id: &str) -> ClientConfig {
        let mut config = self.client(client_id);
        for key in FOR_PRODUCERS {
            config.remove(key);
        }
        config
            .set("group.id", group_id)
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "earliest")
            .set("isolation.level", "read_committed")
            // With the default of 1000, a consumer would stop fetching for 1 s whenever its queue is full.
            .set("fetch.queue.backoff.ms", "1");
        config
    }

    /// Settings of an idempotent producer that maps keys to partitions like Kafka's Java client.
    #[must_use]
    pub fn producer(&self, client_id: &str) -> ClientConfig {
        let mut config = self.client(client_id);
        config
            .set("enable.idempotence", "true")
            .set("partitioner", "murmur2_random")
            .set("message.max.bytes", LARGEST_RECORD_BYTES.to_string());
        config
    }
}

/// Can this error go away without a restart? True for errors of brokers and for missing permissions. False for mistakes
/// in the settings, and for errors that are not from Kafka.
fn is_transient(error: &anyhow::Error) -> bool {
    if error.is::<permissions::MissingAcls>() {
        return true;
    }
    errors::cause(error).is_some_and(|error| match error {
        KafkaError::ClientConfig(..) | KafkaError::ClientCreation(_) => false,
        other => errors::code(other).map(errors::remedy) != Some(Remedy::End),
    })
}

/// The text of `error` with its causes. If no broker has answered, it ends with the reason (see [`last_connection_error`]).
#[must_use]
pub fn explain(error: &anyhow::Error) -> String {
    // Codes below -1 are librdkafka's own. The others come from a broker.
    let code = errors::cause(error).and_then(errors::code);
    let is_unanswered = code.is_some_and(|code| (code as i32) < -1);
    match last_connection_error().filter(|_| is_unanswered) {
        Some(reason) => format!("{error:#}: {reason}"),
        None => format!("{error:#}"),
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::{
        mocking::MockCluster,
        producer::{BaseRecord, Producer as _},
    };

    use super::*;

    /// Brokers create a topic when a client asks for it by name, unless the client's settings forbid it.
    #[test]
    fn no_client_creates_a_topic_by_accident() {
        let allowed = "allow.auto.create.topics=true".parse().unwrap();
        for (settings, created) in [(vec![], 0), (vec![allowed], 1)] {
            let brokers = MockCluster::new(1).unwrap();
            let kafka = KafkaArgs {
                bootstrap_servers: brokers.bootstrap_servers(),
                kafka: settings,
            };
            let producer: Producer = create(&kafka.producer("test")).unwrap();
            let client = producer.client();
            let call = Duration::from_secs(30);
            let record = BaseRecord::to("missing").key("k").payload("v");
            producer.send(record).unwrap();
            client.fetch_metadata(Some("missing"), call).unwrap();
            await_connection(client);
            let all = client.fetch_metadata(None, call).unwrap();
            assert_eq!(all.topics().len(), created);
        }
    }

    #[test]
    fn passes_settings_through_and_keeps_its_own() {
        let args = KafkaArgs {
            bootstrap_servers: "broker:9092".into(),
            kafka: ["security.protocol=SASL_SSL", "compression.codec=gzip"]
                .map(|text| text.parse().unwrap())
                .into(),
        };
        let consumer = args.consumer("c", "g");
        assert_eq!(args.producer("p").get("compression.type"), Some("gzip"));
        assert_eq!(consumer.get("compression.type"), None);
        assert_eq!(consumer.get("security.protocol"), Some("SASL_SSL"));
        assert_eq!(consumer.get("isolation.level"), Some("read_committed"));
        assert!("group.id=mine".parse::<Setting>().is_err());
        assert!("no-value".parse::<Setting>().is_err());
    }

    #[test]
    fn a_setting_that_librdkafka_does_not_take_is_refused_with_the_reason() {
        let why = |text: &str| text.parse::<Setting>().unwrap_err();
        assert!(why("security.protocoll=SSL").contains("\"security.protocoll\""));
        assert!(why("nonsense=1").contains("no setting of librdkafka"));
        assert!(why("security.protocol=SASL").contains("\"SASL\""));
        assert!(why("group.id =mine").contains("belongs to the service"));
    }

    #[tokio::test]
    async fn only_what_waiting_mends_is_tried_again() {
        let away = KafkaError::MetadataFetch(RDKafkaErrorCode::AllBrokersDown);
        let mistake = KafkaError::ClientCreation("no such file".into());
        let mut errors = [Some(away), Some(mistake)].into_iter();
        let reasons = std::cell::RefCell::new(Vec::new());
        let attempt = async || match errors.next().flatten() {
            Some(error) => Err(anyhow::Error::new(error).context("topics")),
            None => Ok(()),
        };
        let args = KafkaArgs {
            bootstrap_servers: "broker:9092".into(),
            kafka: Vec::new(),
        };
        let waiting = |why: &str| reasons.borrow_mut().push(why.to_owned());
        let ended = args.patiently(attempt, waiting).await;
        assert!(format!("{:#}", ended.unwrap_err()).contains("no such file"));
        let reasons = reasons.into_inner();
        assert_eq!(reasons.len(), 1, "{reasons:?}");
        assert!(reasons[0].starts_with("topics: "), "{reasons:?}");
        let refused = |code| is_transient(&KafkaError::AdminOp(code).into());
        assert!(refused(RDKafkaErrorCode::PolicyViolation));
        assert!(!refused(RDKafkaErrorCode::InvalidTopic));
    }

    #[test]
    fn other_names_of_a_setting_are_the_same_setting() {
        for (alias, key) in ALIASES {
            let set = |value: &str| {
                let native = ClientConfig::new().set(alias, value).create_native_config();
                native.ok()?.get(key).ok().filter(|found| found == value)
            };
            assert!(
                ["7", "gzip"].into_iter().any(|v| set(v).is_some()),
                "{alias}"
            );
        }
        let setting: Setting = "queue.buffering.max.ms=7".parse().unwrap();
        assert_eq!(setting.key, "linger.ms");
        let refused = "metadata.broker.list=other:9092".parse::<Setting>();
        assert!(
            refused
                .unwrap_err()
                .contains("metadata.broker.list belongs")
        );
    }

    #[test]
    fn settings_that_only_fail_together_are_found() {
        let mistakes = |settings: &[&str]| {
            let settings = settings.iter().map(|text| text.parse().unwrap());
            let args = KafkaArgs {
                bootstrap_servers: "broker:9092".into(),
                kafka: settings.collect(),
            };
            args.mistakes(&args.producer("p"))
        };
        let cases: [(&[&str], usize); 5] = [
            (&[], 0),
            (&["session.timeout.ms=9000", "linger.ms=5"], 0),
            (&["session.timeout.ms=9000", "max.poll.interval.ms=8000"], 1),
            (
                &["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN"],
                1,
            ),
            (&["acks=1"], 1),
        ];
        for (settings, expected) in cases {
            let found = mistakes(settings);
            assert_eq!(found.len(), expected, "{settings:?}: {found:?}");
        }
    }

    #[test]
    fn shows_no_secret() {
        let setting: Setting = "sasl.password=hunter2".parse().unwrap();
        assert_eq!(format!("{setting:?}"), "sasl.password=***");
    }
}
