//! The flags of [`majority`](super::majority), as far as the rules of a scenario contain them.

use std::collections::BTreeMap;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use common::schema::{Verdict as _, VoteValue};
use itertools::Itertools as _;

use super::{Scenario, VoteOf, majority::EdgeRules};

/// Lets the service validate and apply these flags itself, wherever a scenario keeps them. It defines no flag, and only reads the
/// values. So flatten it before the scenario's rules, which take their values out of the matches.
#[derive(Debug, Clone, Default)]
pub struct SharedFlags {
    /// Flags that the scenario does not define have their defaults.
    rules: EdgeRules,
    has_freshness: bool,
}

impl SharedFlags {
    /// One sentence for each mistake in `rules`, which were parsed together with these flags.
    #[must_use]
    pub fn mistakes<S: Scenario>(&self, rules: &S::Rules) -> Vec<String> {
        let own = S::check(rules);
        let first_vote = VoteOf::<S>::from_index(0).map(VoteValue::label);
        let first_verdict = S::Verdict::all().first().map(|verdict| verdict.name());
        let shared = if first_vote.as_deref() == first_verdict {
            self.rules.check::<S::Verdict>()
        } else {
            self.rules.vote.rules.check()
        };
        own.into_iter().chain(shared).unique().collect()
    }

    /// The weight of each agent that `--weight` names.
    #[must_use]
    pub fn weights(&self) -> BTreeMap<String, u32> {
        let rules = &self.rules.vote;
        let agents = rules.weight.iter().map(|(agent_id, _)| agent_id);
        agents.map(|id| (id.clone(), rules.weight_of(id))).collect()
    }

    /// Has the user set `--freshness`, or has the scenario given it a default of its own?
    #[must_use]
    pub fn has_freshness(&self) -> bool {
        self.has_freshness
    }

    /// The value of `--quorum`, if the scenario has that flag, and it has a value.
    #[must_use]
    pub fn quorum(&self) -> Option<u32> {
        self.rules.has_quorum.then_some(self.rules.vote.quorum)
    }
}

impl FromArgMatches for SharedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let rules = EdgeRules::from_arg_matches(matches)?;
        let has_freshness = matches.try_contains_id("freshness").unwrap_or(false);
        Ok(Self {
            rules,
            has_freshness,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for SharedFlags {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
