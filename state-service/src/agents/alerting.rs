//! Answers "can an alarm get through?" from what becomes of reports. This code is pure, and times are in ms since 1970.

use std::collections::{BTreeMap, BTreeSet};

use common::http::alerting::{AlertingProblem, AlertingStatus, ProblemReason};
use engine::runtime::{
    instance::query::PartitionFates,
    task::fates::{Fates, LossRate},
};
use serde::{Deserialize, Serialize};

use super::list::{Agent, Fault};
use crate::cluster::lag::MAX_LAG_MS;

/// The losses that show on the page, and those that block alarms if no report counts between them.
type LossLimits = (LossRate, &'static [LossRate]);
/// For the reports of one agent, and the writes of one instance. The last rate is for agents that report every few minutes.
const OF_AGENT: LossLimits = (
    LossRate::in_minutes(1, 2),
    &[LossRate::in_minutes(3, 3), LossRate::in_minutes(10, 60)],
);
/// For reports of any agent, of which stray ones add up.
const OF_PARTITION: LossLimits = (
    LossRate::in_minutes(1, 2),
    &[LossRate::in_minutes(5, 5), LossRate::in_minutes(10, 60)],
);
/// For records with an unusable schema, while other reports count.
const OF_SCHEMA: LossLimits = (LossRate::in_minutes(5, 5), &[LossRate::in_minutes(5, 5)]);
/// For records that need not be reports.
const OF_FOREIGN: LossLimits = (LossRate::in_minutes(3, 2), &[LossRate::in_minutes(10, 2)]);

/// A disk is almost full if less than a tenth of it is free, and less than this many bytes.
const ENOUGH_DISK: u64 = 5 << 30;

const MAX_PROBLEMS: usize = 20;
/// An instance names at most this many agents that it has heard. That is more than an alarm needs.
const MAX_HEARD: usize = 50;

/// What the instances have noticed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct AlertingFacts {
    /// Each with the agent that it is about.
    problems: Vec<(Option<String>, AlertingProblem)>,
    last_counted_ms: Option<i64>,
    /// For each agent: when it was last heard, and its addresses.
    heard: BTreeMap<String, (i64, BTreeSet<String>)>,
}

/// What is known about the whole application.
#[derive(Clone, Copy)]
pub(super) struct Application<'a> {
    /// At least the agents that are expected or muted.
    pub(super) agents: &'a [Agent],
    pub(super) unknown_senders: &'a [Fault],
    /// `None` unless all partitions are being processed.
    pub(super) behind_ms: Option<i64>,
    /// The number of agents that an alarm needs; 0 if it is not known.
    pub(super) agents_needed: usize,
}

impl AlertingFacts {
    /// Takes why an instance that has partitions is not ready.
    pub(super) fn add_not_ready(&mut self, instance: &str, why: &str) {
        let detail = format!("instance {instance} is not ready: {why}");
        self.add(
            None,
            AlertingProblem::new(ProblemReason::PartitionStopped, true, detail),
        );
    }

    /// Takes the bytes that are free and used on the disk of an instance.
    pub(super) fn add_disk(&mut self, instance: &str, free: u64, used: u64) {
        if free < ENOUGH_DISK.min(used / 9) {
            let detail = format!(
                "the disk of instance {instance} has only {} MiB free",
                free >> 20
            );
            self.add(
                None,
                AlertingProblem::new(ProblemReason::LowDiskSpace, false, detail),
            );
        }
    }

    pub(super) fn add_partition(&mut self, partition: u32, all: &PartitionFates, now_ms: i64) {
        for (fates, limits) in [
            (&all.unreadable, OF_SCHEMA),
            (&all.invalid, OF_PARTITION),
            (&all.foreign, OF_FOREIGN),
        ] {
            if let Some(is_total) = is_total_loss(fates, limits, now_ms) {
                let detail = format!(
                    "reports on partition {partition} become dead letters: {}",
                    fates.reason
                );
                self.add(
                    None,
                    AlertingProblem::new(ProblemReason::ReportsLost, is_total, detail),
                );
            }
        }
    }

