//! The settings of topics, and how they are checked.

use std::{collections::HashMap, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use futures_util::future::join_all;
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, ConfigResource, ResourceSpecifier},
    client::Client,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    metadata::{MetadataBroker, MetadataTopic},
};

mod creation;
mod names;
mod waiting;

pub use names::{TopicNames, check_application_id};
pub use waiting::{wait_at_most, wait_for, wait_for_access, wait_for_source};

pub use crate::kafka::LARGEST_RECORD_BYTES;
use crate::kafka::{
    self, KafkaArgs, KafkaContext,
    errors::BrokerRefusal,
    permissions::{self, MissingAcls, Need, Operation},
};

/// Topic setting that makes a topic accept records of up to [`LARGEST_RECORD_BYTES`].
pub const LARGE_RECORDS: (&str, &str) = (MAX_MESSAGE_BYTES, "8388608");

/// Topic setting that gives records the times of the brokers, not those of their producers' clocks.
pub const BROKER_TIMESTAMPS: (&str, &str) = (TIMESTAMP_TYPE, "LogAppendTime");

/// The number of replicas of a new topic, if the cluster has that many brokers.
pub const REPLICAS: i32 = 3;

/// The replication factor that lets the brokers choose.
const BROKERS_DEFAULT: i32 = -1;

/// The topics of the state service and of the notifier, without the application id.
const ALL_TOPICS: [&str; 9] = [
    "reports",
    "states",
    "changelog",
    "instances",
    "plans",
    "dead-letters",
    "incidents",
    "notifier",
    "notifier.dead-letters",
];

/// Timeout for asking the brokers about one consumer group.
const GROUP_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Topic setting for compacted topics that are written all the time. Kafka compacts only closed segments. By default, a
/// segment is closed after a week or 1 GiB, and a program that starts would have to read all of that. Some managed clusters
/// allow no smaller segments than these.
pub const SMALL_SEGMENTS: (&str, &str) = ("segment.bytes", "52428800");

const CLEANUP_POLICY: &str = "cleanup.policy";
const DELETE_RETENTION_MS: &str = "delete.retention.ms";
const RETENTION_MS: &str = "retention.ms";
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// Settings that a new topic does without if the brokers refuse them, the least important first.
const OPTIONAL: [&str; 6] = [
    TIMESTAMP_TYPE,
    SMALL_SEGMENTS.0,
    RETENTION_MS,
    DELETE_RETENTION_MS,
    MAX_MESSAGE_BYTES,
    MIN_INSYNC_REPLICAS,
];

/// The names and values of settings of a new topic.
type Pairs = Vec<(&'static str, &'static str)>;

/// What a program requires of a topic. A missing topic is created accordingly.
#[derive(Debug, Clone)]
pub struct TopicSpec {
    /// Name of the topic.
    pub name: String,
    /// Number of partitions that a missing topic is created with.
    pub partitions: u32,
    /// If true, an existing topic must have exactly `partitions` partitions. If false, it may have any number.
    pub exact: bool,
    /// Required `cleanup.policy`: `compact` if true, `delete` if false.
    pub compact: bool,
    /// Other settings that a missing topic is created with. If an existing topic has a smaller `max.message.bytes`, a
    /// warning is logged. If the brokers refuse this setting, `segment.bytes`, `retention.ms`, `delete.retention.ms`,
    /// `message.timestamp.type` or `min.insync.replicas`, the topic is created without it, with a warning.
    pub config: Vec<(&'static str, &'static str)>,
}

/// A topic that exists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExistingTopic {
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// Settings of the topic; `None` if this program may not read them.
    pub settings: Option<TopicSettings>,
}

/// Which timestamps a topic has after [`TopicAdmin::set_broker_timestamps`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Timestamps {
    /// Those of the brokers, as far as this program may see.
    OfBrokers,
    /// Those of its producers, because the cluster does not have the setting. The text says what follows from that.
    Unsupported(String),
    /// Those of its producers, because this program may not change the topic. The text has the command that does.
    NotAllowed(String),
}

