//! Checks that the reports topic has each acknowledged record of the soak exactly once. If the soak wrote a record to a
//! wrong partition, the record must also be on the right one, because the service forwards it.
//!
//! When a broker is killed, even an idempotent producer can write a record twice. Such copies are counted, but are not findings.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use e2e::topics::Record;

use super::{Class, Finding, input::Judged};

const CHECK: &str = "source";

/// A record that the soak has written.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// Partition and offset of the record; `None` if the brokers did not acknowledge it.
    pub at: Option<(i32, i64)>,
    /// Hash of the key and the value, from [`content`].
    pub content: u64,
}

/// Returns a hash of the key and the value.
pub fn content(key: Option<&[u8]>, value: Option<&[u8]>) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    value.hash(&mut hasher);
    hasher.finish()
}

/// The records that the soak has written, and which of them were found in the topic.
#[derive(Debug, Default)]
pub struct Ledger {
    written: HashMap<(i32, i64), u64>,
    /// Number of records that the brokers did not acknowledge, by their hash. It is unknown whether they are in the
    /// topic.
    uncertain: HashMap<u64, usize>,
    /// For records that were written to a wrong partition, by their hash: how often the soak wrote them, and how often
    /// the service forwarded them.
    misrouted: HashMap<u64, (usize, usize)>,
    /// Partition and hash of the records that were found.
    seen: HashSet<(i32, u64)>,
    twins: u64,
}

impl Ledger {
    /// Adds records that the soak has written.
    pub fn wrote(&mut self, records: Vec<Written>) {
        for record in records {
            match record.at {
                Some(at) => drop(self.written.insert(at, record.content)),
                None => *self.uncertain.entry(record.content).or_default() += 1,
            }
        }
    }

    /// Number of records that the soak's own producer has written twice.
    pub fn twins(&self) -> u64 {
        self.twins
    }

    /// Checks the new records of the reports topic. `records` must contain all of them: an acknowledged record that is
    /// missing counts as lost.
    pub fn check(&mut self, topic: &str, records: &[(Record, Judged)]) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut strangers = Vec::new();
        for (record, judged) in records.iter().filter(|(record, _)| !record.is_tick()) {
            let content = content(record.key.as_deref(), record.value.as_deref());
            let at = (record.partition, record.offset);
            let place = format!("{topic} partition {} offset {}", at.0, at.1);
            match self.written.remove(&at) {
                Some(written) if written == content => {
                    self.seen.insert((record.partition, content));
                    if matches!(judged, Judged::Misrouted(_)) {
                        self.misrouted.entry(content).or_default().0 += 1;
                    }
                }
                Some(_) => findings.push(Finding::new(
                    Class::Wrong,
                    CHECK,
                    format!(
                        "{place} was acknowledged for another record: {}",
                        record.key_text()
                    ),
                )),
                None => strangers.push((
                    content,
                    place,
                    record,
                    matches!(judged, Judged::Misrouted(_)),
                )),
            }
        }
        // A copy on the wrong partition must be known before its forwarded record.
        strangers.sort_by_key(|(.., is_misrouted)| !is_misrouted);
        for (content, place, record, is_misrouted) in strangers {
            findings.extend(self.stranger(content, &place, record, is_misrouted));
        }
        for ((partition, offset), _) in self.written.drain() {
            let what = format!("{topic} partition {partition} offset {offset} was acknowledged");
            findings.push(Finding::new(
                Class::Lost,
                CHECK,
                format!("{what}, and is not there"),
            ));
        }
        findings
    }

    /// Checks a record at an offset for which the soak's producer got no acknowledgement.
    fn stranger(
        &mut self,
        content: u64,
        place: &str,
        record: &Record,
        is_misrouted: bool,
    ) -> Option<Finding> {
        let is_forwarded = !is_misrouted
            && self
                .misrouted
                .get(&content)
                .is_some_and(|(owed, sent)| sent < owed);
        if !is_forwarded && self.seen.contains(&(record.partition, content)) {
            self.twins += 1;
            if let Some((owed, _)) = self.misrouted.get_mut(&content).filter(|_| is_misrouted) {
                *owed += 1;
            }
            return None;
        }
        if let Some((owed, sent)) = self.misrouted.get_mut(&content) {
            *sent += 1;
            return (*sent > *owed).then(|| {
                let what = format!(
                    "{place}: the misrouted record of {} was sent on {sent} times and written {owed} times",
                    record.key_text()
                );
                Finding::new(Class::Doubled, CHECK, what)
            });
        }
        if let Some(left) = self.uncertain.get_mut(&content).filter(|left| **left > 0) {
            *left -= 1;
            return None;
        }
        let what = format!("{place}: nobody wrote this record of {}", record.key_text());
        Some(Finding::new(Class::Wrong, CHECK, what))
    }

    /// Checks that each record on a wrong partition was forwarded. Call this when all records are processed.
    pub fn check_sent_on(&self) -> Vec<Finding> {
        let missing = self.misrouted.values().filter(|(owed, sent)| sent < owed);
        let missing: usize = missing.map(|(owed, sent)| owed - sent).sum();
        if missing == 0 {
            return Vec::new();
        }
        let what = format!("{missing} records on wrong partitions were not sent on");
        vec![Finding::new(Class::Lost, CHECK, what)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(partition: i32, offset: i64, value: &str) -> Record {
        Record {
            partition,
            offset,
            key: Some(b"site".to_vec()),
            value: Some(value.as_bytes().to_vec()),
            timestamp_ms: None,
        }
    }

    fn check(written: &[Record], found: &[(Record, Judged)]) -> Vec<Class> {
        let mut ledger = Ledger::default();
        let of = |r: &Record| Written {
            at: Some((r.partition, r.offset)),
            content: content(r.key.as_deref(), r.value.as_deref()),
        };
        ledger.wrote(written.iter().map(of).collect());
        let mut findings = ledger.check("reports", found);
        findings.extend(ledger.check_sent_on());
        findings.into_iter().map(|f| f.class).collect()
    }

    #[test]
    fn what_was_written_is_there_once_and_what_was_misrouted_once_more() {
        let good = |r| (r, Judged::Bad("truncated"));
        let misrouted = |r| (r, Judged::Misrouted(1));
        let (a, b) = (record(0, 0, "a"), record(0, 1, "b"));
        let on = |offset| record(1, offset, "b");
        let both = [a.clone(), b.clone()];
        for (name, found, classes) in [
            (
                "all",
                vec![good(a.clone()), misrouted(b.clone()), good(on(0))],
                vec![],
            ),
            (
                "lost",
                vec![misrouted(b.clone()), good(on(0))],
                vec![Class::Lost],
            ),
            (
                "not sent on",
                vec![good(a.clone()), misrouted(b.clone())],
                vec![Class::Lost],
            ),
            (
                "sent on twice",
                vec![
                    good(a.clone()),
                    misrouted(b.clone()),
                    good(on(0)),
                    good(on(1)),
                ],
                vec![Class::Doubled],
            ),
            (
                "a stranger",
                vec![
                    good(a.clone()),
                    misrouted(b.clone()),
                    good(on(0)),
                    good(record(1, 5, "x")),
                ],
                vec![Class::Wrong],
            ),
            (
                "another record",
                vec![good(record(0, 0, "x")), misrouted(b), good(on(0))],
                vec![Class::Wrong],
            ),
        ] {
            assert_eq!(check(&both, &found), classes, "{name}");
        }
    }
}
