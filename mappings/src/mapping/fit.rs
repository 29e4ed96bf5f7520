//! Finds mappings whose reports the scenario cannot read, before a monitor sends one.
//!
//! The scenario's Rust type decides which fields a report by HTTP needs, not its Avro schema. So this lets that type read a
//! sample of each report that a mapping can write.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::{Mapping, VerdictRule, catalogue::Catalogue};
use crate::fields::Fields;

impl Catalogue {
    /// One sentence for each of the user's mappings whose reports cannot be read as `R`.
    pub(crate) fn unreadable<R: DeserializeOwned>(&self) -> Vec<String> {
        let own = self.own();
        own.filter_map(|mapping| self.why_unreadable::<R>(mapping))
            .collect()
    }

    pub(crate) fn why_unreadable<R: DeserializeOwned>(&self, mapping: &Mapping) -> Option<String> {
        let mut verdicts = self.verdicts_of(mapping).into_iter();
        let why = verdicts.find_map(|verdict| self.mistake::<R>(mapping, verdict))?;
        Some(format!("mapping {}: {why}", mapping.name))
    }

    /// The verdicts in the reports of a mapping. Without the table `[verdicts]`, each item is an alarm.
    fn verdicts_of(&self, mapping: &Mapping) -> Vec<&'static str> {
        let words = match &mapping.verdict {
            VerdictRule::Table { words, .. } => words.values().map(String::as_str).collect(),
            VerdictRule::AlarmUntil(_) => vec!["alarm"],
        };
        let known = words
            .into_iter()
            .filter_map(|word| self.terms.verdict(word));
        known.map(|verdict| verdict.name).collect()
    }

    /// Other errors than these two can be caused by the sample's invented values, so they do not count.
    fn mistake<R: DeserializeOwned>(&self, mapping: &Mapping, verdict: &str) -> Option<String> {
        let sample = Fields::from(self.sample(mapping, verdict));
        let error = sample.read::<R>(|_| false).err()?;
        if let Some(field) = error.strip_prefix("missing field ") {
            return Some(format!(
                "the scenario's reports need the field {field}, which this mapping does not write: add it to [fields], or make it \
                 optional in the scenario"
            ));
        }
        let is_about_verdict = error.starts_with("verdict: ") && !mapping.writes("verdict");
        is_about_verdict
            .then(|| format!("the scenario's reports cannot have the verdict {verdict} ({error})"))
    }

    /// A report with all fields that the mapping and the API can write.
    fn sample(&self, mapping: &Mapping, verdict: &str) -> Map<String, Value> {
        let mut sample = Map::new();
        for (name, value) in [
            ("object_id", json!("a")),
            ("agent_id", json!("a")),
            ("verdict", json!(verdict)),
            ("observed_at_ms", json!(1)),
            ("sequence", json!(1)),
        ] {
            sample.insert(name.to_owned(), value);
        }
        for (name, kind) in &self.terms.types {
            let is_rule_of_event =
                mapping.has_events() && ["attack_kind", "reason"].contains(&name.as_str());
            if mapping.writes(name) || is_rule_of_event {
                sample.insert(name.clone(), value_of(kind));
            }
        }
        sample
    }
}

impl Mapping {
    fn writes(&self, field: &str) -> bool {
        self.fields.iter().any(|rule| rule.name == field)
    }
}

/// A value of this Avro type, which is the name of a primitive type or the JSON of a complex one.
fn value_of(kind: &str) -> Value {
    match kind {
        "boolean" => json!(true),
        "int" | "long" | "float" | "double" => json!(1),
        "string" => json!("1"),
        complex => serde_json::from_str::<Value>(complex).unwrap_or_default()["symbols"][0].take(),
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::{super::terms::ScenarioTerms, *};

    engine::verdicts! {
        enum Pump { Fine = "FINE" Normal, Leaks = "LEAKS" Warning, Broken = "BROKEN" Critical }
    }

    #[derive(Deserialize)]
    #[serde(rename_all = "UPPERCASE")]
    enum Seen {
        Fine,
        Broken,
    }

    #[derive(Deserialize)]
    #[allow(dead_code, reason = "only its fields matter")]
    struct Report {
        object_id: String,
        verdict: Seen,
        is_running: bool,
        note: Option<String>,
    }

    const SCHEMA: &str = r#"{"fields": [{"name": "is_running", "type": "boolean"}, {"name": "note", "type": "string"}]}"#;

    #[test]
    fn a_field_or_a_verdict_that_the_scenario_cannot_read_is_named() {
        let file = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
        for (word, fields, expected) in [
            ("alarm", "is_running = '/on'", None),
            ("alarm", "", Some("need the field `is_running`")),
            (
                "LEAKS",
                "is_running = '/on'",
                Some("cannot have the verdict LEAKS"),
            ),
        ] {
            let text = format!(
                "object = '/id'\nverdict = '/ok'\n[verdicts]\ntrue = 'normal'\nfalse = '{word}'\n[fields]\n{fields}"
            );
            std::fs::write(file.path(), text).unwrap();
            let mappings =
                Catalogue::read(&[file.path().to_owned()], ScenarioTerms::of::<Pump>(SCHEMA))
                    .unwrap();
            let mistakes = mappings.unreadable::<Report>().concat();
            assert_eq!(mistakes.is_empty(), expected.is_none(), "{mistakes}");
            assert!(mistakes.contains(expected.unwrap_or("")), "{mistakes}");
        }
    }
}
