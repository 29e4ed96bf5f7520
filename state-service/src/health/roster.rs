//! The agents whose reports have counted lately, and which of them have fallen silent. This code is pure, and times are in
//! ms since 1970.
//!
//! An agent is *steady* once it has renewed a normal status at a steady pace. Only a steady or an expected agent can be
//! silent. It stays so until it is heard again, so that no restart of the service ends an outage.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use common::process::recent::MAX_NAMES;
use serde::{Deserialize, Serialize};

/// A steady agent is silent when it has missed this many reports, and has said nothing for [`MIN_ABSENCE_MS`].
const MISSED_REPORTS: i64 = 3;
const MIN_ABSENCE_MS: i64 = 60_000;
/// An agent that is not expected is forgotten when none of its reports has counted for this time.
const KEPT_FOR_MS: i64 = 24 * 3_600_000;
/// Maximum number of agents in the checkpoint. That is far more than an alarm needs.
const MAX_STORED: usize = 200;

/// What is known about one agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RosterEntry {
    /// When a report last counted.
    pub(super) counted_ms: Option<i64>,
    /// The interval of its latest steady status, if the agent is steady.
    pub(super) pace_ms: Option<i64>,
    /// When the agent was last found to have fallen silent.
    pub(super) silent_at_ms: Option<i64>,
    /// When the first and the last report were lost since one has counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lost_ms: Option<(i64, i64)>,
    /// Has it been one of enough steady or expected agents for an alarm?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_enough: bool,
}

/// What `--expect-agent` says about an agent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expectation {
    pub(super) max_absence_ms: i64,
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
        let counted_ms = self.counted_ms.max(other.counted_ms);
        let losses = [self.lost_ms, other.lost_ms].into_iter().flatten();
        let lost_ms = losses
            .filter(|(_, last_ms)| Some(*last_ms) > counted_ms)
            .map(|(first_ms, last_ms)| (first_ms.max(counted_ms.unwrap_or(0)), last_ms))
            .reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        Self {
            counted_ms,
            pace_ms,
            silent_at_ms: self.silent_at_ms.max(other.silent_at_ms),
            lost_ms,
            was_enough: self.was_enough || other.was_enough,
        }
    }

    fn was_silent(self) -> bool {
        self.silent_at_ms > self.counted_ms
    }

    /// The longest absence that fits the agent's pace. `None` unless it is steady.
    pub(super) fn max_absence_ms(self) -> Option<i64> {
        let missed_ms = self.pace_ms?.saturating_mul(MISSED_REPORTS);
        Some(missed_ms.max(MIN_ABSENCE_MS))
    }

    /// Has a steady agent missed several reports?
    fn is_overdue(self, listening: &Range<i64>, now_ms: i64) -> bool {
        let Some((limit_ms, counted_ms)) = self.max_absence_ms().zip(self.counted_ms) else {
            return false;
        };
        let absence = if self.was_silent() {
            counted_ms..now_ms
        } else {
            listening.start.max(counted_ms)..listening.end
        };
        absence.end.saturating_sub(absence.start) > limit_ms
    }

    /// Has an expected agent said nothing for too long, or only sent reports that were lost?
    fn fails(self, expected: &Expectation, now_ms: i64) -> bool {
        let limit_ms = expected.max_absence_ms;
        let was_silent = self.silent_at_ms > expected.heard_ms;
        let loses_all = self.lost_ms.is_some_and(|(first_ms, last_ms)| {
            last_ms - first_ms > limit_ms && (now_ms - last_ms).abs() <= limit_ms
        });
        expected.is_silent.unwrap_or(was_silent) || loses_all
    }

    fn is_old(self, now_ms: i64) -> bool {
        self.counted_ms
            .is_none_or(|ms| now_ms.saturating_sub(ms) >= KEPT_FOR_MS)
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

    /// An empty entry if the agent is not known.
    pub(super) fn get(&self, agent_id: &str) -> RosterEntry {
        self.0.get(agent_id).copied().unwrap_or_default()
    }

    pub(super) fn agent_ids(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Forgets old agents, and returns the silent ones. During `listening`, the service could have heard each report.
    pub(super) fn find_silent(
        &mut self,
        expected: &BTreeMap<&str, Expectation>,
        listening: &Range<i64>,
        now_ms: i64,
    ) -> BTreeSet<String> {
        self.0.retain(|agent_id, entry| {
            expected.contains_key(agent_id.as_str()) || !entry.is_old(now_ms)
        });
        for agent_id in expected.keys() {
            self.add(agent_id, RosterEntry::default());
        }
        let mut silent = BTreeSet::new();
        for (agent_id, entry) in &mut self.0 {
            // A time in the future is from a clock that was ahead.
            entry.counted_ms = entry.counted_ms.min(Some(now_ms));
            entry.silent_at_ms = entry.silent_at_ms.filter(|at_ms| *at_ms <= now_ms);
            let expected = expected.get(agent_id.as_str());
            let is_silent = match expected {
                Some(expected) => entry.fails(expected, now_ms),
                None => entry.is_overdue(listening, now_ms),
            };
            if is_silent {
                let heard_ms = expected.and_then(|expected| expected.heard_ms);
                if entry.silent_at_ms <= entry.counted_ms.max(heard_ms) {
                    entry.silent_at_ms = Some(now_ms);
                }
                silent.insert(agent_id.clone());
            }
        }
        silent
    }

    /// Notes that these agents are enough for an alarm.
    pub(super) fn note_enough(&mut self, agent_ids: &BTreeSet<String>) {
        for (agent_id, entry) in &mut self.0 {
            entry.was_enough |= agent_ids.contains(agent_id);
        }
    }

    /// What an instance keeps until the next request.
    pub(super) fn to_kept(&self) -> Self {
        self.latest(MAX_NAMES)
    }

    /// What must survive a restart of all instances. That is nothing unless an agent is steady or silent.
    pub(super) fn to_stored(&self) -> Self {
        let mut entries = self.0.values();
        if entries.any(|entry| entry.pace_ms.is_some() || entry.was_silent()) {
            self.latest(MAX_STORED)
        } else {
            Self::default()
        }
    }

    /// Has more changed than the times?
    pub(super) fn differs_from(&self, other: &Self) -> bool {
        !self.outline().eq(other.outline())
    }

    fn outline(&self) -> impl Iterator<Item = (&String, [bool; 3])> {
        self.0.iter().map(|(agent_id, entry)| {
            let is_steady = entry.pace_ms.is_some();
            (agent_id, [is_steady, entry.was_silent(), entry.was_enough])
        })
    }

    /// At most `count` agents, those first that were heard last.
    fn latest(&self, count: usize) -> Self {
        let mut entries = Vec::from_iter(self.0.clone());
        // Within an hour, the order is that of the names, so that a large fleet does not change the selection all the time.
        entries.sort_by_key(|(_, entry)| Reverse(entry.counted_ms.map(|ms| ms / 3_600_000)));
        Self(entries.into_iter().take(count).collect())
    }
}
