//! Which reports count? Stores each report in its object, and removes it from the tally when its
//! [validity](crate::votes::validity) ends. Start at `reports.rs`.

mod checks;
pub(crate) mod clocks;
mod combined_events;
mod copies;
mod expiry;
mod forgetting;
mod leading_check;
mod past;
mod pruning;
mod repeats;
pub(crate) mod reports;
mod room;
mod statuses;
pub(crate) mod tally;
