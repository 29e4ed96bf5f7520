//! The checks of the agents of one object. This code is pure.
//!
//! An agent has checks if its reports have [`CheckFields`](common::schema::CheckFields). It still has one entry in the
//! object's [`Votes`](super::Votes), which is a copy of its most serious check. So tallies, rules and states need
//! not know about checks, and objects without any cost no more.

use std::{cmp::Ordering, collections::BTreeMap};

use common::schema::{Incident, Phase, urls::cut_outside_logins};
use serde::{Deserialize, Serialize};

use super::{Lifetimes, Pace, StoredValue, Validity, pace::Status, row_part::ReadError};

mod check;
mod events;
mod expired;
mod window;

pub(crate) use check::{Check, Recurrence};
pub use events::Event;
pub(crate) use events::{Events, describe};
pub(crate) use expired::ExpiredStatuses;
pub(crate) use window::{Burst, Period, Window};

/// Maximum number of checks of one agent about one object.
pub(crate) const MAX_CHECKS: usize = 100;
/// The id of a check that stands for a [finding](crate::scenario::Scenario::finding) begins with this.
const FINDING: &str = "finding:";
/// Maximum length of the name of a finding, in bytes.
const MAX_FINDING_BYTES: usize = 200;
/// What an agent without its id and its checks counts towards the size of its object. This number decides which reports are rejected.
const AGENT_BYTES: usize = 72;
/// Agents usually detect the same outage within this time of each other, in ms.
const DETECTION_SPREAD_MS: i64 = 60_000;
/// If an open check has no known beginning, trouble that begins within this time belongs to the open incident; in ms.
const JOIN_WINDOW_MS: i64 = 3_600_000;

/// The checks of an object. Stored rows contain this type, so a change needs a new layout.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Checks {
    /// No agent is without a check.
    agents: BTreeMap<String, AgentChecks>,
    /// Each [`Recurrence`] says that earlier trouble lasted at least until some time. This is the latest of these times,
    /// in ms since 1970.
    pub(crate) trouble_lasted_ms: Option<i64>,
    /// The sum of [`AgentChecks::bytes`].
    #[serde(skip)]
    bytes: usize,
    /// Rows have them in a section of their own.
    #[serde(skip)]
    pub(crate) expired: ExpiredStatuses,
}

/// The checks of one agent.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct AgentChecks {
    /// Sorted by id.
    checks: Vec<Check>,
    /// The [`Check::order`] of the newest check that was removed. An older report may be about that check, and must not
    /// open it again. One of the same order is stored, because an agent can report several checks at once.
    pub(crate) removed: Option<(i64, i64)>,
}

/// What [`AgentChecks::expire`] has done.
#[derive(Debug, Default)]
pub(crate) struct ChecksExpired {
    /// Has trouble reached its announced end?
    pub(crate) has_trouble_ended: bool,
    /// The checks that have fallen silent and were removed, the newest last.
    pub(crate) silent: Vec<Check>,
}

impl Checks {
    /// `events` and `windows` are the encoded results of [`Self::events`] and [`Self::windows`].
    pub(crate) fn decode(
        bytes: &[u8],
        events: Option<&[u8]>,
        windows: Option<&[u8]>,
    ) -> Result<Self, ReadError> {
        let mut checks: Self = postcard::from_bytes(bytes)?;
        if let Some(events) = events {
            let mut events: Vec<Option<Box<Events>>> = postcard::from_bytes(events)?;
            let windows: Vec<Option<Box<Window>>> =
                windows.map_or(Ok(Vec::new()), postcard::from_bytes)?;
            for (events, window) in events.iter_mut().zip(windows) {
                if let Some(events) = events {
                    events.window = window;
                }
            }
            checks
                .iter_mut()
                .zip(events)
                .for_each(|(check, events)| check.events = events);
        }
        checks.bytes = checks.agents.iter().map(|(id, one)| one.bytes(id)).sum();
        Ok(checks)
    }

    /// The events of each check, in the order of [`Self::iter`]. `None` if no check has any.
    pub(crate) fn events(&self) -> Option<Vec<Option<&Events>>> {
        let has_events = self.iter().any(|(_, check)| check.events.is_some());
        let all = self.iter().map(|(_, check)| check.events.as_deref());
        has_events.then(|| all.collect())
    }

