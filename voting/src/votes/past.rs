//! The findings of an object that count no longer. They are kept for a day, because a finding that arrives late can add up with
//! them. This code is pure, and times are in ms since 1970.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Lifetimes, checks::Check};

/// A finding counts by its own time if it arrives within this time, in ms.
pub const MAX_LATENESS_MS: i64 = 86_400_000;
/// Maximum number of past findings of an object.
const MAX_FINDINGS: usize = 100;
/// Maximum size of the past findings of an object, in bytes.
const MAX_BYTES: usize = 128 << 10;

/// Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PastFindings {
    pub(crate) findings: Vec<PastFinding>,
    pub(crate) left_out: Option<LeftOut>,
}

/// A finding, together with the repeats that have followed it without a gap.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PastFinding {
    pub(crate) agent_id: String,
    pub(crate) first_ms: i64,
    /// The hash of its kind and its measurement. A report with another one is no repeat.
    pub(crate) content: u32,
    /// The last of the reports.
    pub(crate) check: Check,
}

/// The findings that have given way at a limit, and would still count. Exports contain this type, too.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct LeftOut {
    pub(crate) count: u32,
    /// When the last of them would expire.
    pub(crate) until_ms: i64,
}

impl PastFinding {
    /// The time in which it has counted, or would have if it had not been late.
    pub(crate) fn span(&self, lifetimes: &Lifetimes) -> Range<i64> {
        self.first_ms..self.check.expiry_ms(lifetimes)
    }

    /// Until when a finding can arrive that adds up with this one.
    pub(crate) fn kept_until_ms(&self, lifetimes: &Lifetimes) -> i64 {
        let expiry_ms = self.check.expiry_ms(lifetimes);
        expiry_ms.saturating_add(MAX_LATENESS_MS)
    }

    fn is_same_as(&self, other: &Self) -> bool {
        (self.content, self.check.vote) == (other.content, other.check.vote)
            && self.agent_id == other.agent_id
            && self.check.id == other.check.id
    }

    fn bytes(&self) -> usize {
        self.agent_id.len() + self.check.bytes()
    }
}

impl PastFindings {
    /// Does a repeat of `new` already cover its whole time?
    pub(crate) fn covers(&self, new: &PastFinding, lifetimes: &Lifetimes) -> bool {
        let span = new.span(lifetimes);
        self.findings.iter().any(|old| {
            let known = old.span(lifetimes);
            old.is_same_as(new) && known.start <= span.start && span.end <= known.end
        })
    }

    /// Adds a finding, and joins it with its repeats. At a limit, the one with the lowest `seriousness` gives way, and then the oldest.
    pub(crate) fn add<K: Ord>(
        &mut self,
        mut new: PastFinding,
        lifetimes: &Lifetimes,
        seriousness: impl Fn(&Check) -> K,
    ) {
        let span = new.span(lifetimes);
        let is_repeat = |old: &mut PastFinding| {
            let known = old.span(lifetimes);
            old.is_same_as(&new) && known.start <= span.end && span.start <= known.end
        };
        for old in Vec::from_iter(self.findings.extract_if(.., is_repeat)) {
            new.first_ms = new.first_ms.min(old.first_ms);
            if old.check.expiry_ms(lifetimes) > new.check.expiry_ms(lifetimes) {
                new.check = old.check;
            }
        }
        self.findings.push(new);
        while self.findings.len() > MAX_FINDINGS || self.bytes() > MAX_BYTES {
            let checks = self.findings.iter().map(|one| &one.check).enumerate();
            let mildest = checks.min_by_key(|(_, check)| (seriousness(check), check.order()));
            self.findings
                .remove(mildest.map_or(0, |(position, _)| position));
        }
    }

    /// Counts a finding that has given way, and would have counted until `until_ms`.
    pub(crate) fn leave_out(&mut self, until_ms: i64) {
        let known = self.left_out.get_or_insert(LeftOut { count: 0, until_ms });
        known.count = known.count.saturating_add(1);
        known.until_ms = known.until_ms.max(until_ms);
    }

    /// Removes what is not needed any more. Returns `true` if nothing is left.
    pub(crate) fn forget(&mut self, lifetimes: &Lifetimes, now_ms: i64) -> bool {
        self.findings
            .retain(|one| one.kept_until_ms(lifetimes) > now_ms);
        self.left_out.take_if(|known| known.until_ms <= now_ms);
        self.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.findings.is_empty() && self.left_out.is_none()
    }

    pub(crate) fn has_agent(&self, agent_id: &str) -> bool {
        self.findings.iter().any(|one| one.agent_id == agent_id)
    }

    /// When [`Self::forget`] must be called at the latest. Single findings need no timer, because they do no harm.
    pub(crate) fn timer_ms(&self, lifetimes: &Lifetimes) -> Option<i64> {
        let ends = self.findings.iter().map(|one| one.kept_until_ms(lifetimes));
        let left_out_ms = self.left_out.map(|known| known.until_ms);
        ends.max().into_iter().chain(left_out_ms).min()
    }

    /// Upper limit for the size in memory and in a row, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.findings.iter().map(PastFinding::bytes).sum()
    }
}
