//! What `verify` prints.

use std::{collections::BTreeMap, fmt::Write as _};

use common::{process::text::printable, schema::RulesInForce};
use engine::voting::audit::verify::{PublishedState, StateCheck, Unchecked};

use crate::cli::{archived_rules::only_in, offline::time};

/// The results of all objects.
#[derive(Clone)]
pub(super) struct VerifySummary {
    since_ms: i64,
    /// Number of records that were read from the reports topic.
    pub(super) reports: u64,
    right: u64,
    unchecked: BTreeMap<Unchecked, u64>,
    notes: Vec<String>,
    /// The time of each difference, and its line.
    differences: Vec<(i64, String)>,
}

impl VerifySummary {
    pub(super) fn new(since_ms: i64) -> Self {
        Self {
            since_ms,
            reports: 0,
            right: 0,
            unchecked: BTreeMap::new(),
            notes: Vec::new(),
            differences: Vec::new(),
        }
    }

    pub(super) fn note(&mut self, sentence: String) {
        self.notes.push(sentence);
    }

    pub(super) fn rules_changed(&mut self, old: &RulesInForce, new: &RulesInForce) {
        let what = match (
            only_in(&new.flags, &old.flags),
            only_in(&old.flags, &new.flags),
        ) {
            (Some(new), Some(old)) => format!("with {new} instead of {old}"),
            (Some(new), None) => format!("with {new}"),
            (None, Some(old)) => format!("without {old}"),
            (None, None) => return,
        };
        self.note(format!(
            "Rules changed: {}, instance {} started {what}",
            time(new.started_ms),
            new.instance
        ));
    }

    pub(super) fn add(
        &mut self,
        partition: i32,
        object_id: &str,
        published: &PublishedState,
        outcome: StateCheck,
    ) {
        match outcome {
            StateCheck::Right => self.right += 1,
            StateCheck::Unchecked(why) => *self.unchecked.entry(why).or_default() += 1,
            StateCheck::Differs(what) => {
                let line = format!(
                    "{object_id}  partition {partition}, offset {}: {what}",
                    published.offset
                );
                self.differences.push((published.written_ms, line));
            }
        }
    }

    pub(super) fn missing(&mut self, object_id: &str, at_ms: i64, what: &str) {
        self.differences
            .push((at_ms, format!("{object_id}  after its last state: {what}")));
    }

    pub(super) fn has_differences(&self) -> bool {
        !self.differences.is_empty()
    }

    pub(super) fn finish(mut self) -> String {
        let mut text = format!(
            "Since {} UTC: {} reports and commands\n",
            time(self.since_ms),
            self.reports
        );
        for note in &self.notes {
            _ = writeln!(text, "{}", printable(note));
        }
        _ = writeln!(text, "\nRight: {} transitions", self.right);
        for (why, count) in &self.unchecked {
            let why = match why {
                Unchecked::NoStateBefore => "the state before is compacted away, or cannot be read",
                Unchecked::EarlierRecord => "they come from records before the beginning",
                Unchecked::RulesChanged => "the rules were being changed",
            };
            _ = writeln!(text, "Not checked: {count}, because {why}");
        }
        _ = write!(text, "Differences: {}", self.differences.len());
        self.differences.sort();
        for (at_ms, line) in &self.differences {
            _ = write!(text, "\n  {}  {}", time(*at_ms), printable(line));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_from_outside_cannot_control_the_terminal() {
        let mut summary = VerifySummary::new(0);
        summary.note("\u{1b}[31m".to_owned());
        summary.missing("\u{202e}moc.elpmaxe", 0, "a deletion");
        let text = summary.finish();
        assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text}");
    }
}