    /// Like [`Self::events`], for their windows.
    pub(crate) fn windows(&self) -> Option<Vec<Option<&Window>>> {
        let has_windows = self.iter().any(|(_, check)| check.window().is_some());
        let all = self.iter().map(|(_, check)| check.window());
        has_windows.then(|| all.collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.agents.is_empty() && self.expired.is_empty()
    }

    /// The pace of each check, in the order of [`Self::iter`], and the expired statuses. `None` if there is neither.
    pub(crate) fn paces(&self) -> Option<(Vec<Pace>, &ExpiredStatuses)> {
        let paces = || self.iter().map(|(_, check)| check.pace);
        let has_any = !self.expired.is_empty() || paces().any(|pace| !pace.is_none());
        has_any.then(|| (paces().collect(), &self.expired))
    }

    /// Takes the result of [`Self::paces`]. Checks beyond the end of `paces` get none.
    pub(crate) fn set_paces(&mut self, (paces, expired): (Vec<Pace>, ExpiredStatuses)) {
        let mut paces = paces.into_iter();
        self.iter_mut()
            .for_each(|check| check.pace = paces.next().unwrap_or_default());
        self.expired = expired;
    }

    /// The last status of a check with its pace, even if it has expired.
    pub(crate) fn last_status(&self, agent_id: &str, check_id: &str) -> Option<(Status, Pace)> {
        match self
            .agents
            .get(agent_id)
            .and_then(|agent| agent.get(check_id))
        {
            Some(check) => Some((check.status()?, check.pace)),
            None => self.expired.get(agent_id, check_id),
        }
    }

    /// Upper limit for the size in memory and in a row, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn of(&self, agent: &[u8]) -> Option<&AgentChecks> {
        self.agents.get(str::from_utf8(agent).ok()?)
    }

    /// All checks with their agents, sorted by agent and by check.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Check)> {
        let agents = self.agents.iter();
        agents.flat_map(|(id, agent)| agent.checks.iter().map(|check| (id.as_str(), check)))
    }

    /// Like [`Self::iter`], without the agents. A change must keep the size of a check.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Check> {
        self.agents.values_mut().flat_map(|agent| &mut agent.checks)
    }

    /// Lets `change` change the checks of each agent in place. It returns by how many bytes they have grown.
    pub(crate) fn change_each(&mut self, mut change: impl FnMut(&str, &mut AgentChecks) -> isize) {
        for (id, agent) in &mut self.agents {
            self.bytes = self.bytes.saturating_add_signed(change(id, agent));
        }
    }

    /// Removes the checks of an agent, so that they can be changed and then [put back](Self::put).
    pub(crate) fn take(&mut self, agent_id: &str) -> Option<AgentChecks> {
        let agent = self.agents.remove(agent_id)?;
        self.bytes -= agent.bytes(agent_id);
        Some(agent)
    }

    pub(crate) fn put(&mut self, agent_id: &str, agent: AgentChecks) {
        if !agent.checks.is_empty() {
            self.bytes += agent.bytes(agent_id);
            self.agents.insert(agent_id.to_owned(), agent);
        }
    }

    /// Sets [`Check::recurrence`] of `new`, which `agent` reports after `old` during `incident`. Returns `true` if its
    /// trouble has just come back.
    pub(crate) fn note_recurrence(
        &mut self,
        agent: &AgentChecks,
        old: Option<&Check>,
        new: &mut Check,
        incident: &Incident,
        freshness_ms: i64,
    ) -> bool {
        let Some(began_ms) = new.began_at_ms.filter(|_| new.is_trouble) else {
            return false;
        };
        let (lasted_ms, was_end_missed) = match old {
            Some(old) if old.is_trouble => {
                let joins_until_ms = old
                    .observed_at_ms
                    .max(incident.began_ms)
                    .saturating_add(JOIN_WINDOW_MS);
                if began_ms <= old.began_at_ms.unwrap_or(joins_until_ms) {
                    new.recurrence = old.recurrence;
                    return false;
                }
                (old.observed_at_ms, true)
            }
            Some(old) if old.voted_at_ms() > incident.began_ms => (old.voted_at_ms(), false),
            _ if agent.open().next().is_some() => return false,
            // The check may have expired, so only the incident knows when the agents last reported trouble.
            _ if incident.phase == Phase::AgentsSilent => {
                let last_report_ms = incident.phase_since_ms.saturating_sub(freshness_ms);
                if began_ms <= last_report_ms.max(incident.began_ms) {
                    return false;
                }
                (last_report_ms, true)
            }
            // An agent that took no part in the outage can be among those that see the next one.
            _ if began_ms > incident.began_ms.saturating_add(DETECTION_SPREAD_MS) => {
                (incident.began_ms, false)
            }
            _ => return false,
        };
        self.trouble_lasted_ms = self.trouble_lasted_ms.max(Some(lasted_ms));
        new.recurrence = Some(Recurrence {
            reported_at_ms: new.observed_at_ms,
            was_end_missed,
        });
        true
    }

    /// The checks whose trouble has come back after the earlier trouble had ended for all of them. `None` unless one of
    /// these ends was not reported. This does not apply to monitors that restart one after the other: one of them still
    /// reported the earlier trouble when another one began again.
    pub(crate) fn recurred(&self) -> Option<Vec<(&str, &Check)>> {
        let lasted_ms = self.trouble_lasted_ms?;
        let recurred = self.iter().filter(|(_, check)| {
            check
                .recurrence
                .is_some_and(|one| one.reported_at_ms > lasted_ms)
        });
        let recurred: Vec<_> = recurred.collect();
        let mut all = recurred.iter().filter_map(|(_, check)| check.recurrence);
        all.any(|one| one.was_end_missed).then_some(recurred)
    }

    /// Call this when a new outage is found. The checks that have not recurred yet will report that outage later, which
    /// must not look like yet another one.
    pub(crate) fn forget_earlier_beginnings(&mut self) {
        let earlier = self.iter_mut().filter(|check| check.recurrence.is_none());
        earlier.for_each(|check| check.began_at_ms = None);
    }

    /// Call this when an incident begins.
    pub(crate) fn clear_recurrences(&mut self) {
        self.trouble_lasted_ms = None;
        self.iter_mut().for_each(|check| check.recurrence = None);
    }
}

