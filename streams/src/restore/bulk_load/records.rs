//! The memory of a log of rows: records in chunks, each with a header, a key and a value.

use std::{mem, ops::Deref};

use memmap2::{Advice, MmapMut};

use crate::store::{hash_index::to_u32, rows::RowRef};

/// Chunk size. A single growing buffer would be copied when it is reallocated, and briefly need twice the memory.
const CHUNK: usize = GRAINS as usize * GRAIN;
/// Records start at multiples of this number of bytes.
const GRAIN: usize = 8;
const GRAINS: u32 = 256 << 10;
/// Stored in place of the value's length if the row was deleted.
const DELETED: u32 = u32::MAX;
/// Most keys end before this offset in their record. So reading the first byte of the record and the byte at this
/// offset loads the whole key into the CPU cache.
const KEY_ENDS: usize = 40;

/// Records in chunks of memory.
#[derive(Debug, Default)]
pub(super) struct RecordArena {
    /// Chunks with records. The last one is being filled.
    chunks: Vec<Chunk>,
    empty: Vec<Chunk>,
    /// Total size of all records, in bytes.
    used: usize,
    /// Allocated memory of all chunks, including the empty ones, in bytes.
    bytes: usize,
}

/// Position of a record. Later records have higher positions.
#[derive(Debug, Clone, Copy)]
pub(super) struct ArenaPosition(pub(super) u32);

impl ArenaPosition {
    fn chunk(self) -> usize {
        (self.0 / GRAINS) as usize
    }

    fn start(self) -> usize {
        (self.0 % GRAINS) as usize * GRAIN
    }
}

/// The header of a record.
#[derive(Clone, Copy)]
struct Head {
    key_len: u32,
    value_len: u32,
}

impl Head {
    const BYTES: usize = 2 * size_of::<u32>();

    fn bytes(self) -> [u8; Self::BYTES] {
        let number = (u64::from(self.value_len) << u32::BITS) | u64::from(self.key_len);
        number.to_le_bytes()
    }

    fn read(record: &[u8]) -> Self {
        let number = |index: usize| {
            let bytes = record[index * size_of::<u32>()..].first_chunk();
            u32::from_le_bytes(*bytes.expect("a record has a header"))
        };
        Self {
            key_len: number(0),
            value_len: number(1),
        }
    }

    /// Size of the record in bytes, including this header and unused space at its end.
    fn size(self) -> usize {
        let value_len = match self.value_len {
            DELETED => 0,
            len => len as usize,
        };
        (Self::BYTES + self.key_len as usize + value_len).next_multiple_of(GRAIN)
    }
}

impl RecordArena {
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> ArenaPosition {
        let head = Head {
            key_len: to_u32(key.len()),
            value_len: value.map_or(DELETED, |value| to_u32(value.len())),
        };
        let size = head.size();
        let fits = |chunk: &Chunk| chunk.len() + size <= CHUNK;
        if !self.chunks.last().is_some_and(fits) {
            self.start_chunk(size);
        }
        self.used += size;
        let number = self.chunks.len() - 1;
        let chunk = &mut self.chunks[number];
        let at = ArenaPosition(to_u32(number * GRAINS as usize + chunk.len() / GRAIN));
        let (before, record) = chunk.add(size).split_at_mut(Head::BYTES);
        before.copy_from_slice(&head.bytes());
        record[..key.len()].copy_from_slice(key);
        let value = value.unwrap_or_default();
        record[key.len()..][..value.len()].copy_from_slice(value);
        at
    }

    /// Starts a chunk with room for `size` bytes. A record that is larger than a chunk gets a chunk of its own.
    fn start_chunk(&mut self, size: usize) {
        let empty = self.empty.pop_if(|_| size <= CHUNK);
        let chunk = empty.unwrap_or_else(|| {
            let chunk = Chunk::new(CHUNK.max(size));
            self.bytes += chunk.capacity();
            chunk
        });
        self.chunks.push(chunk);
    }

    /// Computes the size of a record from the position of the next one, without reading the records.
    pub(super) fn size(&self, at: ArenaPosition, next: Option<ArenaPosition>) -> usize {
        let in_same = next.filter(|next| next.chunk() == at.chunk());
        let end = in_same.map_or_else(|| self.chunks[at.chunk()].len(), ArenaPosition::start);
        end - at.start()
    }

    pub(super) fn get(&self, at: ArenaPosition) -> RowRef<'_> {
        split_first(self.from(at)).0
    }

    /// Loads the header and the key of a record into the CPU cache. The result only prevents the compiler from removing
    /// the reads.
    pub(super) fn prefetch(&self, at: ArenaPosition) -> usize {
        let record = self.from(at);
        let end = record.get(KEY_ENDS).copied().unwrap_or_default();
        usize::from(record[0]) + usize::from(end)
    }

    /// The memory of a chunk, from the start of this record on.
    fn from(&self, at: ArenaPosition) -> &[u8] {
        &self.chunks[at.chunk()][at.start()..]
    }

    /// Calls `each` for all rows, in the order in which they were added, and frees each chunk after its last row.
    pub(super) fn into_each(self, mut each: impl FnMut(&[u8], Option<&[u8]>)) {
        drop(self.empty);
        for chunk in self.chunks {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let ((key, value), after) = split_first(rest);
                each(key, value);
                rest = after;
            }
        }
    }

    /// Removes all records, but keeps the allocated memory, except for chunks that are larger than usual.
    pub(super) fn clear(&mut self) {
        self.empty.extend(mem::take(&mut self.chunks));
        self.empty.retain(|chunk| chunk.capacity() == CHUNK);
        self.empty.iter_mut().for_each(|chunk| chunk.len = 0);
        self.used = 0;
        self.bytes = self.empty.len() * CHUNK;
    }

    /// Frees empty chunks.
    pub(super) fn shrink(&mut self) {
        let empty = mem::take(&mut self.empty);
        self.bytes -= empty.iter().map(Chunk::capacity).sum::<usize>();
    }

    pub(super) fn used(&self) -> usize {
        self.used
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Returns the row in the first of these records, and the memory after that record.
fn split_first(records: &[u8]) -> (RowRef<'_>, &[u8]) {
    let head = Head::read(records);
    let (record, after) = records.split_at(head.size());
    let (key, rest) = record[Head::BYTES..].split_at(head.key_len as usize);
    let value = (head.value_len != DELETED).then(|| &rest[..head.value_len as usize]);
    ((key, value), after)
}

/// A buffer in huge pages. With small pages, the page faults would take as long as filling the buffer, and reading
/// would be slower: rows are read in the order of their keys, that is, at random places.
#[derive(Debug)]
struct Chunk {
    memory: MmapMut,
    len: usize,
}

impl Chunk {
    /// A buffer of this size, which must not be 0.
    fn new(bytes: usize) -> Self {
        let memory = MmapMut::map_anon(bytes).expect("there is memory");
        if let Err(error) = memory.advise(Advice::HugePage) {
            tracing::trace!(%error, "no huge pages");
        }
        Self { memory, len: 0 }
    }

    fn capacity(&self) -> usize {
        self.memory.len()
    }

    /// Extends the buffer, and returns the new bytes. Their content is undefined.
    fn add(&mut self, bytes: usize) -> &mut [u8] {
        let start = self.len;
        self.len += bytes;
        &mut self.memory[start..self.len]
    }
}

impl Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}
