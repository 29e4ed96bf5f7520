//! Rows that are in RocksDB, and stay in memory while there is room.
//!
//! The cache takes over the memory of a flushed memtable, and frees it a chunk at a time. It mostly evicts its newest
//! chunk: if agents report about their objects in turn, the newest rows are needed last. If a few keys get most
//! reports, the newest chunk has the rarely used ones.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::{At, GRAINS, LastRows, Records};
use crate::{
    kafka::LOOK_AHEAD,
    store::hash_index::{Hash, HashIndex, to_u32},
};

/// Every 16th eviction takes the oldest chunk. Otherwise, the cache could keep unused rows for ever.
const OLDEST_ONE_IN: u64 = 16;

#[derive(Debug, Default)]
pub(crate) struct RowCache {
    /// A chunk that was freed is empty.
    records: Records,
    /// For each chunk.
    contents: Vec<ChunkContent>,
    by_key: HashIndex,
    /// The place of each chunk, by its serial number.
    by_age: BTreeMap<u64, usize>,
    evictions: u64,
}

#[derive(Debug, Default, Clone)]
struct ChunkContent {
    /// Includes the rows that were removed since.
    rows: Vec<(Hash, u32)>,
    removed: usize,
    serial: u64,
}

impl RowCache {
    /// Adds rows whose keys are not in the cache.
    pub(crate) fn adopt(&mut self, rows: LastRows) {
        let mut contents = vec![ChunkContent::default(); rows.records.chunks.len()];
        for (hash, at) in rows.by_key.iter() {
            contents[(at / GRAINS) as usize]
                .rows
                .push((hash, at % GRAINS));
        }
        let mut place = 0;
        for (chunk, mut content) in rows
            .records
            .chunks
            .into_iter()
            .zip(contents)
            .filter(|(_, content)| !content.rows.is_empty())
        {
            place += self.contents[place..]
                .iter()
                .take_while(|one| !one.rows.is_empty())
                .count();
            if place == self.contents.len() {
                self.contents.push(ChunkContent::default());
                self.records.chunks.push(Vec::new());
            }
            content.serial = self.by_age.last_key_value().map_or(0, |(last, _)| last + 1);
            self.by_age.insert(content.serial, place);
            content.rows.shrink_to_fit();
            for (hash, at) in &mut content.rows {
                *at += to_u32(place) * GRAINS;
                self.by_key.insert(*hash, *at);
            }
            self.records.bytes += chunk.capacity() + size_of_val(&content.rows[..]);
            self.records.chunks[place] = chunk;
            self.contents[place] = content;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.len() == 0
    }

    pub(crate) fn bytes(&self) -> usize {
        self.records.bytes + self.by_key.bytes()
    }

    /// See [`LastRows::prefetch`].
    pub(crate) fn prefetch(&self, hashes: impl Iterator<Item = Hash>) {
        let rows: SmallVec<At, LOOK_AHEAD> = hashes
            .filter_map(|hash| self.by_key.prefetch(hash))
            .map(At)
            .collect();
        self.records.prefetch(&rows);
    }

    /// See [`LastRows::row`].
    pub(crate) fn row(&self, hash: Hash, key: &[u8]) -> Option<Option<&[u8]>> {
        Some(self.records.get(At(self.find(hash, key)?)).1)
    }

    fn find(&self, hash: Hash, key: &[u8]) -> Option<u32> {
        self.by_key.find(hash, |at| self.records.key(At(at)) == key)
    }

    /// Removes the rows whose keys have this hash. Comparing the keys would cost more than losing another row now and then.
    pub(crate) fn remove(&mut self, hash: Hash) {
        while let Some(at) = self.by_key.prefetch(hash) {
            self.by_key.remove(hash, at);
            let place = (at / GRAINS) as usize;
            self.contents[place].removed += 1;
            if self.contents[place].removed == self.contents[place].rows.len() {
                self.free(place);
            }
        }
    }

    /// Evicts rows until the cache has at most this many bytes.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        while self.bytes() > bytes {
            self.evictions += 1;
            let next = match self.evictions % OLDEST_ONE_IN {
                0 => self.by_age.first_key_value(),
                _ => self.by_age.last_key_value(),
            };
            let Some((_, &place)) = next else { break };
            for (hash, at) in self.free(place).rows {
                self.by_key.remove(hash, at);
            }
        }
        if self.is_empty() {
            *self = Self::default();
        }
    }

    fn free(&mut self, place: usize) -> ChunkContent {
        let chunk = std::mem::take(&mut self.records.chunks[place]);
        let content = std::mem::take(&mut self.contents[place]);
        self.by_age.remove(&content.serial);
        self.records.bytes -= chunk.capacity() + size_of_val(&content.rows[..]);
        content
    }
}
