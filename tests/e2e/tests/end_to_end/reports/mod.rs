//! Each report counts as the rules say, or becomes a dead letter, whoever writes it and whenever it arrives.

mod bad_input;
mod checks;
mod clocks;
mod dead_letters;
mod headers;
mod mutes;
mod panics;
mod python;
mod sample_recording;
mod scenarios;
mod secrets;
mod signatures;
mod signed_commands;
mod simulated_agents;
mod source_topic;
mod time;
mod urls;
