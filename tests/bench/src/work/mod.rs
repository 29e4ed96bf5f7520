//! The kinds of work with which the two systems are measured.

pub mod backtest;
pub mod check;
mod command;
pub mod comparison;
pub mod distance;
pub mod drain;
pub mod events;
pub mod export;
pub mod fleet;
pub mod growth;
pub mod idle;
pub(crate) mod instructions;
pub mod latency;
pub mod list;
mod live;
pub mod logs;
pub mod notifier;
pub mod posts;
pub mod requests;
pub mod restore;
pub mod sensors;
pub mod silences;
pub mod sizes;
pub mod source;
pub mod takeover;
pub mod tune;
pub mod uneven;
pub(crate) mod waiting;

use anyhow::Result;
use serde::Serialize;

use crate::run::Run;

/// The kinds of work that `bench run` measures, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
pub enum Work {
    /// Agents report at a steady rate, and votes expire
    Fleet,
    /// Ids that come once, and votes that expire together
    Uneven,
    /// A backlog of reports is worked off
    Drain,
    /// A backlog in an existing topic with other keys is worked off
    Source,
    /// Nothing to do
    Idle,
    /// An instance starts with nothing, with an older store, with its own
    Restore,
    /// An owner is killed
    Takeover,
    /// Kafka is far away
    Distance,
    /// More agents, more objects, more partitions
    Growth,
    /// From a report written to its state read
    Latency,
    /// Mails go out
    Notifier,
    /// Monitors send reports by HTTP in small requests, beside an Alertmanager
    Posts,
    /// Requests to the API
    Requests,
    /// Firewalls fetch the list of bans
    List,
    /// Other rules are tried on past reports
    Backtest,
    /// Three security sensors write JSON, of which one record in 50 is a finding
    Sensors,
    /// The state is written to a file, and read from it; not part of a whole run
    Export,
    /// A firewall sends events about one site; not part of a whole run
    Events,
    /// Log files are backtested, beside jq and DuckDB; not part of a whole run
    Logs,
    /// Alarms come while silences and mutes reach all objects; not part of a whole run
    Silences,
    /// Fleets and backlogs of 100,000 to 4,000,000 objects; not part of a whole run
    Sizes,
    /// A large partition is compared with the states topic, in little memory; not part of a whole run
    Comparison,
}

impl Work {
    /// The kinds of work in a whole run, in the order in which they are measured.
    pub const ALL: [Self; 16] = [
        Self::Fleet,
        Self::Uneven,
        Self::Drain,
        Self::Source,
        Self::Idle,
        Self::Restore,
        Self::Takeover,
        Self::Distance,
        Self::Growth,
        Self::Latency,
        Self::Notifier,
        Self::Posts,
        Self::Requests,
        Self::List,
        Self::Backtest,
        Self::Sensors,
    ];

    /// Name of the kind of work in results.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Fleet => "fleet",
            Self::Uneven => "uneven",
            Self::Drain => "drain",
            Self::Idle => "idle",
            Self::Latency => "latency",
            Self::Restore => "restore",
            Self::Takeover => "takeover",
            Self::Distance => "distance",
            Self::Growth => "growth",
            Self::Notifier => "notifier",
            Self::Posts => "posts",
            Self::Requests => "requests",
            Self::List => "list",
            Self::Backtest => "backtest",
            Self::Sensors => "sensors",
            Self::Export => "export",
            Self::Events => "events",
            Self::Logs => "logs",
            Self::Silences => "silences",
            Self::Sizes => "sizes",
            Self::Comparison => "comparison",
            Self::Source => "source",
        }
    }

    /// Number of rounds without `--rounds`. Only the main comparisons are repeated, to keep a whole run under two hours.
    #[must_use]
    pub fn default_rounds(self) -> usize {
        match self {
            Self::Fleet | Self::Drain | Self::Takeover | Self::Latency => 2,
            _ => 1,
        }
    }

    /// Expected duration in seconds, for a full run on two slow cores.
    #[must_use]
    pub fn expected_s(self, rounds: usize, has_before: bool) -> f64 {
        let (once, round) = match self {
            Self::Fleet => (live::WARM_UP_SECONDS, fleet::SECONDS),
            Self::Uneven => (live::WARM_UP_SECONDS, uneven::SECONDS),
            Self::Drain => drain::SECONDS,
            Self::Idle => (0.0, idle::SECONDS),
            Self::Latency => latency::SECONDS,
            Self::Restore => restore::SECONDS,
            Self::Takeover => (0.0, takeover::ROUND_SECONDS),
            Self::Distance => (0.0, distance::SECONDS),
            Self::Growth => (0.0, growth::SECONDS),
            Self::Notifier => (0.0, notifier::SECONDS),
            Self::Posts => posts::SECONDS,
            Self::Requests => (0.0, requests::SECONDS),
            Self::List => (0.0, list::SECONDS),
            Self::Backtest => backtest::SECONDS,
            Self::Sensors => (0.0, sensors::SECONDS),
            Self::Export => export::SECONDS,
            Self::Events => (0.0, events::SECONDS),
            Self::Logs => (0.0, logs::SECONDS),
            Self::Silences => (0.0, silences::SECONDS),
            Self::Sizes => (0.0, sizes::SECONDS),
            Self::Comparison => comparison::SECONDS,
            Self::Source => source::SECONDS,
        };
        let before = match self {
            _ if !has_before => 0.0,
            Self::Fleet => fleet::OUR_SECONDS,
            Self::Drain | Self::Source => 40.0,
            Self::Notifier => notifier::BEFORE_SECONDS,
            Self::Takeover | Self::Events | Self::Logs => round / 3.0,
            Self::Uneven | Self::Idle | Self::Latency | Self::Growth | Self::Posts => round / 2.0,
            Self::Restore | Self::Distance | Self::Requests | Self::Export | Self::Silences => {
                round
            }
            Self::Sizes => sizes::OUR_SECONDS,
            Self::Comparison => once + round,
            Self::List | Self::Backtest | Self::Sensors => 0.0,
        };
        once + (round + before) * rounds as f64
    }

    /// Measures this kind of work.
    ///
    /// # Errors
    /// The preparation fails, or the results cannot be written.
    pub async fn run(self, run: &mut Run<'_>) -> Result<()> {
        match self {
            Self::Fleet => fleet::run(run).await,
            Self::Uneven => uneven::run(run).await,
            Self::Drain => drain::run(run).await,
            Self::Idle => idle::run(run).await,
            Self::Latency => latency::run(run).await,
            Self::Restore => restore::run(run).await,
            Self::Takeover => takeover::suite(run).await,
            Self::Distance => distance::run(run).await,
            Self::Growth => growth::run(run).await,
            Self::Notifier => notifier::run(run).await,
            Self::Posts => posts::run(run).await,
            Self::Requests => requests::run(run).await,
            Self::List => list::run(run).await,
            Self::Backtest => backtest::run(run).await,
            Self::Sensors => sensors::run(run).await,
            Self::Export => export::run(run).await,
            Self::Events => events::run(run).await,
            Self::Logs => logs::run(run).await,
            Self::Silences => silences::run(run).await,
            Self::Sizes => sizes::run(run).await,
            Self::Comparison => comparison::run(run).await,
            Self::Source => source::run(run).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_run_beside_an_earlier_release_is_expected_to_take_at_most_two_hours() {
        let each = Work::ALL.map(|work| work.expected_s(work.default_rounds(), true));
        assert!(each.iter().sum::<f64>() <= 7_200.0, "{each:?}");
    }
}
