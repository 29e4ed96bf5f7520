//! What a compiled scenario has in its types: its name, its verdicts, and the fields of its reports. A process has one
//! shape, in a static, because the public traits ask types for these things, not values: `Verdict::all`, `Scenario::name` and
//! `Scenario::canonical` have no `self`. The numbers of the rules are values in [`FromFile`](crate::FromFile).

use std::{borrow::Cow, sync::OnceLock};

use engine::schema::{Severity, Verdict, VoteValue, number};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::thresholds::Step;

#[cfg(not(test))]
#[inline]
fn adopted() -> &'static OnceLock<Shape> {
    static SHAPE: OnceLock<Shape> = OnceLock::new();
    &SHAPE
}

/// Tests of different files share a process. Each test has its own thread, so here each thread has a shape.
#[cfg(test)]
fn adopted() -> &'static OnceLock<Shape> {
    thread_local!(static SHAPE: &'static OnceLock<Shape> = Box::leak(Box::default()));
    SHAPE.with(|shape| *shape)
}

/// The shape of this process.
///
/// # Panics
/// If no file was adopted. [`FromFile`](crate::FromFile) adopts its file when it is checked or created.
#[inline]
pub(crate) fn shape() -> &'static Shape {
    adopted()
        .get()
        .expect("a scenario's file is adopted before it is used")
}

/// How object ids are spelled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Objects {
    /// Each spelling is another object.
    #[default]
    Names,
    Sites,
    Addresses,
}

/// What a field of a report is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Object,
    Agent,
    Verdict,
    Time,
    Sequence,
    /// The measurement by which the agent votes. It is required.
    Value,
    /// A measurement beside a verdict.
    Measurement,
    Kind,
    Number,
    Text,
    Boolean,
}

#[derive(Debug, Clone)]
pub(crate) struct Shape {
    pub(crate) name: String,
    pub(crate) objects: Objects,
    /// An IPv6 address is one object with all others that have this many bits in common.
    pub(crate) ipv6_prefix: u8,
    pub(crate) unit: String,
    /// `None` if agents vote for verdicts.
    pub(crate) step: Option<Step>,
    /// The smallest vote that reports trouble, if agents report numbers and a verdict is an alarm.
    pub(crate) trouble_from: Option<f64>,
    pub(crate) levels: Vec<Level>,
    /// For each verdict. The texts are static, because serde needs that.
    pub(crate) verdict_names: Vec<&'static str>,
    pub(crate) severities: Vec<Severity>,
    pub(crate) routines: Vec<bool>,
    /// For each field of a report, in the order of the schema.
    pub(crate) field_names: Vec<&'static str>,
    pub(crate) roles: Vec<Role>,
    /// The Avro schema of a report.
    pub(crate) schema: String,
}

impl Shape {
    /// Makes this the shape of the process, unless it has one. Returns `false` if that one stores or reads other things.
    pub(crate) fn adopt(&self) -> bool {
        let used = adopted().get_or_init(|| self.clone());
        used.schema == self.schema
            && used.verdict_names == self.verdict_names
            && used.severities == self.severities
            && used.routines == self.routines
            && used.roles == self.roles
            && used.step == self.step
            && used.objects == self.objects
            && used.ipv6_prefix == self.ipv6_prefix
    }

    /// Makes the text for [`Self::schema`] from the other fields.
    pub(crate) fn make_schema(&self) -> String {
        let capital = |word: &str| word[..1].to_uppercase() + &word[1..];
        let words = self.name.split('-').filter(|word| !word.is_empty());
        let name: String = words.map(capital).collect();
        let field = |(field, role): (&&str, &Role)| {
            let optional =
                |kind: &str| json!({"name": field, "type": ["null", kind], "default": null});
            let required = |kind: Value| json!({"name": field, "type": kind});
            match role {
                Role::Object | Role::Agent => required("string".into()),
                Role::Verdict => required(
                    json!({"type": "enum", "name": format!("{name}Verdict"), "symbols": self.verdict_names}),
                ),
                Role::Time => required("long".into()),
                Role::Sequence => json!({"name": field, "type": "long", "default": 0}),
                Role::Value => required("double".into()),
                Role::Measurement | Role::Number => optional("double"),
                Role::Kind | Role::Text => optional("string"),
                Role::Boolean => optional("boolean"),
            }
        };
        let fields: Vec<Value> = self
            .field_names
            .iter()
            .zip(&self.roles)
            .map(field)
            .collect();
        json!({"type": "record", "name": format!("{name}Report"), "namespace": "sharedstate", "fields": fields}).to_string()
    }
}

/// A verdict of the scenario.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Level(pub(crate) u8);

impl Verdict for Level {
    // The function `all` replaces this.
    const ALL: &'static [Self] = &[];

    #[inline]
    fn all() -> &'static [Self] {
        &shape().levels
    }

    #[inline]
    fn name(self) -> &'static str {
        shape().verdict_names[usize::from(self.0)]
    }

    #[inline]
    fn severity(self) -> Severity {
        shape().severities[usize::from(self.0)]
    }

    fn is_routine(self) -> bool {
        shape().routines[usize::from(self.0)]
    }
}

/// What an agent votes for.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Vote {
    /// A verdict.
    Verdict(Level),
    /// A measurement, as the agent has sent it.
    Number(f64),
}

impl VoteValue for Vote {
    #[inline]
    fn to_index(self) -> u8 {
        match self {
            Self::Verdict(level) => level.0,
            Self::Number(number) => shape().step.map_or(0, |step| step.index_of(number)),
        }
    }

    #[inline]
    fn from_index(index: u8) -> Option<Self> {
        let shape = shape();
        match shape.step {
            Some(step) => Some(Self::Number(step.times(index.into()))),
            None => shape
                .levels
                .get(usize::from(index))
                .copied()
                .map(Self::Verdict),
        }
    }

    #[inline]
    fn number(self) -> Option<f64> {
        match self {
            Self::Verdict(_) => None,
            Self::Number(number) => Some(number),
        }
    }

    #[inline]
    fn from_number(number: f64) -> Option<Self> {
        shape().step.map(|_| Self::Number(number))
    }

    fn label(self) -> Cow<'static, str> {
        match self {
            Self::Verdict(level) => level.name().into(),
            Self::Number(number) => number::label(number).into(),
        }
    }

    #[inline]
    fn is_normal(self) -> bool {
        match self {
            Self::Verdict(level) => level.severity() == Severity::Normal,
            Self::Number(number) => shape().trouble_from.is_none_or(|from| number < from),
        }
    }
}
