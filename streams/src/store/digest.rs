//! Digests of stores, to check that an active store and its standby, or a store and its changelog, have the same
//! rows.
//!
//! The digest is the sum (modulo 2^64) of a hash of each object's row. So it does not depend on the order of the
//! rows, and a change costs two hashes. The active store's owner regularly writes the digest as the last row of an
//! epoch, and standbys compare it with their own. The hash is XXH3 (64 bits, Yann Collet, <https://xxhash.com>),
//! which is the same on every machine and in every version. It detects faults, not forgeries.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{DIGEST, rows::Row};

/// How often the owner of a store writes a digest if rows change, in ms.
pub const INTERVAL_MS: i64 = 1_000;

/// The hash of a row. The digest is the sum of these hashes.
#[must_use]
pub fn of_row(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

/// A digest in the changelog: the last row of an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// The digest of all rows before this one.
    pub rows: u64,
    /// The number of rows of objects since the previous digest; `None` if the writer does not know it, for example
    /// because it has just become the owner.
    pub since_last: Option<u64>,
}

impl Digest {
    /// Converts the digest to a row of the changelog.
    #[must_use]
    pub fn row(self) -> Row {
        let mut value = self.rows.to_be_bytes().to_vec();
        value.extend(self.since_last.map(u64::to_be_bytes).into_iter().flatten());
        (vec![DIGEST], Some(value))
    }

    /// Reads the value of a digest row; `None` if it is invalid.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        let (rows, rest) = value.split_first_chunk::<8>()?;
        let since_last = match rest {
            [] => None,
            rest => Some(u64::from_be_bytes(rest.try_into().ok()?)),
        };
        Some(Self {
            rows: u64::from_be_bytes(*rows),
            since_last,
        })
    }
}

/// The result of comparing a standby's digest with one in the changelog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestResult {
    /// The rows are the same.
    Same,
    /// The rows differ.
    Different,
    /// The digests cannot be compared.
    Unknown,
}

/// Decides when the digest of a standby can be compared with one in the changelog.
///
/// Kafka's compaction removes rows that are replaced later in the changelog. So when a standby reads a digest, it may
/// lack rows that the active store had. The digests are comparable if the standby has reached the end of the changelog
/// once, and has missed no row since. To detect missed rows, it compares the number of rows that it has read between
/// two digests with the number that was written.
#[derive(Debug, Default)]
pub struct Comparison {
    /// Whether the standby was at the end of the changelog once, and has missed no row since.
    complete: bool,
    /// Number of rows read since the last digest; `None` before the first one.
    since_last: Option<u64>,
}

impl Comparison {
    /// Call this when the standby reaches the end of the changelog.
    pub fn on_end(&mut self) {
        self.complete = true;
    }

    /// Call this for each row of an object.
    pub fn on_row(&mut self) {
        if let Some(since_last) = &mut self.since_last {
            *since_last += 1;
        }
    }

    /// Compares a digest in the changelog with `mine`, the digest of the rows that were read.
    pub fn on_digest(&mut self, theirs: Digest, mine: u64) -> DigestResult {
        let read = self.since_last.replace(0);
        let Some((read, written)) = read.zip(theirs.since_last) else {
            return DigestResult::Unknown;
        };
        self.complete &= read == written;
        if !self.complete {
            DigestResult::Unknown
        } else if mine == theirs.rows {
            DigestResult::Same
        } else {
            DigestResult::Different
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(rows: u64, since_last: Option<u64>) -> Digest {
        Digest { rows, since_last }
    }

    #[test]
    fn reads_the_digest_that_it_writes() {
        for digest in [digest(7, None), digest(u64::MAX, Some(3))] {
            let (_, value) = digest.row();
            assert_eq!(Digest::read(&value.unwrap()), Some(digest));
        }
        assert_eq!(Digest::read(b"short"), None);
        assert_eq!(Digest::read(b"longer than 8"), None);
    }

    #[test]
    fn the_hash_is_xxh3() {
        // Value of the reference implementation for an empty input.
        assert_eq!(xxh3_64(b""), 0x2d06_8005_38d3_94c2);
        assert_ne!(of_row(b"ab", b"c"), of_row(b"a", b"bc"));
    }

    #[test]
    fn compares_after_the_end_if_no_row_was_missed() {
        let mut comparison = Comparison::default();
        comparison.on_row();
        assert_eq!(
            comparison.on_digest(digest(1, Some(1)), 1),
            DigestResult::Unknown
        );
        comparison.on_end();
        comparison.on_row();
        assert_eq!(
            comparison.on_digest(digest(5, Some(1)), 5),
            DigestResult::Same
        );
        comparison.on_row();
        assert_eq!(
            comparison.on_digest(digest(6, Some(1)), 5),
            DigestResult::Different
        );
        // One of two rows was compacted away.
        comparison.on_row();
        assert_eq!(
            comparison.on_digest(digest(7, Some(2)), 5),
            DigestResult::Unknown
        );
        assert_eq!(
            comparison.on_digest(digest(7, Some(0)), 5),
            DigestResult::Unknown
        );
        comparison.on_end();
        assert_eq!(
            comparison.on_digest(digest(7, Some(0)), 7),
            DigestResult::Same
        );
    }

    #[test]
    fn a_new_owner_does_not_know_the_number_of_rows() {
        let mut comparison = Comparison::default();
        comparison.on_end();
        assert_eq!(
            comparison.on_digest(digest(1, Some(4)), 1),
            DigestResult::Unknown
        );
        assert_eq!(
            comparison.on_digest(digest(1, None), 1),
            DigestResult::Unknown
        );
        assert_eq!(
            comparison.on_digest(digest(2, Some(0)), 2),
            DigestResult::Same
        );
    }
}
