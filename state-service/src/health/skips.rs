//! Counts the records of an agent that its mapping could not judge, and finds out whether that makes it blind. This code is pure, and times
//! are in ms since 1970.

use std::collections::BTreeMap;

use mappings::{AgentSkips, SkipCause};
use serde::{Deserialize, Serialize};

/// An absent field is forgotten when no record has needed it for this long, in ms.
const REMEMBERED_MS: i64 = 24 * 3_600_000;

/// What one instance has skipped of an agent's records. The causes come from mappings, so their number has a bound.
#[derive(Debug, Default)]
pub(super) struct SkipLog {
    /// The number of records for each cause.
    pub(super) counts: BTreeMap<String, u64>,
    pub(super) fields: NeededFields,
}

/// The fields that an agent's records have needed to be judged, by their paths.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct NeededFields(BTreeMap<String, NeededField>);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct NeededField {
    /// When a record last had it.
    present_ms: Option<i64>,
    /// The first and the last record without it since then.
    absent_ms: Option<(i64, i64)>,
}

impl SkipLog {
    /// The order of the records within `skips` is not known, so a field that one of them has is not absent.
    pub(super) fn add(&mut self, skips: &AgentSkips, now_ms: i64) {
        for (cause, count) in &skips.counts {
            *self.counts.entry(cause.to_string()).or_default() += count;
            if let SkipCause::FieldAbsent(path) = cause {
                self.fields.note_absent(path, now_ms);
            }
        }
        for path in skips.present_fields() {
            self.fields.note_present(path, now_ms);
        }
    }
}

impl NeededFields {
    pub(super) fn note_absent(&mut self, path: &str, now_ms: i64) {
        let absent_ms = &mut self.0.entry(path.to_owned()).or_default().absent_ms;
        let recent = absent_ms.filter(|(_, last_ms)| now_ms - last_ms < REMEMBERED_MS);
        *absent_ms = Some((recent.map_or(now_ms, |(first_ms, _)| first_ms), now_ms));
    }

    fn note_present(&mut self, path: &str, now_ms: i64) {
        let present = NeededField {
            present_ms: Some(now_ms),
            absent_ms: None,
        };
        self.0.insert(path.to_owned(), present);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds what another instance has seen of the same agent.
    pub(super) fn merge(&mut self, other: Self) {
        for (path, other) in other.0 {
            let own = self.0.entry(path).or_default();
            own.present_ms = own.present_ms.max(other.present_ms);
            let absences = [own.absent_ms, other.absent_ms].into_iter().flatten();
            let lasting = absences.filter(|(_, last_ms)| Some(*last_ms) > own.present_ms);
            own.absent_ms = lasting.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        }
    }

    /// The field that records have lacked for the longest time, while none had it. Also returns that time, in ms.
    pub(super) fn longest_absence(&self, now_ms: i64) -> Option<(&str, i64)> {
        let absences = self.0.iter().filter_map(|(path, field)| {
            let (first_ms, last_ms) = field.absent_ms?;
            let since_ms = field
                .present_ms
                .map_or(first_ms, |at_ms| at_ms.max(first_ms));
            (now_ms - last_ms < REMEMBERED_MS).then_some((path.as_str(), now_ms - since_ms))
        });
        absences.max_by_key(|(_, lasted_ms)| *lasted_ms)
    }
}

#[test]
fn a_field_is_absent_until_a_record_has_it_on_any_instance() {
    // The minutes of the records on each instance, negative for those without the field, and the minutes of its absence at 60.
    let cases: [([&[i64]; 2], Option<i64>); 7] = [
        ([&[10], &[]], None),
        ([&[10, -20], &[]], Some(40)),
        ([&[-20, -30, 40], &[]], None),
        ([&[-20, 30, -58], &[]], Some(2)),
        ([&[-20], &[30]], None),
        ([&[-20, -50], &[30]], Some(30)),
        ([&[-20], &[10, -40]], Some(40)),
    ];
    for (instances, expected) in cases {
        let mut all = NeededFields::default();
        for minutes in instances {
            let mut own = NeededFields::default();
            for minute in minutes {
                match minute {
                    ..0 => own.note_absent("level", -minute * 60_000),
                    _ => own.note_present("level", minute * 60_000),
                }
            }
            all.merge(own);
        }
        let lasted = all.longest_absence(3_600_000).map(|(_, ms)| ms / 60_000);
        assert_eq!(lasted, expected, "{instances:?}");
        assert_eq!(all.longest_absence(3_600_000 + REMEMBERED_MS), None);
    }
}