impl AgentChecks {
    /// The checks of an agent whose only vote has expired. `order` is that vote's time and sequence number.
    pub(crate) fn after_expired_vote(order: (i64, i64)) -> Self {
        Self {
            checks: Vec::new(),
            removed: Some(order),
        }
    }

    pub(crate) fn checks(&self) -> &[Check] {
        &self.checks
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Check> {
        self.checks.get(self.find(id).ok()?)
    }

    pub(crate) fn get_mut(&mut self, id: &str) -> Option<&mut Check> {
        let at = self.find(id).ok()?;
        self.checks.get_mut(at)
    }

    fn find(&self, id: &str) -> Result<usize, usize> {
        self.checks.binary_search_by(|known| (*known.id).cmp(id))
    }

    /// The checks that report trouble.
    pub(crate) fn open(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| check.is_trouble)
    }

    /// See [`Self::removed`].
    pub(crate) fn removed(&self) -> Option<(i64, i64)> {
        self.removed
    }

    /// Compares a report with what is known about its check. It counts only if it is greater. A time after
    /// `latest_ms` was stored while a clock was ahead, and outdates nothing.
    pub(crate) fn compare(&self, new: &Check, latest_ms: i64) -> Ordering {
        match self.get(&new.id) {
            // Events count in any order.
            Some(old) if old.events.is_some() && new.events.is_some() => Ordering::Greater,
            Some(old) if old.observed_at_ms > latest_ms => Ordering::Greater,
            Some(old) => new.order().cmp(&old.order()),
            None if new.id.starts_with(FINDING) && self.was_all_clear_after(new, latest_ms) => {
                Ordering::Less
            }
            None if Some(new.order()) < self.removed.filter(|(at_ms, _)| *at_ms <= latest_ms) => {
                Ordering::Less
            }
            None => Ordering::Greater,
        }
    }

    /// Has a report that ends all findings overtaken `finding`?
    fn was_all_clear_after(&self, finding: &Check, latest_ms: i64) -> bool {
        let all_clear = self
            .get("")
            .filter(|one| !one.is_trouble && one.observed_at_ms <= latest_ms);
        all_clear.is_some_and(|one| one.order() > finding.order())
    }

