//! What an object knows about its copied votes, and from when a further copy can take effect. Times are in ms since 1970.

use std::num::NonZeroI64;

use serde::{Deserialize, Serialize};
use streams::task::Original;

use super::Object;
use crate::scenario::Scenario;

/// Stored rows contain this type.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CopiedVotes {
    /// When the last of them expires.
    pub(crate) expiry_ms: NonZeroI64,
    pub(crate) ways: CopyWays,
}

/// Which ways the copies have taken. Stored rows and exports contain this type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyWays {
    /// The [`Original::partition`] of the last copy.
    last: Option<u32>,
    /// When the last vote expires that has taken another way.
    others_expiry_ms: Option<NonZeroI64>,
}

impl CopyWays {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl<S: Scenario> Object<S> {
    /// Call this when a copy was stored, with the expiry of its vote.
    #[inline(never)]
    pub(crate) fn note_copy(&mut self, original: Original, expiry_ms: Option<i64>) {
        let Some(expiry_ms) = expiry_ms.and_then(NonZeroI64::new) else {
            return;
        };
        let ways = CopyWays {
            last: original.partition,
            others_expiry_ms: None,
        };
        let known = self
            .copies
            .get_or_insert_with(|| Box::new(CopiedVotes { expiry_ms, ways }));
        if known.ways.last != ways.last {
            known.ways.last = ways.last;
            known.ways.others_expiry_ms = Some(known.expiry_ms);
        }
        known.expiry_ms = known.expiry_ms.max(expiry_ms);
    }

    /// Call this after expired votes were removed.
    pub(crate) fn forget_expired_copies(&mut self, now_ms: i64) {
        if self.grace.is_some() {
            return;
        }
        self.copies.take_if(|known| known.expiry_ms.get() <= now_ms);
        if let Some(known) = &mut self.copies {
            let others = &mut known.ways.others_expiry_ms;
            others.take_if(|at_ms| at_ms.get() <= now_ms);
        }
    }

    /// May the present event have overtaken copies for this object? It is the copy of `original`, if that is set.
    pub(super) fn may_lack_copies(&self, original: Option<Original>) -> bool {
        self.copies.as_ref().is_some_and(|known| {
            let is_usual_way = original.is_some_and(|one| one.partition == known.ways.last);
            !is_usual_way || known.ways.others_expiry_ms.is_some()
        })
    }

    /// When the state or the incident last changed. No later event may take effect before that.
    pub(crate) fn changed_ms(&self) -> i64 {
        let state_ms = self.current.as_ref().map(|current| current.since_ms);
        let incident_ms = self.incident.as_ref().map(|open| open.phase_since_ms);
        state_ms.max(incident_ms).unwrap_or(i64::MIN)
    }

    /// The latest time that a stored report has.
    pub(crate) fn newest_report_ms(&self) -> i64 {
        let times = self.votes.iter().map(|vote| vote.observed_at_ms);
        times.max().unwrap_or(i64::MIN)
    }
}
