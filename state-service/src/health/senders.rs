//! What this instance has seen of the agents that report by HTTP: when they were heard, and what was refused.
//!
//! Most monitors do not show the answer to a webhook. So refusals are also logged, with a limit for each sender.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use common::process::recent::RecentNames;
use mappings::{MonitorWarning, Skips, Speakers, login::Login};
use parking_lot::Mutex;
use streams::task::fates::Fates;

use super::{
    alerting::{AlertingFacts, Condition},
    list::{Fault, InstanceAgents},
    skips::SkipLog,
};

/// Maximum number of addresses, and of senders, that are kept for one agent.
const MAX_SEEN: usize = 10;
/// An address or a sender is forgotten after this time, in ms.
const SEEN_FOR_MS: i64 = 24 * 3_600_000;
/// Maximum length of a sender's name and of a reason, in bytes.
const MAX_NAME_BYTES: usize = 100;
const MAX_REASON_BYTES: usize = 400;
/// A log counts as fixed once it has arrived for this time without a warning about its clients, in ms.
const CLIENTS_FIXED_MS: i64 = 10 * 60_000;
/// Maximum number of log lines in a minute about agents, and about unknown senders.
const MAX_LINES: usize = 50;

/// Who has sent a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sender {
    pub(crate) login: Option<Login>,
    /// The value of `?agent=`, if the sender may report under that name. Otherwise, the name of its login.
    pub(crate) agent: Option<String>,
    pub(crate) address: Option<IpAddr>,
    /// The agent of the request's first refused report. The handler sets it, and the server reads it from its clone.
    pub(crate) refused_agent: Arc<OnceLock<String>>,
}

/// A few recent texts, each with the time at which it was last seen.
#[derive(Debug, Default)]
struct Seen(BTreeMap<String, i64>);

impl Seen {
    fn add(&mut self, text: &str, now_ms: i64) {
        self.0.insert(cut(text, MAX_NAME_BYTES), now_ms);
        if self.0.len() > MAX_SEEN {
            let oldest = self.0.iter().min_by_key(|(_, at_ms)| **at_ms);
            let oldest = oldest.map(|(text, _)| text.clone()).unwrap_or_default();
            self.0.remove(&oldest);
        }
    }

    fn recent(&self, now_ms: i64) -> impl Iterator<Item = String> {
        let recent = (self.0.iter()).filter(move |(_, at_ms)| now_ms - **at_ms < SEEN_FOR_MS);
        recent.map(|(text, _)| text.clone())
    }
}

#[derive(Debug, Default)]
struct Requests {
    /// An accepted request counts here, even if the processor rejects its reports later.
    fates: Fates,
    addresses: Seen,
    senders: Seen,
    warning: Option<Fault>,
    /// The last warning that the clients in the agent's log cannot be told apart.
    hidden_clients: Option<Fault>,
    refusal: Option<Fault>,
    skips: SkipLog,
}

/// Allows one log line in a minute for each sender and status.
#[derive(Debug, Default)]
struct LogLimit {
    minute: i64,
    logged: BTreeSet<(String, Option<u16>)>,
}

impl LogLimit {
    fn allows(&mut self, sender: &str, fault: &Fault) -> bool {
        if std::mem::replace(&mut self.minute, fault.at_ms / 60_000) != self.minute {
            self.logged.clear();
        }
        self.logged.len() < MAX_LINES
            && self
                .logged
                .insert((cut(sender, MAX_NAME_BYTES), fault.status))
    }
}

/// The requests of each agent. Unknown senders are kept apart, so that a flood of them cannot displace the agents.
#[derive(Debug, Default)]
pub(crate) struct SenderLog {
    agents: Mutex<(RecentNames<Requests>, LogLimit)>,
    by_address: Mutex<(RecentNames<Option<Fault>>, LogLimit)>,
    /// The reports that the service could not store. That is not the fault of an agent.
    unstored: Mutex<Fates>,
    /// When a hook last received a log, in ms since 1970.
    last_log_ms: Mutex<Option<i64>>,
}

fn cut(text: &str, bytes: usize) -> String {
    text[..text.floor_char_boundary(bytes)].to_owned()
}

impl Sender {
    /// Lets a refusal be noted for `agent`, if the sender may report under that name.
    pub(crate) fn attribute_refusal(&self, agent: Option<String>) {
        let is_allowed = |agent: &String| self.login.iter().all(|one| one.may_report_as(agent));
        if let Some(agent) = agent.filter(is_allowed) {
            self.refused_agent.get_or_init(|| agent);
        }
    }

    fn address(&self) -> Option<String> {
        self.address
            .map(|address| address.to_canonical().to_string())
    }

    fn fault(&self, status: u16, reason: &str, at_ms: i64) -> Fault {
        Fault {
            at_ms,
            status: Some(status),
            reason: cut(reason, MAX_REASON_BYTES),
            address: self.address(),
        }
    }
}

impl SenderLog {
    /// These agents are never forgotten. Call this once, at the start.
    pub(super) fn expect(&self, agents: BTreeSet<String>) {
        self.agents.lock().0.pin(agents);
    }

