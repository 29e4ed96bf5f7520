//! Generates reports at a steady rate, as running agents send them. Unlike in a backlog, their votes expire.

use std::time::{Duration, Instant};

use anyhow::Result;
use common::schema::{SiteAttackReport, SiteAttackVerdict};
use xxhash_rust::xxh3::xxh3_64;

/// Number of agents. All of them agree.
const AGENTS: u64 = 3;
/// The exponent of Zipf's law.
const SKEW: f64 = 0.99;

/// Which objects the agents report on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Each agent goes through this many objects in turn.
    Fleet(u64),
    /// A few of this many objects get most reports.
    Skewed(u64),
    /// Each report is about a new object.
    Churn,
}

/// A steady load.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    /// Which objects are reported on.
    pub keys: Keys,
    /// Number of reports in a second.
    pub rate: u64,
}

fn hash(number: u64) -> u64 {
    xxh3_64(&number.to_le_bytes())
}

impl Traffic {
    /// The report with this number. In each minute, another hundredth of the objects is attacked.
    #[must_use]
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rank is positive and small"
    )]
    pub fn report(self, number: u64, now_ms: i64) -> SiteAttackReport {
        let agent = number % AGENTS;
        let object = match self.keys {
            // The agents are a third of a turn apart, so that one commit does not merge their reports.
            Keys::Fleet(objects) => (number / AGENTS + agent * objects / AGENTS) % objects,
            Keys::Skewed(objects) => {
                let (share, power) = (hash(number) as f64 / u64::MAX as f64, 1.0 - SKEW);
                (((objects as f64).powf(power) - 1.0) * share + 1.0).powf(1.0 / power) as u64
            }
            Keys::Churn => number,
        };
        let is_attacked = (hash(object) % 100 + number / self.rate / 60).is_multiple_of(100);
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

    /// Passes the reports of these seconds to `send`, in one batch every `pause`. Blocks until the last one is sent.
    ///
    /// # Errors
    /// `send` fails.
    pub fn play(
        self,
        seconds: std::ops::Range<u64>,
        pause: Duration,
        mut send: impl FnMut(Vec<SiteAttackReport>) -> Result<()>,
    ) -> Result<()> {
        let (began, first, end) = (
            Instant::now(),
            seconds.start * self.rate,
            seconds.end * self.rate,
        );
        let (mut next, mut due) = (first, began);
        while next < end {
            due += pause;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let until =
                end.min(first + u64::try_from((due - began).as_millis())? * self.rate / 1_000);
            let now_ms = common::now_ms();
            send(
                (next..until)
                    .map(|number| self.report(number, now_ms))
                    .collect(),
            )?;
            next = until;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The number of reports about each object among 30,000, the highest first.
    fn counts(keys: Keys) -> Vec<u32> {
        let mut counts = BTreeMap::<String, u32>::new();
        for number in 0..30_000 {
            *counts
                .entry(Traffic { keys, rate: 100 }.report(number, 0).object_id)
                .or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts.into_values());
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts
    }

    #[test]
    fn the_keys_are_even_skewed_or_new() {
        assert_eq!(counts(Keys::Fleet(1_000)), [30; 1_000]);
        assert_eq!(counts(Keys::Churn), [1; 30_000]);
        let skewed = counts(Keys::Skewed(1_000_000));
        let top: u32 = skewed[..1_000].iter().sum();
        assert!(
            (13_000..17_000).contains(&top) && skewed.len() > 10_000,
            "{top}, {}",
            skewed.len()
        );
    }
}