impl Timestamps {
    /// What an operator must do, if anything can be done.
    #[must_use]
    pub fn remedy(self) -> Option<String> {
        match self {
            Self::NotAllowed(remedy) => Some(remedy),
            Self::OfBrokers | Self::Unsupported(_) => None,
        }
    }
}

/// Settings of an existing topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicSettings {
    /// The topic's `cleanup.policy`, such as `compact` or `compact,delete`; empty if the brokers do not return it.
    pub cleanup_policy: String,
    /// The topic's `delete.retention.ms`: how long a compacted topic keeps tombstones.
    pub delete_retention_ms: Option<u64>,
    /// The topic's `max.message.bytes`: the largest batch of records that it accepts.
    pub max_message_bytes: Option<u64>,
}

impl TopicSettings {
    /// Does the topic have the clean-up policy `policy`? A topic can have two, `compact` and `delete`.
    #[must_use]
    pub fn has_policy(&self, policy: &str) -> bool {
        self.cleanup_policy
            .split(',')
            .any(|one| one.trim() == policy)
    }
}

/// Creates missing topics, checks existing ones, and returns the number of partitions of each topic in `topics`.
///
/// # Errors
/// Fails like [`TopicAdmin::look`] and [`TopicAdmin::ensure`].
pub async fn ensure(
    kafka: &ClientConfig,
    topics: &[TopicSpec],
    replication: i32,
    timeout: Duration,
) -> anyhow::Result<Vec<u32>> {
    let admin = TopicAdmin::look(kafka, timeout).await?;
    let counts = admin.ensure(topics, replication).await?;
    admin.close();
    Ok(counts)
}

type Admin = AdminClient<KafkaContext>;

/// Makes a blocking call on a thread for such calls. So the program can end while the call waits for the brokers.
async fn ask<T: Send + 'static>(
    admin: &Arc<Admin>,
    call: impl FnOnce(&Client<KafkaContext>) -> KafkaResult<T> + Send + 'static,
) -> anyhow::Result<T> {
    let admin = Arc::clone(admin);
    let called = tokio::task::spawn_blocking(move || {
        let answer = call(admin.inner());
        // If no broker has answered, the logs have the reason.
        kafka::native::serve_logs(admin.inner());
        answer
    });
    Ok(called.await??)
}

/// The topics of a Kafka cluster at the time of [`Self::look`], and a client that creates and checks topics.
pub struct TopicAdmin {
    admin: Arc<Admin>,
    timeout: Duration,
    /// The topics that exist, by name.
    known: HashMap<String, Shape>,
    /// The ids of the running brokers.
    brokers: Vec<i32>,
}

#[derive(Clone, Copy)]
struct Shape {
    partitions: u32,
    /// Of the partition that has the fewest.
    replicas: usize,
}

impl Shape {
    /// Returns `None` if the brokers have not described the topic.
    fn of(topic: &MetadataTopic) -> Option<Self> {
        let partitions = u32::try_from(topic.partitions().len()).ok()?;
        let all = topic.partitions().iter();
        let replicas = all.map(|one| one.replicas().len()).min()?;
        topic.error().is_none().then_some(Self {
            partitions,
            replicas,
        })
    }
}

impl TopicAdmin {
    /// Lists the topics of the cluster. `timeout` applies to this request and to each later request of the returned
    /// client.
    ///
    /// # Errors
    /// When the brokers do not answer.
    pub async fn look(kafka: &ClientConfig, timeout: Duration) -> anyhow::Result<Self> {
        let admin: Admin = kafka::create(kafka).context("Kafka admin client")?;
        let admin = Arc::new(admin);
        let known = ask(&admin, move |client| {
            // Request all topics, because a request for one topic by name can create it.
            let metadata = client.fetch_metadata(None, timeout)?;
            let known = metadata
                .topics()
                .iter()
                .filter_map(|topic| Some((topic.name().to_owned(), Shape::of(topic)?)));
            let brokers = metadata.brokers().iter().map(MetadataBroker::id);
            Ok((known.collect(), brokers.collect()))
        });
        let (known, brokers) = known.await.context("cannot list topics")?;
        Ok(Self {
            admin,
            timeout,
            known,
            brokers,
        })
    }

