//! Decides by the findings of an object: by how many sensors have one, by the different values of a field, or by its sum.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::ControlFlow,
};

use engine::{
    scenario::Case,
    schema::{
        Verdict as _,
        number::{label, without_noise},
        text_list,
        urls::without_secrets,
    },
};
use itertools::Itertools as _;

use crate::{
    FromFile, Read,
    shape::{Level, Vote, shape},
};

/// A reason names the values of a field if they fit into this many bytes.
const MAX_LIST_BYTES: usize = 60;

/// What a condition counts. A field is given by its place in a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Measure {
    /// The sensors that have a finding with the verdict, or with a more serious one.
    Sensors,
    Distinct(usize),
    Sum(usize),
}

/// One way to a verdict. Each of its measures must reach its minimum.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Condition {
    pub(crate) verdict: Level,
    pub(crate) minimums: Vec<(Measure, f64)>,
}

/// The rule of a file that has the key `finding`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FindingRules {
    /// The field that identifies a finding.
    pub(crate) name: usize,
    /// The verdict of an object that meets no condition.
    pub(crate) normal: Level,
    /// Those of the most serious verdict come first.
    pub(crate) conditions: Vec<Condition>,
}

/// The result of one measure so far.
struct Total {
    measure: Measure,
    amount: f64,
    values: BTreeSet<String>,
    /// No further distinct values are collected from this number on.
    limit: f64,
}

/// What the findings of an object add up to.
struct Totals<'c> {
    case: &'c Case<'c, FromFile>,
    findings: usize,
    of_fields: Vec<Total>,
}

impl FindingRules {
    pub(crate) fn decide(&self, case: &Case<'_, FromFile>) -> Level {
        let most_serious = self.conditions.first().map(|one| one.verdict);
        let is_decided = |totals: &Totals<'_>| {
            let mut own = self
                .conditions
                .iter()
                .take_while(|one| Some(one.verdict) == most_serious);
            own.any(|condition| totals.meet(condition))
        };
        // More than its highest minimum decides nothing, and collecting distinct values is slow.
        let totals = self.totals(case, |measure| self.highest_minimum(measure), is_decided);
        let met = self.conditions.iter().find(|one| totals.meet(one));
        met.map_or(self.normal, |condition| condition.verdict)
    }

    /// As in `score 170 from 3 findings, AT_RISK from 100`. Without an alarm, describes the condition that is closest to being met.
    pub(crate) fn why(&self, case: &Case<'_, FromFile>) -> Option<String> {
        let totals = self.totals(case, |_| f64::INFINITY, |_| false);
        let met = self.conditions.iter().find(|one| totals.meet(one));
        let closest = || {
            let started = self
                .conditions
                .iter()
                .filter(|one| totals.progress(one) > 0.0);
            started.max_by(|a, b| totals.progress(a).total_cmp(&totals.progress(b)))
        };
        met.or_else(closest)
            .map(|condition| totals.describe(condition))
    }

    /// Reads findings until the totals are enough.
    fn totals<'c>(
        &self,
        case: &'c Case<'c, FromFile>,
        limit_of: impl Fn(Measure) -> f64,
        are_enough: impl Fn(&Totals<'_>) -> bool,
    ) -> Totals<'c> {
        let mut totals = Totals::new(case);
        for measure in self.measures().filter(|one| *one != Measure::Sensors) {
            if totals
                .of_fields
                .iter()
                .all(|total| total.measure != measure)
            {
                totals
                    .of_fields
                    .push(Total::new(measure, limit_of(measure)));
            }
        }
        if totals.of_fields.is_empty() || are_enough(&totals) {
            return totals;
        }
        case.read_findings(|finding| {
            totals.findings += 1;
            totals
                .of_fields
                .iter_mut()
                .for_each(|total| total.add(finding));
            // The sensors need not be counted again after each finding.
            match totals.findings.is_power_of_two() && are_enough(&totals) {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        totals
    }

    fn highest_minimum(&self, measure: Measure) -> f64 {
        let minimums = self.conditions.iter().flat_map(|one| &one.minimums);
        let own = minimums.filter(|(own, _)| *own == measure);
        own.map(|(_, minimum)| *minimum).fold(0.0, f64::max)
    }

    fn measures(&self) -> impl Iterator<Item = Measure> {
        let minimums = self.conditions.iter().flat_map(|one| &one.minimums);
        minimums.map(|(measure, _)| *measure)
    }

    /// The fields that are added up.
    pub(crate) fn summed_fields(&self) -> impl Iterator<Item = usize> {
        self.measures().filter_map(|measure| match measure {
            Measure::Sum(field) => Some(field),
            _ => None,
        })
    }

    /// A hash of the fields whose distinct values count, apart from the one that identifies a finding.
    pub(crate) fn group_of(&self, finding: &Read<'_>) -> u64 {
        let mut hasher = DefaultHasher::new();
        for measure in self.measures() {
            if let Measure::Distinct(field) = measure
                && field != self.name
            {
                finding.value_as_text(field).hash(&mut hasher);
            }
        }
        hasher.finish()
    }

    /// Does this field tell findings apart, or count towards a verdict?
    pub(crate) fn uses(&self, field: usize) -> bool {
        let counts = |one| one == Measure::Distinct(field) || one == Measure::Sum(field);
        field == self.name || self.measures().any(counts)
    }

    /// The fewest sensors that can raise an alarm. `agent_field` is the place of `agent_id`.
    pub(crate) fn sensors_for_alarm(&self, agent_field: usize) -> usize {
        let needed = |condition: &Condition| {
            let of_sensors = condition.minimums.iter().filter(|(measure, _)| {
                [Measure::Sensors, Measure::Distinct(agent_field)].contains(measure)
            });
            of_sensors.map(|(_, minimum)| *minimum).fold(1.0, f64::max)
        };
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "these minimums are small whole numbers"
        )]
        let needed = self.conditions.iter().map(|one| needed(one) as usize);
        needed.min().unwrap_or(1)
    }

    /// What a verdict needs, in words; `None` if it is never decided.
    pub(crate) fn describe(&self, verdict: Level, field_names: &[&str]) -> Option<String> {
        let own = self.conditions.iter().filter(|one| one.verdict == verdict);
        let words = |(measure, minimum): &(Measure, f64)| words(*measure, *minimum, field_names);
        let text = own
            .map(|one| one.minimums.iter().map(words).join(" and "))
            .join(", or ");
        (!text.is_empty()).then_some(text)
    }
}