    /// Would `new` be one open check too many at `now_ms`?
    pub(crate) fn is_full_for(&self, new: &Check, lifetimes: &Lifetimes, now_ms: i64) -> bool {
        let others = self.checks.iter().filter(|check| check.id != new.id);
        is_open_trouble(new, lifetimes, now_ms)
            && others
                .filter(|check| is_open_trouble(check, lifetimes, now_ms))
                .count()
                >= MAX_CHECKS
    }

    /// Stores the latest report about a check. Call [`Self::remove_expired`] next.
    pub(crate) fn insert(&mut self, new: Check) {
        match self.find(&new.id) {
            Ok(at) => self.checks[at] = new,
            Err(at) => self.checks.insert(at, new),
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&Check) -> bool) {
        self.checks.retain(is_kept);
    }

    /// Call this before `new` is stored. If it says "normal" and names no finding, it ends all that are older.
    pub(crate) fn end_findings_before(&mut self, new: &Check) {
        if new.is_trouble || !new.id.is_empty() {
            return;
        }
        let is_ended = |old: &mut Check| old.id != new.id && new.replaces(old);
        if self.checks.extract_if(.., is_ended).count() > 0 {
            self.removed = self.removed.max(Some(new.order()));
        }
    }

    /// Like [`Self::remove_expired`], when time has passed. Reports of the same order as removed trouble are refused from
    /// then on. Otherwise, a late repeat would get the extra time of a slow clock, and bring the trouble back.
    pub(crate) fn expire(
        &mut self,
        normal: Option<StoredValue>,
        lifetimes: &Lifetimes,
        now_ms: i64,
    ) -> ChecksExpired {
        let expired = self.remove_expired(normal, lifetimes, now_ms);
        let had_end =
            |check: &&Check| matches!(check.validity, Validity::EndsAt(_) | Validity::EndedAt(_));
        if let Some(ended) = expired.silent.last().filter(had_end) {
            let next = (ended.observed_at_ms, ended.sequence.saturating_add(1));
            self.removed = self.removed.max(Some(next));
        }
        expired
    }

    /// Ends trouble whose announced end has come, and removes silent checks. If too many are left, also removes the
    /// oldest normal ones. `normal` is the scenario's normal vote, if it has one.
    pub(crate) fn remove_expired(
        &mut self,
        normal: Option<StoredValue>,
        lifetimes: &Lifetimes,
        now_ms: i64,
    ) -> ChecksExpired {
        let mut has_trouble_ended = false;
        for check in &mut self.checks {
            has_trouble_ended |= check.end_if_due(normal, now_ms);
        }
        let is_expired = |check: &Check| check.expiry_ms(lifetimes) <= now_ms;
        let alerts = self
            .checks
            .iter()
            .filter(|check| check.is_alert() && is_expired(check));
        let last_alert_ms = alerts.map(|check| check.observed_at_ms).max();
        // What the agent said about its other checks before it fell silent is no all-clear for the alert.
        let is_overtaken = |check: &Check| {
            Some(check.vote) == normal
                && check.events.is_none()
                && Some(check.observed_at_ms) <= last_alert_ms
        };
        let silent = self
            .checks
            .extract_if(.., |check| is_expired(check) || is_overtaken(check));
        let mut silent = Vec::from_iter(silent);
        silent.sort_by_key(|check| {
            (
                check.observed_at_ms,
                check.is_alert(),
                check.sequence,
                check.has_ended(),
            )
        });
        self.removed = self.removed.max(silent.last().map(Check::order));
        while self.checks.len() > MAX_CHECKS {
            let oldest = (0..self.checks.len())
                .min_by_key(|at| (self.checks[*at].is_trouble, self.checks[*at].order()));
            let oldest = oldest.map(|at| self.checks.remove(at).order());
            self.removed = self.removed.max(oldest);
        }
        ChecksExpired {
            has_trouble_ended,
            silent,
        }
    }

    pub(crate) fn bytes(&self, agent_id: &str) -> usize {
        let checks: usize = self.checks.iter().map(Check::bytes).sum();
        AGENT_BYTES + agent_id.len() + checks
    }
}

/// The id of the check for the finding with this name.
pub(crate) fn finding_id(name: &str) -> String {
    format!("{FINDING}{}", cut_outside_logins(name, MAX_FINDING_BYTES))
}

fn is_open_trouble(check: &Check, lifetimes: &Lifetimes, now_ms: i64) -> bool {
    check.is_trouble && check.expiry_ms(lifetimes) > now_ms
}
