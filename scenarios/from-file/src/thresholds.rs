//! Decides by the median, the mean or the sum of the numbers that agents report.

use engine::{
    scenario::Histogram,
    schema::{
        number::{label, readable, without_noise},
        with_unit,
    },
};

use crate::shape::{Level, Shape};

/// How the numbers of the agents become one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Aggregate {
    Median,
    Mean,
    /// No agent adds more than `cap`.
    Sum {
        cap: f64,
    },
}

impl Aggregate {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Median => "median",
            Self::Mean => "mean",
            Self::Sum { .. } => "sum",
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Thresholds {
    pub(crate) aggregate: Aggregate,
    pub(crate) step: Step,
    /// How far the value must fall below the threshold of a verdict before the verdict ends.
    pub(crate) margin: f64,
    /// The threshold of each verdict but the first, in rising order.
    pub(crate) from: Vec<f64>,
}

/// The step of a file's numbers. A store keeps a vote of up to 255 whole steps in one byte, so each file has one.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Step {
    pub(crate) size: f64,
    /// Does the file have the key `step`? Only then do measurements count in whole steps.
    pub(crate) rounds: bool,
}

impl Step {
    /// The step of a file without the key. Stored votes depend on it, so it must not change: it is 1, unless a sum has a `cap`
    /// below 1 or above 255. Then it is the smallest of 1, 2, 5, 10, 20 and so on of which 255 reach the cap.
    pub(crate) fn unwritten(cap: Option<f64>) -> Self {
        let step = |size| Self {
            size,
            rounds: false,
        };
        let Some(cap) = cap.filter(|cap| !(1.0..=255.0).contains(cap)) else {
            return step(1.0);
        };
        (-3..12)
            .flat_map(|exponent| {
                [1.0, 2.0, 5.0].map(|digit| step(step(digit).times(10_f64.powi(exponent))))
            })
            .find(|step| step.times(255.0) >= cap)
            .unwrap_or(step(1.0))
    }

    /// So many steps, without the errors of binary fractions: 3 steps of 0.1 are 0.3.
    #[inline]
    pub(crate) fn times(self, steps: f64) -> f64 {
        (steps * self.size * 1e6).round() / 1e6
    }

    #[inline]
    fn steps_in(self, number: f64) -> f64 {
        (number / self.size + 1e-6).floor()
    }

    #[inline]
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast stops at 255"
    )]
    pub(crate) fn index_of(self, number: f64) -> u8 {
        self.steps_in(number) as u8
    }

    /// What a measurement counts for.
    #[inline]
    pub(crate) fn counted(self, number: f64) -> f64 {
        if self.rounds {
            self.times(self.steps_in(number))
        } else {
            number
        }
    }
}

impl Thresholds {
    /// The most that one agent adds; `None` unless the numbers are added up.
    pub(crate) fn cap(&self) -> Option<f64> {
        match self.aggregate {
            Aggregate::Sum { cap } => Some(cap),
            Aggregate::Median | Aggregate::Mean => None,
        }
    }

    /// The smallest vote that reports trouble, if the first alarm has the threshold `from`.
    pub(crate) fn first_trouble(&self, from: f64) -> f64 {
        self.step
            .counted(self.cap().map_or(from, |cap| cap.min(from)))
    }

    fn value(&self, votes: &Histogram) -> f64 {
        match self.aggregate {
            Aggregate::Median => votes.median(),
            Aggregate::Mean => votes.mean(),
            Aggregate::Sum { cap } => votes.sum(cap),
        }
    }

    /// The value below which the verdict with the threshold `from` ends.
    fn end_of(&self, from: f64) -> f64 {
        without_noise(from - self.margin)
    }

    /// The last verdict whose threshold is reached. `before` is the verdict until now.
    pub(crate) fn decide(&self, votes: &Histogram, before: Option<Level>) -> Level {
        let (value, before) = (self.value(votes), before.unwrap_or_default());
        let is_reached = |(level, from): &(u8, &f64)| match *level <= before.0 {
            true => value >= self.end_of(**from),
            false => value >= **from,
        };
        let reached = (1..).zip(&self.from).filter(is_reached).last();
        Level(reached.map_or(0, |(level, _)| level))
    }

