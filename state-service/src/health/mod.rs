//! The agents of an application: what is known about each, which ones need attention, and their mutes.
//!
//! Each instance knows the votes on its partitions ([`counting`]), and the requests that it has received ([`senders`]).
//! [`list`] adds up what the instances know. The [`absence`] of expected agents and the [`roster`] of steady ones survive
//! restarts in a [`checkpoint`].
//! [`alerting`] concludes whether an alarm can get through.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use common::{
    process::{recent::MAX_NAME_BYTES, time::now_ms},
    schema::Command,
};
use parking_lot::Mutex;
use streams::instance::query::LocalTask;
use voting::agents::{activity::AgentActivity, mutes_in, silences_in};

use crate::{
    cluster::{Cluster, ClusterError},
    objects::{ObjectError, ObjectResult, ObjectService},
};

mod absence;
mod alerting;
pub(crate) mod checkpoint;
pub(crate) mod counting;
pub(crate) mod keys;
pub(crate) mod list;
pub(crate) mod monitor;
mod planned_work;
mod roster;
pub(crate) mod senders;
mod skips;
pub(crate) mod topic_faults;

use absence::AgentAbsences;
pub(crate) use alerting::AgentsNeeded;
use alerting::{AlertingFacts, Condition};
use list::{AgentList, AgentRules, InstanceAgents};
use roster::Roster;
use topic_faults::TopicFaults;

/// Path at which an instance answers with its [`InstanceAgents`].
pub(crate) const INTERNAL_PATH: &str = "/v1/internal/agents";

/// The agents of a running scenario.
pub(crate) struct AgentService {
    objects: Arc<ObjectService>,
    activity: Arc<AgentActivity>,
    pub(crate) senders: Arc<senders::SenderLog>,
    counter: Arc<counting::VoteCounter>,
    rules: AgentRules,
    state_dir: PathBuf,
    started_ms: i64,
    /// When this instance was last unable to process reports, or last saw planned work; in ms since 1970.
    interrupted_ms: AtomicI64,
    /// Was the last list put together during planned work?
    was_planned: AtomicBool,
    /// Empty until the checkpoint is read.
    absences: Mutex<AgentAbsences>,
    /// As of the last list that this instance has put together.
    roster: Mutex<Roster>,
    pub(crate) topic_faults: Arc<TopicFaults>,
}

impl AgentService {
    pub(crate) fn new(
        objects: Arc<ObjectService>,
        activity: Arc<AgentActivity>,
        senders: Arc<senders::SenderLog>,
        rules: AgentRules,
        state_dir: PathBuf,
    ) -> Self {
        senders.expect(rules.max_absence_ms.keys().cloned().collect());
        let query = objects.cluster.query.clone();
        let scenario = Arc::clone(&objects.scenario);
        Self {
            counter: counting::VoteCounter::new(query, rules.for_objects(), scenario),
            objects,
            activity,
            senders,
            rules,
            state_dir,
            started_ms: now_ms(),
            interrupted_ms: AtomicI64::new(0),
            was_planned: AtomicBool::new(false),
            absences: Mutex::default(),
            roster: Mutex::default(),
            topic_faults: Arc::default(),
        }
    }

    /// The fewest agents with the weight 1 that can raise an alarm.
    pub(crate) fn needed_for_alarm(&self) -> usize {
        self.rules.for_objects().needed
    }

    /// All agents. With `only_expected`, only those that are expected or muted.
    pub(crate) async fn list(&self, only_expected: bool) -> ObjectResult<AgentList> {
        let mut list = self.gather(only_expected).await?;
        if only_expected && list.needs_count() {
            // The whole list starts a count on each instance.
            self.gather(false).await?;
            list = self.gather(true).await?;
        }
        list.defer_until_counted();
        Ok(list)
    }

    async fn gather(&self, only_expected: bool) -> ObjectResult<AgentList> {
        let cluster = &self.objects.cluster;
        let path = format!("{INTERNAL_PATH}?expected={only_expected}");
        let known_before = self.roster.lock().clone();
        let (own, mut parts) =
            tokio::join!(self.of_instance(only_expected), cluster.ask_others(&path));
        parts.push(Some(own?));
        let partitions = cluster.query.view().borrow().partitions;
        let list = AgentList::of(
            parts,
            partitions,
            &self.rules,
            &self.absences.lock(),
            now_ms(),
        );
        self.keep_roster(list.roster.clone(), &known_before);
        self.note_planned_work(list.is_planned);
        Ok(list)
    }