    /// The number of partitions of a topic; `None` if the topic did not exist when the topics were listed.
    #[must_use]
    pub fn partitions(&self, name: &str) -> Option<u32> {
        self.known.get(name).map(|shape| shape.partitions)
    }

    /// Creates missing topics, checks existing ones, and returns the number of partitions of each topic in `topics`.
    ///
    /// # Errors
    /// Fails like [`Self::find_or_create`].
    pub async fn ensure(&self, topics: &[TopicSpec], replication: i32) -> anyhow::Result<Vec<u32>> {
        let found = self.find_or_create(topics, replication).await?;
        Ok(found.iter().map(|topic| topic.partitions).collect())
    }

    /// Creates missing topics, checks existing ones, and returns the number of partitions and the settings of each
    /// topic. Logs a warning that names the topics whose settings this program may not read.
    ///
    /// New topics get `replication` replicas. With -1, they get three, or one on each broker of a smaller cluster; a higher
    /// default of the brokers is kept.
    ///
    /// # Errors
    /// The brokers do not answer, or an existing topic has another number of partitions or another clean-up policy. The
    /// message names the topic, its setting and the required one.
    pub async fn find_or_create(
        &self,
        topics: &[TopicSpec],
        replication: i32,
    ) -> anyhow::Result<Vec<ExistingTopic>> {
        // Handle the topics in parallel, because each takes several requests. If one topic cannot be created, the
        // others are still created. A check of permissions then names only the topic that failed.
        let all = topics.iter().map(|spec| self.ensure_one(spec, replication));
        let found = join_all(all).await;
        let found = found
            .into_iter()
            .collect::<anyhow::Result<Vec<ExistingTopic>>>()?;
        let unread = topics.iter().zip(&found);
        let unread = unread.filter(|(_, found)| found.settings.is_none());
        let unread: Vec<&str> = unread.map(|(spec, _)| spec.name.as_str()).collect();
        if !unread.is_empty() {
            tracing::warn!(
                topics = unread.join(", "),
                "cannot check {CLEANUP_POLICY}, {MAX_MESSAGE_BYTES} and {DELETE_RETENTION_MS} of these topics \
                 without the permission DescribeConfigs; continuing"
            );
        }
        Ok(found)
    }

    /// Checks that the brokers allow this program everything in `needs`.
    ///
    /// # Errors
    /// Returns [`MissingAcls`] with all permissions that the program lacks. Returns `Ok` if the brokers do not say what is
    /// allowed.
    pub async fn check_permissions(
        &self,
        kafka: &KafkaArgs,
        needs: &[Need],
    ) -> Result<(), MissingAcls> {
        let (kafka, needs, timeout) = (kafka.clone(), needs.to_vec(), self.timeout);
        let lacking = ask(&self.admin, move |client| {
            let mut lacking = permissions::ask(client, &needs, timeout)?.lacking;
            // Ask about consumer groups only if a topic is refused, because each group takes up to 3 s. If only a group
            // is refused, its consumer reports the error.
            if !lacking.is_empty() {
                lacking.extend(permissions::refused_groups(
                    &kafka,
                    &needs,
                    GROUP_REQUEST_TIMEOUT,
                ));
            }
            Ok(lacking)
        });
        match lacking.await {
            Ok(lacking) if lacking.is_empty() => Ok(()),
            Ok(lacking) => Err(MissingAcls(lacking)),
            Err(error) => {
                tracing::debug!(%error, "the brokers do not tell what is allowed");
                Ok(())
            }
        }
    }

    /// Closes the Kafka client in the background, because closing takes up to 0.1 s. Must be called in a tokio runtime.
    pub fn close(self) {
        tokio::task::spawn_blocking(move || drop(self));
    }

