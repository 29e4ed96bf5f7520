//! The counters of the service's summaries, in sizes that are large enough to compare rules by.

use common::schema::events::{DistinctCount, MostFrequent};
use serde::Serialize;

/// Fewer distinct values than this are counted exactly. For more, the standard error is 3 %.
pub(super) const EXACT_BELOW: usize = 1_000;

pub(super) type Distinct = DistinctCount<EXACT_BELOW>;
/// Finds each text that makes up more than a thousandth of all.
pub(super) type Frequent = MostFrequent<1_000>;

#[derive(Debug, Serialize)]
pub(super) struct Counted {
    pub(super) text: String,
    pub(super) count: u64,
}

impl Counted {
    /// The first `count` entries of a counter's list.
    pub(super) fn first(count: usize, entries: Vec<(&str, u32)>) -> Vec<Self> {
        let counted = entries.into_iter().map(|(text, count)| Self {
            text: text.to_owned(),
            count: count.into(),
        });
        counted.take(count).collect()
    }
}
