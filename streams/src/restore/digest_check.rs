//! Checks that a store has the same rows as the active store, by comparing its digest with those in the changelog.

use crate::store::digest::{Comparison, Digest, DigestResult};

/// The digest of a store, and the result of the last comparison.
pub(super) struct DigestCheck {
    /// The digest of all rows in the store; `None` during a bulk load.
    digest: Option<u64>,
    comparison: Comparison,
    /// The last digest that was read from the changelog; `None` if a row of an object was read after it.
    last_digest: Option<Digest>,
    /// A description of the difference, if the last comparison found one.
    pub(super) difference: Option<String>,
    /// Whether the rows were the same in the last comparison.
    pub(super) same: bool,
}

impl DigestCheck {
    pub(super) fn new(digest: Option<u64>) -> Self {
        Self {
            digest,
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

    /// Call this when a batch was written, with the new digest.
    pub(super) fn on_write(&mut self, digest: Option<u64>) {
        self.digest = digest;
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
