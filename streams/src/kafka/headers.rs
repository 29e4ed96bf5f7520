//! The headers of an input record. They stay with it when it is forwarded or becomes a dead letter.

use std::{
    ffi::{CStr, CString},
    num::NonZeroI64,
    str::FromStr,
};

use common::avro::wire::{ORIGINAL_SCHEMA_HEADER, SCHEMA_HEADER, SchemaRef};

/// The header with the timestamp of the record that was copied or forwarded, in ms since 1970, as decimal digits.
pub const ORIGINAL_TIME: &CStr = c"shared-state.time";
/// The header with [`Original::missing_since_ms`], as decimal digits.
pub const MISSING_SINCE: &CStr = c"shared-state.missing-since";
/// The header that a copy has if [its time is estimated](Original::is_estimated), with the value `true`.
pub const ESTIMATED_TIME: &CStr = c"shared-state.time-is-estimated";
/// The header with the partition from which a report was forwarded, as decimal digits.
pub(crate) const ORIGINAL_PARTITION: &CStr = c"shared-state.partition";
/// The header with the key that a record had before it was forwarded under another one.
pub(crate) const ORIGINAL_KEY: &CStr = c"shared-state.key";

/// Maximum size of the headers that a copy of a record keeps, so that the copy fits into its topic.
const MAX_BYTES: usize = 32 << 10;
/// Estimated size of a header without its name and value.
const HEADER_BYTES: usize = 64;

/// Reads the headers of a record. That takes time, so it is done only on demand.
pub trait RecordHeaders {
    /// The value of the last header with this name.
    fn last(&self, name: &CStr) -> Option<&[u8]>;
    /// A copy of all headers.
    fn all(&self) -> Headers;
}

impl RecordHeaders for Headers {
    fn last(&self, name: &CStr) -> Option<&[u8]> {
        self.find(name).flatten()
    }

    fn all(&self) -> Headers {
        self.clone()
    }
}

/// At most one header, with its name and value.
impl RecordHeaders for Option<(&CStr, &[u8])> {
    fn last(&self, name: &CStr) -> Option<&[u8]> {
        Some(self.filter(|one| one.0 == name)?.1)
    }

    fn all(&self) -> Headers {
        let owned = self.map(|(name, value)| (name.to_owned(), Some(value.to_vec())));
        Headers(Vec::from_iter(owned))
    }
}

/// What the headers of a copy say about its original. A copy is a record that an instance has forwarded from another partition,
/// or copied from a source topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Original {
    /// When it was written, in ms since 1970.
    pub at_ms: i64,
    /// The partition of the reports topic that has it; `None` for a source topic. Copies with the same one arrive in order.
    pub partition: Option<u32>,
    /// Set if the copier has gone on without a partition of a source topic, whose records are missing since this time.
    pub missing_since_ms: Option<NonZeroI64>,
    /// May `at_ms` be far from the truth, because the original has no reliable time?
    pub is_estimated: bool,
}

impl Original {
    /// `header` finds a record's last header with a name. Returns `None` unless the record is a copy.
    #[inline(always)]
    pub fn of<'h>(header: impl Fn(&CStr) -> Option<&'h [u8]>) -> Option<Self> {
        Some(Self {
            at_ms: number(header(ORIGINAL_TIME)?)?,
            partition: header(ORIGINAL_PARTITION).and_then(number),
            missing_since_ms: header(MISSING_SINCE).and_then(number),
            is_estimated: header(ESTIMATED_TIME).is_some(),
        })
    }
}

fn number<T: FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Names and values, in the order of the record. A name may be repeated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers(pub(crate) Vec<(CString, Option<Vec<u8>>)>);

impl Headers {
    /// Appends a header, even if there is one with this name.
    pub fn push(&mut self, name: CString, value: Option<Vec<u8>>) {
        self.0.push((name, value));
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(bytes).sum()
    }

    /// Drops each header that no longer fits into [`MAX_BYTES`].
    pub(crate) fn within_limit(mut self) -> Self {
        let mut left = MAX_BYTES;
        self.0.retain(|header| {
            let rest = left.checked_sub(bytes(header));
            left = rest.unwrap_or(left);
            rest.is_some()
        });
        self
    }

    /// The schema of the value, if a header names it. The value then has no frame.
    pub(crate) fn schema(&self) -> Option<SchemaRef> {
        let (_, value) = self.0.iter().rfind(|(name, _)| is_schema(name))?;
        SchemaRef::of_header(value.as_deref()?)
    }

    /// The value of the last header with this name; `Some(None)` is a header without a value.
    pub(crate) fn find(&self, wanted: &CStr) -> Option<Option<&[u8]>> {
        let (_, value) = self.0.iter().rfind(|(name, _)| **name == *wanted)?;
        Some(value.as_deref())
    }

    /// Adds a header unless there is one with this name. It comes first, so that `within_limit` keeps it.
    pub fn set_once(&mut self, name: &CStr, value: Option<Vec<u8>>) {
        if self.find(name).is_none() {
            self.0.insert(0, (name.to_owned(), value));
        }
    }

    /// Says where a copy comes from, unless an earlier copy has done so.
    pub(crate) fn set_original(&mut self, original: Original) {
        if self.find(ORIGINAL_TIME).is_none()
            && let Some(partition) = original.partition
        {
            self.set_once(ORIGINAL_PARTITION, Some(partition.to_string().into()));
        }
        if let Some(since_ms) = original.missing_since_ms {
            self.set_once(MISSING_SINCE, Some(since_ms.to_string().into()));
        }
        if original.is_estimated {
            self.set_once(ESTIMATED_TIME, Some(b"true".into()));
        }
        self.set_once(ORIGINAL_TIME, Some(original.at_ms.to_string().into()));
    }

    /// For a replay, which knows no other headers.
    pub fn of_copy(original: Option<Original>) -> Self {
        let mut headers = Self::default();
        if let Some(original) = original {
            headers.set_original(original);
        }
        headers
    }

    /// For a dead letter. Confluent's deserializers would take the input record's schema for that of the dead letter.
    pub(crate) fn rename_schema(&mut self) {
        for (name, _) in self.0.iter_mut().filter(|(name, _)| is_schema(name)) {
            *name = CString::new(ORIGINAL_SCHEMA_HEADER).unwrap_or_default();
        }
    }

    pub(crate) fn remove_schema(&mut self) {
        self.0.retain(|(name, _)| !is_schema(name));
    }
}

fn is_schema(name: &CString) -> bool {
    name.as_bytes() == SCHEMA_HEADER.as_bytes()
}

fn bytes((name, value): &(CString, Option<Vec<u8>>)) -> usize {
    HEADER_BYTES + name.count_bytes() + value.as_ref().map_or(0, Vec::len)
}

#[test]
fn a_large_header_does_not_displace_the_others() {
    let header = |bytes| (c"name".to_owned(), Some(vec![0; bytes]));
    let headers = Headers(vec![header(1), header(MAX_BYTES), header(2)]);
    assert_eq!(headers.within_limit().0, [header(1), header(2)]);
}
