//! When each agent was last heard, at which pace it reports, and why its last record was rejected. This is only in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
};

use common::process::recent::RecentNames;
use parking_lot::{Mutex, MutexGuard};
use streams::{
    store::hash_index::hash,
    task::{fates::Fates, processor::Rejected},
};

use super::missed::MissedTrouble;
use crate::votes::Pace;

/// Size of [`AgentActivity::noted`]. Agents that share a slot only cost more time.
const SLOTS: usize = 1 << 14;
/// Only the first report of an agent in each interval of this length is noted, in ms.
const INTERVAL_MS: u64 = 256;
/// A report that the partition's clock dates further back than this is being replayed; in ms.
const MAX_DELAY_MS: i64 = 2 * 60_000;
/// Maximum length of the reason for a rejection, in bytes.
const MAX_REASON_BYTES: usize = 300;

/// An agent that sends only late findings for this time, in ms, has more than a backlog.
const MAX_BACKLOG_MS: i64 = 15 * 60_000;

/// What the processors have seen of one agent. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Activity {
    /// When a report was last accepted, and by how much its time of observation was later than that.
    pub heard: Option<(i64, i64)>,
    /// When a report last became a dead letter, and why.
    pub rejected: Option<(i64, String)>,
}

/// The activity of recent agents. All tasks of an instance share this.
#[derive(Debug)]
pub struct AgentActivity {
    /// Hashes of an agent and an interval in which it was noted. They spare most reports the lock.
    noted: Box<[AtomicU64; SLOTS]>,
    agents: Mutex<RecentNames<Activity>>,
    /// By the wall clock, which all partitions share.
    fates: Mutex<RecentNames<Fates>>,
    /// The interval of each agent's latest steady status, in ms.
    paces: Mutex<RecentNames<i64>>,
    missed: Mutex<MissedTrouble>,
    /// When each agent began to send only late findings.
    late_since: Mutex<RecentNames<Option<i64>>>,
}

impl AgentActivity {
    /// The `expected` agents are never forgotten.
    #[must_use]
    pub fn new(expected: BTreeSet<String>) -> Self {
        let (mut agents, mut fates) = (RecentNames::default(), RecentNames::default());
        fates.pin(expected.clone());
        agents.pin(expected);
        Self {
            noted: Box::new([const { AtomicU64::new(0) }; SLOTS]),
            agents: Mutex::new(agents),
            fates: Mutex::new(fates),
            paces: Mutex::default(),
            missed: Mutex::default(),
            late_since: Mutex::default(),
        }
    }

    /// Notes a report that has got this `pace`.
    #[inline(always)]
    pub(crate) fn heard(
        &self,
        agent_id: &str,
        observed_at_ms: i64,
        is_fresh: bool,
        now_ms: i64,
        pace: Pace,
    ) {
        let hash = hash(agent_id.as_bytes());
        let slot = &self.noted[hash.bucket(SLOTS) % SLOTS];
        let tag = hash.spread() ^ (now_ms.cast_unsigned() / INTERVAL_MS);
        if slot.load(Ordering::Relaxed) != tag {
            slot.store(tag, Ordering::Relaxed);
            self.note(agent_id, observed_at_ms, is_fresh, now_ms);
            if is_fresh && let Some(interval_ms) = pace.probing_interval_ms() {
                self.note_interval(agent_id, interval_ms, now_ms);
            }
        }
    }

    #[inline(never)]
    fn note_interval(&self, agent_id: &str, interval_ms: i64, now_ms: i64) {
        if !is_replayed(now_ms)
            && let Some(pace) = self.paces.lock().entry(agent_id, now_ms)
        {
            *pace = interval_ms;
        }
    }

    #[inline(never)]
    fn note(&self, agent_id: &str, observed_at_ms: i64, is_fresh: bool, now_ms: i64) {
        let wall_ms = common::now_ms();
        if is_fresh && let Some(fates) = self.fates().entry(agent_id, wall_ms) {
            // A replayed report does not show that the agent is alive now.
            fates.counted(if is_replayed(now_ms) { now_ms } else { wall_ms });
        }
        // Each partition has its own clock, and one that catches up must not set the time back. A time in the future is from
        // a wrong clock.
        if let Some(agent) = self.agents().entry(agent_id, now_ms)
            && agent
                .heard
                .is_none_or(|(at_ms, _)| at_ms <= now_ms || at_ms > wall_ms)
        {
            agent.heard = Some((now_ms, observed_at_ms.saturating_sub(now_ms)));
        }
    }

    #[cold]
    pub(crate) fn rejected(&self, agent_id: &str, rejected: &Rejected, now_ms: i64) {
        self.lost(agent_id, &rejected.detail, now_ms);
        let detail = &rejected.detail[..rejected.detail.floor_char_boundary(MAX_REASON_BYTES)];
        if let Some(agent) = self.agents().entry(agent_id, now_ms) {
            agent.rejected = Some((now_ms, detail.to_owned()));
        }
    }

