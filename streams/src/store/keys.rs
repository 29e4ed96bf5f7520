//! Keys of rows: their prefixes, and how to compare many of them.

use common::schema::Capability;

/// Prefix of the rows that hold a processor's values.
pub const OBJECT: u8 = b'o';
/// Prefix of the rows of named stores. They count as objects for digests and restores, but a scan of the objects ends before
/// them. Object ids are UTF-8, and the prefix is long enough that no binary key has it by chance.
pub const NAMED: &[u8] = b"o\xff\xff\xff\xff\xff\xff\xff\xff";
/// The layout that this release announces to other instances; see [`Capability`].
pub const OBJECT_LAYOUT: u8 = Capability::NEWEST_LAYOUT;
/// Key of the row in which a processor keeps what belongs to the whole partition. Sorts between objects and input offsets.
pub const PROCESSOR: u8 = b'p';
/// Prefix of the rows that hold timers. They are not in the changelog, but derived from the values (see
/// [`crate::task::timers`]).
pub const TIMER: u8 = b't';
/// Key of the row with the partition's clock. Each commit writes it, after the objects and the processor's row.
pub const CLOCK: u8 = b'x';
/// Key of the row that holds the input offset (see [`Store::input_offset`](super::Store::input_offset)).
pub const INPUT: u8 = b'y';
/// Key of the row that holds a digest of all objects. Sorts after all other keys.
pub const DIGEST: u8 = b'z';
/// First byte of the keys of a store's metadata. Metadata is stored as rows, so that it changes together with the other
/// rows. Its keys sort before all keys of the changelog.
pub(super) const META: u8 = 0;

/// Puts `prefix` before `key`.
#[must_use]
pub fn row_key(prefix: u8, key: &[u8]) -> Vec<u8> {
    [&[prefix], key].concat()
}

/// Key of the row that holds the offset of an added input partition. Sorts after [`INPUT`].
pub fn added_input_key(added: u32) -> Vec<u8> {
    row_key(INPUT, &added.to_be_bytes())
}

/// Key of the row with the bookmark of an input partition. Sorts after the keys of all input offsets.
pub fn bookmark_key(partition: u32) -> [u8; 6] {
    let [a, b, c, d] = partition.to_be_bytes();
    [INPUT, 0xfe, a, b, c, d]
}

/// Whether this is the key of an object's row, or of a row in a [named store](NAMED).
pub fn is_object(key: &[u8]) -> bool {
    key.first() == Some(&OBJECT)
}

/// Whether a changelog can have a row with this key.
pub(crate) fn is_row(key: &[u8]) -> bool {
    key.first()
        .is_some_and(|first| ![META, TIMER].contains(first))
}

/// The length of the prefix that all keys share.
pub(crate) fn common_prefix_len_of_all<'k>(mut keys: impl Iterator<Item = &'k [u8]>) -> usize {
    let first = keys.next().unwrap_or_default();
    keys.fold(first.len(), |common, key| {
        common_prefix_len(&first[..common], key)
    })
}

/// The length of the prefix that both keys share.
pub(crate) fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// The first eight bytes of a key, as a number with the same sort order. Sorting by these numbers avoids most reads of
/// the keys, which are scattered in memory. Callers skip the common prefix of the keys first.
pub(crate) fn head(key: &[u8]) -> u64 {
    let mut head = [0; 8];
    let len = key.len().min(head.len());
    head[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(head)
}
