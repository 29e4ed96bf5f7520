//! Decides by the median, the mean or the sum of the numbers that agents report.

use engine::{scenario::general::Histogram, schema::with_unit};

use crate::shape::{Level, Shape, Vote};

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
    pub(crate) step: f64,
    /// How far the value must fall below the threshold of a verdict before the verdict ends.
    pub(crate) margin: f64,
    /// The threshold of each verdict but the first, in rising order.
    pub(crate) from: Vec<f64>,
}

/// Removes the errors of binary fractions: 3 steps of 0.1 are 0.3.
pub(crate) fn rounded(number: f64) -> f64 {
    (number * 1e6).round() / 1e6
}

impl Thresholds {
    /// The whole steps in a measurement, at most 255. `None` if it is missing, negative or not a number.
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast rounds down, and stops at 255"
    )]
    pub(crate) fn vote(&self, measured: Option<f64>) -> Option<Vote> {
        let measured = measured.filter(|measured| *measured >= 0.0)?;
        Some(Vote((measured / self.step + 1e-6) as u8))
    }

    /// The most that one agent adds; `None` unless the numbers are added up.
    pub(crate) fn cap(&self) -> Option<f64> {
        match self.aggregate {
            Aggregate::Sum { cap } => Some(cap),
            Aggregate::Median | Aggregate::Mean => None,
        }
    }

    /// The smallest vote that reports trouble, if the first alarm has the threshold `from`.
    pub(crate) fn first_trouble(&self, from: f64) -> Option<Vote> {
        self.vote(Some(self.cap().map_or(from, |cap| cap.min(from))))
    }

    pub(crate) fn value(&self, votes: &Histogram) -> f64 {
        let steps = match self.aggregate {
            Aggregate::Median => votes.median().into(),
            Aggregate::Mean => votes.mean(),
            Aggregate::Sum { cap } => votes.sum(cap / self.step),
        };
        rounded(steps * self.step)
    }

    /// The last verdict whose threshold is reached. `before` is the verdict until now.
    pub(crate) fn decide(&self, votes: &Histogram, before: Option<Level>) -> Level {
        let (value, before) = (self.value(votes), before.unwrap_or_default());
        let is_reached = |(level, from): &(u8, &f64)| match *level <= before.0 {
            true => value >= rounded(*from - self.margin),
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
        // Show a hundredth of a step at most, and never more than the value.
        let shown = rounded((value / self.step * 100.0 + 1e-6).floor() / 100.0 * self.step);
        let shown = with_unit(shown, &shape.unit);
        let is_cut = match self.cap() {
            // Lowering the cap a little changes the sum only if a vote has reached it.
            Some(cap) => votes.sum(cap / self.step - 1e-3) < votes.sum(cap / self.step),
            None => value >= rounded(255.0 * self.step),
        };
        let more = if is_cut { " or more" } else { "" };
        Some(match verdict.0 > 0 && value < from {
            true => format!(
                "{rule} {shown}, {name} until below {}",
                rounded(from - self.margin)
            ),
            false => format!("{rule} {shown}{more}, {name} from {from}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use engine::scenario::Tally as _;

    use crate::{File, shape::Level};

    #[test]
    fn thresholds_decide_with_a_margin_and_say_why() {
        let median = include_str!("../site-slow.toml");
        let mean = &median.replace("\"median\"", "\"mean\"");
        let sum = include_str!("../site-flood.toml");
        let cases: [(&str, &[f64], u8, u8, &str); 14] = [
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
                &[f64::INFINITY],
                0,
                2,
                "median 2550 ms or more, VERY_SLOW from 1000",
            ),
            (
                mean,
                &[0.0, 10.0, 900.0],
                0,
                1,
                "mean 303.3 ms, SLOW from 200",
            ),
        ];
        for (text, measured, before, expected, why) in cases {
            let file = File::parse(text).unwrap();
            let thresholds = file.thresholds.unwrap();
            let mut votes = super::Histogram::default();
            for measured in measured {
                votes.add(thresholds.vote(Some(*measured)).unwrap().0, 1);
            }
            let verdict = thresholds.decide(&votes, Some(Level(before)));
            assert_eq!(verdict, Level(expected), "{measured:?} after {before}");
            assert_eq!(thresholds.why(&votes, verdict, &file.shape).unwrap(), why);
        }
    }

    #[test]
    fn a_measurement_counts_in_whole_steps() {
        let tenths = super::Thresholds {
            aggregate: super::Aggregate::Median,
            step: 0.1,
            margin: 0.0,
            from: vec![0.3],
        };
        let cases = [
            (0.3, Some(3)),
            (0.29, Some(2)),
            (0.0, Some(0)),
            (99.0, Some(255)),
            (-0.1, None),
            (f64::NAN, None),
        ];
        for (measured, steps) in cases {
            assert_eq!(
                tenths.vote(Some(measured)).map(|vote| vote.0),
                steps,
                "{measured}"
            );
        }
    }
}
