//! What `verify` prints.

use std::{collections::BTreeMap, fmt::Write as _};

use common::process::text::printable;
use voting::audit::{
    changelog::NotChecked,
    comparison::{Finding, Publication},
};

use crate::tools::offline::{archived_rules::ArchivedRules, time};

/// The results of all objects.
pub(super) struct VerifySummary {
    since_ms: i64,
    /// Number of records that were read from the reports topic.
    pub(super) reports: u64,
    right: u64,
    right_events: u64,
    unchecked: BTreeMap<NotChecked, u64>,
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
            right_events: 0,
            unchecked: BTreeMap::new(),
            notes: Vec::new(),
            differences: Vec::new(),
        }
    }

    pub(super) fn note(&mut self, sentence: String) {
        self.notes.push(sentence);
    }

    pub(super) fn rules_changed(&mut self, old: &ArchivedRules, new: &ArchivedRules) {
        let what = match (
            new.rules.missing_in(&old.rules),
            old.rules.missing_in(&new.rules),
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

    pub(super) fn add<T: Publication>(&mut self, finding: Finding) {
        match finding {
            Finding::Right if T::IS_STATE => self.right += 1,
            Finding::Right => self.right_events += 1,
            Finding::NotChecked(why) => *self.unchecked.entry(why).or_default() += 1,
            Finding::Difference(at_ms, line) => self.differences.push((at_ms, line)),
        }
    }

    pub(super) fn exit_code(&self) -> u8 {
        // Without the changelog, these records may as well be wrong.
        if self.unchecked.contains_key(&NotChecked::NoChangelog) {
            return 2;
        }
        u8::from(!self.differences.is_empty())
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
        _ = writeln!(
            text,
            "\nConfirmed events of incidents: {}",
            self.right_events
        );
        _ = writeln!(text, "Right: {} transitions", self.right);
        for (why, count) in &self.unchecked {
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
        summary.add::<common::schema::ObjectState>(Finding::Difference(
            0,
            "\u{202e}moc.elpmaxe".to_owned(),
        ));
        let text = summary.finish();
        assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text}");
    }
}
