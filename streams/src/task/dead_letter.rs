//! Builds dead letters. A dead letter always fits into a Kafka record, however large the original record is.

use common::{kafka::topics::LARGEST_RECORD_BYTES, schema::DeadLetter};

use super::{
    intake::InputRecord,
    processor::{Reason, Rejected},
};
use crate::{kafka::offsets::kafka_partition, metrics::DEAD_LETTERS};

/// Maximum size of the original key and value in a dead letter, in bytes. The key counts twice, because it is also the
/// key of the dead letter. The remaining 64 KiB are for the detail, names and framing.
const CONTENT_BYTES: usize = LARGEST_RECORD_BYTES - (64 << 10);
/// If they are larger, each is cut to this size.
const TRUNCATED_BYTES: usize = CONTENT_BYTES / 3;
/// Maximum length of the detail, in bytes. It may quote the record, which can be long.
const DETAIL_BYTES: usize = 4 << 10;

/// Counts a committed dead letter in the metric.
pub fn count_dead_letter(reason: Reason) {
    metrics::counter!(DEAD_LETTERS, "reason" => reason.name()).increment(1);
}

/// Shortens the detail to [`DETAIL_BYTES`].
pub(crate) fn shorten(rejected: &mut Rejected) {
    let detail = &mut rejected.detail;
    detail.truncate(detail.floor_char_boundary(DETAIL_BYTES));
    detail.shrink_to_fit();
}

/// The dead letter for a record of `partition` of `topic`. It has the original key and value. If they are too large for
/// one record, both are truncated and the detail says so; the original stays in the input topic until its retention
/// ends.
#[must_use]
pub fn letter(
    topic: &str,
    partition: u32,
    record: &InputRecord<'_>,
    rejected: Rejected,
    now_ms: i64,
) -> DeadLetter {
    let key_bytes = record.key.map_or(0, <[u8]>::len);
    let value_bytes = record.value.map_or(0, <[u8]>::len);
    let fits = 2 * key_bytes + value_bytes <= CONTENT_BYTES;
    let most = if fits { CONTENT_BYTES } else { TRUNCATED_BYTES };
    let mut detail = rejected.detail;
    if !fits {
        detail = format!(
            "{detail}; of the {key_bytes} bytes of the key and the {value_bytes} bytes of the value, only the first {most} are here"
        );
    }
    DeadLetter {
        topic: topic.to_owned(),
        partition: kafka_partition(partition),
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        reason: rejected.reason.name().to_owned(),
        detail,
        key: first_bytes(most, record.key),
        value: first_bytes(most, record.value),
        failed_at_ms: now_ms,
    }
}

fn first_bytes(most: usize, bytes: Option<&[u8]>) -> Option<Vec<u8>> {
    bytes.map(|all| all[..all.len().min(most)].to_vec())
}

/// May the end of the original key or value be missing?
#[must_use]
pub fn is_truncated(letter: &DeadLetter) -> bool {
    let mut parts = letter.key.iter().chain(&letter.value);
    parts.any(|part| part.len() == TRUNCATED_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(key: &[u8], value: &[u8], detail: &str) -> DeadLetter {
        let record = InputRecord {
            offset: 7,
            timestamp_ms: None,
            key: Some(key),
            value: Some(value),
        };
        let rejected = Rejected::new(Reason::TooLarge, detail);
        letter("reports", 3, &record, rejected, 0)
    }

    #[test]
    fn every_dead_letter_fits_into_a_record() {
        const MIB: usize = 1 << 20;
        // Records up to the broker's default size limit are kept whole.
        for (key, value, whole) in [
            (0, 0, true),
            (9, MIB, true),
            (MIB, 9, true),
            (MIB, 5 * MIB, true),
            (9, 8 * MIB, false),
            (4 * MIB, 0, false),
            (50 * MIB, 50 * MIB, false),
        ] {
            let key = vec![b'k'; key];
            let value = vec![b'v'; value];
            let letter = of(&key, &value, "large");
            assert_eq!(is_truncated(&letter), !whole);
            let kept_key = letter.key.unwrap();
            let kept = letter.value.unwrap();
            assert_eq!((kept_key == key) && (kept == value), whole);
            assert_eq!(letter.detail == "large", whole, "{}", letter.detail);
            assert!(key.starts_with(&kept_key) && value.starts_with(&kept));
            // The key is also the key of the dead letter.
            let size = 2 * kept_key.len() + kept.len() + letter.detail.len();
            assert!(size + 1_000 < LARGEST_RECORD_BYTES, "{size}");
        }
    }

    #[test]
    fn a_long_detail_is_truncated_between_characters() {
        let mut rejected = Rejected::new(Reason::TooLarge, "ä".repeat(MANY));
        shorten(&mut rejected);
        assert_eq!(rejected.detail, "ä".repeat(DETAIL_BYTES / 2));
    }

    const MANY: usize = 1_000_000;
}
