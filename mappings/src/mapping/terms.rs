//! What mappings need to know about the scenario: its verdicts, and the fields of its reports.

use std::collections::HashMap;

use common::schema::{Severity, Verdict};
use serde_json::Value;

use super::{Mapping, VerdictRule, file::KEYS_OF_SOME_FIELDS, selectors::as_text};

/// Orders verdicts: by their severity, and then by whether they are routine.
pub(crate) type Rank = (Severity, bool);
/// The rank of a verdict that reports nothing.
const NORMAL: Rank = (Severity::Normal, false);

#[derive(Debug, Clone, Copy)]
pub(crate) struct RankedVerdict {
    pub(crate) name: &'static str,
    pub(crate) rank: Rank,
}

impl RankedVerdict {
    /// Is it an alarm, or a routine verdict?
    pub(crate) fn is_trouble(self) -> bool {
        self.rank != NORMAL
    }

    pub(crate) fn is_alarm(self) -> bool {
        self.rank.0 != Severity::Normal
    }
}

#[derive(Debug)]
pub(crate) struct ScenarioTerms {
    verdicts: Vec<RankedVerdict>,
    /// The Avro type of each field of a report, such as `double`, without null.
    pub(crate) types: HashMap<String, String>,
    /// The fields of a report that get the rule of an event.
    pub(crate) rule_fields: Vec<&'static str>,
    /// A service that does not vote has no schema of reports.
    takes_any_field: bool,
}

impl ScenarioTerms {
    /// The terms of a scenario with the verdicts `V` and this schema of reports.
    pub(crate) fn of<V: Verdict>(schema: &str) -> Self {
        let verdicts = V::all().iter().map(|verdict| RankedVerdict {
            name: verdict.name(),
            rank: (verdict.severity(), verdict.is_routine()),
        });
        Self::new(verdicts.collect(), schema)
    }

    /// The terms of a service that does not vote. It gets each field as the mapping finds it.
    pub(crate) fn of_service() -> Self {
        let verdict = |name, severity| RankedVerdict {
            name,
            rank: (severity, false),
        };
        let verdicts = vec![
            verdict("NORMAL", Severity::Normal),
            verdict("ALARM", Severity::Critical),
        ];
        Self {
            takes_any_field: true,
            ..Self::new(verdicts, "")
        }
    }

    fn new(verdicts: Vec<RankedVerdict>, schema: &str) -> Self {
        let schema: Value = serde_json::from_str(schema).unwrap_or_default();
        let fields = schema["fields"].as_array().into_iter().flatten();
        let types: HashMap<_, _> = fields.map(name_and_type).collect();
        let mut rule_fields = vec!["attack_kind", "reason"];
        rule_fields.retain(|name| types.get(*name).is_some_and(|kind| kind == "string"));
        Self {
            verdicts,
            types,
            rule_fields,
            takes_any_field: false,
        }
    }

    /// The type of a field, as in [`Self::types`]; `None` if reports do not have the field.
    pub(crate) fn type_of(&self, field: &str) -> Option<&str> {
        let known = self.types.get(field).map(String::as_str);
        known.or(self.takes_any_field.then_some("any"))
    }

    /// The verdict for a word of a mapping. `normal` is the first normal verdict, and `alarm` the first of the most serious ones.
    pub(crate) fn verdict(&self, word: &str) -> Option<RankedVerdict> {
        let mut all = self.verdicts.iter().copied();
        match word {
            "normal" => all.find(|verdict| verdict.rank == NORMAL),
            "alarm" => all.rev().max_by_key(|verdict| verdict.rank),
            name => self.named(name),
        }
    }

    pub(crate) fn named(&self, name: &str) -> Option<RankedVerdict> {
        let mut all = self.verdicts.iter().copied();
        all.find(|verdict| verdict.name == name)
    }

    /// Fails if a mapping names a verdict or a field that the scenario lacks.
    pub(super) fn check(&self, mapping: &Mapping) -> Result<(), String> {
        if let VerdictRule::Table { words, .. } = &mapping.verdict {
            words.values().try_for_each(|word| self.check_word(word))?;
        }
        let mut required = mapping.fields.iter().filter(|field| !field.is_optional);
        match required.find(|field| self.type_of(&field.name).is_none()) {
            Some(field) if KEYS_OF_SOME_FIELDS.contains(&&*field.name) => Err(format!(
                "the reports of this scenario have no field {}: if you mean the key with that name, move it above [fields]",
                field.name
            )),
            Some(field) => Err(format!(
                "the reports of this scenario have no field {}: remove it, or move it to [optional_fields]",
                field.name
            )),
            None => Ok(()),
        }
    }

    fn check_word(&self, word: &str) -> Result<(), String> {
        if word == "skip" || self.verdict(word).is_some() {
            return Ok(());
        }
        let names: Vec<&str> = self.verdicts.iter().map(|verdict| verdict.name).collect();
        Err(format!(
            "{word} is not a verdict: write normal, alarm, skip, {}",
            names.join(", ")
        ))
    }
}

/// The name of a field of an Avro schema, and its type without `null`.
fn name_and_type(field: &Value) -> (String, String) {
    let mut kinds = field["type"].as_array().into_iter().flatten();
    let kind = kinds.find(|kind| *kind != "null").unwrap_or(&field["type"]);
    (as_text(&field["name"]), as_text(kind))
}
