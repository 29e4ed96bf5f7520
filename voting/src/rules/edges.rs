//! A vote among agents that may share the traffic of an object.

use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use common::schema::Verdict;

use super::majority::{Count, KOfN, Rules};
use crate::votes::Decision;

const COUNT_TOGETHER: &str = "count_together";
const QUORUM: &str = "quorum";

/// The flags of [`KOfN`], and `--count-together`.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct EdgeRules {
    /// Quorum, freshness, weights and votes.
    pub vote: KOfN,
    /// Events count together, one vote of any kind raises the alarm, and the quorum is 0.
    pub count_together: bool,
    /// Has the user set `--quorum`, even to its usual value?
    pub(crate) has_quorum: bool,
}

impl Args for EdgeRules {
    fn augment_args(command: Command) -> Command {
        let count_together = Arg::new(COUNT_TOGETHER)
            .long("count-together")
            .env("COUNT_TOGETHER")
            .action(ArgAction::SetTrue)
            .help("Let one vote of any agent raise the alarm, with a quorum of 0. Logs do not need this");
        KOfN::augment_args(command)
            .mut_args(without_default_quorum)
            .arg(count_together)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// With a default, neither a settings file nor the archived flags would show whether the user has set the quorum.
fn without_default_quorum(arg: Arg) -> Arg {
    if arg.get_id() != QUORUM {
        return arg;
    }
    let help = format!(
        "{}. Default: {}. The events of all logs count together and need no quorum, unless you set this flag, --votes-for or --weight",
        arg.get_help().map(ToString::to_string).unwrap_or_default(),
        Rules::default().quorum
    );
    arg.default_value(None).help(help)
}

/// A flag that is not defined has its default, so this also reads the flags of [`KOfN`] and [`Rules`].
impl FromArgMatches for EdgeRules {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let usual = Rules::default();
        let freshness = values::<Duration>(matches, "freshness").pop();
        let quorum = values(matches, QUORUM).pop();
        let rules = Rules {
            freshness: freshness.unwrap_or(usual.freshness),
            quorum: quorum.unwrap_or(usual.quorum),
            weight: values(matches, "weight"),
        };
        Ok(Self {
            vote: KOfN {
                rules,
                votes_for: values(matches, "votes_for"),
            },
            count_together: values(matches, COUNT_TOGETHER).contains(&true),
            has_quorum: quorum.is_some(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The values of a flag. The result is empty unless there is a flag with this id and the type `T`.
fn values<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Vec<T> {
    let values = matches.try_get_many::<T>(id).ok().flatten();
    values.into_iter().flatten().cloned().collect()
}

impl From<Rules> for EdgeRules {
    fn from(rules: Rules) -> Self {
        Self {
            vote: rules.into(),
            ..Self::default()
        }
    }
}

/// Drops `--count-together`. To obey that flag, keep the [`EdgeRules`] and call their methods.
impl From<EdgeRules> for KOfN {
    fn from(rules: EdgeRules) -> Self {
        rules.vote
    }
}

impl EdgeRules {
    /// Validates the rules for a scenario with the verdicts `V`. Returns one sentence for each mistake.
    #[must_use]
    pub fn check<V: Verdict>(&self) -> Vec<String> {
        let mut mistakes = self.vote.check::<V>();
        let needs_several_votes = self.vote.votes_for.iter().any(|(_, votes)| *votes > 1);
        if self.count_together && needs_several_votes {
            let mistake =
                "count-together: remove --votes-for, because all attackers may reach the same edge";
            mistakes.push(mistake.to_owned());
        }
        mistakes
    }

    /// Do the events of all agents count together, and raise the alarm without a quorum? They do unless the user has set a flag that says
    /// how votes count.
    #[must_use]
    pub fn events_need_no_vote(&self) -> bool {
        let is_vote_asked = self.has_quorum
            || self.vote.quorum != Rules::default().quorum
            || !self.vote.votes_for.is_empty()
            || !self.vote.weight.is_empty();
        !is_vote_asked && !self.count_together
    }

    /// See [`Scenario::meaning`](crate::scenario::Scenario::meaning).
    #[must_use]
    pub fn meaning(&self) -> String {
        let counting = if self.count_together {
            " together"
        } else if self.events_need_no_vote() {
            " events together"
        } else {
            ""
        };
        self.vote.meaning() + counting
    }

    /// Decides like [`KOfN::decide`]. With `--count-together`, the most serious vote decides instead, and an object without votes
    /// is normal.
    #[must_use]
    #[inline]
    pub fn decide<V: Verdict>(&self, count: &Count<V>) -> Decision<V> {
        if self.count_together {
            most_serious(count)
        } else {
            self.vote.decide(count)
        }
    }

    /// See [`KOfN::why`]. With `--count-together`, the number of votes explains nothing, so there is no text.
    #[must_use]
    #[inline]
    pub fn why<V: Verdict>(&self, count: &Count<V>, verdict: Option<V>) -> Option<String> {
        if self.count_together {
            return None;
        }
        self.vote.why(count, verdict)
    }
}

fn most_serious<V: Verdict>(count: &Count<V>) -> Decision<V> {
    V::all()
        .iter()
        .filter(|verdict| count.weight_of(**verdict) > 0)
        .max_by_key(|verdict| verdict.severity())
        .map_or_else(Decision::normal, |verdict| Decision::Verdict(*verdict))
}