    /// Agents may be paused during planned work, so their time limits begin again at its end. The work has ended at some time
    /// between two lists, so the first list after it still counts as planned.
    fn note_planned_work(&self, is_planned: bool) {
        let was_planned = self.was_planned.swap(is_planned, Ordering::Relaxed);
        if is_planned || was_planned {
            let now_ms = now_ms();
            self.absences.lock().restart(now_ms);
            self.interrupted_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    /// Replaces the roster by `judged`, but keeps what the checkpoint or another request has added since `known_before`.
    fn keep_roster(&self, mut judged: Roster, known_before: &Roster) {
        let mut roster = self.roster.lock();
        if *roster != *known_before {
            judged.merge(&roster);
        }
        *roster = judged.to_kept();
    }

    /// What this instance knows.
    pub(crate) async fn of_instance(&self, only_expected: bool) -> ObjectResult<InstanceAgents> {
        let (query, expected) = (&self.objects.cluster.query, &self.rules.max_absence_ms);
        if !only_expected || !expected.is_empty() {
            self.counter.refresh().await;
        } else {
            self.counter.refresh_for_watchdog().await;
        }
        let now_ms = now_ms();
        let interrupted_ms = self.interrupted_ms.load(Ordering::Relaxed);
        let started_ms =
            list::unless_ahead(Some(self.started_ms), now_ms).unwrap_or(interrupted_ms);
        let mut known = InstanceAgents::new(started_ms, interrupted_ms, now_ms);
        known.tolerated_ms = now_ms - query.expected_until_ms(now_ms);
        let tasks = query.local_tasks();
        let mut facts = self.alerting_facts(&tasks, now_ms);
        for task in tasks {
            let mutes = mutes_in(&task.store).map_err(ClusterError::internal)?;
            let silences = silences_in(&task.store).map_err(ClusterError::internal)?;
            facts.add_silences(&silences, now_ms);
            if query.is_current(&task, Duration::ZERO) {
                let census = self.counter.latest(task.partition);
                known.add_partition(task.partition, census.as_deref(), mutes.active(now_ms));
                if let Some(census) = &census {
                    facts.add_votes_in_alarms(census.votes_in_alarms());
                    facts.add_lost_voters(census.lost_voters.clone());
                }
                known.add_progress(query.complete_until_ms(task.partition));
            }
        }
        known.add_activity(&self.activity.agents(), now_ms);
        self.senders.add_to(&mut known, now_ms);
        for (agent_id, absence) in self.absences.lock().to_stored(now_ms) {
            let agent = known.agent(&agent_id);
            agent.last_heard_ms = agent.last_heard_ms.max(absence.last_heard_ms);
        }
        known.set_alerting(facts);
        if only_expected {
            known.keep_only(expected);
        }
        Ok(known)
    }

    /// What this instance has noticed of its own health, and of the reports on its `tasks`.
    fn alerting_facts(&self, tasks: &[LocalTask], now_ms: i64) -> AlertingFacts {
        let mut facts = AlertingFacts::new(self.roster.lock().clone());
        let view = self.objects.cluster.query.view().borrow().clone();
        if let Some(why) = view.not_ready.filter(|_| !tasks.is_empty()) {
            let instance = &view.instance;
            facts.add(
                &Condition::InstanceNotReady {
                    instance,
                    why: &why,
                },
                now_ms,
            );
        }
        if let Ok(disk) = rustix::fs::statvfs(&self.state_dir) {
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            let used_blocks = disk.f_blocks.saturating_sub(disk.f_bfree);
            facts.add_disk(
                &view.instance,
                free,
                used_blocks.saturating_mul(disk.f_frsize),
                now_ms,
            );
        }
        self.topic_faults.add_to(&mut facts, now_ms);
        let paces = self.activity.regular_agents(now_ms);
        for (agent_id, fates) in self.activity.fates().iter(now_ms) {
            facts.add_reports(agent_id, fates, paces.get(agent_id).copied(), now_ms);
        }
        for task in tasks {
            facts.add_partition(task.partition, task.fates().anonymous(), now_ms);
        }
        facts.add_missed(self.activity.missed_trouble(now_ms));
        self.senders.add_losses(&mut facts, now_ms);
        facts.has_logs = self.senders.has_recent_log(now_ms);
        facts.add_writes(&self.objects.writer.abandoned.lock(), now_ms);
        let cluster = &self.objects.cluster;
        add_topic_facts(&mut facts, cluster, now_ms);
        for table in cluster.tables.statuses() {
            if let Some(why) = &table.error {
                let (instance, file) = (&view.instance, &table.file);
                facts.add(
                    &Condition::StaleTable {
                        instance,
                        file,
                        why,
                    },
                    now_ms,
                );
            }
        }
        facts
    }

    /// Executes a command about an agent, as [`ObjectService::execute_on_all_partitions`] does.
    pub(crate) async fn execute<C: Command>(
        &self,
        agent_id: &str,
        deadline: Option<Instant>,
        command: impl Fn(String) -> C,
    ) -> ObjectResult<bool> {
        if agent_id.len() > MAX_NAME_BYTES {
            let why = format!("the id of an agent may have {MAX_NAME_BYTES} bytes");
            return Err(ObjectError::Malformed(why));
        }
        self.objects
            .execute_on_all_partitions(deadline, command)
            .await
    }
}

/// Adds the records that topics have lost, and what holds up those of the source topics.
fn add_topic_facts(facts: &mut AlertingFacts, cluster: &Cluster, now_ms: i64) {
    for (topic, loss) in &cluster.query.losses().by_topic() {
        facts.add(&Condition::RecordsLost { topic, loss }, now_ms);
    }
    for (topic, fates) in cluster.source.losses.lock().iter() {
        facts.add_copies(topic, fates, now_ms);
    }
    for (topic, why) in &cluster.source.missing() {
        facts.add(&Condition::SourceStalled { topic, why }, now_ms);
    }
    if let Some(problem) = cluster.source_problem() {
        facts.add_source_problem(&problem, now_ms);
    }
}

#[cfg(test)]
mod tests;
