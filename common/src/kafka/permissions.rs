//! The permissions that a program needs from the brokers, and how to grant those it lacks.

use std::{fmt, time::Duration};

use rdkafka::{
    ClientContext,
    client::Client,
    error::{KafkaResult, RDKafkaErrorCode},
};

pub use super::access::{Access, Operation};
use super::{
    KafkaArgs,
    access::{self, TopicAccess},
    errors,
};

/// Something in Kafka for which a program needs permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resource {
    /// The topic with this name.
    Topic(String),
    /// The consumer group with this id.
    Group(String),
    /// All transactional ids that begin with this prefix. Brokers do not tell a client which operations it may do with
    /// them.
    TransactionalIds(String),
}

/// Operations that a program needs on a resource. `Display` writes them as options of `kafka-acls`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need {
    /// The topic, group or transactional ids that the program uses.
    pub resource: Resource,
    /// The operations that the program needs on the resource.
    pub operations: Vec<Operation>,
}

impl Need {
    /// A need for these operations on the topic `name`.
    #[must_use]
    pub fn topic(name: &str, operations: &[Operation]) -> Self {
        Self {
            resource: Resource::Topic(name.to_owned()),
            operations: operations.to_vec(),
        }
    }

    /// A need for these operations on the consumer group `id`.
    #[must_use]
    pub fn group(id: &str, operations: &[Operation]) -> Self {
        Self {
            resource: Resource::Group(id.to_owned()),
            operations: operations.to_vec(),
        }
    }

    /// A need to use all transactional ids that begin with `prefix`.
    #[must_use]
    pub fn transactional_ids(prefix: &str) -> Self {
        Self {
            resource: Resource::TransactionalIds(prefix.to_owned()),
            operations: vec![Operation::Write],
        }
    }

    /// The operations of this need that `access` does not allow; `None` if it allows all of them.
    #[must_use]
    pub fn lacking(&self, access: &Access) -> Option<Self> {
        let lacks = |operation: &Operation| match access {
            Access::Allowed(allowed) => {
                *operation != Operation::Create && !allowed.contains(operation)
            }
            Access::Refused => true,
            Access::Absent => *operation == Operation::Create,
            Access::Untold => false,
        };
        let operations: Vec<Operation> = self.operations.iter().copied().filter(lacks).collect();
        (!operations.is_empty()).then(|| Self {
            resource: self.resource.clone(),
            operations,
        })
    }
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for operation in &self.operations {
            write!(f, "--operation {operation:?} ")?;
        }
        match &self.resource {
            Resource::Topic(name) => write!(f, "--topic {name}"),
            Resource::Group(id) => write!(f, "--group {id}"),
            Resource::TransactionalIds(prefix) => {
                write!(
                    f,
                    "--transactional-id {prefix} --resource-pattern-type prefixed"
                )
            }
        }
    }
}

/// The error that a program lacks permissions. The program can continue without a restart as soon as they are granted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct MissingAcls(pub Vec<Need>);

impl MissingAcls {
    /// Returns the missing permissions if they explain `error`, which happened while topics were created and checked.
    /// Otherwise returns `error`. Brokers do not say whether a program may create a topic, so `Create` is listed as
    /// missing for each topic that does not exist. If nothing else is missing, it explains `error` only if the brokers
    /// have refused an operation.
    #[must_use]
    pub fn or(self, error: anyhow::Error) -> anyhow::Error {
        let mut needs = self.0.iter();
        let may_be_allowed = needs.all(|need| need.operations == [Operation::Create]);
        let code = errors::cause(&error).and_then(errors::code);
        let refusals = [
            RDKafkaErrorCode::TopicAuthorizationFailed,
            RDKafkaErrorCode::ClusterAuthorizationFailed,
        ];
        let is_refused = code.is_some_and(|code| refusals.contains(&code));
        if may_be_allowed && !is_refused {
            error
        } else {
            self.into()
        }
    }
}

impl fmt::Display for MissingAcls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the brokers refuse what this program needs; for its user, run kafka-acls --add with",
        )?;
        for (index, need) in self.0.iter().enumerate() {
            f.write_str(if index == 0 { " " } else { ", and with " })?;
            write!(f, "{need}")?;
        }
        let creates = |need: &Need| need.operations.contains(&Operation::Create);
        if self.0.iter().any(creates) {
            f.write_str(" (Create is only needed for a topic that does not exist)")?;
        }
        Ok(())
    }
}

/// The brokers' answer to [`ask`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AclCheck {
    /// What the brokers say about each topic that was asked about.
    pub topics: Vec<TopicAccess>,
    /// The permissions that the program lacks.
    pub lacking: Vec<Need>,
}

