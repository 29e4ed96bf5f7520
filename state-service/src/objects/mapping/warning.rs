//! Warnings about the senders of webhooks.

use std::{fmt, time::Duration};

use super::{NoVote, Vote};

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
    /// An event counts, although it has arrived after this many ms.
    Delayed(i64),
    /// The latest attackers all have the addresses of proxies.
    OnlyProxies,
    /// A line lacks the evidence that it is harmless, for this reason.
    Unclear(String),
    /// All attacks so far were on other sites, such as this one.
    OnlyOtherSites(String),
    /// The expression of a field has failed.
    Field(String),
    /// These two servers have voted under the agent's name.
    SharedName([String; 2]),
}

/// What an agent's events have been like since the start.
#[derive(Debug)]
pub(super) struct LogDoubts {
    /// The number of attacks in a row that have come from proxies. A scanner that finds the server itself must not end the warning.
    from_proxies: u8,
    /// This count ends for good with the first event about one of our sites.
    of_other_sites: Option<u8>,
}

impl Default for LogDoubts {
    fn default() -> Self {
        Self {
            from_proxies: 0,
            of_other_sites: Some(0),
        }
    }
}

impl LogDoubts {
    pub(super) fn note(&mut self, vote: &Result<Vote, NoVote>) -> Option<WarningCause> {
        match vote {
            Ok(Vote {
                event: Some(event), ..
            }) => {
                self.of_other_sites = None;
                if !event.is_attack {
                    return None;
                }
                self.from_proxies = match event.details.is_proxy {
                    true => self.from_proxies.saturating_add(1),
                    false => 0,
                };
                (self.from_proxies >= 10).then_some(WarningCause::OnlyProxies)
            }
            // Scanners ask for bare addresses all day.
            Err(NoVote::OtherSite(site)) if site.contains(|c: char| c.is_alphabetic()) => {
                count_towards(&mut self.of_other_sites, 50)
                    .then(|| WarningCause::OnlyOtherSites(site.clone()))
            }
            _ => None,
        }
    }
}

/// Counts one more item, unless the counting has stopped. Returns `true` if the count has reached `limit`.
fn count_towards(count: &mut Option<u8>, limit: u8) -> bool {
    *count = count.map(|count| count.saturating_add(1));
    *count >= Some(limit)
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
            WarningCause::Delayed(ms) => write!(
                f,
                "events of {agent:?} arrive {} late: unless they have waited for the end of an outage, check the agent's clock and time zone",
                humantime::format_duration(Duration::from_mins(ms.unsigned_abs() / 60_000))
            ),
            WarningCause::OnlyProxies => write!(
                f,
                "the attackers of {agent:?} look like proxies, so they cannot be counted: let the edge log the client's address"
            ),
            WarningCause::Unclear(why) => write!(f, "a line of {agent:?} is not understood: {why}"),
            WarningCause::OnlyOtherSites(site) => write!(
                f,
                "all attacks that {agent:?} reports are on other sites, such as {site:?}: check --sites"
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
