//! Finds the most frequent texts in bounded space, with the algorithm of Misra and Gries.

use std::{cmp::Reverse, collections::HashMap};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum length of a text in a summary, in bytes.
const MAX_TEXT_BYTES: usize = 80;
/// What an entry counts towards the size of its object, without its text. This number decides which reports are rejected.
const ENTRY_BYTES: usize = 32;

/// Counts at most `N` texts at a time. A count is never too high, and too low by at most the total of the other texts divided by `N`.
/// That holds for any order of the texts, and after any number of merges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MostFrequent<const N: usize>(HashMap<String, u32>);

impl<const N: usize> MostFrequent<N> {
    /// Counts one occurrence of `text`.
    pub fn add(&mut self, text: &str) {
        self.insert(text, 1);
        self.trim();
    }

    /// The count of `text`; 0 unless it is among the most frequent ones.
    #[must_use]
    pub fn count_of(&self, text: &str) -> u32 {
        self.0.get(text).copied().unwrap_or(0)
    }

    /// The texts with their counts, the most frequent one first.
    #[must_use]
    pub fn sorted(&self) -> Vec<(&str, u32)> {
        let entries = self.0.iter().map(|(text, count)| (text.as_str(), *count));
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|(text, count)| (Reverse(*count), *text));
        entries
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a count without applying the limit, as for the entries of a stored list.
    pub(super) fn insert(&mut self, text: &str, count: u32) {
        match self.0.get_mut(text) {
            Some(known) => *known = known.saturating_add(count),
            None => _ = self.0.insert(text.to_owned(), count),
        }
    }

    /// Also applies the limits to `other`, which may come from a report.
    pub(super) fn merge(&mut self, other: &Self) {
        for (text, count) in &other.0 {
            self.insert(shortened(text), *count);
        }
        self.trim();
        self.0.shrink_to(N);
    }

    /// Lowers all counts by the same number, so that at most `N` remain.
    fn trim(&mut self) {
        if self.0.len() <= N {
            return;
        }
        let mut counts: Vec<_> = self.0.values().copied().map(Reverse).collect();
        let (_, &mut Reverse(excess), _) = counts.select_nth_unstable(N);
        self.0.retain(|_, count| {
            *count = count.saturating_sub(excess);
            *count > 0
        });
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.keys().map(|text| ENTRY_BYTES + text.len()).sum()
    }
}

/// The part of a text that a summary keeps.
pub(super) fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

impl<const N: usize> Serialize for MostFrequent<N> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.sorted().serialize(to)
    }
}

impl<'de, const N: usize> Deserialize<'de> for MostFrequent<N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let entries = Vec::<(String, u32)>::deserialize(from)?;
        Ok(Self(entries.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn a_count_is_within_its_bounds_however_the_texts_are_batched(
            batches in vec(vec(prop_oneof![0..2_u8, 0..40_u8], 0..30), 0..12),
        ) {
            let mut all = MostFrequent::<4>::default();
            for batch in &batches {
                let mut one = MostFrequent::default();
                batch.iter().for_each(|number| one.add(&number.to_string()));
                all.merge(&one);
            }
            prop_assert!(all.0.len() <= 4);
            let numbers = batches.concat();
            for number in 0..40 {
                let exact = numbers.iter().filter(|other| **other == number).count();
                let counted = all.0.get(&number.to_string()).map_or(0, |count| *count as usize);
                prop_assert!(counted <= exact && exact - counted <= (numbers.len() - exact) / 4);
            }
        }
    }
}
