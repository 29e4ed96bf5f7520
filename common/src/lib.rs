//! What all programs of this project share. This crate knows nothing about how a service processes a record.
//!
//! Its public API is [`schema`], the records of the public topics. The other modules can change with any release.

pub mod schema;

// Only for the programs of this workspace. Each imports only from those before it in ARCHITECTURE.md.
#[doc(hidden)]
pub mod avro;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod kafka;
#[doc(hidden)]
pub mod process;

pub use process::time::now_ms;

/// The release of shared-state. Programs, metrics, the API and the packages all take their version from here.
///
/// The crates keep the version 0.1.0, because the projects of users require it.
pub const RELEASE: &str = "0.11.0";