    async fn ensure_one(
        &self,
        spec: &TopicSpec,
        replication: i32,
    ) -> anyhow::Result<ExistingTopic> {
        let (admin, timeout) = (&self.admin, self.timeout);
        let (shape, is_as_specified) = match self.known.get(&spec.name) {
            Some(shape) => (*shape, false),
            None => {
                let is_as_specified = self.create(spec, replication).await?;
                (shape(admin, &spec.name, timeout).await?, is_as_specified)
            }
        };
        let Shape {
            partitions,
            replicas,
        } = shape;
        if spec.exact && partitions != spec.partitions {
            bail!(
                "topic {0} has {partitions} partitions and must have {1}: keys would be looked for on \
                 the wrong partition; delete this topic and reset the application, or choose another application id",
                spec.name,
                spec.partitions
            );
        }
        let mut settings = is_as_specified.then(|| spec.settings());
        if (settings.is_none() || replicas >= 3)
            && let Some(described) = existing_settings(admin, &spec.name, timeout).await?
        {
            let found = TopicSettings {
                cleanup_policy: value(&described, CLEANUP_POLICY).unwrap_or_default(),
                delete_retention_ms: value(&described, DELETE_RETENTION_MS),
                max_message_bytes: value(&described, MAX_MESSAGE_BYTES),
            };
            check_settings(spec, &found)?;
            settings = Some(found);
            if replicas >= 3 && value(&described, MIN_INSYNC_REPLICAS) == Some(1) {
                tracing::warn!(
                    topic = spec.name,
                    replicas,
                    "with {MIN_INSYNC_REPLICAS}=1, the loss of one broker can lose committed records: set it to 2 \
                     with kafka-configs"
                );
            }
        }
        Ok(ExistingTopic {
            partitions,
            settings,
        })
    }

    /// Returns a warning if topics of the application have fewer replicas than new ones would get. `replication` is
    /// `--replication-factor`.
    #[must_use]
    pub fn too_few_replicas(&self, application_id: &str, replication: i32) -> Option<String> {
        let expected = expected_replicas(replication, self.brokers.len());
        let mut few = Vec::new();
        for name in ALL_TOPICS {
            let shape = self.known.get(&format!("{application_id}.{name}"));
            if shape.is_some_and(|shape| shape.replicas < expected) {
                few.push(name);
            }
        }
        (!few.is_empty()).then(|| {
            format!(
                "topics of {application_id} have fewer than {expected} replicas ({}): add replicas with kafka-reassign-partitions",
                few.join(", ")
            )
        })
    }

    /// Sets [`BROKER_TIMESTAMPS`] on an existing topic, and keeps its other settings.
    ///
    /// # Errors
    /// The brokers do not answer.
    pub async fn set_broker_timestamps(&self, topic: &str) -> anyhow::Result<Timestamps> {
        let (key, wanted) = BROKER_TIMESTAMPS;
        let settings = existing_settings(&self.admin, topic, self.timeout).await?;
        let found = settings.and_then(|settings| value::<String>(&settings, key));
        if found.is_none_or(|found| found == wanted) {
            return Ok(Timestamps::OfBrokers);
        }
        Ok(match self.change_setting(topic, BROKER_TIMESTAMPS).await? {
            None => {
                tracing::warn!(
                    topic,
                    "the topic lacked {key}={wanted}, and now has it; if a tool manages the topic, add the setting there"
                );
                Timestamps::OfBrokers
            }
            Some(refusal) if is_unsupported(refusal.code) => Timestamps::Unsupported(format!(
                "the brokers refuse {key}={wanted} for topic {topic}, so an outage can change the states, and `verify` cannot \
                 check them: {}",
                refusal.words
            )),
            Some(_) => Timestamps::NotAllowed(format!(
                "topic {topic} has the timestamps of its producers, with which an outage can change the states. Run \
                 `kafka-configs --alter --entity-type topics --entity-name {topic} --add-config {key}={wanted}`, or \
                 grant this program AlterConfigs on the topic"
            )),
        })
    }

