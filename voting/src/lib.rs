//! Turns the reports of agents into one verdict for each object, and follows its incidents.
//!
//! This crate is one processor for [`streams`]. It does not know brokers, commits, or who owns a partition. Its decisions take
//! the time as an argument, so the state is a function of the log and the rules.
//!
//! Authors of scenarios need only [`scenario`], which they find as `engine::scenario`.
//! The rest can change with any release. Tests that need a test driver are in `engine/src/tests/voting`.
//!
//! Start reading at `ScenarioProcessor::vote` in `counting/reports.rs`, which stores a report, and continue with
//! `ObjectUpdate::finish` in `processor/finish.rs`, which decides and publishes. Each folder imports only from those above it in this
//! table:
//!
//! | folder | job |
//! |---|---|
//! | [`votes`] | the latest report, the pace and the checks of each agent; `validity.rs` says for how long they count |
//! | `rules` | ready-made decisions: majority, k of n, histogram |
//! | [`scenario`] | the trait that a scenario implements, and the case that its rule sees |
//! | [`silences`] | the silences for patterns, and what they mean for one object |
//! | [`agents`] | what is known about agents apart from their votes: activity, mutes and signatures |
//! | [`object`] | the data of one object, and its stored row |
//! | `update` | what each step of a change works with: the settings, the time and the outputs |
//! | `counting` | **which reports count?** |
//! | `verdict` | **which verdict follows?** |
//! | `incidents` | **what does the incident record?** |
//! | `operators` | **what did operators do?** |
//! | [`processor`] | runs these steps for each report, command and timer, and publishes the states |
//! | [`snapshot`] | converts rows to the lines of an export file, and back |
//! | [`audit`] | replays past records, for `backtest` and `verify` |

pub mod agents;
pub mod audit;
mod counting;
mod incidents;
pub mod object;
mod operators;
pub mod processor;
mod rules;
pub mod scenario;
pub mod silences;
pub mod snapshot;
mod update;
mod verdict;
pub mod votes;
