//! Answers "can an alarm get through?". This code is pure, and times are in ms since 1970.
//!
//! This module collects the facts of all instances, and detects the [conditions] in them. Alarms are blocked if a partition is
//! not processed, or if expected agents are missing and [too few are left](voters).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use common::http::alerting::{AlertingProblem, AlertingStatus};
use serde::{Deserialize, Serialize};
use streams::task::fates::Fates;
use voting::{
    agents::missed::MissedTrouble, processor::lost_voters::LostVoters, silences::PatternSilences,
};

use super::{
    list::{Agent, Fault},
    roster::{Roster, RosterEntry},
    skips::NeededFields,
};
use crate::cluster::source::{SourceProblem, SourceProblemKind};

mod conditions;
mod losses;
mod needed;
mod planned;
mod voters;

pub(super) use conditions::Condition;
use conditions::NamedAgent;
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
    /// For each agent that has a mapping.
    #[serde(default)]
    needed_fields: BTreeMap<String, NeededFields>,
    /// For each agent: the number of alarms that it votes for.
    votes_in_alarms: BTreeMap<String, u64>,
    missed: Option<MissedTrouble>,
    lost_voters: LostVoters,
    /// Has a hook recently received a log?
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

    /// Takes a condition that this instance has detected.
    pub(super) fn add(&mut self, condition: &Condition<'_>, now_ms: i64) {
        let problem = condition.problem(now_ms);
        self.problems.extend(problem.map(|problem| ((), problem)));
    }

    /// Takes why the records of the source topic do not arrive.
    pub(super) fn add_source_problem(&mut self, problem: &SourceProblem, now_ms: i64) {
        let why = &problem.why;
        let condition = match problem.kind {
            SourceProblemKind::Behind => Condition::SourceTopicBehind { why },
            SourceProblemKind::Failure => Condition::SourceTopicStopped { why },
        };
        self.add(&condition, now_ms);
    }

    /// Takes the bytes that are free and used on the disk of an instance.
    pub(super) fn add_disk(
        &mut self,
        instance: &str,
        free_bytes: u64,
        used_bytes: u64,
        now_ms: i64,
    ) {
        if free_bytes < ENOUGH_DISK.min(used_bytes / 9) {
            self.add(
                &Condition::LowDiskSpace {
                    instance,
                    free_bytes,
                },
                now_ms,
            );
        }
    }

    /// Takes what has become of the records on a partition whose agent is not known.
    pub(super) fn add_partition(&mut self, partition: u32, fates: &Fates, now_ms: i64) {
        if let Some(loss) = Loss::of(fates) {
            self.add(&Condition::DeadLetters { partition, loss }, now_ms);
        }
    }

    /// Takes what has become of the reports that an instance was asked to store.
    pub(super) fn add_writes(&mut self, fates: &Fates, now_ms: i64) {
        if let Some(loss) = Loss::of(fates) {
            self.add(&Condition::ReportsNotStored { loss }, now_ms);
        }
    }

    /// Takes what has become of the records of a source topic.
    pub(super) fn add_copies(&mut self, topic: &str, fates: &Fates, now_ms: i64) {
        if let Some(loss) = Loss::of(fates) {
            self.add(&Condition::SourceDeadLetters { topic, loss }, now_ms);
        }
    }

    /// Takes what has become of an agent's requests.
    pub(super) fn add_requests(&mut self, agent_id: &str, fates: &Fates) {
        if let Some(loss) = Loss::of_requests(fates) {
            self.add_loss(agent_id.to_owned(), loss);
        }
    }

    /// Takes which fields an agent's records have had or lacked.
    pub(super) fn add_needed_fields(&mut self, agent_id: &str, fields: &NeededFields) {
        if !fields.is_empty() {
            let own = self.needed_fields.entry(agent_id.to_owned()).or_default();
            own.merge(fields.clone());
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
        for (agent_id, fields) in &other.needed_fields {
            self.add_needed_fields(agent_id, fields);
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

        let mut conditions = Vec::new();
        match application.behind_ms {
            None => conditions.push(Condition::PartitionNotProcessed),
            Some(behind_ms) => {
                conditions.push(Condition::PartitionBehind { behind_ms });
                conditions.extend(self.missing_agents(&voters, &mut roster, application));
            }
        }
        conditions.extend(self.stale_votes(&silent));
        conditions.extend(self.losses_of_agents(&voters, &roster, application));
        conditions.extend(self.blind_agents(&voters, application));
        conditions.extend(losses::refused_login(&self.heard, application));
        conditions.extend(self.missed.as_ref().map(Condition::TroubleMissed));

        let mut problems = Vec::from_iter(self.problems.iter().map(|((), one)| one.clone()));
        problems.extend(
            conditions
                .iter()
                .filter_map(|one| one.problem(application.now_ms)),
        );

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

    /// Finds out whether the application or some of its objects have too few agents.
    fn missing_agents(
        &self,
        voters: &Voters,
        roster: &mut Roster,
        application: &Application<'_>,
    ) -> Vec<Condition<'static>> {
        let usual = application.agents_needed;
        let with_logs = usual
            .filter(|_| self.has_logs)
            .and_then(AgentsNeeded::with_logs);
        let mut application = application.clone();
        application.agents_needed = with_logs.as_ref().or(usual);
        let too_few = voters.judge(roster, &application);
        let lost_voters = match too_few {
            // If people learn that too few agents are left at all, a list of objects adds nothing.
            Some(
                Condition::ExpectedAgentsMissing { .. } | Condition::SteadyAgentsMissing { .. },
            ) => None,
            _ => {
                let is_reporting = |id: &str| voters.contains(id) && !voters.is_missing(id);
                voters::lost_voters(
                    &self.lost_voters.without_retired(is_reporting),
                    &application,
                )
            }
        };
        too_few.into_iter().chain(lost_voters).collect()
    }

    fn stale_votes<'a>(&self, silent: &[&'a String]) -> impl Iterator<Item = Condition<'a>> {
        silent.iter().filter_map(|&agent_id| {
            let alarms = *self.votes_in_alarms.get(agent_id)?;
            Some(Condition::StaleVotes { agent_id, alarms })
        })
    }

    fn blind_agents(&self, voters: &Voters, application: &Application<'_>) -> Vec<Condition<'_>> {
        let counting = self
            .needed_fields
            .iter()
            .filter(|(id, _)| !application.is_muted(id));
        let blind = counting.filter_map(|(id, fields)| {
            let (field, lasted_ms) = fields.longest_absence(application.now_ms)?;
            let agent = NamedAgent {
                id,
                is_known: voters.contains(id),
            };
            Some(Condition::AgentBlind {
                agent,
                field,
                lasted_ms,
            })
        });
        blind.collect()
    }

    /// The losses that are not fixed. A muted agent has none.
    fn losses_of_agents(
        &self,
        voters: &Voters,
        roster: &Roster,
        application: &Application<'_>,
    ) -> Vec<Condition<'_>> {
        let mut conditions = Vec::new();
        for (agent_id, loss) in &self.losses {
            if application.is_muted(agent_id) {
                continue;
            }
            let agent = NamedAgent {
                id: agent_id,
                is_known: voters.contains(agent_id),
            };
            if Some(loss.at_ms) > roster.get(agent_id).counted_ms {
                let is_missing = voters.is_missing(agent_id);
                conditions.push(Condition::AgentReportsLost {
                    agent,
                    loss,
                    is_missing,
                });
            } else if loss.outlasts_valid_reports(application.now_ms) {
                conditions.push(Condition::SomeAgentReportsLost { agent, loss });
            }
        }
        conditions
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

#[cfg(test)]
mod tests;
