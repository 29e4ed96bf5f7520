//! Warnings about the senders of webhooks.

use std::{fmt, time::Duration};

/// Something that the operator of a monitor should mend, although no report was refused.
#[derive(Debug, Clone)]
pub(crate) struct MonitorWarning {
    pub(crate) agent: String,
    pub(super) cause: WarningCause,
}

#[derive(Debug, Clone)]
pub(super) enum WarningCause {
    /// The sender has left out this many items.
    Truncated(u64),
    /// The agent's clock is ahead by at least this many ms; behind if negative.
    Clock(i64),
    /// An alarm or an event about this object had ended this many ms before it arrived.
    Late(String, i64),
    /// The expression of a field has failed.
    Field(String),
    /// These two servers have voted under the agent's name.
    SharedName([String; 2]),
}

impl MonitorWarning {
    /// Equal for warnings that differ only in their details.
    pub(crate) fn topic(&self) -> String {
        format!("{:?} {}", std::mem::discriminant(&self.cause), self.agent)
    }
}

impl fmt::Display for MonitorWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let agent = &self.agent;
        match &self.cause {
            WarningCause::Truncated(count) => write!(
                f,
                "{agent:?} has truncated its list, so {count} alerts do not vote: set its maximum number of alerts to 0"
            ),
            WarningCause::Clock(ms) => write!(
                f,
                "the clock of {agent:?} is at least {} {}: synchronise it",
                humantime::format_duration(Duration::from_secs(ms.unsigned_abs() / 1_000)),
                if *ms > 0 { "ahead" } else { "behind" }
            ),
            WarningCause::Late(object, ms) => write!(
                f,
                "an event of {agent:?} about {object:?} arrived {} too late to count: unless it has waited for the end of an outage, check the \
                 agent's clock and time zone",
                humantime::format_duration(Duration::from_secs(ms.unsigned_abs().div_ceil(1_000)))
            ),
            WarningCause::SharedName([one, other]) => write!(
                f,
                "the servers {one:?} and {other:?} both report as agent {agent:?}, so they are one vote: unless they are \
                 replicas, give each its own login or label `agent`"
            ),
            WarningCause::Field(why) => write!(f, "a report of {agent:?} lacks a field: {why}"),
        }
    }
}
