//! The memory of the HTTP server: a quarter of `--memory-mb`, divided into pools. A request reserves memory before it
//! uses it. The pools are separate so that slow clients, which can fill one, do not stop the users of the others.

use std::sync::Arc;

use axum::body::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory of a connection in bytes: its task, its buffers, and the head of a request.
const CONNECTION_BYTES: usize = 24 << 10;
/// Requests and answers up to this size count as part of their connection, so they never wait.
pub(crate) const FREE_BYTES: usize = 8 << 10;
/// Requests that need up to this much memory have their own queue, so that a report does not wait behind large requests.
pub(crate) const SMALL_BYTES: usize = 1 << 20;
/// Estimated memory in bytes for reading a page of a list and encoding it as JSON.
pub(crate) const PAGE_BYTES: usize = 6 << 20;

/// The memory that all clients of an instance share.
#[derive(Debug)]
pub(crate) struct HttpBudget {
    bytes: usize,
    /// Bodies that are arriving, and answers that their clients have not read yet.
    pub(crate) transfers: BytePool,
    /// Pages of snapshots that watchers have not read yet.
    pub(crate) snapshots: BytePool,
    /// The versions that watchers remember from their snapshots.
    pub(crate) versions: BytePool,
    small_requests: BytePool,
    large_requests: BytePool,
}

impl HttpBudget {
    /// The part of `--memory-mb` that is for HTTP, in MiB. The engine gets the rest.
    pub(crate) fn share_mb(memory_mb: usize) -> usize {
        memory_mb / 4
    }

    pub(crate) fn of(memory_mb: usize) -> Self {
        let bytes = Self::share_mb(memory_mb) << 20;
        // The pools get one half, and connections the other.
        let pool = |parts: usize| BytePool::new(bytes / 32 * parts);
        Self {
            bytes,
            transfers: pool(4),
            snapshots: pool(2),
            versions: pool(1),
            small_requests: pool(2),
            large_requests: pool(7),
        }
    }

    /// Maximum number of open connections. TLS doubles the memory of a connection.
    pub(crate) fn connections(&self, has_tls: bool) -> usize {
        self.bytes / 2 / (CONNECTION_BYTES << u8::from(has_tls))
    }

    /// The memory that the pools and this many connections use now, in bytes.
    pub(crate) fn used_bytes(&self, connections: usize, has_tls: bool) -> usize {
        let pools = [
            &self.transfers,
            &self.snapshots,
            &self.versions,
            &self.small_requests,
            &self.large_requests,
        ];
        let in_pools: usize = pools.into_iter().map(BytePool::used_bytes).sum();
        in_pools + connections * (CONNECTION_BYTES << u8::from(has_tls))
    }

    /// The pool for a request that needs this much memory while its handler runs.
    pub(crate) fn requests(&self, bytes: usize) -> &BytePool {
        if bytes <= SMALL_BYTES {
            &self.small_requests
        } else {
            &self.large_requests
        }
    }

    /// The most memory that one request may need. It exceeds its pool by a tenth of `--memory-mb`, because a monitor
    /// cannot split the alerts of a storm.
    pub(crate) fn max_request_bytes(&self) -> usize {
        self.bytes / 8 * 5
    }

    /// The smallest `--memory-mb` with which a request may need this many `bytes`.
    pub(crate) fn memory_mb_for_request(bytes: usize) -> usize {
        let share_bytes = bytes.div_ceil(5) * 8;
        share_bytes.div_ceil(1 << 20) * 4
    }
}

/// A fixed amount of memory. A reservation that is larger than the pool takes all of it, and so runs alone.
#[derive(Debug, Clone)]
pub(crate) struct BytePool {
    /// One permit for each KiB.
    free: Arc<Semaphore>,
    size_kib: u32,
}

impl BytePool {
    fn new(bytes: usize) -> Self {
        let size_kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        let free = Arc::new(Semaphore::new(size_kib as usize));
        Self { free, size_kib }
    }

