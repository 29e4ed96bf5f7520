//! Warnings about the senders of webhooks.

use std::{fmt, sync::Arc, time::Duration};

use common::schema::urls::without_secrets;

use crate::skips::{SkipCause, Skips};

/// A longer delay of events causes a warning, because its reason may be a wrong clock; in ms.
pub(super) const USUAL_DELAY_MS: i64 = 15 * 60_000;

/// Something that the operator of a monitor should mend, although no report was refused.
#[derive(Debug, Clone)]
pub struct MonitorWarning {
    /// The id of the monitor.
    pub agent: String,
    pub(crate) cause: WarningCause,
}

#[derive(Debug, Clone)]
pub(crate) enum WarningCause {
    /// The sender has left out this many items.
    Truncated(u64),
    /// The agent's clock is ahead by at least this many ms; behind if negative.
    Clock(i64),
    /// An alarm or an event about this object had ended this many ms before it arrived.
    Late(String, i64),
    /// An event counts, although it has arrived after this many ms.
    Delayed(i64),
    /// The latest attackers, or the busiest clients, have the addresses of proxies.
    OnlyProxies,
    /// The latest attackers or the busiest clients, such as this one, say that they ask for others.
    Forwarding(String),
    /// All the latest requests have come through proxies: private or known ones, or else unknown ones such as this.
    ClientsHidden(Option<String>),
    /// Many different addresses stand in the place of the site.
    AddressesAsSites,
    /// The latest lines are all messages of the server.
    OnlyMessages,
    /// A line lacks the evidence that it is harmless, for this reason.
    Unclear(String),
    /// All attacks so far were on other sites, such as this one.
    OnlyOtherSites(String),
    /// The expression of a field has failed.
    Field(String),
    /// An item was skipped, because it lacks this field.
    Unjudged(Arc<str>),
    /// An item counts, although it lacks an object or a part of its check.
    Incomplete(SkipCause),
    /// These two servers have voted under the agent's name.
    SharedName([String; 2]),
}

impl MonitorWarning {
    /// One for each agent whose items were skipped because they lack a field.
    pub fn about(skips: &Skips) -> impl Iterator<Item = Self> {
        skips
            .iter()
            .filter_map(|(agent, skips)| match skips.counts.keys().next()? {
                SkipCause::FieldAbsent(path) => Some(Self {
                    agent: agent.to_owned(),
                    cause: WarningCause::Unjudged(Arc::clone(path)),
                }),
                _ => None,
            })
    }

    /// Does it say that the clients in the agent's log cannot be told apart?
    pub fn is_about_hidden_clients(&self) -> bool {
        matches!(self.cause, WarningCause::ClientsHidden(_))
    }

    /// Equal for warnings that differ only in their details.
    pub fn topic(&self) -> String {
        format!("{:?} {}", std::mem::discriminant(&self.cause), self.agent)
    }
}

impl fmt::Display for MonitorWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use WarningCause as Cause;
        let agent = &self.agent;
        let text = match &self.cause {
            Cause::Truncated(count) => format!(
                "{agent:?} has truncated its list, so {count} alerts do not vote: set its maximum number of alerts to 0"
            ),
            Cause::Clock(ms) => wrong_clock(agent, *ms),
            Cause::Late(object, ms) => too_late(agent, object, *ms),
            Cause::Delayed(ms) => delayed(agent, *ms),
            Cause::OnlyProxies => format!(
                "the clients of {agent:?} look like proxies, so they cannot be counted: let the edge log the client's address"
            ),
            Cause::Forwarding(client) => format!(
                "the clients of {agent:?}, such as {client}, forward for other clients: if they are your proxies, name them in \
                 --trusted-proxy"
            ),
            Cause::ClientsHidden(proxy) => clients_hidden(agent, proxy.as_deref()),
            Cause::AddressesAsSites => format!(
                "in the lines of {agent:?}, many sites are addresses: if the first field is the client, and not the site, write a \
                 mapping with the key `line`"
            ),
            Cause::OnlyMessages => format!(
                "{agent:?} sends only messages of its server, and no requests: let it follow the access log"
            ),
            Cause::Unclear(why) => format!("a line of {agent:?} is not understood: {why}"),
            Cause::OnlyOtherSites(site) => format!(
                "all attacks that {agent:?} reports are on other sites, such as {site:?}: check --sites"
            ),
            Cause::SharedName([one, other]) => format!(
                "the servers {one:?} and {other:?} both report as agent {agent:?}, so they are one vote: unless they are \
                 replicas, give each its own login or label `agent`"
            ),
            Cause::Unjudged(path) => unjudged(agent, path),
            Cause::Incomplete(cause) => incomplete(agent, cause),
            Cause::Field(why) => format!("a report of {agent:?} lacks a field: {why}"),
        };
        f.write_str(&text)
    }
}

fn clients_hidden(agent: &str, unknown_proxy: Option<&str>) -> String {
    let remedy = match unknown_proxy {
        Some(proxy) => format!("name your proxies, such as {proxy}, in --trusted-proxy"),
        None => "let the edge log the client's address; in nginx, add \"$http_x_forwarded_for\" to the end of log_format".to_owned(),
    };
    format!(
        "the log of {agent:?} names only proxies, so attackers and busy clients raise no alarm: {remedy}"
    )
}

fn unjudged(agent: &str, path: &str) -> String {
    format!(
        "a record of {agent:?} was skipped, because it lacks the field {path}: correct the mapping, or let it test the field with `is defined`"
    )
}

fn incomplete(agent: &str, cause: &SkipCause) -> String {
    format!(
        "a record of {agent:?} counts, but lacks an object or a part of its check: {cause}. If that is usual, use the filter default or select"
    )
}

fn wrong_clock(agent: &str, ahead_ms: i64) -> String {
    let time = humantime::format_duration(Duration::from_secs(ahead_ms.unsigned_abs() / 1_000));
    let direction = if ahead_ms > 0 { "ahead" } else { "behind" };
    format!("the clock of {agent:?} is at least {time} {direction}: synchronise it")
}

fn too_late(agent: &str, object: &str, late_ms: i64) -> String {
    let time =
        humantime::format_duration(Duration::from_secs(late_ms.unsigned_abs().div_ceil(1_000)));
    let object = without_secrets(object);
    format!(
        "an event of {agent:?} about {object:?} arrived {time} too late to count: unless it has waited for the end of an outage, check \
         the agent's clock and time zone"
    )
}

fn delayed(agent: &str, delay_ms: i64) -> String {
    let time = humantime::format_duration(Duration::from_mins(delay_ms.unsigned_abs() / 60_000));
    format!(
        "events of {agent:?} arrive {time} late: unless they have waited for the end of an outage, check the agent's clock and time zone"
    )
}