    /// Names the value, and the threshold that matters for it.
    pub(crate) fn why(&self, votes: &Histogram, verdict: Level, shape: &Shape) -> Option<String> {
        let level = usize::from(verdict.0.max(1));
        let (name, from) = (shape.verdict_names.get(level)?, *self.from.get(level - 1)?);
        let (rule, value) = (self.aggregate.name(), self.value(votes));
        let shown = with_unit(label(self.shown(value)), &shape.unit);
        let highest = votes.values().next_back().map(|(highest, _)| highest);
        let is_cut = self.cap().is_some_and(|cap| highest >= Some(cap));
        let more = if is_cut { " or more" } else { "" };
        Some(match verdict.0 > 0 && value < from {
            true => format!("{rule} {shown}, {name} until below {}", self.end_of(from)),
            false => format!("{rule} {shown}{more}, {name} from {from}"),
        })
    }

    /// A value with fewer digits, unless that would put it on the other side of a threshold.
    fn shown(&self, value: f64) -> f64 {
        let short = readable(value);
        let mut limits = self
            .from
            .iter()
            .flat_map(|from| [*from, self.end_of(*from)]);
        if limits.all(|limit| (short >= limit) == (value >= limit)) {
            short
        } else {
            value
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{File, shape::Level};

    #[test]
    fn thresholds_decide_with_a_margin_and_say_why() {
        let median = include_str!("../site-slow.toml");
        let mean = &median.replace("\"median\"", "\"mean\"");
        let sum = include_str!("../site-flood.toml");
        let exact = &mean.replace("step = 10\n", "");
        let cases: [(&str, &[f64], u8, u8, &str); 17] = [
            (
                exact,
                &[100.0, 100.0, 30_000.0],
                0,
                2,
                "mean 10067 ms, VERY_SLOW from 1000",
            ),
            (exact, &[0.1, 0.2], 0, 0, "mean 0.15 ms, SLOW from 200"),
            (exact, &[199.9999], 0, 0, "mean 199.9999 ms, SLOW from 200"),
            (
                sum,
                &[400.0, 400.0, 400.0],
                0,
                1,
                "sum 1200/s, UNDER_ATTACK from 1000",
            ),
            (
                sum,
                &[400.0, 400.0],
                0,
                0,
                "sum 800/s, UNDER_ATTACK from 1000",
            ),
            (
                sum,
                &[400.0, 400.0],
                1,
                1,
                "sum 800/s, UNDER_ATTACK until below 800",
            ),
            (
                sum,
                &[1e6, 20.0, 20.0],
                0,
                0,
                "sum 540/s or more, UNDER_ATTACK from 1000",
            ),
            (
                sum,
                &[1e6, 500.0],
                0,
                1,
                "sum 1000/s or more, UNDER_ATTACK from 1000",
            ),
            (
                median,
                &[5.0, 199.0, 900.0],
                0,
                0,
                "median 190 ms, SLOW from 200",
            ),
            (
                median,
                &[5.0, 200.0, 900.0],
                0,
                1,
                "median 200 ms, SLOW from 200",
            ),
            (
                median,
                &[150.0],
                1,
                1,
                "median 150 ms, SLOW until below 150",
            ),
            (median, &[149.0], 1, 0, "median 140 ms, SLOW from 200"),
            (median, &[960.0], 1, 1, "median 960 ms, SLOW from 200"),
            (
                median,
                &[960.0],
                2,
                2,
                "median 960 ms, VERY_SLOW until below 950",
            ),
            (
                median,
                &[160.0],
                2,
                1,
                "median 160 ms, SLOW until below 150",
            ),
            (
                median,
                &[30_005.0],
                0,
                2,
                "median 30000 ms, VERY_SLOW from 1000",
            ),
            (
                mean,
                &[0.0, 10.0, 900.0],
                0,
                1,
                "mean 303.33 ms, SLOW from 200",
            ),
        ];
        for (text, measured, before, expected, why) in cases {
            let file = File::parse(text).unwrap();
            let thresholds = file.thresholds.unwrap();
            let mut votes = super::Histogram::new();
            for measured in measured {
                votes.add(thresholds.step.counted(*measured), 1);
            }
            let verdict = thresholds.decide(&votes, Some(Level(before)));
            assert_eq!(verdict, Level(expected), "{measured:?} after {before}");
            assert_eq!(thresholds.why(&votes, verdict, &file.shape).unwrap(), why);
        }
    }

    #[test]
    fn a_step_rounds_down_and_has_no_ceiling() {
        let tenths = super::Step {
            size: 0.1,
            rounds: true,
        };
        for (measured, counted) in [
            (0.3, 0.3),
            (0.29, 0.2),
            (0.0, 0.0),
            (99.99, 99.9),
            (f64::INFINITY, f64::INFINITY),
        ] {
            assert_eq!(tenths.counted(measured), counted);
        }
    }
}
