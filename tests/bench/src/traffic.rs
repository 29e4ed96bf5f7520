//! Generates reports at a steady rate, as running agents send them. Unlike in a backlog, their votes expire.

use common::schema::{SiteAttackReport, SiteAttackVerdict};
use xxhash_rust::xxh3::xxh3_64;

/// Number of agents. All of them agree.
const AGENTS: u64 = 3;
/// Time between two batches of reports, in ms.
const PAUSE_MS: u64 = 10;

/// Which objects the agents report on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Each agent goes through this many objects in turn.
    Fleet(u64),
    /// The n-th of this many objects gets a share of the reports that is proportional to 1/n (Zipf's law).
    Skewed(u64),
    /// Each report is about a new object.
    Churn,
}

/// When attacks begin and end. A hundredth of the objects is attacked at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attacks {
    /// All attacks move to other objects at each full minute, so most commits have no transition.
    Waves,
    /// Each attack lasts this many seconds and begins at a time of its own, so transitions are spread evenly.
    Even(u64),
}

/// A steady load.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    /// Which objects are reported on.
    pub keys: Keys,
    /// Number of reports in a second.
    pub rate: u64,
    /// When objects are attacked.
    pub attacks: Attacks,
}

fn hash(number: u64) -> u64 {
    xxh3_64(&number.to_le_bytes())
}

/// Turns a random number into one below `objects`, so that each power of ten is equally likely.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn zipf(random: u64, objects: u64) -> u64 {
    let rank = ((objects + 1) as f64).powf(random as f64 / u64::MAX as f64);
    (rank as u64).clamp(1, objects) - 1
}

impl Traffic {
    /// Four reports about each of these objects. The last three are fresh votes of all
    /// agents. The first one is backdated to set the object's timer. In a running fleet, each timer fires once in three quarters of
    /// the freshness, so the timers are spread evenly over that time.
    pub fn fill(
        self,
        objects: u64,
        freshness_s: u64,
        now_ms: i64,
    ) -> impl Iterator<Item = SiteAttackReport> {
        let fleet = Self {
            keys: Keys::Fleet(objects),
            ..self
        };
        // The reports about one object follow each other, so that each system loads it only once.
        (0..objects).flat_map(move |object| {
            let mut numbers = [0, 1, 2].map(|agent| {
                AGENTS * ((object + objects - agent * objects / AGENTS) % objects) + agent
            });
            numbers.sort_unstable();
            let [first, second, third] = numbers;
            let age_ms = freshness_s * 1_000 - freshness_s * 750 * first / objects;
            let renewed = first + AGENTS * objects;
            [(first, age_ms), (second, 0), (third, 0), (renewed, 0)]
                .map(|(number, age_ms)| fleet.report(number, now_ms - age_ms.cast_signed()))
        })
    }

    /// The report with this number.
    #[must_use]
    pub fn report(self, number: u64, now_ms: i64) -> SiteAttackReport {
        let agent = number % AGENTS;
        let object = match self.keys {
            // The agents are a third of a turn apart, so that one commit does not merge their reports.
            Keys::Fleet(objects) => (number / AGENTS + agent * objects / AGENTS) % objects,
            Keys::Skewed(objects) => zipf(hash(number << 20), objects),
            Keys::Churn => number,
        };
        let ms = number * 1_000 / self.rate;
        let turn = match self.attacks {
            Attacks::Waves => hash(object) % 100 + ms / 60_000,
            Attacks::Even(seconds) => (hash(object) / 2 + ms) / (seconds * 1_000),
        };
        let is_attacked = turn.is_multiple_of(100);
        SiteAttackReport {
            // Real names do not arrive in their order.
            object_id: format!("site-{:012x}.example.com", hash(object) >> 16),
            agent_id: format!("agent-{:04}", agent + 1),
            verdict: if is_attacked {
                SiteAttackVerdict::UnderAttack
            } else {
                SiteAttackVerdict::Clear
            },
            observed_at_ms: now_ms,
            sequence: number.cast_signed(),
            attack_kind: is_attacked.then(|| "http-flood".to_owned()),
            requests_per_second: Some((10 + hash(!number) % 5_000) as f64),
            detail: None,
        }
    }

    /// Endless batches of reports, each with the time at which it is observed and due. The load begins at `zero_ms` with
    /// the report number `first`. Times are in ms since 1970.
    pub fn batches(
        self,
        first: u64,
        zero_ms: i64,
    ) -> impl Iterator<Item = (i64, Vec<SiteAttackReport>)> {
        let end_of = move |batch: u64| first + batch * PAUSE_MS * self.rate / 1_000;
        (1_u64..).map(move |batch| {
            let at_ms = zero_ms + (batch * PAUSE_MS).cast_signed();
            let numbers = end_of(batch - 1)..end_of(batch);
            (
                at_ms,
                numbers.map(|number| self.report(number, at_ms)).collect(),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The number of reports about each object among 30,000, the highest first.
    fn counts(keys: Keys) -> Vec<u32> {
        let mut counts = BTreeMap::<String, u32>::new();
        let traffic = Traffic {
            keys,
            rate: 100,
            attacks: Attacks::Waves,
        };
        for number in 0..30_000 {
            *counts
                .entry(traffic.report(number, 0).object_id)
                .or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts.into_values());
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts
    }

    #[test]
    fn the_keys_are_even_or_new() {
        assert_eq!(counts(Keys::Fleet(1_000)), [30; 1_000]);
        assert_eq!(counts(Keys::Churn), [1; 30_000]);
    }

    #[test]
    fn each_power_of_ten_of_skewed_keys_gets_the_same_share() {
        let counts = counts(Keys::Skewed(999));
        for ranks in [0..9, 9..99, 99..counts.len()] {
            let reports: u32 = counts[ranks].iter().sum();
            assert!(reports.abs_diff(10_000) < 500, "{reports}");
        }
    }

    #[test]
    fn a_fill_leaves_a_fresh_vote_of_each_agent() {
        let traffic = Traffic {
            keys: Keys::Skewed(1_000),
            rate: 100,
            attacks: Attacks::Waves,
        };
        let votes = traffic
            .fill(1_000, 60, 77)
            .map(|one| ((one.object_id, one.agent_id), one.observed_at_ms));
        assert_eq!(
            Vec::from_iter(BTreeMap::from_iter(votes).into_values()),
            [77; 3_000]
        );
    }

    #[test]
    fn votes_change_after_a_full_minute_or_all_the_time() {
        // A turn takes 10 s. This lists the turns in which an agent changes a vote.
        let turns = |attacks| {
            let traffic = Traffic {
                keys: Keys::Fleet(5_000),
                rate: 1_500,
                attacks,
            };
            let changes =
                |n: u64| traffic.report(n, 0).verdict != traffic.report(n - 15_000, 0).verdict;
            Vec::from_iter(
                (4..8_u64).filter(|turn| (turn * 15_000..(turn + 1) * 15_000).any(changes)),
            )
        };
        assert_eq!(turns(Attacks::Waves), [6]);
        assert_eq!(turns(Attacks::Even(60)), [4, 5, 6, 7]);
    }
}
