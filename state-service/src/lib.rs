//! The state service: runs a scenario, and serves the REST API.
//!
//! To build your own state service, write a scenario and call `state_service::main::<MyScenario>()`. For a service that
//! does not vote, see [`processor`].
//!
//! This crate does not know how votes decide, how a commit works, or how a tool's format is read: the crates `voting`, `streams` and
//! `mappings` do. Start reading at `prepare` in `server/scenario.rs`, which connects the parts. `ARCHITECTURE.md`
//! lists the folders.

/// The allocator of Rust code, and on Linux also of librdkafka and RocksDB. The allocator of glibc is slow if one thread
/// allocates memory and another frees it, and this happens for each message.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod api;
mod budget;
mod cli;
mod cluster;
mod health;
mod intake;
#[doc(hidden)]
pub mod metrics;
mod objects;
pub mod processor;
mod server;
mod tools;

#[cfg(feature = "site-attack")]
#[doc(hidden)]
pub use cli::files::main_with_files;
pub use cli::main;
pub use common::process::shutdown::Shutdown;
pub use server::{config::Config, scenario::run};
