//! Ready-made votes with quorum, freshness and weights: a majority ([`Rules`]), and k of n ([`KOfN`]).
//!
//! ```
//! use engine::scenario::{Decision, Tally, majority};
//! engine::verdicts! { enum Site { Up = "UP" Normal, Down = "DOWN" Critical } }
//!
//! let mut tally = majority::Count::default();
//! for verdict in [Site::Up, Site::Up, Site::Up, Site::Down, Site::Down] {
//!     tally.add(verdict, 1);
//! }
//! let mut rules = majority::KOfN::default();
//! assert_eq!(rules.decide(&tally), Decision::Verdict(Site::Up));
//!
//! // The flag --votes-for DOWN=2.
//! rules.votes_for.push(("DOWN".to_owned(), 2));
//! assert_eq!(rules.decide(&tally), Decision::Verdict(Site::Down));
//! ```

use std::{marker::PhantomData, ops::Deref, time::Duration};

use clap::{ArgMatches, Args, Command, FromArgMatches};
use smallvec::SmallVec;

pub use super::{edges::EdgeRules, k_of_n::KOfN};
use common::schema::{Verdict, VoteValue as _};

use crate::votes::{AnyTally, Decision, Opinion, Tally, validity::DEFAULT_FRESHNESS_MS};

/// The rules of a majority vote, with the flags `--freshness`, `--quorum` and `--weight`.
#[derive(Debug, Clone)]
pub struct Rules {
    /// How long a report counts, unless it says so itself, or its agent renews it steadily.
    pub freshness: Duration,
    /// Minimum number of fresh votes for a verdict. With 0, an object without votes is normal, so silence ends an alarm.
    pub quorum: u32,
    /// The weight of each agent that does not have the weight 1.
    pub weight: Vec<(String, u32)>,
}

// The freshness has no default here. With one, neither a settings file nor the archived flags would show whether the user has set it.
#[derive(clap::Args)]
#[command(next_help_heading = "Vote")]
#[group(skip)]
struct Flags {
    /// The age at which a report stops counting, unless it has valid_until_ms. Default: 60s, but a steady agent's status then
    /// counts for three of its intervals, even if that is longer
    #[arg(long, env = "FRESHNESS", value_name = "DURATION", value_parser = common::process::time::parse_duration)]
    freshness: Option<Duration>,
    /// Minimum number of fresh votes for a verdict; with fewer, the state is UNDETERMINED. With 0, an object without votes
    /// is normal, so silence ends an alarm
    #[arg(long, env = "QUORUM", value_name = "VOTES", default_value_t = 2)]
    quorum: u32,
    /// Weight of an agent's vote, from its next report on (default 1); repeatable
    #[arg(long, env = "WEIGHT", value_name = "AGENT=N", value_delimiter = ',', value_parser = parse_weight)]
    weight: Vec<(String, u32)>,
}