    async fn change_setting(
        &self,
        topic: &str,
        setting: (&'static str, &'static str),
    ) -> anyhow::Result<Option<Refusal>> {
        let (name, timeout) = (topic.to_owned(), self.timeout);
        let refusal = ask(&self.admin, move |client| {
            kafka::access::change_setting(client, &name, setting, timeout)
        });
        let refusal = refusal
            .await
            .with_context(|| format!("cannot change the settings of topic {topic}"))?;
        Ok(refusal.map(|(code, words)| Refusal { code, words }))
    }
}

/// How many replicas an existing topic should have. `replication` is `--replication-factor`.
fn expected_replicas(replication: i32, running_brokers: usize) -> usize {
    let wanted = match replication {
        1..REPLICAS => replication,
        _ => REPLICAS,
    };
    running_brokers.min(wanted.unsigned_abs() as usize)
}

impl TopicSpec {
    /// The settings of a topic that was created with this `Spec`.
    fn settings(&self) -> TopicSettings {
        let number = |wanted| {
            let mut config = self.config.iter();
            config.find(|(key, _)| *key == wanted)?.1.parse().ok()
        };
        TopicSettings {
            cleanup_policy: policy(self.compact).to_owned(),
            delete_retention_ms: number(DELETE_RETENTION_MS),
            max_message_bytes: number(MAX_MESSAGE_BYTES),
        }
    }
}

/// Waits until the brokers know a new topic. Fails with [`MissingAcls`] if this program may not see it, so that the caller
/// can wait for the permission.
async fn shape(admin: &Arc<Admin>, name: &str, timeout: Duration) -> anyhow::Result<Shape> {
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        let topic = name.to_owned();
        let found = ask(admin, move |client| {
            let metadata = client.fetch_metadata(Some(&topic), Duration::from_secs(5))?;
            let found = metadata.topics().iter().find(|t| t.name() == topic);
            let error = found.and_then(MetadataTopic::error);
            Ok((found.and_then(Shape::of), error.map(RDKafkaErrorCode::from)))
        });
        match found.await {
            Ok((Some(shape), _)) => return Ok(shape),
            Ok((_, Some(RDKafkaErrorCode::TopicAuthorizationFailed))) => {
                return Err(MissingAcls(vec![Need::topic(name, &[Operation::Describe])]).into());
            }
            _ => {}
        }
        if tokio::time::Instant::now() > deadline {
            let late = KafkaError::MetadataFetch(RDKafkaErrorCode::OperationTimedOut);
            return Err(late).with_context(|| {
                format!("the brokers return nothing about topic {name}; is the cluster healthy?")
            });
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Reads the settings of a topic. Returns `None` if this program may not read them.
async fn existing_settings(
    admin: &Arc<Admin>,
    topic: &str,
    timeout: Duration,
) -> anyhow::Result<Option<ConfigResource>> {
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        let found = describe(admin, ResourceSpecifier::Topic(topic), timeout).await;
        let found = found.with_context(|| format!("cannot read the settings of topic {topic}"))?;
        if value::<String>(&found, CLEANUP_POLICY).is_some_and(|policy| !policy.is_empty()) {
            return Ok(Some(found));
        }
        // The broker has returned no settings. Either this program may not read them, or the topic was just
        // created, and this broker does not know it yet.
        let read = Need::topic(topic, &[Operation::DescribeConfigs]);
        let answer = ask(admin, move |client| {
            permissions::ask(client, &[read], timeout)
        });
        let answer = answer.await?;
        if !answer.lacking.is_empty() || tokio::time::Instant::now() > deadline {
            return Ok(None);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn check_settings(spec: &TopicSpec, found: &TopicSettings) -> anyhow::Result<()> {
    if found.has_policy("compact") != spec.compact {
        bail!(
            "topic {} has cleanup.policy={} and must have {}: set it with kafka-configs, \
             or choose another application id",
            spec.name,
            found.cleanup_policy,
            policy(spec.compact)
        );
    }
    if let Some(wanted) = too_small(&spec.config, found.max_message_bytes) {
        tracing::warn!(
            topic = spec.name,
            "{MAX_MESSAGE_BYTES}={} is less than what may be written here: set it to {wanted} with \
             kafka-configs; a larger record would end the service",
            found.max_message_bytes.unwrap_or_default(),
        );
    }
    Ok(())
}

/// Returns the `max.message.bytes` in `config` if it is more than `found`, the value of the existing topic.
fn too_small<'a>(config: &[(&str, &'a str)], found: Option<u64>) -> Option<&'a str> {
    let mut config = config.iter();
    let (_, wanted) = config.find(|(key, _)| *key == MAX_MESSAGE_BYTES)?;
    let less = found? < wanted.parse().ok()?;
    less.then_some(*wanted)
}

