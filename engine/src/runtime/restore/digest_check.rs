//! Checks that a store has the same rows as the active store, by comparing its digest with those in the changelog.

use std::collections::HashMap;

use crate::runtime::{
    store::{
        Store, StoreError,
        digest::{self, Comparison, Digest, DigestResult},
    },
    task::timers::TimerOf,
};

/// The digest of a store, and the result of the last comparison.
pub(super) struct DigestCheck {
    /// The digest of all rows up to the position; `None` during a bulk load.
    digest: Option<u64>,
    /// For each key, a summary of the last row that was read but is not in the store yet; `None` if that row was
    /// deleted.
    unwritten: HashMap<Vec<u8>, Option<Summary>>,
    timer_of: TimerOf,
    comparison: Comparison,
    /// The last digest that was read from the changelog; `None` if a row of an object was read after it.
    last_digest: Option<Digest>,
    /// A description of the difference, if the last comparison found one.
    pub(super) difference: Option<String>,
    /// Whether the rows were the same in the last comparison.
    pub(super) same: bool,
}

/// What must be known about a row to update the digest and the timers when the row is replaced.
#[derive(Clone, Copy, Default)]
struct Summary {
    /// The part of the digest that comes from this row.
    hash: u64,
    timer_ms: Option<i64>,
}

impl DigestCheck {
    pub(super) fn new(digest: Option<u64>, timer_of: TimerOf) -> Self {
        Self {
            digest,
            unwritten: HashMap::new(),
            timer_of,
            comparison: Comparison::default(),
            last_digest: None,
            difference: None,
            same: false,
        }
    }

    pub(super) fn digest(&self) -> Option<u64> {
        self.digest
    }

    /// Forgets the digest when a bulk load starts, because it is not updated during a bulk load.
    pub(super) fn set_unknown(&mut self) {
        self.digest = None;
    }

    /// Call this for each row of an object.
    pub(super) fn on_row(&mut self) {
        self.comparison.on_row();
        self.last_digest = None;
    }

    /// Updates the digest with a row. Returns the timer of the replaced row, if that row is known, and the timer of the
    /// new row.
    pub(super) fn update(
        &mut self,
        store: &Store,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<[Option<i64>; 2], StoreError> {
        let timer_of = self.timer_of;
        let Some(digest) = self.digest else {
            return Ok([None, value.and_then(timer_of)]);
        };
        let summarize = |row: &[u8]| Summary {
            hash: digest::of_row(key, row),
            timer_ms: timer_of(row),
        };
        let before = match self.unwritten.get(key) {
            Some(summary) => *summary,
            None => store.get(key)?.as_deref().map(summarize),
        };
        let after = value.map(summarize);
        self.unwritten.insert(key.to_vec(), after);
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        self.digest = Some(digest.wrapping_sub(before.hash).wrapping_add(after.hash));
        Ok([before.timer_ms, after.timer_ms])
    }

    /// Call this when all rows are in the store.
    pub(super) fn on_write(&mut self) {
        self.unwritten.clear();
    }

    /// Compares the store's digest with `theirs`, the digest that the changelog has for all rows before `position`.
    /// `theirs` is `None` if its record is invalid.
    pub(super) fn compare(&mut self, theirs: Option<Digest>, position: i64) {
        self.last_digest = theirs;
        let Some(theirs) = theirs else { return };
        let mine = self.digest.unwrap_or(theirs.rows);
        match self.comparison.on_digest(theirs, mine) {
            DigestResult::Different => self.set_different(theirs, mine, position),
            DigestResult::Same => self.same = self.digest.is_some(),
            DigestResult::Unknown => {}
        }
    }

    /// Call this when the store reaches the end of the changelog.
    pub(super) fn on_end(&mut self, position: i64) {
        self.comparison.on_end();
        self.compare_at_end(position);
    }

    /// Sets the digest after it was computed from all rows.
    pub(super) fn set(&mut self, digest: u64, position: i64) {
        self.digest = Some(digest);
        self.compare_at_end(position);
    }

    /// At the end of the changelog, the store has all rows. So if no row of an object came after the last digest, the
    /// digests must be equal.
    fn compare_at_end(&mut self, position: i64) {
        if let (Some(theirs), Some(mine)) = (self.last_digest, self.digest)
            && theirs.rows != mine
        {
            self.set_different(theirs, mine, position);
        }
    }

    fn set_different(&mut self, theirs: Digest, mine: u64, position: i64) {
        self.same = false;
        let theirs = theirs.rows;
        let difference = format!(
            "at changelog offset {position} the digest is {mine:016x}, and should be {theirs:016x}"
        );
        self.difference = Some(difference);
    }
}
