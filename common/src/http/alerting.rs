//! The state service's answer to "can an alarm get through?". It is the field `alerting` of `GET /v1/agents`, and the
//! page's headline, the notifier's watchdog and the heartbeat all go by it.

use serde::{Deserialize, Serialize};

/// Whether the reports of agents can become alarms. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AlertingStatus {
    /// Empty if all is well. Those that block alarms come first.
    pub problems: Vec<AlertingProblem>,
    /// When a report last counted; null if none has since the instances started.
    pub last_counted_ms: Option<i64>,
}

/// A reason why an alarm may not get through.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AlertingProblem {
    /// The kind of problem.
    pub reason: ProblemReason,
    /// Is it an outage if it lasts? Other problems are warnings or hints.
    pub blocks_alarms: bool,
    /// A sentence for people. It can quote text from agents.
    pub detail: String,
    /// The agent that the problem is about, if that is known.
    pub agent_id: Option<String>,
    /// When it last happened, in ms since 1970; null for a problem that lasts.
    pub at_ms: Option<i64>,
}

/// The kinds of [`AlertingProblem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemReason {
    /// No instance processes a partition.
    PartitionStopped,
    /// Reports wait in Kafka.
    PartitionBehind,
    /// Reports arrive and do not count.
    ReportsLost,
    /// Fewer agents count than an alarm needs.
    TooFewAgents,
    /// Requests are refused for their login, and they may come from an agent.
    LoginRefused,
    /// The disk of an instance is almost full.
    LowDiskSpace,
    /// An agent that has reported at a steady pace has stopped.
    AgentSilent = 7,
    /// Alarms rest on the votes of an agent that has fallen silent.
    StaleVotes,
    /// Reports of trouble were forwarded too late to count, as after a stop of the service.
    TroubleMissed,
    /// A reason of a later release.
    // Programs can have cast this variant to its number.
    #[serde(other)]
    Other = 6,
}

impl AlertingProblem {
    /// A problem that lasts, and is not about one agent.
    #[must_use]
    pub fn new(reason: ProblemReason, blocks_alarms: bool, detail: String) -> Self {
        Self {
            reason,
            blocks_alarms,
            detail,
            agent_id: None,
            at_ms: None,
        }
    }
}
