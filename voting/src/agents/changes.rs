//! The queue of changes to the mutes and silences of a partition. This code is pure, and times are in ms since 1970.
//!
//! A change takes effect for all objects at the time of its record. It reaches an object before the object's next event, or when
//! the sweep finds it. Until then, the queue keeps what was in force before, so that each object can take the changes in order.

use common::schema::incident::shortened;
use serde::{Deserialize, Serialize};

use super::mutes::Mutes;
use crate::silences::PatternSilences;

/// An object is compared with each change that it has not taken.
const MAX_CHANGES: usize = 200;
/// The queue is part of one row.
const MAX_BYTES: usize = 512 << 10;

/// Orders the changes of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangeId(i64);

impl ChangeId {
    /// Comes before all changes that wait.
    pub const NONE: Self = Self(0);
}

/// The mutes and silences between two changes. Stores keep this type.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Suppressions {
    pub(crate) mutes: Mutes,
    pub(crate) silences: PatternSilences,
    /// What an object stores when it is updated under these, so that it takes no change twice.
    pub(crate) last_change: ChangeId,
}

impl Suppressions {
    /// Returns `true` if one has expired by `at_ms`.
    pub(crate) fn remove_expired(&mut self, at_ms: i64) -> bool {
        let before = self.mutes.len();
        self.mutes.remove_expired(at_ms);
        self.silences.retain(|one| one.expires_at_ms > at_ms) || self.mutes.len() < before
    }
}

/// What a change has changed. Stores keep this type.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ChangeScope {
    Mutes,
    /// The silence with this id.
    Silence(String),
    Unknown,
}

/// A change that has not reached all objects.
#[derive(Clone, Copy)]
pub(crate) struct Change<'q> {
    pub(crate) at_ms: i64,
    pub(crate) scope: &'q ChangeScope,
    pub(crate) before: &'q Suppressions,
    pub(crate) after: &'q Suppressions,
    /// The operator who has made the change.
    pub(crate) operator: Option<&'q str>,
}

impl<'q> Change<'q> {
    /// A change that is not in a queue, so that only its result is known.
    pub(crate) fn to(after: &'q Suppressions, at_ms: i64) -> Self {
        Self {
            at_ms,
            scope: &ChangeScope::Unknown,
            before: after,
            after,
            operator: None,
        }
    }

    /// Does the change remove a silence?
    pub(crate) fn ends_silence(&self) -> bool {
        matches!(self.scope, ChangeScope::Silence(id) if !self.after.silences.contains(id))
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct QueuedChange {
    id: ChangeId,
    at_ms: i64,
    scope: ChangeScope,
    before: Suppressions,
    /// A row has the operators after its queue, where release 0.9 ignores them.
    #[serde(skip)]
    operator: Option<String>,
}

/// Stores keep this type. In all methods, `present` is the result of the last change.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChangeQueue {
    last_id: ChangeId,
    /// The oldest first.
    waiting: Vec<QueuedChange>,
}

impl ChangeQueue {
    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn was_used(&self) -> bool {
        self.last_id != ChangeId::NONE
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= MAX_CHANGES || postcard::to_vec(self).is_ok_and(|row| row.len() >= MAX_BYTES)
    }

    /// The time of the oldest change.
    pub(crate) fn first_ms(&self) -> Option<i64> {
        self.waiting.first().map(|change| change.at_ms)
    }

    /// The time of the newest change, even if it was removed; 0 without one. Several changes within one ms make it a little later.
    pub(crate) fn last_ms(&self) -> i64 {
        self.last_id.0
    }

    pub(crate) fn push(
        &mut self,
        before: Suppressions,
        present: &mut Suppressions,
        scope: ChangeScope,
        operator: Option<&str>,
        at_ms: i64,
    ) {
        // Ids follow the time, so they also grow if a stored row has no queue.
        let id = ChangeId(at_ms.max(self.last_id.0.saturating_add(1)));
        (self.last_id, present.last_change) = (id, id);
        self.waiting.push(QueuedChange {
            id,
            at_ms,
            scope,
            before,
            operator: operator.map(shortened).map(str::to_owned),
        });
    }

    /// The operator of each change.
    pub(crate) fn operators(&self) -> Vec<Option<&str>> {
        Vec::from_iter(self.waiting.iter().map(|change| change.operator.as_deref()))
    }

    /// Gives the changes of a row their [operators](Self::operators).
    pub(crate) fn set_operators(&mut self, operators: Vec<Option<String>>) {
        for (change, operator) in self.waiting.iter_mut().zip(operators) {
            change.operator = operator;
        }
    }

    /// Removes the first `count` changes, which have reached all objects.
    pub(crate) fn remove(&mut self, count: usize, present: &mut Suppressions) {
        self.waiting.drain(..count);
        present.last_change = self.waiting.last().map_or(ChangeId::NONE, |last| last.id);
    }

    /// Call this after both were read from a row.
    pub(crate) fn attach(&mut self, present: &mut Suppressions) {
        self.remove(0, present);
        let mut later = &present.silences;
        for change in self.waiting.iter_mut().rev() {
            change.before.silences.share_patterns(later);
            later = &change.before.silences;
        }
    }

    /// The changes after the one with this id, the oldest first.
    pub(crate) fn after<'q>(
        &'q self,
        id: ChangeId,
        present: &'q Suppressions,
    ) -> impl Iterator<Item = Change<'q>> {
        let left = &self.waiting[self.waiting.partition_point(|change| change.id <= id)..];
        left.iter().enumerate().map(move |(at, change)| Change {
            at_ms: change.at_ms,
            scope: &change.scope,
            before: &change.before,
            after: left.get(at + 1).map_or(present, |next| &next.before),
            operator: change.operator.as_deref(),
        })
    }
}
