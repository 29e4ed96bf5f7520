//! A majority vote in which an alarm can need a fixed number of votes instead.

use std::{collections::BTreeMap, ops::Deref};

use common::schema::{Severity, Verdict};

use super::majority::{Count, Rules};
use crate::votes::Decision;

/// The [`Rules`] of a majority vote, and the flag `--votes-for`.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Vote")]
#[group(skip)]
pub struct KOfN {
    /// Quorum, freshness and weights
    #[command(flatten)]
    pub rules: Rules,
    /// Raise this alarm at K fresh votes, regardless of what the other agents say; repeatable
    #[arg(long, env = "VOTES_FOR", value_name = "VERDICT=K", value_delimiter = ',', value_parser = Self::parse_votes)]
    pub votes_for: Vec<(String, u32)>,
}

impl From<Rules> for KOfN {
    fn from(rules: Rules) -> Self {
        let votes_for = Vec::new();
        Self { rules, votes_for }
    }
}

impl Deref for KOfN {
    type Target = Rules;

    fn deref(&self) -> &Rules {
        &self.rules
    }
}

impl KOfN {
    /// See [`Scenario::meaning`](crate::scenario::Scenario::meaning).
    #[must_use]
    pub fn meaning(&self) -> String {
        let Self {
            rules:
                Rules {
                    freshness,
                    quorum,
                    weight,
                },
            votes_for,
        } = self;
        let weights = weight
            .iter()
            .map(|(agent, _)| (agent, self.weight_of(agent)));
        let weights = BTreeMap::from_iter(weights.filter(|(_, weight)| *weight != 1));
        let needed = BTreeMap::from_iter(votes_for.iter().cloned());
        format!("{:?}", (freshness.as_millis(), quorum, weights, needed))
    }

    /// Parses a value of `--votes-for`.
    ///
    /// # Errors
    /// Says how to write the value.
    pub fn parse_votes(text: &str) -> Result<(String, u32), String> {
        let parsed = text.split_once('=').and_then(|(verdict, votes)| {
            let votes = votes.trim().parse().ok().filter(|votes| *votes > 0)?;
            Some((verdict.trim().to_owned(), votes))
        });
        parsed.ok_or_else(|| "write a verdict and at least 1 vote, for example DOWN=2".to_owned())
    }

    /// Validates the rules for a scenario with the verdicts `V`. Returns one sentence for each mistake.
    #[must_use]
    pub fn check<V: Verdict>(&self) -> Vec<String> {
        let alarms = V::all().iter();
        let alarms = alarms.filter(|v| v.severity() != Severity::Normal || v.is_routine());
        let alarms: Vec<&str> = alarms.map(|verdict| verdict.name()).collect();
        let mut mistakes = self.rules.check();
        for (name, _) in &self.votes_for {
            if !alarms.contains(&name.as_str()) {
                let alarms = alarms.join(", ");
                mistakes.push(format!(
                    "votes-for: {name} is not an alarm; choose from {alarms}"
                ));
            }
        }
        mistakes
    }

    /// Returns the most serious alarm that has the votes that it needs, unless the majority is for a more serious
    /// verdict that needs no fixed number. Without such an alarm, the majority decides among the verdicts that need none.
    #[must_use]
    #[inline]
    pub fn decide<V: Verdict>(&self, count: &Count<V>) -> Decision<V> {
        if self.votes_for.is_empty() {
            self.rules.decide(count)
        } else {
            self.decide_by_numbers(count)
        }
    }

    fn decide_by_numbers<V: Verdict>(&self, count: &Count<V>) -> Decision<V> {
        let mut reached: Option<V> = None;
        let mut leading = None;
        let mut most = 0;
        for &verdict in V::all() {
            let weight = count.weight_of(verdict);
            match self.needs(verdict) {
                Some(needs) if support(count, verdict) >= needs => {
                    let other = reached.filter(|other| other.severity() > verdict.severity());
                    reached = other.or(Some(verdict));
                }
                None if weight > most => {
                    leading = Some(Decision::Verdict(verdict));
                    most = weight;
                }
                None if weight == most && most > 0 => leading = Some(Decision::Tie),
                _ => {}
            }
        }
        match (reached, leading) {
            (Some(alarm), _) => match self.rules.decide(count) {
                Decision::Verdict(majority)
                    if majority.severity() > alarm.severity() && self.needs(majority).is_none() =>
                {
                    Decision::Verdict(majority)
                }
                _ => Decision::Verdict(alarm),
            },
            (None, Some(leading)) if count.votes() >= self.quorum => leading,
            (None, None) if self.quorum == 0 => Decision::normal(),
            _ => Decision::NoQuorum,
        }
    }

    /// Says how many votes an alarm has and needs: the alarm `verdict`, or else the first one that has a vote.
    #[must_use]
    #[inline]
    pub fn why<V: Verdict>(&self, count: &Count<V>, verdict: Option<V>) -> Option<String> {
        if self.votes_for.is_empty() {
            return None;
        }
        let mut verdicts = verdict.iter().chain(V::all()).copied();
        let alarm = verdicts.find(|v| self.needs(*v).is_some() && support(count, *v) > 0)?;
        let has = support(count, alarm);
        let needs = self.needs(alarm)?;
        if has >= needs && verdict.is_some_and(|verdict| verdict.severity() > alarm.severity()) {
            // The majority has decided, so the votes for the milder alarm explain nothing.
            return None;
        }
        let votes = if has == 1 { "vote" } else { "votes" };
        Some(format!(
            "{has} {votes} for {}, {needs} needed",
            alarm.name()
        ))
    }

