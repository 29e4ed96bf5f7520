//! The tally for votes that are numbers.

use common::schema::number::without_noise_beside;

use crate::votes::AnyTally;

/// The tally of a scenario whose agents report numbers. Its votes have the type `f64`.
///
/// For example, probes report their latency, and the median decides:
///
/// ```
/// use engine::scenario::{Decision, Histogram, Opinion, Scenario, majority};
/// # use engine::{serde::{Deserialize, Serialize}, testing::TestDriver};
/// # #[derive(Clone, Serialize, Deserialize)]
/// # #[serde(crate = "engine::serde")]
/// # struct Report { site: String, probe: String, at_ms: i64, seconds: f64 }
/// # engine::verdicts! { enum Site { Fast = "FAST" Normal, Slow = "SLOW" Critical } }
///
/// struct Latency(majority::Rules);
///
/// impl Scenario for Latency {
///     type Verdict = Site;
///     type Tally = Histogram;
/// #   const NAME: &'static str = "latency";
/// #   const REPORT_SCHEMA: &'static str = r#"{"type": "record", "name": "Latency", "fields": [{"name": "site", "type": "string"},
/// #       {"name": "probe", "type": "string"}, {"name": "at_ms", "type": "long"}, {"name": "seconds", "type": "double"}]}"#;
/// #   type Report = Report;
/// #   type Read<'r> = Report;
/// #   type Rules = majority::Rules;
/// #   fn new(rules: majority::Rules) -> Self { Self(rules) }
/// #   fn freshness_ms(&self) -> i64 { self.0.freshness_ms() }
///     // …
///
///     fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, f64> {
///         Opinion::new(&report.site, &report.probe, report.seconds, report.at_ms)
///     }
///
///     fn trouble_from(&self) -> Option<f64> {
///         Some(0.8)
///     }
///
///     fn decide(&self, tally: &Histogram) -> Decision<Site> {
///         match tally.median() {
///             _ if tally.votes() < self.0.quorum => Decision::NoQuorum,
///             0.8.. => Decision::Verdict(Site::Slow),
///             _ => Decision::Verdict(Site::Fast),
///         }
///     }
/// }
/// # let at_ms = 1_700_000_000_000;
/// # let mut driver = TestDriver::<Latency>::with_flags(&[], at_ms);
/// # for (probe, seconds) in [("a", 0.1), ("b", 0.85), ("c", 30.0)] {
/// #     driver.report("shop", &Report { site: "shop".into(), probe: probe.into(), at_ms, seconds });
/// # }
/// # assert_eq!(driver.state("shop").unwrap().verdict, "SLOW");
/// ```
///
/// Each result is computed from the present votes, so it does not depend on earlier ones, or on their order. The fraction of a sum or
/// a mean is rounded at the 12th digit of the votes, so 0.1 and 0.2 add up to exactly 0.3.
#[derive(Debug, Clone, PartialEq)]
pub struct Histogram {
    votes: u32,
    /// Each value with the total weight of its votes, in rising order. No weight is 0.
    weights: Vec<(f64, u64)>,
}

impl<V> AnyTally<V> for Histogram {
    type Vote = f64;

    fn empty() -> Self {
        Self::new()
    }

    fn count(&mut self, value: f64, weight: u32) {
        self.add(value, weight);
    }

    fn uncount(&mut self, value: f64, weight: u32) {
        self.subtract(value, weight);
    }

    fn allocated_bytes(&self) -> usize {
        self.weights.capacity() * size_of::<(f64, u64)>()
    }
}

