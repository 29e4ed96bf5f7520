//! Answers "can an alarm get through?". This code is pure, and times are in ms since 1970.
//!
//! Alarms are blocked if a partition is not processed, or if expected agents are missing and [too few are left](voters). All
//! other problems, such as [lost reports](losses), block nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use common::http::alerting::{AlertingProblem, AlertingStatus, ProblemReason};
use serde::{Deserialize, Serialize};
use streams::task::fates::Fates;
use voting::{
    agents::missed::MissedTrouble, processor::lost_voters::LostVoters, silences::PatternSilences,
};

use super::{
    list::{Agent, Fault},
    roster::{Roster, RosterEntry},
};
use crate::cluster::{
    lag::MAX_LAG_MS,
    source::{SourceProblem, SourceProblemKind},
};

mod losses;
mod needed;
mod planned;
mod voters;

use losses::Loss;
pub(crate) use needed::AgentsNeeded;
pub(super) use planned::WorkSchedule;
use voters::Voters;

/// A disk is almost full if less than a tenth of it is free, and less than this many bytes.
const ENOUGH_DISK: u64 = 5 << 30;
/// Maximum number of problems with one reason.
const MAX_PROBLEMS: usize = 10;
/// Maximum length of [`AlertingStatus::silent_agents`].
const MAX_SILENT_AGENTS: usize = 200;

/// What the instances have noticed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct AlertingFacts {
    /// Instances exchange each problem as a pair, whose first part is always null.
    problems: Vec<((), AlertingProblem)>,
    last_counted_ms: Option<i64>,
    /// For each agent: when it was last heard, and its addresses.
    heard: BTreeMap<String, (i64, BTreeSet<String>)>,
    roster: Roster,
    /// The last loss of each agent.
    losses: BTreeMap<String, Loss>,
    /// For each agent: the number of alarms that it votes for.
    votes_in_alarms: BTreeMap<String, u64>,
    missed: Option<MissedTrouble>,
    #[serde(default)]
    lost_voters: LostVoters,
    /// Has a hook recently received a log?
    #[serde(default)]
    pub(super) has_logs: bool,
    #[serde(flatten)]
    schedule: WorkSchedule,
}

/// What is known about the whole application.
#[derive(Clone)]
pub(super) struct Application<'a> {
    /// At least the agents that are expected or muted.
    pub(super) agents: &'a [Agent],
    pub(super) unknown_senders: &'a [Fault],
    /// `None` unless all partitions are being processed.
    pub(super) behind_ms: Option<i64>,
    /// The time until now in which the service could have heard each report. It is empty if there is none.
    pub(super) listening: Range<i64>,
    /// `None` if the rules are not known.
    pub(super) agents_needed: Option<&'a AgentsNeeded>,
    pub(super) now_ms: i64,
}

impl Application<'_> {
    fn agent(&self, agent_id: &str) -> Option<&Agent> {
        self.agents.iter().find(|agent| agent.agent_id == agent_id)
    }

    fn is_expected(&self, agent_id: &str) -> bool {
        let agent = self.agent(agent_id);
        agent.is_some_and(|agent| agent.max_silence_ms.is_some())
    }

    fn is_muted(&self, agent_id: &str) -> bool {
        self.agent(agent_id).is_some_and(Agent::is_muted)
    }
}

impl AlertingFacts {
    /// Begins with what this instance remembers of its last answer.
    pub(super) fn new(roster: Roster) -> Self {
        Self {
            roster,
            ..Self::default()
        }
    }

    /// Takes why an instance that has partitions is not ready.
    pub(super) fn add_not_ready(&mut self, instance: &str, why: &str) {
        let detail = format!("instance {instance} is not ready: {why}");
        self.add(AlertingProblem::new(
            ProblemReason::PartitionStopped,
            true,
            detail,
        ));
    }

    /// Takes why the records of the source topic do not arrive.
    pub(super) fn add_source_problem(&mut self, problem: SourceProblem) {
        let reason = match problem.kind {
            SourceProblemKind::Tolerated | SourceProblemKind::Behind => {
                ProblemReason::PartitionBehind
            }
            SourceProblemKind::Failure => ProblemReason::PartitionStopped,
        };
        self.add(AlertingProblem::new(reason, true, problem.why));
    }

