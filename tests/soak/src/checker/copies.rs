//! Checks that each report in the topic of `--source-topic` is copied to the reports topic exactly once.
//!
//! The generator uses the value of such a report for no other record.

use std::collections::HashMap;

use e2e::topics::Record;

use super::{Class, Finding, ledger::content};

const CHECK: &str = "copies";

/// For the hash of each value in the source topic: how often it is there, minus the number of its copies.
#[derive(Debug, Default)]
pub(super) struct Copies(HashMap<u64, i64>);

impl Copies {
    /// Takes the new records of the source topic.
    pub(super) fn expect(&mut self, originals: &[Record]) {
        for original in originals {
            *self.0.entry(hash(original)).or_default() += 1;
        }
    }

    /// Takes a record of the reports topic. Returns whether it is a copy.
    pub(super) fn count(&mut self, record: &Record) -> bool {
        let missing = self.0.get_mut(&hash(record));
        missing.map(|missing| *missing -= 1).is_some()
    }

    pub(super) fn missing(&self) -> usize {
        self.0.values().filter(|missing| **missing > 0).count()
    }

    pub(super) fn check(&self) -> Vec<Finding> {
        let doubled = self.0.values().filter(|missing| **missing < 0).count();
        let counts = [
            (Class::Lost, self.missing(), "were not copied"),
            (Class::Doubled, doubled, "were copied twice"),
        ];
        let wrong = counts.into_iter().filter(|(_, count, _)| *count > 0);
        let finding = |(class, count, what)| {
            let what = format!("{count} records of the source topic {what}");
            Finding::new(class, CHECK, what)
        };
        wrong.map(finding).collect()
    }
}

/// A copy has another key.
fn hash(record: &Record) -> u64 {
    content(None, record.value.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_original_needs_one_copy() {
        let record = |key: &str, value: &str| Record {
            partition: 0,
            offset: 0,
            key: Some(key.into()),
            value: Some(value.into()),
            timestamp_ms: None,
        };
        for (found, expected) in [
            (&["a", "other", "b"][..], &[][..]),
            (&["a"], &[Class::Lost]),
            (&["a", "b", "a"], &[Class::Doubled]),
        ] {
            let mut copies = Copies::default();
            copies.expect(&[record("agent", "a"), record("agent", "b")]);
            for value in found {
                assert_eq!(copies.count(&record("site", value)), *value != "other");
            }
            let classes = Vec::from_iter(copies.check().iter().map(|finding| finding.class));
            assert_eq!(classes, expected, "{found:?}");
        }
    }
}