impl Args for Rules {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

impl FromArgMatches for Rules {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = Flags::from_arg_matches(matches)?;
        Ok(Self {
            freshness: flags.freshness.unwrap_or(Self::default().freshness),
            quorum: flags.quorum,
            weight: flags.weight,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            freshness: Duration::from_millis(DEFAULT_FRESHNESS_MS.unsigned_abs()),
            quorum: 2,
            weight: Vec::new(),
        }
    }
}

impl Rules {
    /// Validates the rules. Returns one sentence for each mistake.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        if self.freshness < Duration::from_millis(1) {
            return vec!["freshness: must be at least 1ms, or no vote ever counts".into()];
        }
        Vec::new()
    }

    /// How long a report counts, in ms.
    #[must_use]
    pub fn freshness_ms(&self) -> i64 {
        i64::try_from(self.freshness.as_millis()).unwrap_or(i64::MAX)
    }

    /// The weight of the votes of `agent_id`.
    #[must_use]
    #[inline]
    pub fn weight_of(&self, agent_id: &str) -> u32 {
        let listed = self.weight.iter().find(|(agent, _)| agent == agent_id);
        listed.map_or(1, |(_, weight)| *weight)
    }

    /// The vote of an agent, with the weight of the agent.
    #[must_use]
    pub fn vote<'r, V>(
        &self,
        object_id: &'r str,
        agent_id: &'r str,
        value: V,
        observed_at_ms: i64,
    ) -> Opinion<'r, V> {
        let weight = self.weight_of(agent_id);
        Opinion::new(object_id, agent_id, value, observed_at_ms).with_weight(weight)
    }

    /// Returns the verdict with the largest total weight, if there is a quorum and no tie. With the quorum 0, no votes mean
    /// the first normal verdict.
    #[must_use]
    #[inline(always)]
    pub fn decide<V: Verdict>(&self, count: &Count<V>) -> Decision<V> {
        if count.votes < self.quorum {
            return Decision::NoQuorum;
        }
        if count.votes == 0 {
            return Decision::normal();
        }
        let mut leading = Decision::Tie;
        let mut most = 0;
        for (verdict, weight) in V::all().iter().zip(&count.weights) {
            if *weight > most {
                leading = Decision::Verdict(*verdict);
                most = *weight;
            } else if *weight == most {
                leading = Decision::Tie;
            }
        }
        leading
    }
}

/// The number of votes, and the total weight for each verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Count<V> {
    votes: u32,
    /// The total weight of the votes for each verdict, in the order of [`Verdict::ALL`].
    weights: SmallVec<u64, 4>,
    marker: PhantomData<V>,
}

impl<V: Verdict> Count<V> {
    /// The number of fresh votes.
    #[must_use]
    pub fn votes(&self) -> u32 {
        self.votes
    }

    /// The total weight of the fresh votes for `verdict`. Without `--weight`, that is their number.
    #[must_use]
    pub fn weight_of(&self, verdict: V) -> u64 {
        self.weights[usize::from(verdict.to_index())]
    }
}

impl<V: Verdict> Default for Count<V> {
    fn default() -> Self {
        Self {
            votes: 0,
            weights: std::iter::repeat_n(0, V::all().len()).collect(),
            marker: PhantomData,
        }
    }
}

impl<V: Verdict> Tally<V> for Count<V> {
    fn add(&mut self, verdict: V, weight: u32) {
        self.votes += 1;
        self.weights[usize::from(verdict.to_index())] += u64::from(weight);
    }

    fn subtract(&mut self, verdict: V, weight: u32) {
        self.votes -= 1;
        self.weights[usize::from(verdict.to_index())] -= u64::from(weight);
    }

    fn heap_bytes(&self) -> usize {
        if self.weights.spilled() {
            size_of_val(&self.weights[..])
        } else {
            0
        }
    }
}

/// A [`Count`] for a scenario whose agents vote for the values of `W`, which are not its verdicts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CountOf<W>(Count<W>);

impl<W> Deref for CountOf<W> {
    type Target = Count<W>;

    fn deref(&self) -> &Count<W> {
        &self.0
    }
}

impl<V, W: Verdict> AnyTally<V> for CountOf<W> {
    type Vote = W;

    fn empty() -> Self {
        Self(Count::default())
    }

    fn count(&mut self, vote: W, weight: u32) {
        self.0.add(vote, weight);
    }

    fn uncount(&mut self, vote: W, weight: u32) {
        self.0.subtract(vote, weight);
    }

    fn allocated_bytes(&self) -> usize {
        self.0.heap_bytes()
    }
}

/// Parses a value of `--weight`.
///
/// # Errors
/// Says how to write the value.
pub fn parse_weight(text: &str) -> Result<(String, u32), String> {
    let (agent, weight) = common::process::config::split_amount(text)
        .ok_or("write agent=weight, for example waf-1=3,waf-2=2")?;
    let weight = weight
        .parse()
        .map_err(|e| format!("weight {weight:?}: {e}"))?;
    Ok((agent.to_owned(), weight))
}
