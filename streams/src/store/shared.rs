//! The memory that all stores of a process share.

use std::{
    collections::{HashMap, hash_map::Entry},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicUsize},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompactionStyle, DBCompressionType,
    DEFAULT_COLUMN_FAMILY_NAME, Env, LruCacheOptions, Options, UniversalCompactOptions,
    WriteBufferManager,
};

use super::{
    StoreError,
    disk_reads::DiskReads,
    folder::{MAX_OFFLINE_MS, is_older, max_offline_ms},
    memory::{Loan, MemoryPool},
};

/// Maximum size of one RocksDB memtable. [`StoreResources`] limits the sum of all.
const MEMTABLE_BYTES: usize = 16 << 20;
/// RocksDB allocates the memory of memtables in blocks of this size. With its default of 1 MiB, the first row of each
/// store would exhaust a small budget.
const ARENA_BYTES: usize = 128 << 10;
/// With this many sorted runs, a store is compacted as a whole, if the new ones are twice as large as the oldest. The number is
/// low, because a restart after a crash reads all runs.
const FULL_COMPACTION_FROM: i32 = 4;
/// Smaller runs are merged only so many at a time. Lookups in them are cheap, because their filters are cached.
const MIN_MERGED_RUNS: i32 = 6;
const MAX_MERGED_RUNS: i32 = 7;
/// With less memory than this for all stores, filters are partitioned: whole filters have some MiB each, and would
/// evict each other from the block cache. With more memory, partitioned filters are slower.
const SMALL: usize = 32 << 20;
/// Where a store in memory lies in its own environment. The crate `rocksdb` creates this directory on the real disk too, so
/// it must be one that always exists. Nothing is written there.
const IN_MEMORY_DIRECTORY: &str = "/dev";

/// Block cache, memory limits and environment of all stores of a process.
#[derive(Clone)]
pub struct StoreResources {
    cache: Cache,
    memtables: WriteBufferManager,
    pub(super) rows: MemoryPool,
    /// Enlarges `rows`.
    spare_memory: Arc<Mutex<Loan>>,
    /// The turns in which stores flush count from here.
    pub(super) created: Instant,
    /// Whether filters are partitioned.
    partition_filters: bool,
    /// The files of each store in memory, by the path of the store.
    environments: Arc<Mutex<HashMap<PathBuf, Env>>>,
    /// A store that was incomplete for longer than this, in ms, may have missed deletions.
    max_offline_ms: i64,
    /// `false` in tests and replays: stores are kept in memory only.
    pub(super) on_disk: bool,
    /// Number of stores that were found damaged while they were open.
    pub(super) damaged: Arc<AtomicUsize>,
    pub(super) disk_reads: Arc<DiskReads>,
}

impl StoreResources {
    /// Stores on disk that use `bytes` of memory together: two thirds for rows that are not in RocksDB yet, the rest
    /// for RocksDB's block cache and memtables.
    #[must_use]
    pub fn on_disk(bytes: usize) -> Self {
        Self::new(bytes, true)
    }

    /// Stores that are kept in memory only. They are lost when this value and its clones are dropped.
    ///
    /// # Errors
    /// None. Errors of RocksDB appear when a store is opened.
    pub fn in_memory() -> Result<Self, StoreError> {
        Ok(Self::new(64 << 20, false))
    }

    /// Sets how long the changelog keeps tombstones (`delete.retention.ms`). Without this call, the time is Kafka's
    /// default, 24 hours.
    #[must_use]
    pub fn with_deletions_kept_for(self, time: Duration) -> Self {
        Self {
            max_offline_ms: max_offline_ms(time),
            ..self
        }
    }

    /// Whether a store that was last complete at `complete_ms` may have missed deletions.
    pub(crate) fn is_too_old(&self, complete_ms: Option<i64>, now_ms: i64) -> bool {
        is_older(complete_ms, now_ms, self.max_offline_ms)
    }