impl Histogram {
    /// A histogram without votes.
    #[must_use]
    #[expect(
        clippy::new_without_default,
        reason = "see the implementations of `AnyTally`"
    )]
    pub const fn new() -> Self {
        Self {
            votes: 0,
            weights: Vec::new(),
        }
    }

    /// Counts a vote.
    pub fn add(&mut self, value: f64, weight: u32) {
        self.votes += 1;
        match self.find(value) {
            Ok(at) => self.weights[at].1 += u64::from(weight),
            Err(at) if weight > 0 => self.weights.insert(at, (value + 0.0, weight.into())),
            Err(_) => {}
        }
    }

    /// Removes a vote that was added with the same arguments.
    pub fn subtract(&mut self, value: f64, weight: u32) {
        self.votes -= 1;
        if let Ok(at) = self.find(value) {
            self.weights[at].1 -= u64::from(weight);
            if self.weights[at].1 == 0 {
                self.weights.remove(at);
            }
        }
    }

    fn find(&self, value: f64) -> Result<usize, usize> {
        // The sum turns -0 into 0.
        let value = value + 0.0;
        self.weights
            .binary_search_by(|(known, _)| known.total_cmp(&value))
    }

    /// The number of votes.
    #[must_use]
    pub fn votes(&self) -> u32 {
        self.votes
    }

    /// Each value with the total weight of its votes, the smallest first.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = (f64, u64)> {
        self.weights.iter().copied()
    }

    /// The weighted median: the smallest value for which at least half of the total weight is at or below it. Returns 0
    /// if there are no votes.
    #[must_use]
    pub fn median(&self) -> f64 {
        let total = self.total_weight();
        let mut up_to = 0;
        for (value, weight) in self.values() {
            up_to += weight;
            if 2 * up_to >= total {
                return value;
            }
        }
        0.0
    }

    /// The weighted sum, in which no value counts for more than `cap`. For no limit, pass `f64::INFINITY`.
    #[must_use]
    pub fn sum(&self, cap: f64) -> f64 {
        self.divided_sum(cap, 1.0)
    }

    /// The weighted mean. Returns 0 if there are no votes.
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.divided_sum(f64::INFINITY, self.total_weight().max(1) as f64)
    }

    /// The weighted sum of the capped values, divided by `divisor`.
    fn divided_sum(&self, cap: f64, divisor: f64) -> f64 {
        let (mut sum, mut magnitude) = (0.0, 0.0);
        for (value, weight) in self.values() {
            let part = value.min(cap) * weight as f64;
            sum += part;
            magnitude += part.abs();
        }
        without_noise_beside(sum / divisor, magnitude / divisor)
    }

    fn total_weight(&self) -> u64 {
        self.values().map(|(_, weight)| weight).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_that_cancel_out_leave_no_rounding_error() {
        for (votes, sum, mean) in [
            ([-0.1, -0.2, 0.3], 0.0, 0.0),
            ([1_000_000.1, -1e6, 0.2], 0.3, 0.1),
        ] {
            let mut histogram = Histogram::new();
            for value in votes {
                histogram.add(value, 1);
            }
            assert_eq!(
                (histogram.sum(f64::INFINITY), histogram.mean()),
                (sum, mean)
            );
        }
    }

    #[test]
    fn half_of_the_weight_is_at_or_below_the_median() {
        let cases: [(&[(f64, u32)], f64); 7] = [
            (&[], 0.0),
            (&[(0.7, 1)], 0.7),
            (&[(-1.0, 1), (9.0, 1)], -1.0),
            (&[(1.0, 1), (9e9, 1), (9e9, 1)], 9e9),
            (&[(1.0, 3), (9.0, 1), (9.0, 1)], 1.0),
            (&[(1.0, 0), (9.0, 0)], 0.0),
            (&[(-0.0, 1), (0.0, 1), (f64::INFINITY, 1)], 0.0),
        ];
        for (votes, median) in cases {
            let mut histogram = Histogram::new();
            histogram.add(200.0, 5);
            for (value, weight) in votes {
                histogram.add(*value, *weight);
            }
            histogram.subtract(200.0, 5);
            assert_eq!(histogram.median(), median, "{votes:?}");
            assert_eq!(histogram.votes() as usize, votes.len());
            assert!(histogram.find(200.0).is_err(), "no memory is left");
        }
    }
}
