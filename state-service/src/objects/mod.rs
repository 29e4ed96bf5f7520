//! What the API does with objects, without HTTP: it reads and lists them, follows their changes and incidents, and executes commands.
//!
//! Functions take parsed values and return an [`ObjectError`]. Reads find the object's owner through
//! [`cluster`](crate::cluster). Commands go to the reports topic, and the owner applies them from there.

use std::sync::Arc;

use common::avro::registry::Registry;
use streams::task::processor::{EARLIER_RELEASE, Reason};
use voting::agents::late::LateReports;

use crate::cluster::{Cluster, ClusterError, position::RecordPosition};

mod batcher;
pub(crate) mod bulk;
pub(crate) mod commands;
pub(crate) mod encoder;
pub(crate) mod example;
pub(crate) mod execute;
pub(crate) mod filter;
pub(crate) mod idn;
pub(crate) mod incidents;
pub(crate) mod legacy;
pub(crate) mod list;
pub(crate) mod plain_list;
mod producers;
pub(crate) mod read;
mod scan;
pub(crate) mod scenario;
pub(crate) mod silences;
pub(crate) mod summary;
pub(crate) mod values;
pub(crate) mod watch;
pub(crate) mod writer;

/// The objects of a running scenario.
pub(crate) struct ObjectService {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) writer: writer::ReportsWriter,
    pub(crate) scenario: Arc<dyn scenario::AnyScenario>,
    pub(crate) registry: Registry,
    pub(crate) late: Arc<LateReports>,
    pub(crate) max_object_id_bytes: usize,
    /// The last list of each form. Locked while a list is built.
    pub(crate) last_lists: tokio::sync::Mutex<[Option<plain_list::BuiltList>; 3]>,
}

pub(crate) type ObjectResult<T> = Result<T, ObjectError>;

/// Why a request about objects has failed. The text is for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ObjectError {
    /// An id or a parameter cannot be parsed.
    #[error("{0}")]
    Malformed(String),
    /// A report or a command can be parsed, but breaks a rule.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    TooLarge(String),
    #[error(
        "{login:?} cannot report as {agent:?}, unless its `agents` in the access file allow that"
    )]
    OtherAgent { login: String, agent: String },
    #[error("object {0:?} is not known; no report about it has been processed")]
    UnknownObject(String),
    #[error("{0}")]
    UnknownMapping(String),
    #[error("already acknowledged")]
    AlreadyAcknowledged,
    #[error("nothing was changed, because an incident has ended or begun since you saw the object")]
    IncidentChanged,
    #[error("nothing was changed, because {0}: read the object again before you retry")]
    VersionChanged(String),
    #[error("{0}")]
    TooLateToUndo(String),
    #[error("the record at position {position} became a dead letter: {}: {detail}", reason.map_or("refused", Reason::name))]
    DeadLetter {
        position: RecordPosition,
        reason: Option<Reason>,
        detail: String,
    },
    #[error("Kafka did not confirm the record; it may or may not be applied later")]
    NotConfirmed,
    #[error(
        "Kafka refused the record or its batch as too large: set max.message.bytes of the reports topic to at least 1048588"
    )]
    TooLargeForTopic,
    #[error("other requests use all memory for HTTP: try again, or raise --memory-mb")]
    Overloaded,
    #[error(
        "the schema registry has not yet accepted the schema with check_id, began_at_ms and valid_until_ms: try again, or see the log of the service"
    )]
    ChecksNotRegistered,
    #[error("the instances may have different rules, and {0}; try again after the rollout")]
    Rollout(String),
    #[error("{EARLIER_RELEASE}")]
    EarlierRelease,
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl ObjectError {
    pub(crate) fn internal(error: impl std::fmt::Display) -> Self {
        ClusterError::internal(error).into()
    }

    pub(crate) fn invalid(error: impl std::fmt::Display) -> Self {
        Self::Invalid(error.to_string())
    }
}
