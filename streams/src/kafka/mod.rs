//! Extends rdkafka: reads and writes in batches, looks up offsets, and handles transactions. All unsafe code of this
//! crate is here.

pub mod events;
pub mod fetch;
pub mod headers;
pub mod offsets;
pub mod produce;
pub mod transactional;

/// Number of records that are prefetched together, so that their cache misses overlap.
pub const LOOK_AHEAD: usize = 32;
