//! The state service's answer to "can an alarm get through?". It is the field `alerting` of `GET /v1/agents`, and the
//! page's headline, the notifier's watchdog and the heartbeat all go by it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether the reports of agents can become alarms. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct AlertingStatus {
    /// Empty if all is well. Those that block alarms come first.
    pub problems: Vec<AlertingProblem>,
    /// When a report last counted; null if none has since the instances started.
    pub last_counted_ms: Option<i64>,
    /// The expected agents that are silent, and the steady ones that have missed their reports; at most 200.
    pub silent_agents: Vec<String>,
    /// The silence for all objects that is in force, or else the next one.
    pub planned_work: Option<PlannedWork>,
    /// When a silence for patterns was last set or ended; null if none was. While a partition is behind, this shows which
    /// of two responses has the later `planned_work`.
    pub silences_changed_ms: Option<i64>,
}

/// The row of the instances topic from which a notifier learns the planned work while the service is down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredWork {
    /// As in [`AlertingStatus`].
    pub planned_work: Option<PlannedWork>,
    /// As in [`AlertingStatus`].
    pub silences_changed_ms: Option<i64>,
}

impl StoredWork {
    /// The key of the row.
    pub const KEY: &str = "(planned work)";
}

/// Planned work excuses outages for at most this time, in ms. A longer silence is probably a mistake.
const MAX_EXCUSE_MS: i64 = 12 * 3_600_000;

/// A time in which all objects are silenced. Outages are expected in its first 12 hours. Times are in ms since 1970.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[non_exhaustive]
pub struct PlannedWork {
    /// When the silence begins.
    pub from_ms: i64,
    /// When it ends.
    pub until_ms: i64,
}

impl PlannedWork {
    /// The time between these two.
    #[must_use]
    pub fn new(from_ms: i64, until_ms: i64) -> Self {
        Self { from_ms, until_ms }
    }

    /// Is the silence in force at this time?
    #[must_use]
    pub fn covers(self, at_ms: i64) -> bool {
        (self.from_ms..self.until_ms).contains(&at_ms)
    }

    /// Is the silence in force at this time, and has it lasted less than 12 hours?
    #[must_use]
    pub fn excuses(self, at_ms: i64) -> bool {
        self.covers(at_ms) && at_ms.saturating_sub(self.from_ms) < MAX_EXCUSE_MS
    }
}

/// A reason why an alarm may not get through.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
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
    /// Agents that have reported at a steady pace have stopped, and too few are left.
    AgentSilent,
    /// Alarms rest on the votes of an agent that has fallen silent.
    StaleVotes,
    /// Reports of trouble were forwarded too late to count, as after a stop of the service.
    TroubleMissed,
    /// Topics have fewer replicas than the cluster allows, so the loss of a broker can lose data.
    FewReplicas,
    /// Objects cannot get an alarm, because agents have stopped repeating their votes about them.
    VotersLost,
    /// The file with a lookup table has changed, but cannot be used.
    StaleTable,
    /// A source topic is missing, or some of its partitions have stalled. The other sources go on.
    SourceStalled,
    /// A topic has lost a setting that the service needs, and may not restore.
    TopicSetting,
    /// A reason of a later release.
    #[serde(other)]
    Other,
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
