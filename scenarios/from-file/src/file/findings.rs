//! Reads and checks the keys of a file that counts findings: `finding`, and the `when` of each verdict.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::Deserialize;
use toml::Spanned;

use super::{Mistakes, Type, Written, WrittenSeverity, WrittenVerdict};
use crate::{
    findings::{Condition, FindingRules, Measure},
    shape::Level,
};

/// One entry of `when`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WrittenCondition {
    votes: Option<u32>,
    #[serde(default)]
    distinct: BTreeMap<Spanned<String>, u32>,
    #[serde(default)]
    sum: BTreeMap<Spanned<String>, f64>,
}

impl Written {
    /// `None` unless the file counts findings.
    pub(super) fn findings(&self, mistakes: &mut Mistakes) -> Option<FindingRules> {
        let verdicts = self.verdicts.get_ref();
        let Some(name) = &self.finding else {
            for when in verdicts.iter().filter_map(|verdict| verdict.when.as_ref()) {
                let what =
                    "when: name the field that identifies a finding, such as finding = \"reason\"";
                mistakes.unless(false, when.span(), what);
            }
            return None;
        };
        self.reject_keys_for_votes(mistakes);
        let mut by_severity = Vec::from_iter(verdicts.iter().zip(0..=u8::MAX));
        by_severity.sort_by_key(|(verdict, index)| Reverse((verdict.severity, *index)));
        let mut conditions = Vec::new();
        for (verdict, index) in by_severity {
            let all = self.minimums_of(verdict, mistakes).into_iter();
            conditions.extend(all.map(|minimums| Condition {
                verdict: Level(index),
                minimums,
            }));
        }
        let what =
            "finding: say what raises an alarm, such as when = [{ votes = 2 }] in its verdict";
        mistakes.unless(!conditions.is_empty(), name.span(), what);
        let mut levels = verdicts.iter().zip((0..=u8::MAX).map(Level));
        let (_, normal) =
            levels.find(|(verdict, _)| verdict.severity == WrittenSeverity::Normal)?;
        Some(FindingRules {
            normal,
            name: self.declared_field(name, Some(Type::Text), mistakes),
            conditions,
        })
    }

    fn reject_keys_for_votes(&self, mistakes: &mut Mistakes) {
        let quorum = self.quorum.as_ref().filter(|quorum| *quorum.get_ref() != 0);
        let routine = self.routine_verdict().map(|verdict| verdict.name.span());
        for (key, at) in [
            ("quorum", quorum.map(Spanned::span)),
            (
                "without_votes",
                self.without_votes.as_ref().map(Spanned::span),
            ),
            ("rule", self.rule.as_ref().map(Spanned::span)),
            ("a routine verdict", routine),
        ] {
            if let Some(at) = at {
                mistakes.unless(
                    false,
                    at,
                    format!("{key} does not apply to findings: leave it out"),
                );
            }
        }
    }

    /// The minimums of each way to this verdict. `votes` is short for `when` with only that key.
    fn minimums_of(
        &self,
        verdict: &WrittenVerdict,
        mistakes: &mut Mistakes,
    ) -> Vec<Vec<(Measure, f64)>> {
        let Some(when) = &verdict.when else {
            let votes = verdict.votes.iter();
            return votes
                .map(|votes| vec![(Measure::Sensors, (*votes.get_ref()).into())])
                .collect();
        };
        let is_alarm = verdict.severity != WrittenSeverity::Normal;
        mistakes.unless(
            is_alarm,
            when.span(),
            "when: only an alarm can have conditions",
        );
        let what = "when: write votes in one of its entries, and not beside it";
        mistakes.unless(verdict.votes.is_none(), when.span(), what);
        let what = "when: list at least one entry, such as { votes = 2 }";
        mistakes.unless(!when.get_ref().is_empty(), when.span(), what);
        let entries = when.get_ref().iter();
        entries
            .map(|entry| self.minimums(entry, mistakes))
            .collect()
    }

    /// The keys of `distinct` and of `sum` keep the order of the file.
    fn minimums(
        &self,
        entry: &Spanned<WrittenCondition>,
        mistakes: &mut Mistakes,
    ) -> Vec<(Measure, f64)> {
        let WrittenCondition {
            votes,
            distinct,
            sum,
        } = entry.get_ref();
        let mut all = Vec::from_iter(votes.map(|votes| (0, Measure::Sensors, f64::from(votes))));
        for (name, minimum) in distinct {
            let field = match name.get_ref().as_str() {
                "agent_id" => self.place_of("agent_id"),
                _ => self.declared_field(name, None, mistakes),
            };
            all.push((
                name.span().start,
                Measure::Distinct(field),
                f64::from(*minimum),
            ));
        }
        for (name, minimum) in sum {
            let field = self.declared_field(name, Some(Type::Number), mistakes);
            all.push((name.span().start, Measure::Sum(field), *minimum));
        }
        let what = "when: an entry needs votes, distinct or sum";
        mistakes.unless(!all.is_empty(), entry.span(), what);
        let is_positive = |(.., minimum): &(_, _, f64)| *minimum > 0.0 && minimum.is_finite();
        mistakes.unless(
            all.iter().all(is_positive),
            entry.span(),
            "when: write numbers above 0",
        );
        all.sort_by_key(|(position, ..)| *position);
        all.into_iter()
            .map(|(_, measure, minimum)| (measure, minimum))
            .collect()
    }

    /// The place of one of the `[fields]` in a report.
    fn declared_field(
        &self,
        name: &Spanned<String>,
        wanted: Option<Type>,
        mistakes: &mut Mistakes,
    ) -> usize {
        let declared = self.fields.get(name);
        let is_right =
            declared.is_some_and(|declared| wanted.is_none_or(|wanted| wanted == *declared));
        let word = if wanted == Some(Type::Number) {
            "number"
        } else {
            "text"
        };
        mistakes.unless(
            is_right,
            name.span(),
            format!("add {} = \"{word}\" to [fields]", name.get_ref()),
        );
        self.place_of(name.get_ref())
    }

    /// The place of a field in a report that has a verdict.
    pub(super) fn place_of(&self, name: &str) -> usize {
        let standard = super::STANDARD_FIELDS.iter().map(|(name, _)| *name);
        let mut names = standard.chain(self.fields.keys().map(|name| name.get_ref().as_str()));
        names.position(|known| known == name).unwrap_or_default()
    }
}
