//! After a bulk restore, up to 1,000 objects with neighbouring keys share one timer. Most objects are updated before
//! their timer is due, so single timers would be wasted. The shared timer is due with the earliest timer of its
//! objects; then each object gets its own timer.

use itertools::Itertools as _;

use super::{RowKey, row_key, sortable};

/// Maximum number of objects in a new range.
const MAX_OBJECTS: u32 = 1_000;
/// First byte of the key of a range's timer. Keys of objects are UTF-8, which never has this byte.
const MARK: u8 = 0xff;

/// All objects with keys from `first` to `last`, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyRange<'k> {
    pub(crate) first: &'k [u8],
    pub(crate) last: &'k [u8],
    /// The latest timer of these objects when the range was created, in ms since 1970. An object with a later timer was
    /// updated since and has its own index row.
    pub(crate) until_ms: i64,
}

impl<'k> KeyRange<'k> {
    /// The key of the range's timer: `MARK`, `until_ms`, the length of `first` (both big-endian), `first`, `last`.
    pub(crate) fn key(self) -> Vec<u8> {
        let len = u32::try_from(self.first.len()).expect("no key is so long");
        let until = self.until_ms.to_be_bytes();
        let len = len.to_be_bytes();
        [&[MARK], &until[..], &len, self.first, self.last].concat()
    }

    /// Reads the range from the key of its timer; `None` if the key is that of an object.
    pub(crate) fn of(key: &'k [u8]) -> Option<Self> {
        let (until, rest) = key.strip_prefix(&[MARK])?.split_first_chunk()?;
        let (len, keys) = rest.split_first_chunk()?;
        let (first, last) = keys.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        Some(Self {
            first,
            last,
            until_ms: i64::from_be_bytes(*until),
        })
    }
}

/// Builds ranges from objects that are added in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct RangeBuilder<'k>(Vec<OpenRange<'k>>);

#[derive(Debug)]
struct OpenRange<'k> {
    range: KeyRange<'k>,
    /// Position of the first object in the restored table.
    position: u32,
    /// The earliest timer of the objects, in ms since 1970.
    due_ms: i64,
}

impl<'k> RangeBuilder<'k> {
    /// Adds the timer of the object at position `position`.
    pub(crate) fn add(&mut self, position: u32, key: &'k [u8], due_ms: i64) {
        let due_ms = sortable(due_ms);
        match self.0.last_mut() {
            Some(pending) if position - pending.position < MAX_OBJECTS => {
                pending.range.last = key;
                pending.range.until_ms = pending.range.until_ms.max(due_ms);
                pending.due_ms = pending.due_ms.min(due_ms);
            }
            _ => {
                let range = KeyRange {
                    first: key,
                    last: key,
                    until_ms: due_ms,
                };
                self.0.push(OpenRange {
                    range,
                    position,
                    due_ms,
                });
            }
        }
    }

    /// The index rows of the ranges, sorted.
    pub(crate) fn rows(&self) -> Vec<RowKey> {
        let rows = self.0.iter();
        let rows = rows.map(|pending| row_key(pending.due_ms, &pending.range.key()));
        rows.sorted_unstable().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_encoded_in_the_key_of_its_timer() {
        for (first, last) in [("", ""), ("a", "a"), ("a", "bc"), ("\u{7ff}", "z")] {
            let range = KeyRange {
                first: first.as_bytes(),
                last: last.as_bytes(),
                until_ms: 7,
            };
            let key = range.key();
            assert_eq!(KeyRange::of(&key), Some(range), "{first} to {last}");
            let cut_off = &key[..key.len() - last.len() - first.len().min(1)];
            assert_eq!(KeyRange::of(cut_off).is_some(), first.is_empty(), "{first}");
        }
        for key in ["\u{ff}", ""] {
            assert_eq!(
                KeyRange::of(key.as_bytes()),
                None,
                "{key} is the key of an object"
            );
        }
    }

    #[test]
    fn a_range_is_due_with_its_earliest_timer() {
        let objects = [(3_u32, 50), (4, 40), (1_002, 60), (1_003, 30), (5_000, -1)];
        let objects = objects.map(|(position, due_ms)| (position, position.to_be_bytes(), due_ms));
        let mut ranges = RangeBuilder::default();
        for (position, key, due_ms) in &objects {
            ranges.add(*position, key, *due_ms);
        }
        let row = |first: u32, last: u32, due_ms, until_ms| {
            let range = KeyRange {
                first: &first.to_be_bytes(),
                last: &last.to_be_bytes(),
                until_ms,
            };
            row_key(due_ms, &range.key())
        };
        // Negative times count as 0.
        let expected = [
            row(5_000, 5_000, 0, 0),
            row(1_003, 1_003, 30, 30),
            row(3, 1_002, 40, 60),
        ];
        assert_eq!(ranges.rows(), expected);
    }
}
