//! What the HTTP servers of all programs share: connections, access control, and errors.

pub mod access;
pub mod alerting;
#[doc(hidden)]
pub mod notices;
mod problem;
pub mod proxies;
pub mod server;

pub use problem::{Problem, panicked};
