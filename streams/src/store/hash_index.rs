//! An index from keys to positions.
//!
//! The index stores the hash of each key, because each key that is read costs a cache miss. A lookup reads only keys
//! with the same hash, and growing the index reads no keys.

use std::sync::LazyLock;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

/// The hash of a key. It is the same everywhere in this process, but differs between processes.
#[inline]
pub fn hash(key: &[u8]) -> Hash {
    use std::hash::{BuildHasher as _, Hasher as _};
    static SEED: LazyLock<RandomState> = LazyLock::new(RandomState::default);
    let mut hasher = SEED.build_hasher();
    hasher.write(key);
    Hash((hasher.finish() >> 32) as u32)
}

/// The hash of a row's key without its prefix.
pub(crate) fn hash_of_row(row: &[u8]) -> Hash {
    hash(row.get(1..).unwrap_or_default())
}

/// The hash of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hash(u32);

impl Hash {
    /// The hash, spread over 64 bits for hash tables and filters.
    pub fn spread(self) -> u64 {
        u64::from(self.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Maps the hash to one of `count` buckets.
    pub fn bucket(self, count: usize) -> usize {
        let number = (self.spread() >> u32::BITS) as u32;
        (number as usize * count) >> u32::BITS
    }
}

/// Converts a position or a length, which must be less than 4 GiB.
#[inline]
pub fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("less than 4 GiB")
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    hash: Hash,
    position: u32,
}

fn spread(slot: &Slot) -> u64 {
    slot.hash.spread()
}

/// An index from hashes of keys to positions.
#[derive(Debug, Default)]
pub(crate) struct HashIndex(HashTable<Slot>);

impl HashIndex {
    /// The position with this hash for which `is_key` returns `true`.
    #[inline(always)]
    pub(crate) fn find(&self, hash: Hash, is_key: impl Fn(u32) -> bool) -> Option<u32> {
        let found = self.0.find(hash.spread(), |slot| {
            slot.hash == hash && is_key(slot.position)
        });
        found.map(|slot| slot.position)
    }

    /// Returns a position with this hash, without comparing the key. It is nearly always the key's position.
    pub(crate) fn prefetch(&self, hash: Hash) -> Option<u32> {
        self.find(hash, |_| true)
    }

    /// Adds a position that is not in the index yet.
    pub(crate) fn insert(&mut self, hash: Hash, position: u32) {
        let slot = Slot { hash, position };
        self.0.insert_unique(hash.spread(), slot, spread);
    }

    pub(crate) fn remove(&mut self, hash: Hash, position: u32) {
        if let Ok(found) = self
            .0
            .find_entry(hash.spread(), |slot| slot.position == position)
        {
            found.remove();
        }
    }

    /// Changes the position of a key.
    pub(crate) fn moved(&mut self, hash: Hash, from: u32, to: u32) {
        if let Some(slot) = self.0.find_mut(hash.spread(), |slot| slot.position == from) {
            slot.position = to;
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Hash, u32)> {
        self.0.iter().map(|slot| (slot.hash, slot.position))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The number of positions that fit without growing.
    pub(crate) fn capacity(&self) -> usize {
        self.0.capacity()
    }

    /// Frees unused memory, but keeps enough for `room` positions.
    pub(crate) fn shrink_to(&mut self, room: usize) {
        self.0.shrink_to(room, spread);
    }

    /// Removes all positions, but keeps the allocated memory for new ones.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn bytes(&self) -> usize {
        self.capacity() * (size_of::<Slot>() + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Uses hashes that often collide.
        #[test]
        fn finds_what_a_map_finds(steps in proptest::collection::vec((0..40_u32, 0..4_u8), 1..300)) {
            let hash = |key: u32| Hash(key % 7);
            let (mut index, mut map) = (HashIndex::default(), BTreeMap::<u32, u32>::new());
            // The position of a key is ten times the key, plus one for each move.
            for (key, step) in steps {
                match (map.get(&key).copied(), step) {
                    (None, _) => {
                        index.insert(hash(key), key * 10);
                        map.insert(key, key * 10);
                    }
                    (Some(at), 0) => {
                        index.remove(hash(key), at);
                        map.remove(&key);
                    }
                    (Some(at), 1) if at % 10 < 9 => {
                        index.moved(hash(key), at, at + 1);
                        map.insert(key, at + 1);
                    }
                    (Some(_), 2) => index.shrink_to(0),
                    _ => {}
                }
                prop_assert_eq!(index.len(), map.len());
                for key in 0..40 {
                    let found = index.find(hash(key), |position| position / 10 == key);
                    prop_assert_eq!(found, map.get(&key).copied());
                    let any = map.keys().any(|other| hash(*other) == hash(key));
                    prop_assert_eq!(index.prefetch(hash(key)).is_some(), any);
                }
            }
            index.clear();
            prop_assert_eq!(index.len(), 0);
        }
    }
}
