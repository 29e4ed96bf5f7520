//! Processes the records of a Kafka topic exactly once, with state, as Kafka Streams does.
//!
//! Each partition is a *task* with a store. One transaction commits a task's changed rows, its outputs and its position in the
//! topic, so another instance can continue from any commit.
//!
//! This crate does not know what the records mean, and serves no HTTP. It runs any [`Processor`](service::Processor). Authors of
//! services need only [`service`], which they find as `engine::service`. The rest can change with any release.
//!
//! Start reading at `Worker::run_once` in `worker/mod.rs`, which is the loop, and continue with `Committer::transaction` in
//! `worker/commit/mod.rs`. Each folder imports only from those above it in this table:
//!
//! | folder | job |
//! |---|---|
//! | [`kafka`] | calls librdkafka directly, and has all unsafe code |
//! | [`store`] | keeps the committed rows of one partition, in memory and in RocksDB |
//! | [`task`] | processes the records and timers of one partition by the log's clock, without calling Kafka |
//! | [`service`] | the interface for a processor that the state service hosts |
//! | [`worker`] | runs tasks on a thread, commits what they produce, and compares the output topic with the stores |
//! | [`restore`] | brings stores to the end of their changelog, and keeps standbys there |
//! | [`membership`] | decides which instance owns which partition; pure except for `link` |
//! | [`instance`] | carries out those decisions, supervises the threads, and serves queries |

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
