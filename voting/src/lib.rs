//! The vote: one trusted state per object, decided by the latest report of each agent.
//!
//! Authors of scenarios need only [`scenario`]. The rest is for the program that hosts a scenario. Each folder imports
//! only from those above it in this table, and from the lower layers of the [runtime](streams):
//!
//! | | |
//! |---|---|
//! | `votes` | What a vote is, and how the votes and checks of one object are stored. |
//! | `rules` | Ready-made decisions: majority, k of n, histogram. |
//! | [`scenario`] | The traits that a scenario implements. |
//! | `silences` | The silences for patterns, and what they mean for one object. |
//! | [`agents`] | What is known about agents, apart from their votes: activity, mutes and signatures. |
//! | [`object`] | The state of one object, and its stored row. |
//! | [`processor`] | Applies reports, commands and timers to objects, and publishes their states. |
//! | `snapshot` | Converts rows to the lines of an export file, and back. |
//! | [`audit`] | Replays past records, and verifies published states. |

pub mod agents;
pub mod audit;
pub mod object;
pub mod processor;
mod rules;
pub mod scenario;
pub mod silences;
pub mod snapshot;
pub mod votes;