    fn new(bytes: usize, on_disk: bool) -> Self {
        let rows = bytes / 3 * 2;
        let mut cache = LruCacheOptions::default();
        cache.set_capacity(bytes - rows);
        // Few shards, so that the largest filter fits into one.
        cache.set_num_shard_bits(2);
        let cache = Cache::new_lru_cache_opts(&cache);
        // RocksDB's memtables take their memory from the block cache, because few rows pass through them. `false` means
        // that writers do not wait at the limit: a flush follows soon.
        let memtables = WriteBufferManager::new_write_buffer_manager_with_cache(
            (bytes - rows) / 2,
            false,
            cache.clone(),
        );
        let rows = MemoryPool::of(rows);
        Self {
            cache,
            memtables,
            spare_memory: Arc::new(Mutex::new(Loan::to(&rows))),
            rows,
            created: Instant::now(),
            partition_filters: bytes < SMALL,
            max_offline_ms: MAX_OFFLINE_MS,
            on_disk,
            damaged: Arc::default(),
            disk_reads: Arc::default(),
            environments: Arc::default(),
        }
    }

    /// Memory for rows that are not in RocksDB yet.
    #[must_use]
    pub fn rows(&self) -> &MemoryPool {
        &self.rows
    }

    /// Lets rows use this many further bytes, until the next call.
    pub fn set_spare_memory(&self, bytes: usize) {
        self.spare_memory.lock().set(bytes);
    }

    /// If most lookups since the last answer went to disk: the bytes of rows that would hold the state.
    #[must_use]
    pub fn take_needed_bytes(&self) -> Option<usize> {
        let stores = self.rows.busy_caches();
        usize::try_from(self.disk_reads.take_needed_bytes(stores)?).ok()
    }

    /// Opens the database of the store at `path`.
    pub(super) fn open_database(&self, mut path: &Path) -> Result<DB, rocksdb::Error> {
        let options = self.options(path)?;
        if !self.on_disk {
            path = Path::new(IN_MEMORY_DIRECTORY);
        }
        // Reading many rows at once needs a handle of the column family.
        let family = (DEFAULT_COLUMN_FAMILY_NAME, options.clone());
        DB::open_cf_with_opts(&options, path, [family])
    }

    fn table_options(&self, index: BlockBasedIndexType) -> BlockBasedOptions {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&self.cache);
        table.set_bloom_filter(10.0, false);
        // Indexes and filters count towards the block cache. The filters of level 0 stay in the cache, because nearly
        // every lookup checks them.
        table.set_cache_index_and_filter_blocks(true);
        table.set_index_type(index);
        table.set_partition_filters(self.partition_filters);
        table.set_pin_top_level_index_and_filter(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table
    }

    pub(super) fn options(&self, path: &Path) -> Result<Options, rocksdb::Error> {
        let mut options = Options::default();
        options.set_block_based_table_factory(
            &self.table_options(BlockBasedIndexType::TwoLevelIndexSearch),
        );
        // Universal compaction merges new tables with each other, and leaves the oldest one alone until the others are twice
        // as large. So objects that do not change are rarely written again. Only that table is compressed.
        let mut universal = UniversalCompactOptions::default();
        universal.set_max_size_amplification_percent(200);
        universal.set_min_merge_width(MIN_MERGED_RUNS);
        universal.set_max_merge_width(MAX_MERGED_RUNS);
        options.set_compaction_style(DBCompactionStyle::Universal);
        options.set_universal_compaction_options(&universal);
        options.set_compression_type(DBCompressionType::None);
        options.set_bottommost_compression_type(DBCompressionType::Lz4);
        options.set_write_buffer_manager(&self.memtables);
        options.set_write_buffer_size(MEMTABLE_BYTES);
        options.set_arena_block_size(ARENA_BYTES);
        options.set_level_zero_file_num_compaction_trigger(FULL_COMPACTION_FROM);
        options.set_keep_log_file_num(2);
        options.create_if_missing(true);
        if !self.on_disk {
            options.set_env(match self.environments.lock().entry(path.to_owned()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Env::mem_env()?),
            });
        }
        Ok(options)
    }

    /// Options for SST files that are ingested. The files are not compressed.
    pub(super) fn file_options(&self, path: &Path) -> Result<Options, rocksdb::Error> {
        let mut options = self.options(path)?;
        options.set_bottommost_compression_type(DBCompressionType::None);
        if !self.partition_filters {
            // Most lookups go to these files. Their rows have fitted into memory, so the whole index fits into the block cache.
            options.set_block_based_table_factory(
                &self.table_options(BlockBasedIndexType::BinarySearch),
            );
        }
        Ok(options)
    }
}
