//! Turns foreign data into reports: the webhooks of monitors, the records of sensors, and the logs of servers and firewalls.
//!
//! A [`Mapping`] is a TOML file that says where each part of a vote is in an item. The bundled ones are in
//! `state-service/mappings`.
//!
//! This crate does not know where the data comes from or goes to: it reads no topic and serves no request. It does not know how votes
//! decide either, or whether the service will admit a report. It is only for the programs of this workspace, and can change with any
//! release.
//!
//! Start reading at [`Hooks::reports`], in `body.rs`, which runs these stages on a request or a record. `logged.rs` runs them on log
//! files for `backtest`.
//!
//! | folder | stage |
//! |---|---|
//! | [`split`] | cuts bytes into JSON values and lines |
//! | `unwrap` | removes what shippers, containers and clouds put around a line |
//! | `recognise` | drives the first two stages, and finds the mapping that understands each item |
//! | `read` | turns an item into a vote |
//! | `reduce` | leaves out the votes that would change nothing |

use serde_json::{Map, Value};

mod body;
pub mod fields;
mod hooks;
mod logged;
pub mod login;
mod mapping;
mod read;
mod recognise;
mod reduce;
mod skip_cache;
mod skips;
pub mod split;
pub mod times;
mod unwrap;

pub use body::{HookBody, MappedBody, Speakers};
pub use hooks::Hooks;
pub use logged::{LogLine, LoggedEvent, LoggedVote};
pub use mapping::{
    Mapping,
    tables::{TableFiles, TableStatus},
};
pub use read::{
    busy_clients::{BusyClients, SenderLoad},
    clients::parse_proxy,
    per_site::{MAX_OWN_LEVELS, PerSite},
    repeats::MessageDigest,
    request::{EventTiming, HookOptions, HookRequest, parse_sites},
    vote::{NoVote, Vote},
    warning::MonitorWarning,
};
pub use reduce::{
    CHUNK_ITEMS,
    events::reduce_by_time,
    requests::{CountedRequests, REQUEST_WINDOW_MS, RequestRule, RequestThreshold},
};

pub use skip_cache::{SkipCache, TopicSenders};
pub use skips::{AgentSkips, SkipCause, Skips};
pub use unwrap::firehose::has_packed_record;

/// The fields of a report, as JSON.
pub type ReportFields = Map<String, Value>;

#[cfg(test)]
mod tests;
