//! Divides the memory budget of an instance among its parts.
//!
//! The shares are upper bounds, not reservations: committed rows and restores may use what other parts leave free.
//! RocksDB, the caches of objects and restores count their memory. The memory of an epoch or of librdkafka is estimated
//! from the bytes that come in.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering},
};

/// Minimum budget of an instance, in MiB.
pub const MIN_MIB: usize = 160;

/// Memory in bytes that is not divided among the parts: code, stacks, clients, metrics, and blocks that RocksDB holds
/// while it writes, reads and compacts tables.
const FIXED: usize = 104 << 20;
/// Process memory per 100 counted bytes: allocators waste some memory, and return freed memory late.
const TAKES_PERCENT: usize = 115;
/// Memory that short messages take in librdkafka's queue, divided by the bytes that librdkafka counts for them.
/// Includes the fetch response that can arrive when the queue is almost full.
const MESSAGE_OVERHEAD: usize = 12;
/// Memory that changelog records take in librdkafka's queue, divided by the bytes that librdkafka counts for them.
const ROW_OVERHEAD: usize = 6;
/// Minimum size of the restorer's queue, and of the queues of all workers together, in bytes. Smaller queues would often
/// be empty while the consumers wait for brokers.
const MIN_QUEUE: usize = 1 << 20;

/// The shares of [`MemoryShares::stores`] and [`MemoryShares::objects`] in the divided memory.
const STORES_PERCENT: usize = 25;
const OBJECTS_PERCENT: usize = 38;

/// How the memory budget of an instance is divided among its parts, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryShares {
    /// Memory of all stores together: rows that are not in RocksDB yet, and RocksDB's block cache and memtables.
    pub stores: usize,
    /// Memory of the object caches of all tasks together.
    pub objects: usize,
    /// Memory of the outputs and changed rows in one worker's epoch.
    pub epoch: usize,
    /// Maximum size of the queue of one worker's consumer, in bytes as librdkafka counts them.
    pub queue: usize,
    /// Maximum size of the queue of the restorer's consumer, in bytes as librdkafka counts them.
    pub restore_queue: usize,
}

impl MemoryShares {
    /// Divides `mib` MiB, but at least [`MIN_MIB`], among the parts of an instance with `workers` workers.
    #[must_use]
    pub fn of(mib: usize, workers: u32) -> Self {
        let workers = usize::try_from(workers).unwrap_or(usize::MAX).max(1);
        let budget = ((mib.max(MIN_MIB) << 20) - FIXED) / TAKES_PERCENT * 100;
        let percent = budget / 100;
        Self {
            stores: STORES_PERCENT * percent,
            objects: OBJECTS_PERCENT * percent,
            epoch: 24 * percent / workers,
            queue: queue_bytes(6 * percent, MESSAGE_OVERHEAD) / workers,
            restore_queue: queue_bytes(6 * percent, ROW_OVERHEAD),
        }
    }

    /// The rows, in bytes as the stores count them, that take this much memory of the process.
    #[must_use]
    pub fn rows_in(process_bytes: usize) -> usize {
        process_bytes / TAKES_PERCENT * 100
    }

    /// The instance's whole budget in bytes, including the fixed part that is not divided.
    #[must_use]
    pub fn total(&self, workers: usize) -> usize {
        let epochs = self.epoch * workers;
        let queues = self.queue * workers * MESSAGE_OVERHEAD + self.restore_queue * ROW_OVERHEAD;
        FIXED + (self.stores + self.objects + epochs + queues) / 100 * TAKES_PERCENT
    }
}

/// The size for librdkafka's queue, which takes `overhead` times as much memory, so that it stays within `bytes`.
fn queue_bytes(bytes: usize, overhead: usize) -> usize {
    (bytes / overhead).max(MIN_QUEUE)
}

/// Memory that several caches share, such as the object caches of all tasks. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MemoryPool(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    limit: usize,
    /// Bytes that the caches hold.
    cached: AtomicUsize,
    /// Number of caches that are in use. They share the pool evenly.
    busy: AtomicUsize,
    /// Number of caches that have left their share to the borrower of this pool.
    yielding: AtomicUsize,
    /// A pool whose free memory this one may use too.
    lender: OnceLock<MemoryPool>,
    /// Bytes of all [loans](Loan) to this pool.
    loans: AtomicUsize,
}

