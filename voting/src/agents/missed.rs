//! The objects whose reports of trouble were forwarded too late to count. Only a running service forwards, so these reports have
//! mostly waited for the end of a stop. This is only in memory, and times are in ms since 1970.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A series of such reports ends after this time without one.
const QUIET_MS: i64 = 2 * 60_000;
/// Maximum number of objects that are named.
const MAX_OBJECTS: usize = 20;

/// One series of such reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedTrouble {
    /// The first objects that they were about.
    pub objects: BTreeSet<String>,
    /// Were there more objects than are listed?
    pub has_more_objects: bool,
    /// When the series began, in ms since 1970.
    pub first_ms: i64,
    last_ms: i64,
}

impl MissedTrouble {
    pub(crate) fn add(&mut self, object_id: &str, now_ms: i64) {
        if !self.is_recent(now_ms) {
            *self = Self {
                first_ms: now_ms,
                ..Self::default()
            };
        }
        self.last_ms = now_ms;
        self.add_object(object_id);
    }

    fn add_object(&mut self, object_id: &str) {
        if self.objects.contains(object_id) {
            return;
        }
        if self.objects.len() < MAX_OBJECTS {
            self.objects.insert(object_id.to_owned());
        } else {
            self.has_more_objects = true;
        }
    }

    /// Is the series still worth a warning?
    #[must_use]
    pub fn is_recent(&self, now_ms: i64) -> bool {
        !self.objects.is_empty() && (now_ms - self.last_ms).abs() < QUIET_MS
    }

    /// Adds the series of another instance.
    pub fn merge(&mut self, other: &Self) {
        self.first_ms = self.first_ms.min(other.first_ms);
        self.last_ms = self.last_ms.max(other.last_ms);
        self.has_more_objects |= other.has_more_objects;
        for object_id in &other.objects {
            self.add_object(object_id);
        }
    }
}

#[test]
fn a_series_names_some_objects_and_ends_after_a_quiet_time() {
    let mut missed = MissedTrouble::default();
    assert!(!missed.is_recent(0));
    for number in 0..30 {
        missed.add(&format!("site-{number}"), 1_000 + number);
    }
    assert_eq!(missed.objects.len(), MAX_OBJECTS);
    assert!(missed.has_more_objects && missed.first_ms == 1_000);
    missed.add("next", 2_000 + QUIET_MS);
    assert_eq!(Vec::from_iter(&missed.objects), ["next"]);
    assert!(!missed.has_more_objects && missed.first_ms == 2_000 + QUIET_MS);
}
