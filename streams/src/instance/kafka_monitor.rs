//! Checks regularly for changes by operators that would otherwise be noticed late or never: deleted topics, revoked
//! permissions, partitions added to the input topic, and consumers that use the application id as their group id.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use common::{
    kafka::{
        self, KafkaArgs,
        permissions::{self, AclCheck, MissingAcls, Need, Operation},
        topics::TopicNames,
    },
    process::config::program,
};
use rdkafka::{TopicPartitionList, consumer::Consumer as _, groups::GroupInfo};

use crate::threads::spawn_thread;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Time until the first check, and until a new finding is checked again.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The permissions that an instance needs.
#[must_use]
pub fn needs(application_id: &str, names: &TopicNames) -> Vec<Need> {
    use Operation::{Create, Read, Write};
    let both = [
        &names.reports,
        &names.states,
        &names.changelog,
        &names.instances,
        &names.plans,
    ];
    let both = both.map(|name| Need::topic(name, &[Create, Read, Write]));
    let others = [
        Need::topic(&names.dead_letters, &[Create, Write]),
        Need::group(application_id, &[Read]),
        Need::transactional_ids(&format!("{application_id}-")),
    ];
    both.into_iter().chain(others).collect()
}

/// The permissions that an instance needs for the archive topic.
#[must_use]
pub fn archive_need(names: &TopicNames) -> Need {
    use Operation::{Create, Read, Write};
    Need::topic(names.archive(), &[Create, Read, Write])
}

/// The error message if the input topic has fewer partitions than the state of the application.
#[must_use]
pub fn too_few_partitions(topic: &str, found: u32, state: u32) -> String {
    let id = topic.strip_suffix(".reports").unwrap_or(topic);
    let changelog = format!("{id}.changelog");
    format!(
        "topic {topic} has {found} partitions, and the state of this application has {state}: add the missing ones \
         with `kafka-topics --alter --topic {topic} --partitions {state}`. If somebody has added partitions to \
         {changelog} instead, run `{reset}`",
        reset = reset_command(&changelog)
    )
}

/// The error message if the changelog was deleted, and the application has processed reports. A new changelog would be
/// empty, and the stores would be discarded because they do not match it.
#[must_use]
pub fn deleted_changelog(topic: &str) -> String {
    format!(
        "topic {topic}, which had the state of all objects, was deleted: stop all instances, and run `{}`; the state is \
         then built again from the reports and commands that Kafka still has",
        reset_command(topic)
    )
}

/// The command that resets the application with this changelog.
#[must_use]
pub fn reset_command(changelog: &str) -> String {
    let id = changelog.strip_suffix(".changelog").unwrap_or(changelog);
    format!("{} reset --application-id {id} --execute", program())
}

/// The error message if an operator has changed the number of partitions of the changelog.
#[must_use]
pub fn grown_changelog(topic: &str, found: u32, state: u32) -> String {
    format!(
        "topic {topic} has {found} partitions, and the state of this application is on {state}: most objects would be \
         looked for on the wrong one. Kafka cannot remove partitions, so stop all instances, and run `{}`; \
         the state is then built again from the reports and commands that Kafka still has",
        reset_command(topic)
    )
}

/// Settings of the monitor.
pub struct MonitorSettings {
    /// The Kafka client for the checks. Another thread polls and reconnects it.
    pub client: Arc<kafka::Consumer>,
    /// Application id; also the consumer group.
    pub application_id: String,
    /// Names of the application's topics.
    pub names: TopicNames,
    /// The permissions to check. All their topics must exist.
    pub needs: Vec<Need>,
    /// Connection settings for Kafka.
    pub kafka: KafkaArgs,
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Findings {
    /// Number of partitions of the input topic, if known.
    pub partitions: Option<u32>,
    /// Id of the input topic, which changes when it is deleted and created again. `None` unless the brokers tell the ids
    /// of both the input topic and the changelog.
    pub input_id: Option<u128>,
    /// Id of the states topic, if the brokers tell it.
    pub states_id: Option<u128>,
    /// Members of the application's consumer group. There should be none: instances commit offsets in transactions and
    /// do not join the group. A member can overwrite the application's offsets.
    pub strangers: Vec<String>,
    /// Deleted topics and missing permissions, with what to do; `None` if there are none.
    pub obstacle: Option<String>,
}

/// Starts the monitor in its own thread. It ends when the returned sender is dropped.
///
/// # Errors
/// Fails if the thread cannot be started.
pub fn start(
    settings: MonitorSettings,
    on: impl Fn(Findings) + Send + 'static,
) -> anyhow::Result<mpsc::Sender<()>> {
    let (stop, stopped) = mpsc::channel();
    spawn_thread("kafka-monitor", move || {
        let (mut pause, mut before) = (RECHECK_DELAY, None);
        while stopped.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Timeout) {
            pause = CHECK_INTERVAL;
            match look(&settings) {
                // Report a problem only after two equal checks: a broker that has just started may not know all
                // topics yet.
                Ok(findings) if findings.obstacle != before => {
                    before = findings.obstacle;
                    pause = RECHECK_DELAY;
                }
                Ok(findings) => on(findings),
                Err(error) => tracing::debug!(
                    error = format!("{error:#}"),
                    "cannot check the topics and the consumer group"
                ),
            }
        }
    })?;
    Ok(stop)
}

fn look(settings: &MonitorSettings) -> anyhow::Result<Findings> {
    let client = &settings.client;
    let mut answer = permissions::ask(client.client(), &settings.needs, REQUEST_TIMEOUT)?;
    // This request needs the consumer group. If it fails, check whether the brokers refuse access to the group.
    let mut input = TopicPartitionList::new();
    input.add_partition(&settings.names.reports, 0);
    if client.committed_offsets(input, REQUEST_TIMEOUT).is_err() {
        let refused =
            permissions::refused_groups(&settings.kafka, &settings.needs, REQUEST_TIMEOUT);
        answer.lacking.extend(refused);
    }
    let obstacle = obstacle(&answer, &settings.names.changelog);
    let strangers = match client.fetch_group_list(Some(&settings.application_id), REQUEST_TIMEOUT) {
        Ok(groups) => {
            let members = groups.groups().iter().flat_map(GroupInfo::members);
            members
                .map(|member| format!("{} at {}", member.client_id(), member.client_host()))
                .collect()
        }
        // The finding about topics or permissions explains this error.
        Err(_) if obstacle.is_some() => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    Ok(Findings {
        partitions: answer.partitions(&settings.names.reports),
        input_id: answer
            .id(&settings.names.changelog)
            .and(answer.id(&settings.names.reports)),
        states_id: answer.id(&settings.names.states),
        strangers,
        obstacle,
    })
}

/// Deleted topics and missing permissions, with what to do; `None` if there are none.
fn obstacle(answer: &AclCheck, changelog: &str) -> Option<String> {
    let absent: Vec<&str> = answer.absent().collect();
    if absent.contains(&changelog) {
        return Some(deleted_changelog(changelog));
    }
    if !absent.is_empty() {
        return Some(format!(
            "deleted topics: {}; restart an instance, which creates what is missing",
            absent.join(", ")
        ));
    }
    let lacking = &answer.lacking;
    (!lacking.is_empty()).then(|| MissingAcls(lacking.clone()).to_string())
}
