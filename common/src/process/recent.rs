//! A table of names that others choose, such as those of agents. It keeps the names that were used last.

use std::collections::{BTreeSet, HashMap};

/// Maximum number of names, apart from the pinned ones.
pub const MAX_NAMES: usize = 1_000;
/// Longer names are not stored; in bytes.
pub const MAX_NAME_BYTES: usize = 512;
/// A name is forgotten after this time without use, in ms.
const KEPT_FOR_MS: i64 = 24 * 3_600_000;

/// A value for each recently used name.
#[derive(Debug, Default)]
pub struct RecentNames<V> {
    /// Each value has the time of its last use, in ms since 1970.
    values: HashMap<String, (i64, V)>,
    pinned: BTreeSet<String>,
    /// When a name was last dropped for lack of room.
    overflowed_ms: Option<i64>,
}

impl<V: Default> RecentNames<V> {
    /// From now on, these names are never forgotten.
    pub fn pin(&mut self, names: BTreeSet<String>) {
        self.pinned = names;
    }

    /// The value of a name that is used at `now_ms`; `None` if the name is too long.
    pub fn entry(&mut self, name: &str, now_ms: i64) -> Option<&mut V> {
        if name.len() > MAX_NAME_BYTES {
            self.overflowed_ms = Some(now_ms);
            return None;
        }
        if !self.values.contains_key(name) {
            if self.values.len() >= MAX_NAMES + self.pinned.len() {
                self.drop_oldest(now_ms);
            }
            self.values.insert(name.to_owned(), Default::default());
        }
        let (used_ms, value) = self.values.get_mut(name)?;
        *used_ms = now_ms;
        Some(value)
    }

    /// Drops a quarter of the names at once, so that a flood of new names costs little for each.
    fn drop_oldest(&mut self, now_ms: i64) {
        let mut times: Vec<i64> = self.values.values().map(|(ms, _)| *ms).collect();
        let last_dropped_ms = *times
            .select_nth_unstable(self.pinned.len() + MAX_NAMES / 4)
            .1;
        (self.values).retain(|name, (ms, _)| *ms > last_dropped_ms || self.pinned.contains(name));
        if now_ms.saturating_sub(last_dropped_ms) < KEPT_FOR_MS {
            self.overflowed_ms = Some(now_ms);
        }
    }

    /// The names that are not forgotten at `now_ms`, in no order.
    pub fn iter(&self, now_ms: i64) -> impl Iterator<Item = (&str, &V)> {
        self.values.iter().filter_map(move |(name, (ms, value))| {
            let is_kept = now_ms.saturating_sub(*ms) < KEPT_FOR_MS || self.pinned.contains(name);
            is_kept.then_some((name.as_str(), value))
        })
    }

    /// Does [`Self::iter`] lack names, because there were too many or they were too long?
    #[must_use]
    pub fn is_truncated(&self, now_ms: i64) -> bool {
        (self.overflowed_ms).is_some_and(|ms| now_ms.saturating_sub(ms) < KEPT_FOR_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_come_and_go_cause_no_growth() {
        let mut names = RecentNames::<()>::default();
        names.pin(["expected".to_owned()].into());
        names.entry("expected", 0);
        for number in 0..100_000 {
            names.entry("steady", number / 10);
            names.entry(&format!("pod-{number}"), number / 10);
            assert!(names.values.len() <= MAX_NAMES + 1);
        }
        let kept = |now_ms| BTreeSet::from_iter(names.iter(now_ms).map(|(name, ())| name));
        assert!(kept(10_000).is_superset(&["expected", "steady", "pod-99999"].into()));
        assert!(names.is_truncated(10_000));
        assert_eq!(kept(10_000 + KEPT_FOR_MS), ["expected"].into());
        assert!(!names.is_truncated(10_000 + KEPT_FOR_MS));
    }
}
