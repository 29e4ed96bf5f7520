//! Of several alerts without a time for one slot, keeps the most serious one.

use std::{
    cmp::Reverse,
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
};

use super::Reduced;
use crate::mapping::terms::Rank;

/// Orders the votes for one slot: by their rank, then by their end. Of equal votes, the first in the body wins.
type Seriousness = (Rank, Option<i64>, Reverse<usize>);

#[derive(Default)]
pub(super) struct MostSerious {
    /// The most serious vote so far, by the hash of its slot.
    by_slot: HashMap<u64, Seriousness>,
    hasher: RandomState,
    /// The number of items in earlier chunks.
    count: usize,
}

impl MostSerious {
    /// A vote of an earlier chunk has been passed on already. The report of a more serious one replaces it.
    pub(super) fn reduce(&mut self, chunk: &mut [Reduced]) {
        for (item, number) in chunk.iter().zip(self.count..) {
            if let Some((slot, seriousness)) = self.judge(item, number) {
                let known = self.by_slot.entry(slot).or_insert(seriousness);
                *known = seriousness.max(*known);
            }
        }
        for (item, number) in chunk.iter_mut().zip(self.count..) {
            let judged = self.judge(item, number);
            if judged.is_some_and(|(slot, seriousness)| self.by_slot[&slot] != seriousness) {
                *item = Ok(None);
            }
        }
        self.count += chunk.len();
    }

    fn judge(&self, item: &Reduced, number: usize) -> Option<(u64, Seriousness)> {
        let vote = item.as_ref().ok()?.as_ref()?;
        let seriousness = (vote.verdict.rank, vote.valid_until_ms, Reverse(number));
        Some((self.hasher.hash_one(&vote.slot), seriousness))
    }
}