/// As in `findings of 2 sensors, COMPROMISED from 2`, for a file whose verdicts only have `votes`.
pub(crate) fn why_by_sensors(case: &Case<'_, FromFile>, verdict: Level, needed: u32) -> String {
    Totals::new(case).describe(&Condition {
        verdict,
        minimums: vec![(Measure::Sensors, needed.into())],
    })
}

impl Total {
    fn new(measure: Measure, limit: f64) -> Self {
        Self {
            measure,
            amount: 0.0,
            values: BTreeSet::new(),
            limit,
        }
    }

    fn add(&mut self, finding: &Read<'_>) {
        match self.measure {
            Measure::Sensors => {}
            Measure::Distinct(_) if self.amount >= self.limit => {}
            Measure::Sum(field) => self.amount += finding.number(field).unwrap_or_default(),
            Measure::Distinct(field) => {
                let text = finding.value_as_text(field);
                for value in text.iter().flat_map(|text| text_list::values_of(text)) {
                    if !self.values.contains(&*value) {
                        self.values.insert(value.into_owned());
                        self.amount += 1.0;
                    }
                }
            }
        }
    }
}

impl<'c> Totals<'c> {
    fn new(case: &'c Case<'c, FromFile>) -> Self {
        Self {
            case,
            findings: 0,
            of_fields: Vec::new(),
        }
    }

    fn amount(&self, measure: Measure, verdict: Level) -> f64 {
        if measure == Measure::Sensors {
            let supports = |vote: &Vote| matches!(vote, Vote::Verdict(own) if *own == verdict || own.severity() > verdict.severity());
            return self
                .case
                .votes()
                .filter(|vote| supports(&vote.value))
                .count() as f64;
        }
        let total = self.of_fields.iter().find(|total| total.measure == measure);
        total.map_or(0.0, |total| without_noise(total.amount))
    }

    fn meet(&self, condition: &Condition) -> bool {
        let mut minimums = condition.minimums.iter();
        minimums.all(|(measure, minimum)| self.amount(*measure, condition.verdict) >= *minimum)
    }

    /// The average share that the measures have of their minimums.
    fn progress(&self, condition: &Condition) -> f64 {
        let shares = (condition.minimums.iter()).map(|(measure, minimum)| {
            (self.amount(*measure, condition.verdict) / minimum).min(1.0)
        });
        shares.sum::<f64>() / condition.minimums.len() as f64
    }

    /// As in ` (discovery, execution)`, if that is short.
    fn list_values(&self, measure: Measure) -> Option<String> {
        let total = self
            .of_fields
            .iter()
            .find(|total| total.measure == measure)?;
        let list = total
            .values
            .iter()
            .map(|value| without_secrets(value))
            .join(", ");
        (1..=MAX_LIST_BYTES)
            .contains(&list.len())
            .then(|| format!(" ({list})"))
    }

    fn describe(&self, condition: &Condition) -> String {
        let amounts = condition.minimums.iter().map(|(measure, _)| {
            let amount = self.amount(*measure, condition.verdict);
            let words = words(*measure, amount, &shape().field_names);
            match (measure, self.findings) {
                (Measure::Sum(_), 1) => format!("{words} from 1 finding"),
                (Measure::Sum(_), findings) => format!("{words} from {findings} findings"),
                _ => words + &self.list_values(*measure).unwrap_or_default(),
            }
        });
        let minimums = condition
            .minimums
            .iter()
            .map(|(_, minimum)| label(*minimum));
        let verdict = condition.verdict.name();
        format!(
            "{}, {verdict} from {}",
            { amounts }.join(" and "),
            { minimums }.join(" and ")
        )
    }
}

fn words(measure: Measure, amount: f64, field_names: &[&str]) -> String {
    let amount = label(amount);
    let s = if amount == "1" { "" } else { "s" };
    match measure {
        Measure::Sensors => format!("findings of {amount} sensor{s}"),
        Measure::Distinct(field) => format!("{amount} value{s} of {}", field_names[field]),
        Measure::Sum(field) => format!("{} {amount}", field_names[field]),
    }
}
