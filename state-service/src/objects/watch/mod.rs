//! The feed of transitions for `GET /v1/watch`. One [`feed`] reads the states topic for all clients of an instance, and
//! each client has a [`watcher`].

pub(crate) mod feed;
mod lookback;
pub(crate) mod position;
pub(crate) mod snapshot_reader;
mod transitions;
pub(crate) mod watcher;