    /// Takes the bytes that are free and used on the disk of an instance.
    pub(super) fn add_disk(&mut self, instance: &str, free: u64, used: u64) {
        if free < ENOUGH_DISK.min(used / 9) {
            let detail = format!(
                "the disk of instance {instance} has only {} MiB free: free up space",
                free >> 20
            );
            self.add(AlertingProblem::new(
                ProblemReason::LowDiskSpace,
                false,
                detail,
            ));
        }
    }

    /// Takes the sentence that names the topics with too few replicas.
    pub(super) fn add_few_replicas(&mut self, detail: String) {
        self.add(AlertingProblem::new(
            ProblemReason::FewReplicas,
            false,
            detail,
        ));
    }

    /// Takes what has become of the records on a partition whose agent is not known.
    pub(super) fn add_partition(&mut self, partition: u32, fates: &Fates, now_ms: i64) {
        if let Some(loss) = Loss::of(fates).filter(|loss| loss.is_recent(now_ms)) {
            self.add(loss.problem(&format!(
                "reports on partition {partition} become dead letters"
            )));
        }
    }

    /// Takes what has become of the reports that an instance was asked to store.
    pub(super) fn add_writes(&mut self, fates: &Fates, now_ms: i64) {
        if let Some(loss) = Loss::of(fates).filter(|loss| loss.is_recent(now_ms)) {
            self.add(loss.problem("reports that came by HTTP could not be stored"));
        }
    }

    /// Takes what has become of the records of the source topic.
    pub(super) fn add_copies(&mut self, fates: &Fates, now_ms: i64) {
        if let Some(loss) = Loss::of(fates).filter(|loss| loss.is_recent(now_ms)) {
            self.add(loss.problem("records of the source topic become dead letters"));
        }
    }

    /// Takes what has become of an agent's requests.
    pub(super) fn add_requests(&mut self, agent_id: &str, fates: &Fates) {
        if let Some(loss) = Loss::of_requests(fates) {
            self.add_loss(agent_id.to_owned(), loss);
        }
    }

    /// Takes what has become of an agent's reports, and its pace if it is steady.
    pub(super) fn add_reports(
        &mut self,
        agent_id: &str,
        fates: &Fates,
        pace_ms: Option<i64>,
        now_ms: i64,
    ) {
        if let Some(loss) = Loss::of(fates) {
            self.add_loss(agent_id.to_owned(), loss);
        }
        let entry = RosterEntry {
            counted_ms: super::list::unless_ahead(fates.counted_ms, now_ms),
            pace_ms,
            lost_ms: fates.losses_in_a_row(),
            ..RosterEntry::default()
        };
        self.last_counted_ms = self.last_counted_ms.max(entry.counted_ms);
        self.roster.add(agent_id, entry);
    }

    /// Takes the silences of a partition.
    pub(super) fn add_silences(&mut self, silences: &PatternSilences, now_ms: i64) {
        self.schedule.merge(WorkSchedule::of(silences, now_ms));
    }

    /// Does planned work excuse agents that do not report?
    pub(super) fn is_planned(&self, now_ms: i64) -> bool {
        let work = self.schedule.first();
        work.is_some_and(|work| work.excuses(now_ms))
    }

    /// Takes the number of alarms that each agent votes for on some partitions.
    pub(super) fn add_votes_in_alarms(&mut self, votes: &BTreeMap<String, u64>) {
        for (agent_id, count) in votes {
            *self.votes_in_alarms.entry(agent_id.clone()).or_default() += count;
        }
    }

    /// Takes the objects of some partitions that have lost their voters.
    pub(super) fn add_lost_voters(&mut self, lost: LostVoters) {
        self.lost_voters.merge(lost);
    }

    pub(super) fn add_missed(&mut self, missed: Option<MissedTrouble>) {
        match (&mut self.missed, missed) {
            (Some(own), Some(other)) => own.merge(&other),
            (None, other) => self.missed = other,
            (Some(_), None) => {}
        }
    }

    pub(super) fn add_heard(&mut self, agent: &Agent) {
        if let Some(at_ms) = agent.last_heard_ms {
            self.heard
                .insert(agent.agent_id.clone(), (at_ms, agent.addresses.clone()));
        }
    }

    fn add(&mut self, problem: AlertingProblem) {
        self.problems.push(((), problem));
    }