    pub(super) fn add_agent(&mut self, agent_id: &str, fates: &Fates, now_ms: i64) {
        if let Some(is_total) = is_total_loss(fates, OF_AGENT, now_ms) {
            let which = if is_total { "the" } else { "some" };
            let detail = format!(
                "{which} reports of agent {agent_id} do not count: {}",
                fates.reason
            );
            self.add(
                Some(agent_id),
                AlertingProblem::new(ProblemReason::ReportsLost, is_total, detail),
            );
        }
    }

    /// Takes what has become of an instance's writes to the reports topic.
    pub(super) fn add_writes(&mut self, fates: &Fates, now_ms: i64) {
        if let Some(is_total) = is_total_loss(fates, OF_AGENT, now_ms) {
            let detail = format!(
                "Kafka has not accepted reports that came by HTTP: {}",
                fates.reason
            );
            self.add(
                None,
                AlertingProblem::new(ProblemReason::ReportsLost, is_total, detail),
            );
        }
    }

    pub(super) fn add_counted(&mut self, at_ms: Option<i64>) {
        self.last_counted_ms = self.last_counted_ms.max(at_ms);
    }

    /// Call this for each agent, after [`Self::add_agent`].
    pub(super) fn add_heard(&mut self, agent: &Agent) {
        let has_problem = || {
            self.problems
                .iter()
                .any(|(id, _)| id.as_ref() == Some(&agent.agent_id))
        };
        if let Some(at_ms) = agent.last_heard_ms
            && (self.heard.len() < MAX_HEARD || has_problem())
        {
            self.heard
                .insert(agent.agent_id.clone(), (at_ms, agent.addresses.clone()));
        }
    }

    fn add(&mut self, agent_id: Option<&str>, problem: AlertingProblem) {
        let at = if problem.blocks_alarms {
            0
        } else {
            self.problems.len()
        };
        self.problems
            .insert(at, (agent_id.map(str::to_owned), problem));
        self.problems.truncate(MAX_PROBLEMS);
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.problems.extend(other.problems);
        self.add_counted(other.last_counted_ms);
        for (agent_id, (at_ms, addresses)) in other.heard {
            let own = self.heard.entry(agent_id).or_default();
            own.0 = own.0.max(at_ms);
            own.1.extend(addresses);
        }
    }

    pub(super) fn status(mut self, application: Application<'_>) -> AlertingStatus {
        let listed = |id: &str| application.agents.iter().find(|agent| agent.agent_id == id);
        let is_muted = |id: &str| listed(id).is_some_and(Agent::is_muted);
        let mut problems = Vec::from_iter(lag(application.behind_ms));
        problems.extend(self.too_few_agents(application));
        self.heard.retain(|id, _| !is_muted(id));
        problems.extend(self.refused_login(application.unknown_senders));
        for (agent_id, mut problem) in self.problems {
            // Anybody can invent a name, and a mute is how an operator gives up on an agent.
            let is_known = |id: &str| {
                self.heard.contains_key(id)
                    || listed(id).is_some_and(|agent| agent.max_silence_ms.is_some())
            };
            problem.blocks_alarms &= agent_id.as_deref().is_none_or(is_known);
            problems.extend((!agent_id.as_deref().is_some_and(is_muted)).then_some(problem));
        }
        problems.sort_by_cached_key(|one| (!one.blocks_alarms, one.reason, one.detail.clone()));
        let mut details = BTreeSet::new();
        problems.retain(|one| details.insert(one.detail.clone()));
        problems.truncate(MAX_PROBLEMS);
        let mut status = AlertingStatus::default();
        (status.problems, status.last_counted_ms) = (problems, self.last_counted_ms);
        status
    }