    /// The number of votes that `verdict` needs; `None` if the majority decides about it. The last setting counts.
    fn needs<V: Verdict>(&self, verdict: V) -> Option<u64> {
        let listed = self
            .votes_for
            .iter()
            .rfind(|(name, _)| name == verdict.name());
        listed.map(|(_, votes)| u64::from(*votes))
    }
}

/// The weight of the votes for `alarm`, and for more serious verdicts.
fn support<V: Verdict>(count: &Count<V>, alarm: V) -> u64 {
    V::all()
        .iter()
        .filter(|other| **other == alarm || other.severity() > alarm.severity())
        .map(|other| count.weight_of(*other))
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::votes::Tally as _;

    engine::verdicts! {
        enum Site { Up = "UP" Normal, Slow = "SLOW" Warning, Down = "DOWN" Critical }
    }

    fn rules(quorum: u32, votes_for: &str) -> KOfN {
        let votes_for = votes_for.split_terminator(',').map(KOfN::parse_votes);
        KOfN {
            rules: Rules {
                quorum,
                ..Rules::default()
            },
            votes_for: votes_for.collect::<Result<_, _>>().unwrap(),
        }
    }

    /// The count of so many votes for UP, SLOW and DOWN.
    fn count(votes: [u32; 3]) -> Count<Site> {
        let mut count = Count::default();
        for (verdict, votes) in Site::ALL.iter().zip(votes) {
            (0..votes).for_each(|_| count.add(*verdict, 1));
        }
        count
    }

    #[test]
    fn an_alarm_needs_its_votes_whatever_the_others_say() {
        use Decision::{NoQuorum, Tie, Verdict as Is};
        let cases = [
            (2, "", [9, 0, 2], Is(Site::Up), None),
            (
                2,
                "DOWN=2",
                [9, 0, 2],
                Is(Site::Down),
                Some("2 votes for DOWN, 2 needed"),
            ),
            (
                5,
                "DOWN=2",
                [0, 0, 3],
                Is(Site::Down),
                Some("3 votes for DOWN, 2 needed"),
            ),
            (
                2,
                "DOWN=3",
                [1, 0, 2],
                Is(Site::Up),
                Some("2 votes for DOWN, 3 needed"),
            ),
            (
                1,
                "DOWN=2",
                [0, 0, 1],
                NoQuorum,
                Some("1 vote for DOWN, 2 needed"),
            ),
            (
                0,
                "DOWN=2",
                [0, 0, 1],
                Is(Site::Up),
                Some("1 vote for DOWN, 2 needed"),
            ),
            (0, "DOWN=2", [0, 0, 0], Is(Site::Up), None),
            (2, "DOWN=2", [1, 0, 0], NoQuorum, None),
            (2, "DOWN=2", [1, 2, 0], Is(Site::Slow), None),
            (2, "DOWN=2", [1, 1, 0], Tie, None),
            (2, "SLOW=2", [0, 0, 5], Is(Site::Down), None),
            (2, "SLOW=2", [1, 2, 3], Is(Site::Down), None),
            (
                2,
                "SLOW=2",
                [0, 4, 1],
                Is(Site::Slow),
                Some("5 votes for SLOW, 2 needed"),
            ),
            (
                3,
                "SLOW=2",
                [0, 0, 2],
                Is(Site::Slow),
                Some("2 votes for SLOW, 2 needed"),
            ),
            (
                2,
                "SLOW=2,DOWN=4",
                [0, 0, 3],
                Is(Site::Slow),
                Some("3 votes for SLOW, 2 needed"),
            ),
            (
                1,
                "DOWN=2,SLOW=2",
                [5, 1, 1],
                Is(Site::Slow),
                Some("2 votes for SLOW, 2 needed"),
            ),
            (
                1,
                "DOWN=2,SLOW=2",
                [5, 4, 2],
                Is(Site::Down),
                Some("2 votes for DOWN, 2 needed"),
            ),
            (
                1,
                "DOWN=2,DOWN=1",
                [5, 0, 1],
                Is(Site::Down),
                Some("1 vote for DOWN, 1 needed"),
            ),
        ];
        for (quorum, votes_for, votes, decision, why) in cases {
            let rules = rules(quorum, votes_for);
            let count = count(votes);
            assert_eq!(
                rules.decide(&count),
                decision,
                "{quorum} {votes_for} {votes:?}"
            );
            let said = rules.why(&count, decision.parts().0);
            assert_eq!(said.as_deref(), why, "{quorum} {votes_for} {votes:?}");
        }
    }

    #[test]
    fn only_an_alarm_can_need_votes() {
        assert!(rules(1, "DOWN=2").check::<Site>().is_empty());
        let mistakes = rules(1, "UP=2,down=1").check::<Site>();
        assert_eq!(mistakes.len(), 2);
        assert!(
            mistakes[1].ends_with("choose from SLOW, DOWN"),
            "{mistakes:?}"
        );
        for wrong in ["DOWN", "DOWN=0", "DOWN=two"] {
            assert!(KOfN::parse_votes(wrong).is_err(), "{wrong}");
        }
    }
}