impl AclCheck {
    /// The names of the topics that do not exist.
    pub fn absent(&self) -> impl Iterator<Item = &str> {
        let absent = self.topics.iter().filter(|t| t.access == Access::Absent);
        absent.map(|topic| topic.name.as_str())
    }

    /// The number of partitions of the topic `name`; `None` if the topic does not exist or may not be described.
    #[must_use]
    pub fn partitions(&self, name: &str) -> Option<u32> {
        let topic = self.topics.iter().find(|topic| topic.name == name)?;
        (topic.partitions > 0).then_some(topic.partitions)
    }

    /// The id of the topic `name`; see [`TopicAccess::id`].
    #[must_use]
    pub fn id(&self, name: &str) -> Option<u128> {
        self.topics.iter().find(|topic| topic.name == name)?.id
    }
}

/// Asks the brokers which operations on the topics in `needs` they allow. Never creates a topic. Blocks for up to
/// `within`.
///
/// # Errors
/// The brokers do not answer in time.
pub fn ask<C: ClientContext>(
    client: &Client<C>,
    needs: &[Need],
    within: Duration,
) -> KafkaResult<AclCheck> {
    let names = needs.iter().filter_map(|need| match &need.resource {
        Resource::Topic(name) => Some(name.as_str()),
        _ => None,
    });
    let names: Vec<&str> = names.collect();
    let topics = access::topics(client, &names, within)?;
    let access = |need: &Need| match &need.resource {
        Resource::Topic(name) => {
            let topic = topics.iter().find(|topic| topic.name == *name);
            topic.map_or(Access::Untold, |topic| topic.access.clone())
        }
        Resource::Group(_) | Resource::TransactionalIds(_) => Access::Untold,
    };
    let lacking = needs.iter().filter_map(|need| need.lacking(&access(need)));
    let lacking = lacking.collect();
    Ok(AclCheck { topics, lacking })
}

/// Returns the needs for consumer groups that the brokers refuse. Blocks for up to `within` for each group.
#[must_use]
pub fn refused_groups(kafka: &KafkaArgs, needs: &[Need], within: Duration) -> Vec<Need> {
    let is_refused = |need: &&Need| match &need.resource {
        Resource::Group(id) => access::refuses_group(&kafka.consumer("permissions", id), within),
        Resource::Topic(_) | Resource::TransactionalIds(_) => false,
    };
    needs.iter().filter(is_refused).cloned().collect()
}

#[cfg(test)]
mod tests {
    use rdkafka::error::KafkaError;

    use super::*;

    #[test]
    fn names_exactly_what_is_missing() {
        use Operation::{Create, Describe, Read, Write};
        let need = Need::topic("a.states", &[Create, Read, Write]);
        let cases = [
            (Access::of([Describe, Read, Write].into_iter()), None),
            (
                Access::of([Describe, Read].into_iter()),
                Some("--operation Write --topic a.states"),
            ),
            (
                Access::Refused,
                Some("--operation Create --operation Read --operation Write --topic a.states"),
            ),
            (Access::Absent, Some("--operation Create --topic a.states")),
            (Access::Untold, None),
            // A broker that does not support the question returns an empty list.
            (Access::of(std::iter::empty()), None),
        ];
        for (access, expected) in cases {
            let lacking = need.lacking(&access).map(|need| need.to_string());
            assert_eq!(lacking.as_deref(), expected, "{access:?}");
        }
    }

    /// `Create` is listed as missing for each topic that does not exist. So it need not be the cause of the error.
    #[test]
    fn a_topic_that_cannot_be_created_need_not_lack_a_permission() {
        let need =
            |operations: &[Operation]| MissingAcls(vec![Need::topic("a.states", operations)]);
        let failed = |code| anyhow::Error::new(KafkaError::AdminOp(code)).context("cannot create");
        let cases = [
            (
                need(&[Operation::Create]),
                failed(RDKafkaErrorCode::InvalidReplicationFactor),
                "cannot create",
            ),
            (
                need(&[Operation::Create]),
                failed(RDKafkaErrorCode::TopicAuthorizationFailed),
                "kafka-acls",
            ),
            (
                need(&[Operation::Create, Operation::Write]),
                failed(RDKafkaErrorCode::InvalidReplicationFactor),
                "kafka-acls",
            ),
        ];
        for (missing, error, expected) in cases {
            let why = missing.or(error).to_string();
            assert!(why.contains(expected), "{why}");
        }
    }

    #[test]
    fn says_how_to_grant_what_is_missing() {
        let missing = MissingAcls(vec![
            Need::group("a", &[Operation::Read]),
            Need::transactional_ids("a-"),
        ]);
        let expected = "the brokers refuse what this program needs; for its user, run kafka-acls --add with \
                        --operation Read --group a, and with --operation Write --transactional-id a- \
                        --resource-pattern-type prefixed";
        assert_eq!(missing.to_string(), expected);
    }
}