    /// Monitors that report only trouble can be silent for weeks. So only a silent expected agent makes this an outage.
    fn too_few_agents(&self, application: Application<'_>) -> Option<AlertingProblem> {
        let (mut voters, mut silent) = (BTreeSet::from_iter(self.heard.keys()), Vec::new());
        for agent in application.agents {
            silent.extend((agent.silent == Some(true)).then_some(&*agent.agent_id));
            if agent.is_muted() || agent.silent == Some(true) {
                voters.remove(&agent.agent_id);
            } else if agent.max_silence_ms.is_some() {
                voters.insert(&agent.agent_id);
            }
        }
        let (needed, count) = (application.agents_needed, voters.len());
        let is_unused = self.heard.is_empty() && silent.is_empty();
        if count >= needed
            || is_unused
            || self.heard.len() >= MAX_HEARD
            || application.behind_ms.is_none()
        {
            return None;
        }
        let mut detail = format!(
            "too few agents report: an alarm needs {needed}, and the votes of {count} count"
        );
        if !silent.is_empty() {
            detail = format!(
                "{detail}; silent: {}",
                silent[..silent.len().min(5)].join(", ")
            );
        }
        Some(AlertingProblem::new(
            ProblemReason::TooFewAgents,
            !silent.is_empty(),
            detail,
        ))
    }

    /// A caller without a login must not wake anybody, so this never blocks alarms.
    fn refused_login(&self, unknown_senders: &[Fault]) -> Option<AlertingProblem> {
        let is_report = |fault: &&Fault| {
            ["/v1/", "/api/v2/"]
                .iter()
                .any(|path| fault.reason.starts_with(path))
        };
        let mut refusals = unknown_senders
            .iter()
            .filter(|fault| fault.status == Some(401))
            .filter(is_report);
        refusals.find_map(|fault| {
            let address = fault.address.as_ref()?;
            // After a restart, only the votes of an agent are known, and not its addresses.
            let has_addresses = self.heard.values().any(|(_, addresses)| addresses.contains(address));
            let suspects = self.heard.iter().filter(|(_, (at_ms, addresses))| {
                *at_ms < fault.at_ms && (addresses.contains(address) || addresses.is_empty() && !has_addresses)
            });
            let (agent_id, _) = suspects.min_by_key(|(_, (at_ms, _))| *at_ms)?;
            let detail = format!("a report from {address} was refused for its login, and agent {agent_id} has not been heard since: check its token");
            Some(AlertingProblem::new(ProblemReason::LoginRefused, false, detail))
        })
    }
}

/// `None` if no reports are lost, `false` if some are.
fn is_total_loss(fates: &Fates, (some, all): LossLimits, now_ms: i64) -> Option<bool> {
    let is_total = all.iter().any(|rate| fates.loses_all(*rate, now_ms));
    (is_total || fates.loses_some(some, now_ms)).then_some(is_total)
}

fn lag(behind_ms: Option<i64>) -> Option<AlertingProblem> {
    let (reason, what) = match behind_ms {
        Some(..=MAX_LAG_MS) => return None,
        Some(ms) => (
            ProblemReason::PartitionBehind,
            format!("is {} s behind", ms / 1_000),
        ),
        None => (
            ProblemReason::PartitionStopped,
            "is not being processed".to_owned(),
        ),
    };
    let detail = format!("a partition {what}; see /readyz of the state service's instances");
    Some(AlertingProblem::new(reason, true, detail))
}

#[cfg(test)]
mod tests {
    use ProblemReason::{LoginRefused, ReportsLost, TooFewAgents};
    use engine::runtime::task::processor::{Reason, Rejected};
    use serde_json::json;

    use super::*;

    /// An agent is named by what it is.
    fn agent(id: &str) -> Agent {
        let mut agent = json!(Agent::default());
        (agent["agent_id"], agent["addresses"]) = (json!(id), json!(["192.0.2.1"]));
        agent["last_heard_ms"] = json!((id != "expected").then_some(1_000));
        agent["max_silence_ms"] = json!(["expected", "silent"].contains(&id).then_some(1));
        agent["silent"] = json!(id == "silent");
        agent["mute"] = json!((id == "muted").then(|| json!({"set_at_ms": 0, "partial": false})));
        serde_json::from_value(agent).unwrap()
    }

    fn worst(
        mut facts: AlertingFacts,
        agents: &str,
        unknown_senders: &[Fault],
    ) -> Option<(ProblemReason, bool)> {
        let agents = &Vec::from_iter(agents.split_whitespace().map(agent));
        agents.iter().for_each(|agent| facts.add_heard(agent));
        let status = facts.status(Application {
            agents,
            unknown_senders,
            behind_ms: Some(0),
            agents_needed: 2,
        });
        status
            .problems
            .first()
            .map(|one| (one.reason, one.blocks_alarms))
    }