/// Reads the settings of a topic or a broker.
async fn describe(
    admin: &Admin,
    resource: ResourceSpecifier<'_>,
    timeout: Duration,
) -> anyhow::Result<ConfigResource> {
    let options = AdminOptions::new().request_timeout(Some(timeout));
    let described = admin.describe_configs(&[resource], &options).await?.pop();
    Ok(described
        .context("the answer is empty")?
        .map_err(KafkaError::AdminOp)?)
}

fn value<T: std::str::FromStr>(settings: &ConfigResource, key: &str) -> Option<T> {
    settings.get(key)?.value.as_ref()?.parse().ok()
}

/// The form in which manifests, exports and source positions store the id of a topic.
#[must_use]
pub fn topic_id_text(id: u128) -> String {
    format!("{id:032x}")
}

fn policy(compact: bool) -> &'static str {
    if compact { "compact" } else { "delete" }
}

/// Why the brokers have rejected a request.
struct Refusal {
    code: RDKafkaErrorCode,
    words: String,
}

impl Refusal {
    fn with_context(self, context: String) -> anyhow::Error {
        let refusal = BrokerRefusal {
            error: KafkaError::AdminOp(self.code),
            words: self.words,
        };
        anyhow::Error::new(refusal).context(context)
    }

    fn of_creation(self, topic: &str, replicas: i32) -> anyhow::Error {
        let advice = match (self.code, replicas) {
            (RDKafkaErrorCode::InvalidReplicationFactor, 1..) => {
                format!(": fewer than {replicas} brokers are running, see --replication-factor")
            }
            (RDKafkaErrorCode::InvalidReplicationFactor, _) => {
                ": too few brokers are running, see --replication-factor".to_owned()
            }
            _ => String::new(),
        };
        self.with_context(format!("cannot create topic {topic}{advice}"))
    }
}

/// Does `code` mean that the cluster accepts this request from no user? Managed products answer so for settings that they lack.
fn is_unsupported(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::{
        InvalidConfig, InvalidRequest, PolicyViolation, UnsupportedFeature, UnsupportedVersion,
    };
    matches!(
        code,
        PolicyViolation | InvalidConfig | InvalidRequest | UnsupportedFeature | UnsupportedVersion
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_replicas_are_expected_than_brokers_or_the_setting_allow() {
        for (replication, brokers, expected) in [
            (-1, 1, 1),
            (-1, 2, 2),
            (-1, 9, 3),
            (1, 9, 1),
            (2, 9, 2),
            (5, 9, 3),
            (3, 1, 1),
        ] {
            let found = expected_replicas(replication, brokers);
            assert_eq!(found, expected, "{replication} {brokers}");
        }
    }

    #[test]
    fn a_topic_that_takes_less_than_may_be_written_is_found() {
        let other = ("retention.ms", "1");
        let bytes = LARGEST_RECORD_BYTES as u64;
        let cases = [
            (vec![], Some(1), None),
            (vec![other], Some(1), None),
            (vec![other, LARGE_RECORDS], Some(bytes), None),
            (vec![LARGE_RECORDS], Some(bytes - 1), Some(LARGE_RECORDS.1)),
            (vec![LARGE_RECORDS], None, None),
        ];
        for (config, found, expected) in cases {
            assert_eq!(too_small(&config, found), expected, "{config:?} {found:?}");
        }
    }
}
