//! Stateful stream processing on Kafka, exactly once: the ideas of Kafka Streams. It runs any
//! [`Processor`](task::processor::Processor), and knows nothing of votes.
//!
//! Authors of scenarios do not need this module. Each folder imports only from those above it in this table:
//!
//! | | |
//! |---|---|
//! | [`kafka`] | Direct calls of librdkafka, and all unsafe code. |
//! | [`store`] | The committed rows of one partition, in memory and in RocksDB. |
//! | [`task`] | Processes the records and timers of one partition, without I/O. |
//! | [`worker`] | Runs tasks on a thread, and commits what they produce. |
//! | [`restore`] | Brings stores to the end of their changelog, and keeps standbys there. |
//! | [`membership`] | Decides which instance owns which partition. |
//! | [`instance`] | Assembles and supervises the parts, and answers queries. |

pub mod instance;
pub mod kafka;
pub mod membership;
pub mod metrics;
pub mod restore;
pub mod service;
pub mod store;
pub mod task;
mod threads;
pub mod worker;