impl MemoryPool {
    /// Creates a pool of `limit` bytes.
    #[must_use]
    pub fn of(limit: usize) -> Self {
        Self(Arc::new(Counts {
            limit,
            cached: AtomicUsize::new(0),
            busy: AtomicUsize::new(0),
            yielding: AtomicUsize::new(0),
            lender: OnceLock::new(),
            loans: AtomicUsize::new(0),
        }))
    }

    /// Lets this pool also use what `lender` leaves free. When the lender needs it again, the limits of this pool's caches
    /// shrink. Only the first call has an effect.
    pub(crate) fn borrow_from(&self, lender: &Self) {
        self.0.lender.get_or_init(|| lender.clone());
    }

    /// The size of the pool at the moment, in bytes.
    fn limit(&self) -> usize {
        let loans = self.0.loans.load(Ordering::Relaxed);
        self.0.limit + loans + self.0.lender.get().map_or(0, Self::free)
    }

    fn free(&self) -> usize {
        let cached = self.0.cached.load(Ordering::Relaxed);
        self.limit().saturating_sub(cached)
    }

    pub(super) fn busy_caches(&self) -> usize {
        self.0.busy.load(Ordering::Relaxed)
    }

    /// Adds a cache to the pool. It counts as busy until [`Reservation::set_busy`] is called.
    #[must_use]
    pub fn open(&self) -> Reservation {
        self.0.busy.fetch_add(1, Ordering::Relaxed);
        Reservation {
            pool: self.clone(),
            bytes: 0,
            busy: true,
            yielding: false,
        }
    }

    /// Memory that the caches leave free, for rows of stores that are being restored. At least an eighth of the pool,
    /// so that a restore progresses beside busy tasks.
    #[must_use]
    pub fn available(&self) -> usize {
        let lent = self.0.lender.get().map_or(0, |lender| lender.0.limit);
        self.free().max((self.0.limit + lent) / 8)
    }
}

/// Enlarges a [`MemoryPool`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Loan {
    pool: MemoryPool,
    bytes: usize,
}

impl Loan {
    /// A loan of 0 bytes.
    pub(crate) fn to(pool: &MemoryPool) -> Self {
        let pool = pool.clone();
        Self { pool, bytes: 0 }
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        set_part(&self.pool.0.loans, &mut self.bytes, bytes);
    }

    /// Do the pool's caches hold more than it has?
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.pool.0.cached.load(Ordering::Relaxed) > self.pool.limit()
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Sets one `part` of a `sum` to `bytes`.
fn set_part(sum: &AtomicUsize, part: &mut usize, bytes: usize) {
    if bytes >= *part {
        sum.fetch_add(bytes - *part, Ordering::Relaxed);
    } else {
        sum.fetch_sub(*part - bytes, Ordering::Relaxed);
    }
    *part = bytes;
}

/// Sets whether one cache is included in a `count`.
fn set_member(count: &AtomicUsize, is_member: &mut bool, wanted: bool) {
    match (*is_member, wanted) {
        (false, true) => count.fetch_add(1, Ordering::Relaxed),
        (true, false) => count.fetch_sub(1, Ordering::Relaxed),
        _ => return,
    };
    *is_member = wanted;
}

/// The part of a [`MemoryPool`] that one cache uses. Dropping it returns the memory to the pool.
#[derive(Debug)]
pub struct Reservation {
    pool: MemoryPool,
    bytes: usize,
    busy: bool,
    yielding: bool,
}

impl Reservation {
    /// Sets how many bytes the cache holds.
    pub fn set(&mut self, bytes: usize) {
        set_part(&self.pool.0.cached, &mut self.bytes, bytes);
    }

    /// Sets whether the cache is in use. An idle cache makes room for busy ones.
    pub fn set_busy(&mut self, busy: bool) {
        set_member(&self.pool.0.busy, &mut self.busy, busy);
    }

    /// Sets whether the cache has left its share to the borrower of the pool. Other caches must not take that memory.
    pub(crate) fn set_yielding(&mut self, yielding: bool) {
        set_member(&self.pool.0.yielding, &mut self.yielding, yielding);
    }

    /// Maximum size of this cache, in bytes. While the pool has free memory, a cache may keep its size or grow to its
    /// fair share. When the pool is full, a busy cache gets its fair share, and an idle cache shrinks until a quarter
    /// of the pool is free. While a cache yields, no other one gets more than its fair share.
    #[must_use]
    pub fn limit(&self) -> usize {
        let limit = self.pool.limit();
        let cached = self.pool.0.cached.load(Ordering::Relaxed);
        let is_borrowed = self.pool.0.yielding.load(Ordering::Relaxed) > 0;
        match (cached.checked_sub(limit), self.busy) {
            (None, _) if is_borrowed => self.fair_share(),
            (None, _) => self.fair_share().max(self.bytes),
            (Some(_), true) => self.fair_share(),
            (Some(lack), false) => self.bytes.saturating_sub(lack + limit / 4),
        }
    }

