//! A ready-made tally for votes that are numbers.
//!
//! ```
//! use engine::scenario::{Tally, histogram::Histogram};
//!
//! let mut tally = Histogram::default();
//! for (value, weight) in [(0, 1), (7, 1), (9, 1)] {
//!     tally.add(value, weight);
//! }
//! assert_eq!(tally.median(), 7);
//! ```

use std::collections::BTreeMap;

use crate::voting::votes::Tally;

/// Approximate memory of an entry in `weights`, in bytes.
const ENTRY_BYTES: usize = 24;

/// The number of votes, and the total weight of the votes for each value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram {
    votes: u32,
    weights: BTreeMap<u8, u64>,
}

impl Tally<u8> for Histogram {
    fn add(&mut self, value: u8, weight: u32) {
        self.votes += 1;
        if weight > 0 {
            *self.weights.entry(value).or_default() += u64::from(weight);
        }
    }

    fn subtract(&mut self, value: u8, weight: u32) {
        self.votes -= 1;
        if let Some(total) = self.weights.get_mut(&value) {
            *total -= u64::from(weight);
            if *total == 0 {
                self.weights.remove(&value);
            }
        }
    }

    fn heap_bytes(&self) -> usize {
        self.weights.len() * ENTRY_BYTES
    }
}

impl Histogram {
    /// The number of votes.
    #[must_use]
    pub fn votes(&self) -> u32 {
        self.votes
    }

    /// The weighted median: the smallest value for which at least half of the total weight is at or below it. Returns 0
    /// if there are no votes.
    #[must_use]
    pub fn median(&self) -> u8 {
        let total: u64 = self.weights.values().sum();
        let mut up_to = 0;
        for (value, weight) in &self.weights {
            up_to += weight;
            if 2 * up_to >= total {
                return *value;
            }
        }
        0
    }

    /// The weighted sum, in which no value counts for more than `cap`.
    #[must_use]
    pub fn sum(&self, cap: f64) -> f64 {
        let mut sum = 0.0;
        for (value, weight) in &self.weights {
            sum += f64::from(*value).min(cap) * *weight as f64;
        }
        sum
    }

    /// The weighted mean. Returns 0 if there are no votes.
    #[must_use]
    pub fn mean(&self) -> f64 {
        let total: u64 = self.weights.values().sum();
        let weighted = self
            .weights
            .iter()
            .map(|(value, weight)| u64::from(*value) * weight);
        weighted.sum::<u64>() as f64 / total.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_weight_is_at_or_below_the_median() {
        let cases: [(&[(u8, u32)], u8); 6] = [
            (&[], 0),
            (&[(7, 1)], 7),
            (&[(1, 1), (9, 1)], 1),
            (&[(1, 1), (9, 1), (9, 1)], 9),
            (&[(1, 3), (9, 1), (9, 1)], 1),
            (&[(1, 0), (9, 0)], 0),
        ];
        for (votes, median) in cases {
            let mut histogram = Histogram::default();
            histogram.add(200, 5);
            for (value, weight) in votes {
                histogram.add(*value, *weight);
            }
            histogram.subtract(200, 5);
            assert_eq!(histogram.median(), median, "{votes:?}");
            assert_eq!(histogram.votes() as usize, votes.len());
            assert!(!histogram.weights.contains_key(&200), "no memory is left");
        }
    }
}
