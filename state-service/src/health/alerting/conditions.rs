//! The table of the conditions that the state service reports: the reason, the level, the delay and the words of each one. To
//! add one, add a [`Condition`] and its row, and create it where it is detected. Times are in ms.
//!
//! The notifier has a table of its own, with the messages that it sends if such a problem lasts.

use common::http::alerting::{AlertingProblem, ProblemReason};
use streams::worker::losses::TopicLoss;
use voting::agents::missed::MissedTrouble;

use super::losses::Loss;
use crate::cluster::lag::MAX_LAG_MS;

/// Lost reports are shown for this time.
const LOSS_SHOWN_MS: i64 = 2 * 60_000;
/// Records that Kafka has lost are mostly missed at a start, so they are shown until the notifier has surely started, too.
const TOPIC_LOSS_SHOWN_MS: i64 = 15 * 60_000;
/// An agent is blind if its records have lacked a field for this time.
const BLIND_AFTER_MS: i64 = 5 * 60_000;

/// Something that may keep an alarm from getting through, with the facts that its sentence needs.
pub(in crate::health) enum Condition<'a> {
    PartitionNotProcessed,
    PartitionBehind {
        behind_ms: i64,
    },
    /// An instance that has partitions is not ready.
    InstanceNotReady {
        instance: &'a str,
        why: &'a str,
    },
    SourceTopicStopped {
        why: &'a str,
    },
    SourceTopicBehind {
        why: &'a str,
    },
    /// The copier goes on without some or all partitions of the `topic`.
    SourceStalled {
        topic: &'a str,
        why: &'a str,
    },
    /// Too few agents are left, and an expected one is among the `missing`.
    ExpectedAgentsMissing {
        needed: usize,
        counting: usize,
        missing: String,
    },
    /// Steady agents were enough, and no others have taken their place. `flag` would make them expected.
    SteadyAgentsMissing {
        needed: usize,
        steady: usize,
        missing: String,
        flag: String,
    },
    /// The installation is not finished, or has further agents that have had nothing to say for a day.
    TooFewAgentsKnown {
        needed: usize,
        counting: usize,
    },
    VotersLost {
        needed: usize,
        objects: String,
        agents: String,
        at_ms: i64,
    },
    /// A silent agent still votes for this number of `alarms`.
    StaleVotes {
        agent_id: &'a str,
        alarms: u64,
    },
    /// Records whose agent is not known.
    DeadLetters {
        partition: u32,
        loss: Loss,
    },
    SourceDeadLetters {
        topic: &'a str,
        loss: Loss,
    },
    /// Kafka has deleted or cut off records of a source topic, or of the reports topic.
    RecordsLost {
        topic: &'a str,
        loss: &'a TopicLoss,
    },
    ReportsNotStored {
        loss: Loss,
    },
    /// No report of the agent has counted since the loss. If it is missing, the loss explains why.
    AgentReportsLost {
        agent: NamedAgent<'a>,
        loss: &'a Loss,
        is_missing: bool,
    },
    SomeAgentReportsLost {
        agent: NamedAgent<'a>,
        loss: &'a Loss,
    },
    /// Records have needed this `field` to be judged, and none has had it.
    AgentBlind {
        agent: NamedAgent<'a>,
        field: &'a str,
        lasted_ms: i64,
    },
    /// The agent's log names only proxies.
    ClientsHidden {
        agent_id: &'a str,
        why: &'a str,
    },
    StaleTable {
        instance: &'a str,
        file: &'a str,
        why: &'a str,
    },
    TroubleMissed(&'a MissedTrouble),
    LoginRefused {
        address: &'a str,
        agent_id: &'a str,
        at_ms: i64,
    },
    /// `which` is the sentence that names the topics.
    FewReplicas {
        which: &'a str,
    },
    WrongTimestamps {
        remedy: &'a str,
    },
    LowDiskSpace {
        instance: &'a str,
        free_bytes: u64,
    },
}

/// The agent that a lost report names.
#[derive(Clone, Copy)]
pub(in crate::health) struct NamedAgent<'a> {
    pub(super) id: &'a str,
    /// Anybody can invent names, and each name would be a warning of its own. So a problem is only about a known agent.
    pub(super) is_known: bool,
}

/// A row of the table.
struct Row {
    reason: ProblemReason,
    level: Level,
    shown: Shown,
    detail: String,
}

#[derive(PartialEq, Eq)]
enum Level {
    /// It blocks alarms.
    Outage,
    /// The notifier sends a message that does not page.
    Warning,
    /// Only the page shows it.
    Hint,
}