    fn used_bytes(&self) -> usize {
        (self.size_kib as usize - self.free.available_permits()) << 10
    }

    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(1 << 10)).map_or(self.size_kib, |kib| kib.min(self.size_kib))
    }

    /// Waits until this much memory is free. Callers get their memory in the order of their calls.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reserved {
        let permit = Arc::clone(&self.free).acquire_many_owned(self.permits(bytes));
        Reserved {
            pool: self.clone(),
            // The semaphore is never closed.
            permit: permit.await.ok(),
        }
    }

    /// A reservation of no memory, which can grow.
    pub(crate) fn empty(&self) -> Reserved {
        let pool = self.clone();
        Reserved { pool, permit: None }
    }
}

/// Memory of a [`BytePool`]. Dropping this returns it.
#[derive(Debug)]
pub(crate) struct Reserved {
    pool: BytePool,
    permit: Option<OwnedSemaphorePermit>,
}

impl Reserved {
    /// Changes the size without waiting. Returns `false`, and changes nothing, if the pool has too little free memory.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let wanted = self.pool.permits(bytes);
        let reserved = self
            .permit
            .as_ref()
            .map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = wanted.saturating_sub(u32::try_from(reserved).unwrap_or(u32::MAX));
        let Ok(more) = Arc::clone(&self.pool.free).try_acquire_many_owned(missing) else {
            return false;
        };
        match &mut self.permit {
            Some(permit) if missing == 0 => drop(permit.split(reserved - wanted as usize)),
            Some(permit) => permit.merge(more),
            None => self.permit = Some(more),
        }
        true
    }

    /// Keeps the memory for `data` until the server has written it, and returns the rest of the reservation to the pool.
    pub(crate) fn attach_to(mut self, data: Bytes) -> Bytes {
        self.resize(data.len());
        Arc::new(self).share(data)
    }

    /// Keeps the memory until the server has written `data` to all clients that share it.
    pub(crate) fn share(self: Arc<Self>, data: Bytes) -> Bytes {
        struct ChargedBytes(
            Bytes,
            #[expect(dead_code, reason = "only dropped")] Arc<Reserved>,
        );
        impl AsRef<[u8]> for ChargedBytes {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        Bytes::from_owner(ChargedBytes(data, self))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_pools_and_the_connections_fill_the_share() {
        let budget = HttpBudget::of(576);
        let pools = [
            &budget.transfers,
            &budget.snapshots,
            &budget.versions,
            &budget.small_requests,
            &budget.large_requests,
        ];
        let pools: usize = pools.iter().map(|pool| pool.size_kib as usize).sum();
        let connections = budget.connections(false) * CONNECTION_BYTES;
        assert_eq!((pools << 10) + connections, 144 << 20);
        assert_eq!(
            (budget.connections(false), budget.connections(true)),
            (3_072, 1_536)
        );
    }

    #[test]
    fn the_advice_for_a_request_is_the_smallest_setting_that_allows_it() {
        for bytes in [(25 << 20) + 1, 90 << 20, (90 << 20) + 1, 987_654_321] {
            let memory_mb = HttpBudget::memory_mb_for_request(bytes);
            assert!(HttpBudget::of(memory_mb).max_request_bytes() >= bytes);
            assert!(HttpBudget::of(memory_mb - 1).max_request_bytes() < bytes);
        }
    }

    #[tokio::test]
    async fn requests_and_connections_count_as_used() {
        let budget = HttpBudget::of(576);
        let request = budget.requests(4 << 20).reserve(4 << 20).await;
        assert_eq!(budget.used_bytes(1_024, true), 52 << 20);
        drop(request);
        assert_eq!(budget.used_bytes(1_024, false), 24 << 20);
    }

    #[tokio::test]
    async fn memory_is_reserved_until_its_data_is_dropped() {
        let pool = BytePool::new(10 << 10);
        let (mut first, mut second) = (pool.empty(), pool.empty());
        assert!(first.resize(4 << 10) && first.resize(8 << 10));
        assert!(!second.resize(3 << 10) && second.resize(2 << 10));
        let data = first.attach_to(vec![0; 1 << 10].into());
        assert!(second.resize(9 << 10) && !second.resize(10 << 10));
        drop(second);
        // More than the pool has must wait until the pool is empty.
        assert!(pool.reserve(usize::MAX).now_or_never().is_none());
        drop(data);
        assert!(pool.reserve(usize::MAX).now_or_never().is_some());
    }
}
