//! Finds out whether decoded objects are worth their memory.
//!
//! An encoded row takes half the memory of a decoded object. So a cache with a low hit rate keeps only a sample of the
//! keys, and leaves the rest of its memory to the store, which caches rows. The sample keeps its proportional share of
//! the memory, so its hit rate still shows what the whole cache would achieve.

use crate::store::hash_index::Hash;

/// One in this many keys is in the sample.
pub(super) const ONE_IN: usize = 32;
/// A decision needs this many uses of sampled keys. An object counts once in an epoch.
const MIN_USES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Sample {
    uses: usize,
    created: usize,
    reloaded: usize,
    /// Set once the cache is full. One that is still filling misses, too.
    is_counting: bool,
    is_alone: bool,
}

#[inline(always)]
pub(super) fn includes(hash: Hash) -> bool {
    hash.bucket(ONE_IN) == 0
}

impl Sample {
    #[inline(always)]
    pub(super) fn note_use(&mut self, hash: Hash) {
        if self.is_counting && includes(hash) {
            self.uses += 1;
        }
    }

    pub(super) fn note_miss(&mut self, hash: Hash, is_stored: bool) {
        if self.is_counting && includes(hash) {
            self.reloaded += usize::from(is_stored);
            self.created += usize::from(!is_stored);
        }
    }

    /// Are all other objects evicted when their epoch is closed?
    pub(super) fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// The cache gives up below a hit rate of a quarter, and comes back above one half.
    pub(super) fn close_epoch(&mut self, is_full: bool) {
        if self.uses >= MIN_USES {
            let hits = self.uses.saturating_sub(self.created + self.reloaded);
            let is_alone = match self.is_alone {
                true => hits <= self.reloaded,
                false => 3 * hits < self.reloaded,
            };
            *self = Self {
                is_alone,
                ..Self::default()
            };
        }
        self.is_counting |= is_full || self.is_alone;
    }
}
