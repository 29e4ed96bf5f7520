//! Checks each record before it is passed to the processor. The result depends only on the record, its partition and
//! the settings.

use std::ops::Deref;

use common::{
    avro::wire::{self, WireError},
    kafka::partitioner::partition_of,
};

use super::processor::{Reason, Rejected};
pub use crate::kafka::fetch::InputRecord;
use crate::kafka::headers::RecordHeaders;

/// An input record with its headers.
pub struct TaskRecord<'r> {
    input: &'r InputRecord<'r>,
    pub(crate) headers: &'r dyn RecordHeaders,
}

impl<'r> TaskRecord<'r> {
    /// Joins a record and its headers.
    #[inline(always)]
    pub fn new(input: &'r InputRecord<'r>, headers: &'r dyn RecordHeaders) -> Self {
        Self { input, headers }
    }
}

impl<'r> Deref for TaskRecord<'r> {
    type Target = InputRecord<'r>;

    #[inline(always)]
    fn deref(&self) -> &Self::Target {
        self.input
    }
}

/// Default of [`RecordLimits::record_bytes`].
pub const MAX_RECORD_BYTES: usize = 262_144;

/// Size limits of a record.
#[derive(Debug, Clone, Copy)]
pub struct RecordLimits {
    /// Maximum length of an object id, in bytes.
    pub object_id_bytes: usize,
    /// Maximum length of a value, in bytes.
    pub record_bytes: usize,
}

/// What to do with a record.
#[derive(Debug, PartialEq, Eq)]
pub enum Intake<'a> {
    /// Pass the record to the processor.
    Process {
        /// Schema id in the registry.
        schema_id: u32,
        /// The Avro datum.
        datum: &'a [u8],
    },
    /// Forward the record, because its key belongs to another partition.
    Misrouted {
        /// The partition of the key.
        partition: u32,
    },
    /// Write the record to the dead-letter topic.
    Reject(Rejected),
}

/// Decides what to do with a record that was read from `partition`. `partitions` is the number of partitions among
/// which keys are divided.
#[must_use]
#[inline(always)]
pub fn inspect<'a>(
    record: &InputRecord<'a>,
    partition: u32,
    partitions: u32,
    limits: RecordLimits,
) -> Intake<'a> {
    let key = match check_key(record.key, limits.object_id_bytes) {
        Ok(key) => key,
        Err(detail) => return Intake::Reject(Rejected::new(Reason::InvalidObjectId, detail)),
    };
    let right = partition_of(key, partitions);
    // A value over the limit is dead-lettered even on the wrong partition, because it might be too large to be
    // forwarded.
    let large = record.value.is_some_and(|v| v.len() > limits.record_bytes);
    if right != partition && !large {
        return Intake::Misrouted { partition: right };
    }
    match check_value(record.value, limits.record_bytes) {
        Ok((schema_id, datum)) => Intake::Process { schema_id, datum },
        Err(rejected) => Intake::Reject(rejected),
    }
}

/// Checks an object id, which may have at most `longest` bytes.
///
/// # Errors
/// One sentence that names the broken rule.
#[inline(always)]
pub fn check_key(key: Option<&[u8]>, longest: usize) -> Result<&[u8], String> {
    let key = key.ok_or("the record has no key; the key is the object id")?;
    if key.is_empty() {
        return Err("the object id is empty".into());
    }
    if matches!(key, b"." | b"..") {
        return Err("the object id is a dot or two, which no URL can contain".into());
    }
    if key.len() > longest {
        return Err(format!(
            "the object id has {} bytes, more than the {longest} allowed",
            key.len()
        ));
    }
    // Fast path: nearly all keys are ASCII.
    if key.is_ascii() {
        return Ok(key);
    }
    match std::str::from_utf8(key) {
        Ok(_) => Ok(key),
        Err(e) => Err(format!("the object id is not UTF-8: {e}")),
    }
}

#[inline(always)]
pub(super) fn check_size(bytes: &[u8], largest: usize) -> Result<(), Rejected> {
    if bytes.len() > largest {
        return Err(Rejected::new(
            Reason::TooLarge,
            format!("{} bytes, more than the {largest} allowed", bytes.len()),
        ));
    }
    Ok(())
}

#[inline(always)]
pub(super) fn check_value(value: Option<&[u8]>, largest: usize) -> Result<(u32, &[u8]), Rejected> {
    let value = value.ok_or_else(|| Rejected::new(Reason::Truncated, "the record has no value"))?;
    check_size(value, largest)?;
    wire::split(value).map_err(|e| {
        let reason = match e {
            WireError::WrongMagicByte(_) => Reason::WrongMagicByte,
            WireError::Truncated(_) => Reason::Truncated,
        };
        Rejected::new(reason, e.to_string())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: RecordLimits = RecordLimits {
        object_id_bytes: 8,
        record_bytes: 16,
    };

    fn reason(key: Option<&[u8]>, value: Option<&[u8]>) -> Option<Reason> {
        let record = InputRecord {
            offset: 0,
            timestamp_ms: None,
            key,
            value,
        };
        match inspect(&record, 0, 1, LIMITS) {
            Intake::Reject(rejected) => Some(rejected.reason),
            _ => None,
        }
    }

    #[test]
    fn rejects_invalid_records_with_the_right_reason() {
        type Case<'a> = (Option<&'a [u8]>, Option<&'a [u8]>, Option<Reason>);
        let good: &[u8] = &[0, 0, 0, 0, 7, 1];
        let cases: [Case<'_>; 10] = [
            (Some(b"site"), Some(good), None),
            (None, Some(good), Some(Reason::InvalidObjectId)),
            (Some(b""), Some(good), Some(Reason::InvalidObjectId)),
            (Some(b".."), Some(good), Some(Reason::InvalidObjectId)),
            (
                Some(b"123456789"),
                Some(good),
                Some(Reason::InvalidObjectId),
            ),
            (Some(&[0xff]), Some(good), Some(Reason::InvalidObjectId)),
            (Some(b"site"), None, Some(Reason::Truncated)),
            (Some(b"site"), Some(&[0, 1]), Some(Reason::Truncated)),
            (Some(b"site"), Some(b"{}"), Some(Reason::WrongMagicByte)),
            (Some(b"site"), Some(&[0; 17]), Some(Reason::TooLarge)),
        ];
        for (key, value, expected) in cases {
            assert_eq!(reason(key, value), expected, "{key:?} {value:?}");
        }
    }

    #[test]
    fn forwards_a_record_to_the_partition_of_its_key() {
        let record = InputRecord {
            offset: 0,
            timestamp_ms: None,
            key: Some(b"site"),
            value: Some(&[0, 0, 0, 0, 7]),
        };
        let right = partition_of(b"site", 12);
        let wrong = (right + 1) % 12;
        assert_eq!(
            inspect(&record, wrong, 12, LIMITS),
            Intake::Misrouted { partition: right }
        );
        assert!(matches!(
            inspect(&record, right, 12, LIMITS),
            Intake::Process { schema_id: 7, .. }
        ));
        let large = InputRecord {
            value: Some(&[0; 17]),
            ..record
        };
        for partition in [right, wrong] {
            assert!(matches!(
                inspect(&large, partition, 12, LIMITS),
                Intake::Reject(Rejected {
                    reason: Reason::TooLarge,
                    ..
                })
            ));
        }
    }
}