    fn add_loss(&mut self, agent_id: String, loss: Loss) {
        if self
            .losses
            .get(&agent_id)
            .is_none_or(|own| own.at_ms < loss.at_ms)
        {
            self.losses.insert(agent_id, loss);
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.problems.extend(other.problems);
        self.last_counted_ms = self.last_counted_ms.max(other.last_counted_ms);
        for (agent_id, (at_ms, addresses)) in other.heard {
            let own = self.heard.entry(agent_id).or_default();
            own.0 = own.0.max(at_ms);
            own.1.extend(addresses);
        }
        self.roster.merge(&other.roster);
        for (agent_id, loss) in other.losses {
            self.add_loss(agent_id, loss);
        }
        self.add_votes_in_alarms(&other.votes_in_alarms);
        self.add_missed(other.missed);
        self.add_lost_voters(other.lost_voters);
        self.has_logs |= other.has_logs;
        self.schedule.merge(other.schedule);
    }

    /// Judges the facts of all instances. Also returns the roster, with which the next answer must begin.
    pub(super) fn status(mut self, application: &Application<'_>) -> (AlertingStatus, Roster) {
        let mut roster = std::mem::take(&mut self.roster);
        let voters = Voters::find(&mut roster, self.heard.keys(), application);
        let silent: Vec<&String> = voters.silent(application).collect();

        let mut problems = Vec::from_iter(lag(application.behind_ms));
        problems.extend(self.problems.iter().map(|((), problem)| problem.clone()));
        if application.behind_ms.is_some() {
            let usual = application.agents_needed;
            let with_logs = usual
                .filter(|_| self.has_logs)
                .and_then(AgentsNeeded::with_logs);
            let mut application = application.clone();
            application.agents_needed = with_logs.as_ref().or(usual);
            let too_few = voters.judge(&mut roster, &application);
            // If people learn that too few agents are left at all, a list of objects adds nothing.
            if !too_few
                .iter()
                .any(|one| one.blocks_alarms || one.reason == ProblemReason::AgentSilent)
            {
                problems.extend(voters::lost_voters(&self.lost_voters, &application));
            }
            problems.extend(too_few);
        }
        problems.extend(self.stale_votes(&silent));
        problems.extend(self.losses_of_agents(&voters, &roster, application));
        problems.extend(losses::refused_login(&self.heard, application));
        problems.extend(self.missed.as_ref().map(losses::missed_trouble));

        let mut status = AlertingStatus::default();
        status.problems = worst_first(problems);
        status.last_counted_ms = self.last_counted_ms;
        status.silent_agents = silent
            .into_iter()
            .take(MAX_SILENT_AGENTS)
            .cloned()
            .collect();
        status.planned_work = self.schedule.first();
        status.silences_changed_ms = self.schedule.changed_ms();
        (status, roster)
    }

    fn stale_votes(&self, silent: &[&String]) -> impl Iterator<Item = AlertingProblem> {
        silent.iter().filter_map(|agent_id| {
            let alarms = self.votes_in_alarms.get(*agent_id)?;
            Some(voters::stale_votes(agent_id, *alarms))
        })
    }

    /// The losses that are recent and not fixed, or are the reason that an agent is silent. A muted agent has none.
    fn losses_of_agents(
        &self,
        voters: &Voters,
        roster: &Roster,
        application: &Application<'_>,
    ) -> Vec<AlertingProblem> {
        let mut problems = Vec::new();
        for (agent_id, loss) in &self.losses {
            let is_last = Some(loss.at_ms) > roster.get(agent_id).counted_ms;
            let is_recent = loss.is_recent(application.now_ms);
            let (is_shown, which) = if is_last {
                (is_recent || voters.is_missing(agent_id), "reports")
            } else {
                let is_open = loss.outlasts_valid_reports(application.now_ms);
                (is_recent && is_open, "some reports")
            };
            if is_shown && !application.is_muted(agent_id) {
                let mut problem =
                    loss.problem(&format!("{which} of agent {agent_id} do not count"));
                // Anybody can invent names, and each name would be a warning of its own.
                problem.agent_id = voters.contains(agent_id).then(|| agent_id.clone());
                problems.push(problem);
            }
        }
        problems
    }
}

/// Sorts the problems, and removes repeats and those beyond [`MAX_PROBLEMS`].
fn worst_first(mut problems: Vec<AlertingProblem>) -> Vec<AlertingProblem> {
    problems.sort_by_cached_key(|one| {
        (
            !one.blocks_alarms,
            one.reason,
            one.agent_id.is_none(),
            one.detail.clone(),
        )
    });
    problems.dedup_by(|one, other| one.detail == other.detail);
    let reasons = problems.chunk_by(|one, other| one.reason == other.reason);
    reasons
        .flat_map(|all| all.iter().take(MAX_PROBLEMS).cloned())
        .collect()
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
mod tests;