    /// Whether the caches use more than half of the pool.
    #[must_use]
    pub fn is_short(&self) -> bool {
        let cached = self.pool.0.cached.load(Ordering::Relaxed);
        cached > self.pool.limit() / 2
    }

    /// Number of bytes that the cache may add before it checks its [`limit`](Self::limit) again.
    #[must_use]
    pub fn available(&self) -> usize {
        self.even_part(self.pool.free())
    }

    /// The size of the pool in bytes, divided by the number of busy caches.
    #[must_use]
    pub fn fair_share(&self) -> usize {
        self.even_part(self.pool.limit())
    }

    fn even_part(&self, bytes: usize) -> usize {
        bytes / self.pool.busy_caches().max(1)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
        self.set_busy(false);
        self.set_yielding(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_within_the_budget() {
        for mib in [MIN_MIB, 200, 256, 1024, 65_536] {
            for workers in [1_u32, 2, 8] {
                let shares = MemoryShares::of(mib, workers);
                let total = shares.total(workers as usize);
                // With a small budget, the minimum size of the queues can exceed the budget.
                let queues = MIN_QUEUE * (MESSAGE_OVERHEAD + ROW_OVERHEAD);
                let floor = queues / 100 * TAKES_PERCENT;
                assert!(
                    total <= (mib << 20) + floor,
                    "{mib} MiB, {workers}: {shares:?}"
                );
                assert!(
                    total >= (mib << 20) / 10 * 9,
                    "{mib} MiB, {workers}: {shares:?}"
                );
            }
        }
        assert_eq!(MemoryShares::of(0, 0), MemoryShares::of(MIN_MIB, 1));
    }

    #[test]
    fn what_a_cache_has_left_to_the_rows_is_not_for_other_caches() {
        let pool = MemoryPool::of(800);
        let mut a = pool.open();
        let mut b = pool.open();
        a.set(600);
        assert_eq!(a.limit(), 600);
        b.set_yielding(true);
        assert_eq!(a.limit(), 400);
        b.set_yielding(false);
        assert_eq!(a.limit(), 600);
        b.set_yielding(true);
        drop(b);
        let _c = pool.open();
        assert_eq!(a.limit(), 600);
    }

    #[test]
    fn caches_share_a_pool() {
        let pool = MemoryPool::of(800);
        let mut a = pool.open();
        let mut b = pool.open();
        assert_eq!((a.limit(), b.limit(), pool.available()), (400, 400, 800));
        // A cache may keep memory that the other one does not need.
        a.set(600);
        assert_eq!((a.limit(), b.limit(), pool.available()), (600, 400, 200));
        // The pool is full now, so each cache may use half of it.
        b.set(300);
        assert_eq!((a.limit(), b.limit(), pool.available()), (400, 400, 100));
        drop(a);
        assert_eq!((b.limit(), pool.available()), (800, 500));
    }

    #[test]
    fn rows_use_what_the_cache_leaves_and_give_it_back() {
        let objects = MemoryPool::of(1_200);
        let pool = MemoryPool::of(400);
        pool.borrow_from(&objects);
        let mut cache = objects.open();
        let mut rows = pool.open();
        rows.set(900);
        for (cached, expected) in [(0, (1_600, 700)), (600, (1_000, 200)), (1_300, (400, 200))] {
            cache.set(cached);
            assert_eq!((rows.limit(), pool.available()), expected, "{cached}");
            assert_eq!(cache.limit(), 1_200);
        }
    }

    #[test]
    fn an_idle_cache_makes_room() {
        let pool = MemoryPool::of(800);
        let mut a = pool.open();
        let mut b = pool.open();
        a.set(700);
        a.set_busy(false);
        // The idle cache keeps its memory until another cache needs it.
        assert_eq!((a.limit(), b.limit(), b.available()), (800, 800, 100));
        b.set(150);
        assert_eq!((a.limit(), b.limit(), b.available()), (450, 800, 0));
        a.set(450);
        assert_eq!((a.limit(), b.limit(), b.available()), (800, 800, 200));
        // When both caches are busy again, each may use half of the pool.
        a.set_busy(true);
        b.set(400);
        assert_eq!((a.limit(), b.limit(), b.available()), (400, 400, 0));
    }
}