    #[test]
    fn too_few_agents_block_alarms_only_if_an_expected_one_is_silent() {
        for (agents, blocks) in [
            ("", None),
            ("a b", None),
            ("a expected", None),
            ("a b silent", None),
            ("a", Some(false)),
            ("a muted", Some(false)),
            ("a silent", Some(true)),
        ] {
            let expected = blocks.map(|blocks| (TooFewAgents, blocks));
            assert_eq!(
                worst(AlertingFacts::default(), agents, &[]),
                expected,
                "{agents}"
            );
        }
    }

    #[test]
    fn only_the_losses_of_a_known_agent_block_alarms() {
        for (agent_id, losses, blocks) in [
            ("a", 1, Some(false)),
            ("a", 3, Some(true)),
            ("expected", 3, Some(true)),
            ("invented", 9, Some(false)),
            ("muted", 9, None),
        ] {
            let (mut facts, mut fates) = (AlertingFacts::default(), Fates::default());
            (1..=losses).for_each(|minute| fates.lost("bad", minute * 60_000));
            facts.add_agent(agent_id, &fates, losses * 60_000);
            assert_eq!(
                worst(facts, "a b expected muted", &[]),
                blocks.map(|blocks| (ReportsLost, blocks)),
                "{agent_id}"
            );
        }
    }

    #[test]
    fn dead_letters_block_alarms_if_their_producer_cannot_be_heard() {
        for (reason, every_s, good, blocks) in [
            (Reason::UnknownSchema, 60, 5, Some(true)),
            (Reason::UnknownSchema, 300, 5, Some(false)),
            (Reason::UnknownSchema, 300, 0, Some(true)),
            (Reason::Malformed, 300, 0, Some(true)),
            (Reason::Malformed, 1, 1, Some(false)),
            (Reason::WrongMagicByte, 5, 0, Some(true)),
            (Reason::WrongMagicByte, 30, 0, Some(false)),
            (Reason::WrongMagicByte, 300, 0, None),
            (Reason::VersionChanged, 1, 0, None),
        ] {
            let (mut facts, mut fates) = (AlertingFacts::default(), PartitionFates::default());
            (1..=10).for_each(|at| {
                fates.add(
                    1 + good,
                    &[(0, Rejected::new(reason, ""))],
                    at * every_s * 1_000,
                );
            });
            facts.add_partition(0, &fates, every_s * 10_000);
            assert_eq!(
                worst(facts, "a b", &[]),
                blocks.map(|blocks| (ReportsLost, blocks)),
                "{reason:?} every {every_s} s"
            );
        }
    }

    #[test]
    fn a_refused_login_shows_until_the_agents_at_its_address_are_heard() {
        for (address, path, at_ms, shows) in [
            ("192.0.2.1", "/v1/reports", 2_000, true),
            ("192.0.2.1", "/v1/reports", 500, false),
            ("192.0.2.1", "/login.php", 2_000, false),
            ("192.0.2.9", "/v1/reports", 2_000, false),
        ] {
            let fault = Fault {
                at_ms,
                status: Some(401),
                reason: path.to_owned(),
                address: Some(address.to_owned()),
            };
            assert_eq!(
                worst(AlertingFacts::default(), "a b", &[fault]),
                shows.then_some((LoginRefused, false)),
                "{address} {path}"
            );
        }
    }

    #[test]
    fn a_disk_is_almost_full_below_a_tenth_and_five_gib() {
        for (free_mib, used_mib, is_low) in [
            (100, 900, false),
            (99, 901, true),
            (5_120, 900_000, false),
            (5_119, 900_000, true),
            (0, 0, false),
        ] {
            let mut facts = AlertingFacts::default();
            facts.add_disk("a", free_mib << 20, used_mib << 20);
            assert_eq!(
                facts.problems.len(),
                usize::from(is_low),
                "{free_mib} MiB free, {used_mib} used"
            );
        }
    }
}
