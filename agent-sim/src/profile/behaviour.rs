//! How the value of a field is chosen for each report.

use rand::{
    RngExt as _, SeedableRng as _,
    distr::{Distribution as _, weighted::WeightedIndex},
    rngs::Xoshiro256PlusPlus,
};
use serde_json::{Map, Value};

use crate::{
    generator::Observation,
    schema::{Field, Kind},
    waves::mix,
};

/// The random numbers for one report. The same report always gets the same numbers.
pub(super) struct Dice {
    report: Xoshiro256PlusPlus,
    /// Seed of the numbers that are the same for all reports on an object.
    object: u64,
}

impl Dice {
    /// `number` tells the reports of an agent apart.
    pub(super) fn new(seed: u64, seen: &Observation, number: i64) -> Self {
        let hash = |seed, text: &str| {
            let bytes = text.bytes().map(u64::from);
            bytes.fold(mix(seed), |hash, byte| mix(hash ^ byte))
        };
        let report = hash(seed ^ mix(number.cast_unsigned()), &seen.agent_id);
        Self {
            report: Xoshiro256PlusPlus::seed_from_u64(report),
            object: hash(seed, &seen.object_id),
        }
    }
}

/// A value of a profile.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Behaviour {
    /// Always the same value.
    Constant(Value),
    /// A random whole number. Both ends are included.
    Whole(i64, i64),
    /// A random floating-point number.
    Number(f64, f64),
    /// One of several values.
    Choice {
        of: Vec<Self>,
        weights: WeightedIndex<f64>,
        /// If true, the choice is the same for all reports on an object.
        per_object: bool,
    },
}

impl Behaviour {
    /// Parses a value of a profile. The error says what would be right.
    pub(super) fn parse(field: &Field, value: &Value) -> Result<Self, String> {
        let Value::Object(table) = value else {
            return field.accept(value.clone()).map(Self::Constant);
        };
        if table.contains_key("choice") {
            return Self::choice(field, table);
        }
        match (table.len(), table.get("from"), table.get("to")) {
            (2, Some(from), Some(to)) => Self::range(field, from, to),
            (1, ..) if table.get("null") == Some(&Value::Bool(true)) => {
                field.accept(Value::Null).map(Self::Constant)
            }
            _ if matches!(field.kind, Kind::Other(_)) => Ok(Self::Constant(value.clone())),
            _ => Err(format!(
                "write a value that is {field}, or {{ from = 1, to = 5 }}, {{ choice = [...] }} or {{ null = true }}"
            )),
        }
    }

    fn range(field: &Field, from: &Value, to: &Value) -> Result<Self, String> {
        let (from, to) = (field.accept(from.clone())?, field.accept(to.clone())?);
        if let (Some(from), Some(to)) = (from.as_i64(), to.as_i64())
            && from <= to
        {
            return Ok(Self::Whole(from, to));
        }
        match (from.as_f64(), to.as_f64()) {
            (Some(from), Some(to)) if from <= to && (to - from).is_finite() => {
                Ok(Self::Number(from, to))
            }
            _ => Err("`from` and `to` must be numbers, and `to` must not be smaller".to_owned()),
        }
    }

    fn choice(field: &Field, table: &Map<String, Value>) -> Result<Self, String> {
        let known = ["choice", "weights", "per"];
        if let Some(other) = table.keys().find(|key| !known.contains(&key.as_str())) {
            return Err(format!(
                "{other}: a choice has only `choice`, `weights` and `per`"
            ));
        }
        let list = |name: &str| table.get(name).and_then(Value::as_array);
        let of = list("choice").into_iter().flatten();
        let of: Vec<Self> = of
            .map(|value| Self::parse(field, value))
            .collect::<Result<_, _>>()?;
        let weights: Vec<f64> = if table.contains_key("weights") {
            list("weights")
                .into_iter()
                .flatten()
                .filter_map(Value::as_f64)
                .collect()
        } else {
            vec![1.0; of.len()]
        };
        if of.is_empty() || weights.len() != of.len() {
            return Err(
                "`choice` must be a list of values, and `weights` a list of as many numbers"
                    .to_owned(),
            );
        }
        let weights = WeightedIndex::new(weights)
            .map_err(|_| "`weights` must not be negative, and one must be above 0")?;
        let per_object = match table.get("per").map(Value::as_str) {
            None | Some(Some("report")) => false,
            Some(Some("object")) => true,
            _ => return Err("`per` must be \"report\" or \"object\"".to_owned()),
        };
        Ok(Self::Choice {
            of,
            weights,
            per_object,
        })
    }

    pub(super) fn value(&self, dice: &mut Dice) -> Value {
        match self {
            Self::Constant(value) => value.clone(),
            Self::Whole(from, to) => dice.report.random_range(*from..=*to).into(),
            Self::Number(from, to) => dice.report.random_range(*from..=*to).into(),
            Self::Choice {
                of,
                weights,
                per_object,
            } => {
                let chosen = if *per_object {
                    weights.sample(&mut Xoshiro256PlusPlus::seed_from_u64(dice.object))
                } else {
                    weights.sample(&mut dice.report)
                };
                of[chosen].value(dice)
            }
        }
    }
}
