//! Breaks the real servers of the crate `test-servers` on purpose. Only tests need this.
//!
//! - [`KafkaProxy`]: a proxy between clients and brokers that closes, delays and freezes connections, and drops
//!   answers.
//! - [`Disk`]: makes the disk slow or full, for one program and one folder.
//! - [`WallClock`]: shifts the clock of one program.
//! - [`leave_open`]: leaves a transaction open that the broker cannot end.
//! - [`ask`]: sends requests that client libraries do not offer.

mod ask;
mod clock;
mod disk;
mod leave_open;
mod preload;
pub mod proxy;

pub use ask::ask;
pub use clock::WallClock;
pub use disk::Disk;
pub use leave_open::leave_open;
pub use proxy::KafkaProxy;

#[cfg(test)]
mod tests;
