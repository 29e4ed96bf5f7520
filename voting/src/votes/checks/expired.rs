//! Remembers statuses after their checks have expired. Otherwise, an agent whose interval is longer than the freshness could never
//! show its pace.

use common::process::recent::MAX_NAME_BYTES;
use serde::{Deserialize, Serialize};

use super::Check;
use crate::votes::pace::{MAX_INTERVAL_S, Pace, Status};

/// Maximum number of expired statuses in one object.
const MAX_STATUSES: usize = 32;

/// The oldest first. Stored rows and exports contain this type, so a change needs a new section.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ExpiredStatuses(Vec<ExpiredStatus>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct ExpiredStatus {
    agent_id: String,
    check_id: String,
    status: Status,
    sequence: i64,
    pace: Pace,
}

impl ExpiredStatus {
    fn is_of(&self, agent_id: &str, check_id: &str) -> bool {
        self.agent_id == agent_id && self.check_id == check_id
    }
}

impl ExpiredStatuses {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_agent(&self, agent_id: &str) -> bool {
        self.0.iter().any(|one| one.agent_id == agent_id)
    }

    pub(super) fn get(&self, agent_id: &str, check_id: &str) -> Option<(Status, Pace)> {
        let found = self.0.iter().find(|one| one.is_of(agent_id, check_id))?;
        Some((found.status, found.pace))
    }

    /// The [`Check::order`] of an expired status. A copy of its report must not count again.
    pub(crate) fn order_of(&self, agent_id: &str, check_id: &str) -> Option<(i64, i64)> {
        let found = self.0.iter().find(|one| one.is_of(agent_id, check_id))?;
        Some((found.status.observed_at_ms, found.sequence))
    }

    /// Adds the statuses among the expired `checks` of an agent.
    pub(crate) fn add(&mut self, agent_id: &str, checks: &[Check]) {
        let statuses = checks.iter().filter_map(|check| {
            Some(ExpiredStatus {
                status: check
                    .status()
                    .filter(|_| agent_id.len() <= MAX_NAME_BYTES)?,
                agent_id: agent_id.to_owned(),
                check_id: check.id.clone(),
                sequence: check.sequence,
                pace: check.pace,
            })
        });
        self.0.extend(statuses);
        self.0.drain(..self.0.len().saturating_sub(MAX_STATUSES));
    }

    /// Forgets the status that a new report replaces, and those that are too old to teach a pace.
    pub(crate) fn forget(&mut self, agent_id: &str, new: &Check) {
        let oldest_ms = new.observed_at_ms.saturating_sub(MAX_INTERVAL_S * 1_000);
        self.0
            .retain(|one| !one.is_of(agent_id, &new.id) && one.status.observed_at_ms >= oldest_ms);
    }

    /// Approximate size in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let ids = self
            .0
            .iter()
            .map(|one| one.agent_id.len() + one.check_id.len());
        size_of_val(&self.0[..]) + ids.sum::<usize>()
    }
}
