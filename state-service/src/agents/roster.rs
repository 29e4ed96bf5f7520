//! The agents whose reports have counted lately, and which of them have fallen silent. This code is pure, and times are in
//! ms since 1970.
//!
//! An agent is *regular* once it has repeated its normal votes at a steady pace. Only a regular or an expected agent can be
//! silent. It stays so until it is heard again, so that no restart of the service ends an outage.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use common::process::recent::MAX_NAMES;
use serde::{Deserialize, Serialize};

/// A regular agent is silent when it has missed this many reports, and has said nothing for [`MIN_SILENCE_MS`].
const MISSED_REPORTS: i64 = 3;
const MIN_SILENCE_MS: i64 = 60_000;
/// An agent is forgotten when none of its reports has counted for this time.
const KEPT_FOR_MS: i64 = 24 * 3_600_000;
/// Maximum number of agents in the checkpoint. That is far more than an alarm needs.
const MAX_STORED: usize = 200;

/// What is known about one agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RosterEntry {
    /// When a report last counted.
    pub(super) counted_ms: Option<i64>,
    /// The time between two repeats of a vote, if the agent is regular.
    pub(super) pace_ms: Option<i64>,
    /// When the agent was last found to have fallen silent.
    pub(super) silent_at_ms: Option<i64>,
}

/// What `--expect-agent` says about an agent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expectation {
    pub(super) max_silence_ms: i64,
    /// Unlike [`RosterEntry::counted_ms`], this includes heartbeats.
    pub(super) heard_ms: Option<i64>,
    /// `None` while that is not known.
    pub(super) is_silent: Option<bool>,
}

impl RosterEntry {
    /// Combines what two instances know. The one that has heard the agent last knows its pace best.
    fn merge(self, other: Self) -> Self {
        let pace_ms = if other.counted_ms >= self.counted_ms {
            other.pace_ms.or(self.pace_ms)
        } else {
            self.pace_ms.or(other.pace_ms)
        };
        Self {
            counted_ms: self.counted_ms.max(other.counted_ms),
            pace_ms,
            silent_at_ms: self.silent_at_ms.max(other.silent_at_ms),
        }
    }

    fn was_silent(self) -> bool {
        self.silent_at_ms > self.counted_ms
    }

    /// Has a regular agent missed several reports? `at_least_ms` is the silence that a flag allows it.
    fn is_overdue(self, at_least_ms: i64, listening: &Range<i64>, now_ms: i64) -> bool {
        let Some((pace_ms, counted_ms)) = self.pace_ms.zip(self.counted_ms) else {
            return false;
        };
        let limit_ms = pace_ms
            .saturating_mul(MISSED_REPORTS)
            .max(MIN_SILENCE_MS)
            .max(at_least_ms);
        let silence_ms = if self.was_silent() {
            now_ms.saturating_sub(counted_ms)
        } else {
            listening
                .end
                .saturating_sub(listening.start.max(counted_ms))
        };
        silence_ms > limit_ms
    }

    fn is_silent(
        self,
        expected: Option<&Expectation>,
        listening: &Range<i64>,
        now_ms: i64,
    ) -> bool {
        let Some(expected) = expected else {
            return self.is_overdue(0, listening, now_ms);
        };
        let was_silent = self.silent_at_ms > expected.heard_ms;
        // A regular agent whose requests are accepted is still silent if none of its reports counts.
        expected.is_silent.unwrap_or(was_silent)
            || self.is_overdue(expected.max_silence_ms, listening, now_ms)
    }

    fn is_old(self, now_ms: i64) -> bool {
        let last_ms = self.counted_ms.or(self.silent_at_ms);
        last_ms.is_none_or(|ms| now_ms.saturating_sub(ms) >= KEPT_FOR_MS)
    }
}

/// The entries by agent id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster(BTreeMap<String, RosterEntry>);

impl Roster {
    pub(super) fn add(&mut self, agent_id: &str, entry: RosterEntry) {
        let own = self.0.entry(agent_id.to_owned()).or_default();
        *own = own.merge(entry);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (agent_id, entry) in &other.0 {
            self.add(agent_id, *entry);
        }
    }

    pub(super) fn get(&self, agent_id: &str) -> Option<RosterEntry> {
        self.0.get(agent_id).copied()
    }

    pub(super) fn agent_ids(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(super) fn has_silent(&self) -> bool {
        self.0
            .values()
            .any(|entry| entry.pace_ms.is_some() && entry.was_silent())
    }

    /// Returns the silent agents, and forgets the others if they are old. During `listening`, the service could have heard
    /// each report.
    pub(super) fn find_silent(
        &mut self,
        expected: &BTreeMap<&str, Expectation>,
        listening: &Range<i64>,
        now_ms: i64,
    ) -> BTreeSet<String> {
        for agent_id in expected.keys() {
            self.add(agent_id, RosterEntry::default());
        }
        let mut silent = BTreeSet::new();
        for (agent_id, entry) in &mut self.0 {
            // A time in the future is from a clock that was ahead.
            entry.counted_ms = entry.counted_ms.min(Some(now_ms));
            entry.silent_at_ms = entry.silent_at_ms.filter(|at_ms| *at_ms <= now_ms);
            let expected = expected.get(agent_id.as_str());
            if entry.is_silent(expected, listening, now_ms) {
                let heard_ms = expected.and_then(|expected| expected.heard_ms);
                if entry.silent_at_ms <= entry.counted_ms.max(heard_ms) {
                    entry.silent_at_ms = Some(now_ms);
                }
                silent.insert(agent_id.clone());
            }
        }
        self.0
            .retain(|agent_id, entry| silent.contains(agent_id) || !entry.is_old(now_ms));
        silent
    }

    /// Forgets the silent agents that are old. Do not call this during an outage, which would end with them.
    pub(super) fn forget_old(&mut self, now_ms: i64) {
        self.0.retain(|_, entry| !entry.is_old(now_ms));
    }

    /// What an instance keeps until the next request.
    pub(super) fn to_kept(&self) -> Self {
        self.latest(MAX_NAMES)
    }

    /// What must survive a restart of all instances. That is nothing unless an agent is regular or silent.
    pub(super) fn to_stored(&self) -> Self {
        let mut entries = self.0.values();
        if entries.any(|entry| entry.pace_ms.is_some() || entry.was_silent()) {
            self.latest(MAX_STORED)
        } else {
            Self::default()
        }
    }

    /// Has an agent come or gone, become regular, fallen silent or returned?
    pub(super) fn differs_from(&self, other: &Self) -> bool {
        !self.outline().eq(other.outline())
    }

    fn outline(&self) -> impl Iterator<Item = (&String, bool, bool)> {
        self.0
            .iter()
            .map(|(agent_id, entry)| (agent_id, entry.pace_ms.is_some(), entry.was_silent()))
    }

    /// At most `count` agents, those first that were heard last.
    fn latest(&self, count: usize) -> Self {
        let mut entries = Vec::from_iter(self.0.clone());
        // Within an hour, the order is that of the names, so that a large fleet does not change the selection all the time.
        entries.sort_by_key(|(_, entry)| Reverse(entry.counted_ms.map(|ms| ms / 3_600_000)));
        Self(entries.into_iter().take(count).collect())
    }
}
