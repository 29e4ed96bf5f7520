//! Instances are killed, suspended and stopped, and lose disks or connections. No report is lost or counted twice.

mod busy_topics;
pub(crate) mod changelog;
pub(crate) mod cluster;
pub(crate) mod connections;
mod disk;
mod healing;
mod reads;
mod releases;
mod restorer;
pub(crate) mod rounds;
pub(crate) mod standbys;
pub(crate) mod stores;
mod takeovers;
mod timers;
pub(crate) mod watch;