/// When a condition that was detected is a problem.
enum Shown {
    WhileItLasts,
    /// Once it has lasted longer than `wait_ms`.
    After {
        wait_ms: i64,
        lasted_ms: i64,
    },
    /// For `shown_ms` after an event.
    For {
        shown_ms: i64,
        at_ms: i64,
    },
    /// As long as its detector remembers the event.
    Since {
        at_ms: i64,
    },
}

impl Condition<'_> {
    fn row(&self) -> Row {
        match self {
            Self::PartitionNotProcessed => Row {
                reason: ProblemReason::PartitionStopped,
                level: Level::Outage,
                shown: Shown::WhileItLasts,
                detail: "a partition is not being processed; see /readyz of the state service's instances".to_owned(),
            },
            Self::PartitionBehind { behind_ms } => Row {
                reason: ProblemReason::PartitionBehind,
                level: Level::Outage,
                shown: Shown::After {
                    wait_ms: MAX_LAG_MS,
                    lasted_ms: *behind_ms,
                },
                detail: format!(
                    "a partition is {} s behind; see /readyz of the state service's instances",
                    behind_ms / 1_000
                ),
            },
            Self::InstanceNotReady { instance, why } => Row {
                reason: ProblemReason::PartitionStopped,
                level: Level::Outage,
                shown: Shown::WhileItLasts,
                detail: format!("instance {instance} is not ready: {why}"),
            },
            Self::SourceTopicStopped { why } => Row {
                reason: ProblemReason::PartitionStopped,
                level: Level::Outage,
                shown: Shown::WhileItLasts,
                detail: (*why).to_owned(),
            },
            Self::SourceTopicBehind { why } => Row {
                reason: ProblemReason::PartitionBehind,
                level: Level::Outage,
                shown: Shown::WhileItLasts,
                detail: (*why).to_owned(),
            },
            Self::SourceStalled { why, .. } => Row {
                reason: ProblemReason::SourceStalled,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: (*why).to_owned(),
            },
            Self::ExpectedAgentsMissing { needed, counting, missing } => Row {
                reason: ProblemReason::TooFewAgents,
                level: Level::Outage,
                shown: Shown::WhileItLasts,
                detail: format!(
                    "too few agents report: an alarm needs {needed}, and the votes of {counting} count{missing}: start or unmute them"
                ),
            },
            Self::SteadyAgentsMissing { needed, steady, missing, flag } => Row {
                reason: ProblemReason::AgentSilent,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: format!(
                    "too few agents report steadily: an alarm needs {needed}, and the steady ones are now {steady}{missing}. To make this an outage, set {flag}"
                ),
            },
            Self::TooFewAgentsKnown { needed, counting } => Row {
                reason: ProblemReason::TooFewAgents,
                level: Level::Hint,
                shown: Shown::WhileItLasts,
                detail: format!(
                    "too few agents report: an alarm needs {needed}, and the votes of {counting} count"
                ),
            },
            Self::VotersLost { needed, objects, agents, at_ms } => Row {
                reason: ProblemReason::VotersLost,
                level: Level::Warning,
                shown: Shown::Since { at_ms: *at_ms },
                detail: format!(
                    "an alarm needs {needed}, and fewer agents still report on {objects}; stopped: {agents}"
                ),
            },
            Self::StaleVotes { agent_id, alarms } => Row {
                reason: ProblemReason::StaleVotes,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: format!(
                    "agent {agent_id} is silent, but its old votes still count for {alarms} alarm{}: mute it, or discard each vote on the object's page",
                    if *alarms == 1 { "" } else { "s" }
                ),
            },
            Self::DeadLetters { partition, loss } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: Shown::while_recent(loss),
                detail: format!("reports on partition {partition} become dead letters: {}", loss.reason),
            },
            Self::SourceDeadLetters { topic, loss } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: Shown::while_recent(loss),
                detail: format!("records of the source topic {topic} become dead letters: {}", loss.reason),
            },
            Self::RecordsLost { topic, loss } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: Shown::For {
                    shown_ms: TOPIC_LOSS_SHOWN_MS,
                    at_ms: loss.at_ms,
                },
                detail: format!("topic {topic} has lost records: {}", loss.describe()),
            },
            Self::ReportsNotStored { loss } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: Shown::while_recent(loss),
                detail: format!("Kafka has not confirmed reports that came by HTTP, and their client has stopped waiting: {}", loss.reason),
            },
            Self::AgentReportsLost { agent, loss, is_missing } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: match is_missing {
                    true => Shown::Since { at_ms: loss.at_ms },
                    false => Shown::while_recent(loss),
                },
                detail: format!("reports of agent {} do not count: {}", agent.id, loss.reason),
            },
            Self::SomeAgentReportsLost { agent, loss } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: Shown::while_recent(loss),
                detail: format!("some reports of agent {} do not count: {}", agent.id, loss.reason),
            },
            Self::AgentBlind { agent, field, lasted_ms } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: Shown::After {
                    wait_ms: BLIND_AFTER_MS,
                    lasted_ms: *lasted_ms,
                },
                detail: format!(
                    "agent {} may be blind: its records are skipped, because they lack the field {field}. If that was renamed, correct the \
                     mapping. If such records are harmless, skip them with `is not defined`",
                    agent.id
                ),
            },
            Self::ClientsHidden { why, .. } => Row {
                reason: ProblemReason::ReportsLost,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: (*why).to_owned(),
            },
            Self::StaleTable { instance, file, why } => Row {
                reason: ProblemReason::StaleTable,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: format!("instance {instance} cannot use the new {file}: {why}"),
            },
            Self::TroubleMissed(missed) => Row {
                reason: ProblemReason::TroubleMissed,
                level: Level::Warning,
                shown: Shown::Since { at_ms: missed.first_ms },
                // The objects come last, because messages cut a long text.
                detail: format!(
                    "reports have arrived after their time or without a reliable one, or other reports have overtaken them on another topic or partition. \
                     They may have been enough for an alarm, so check {}",
                    missed_objects(missed)
                ),
            },
            Self::LoginRefused { address, agent_id, at_ms } => Row {
                reason: ProblemReason::LoginRefused,
                // A caller without a login must not be able to page anybody.
                level: Level::Warning,
                shown: Shown::Since { at_ms: *at_ms },
                detail: format!(
                    "a report from {address} was rejected because its login failed, and agent {agent_id} has not reported since: check its token"
                ),
            },
            Self::FewReplicas { which } => Row {
                reason: ProblemReason::FewReplicas,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: (*which).to_owned(),
            },
            Self::WrongTimestamps { remedy } => Row {
                reason: ProblemReason::TopicSetting,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: (*remedy).to_owned(),
            },
            Self::LowDiskSpace { instance, free_bytes } => Row {
                reason: ProblemReason::LowDiskSpace,
                level: Level::Warning,
                shown: Shown::WhileItLasts,
                detail: format!(
                    "the disk of instance {instance} has only {} MiB free: free up space",
                    free_bytes >> 20
                ),
            },
        }
    }

    /// The problem for the API; `None` if it is too early or too late to show it.
    pub(super) fn problem(&self, now_ms: i64) -> Option<AlertingProblem> {
        let row = self.row();
        let (is_shown, at_ms) = match row.shown {
            Shown::WhileItLasts => (true, None),
            Shown::After { wait_ms, lasted_ms } => (lasted_ms > wait_ms, None),
            Shown::For { shown_ms, at_ms } => {
                // The event may be dated by the clock of another instance, which can be ahead.
                let ages = -MAX_LAG_MS..=shown_ms;
                (ages.contains(&now_ms.saturating_sub(at_ms)), Some(at_ms))
            }
            Shown::Since { at_ms } => (true, Some(at_ms)),
        };
        let mut problem = AlertingProblem::new(row.reason, row.level == Level::Outage, row.detail);
        problem.at_ms = at_ms;
        problem.agent_id = self.agent_id().map(str::to_owned);
        is_shown.then_some(problem)
    }

    /// The agent that the problem is about. The notifier sends a warning of its own for each agent.
    fn agent_id(&self) -> Option<&str> {
        match self {
            Self::StaleVotes { agent_id, .. } | Self::ClientsHidden { agent_id, .. } => {
                Some(agent_id)
            }
            // A topic is its records' agent, unless a mapping names others.
            Self::SourceDeadLetters { topic, .. } | Self::SourceStalled { topic, .. } => {
                Some(topic)
            }
            Self::AgentReportsLost { agent, .. }
            | Self::SomeAgentReportsLost { agent, .. }
            | Self::AgentBlind { agent, .. } => agent.is_known.then_some(agent.id),
            _ => None,
        }
    }
}

impl Shown {
    fn while_recent(loss: &Loss) -> Self {
        Self::For {
            shown_ms: LOSS_SHOWN_MS,
            at_ms: loss.at_ms,
        }
    }
}

fn missed_objects(missed: &MissedTrouble) -> String {
    let mut objects = Vec::from_iter(missed.objects.iter().map(String::as_str));
    if missed.has_more_objects {
        objects.push("and others");
    }
    objects.join(", ")
}