    /// Notes a successful request. Returns a warning for each agent under whose name several senders arrive.
    pub(crate) fn heard(
        &self,
        sender: &Sender,
        mut speakers: Speakers,
        now_ms: i64,
    ) -> Vec<String> {
        if let Some(agent) = &sender.agent {
            speakers.add(agent, None);
        }
        let (login, address) = (sender.login.as_ref(), sender.address());
        (speakers.0).retain(|agent, _| login.is_none_or(|login| login.may_report_as(agent)));
        let (mut warnings, (agents, log)) = (Vec::new(), &mut *self.agents.lock());
        for (agent, senders) in &speakers.0 {
            let Some(known) = agents.entry(agent, now_ms) else {
                continue;
            };
            known.fates.counted(now_ms);
            address
                .iter()
                .for_each(|one| known.addresses.add(one, now_ms));
            senders
                .iter()
                .for_each(|one| known.senders.add(one, now_ms));
            // A sender that has become an agent of its own no longer shares this vote.
            (known.senders.0).retain(|one, _| {
                one == agent || senders.contains(one) || !speakers.0.contains_key(one)
            });
            let all: Vec<String> = known.senders.recent(now_ms).collect();
            let is_unlisted = login
                .is_some_and(|login| login.name == *agent && !login.agents.is_empty())
                && senders.iter().any(|one| one != agent);
            if (all.len() > 1 || is_unlisted) && !senders.is_empty() {
                let warning = format!(
                    "the senders {all:?} arrive as agent {agent:?}, so they are one vote: to count each, leave out ?agent=, \
                     and list them under `agents` of the login in the access file"
                );
                if log.allows(agent, &sender.fault(202, "", now_ms)) {
                    tracing::warn!(%warning, "a monitor needs attention");
                }
                warnings.push(warning);
            }
        }
        warnings
    }

    /// Notes the records that a mapping could not judge.
    pub(crate) fn skipped(&self, sender: &Sender, skips: &Skips, now_ms: i64) {
        for (agent, skips) in skips.iter() {
            let may_report = sender.login.iter().all(|login| login.may_report_as(agent));
            if may_report && let Some(known) = self.agents.lock().0.entry(agent, now_ms) {
                known.skips.add(skips, now_ms);
            }
        }
    }

    /// Notes that a request was accepted with a warning about an agent.
    pub(crate) fn warned(&self, sender: &Sender, warning: &MonitorWarning, now_ms: i64) {
        let agent = &warning.agent;
        let may_report = sender.login.iter().all(|login| login.may_report_as(agent));
        if may_report && let Some(known) = self.agents.lock().0.entry(agent, now_ms) {
            known.warning = Some(sender.fault(202, &warning.to_string(), now_ms));
            if warning.is_about_hidden_clients() {
                known.hidden_clients.clone_from(&known.warning);
            }
        }
    }

    /// Notes and logs that a request, or a report in it, was refused.
    pub(crate) fn refused(&self, sender: &Sender, status: u16, reason: &str, now_ms: i64) {
        let fault = sender.fault(status, reason, now_ms);
        let address = sender.address().unwrap_or_default();
        let agent = sender.refused_agent.get().or(sender.agent.as_ref());
        let is_logged = if let Some(agent) = agent {
            let (agents, log) = &mut *self.agents.lock();
            if let Some(known) = agents.entry(agent, now_ms) {
                known.refusal = Some(fault.clone());
                // After other answers, the agent should try again.
                if (400..500).contains(&status) && ![408, 429].contains(&status) {
                    known.fates.lost(reason, now_ms);
                }
            }
            log.allows(agent, &fault)
        } else {
            let (addresses, log) = &mut *self.by_address.lock();
            if let Some(last) = addresses.entry(&address, now_ms) {
                *last = Some(fault.clone());
            }
            log.allows(&address, &fault)
        };
        if is_logged {
            let agent = agent.map(|one| cut(one, MAX_NAME_BYTES));
            tracing::warn!(
                agent,
                address,
                status,
                reason = fault.reason,
                "reports by HTTP were refused"
            );
        }
    }

    /// Notes that the running service could not store a report. Many monitors do not send it again.
    pub(crate) fn unstored(&self, reason: &str, now_ms: i64) {
        self.unstored.lock().lost(reason, now_ms);
    }

    /// Notes that a hook has received a log.
    pub(crate) fn heard_log(&self, now_ms: i64) {
        *self.last_log_ms.lock() = Some(now_ms);
    }

    pub(super) fn has_recent_log(&self, now_ms: i64) -> bool {
        let last_log_ms = *self.last_log_ms.lock();
        last_log_ms.is_some_and(|at_ms| now_ms - at_ms < SEEN_FOR_MS)
    }

    pub(super) fn add_losses(&self, facts: &mut AlertingFacts, now_ms: i64) {
        facts.add_writes(&self.unstored.lock(), now_ms);
        for (agent_id, known) in self.agents.lock().0.iter(now_ms) {
            facts.add_requests(agent_id, &known.fates);
            facts.add_needed_fields(agent_id, &known.skips.fields);
            if let Some(warning) = &known.hidden_clients
                && known.fates.counted_ms < Some(warning.at_ms + CLIENTS_FIXED_MS)
            {
                facts.add(
                    &Condition::ClientsHidden {
                        agent_id,
                        why: &warning.reason,
                    },
                    now_ms,
                );
            }
        }
    }

    pub(super) fn add_to(&self, all: &mut InstanceAgents, now_ms: i64) {
        let (addresses, _) = &*self.by_address.lock();
        let refusals = addresses.iter(now_ms).filter_map(|(_, last)| last.clone());
        all.unknown_senders.extend(refusals);
        let (agents, _) = &*self.agents.lock();
        all.is_truncated |= agents.is_truncated(now_ms);
        for (agent_id, known) in agents.iter(now_ms) {
            let agent = all.agent(agent_id);
            agent.last_heard_ms = agent
                .last_heard_ms
                .max(super::list::unless_ahead(known.fates.counted_ms, now_ms));
            agent.addresses = known.addresses.recent(now_ms).collect();
            agent.senders = known.senders.recent(now_ms).collect();
            agent.skipped.clone_from(&known.skips.counts);
            agent.last_warning.clone_from(&known.warning);
            agent.last_refusal = agent.last_refusal.take().max(known.refusal.clone());
        }
    }
}
