//! What a message can be about. All subjects share the rules for grouping, retries and threads.

use serde::{Deserialize, Serialize};

use super::{agents::AgentStatus, conditions::ConditionLevel, outage::Outage, warning::Warning};
use crate::routing::RouteTarget;

/// The subject of an incident. It is stored as the optional field `agent`. Outages and
/// warnings are stored in the watchdog's checkpoint instead.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Option<Box<AgentStatus>>", into = "Option<Box<AgentStatus>>")]
pub(crate) enum Subject {
    /// An object of the state service.
    #[default]
    Object,
    /// An expected agent, with its status when its verdict last changed.
    Agent(Box<AgentStatus>),
    Outage(Box<Outage>),
    Warning(Box<Warning>),
}

impl Subject {
    pub(crate) fn is_object(&self) -> bool {
        matches!(self, Self::Object)
    }

    pub(crate) fn agent(&self) -> Option<&AgentStatus> {
        match self {
            Self::Agent(agent) => Some(agent),
            _ => None,
        }
    }

    pub(crate) fn outage(&self) -> Option<&Outage> {
        match self {
            Self::Outage(outage) => Some(outage),
            _ => None,
        }
    }

    pub(crate) fn warning(&self) -> Option<&Warning> {
        match self {
            Self::Warning(warning) => Some(warning),
            _ => None,
        }
    }

    /// Does the watchdog send the messages?
    pub(crate) fn is_of_watchdog(&self) -> bool {
        matches!(self, Self::Outage(_) | Self::Warning(_))
    }

    /// Is this a warning about an agent or of the watchdog? These have no reminders, and come last in a message.
    pub(crate) fn is_warning(&self) -> bool {
        matches!(self, Self::Agent(_) | Self::Warning(_))
    }

    /// What selects the routes of this subject, which is tracked under `id`.
    pub(crate) fn target<'a>(&'a self, id: &'a str) -> RouteTarget<'a> {
        let (condition, application_id) = match self {
            Self::Object => return RouteTarget::Object(id, &[]),
            Self::Agent(agent) => return RouteTarget::Agent(&agent.agent_id),
            Self::Outage(outage) => (outage.condition(), outage.scope.application_id()),
            Self::Warning(warning) => (
                warning.cause.condition(),
                Some(warning.cause.application_id.as_str()),
            ),
        };
        match condition.level {
            ConditionLevel::Warning => RouteTarget::Warning(application_id),
            ConditionLevel::Escalation | ConditionLevel::Outage(_) => {
                RouteTarget::Outage(application_id)
            }
        }
    }
}

impl From<Option<Box<AgentStatus>>> for Subject {
    fn from(agent: Option<Box<AgentStatus>>) -> Self {
        agent.map_or(Self::Object, Self::Agent)
    }
}

impl From<Subject> for Option<Box<AgentStatus>> {
    fn from(subject: Subject) -> Self {
        match subject {
            Subject::Agent(agent) => Some(agent),
            Subject::Object | Subject::Outage(_) | Subject::Warning(_) => None,
        }
    }
}
