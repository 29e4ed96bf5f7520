//! What all programs of this project share. This crate knows nothing about how a service processes a record.
//!
//! Each folder imports only from those above it in this table:
//!
//! | | |
//! |---|---|
//! | [`process`] | Settings, logs, metrics and shutdown. |
//! | [`avro`] | Encoding and decoding, and the schema registry. |
//! | [`schema`] | The records of the public topics, and the rules of an incident. |
//! | [`kafka`] | Clients, topics, and [`TopicReader`](kafka::reader::TopicReader). |
//! | [`http`] | The HTTP server, and access control. |

pub mod avro;
pub mod http;
pub mod kafka;
pub mod process;
pub mod schema;

pub use process::time::now_ms;

/// The release of shared-state. Programs, metrics, the API and the packages all take their version from here.
///
/// The crates keep the version 0.1.0, because their Rust API stays compatible, and cargo would treat 0.2 as incompatible.
pub const RELEASE: &str = "0.10.0";
