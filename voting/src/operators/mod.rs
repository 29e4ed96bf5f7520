//! What did operators do? Applies their `commands`, and keeps in force what those have set.

pub(crate) mod commands;
mod dismissal;
mod exclusions;
mod mutes;
mod silences;
