//! The table of the conditions that the watchdog reports: the level, the delays and the words of each outage and warning.
//!
//! To add a warning, add a [`WarningKind`] and its row, and let a probe return a [`Finding`](super::warning::Finding) of that
//! kind. To add an outage, add a row for the [`ProbeFailure`] that a probe returns. A row names only what differs from
//! [`OUTAGE`] or [`WARNING`].

use std::time::Duration;

use common::{http::alerting::ProblemReason, schema::Severity};
use serde::{Deserialize, Serialize};

use super::outage::{OutageCause, ProbeFailure};

/// A row of the table.
///
/// The delays are those for the default `--outage-after` of one minute, and scale with that flag.
///
/// The sentences can have these placeholders: `{name}` is the application, and `{detail}` is what the probe has found. A warning
/// also has `{periods}`. An outage has `{began}`, and at its end `{ended}` and `{lasted}`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Condition {
    pub level: ConditionLevel,
    pub about: About,
    /// How long the condition must last before it is reported.
    wait: Duration,
    /// How long it must be absent before it ends.
    quiet: Duration,
    /// The label `alertname`.
    pub alert_name: &'static str,
    /// The verdict, with which the subject of the message begins.
    pub verdict: &'static str,
    /// What has happened, whether alarms still work, and what to do first.
    pub message: &'static [&'static str],
    pub end_verdict: &'static str,
    /// Empty if the condition ends without a message.
    pub end_message: &'static [&'static str],
}

/// Who is notified. If an open outage reaches a higher level, it is reported again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConditionLevel {
    /// Alarms get through, so pagers are not notified.
    Warning,
    /// A warning that only pagers get.
    Escalation,
    /// Alarms do not get through. Pagers are notified too, and the heartbeat stops.
    Outage(Broken),
}

/// The part of the alerting path that an outage affects, from the least to the most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Broken {
    /// The outage is already over when it is reported.
    Nothing,
    Delivery,
    /// The state service works, but reports a problem that blocks alarms.
    Voting,
    Partition,
    /// The notifier does not get the states.
    Reading,
    /// Kafka or the state service does not respond.
    Everything,
}

/// What a condition is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum About {
    Application,
    /// The message links to the page of agents, and its subject names the agent if that is known.
    Agent,
    /// The condition is fixed as soon as the channel accepts a message.
    Channel,
}

impl Condition {
    /// The time that the condition must last, if `--outage-after` is `after_ms`.
    pub(crate) fn wait_ms(&self, after_ms: i64) -> i64 {
        scaled_ms(self.wait, after_ms)
    }

    /// The time that the condition must be absent, if `--outage-after` is `after_ms`.
    pub(crate) fn quiet_ms(&self, after_ms: i64) -> i64 {
        scaled_ms(self.quiet, after_ms)
    }

    pub(crate) fn severity(&self) -> Severity {
        match self.level {
            ConditionLevel::Warning | ConditionLevel::Escalation => Severity::Warning,
            ConditionLevel::Outage(_) => Severity::Critical,
        }
    }
}

fn scaled_ms(delay: Duration, after_ms: i64) -> i64 {
    let scaled = i128::from(after_ms) * i128::from(delay.as_secs()) / 60;
    i64::try_from(scaled).unwrap_or(i64::MAX)
}

const OUTAGE: Condition = Condition {
    level: ConditionLevel::Outage(Broken::Everything),
    about: About::Application,
    wait: Duration::from_mins(1),
    quiet: Duration::from_secs(30),
    alert_name: "alerting-outage",
    verdict: "ALERTING_INTERRUPTED",
    message: &[],
    end_verdict: "ALERTING_RESTORED",
    end_message: &[],
};

const WARNING: Condition = Condition {
    level: ConditionLevel::Warning,
    about: About::Application,
    wait: Duration::from_secs(10),
    quiet: Duration::from_hours(1),
    alert_name: "alerting-warning",
    verdict: "ALERTING_DEGRADED",
    message: &[],
    end_verdict: "WARNING_ENDED",
    end_message: &[],
};

