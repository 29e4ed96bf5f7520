//! What an agent has voted for, as rows have it.

use common::schema::VoteValue;
use serde::{Deserialize, Serialize};

/// A verdict or a number, without its type. Serde has only the index, so the number of a check is in a section of its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub(crate) struct StoredValue {
    /// See [`VoteValue::to_index`].
    pub(crate) index: u8,
    /// The bits of a number that the index does not stand for.
    pub(crate) number_bits: Option<u64>,
}

impl StoredValue {
    #[inline(always)]
    pub(crate) fn of<V: VoteValue>(value: V) -> Self {
        let index = value.to_index();
        let is_other = |number: &f64| V::from_index(index).and_then(V::number) != Some(*number);
        let number_bits = value.number().filter(is_other).map(f64::to_bits);
        Self { index, number_bits }
    }

    /// The value with this [label](VoteValue::label).
    pub(crate) fn labelled<V: VoteValue>(label: &str) -> Option<Self> {
        let number = label.parse().ok().filter(|number: &f64| !number.is_nan());
        let mut listed = (0..=u8::MAX).filter_map(V::from_index);
        let value = number.and_then(V::from_number);
        value
            .or_else(|| listed.find(|value| value.label() == label))
            .map(Self::of)
    }

    /// The value; `None` if only another release or other rules know it.
    #[inline(always)]
    pub(crate) fn read<V: VoteValue>(self) -> Option<V> {
        match self.number_bits {
            None => V::from_index(self.index),
            Some(bits) => V::from_number(f64::from_bits(bits)),
        }
    }

    /// The value as release 0.9 stored it: a number is rounded down to one of 256 steps.
    pub(crate) fn in_steps(self) -> Self {
        self.index.into()
    }

    /// Orders verdicts by their index, and numbers by their value.
    pub(crate) fn rank<V: VoteValue>(self) -> i64 {
        match self.read::<V>().and_then(V::number) {
            None => self.index.into(),
            Some(number) if number < 0.0 => -number.abs().to_bits().cast_signed(),
            Some(number) => number.abs().to_bits().cast_signed(),
        }
    }
}

impl From<u8> for StoredValue {
    #[inline(always)]
    fn from(index: u8) -> Self {
        Self {
            index,
            number_bits: None,
        }
    }
}

impl From<StoredValue> for u8 {
    fn from(value: StoredValue) -> Self {
        value.index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_value_and_their_order() {
        let rising = [
            f64::NEG_INFINITY,
            -2.5,
            -1.0,
            0.0,
            0.85,
            7.0,
            255.0,
            256.0,
            1e300,
        ];
        let stored = rising.map(StoredValue::of);
        assert_eq!(stored.map(StoredValue::read), rising.map(Some));
        assert_eq!(
            rising.map(|one| StoredValue::labelled::<f64>(&one.label())),
            stored.map(Some)
        );
        assert!(stored.is_sorted_by(|a, b| a.rank::<f64>() < b.rank::<f64>()));
    }

    #[test]
    fn a_whole_number_up_to_255_is_only_an_index() {
        assert_eq!(StoredValue::of(7.0), StoredValue::from(7));
        assert_eq!(StoredValue::of(7.5).in_steps().read(), Some(7.0));
    }
}
