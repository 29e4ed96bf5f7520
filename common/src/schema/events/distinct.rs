//! Estimates the number of distinct values from their smallest hashes ("k minimum values").

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Keeps the `N` smallest hashes, in ascending order. Counts below `N` are exact; above, the standard error is 1/√N.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DistinctCount<const N: usize>(Vec<u32>);

pub(super) fn hash(value: &[u8]) -> u32 {
    (xxh3_64(value) >> 32) as u32
}

impl<const N: usize> DistinctCount<N> {
    /// Returns `true` if the value is new and its hash was kept.
    pub fn add(&mut self, value: &[u8]) -> bool {
        self.insert(hash(value))
    }

    /// The number of distinct values.
    #[must_use]
    pub fn estimate(&self) -> u64 {
        let of_sample = |largest: &u32| ((N as u64 - 1) << 32) / (u64::from(*largest) + 1) + 1;
        self.0.get(N - 1).map_or(self.0.len() as u64, of_sample)
    }

    fn insert(&mut self, hash: u32) -> bool {
        let Some(at) = self.0.binary_search(&hash).err().filter(|at| *at < N) else {
            return false;
        };
        self.0.truncate(N - 1);
        self.0.insert(at, hash);
        true
    }

    /// Returns `true` if that has changed something.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        other.0.iter().filter(|hash| self.insert(**hash)).count() > 0
    }

    /// Are all of `other`'s hashes larger than those that are kept? Then nothing shows that they have been counted.
    pub(super) fn is_blind_to(&self, other: &Self) -> bool {
        other.0.first() > self.0.last()
    }

    /// The number of hashes that are kept.
    pub(super) fn kept(&self) -> usize {
        self.0.len()
    }
}

#[test]
fn many_values_are_counted_in_bounded_space() {
    for count in [0, 999, 50_000_u64] {
        let mut distinct = DistinctCount::<1_000>::default();
        for number in (0..count).chain(0..count) {
            distinct.add(&number.to_le_bytes());
        }
        let estimate = distinct.estimate();
        assert!(
            estimate.abs_diff(count) <= count / 1_000 * 100,
            "{estimate}"
        );
        assert!(distinct.kept() <= 1_000);
    }
}