    /// Notes a report that does not count.
    #[cold]
    pub(crate) fn lost(&self, agent_id: &str, reason: &str, now_ms: i64) {
        if is_replayed(now_ms) {
            return;
        }
        // The next report must be noted, because it may count.
        self.noted[hash(agent_id.as_bytes()).bucket(SLOTS) % SLOTS].store(0, Ordering::Relaxed);
        let wall_ms = common::now_ms();
        if let Some(fates) = self.fates().entry(agent_id, wall_ms) {
            fates.lost(reason, wall_ms);
        }
    }

    /// Notes a finding that counts only by its own time. A backlog is no loss, but a wrong clock keeps findings from adding up.
    #[cold]
    pub(crate) fn late_finding(&self, agent_id: &str, now_ms: i64) {
        if !is_replayed(now_ms) && self.is_always_late(agent_id, now_ms) {
            let why = "all its findings are older than the freshness, so they do not add up with the present ones of other \
                       agents: they are delayed on their way, or the agent's clock or time zone is wrong";
            self.lost(agent_id, why, now_ms);
        }
    }

    fn is_always_late(&self, agent_id: &str, now_ms: i64) -> bool {
        let counted_ms = self
            .fates()
            .entry(agent_id, now_ms)
            .and_then(|fates| fates.counted_ms);
        let mut all = self.late_since.lock();
        all.entry(agent_id, now_ms).is_some_and(|since_ms| {
            since_ms.take_if(|since_ms| Some(*since_ms) <= counted_ms);
            now_ms - *since_ms.get_or_insert(now_ms) >= MAX_BACKLOG_MS
        })
    }

    /// Notes a report of trouble that has come too late for its alarm.
    #[cold]
    pub(crate) fn missed(&self, object_id: &str, now_ms: i64) {
        if !is_replayed(now_ms) {
            self.missed.lock().add(object_id, common::now_ms());
        }
    }

    /// The latest series of reports that came too late for an alarm, if it is recent.
    pub fn missed_trouble(&self, now_ms: i64) -> Option<MissedTrouble> {
        let missed = self.missed.lock();
        missed.is_recent(now_ms).then(|| missed.clone())
    }

    /// What has become of the reports of each agent. Processors wait while the caller holds the guard.
    pub fn fates(&self) -> MutexGuard<'_, RecentNames<Fates>> {
        self.fates.lock()
    }

    /// The agents that renew a status at a steady pace even while all is well, each with its interval in ms.
    pub fn regular_agents(&self, now_ms: i64) -> BTreeMap<String, i64> {
        self.paces
            .lock()
            .iter(now_ms)
            .map(|(agent_id, interval_ms)| (agent_id.to_owned(), *interval_ms))
            .collect()
    }

    /// The activity of each agent. Processors wait while the caller holds the guard.
    pub fn agents(&self) -> MutexGuard<'_, RecentNames<Activity>> {
        self.agents.lock()
    }
}

/// After a reset or an import, old reports are processed again. They say nothing about the present pace or losses of an agent.
fn is_replayed(now_ms: i64) -> bool {
    common::now_ms().saturating_sub(now_ms) > MAX_DELAY_MS
}

#[test]
fn only_present_reports_are_losses_or_make_an_agent_steady() {
    // The year 2001, and a time that no clock has passed.
    for (start_ms, is_present) in [(1_000_000_000_000, false), (i64::MAX / 2, true)] {
        let activity = AgentActivity::new(BTreeSet::new());
        activity.lost("lost", "bad", start_ms);
        let steady = serde_json::from_str("15").unwrap();
        activity.heard("steady", start_ms, true, start_ms, steady);
        let has_loss = activity
            .fates()
            .iter(0)
            .any(|(agent_id, _)| agent_id == "lost");
        let is_regular = activity.regular_agents(start_ms).contains_key("steady");
        let is_alive = activity
            .fates()
            .iter(0)
            .any(|(_, fates)| fates.counted_ms > Some(1_100_000_000_000));
        assert_eq!([has_loss, is_regular, is_alive], [is_present; 3]);
    }
}

#[test]
fn late_findings_are_a_loss_only_if_none_comes_in_time() {
    let activity = AgentActivity::new(BTreeSet::new());
    assert!(!activity.is_always_late("a", 0));
    assert!(!activity.is_always_late("a", MAX_BACKLOG_MS - 1));
    assert!(activity.is_always_late("a", MAX_BACKLOG_MS));
    activity
        .fates()
        .entry("a", 0)
        .unwrap()
        .counted(MAX_BACKLOG_MS + 1);
    assert!(!activity.is_always_late("a", 2 * MAX_BACKLOG_MS));
}
