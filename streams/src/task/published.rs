//! What a task knows about its output topic, and how it corrects that topic.
//!
//! A transaction is not atomic across a power failure: the changelog and the output topic can each lose a different
//! number of their last records. So each commit notes its last output, and the worker compares that with the topic.

use std::collections::HashSet;

use common::kafka::bookmark::Bookmark;
use serde::{Deserialize, Serialize};

use super::{
    Task,
    clock_row::Discontinuity,
    epoch::{Destination, Output},
    hooks::TaskProcessor,
    processor::Failure,
};

/// [`OutputMark::last`] of a partition without outputs.
pub(crate) const NO_OUTPUT: u64 = 0;

/// How far the outputs had come at a commit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputMark {
    /// The [hash](Bookmark::hash) of the last output; `None` if it is not known, as after an import.
    pub(crate) last: Option<u64>,
    /// [`OutputDoubt::since_ms`], if outputs were added during a doubt. Then `last` proves nothing.
    pub(crate) unverified_since_ms: Option<i64>,
}

/// The output topic is not known to agree with the store.
#[derive(Debug, Default)]
pub(crate) struct OutputDoubt {
    /// The store may lack the changes from this time on, in ms since 1970.
    pub(crate) since_ms: i64,
    /// The hashes of the topic's last records. If the changelog has lost more than the topic, the task computes some of
    /// them again, and must not publish them twice.
    pub(crate) published: HashSet<u64>,
}

/// A stored row and its published value have equal fingerprints. Without a published value, the functions return `None`.
#[derive(Debug, Clone, Copy)]
pub struct Fingerprints {
    /// The fingerprint of a stored row.
    pub of_row: fn(&[u8]) -> Option<u64>,
    /// The fingerprint of a record's value in the output topic.
    pub of_output: fn(&[u8]) -> Option<u64>,
}

/// A key whose row does not match its last record in the output topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Difference {
    /// The key of the object.
    pub key: Vec<u8>,
    /// The fingerprint of the row that was compared.
    pub stored: Option<u64>,
    /// The value of the last record; `None` for a tombstone, or no record.
    pub published: Option<Vec<u8>>,
}

fn hash(output: Output<'_>) -> u64 {
    Bookmark::hash(output.key, output.value)
}

impl<P: TaskProcessor> Task<P> {
    /// Begins a doubt, unless there is one.
    pub(crate) fn doubt_outputs(&mut self) -> &mut OutputDoubt {
        let stored_ms = self.time.outputs.unverified_since_ms;
        self.output_doubt.get_or_insert_with(|| OutputDoubt {
            since_ms: stored_ms.unwrap_or(self.time.settled_ms),
            ..OutputDoubt::default()
        })
    }

    /// Ends the doubt. The topic ended with `last` while the task's last output was `known`.
    pub(crate) fn trust_outputs(&mut self, known: Option<u64>, last: u64) {
        let mark = &mut self.time.outputs;
        if mark.last == known {
            mark.last = Some(last);
        }
        mark.unverified_since_ms = None;
        self.output_doubt = None;
    }

    /// Updates the mark for the epoch that is being closed, and drops the outputs that the topic has already.
    pub(super) fn mark_outputs(&mut self) {
        let Some(last) = self.outputs.last_state() else {
            return;
        };
        self.time.outputs = OutputMark {
            last: Some(hash(last)),
            unverified_since_ms: self.output_doubt.as_ref().map(|doubt| doubt.since_ms),
        };
        if let Some(doubt) = &self.output_doubt
            && !doubt.published.is_empty()
        {
            // All tombstones of a key are equal, so an old one says nothing about a new one.
            self.outputs.retain(|one| {
                one.to != Destination::States
                    || one.value.is_none()
                    || !doubt.published.contains(&hash(one))
            });
            self.time.note(Discontinuity::LogChanged);
        }
    }

    /// Makes the store and the output topic agree about these keys.
    pub(crate) fn repair(&mut self, differences: &[Difference]) -> Result<(), Failure> {
        let doubt = self.doubt_outputs();
        doubt.published = HashSet::new();
        let since_ms = doubt.since_ms;
        self.time.outputs.unverified_since_ms = Some(since_ms);
        self.time.note(Discontinuity::LogChanged);
        for difference in differences {
            self.with_context(self.timer_limit_ms(), None, |processor, context| {
                processor.repair(difference, since_ms, context)
            })?;
        }
        Ok(())
    }
}