// Sentences that several rows share.
const ALARMS_BLOCKED: &str = "Since {began}, alarms may not be reaching you.";
const CHECK_SERVICE: &str = "First, check that the state service is running, and read its /readyz.";
const REPORTS_MISSING: &str = "Reports from this period may be missing, so check your monitors for alarms that you did not get.";
const EARLIER_REPORTS_MISSING: &str = "The agents fell silent before this period, so earlier reports are missing too. Check your monitors for alarms that you did not get.";
const CHECK_INCIDENTS: &str =
    "Check the incidents of this period on the page, because a rejected message is not resent.";
const REMOVED: &str =
    "The notifier no longer watches {name}. Its outage lasted from {began} to {ended} ({lasted}).";
const STOPPED: &str = "Kafka or the state service of {name} did not respond {periods}.";
const CHECK_MONITORS: &str = "Alarms work again, but reports from this time may be missing. First, check your monitors for alarms that you did not get.";
const CHECK_PAGER: &str = "Messages may be repeated. If an alert from this time stays open in a pager after its incident is over, resolve it manually.";

/// The row of the outage that this `failure` causes if it lasts.
pub(super) fn of_failure(failure: &ProbeFailure) -> Condition {
    use ConditionLevel::Outage;
    match (failure.cause, failure.problem) {
        (OutageCause::KafkaUnreachable, _) => Condition {
            level: Outage(Broken::Everything),
            message: &[
                "The notifier cannot reach Kafka.",
                ALARMS_BLOCKED,
                "First, check that Kafka is running, and that its disk has free space.",
                "Error: {detail}",
            ],
            end_message: &[
                "The notifier could not reach Kafka from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::ServiceUnavailable, None) => Condition {
            level: Outage(Broken::Everything),
            message: &[
                "The state service of {name} is unavailable.",
                ALARMS_BLOCKED,
                CHECK_SERVICE,
                "Error: {detail}",
            ],
            end_message: &[
                "The state service of {name} was unavailable from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::ServiceUnavailable, Some(ProblemReason::TooFewAgents)) => Condition {
            level: Outage(Broken::Voting),
            message: &[
                "The state service of {name} is getting reports from too few agents to raise an alarm.",
                "Since {began}, no new alarm can begin, and open ones may not end.",
                "First, start or unmute the agents named below. If one is retired, remove it from --expect-agent.",
                "Error: {detail}",
            ],
            end_message: &[
                "The state service of {name} was getting reports from too few agents to raise an alarm from {began} to {ended} ({lasted}).",
                EARLIER_REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::ServiceUnavailable, Some(ProblemReason::ReportsLost)) => Condition {
            level: Outage(Broken::Voting),
            message: &[
                "The state service of {name} is losing reports.",
                ALARMS_BLOCKED,
                CHECK_SERVICE,
                "Error: {detail}",
            ],
            end_message: &[
                "The state service of {name} was losing reports from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::ServiceUnavailable, Some(ProblemReason::LoginRefused)) => Condition {
            level: Outage(Broken::Voting),
            message: &[
                "The state service of {name} is rejecting logins.",
                ALARMS_BLOCKED,
                CHECK_SERVICE,
                "Error: {detail}",
            ],
            end_message: &[
                "The state service of {name} was rejecting logins from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::ServiceUnavailable, Some(_)) => Condition {
            level: Outage(Broken::Voting),
            message: &[
                "The state service of {name} cannot raise alarms.",
                ALARMS_BLOCKED,
                CHECK_SERVICE,
                "Error: {detail}",
            ],
            end_message: &[
                "The state service of {name} could not raise alarms from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::PartitionStuck { .. }, _) => Condition {
            level: Outage(Broken::Partition),
            message: &[
                "A partition of {name} is stuck or far behind.",
                ALARMS_BLOCKED,
                CHECK_SERVICE,
                "Error: {detail}",
            ],
            end_message: &[
                "A partition of {name} was stuck or far behind from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::StatesUnreadable, _) if failure.is_undelivered => Condition {
            level: Outage(Broken::Delivery),
            message: &[
                "The notifier cannot deliver the alarms of {name}.",
                ALARMS_BLOCKED,
                "First, look at the open incidents on the page. Then run `notifier test` to find the channel that fails.",
                "Error: {detail}",
            ],
            end_message: &[
                "The notifier could not deliver the alarms of {name} from {began} to {ended} ({lasted}).",
                CHECK_INCIDENTS,
            ],
            ..OUTAGE
        },
        (OutageCause::StatesUnreadable, _) => Condition {
            level: Outage(Broken::Reading),
            message: &[
                "The notifier cannot read the states of {name}.",
                ALARMS_BLOCKED,
                "First, read /readyz and the log of the notifier.",
                "Error: {detail}",
            ],
            end_message: &[
                "The notifier could not read the states of {name} from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        (OutageCause::Unwatched, _) => Condition {
            level: Outage(Broken::Nothing),
            end_message: &[
                "The notifier was stopped or could not write to Kafka from {began} to {ended} ({lasted}).",
                REPORTS_MISSING,
            ],
            ..OUTAGE
        },
        // The advice is still that of the outage which the removal has ended.
        (OutageCause::Removed, problem) => Condition {
            level: Outage(Broken::Nothing),
            end_message: match problem {
                _ if failure.is_undelivered => &[REMOVED, CHECK_INCIDENTS],
                Some(ProblemReason::TooFewAgents) => &[REMOVED, EARLIER_REPORTS_MISSING],
                _ => &[REMOVED, REPORTS_MISSING],
            },
            ..OUTAGE
        },
    }
}

/// This warning has reminders and a message at its end, so it is tracked like an outage.
pub(super) const LOW_DISK_SPACE: Condition = Condition {
    level: ConditionLevel::Warning,
    alert_name: "low-disk-space",
    verdict: "LOW",
    message: &[
        "A disk is almost full.",
        "Alarms still work, but only until it is full. First, free up space.",
        "First warning: {detail}",
    ],
    end_verdict: "ENOUGH",
    end_message: &["A disk was almost full from {began} to {ended}."],
    ..OUTAGE
};

/// The names are stored in the journal, and are part of the label `warning`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WarningKind {
    ReportsLost,
    LoginRefused,
    /// Too few steady agents are left. A stored warning can also be about one agent.
    AgentSilent,
    VotersLost,
    StaleVotes,
    TroubleMissed,
    FewReplicas,
    StaleTable,
    SourceStalled,
    TopicSetting,
    /// The mail server, a mailbox or a webhook does not accept messages.
    ChannelDown,
    RecipientsMissing,
    /// Stops that were too short for an outage have added up, or were during planned work.
    Stops,
    /// The notifier and the broker of its journal have stopped together. It is not known whether the power has failed.
    UncleanStop,
    RecordsLost,
    /// No recipient accepts another warning.
    Undelivered,
    /// Only the detail says what is wrong. A kind of a later release is read as this one.
    #[serde(other)]
    Other,
}

/// The row of a warning. For `about`, see [`WarningCause::about`](super::warning::WarningCause::about).
pub(super) fn of_warning(kind: WarningKind, about: &str) -> Condition {
    match kind {
        WarningKind::ReportsLost => Condition {
            about: About::Agent,
            verdict: "AGENT_REPORTS_LOST",
            message: &[
                "Some reports for {name} were lost, or cannot be used.",
                "Alarms still work for the other reports, but an alarm may be missing. First, remove the cause. Then check your monitors for alarms that you did not get.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::LoginRefused => Condition {
            verdict: "AGENT_LOGIN_REFUSED",
            message: &[
                "An agent of {name} may be locked out.",
                "This alone does not block alarms, but the agent's votes are missing. First, check its token.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::AgentSilent => Condition {
            about: About::Agent,
            wait: Duration::from_mins(1),
            // Operators fix this, and must be notified if it happens again.
            quiet: Duration::from_mins(5),
            verdict: match about {
                "" => "TOO_FEW_AGENTS",
                _ => "AGENT_SILENT",
            },
            message: &[
                "Agents of {name} have stopped reporting.",
                "No new alarm can begin, unless you have other agents that report only problems. First, check the agents named below.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::VotersLost => Condition {
            wait: Duration::from_mins(1),
            verdict: "TOO_FEW_AGENTS",
            message: &[
                "Agents of {name} have stopped reporting on some objects.",
                "The objects named below may get no alarm. First, check why their agents have stopped. If you have retired them, nothing needs to be done.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::StaleVotes => Condition {
            about: About::Agent,
            verdict: "AGENT_VOTES_STALE",
            message: &[
                "Alarms of {name} depend on an agent that has stopped reporting.",
                "New alarms can still be raised, but these may not end. First, check the agent, or mute it.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::TroubleMissed => Condition {
            verdict: "TROUBLE_MISSED",
            message: &[
                "Agents of {name} reported a problem that raised no alarm.",
                "Reports that arrive in time raise alarms as usual. First, check the objects named below.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::FewReplicas => Condition {
            // This outlasts an outage or planned work, which would otherwise repeat the warning.
            quiet: Duration::from_hours(24),
            verdict: "TOO_FEW_REPLICAS",
            message: &[
                "Kafka topics of {name} have too few replicas.",
                "Alarms still work, but the loss of a broker can stop them, and lose their state.",
                "First, add replicas to the topics named below. With three replicas, also set min.insync.replicas=2.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::StaleTable => Condition {
            // A slow export is not complete at once.
            wait: Duration::from_mins(1),
            verdict: "LOOKUP_TABLE_STALE",
            message: &[
                "A lookup table of {name} has changed, but the new version cannot be used.",
                "Alarms still work with the last good version, but may name the wrong object or team. First, correct the file, because the service might not start with it.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::SourceStalled => Condition {
            about: About::Agent,
            verdict: "SOURCE_STALLED",
            message: &[
                "Records of a source topic do not reach {name}.",
                "The other sources still raise alarms, but alarms that need this one are delayed, and earlier ones do not expire. First, check the topic named below. If it is retired, remove it from --source-topic.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::TopicSetting => Condition {
            // This outlasts an outage or planned work, which would otherwise repeat the warning.
            quiet: Duration::from_hours(24),
            message: &[
                "A Kafka topic of {name} lacks a setting.",
                "Alarms still work, but may be wrong after an outage. First, add the setting named below. If a tool manages the topic, add it there.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::ChannelDown => Condition {
            about: About::Channel,
            wait: Duration::from_mins(1),
            message: &[
                "Some messages about {name} do not reach their recipients.",
                "Alarms still reach the other recipients. First, run `notifier test` for this one.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::RecipientsMissing => Condition {
            wait: Duration::ZERO,
            message: &[
                "A notifier with other routes has taken over {name}.",
                "Alarms still work, but the recipients named below get no more messages. Unless you have removed them, first give all notifiers the same routes.",
                "If one of their alerts stays open after its incident is over, resolve it manually.",
                "Recipients: {detail}",
            ],
            ..WARNING
        },
        WarningKind::Stops => Condition {
            // The lengths of the stops are added up.
            wait: Duration::from_secs(30),
            verdict: "ALERTING_GAP",
            // Planned stops get a warning of their own, which is about their start.
            message: match about {
                "" => &[
                    STOPPED,
                    CHECK_MONITORS,
                    "Any further short outages will be summarised in a later message.",
                ],
                _ => &[STOPPED, CHECK_MONITORS],
            },
            ..WARNING
        },
        WarningKind::UncleanStop => Condition {
            wait: Duration::ZERO,
            verdict: "ALERTING_GAP",
            message: &[
                "The notifier of {name} and Kafka have both restarted, {periods}.",
                CHECK_MONITORS,
                "After a power cut, that includes the preceding 30 seconds.",
                CHECK_PAGER,
            ],
            ..WARNING
        },
        WarningKind::RecordsLost => Condition {
            wait: Duration::ZERO,
            verdict: "ALERTING_GAP",
            message: &[
                "Kafka has lost records of {name}, as after a power cut. Alerting was unreliable {periods}, and for up to half a minute before.",
                CHECK_MONITORS,
                CHECK_PAGER,
            ],
            ..WARNING
        },
        WarningKind::Undelivered => Condition {
            level: ConditionLevel::Escalation,
            about: About::Channel,
            wait: Duration::from_mins(1),
            // Operators fix this, and must be notified if it happens again.
            quiet: Duration::from_mins(5),
            message: &[
                "Warnings about {name} reach nobody.",
                "Alarms still reach this pager, but not the channel named below. First, run `notifier test` for that channel.",
                "Cause: {detail}",
            ],
            ..WARNING
        },
        WarningKind::Other => Condition {
            message: &["Alerting for {name} needs attention.", "Cause: {detail}"],
            ..WARNING
        },
    }
}
