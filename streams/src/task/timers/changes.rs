//! Changes of timers in the current epoch. Most timers are not due soon and are kept in an unsorted list until the
//! epoch is closed. A timer that is added and fires within the epoch, as many do in a backlog, leaves no row.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{Timer, parse, row_key};
use crate::store::rows::{ROW_BYTES, Rows};

/// When due timers are sorted, timers that become due within this time are sorted as well. So the unsorted list is
/// searched at most once per second.
const SOON_MS: i64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// The timer is set, and was not cancelled before in this epoch.
    Added,
    SetAgain,
    Cancelled,
}

/// The last change of each timer that was set or cancelled.
#[derive(Debug)]
pub(super) struct TimerChanges {
    /// Timers due up to `sorted_until_ms`.
    sorted: BTreeMap<Timer, Change>,
    sorted_until_ms: i64,
    /// Index rows of the timers that are due after `sorted_until_ms`.
    unsorted: Rows,
    /// The earliest due time in `unsorted`.
    unsorted_ms: i64,
    /// May a timer that counts as added have a row from an earlier epoch?
    pub(super) may_repeat: bool,
}

impl Default for TimerChanges {
    fn default() -> Self {
        Self {
            sorted: BTreeMap::new(),
            sorted_until_ms: i64::MIN,
            unsorted: Rows::default(),
            unsorted_ms: i64::MAX,
            may_repeat: false,
        }
    }
}

impl TimerChanges {
    pub(super) fn put(&mut self, due_ms: i64, key: &[u8], armed: bool) {
        if due_ms <= self.sorted_until_ms {
            self.put_sorted((due_ms, key.to_vec()), armed);
        } else {
            self.unsorted_ms = self.unsorted_ms.min(due_ms);
            push(&mut self.unsorted, (due_ms, key), armed);
        }
    }

    fn put_sorted(&mut self, timer: Timer, armed: bool) {
        match self.sorted.entry(timer) {
            Entry::Vacant(new) => {
                new.insert(if armed {
                    Change::Added
                } else {
                    Change::Cancelled
                });
            }
            Entry::Occupied(known)
                if !armed && *known.get() == Change::Added && !self.may_repeat =>
            {
                known.remove();
            }
            Entry::Occupied(mut known) => {
                known.insert(if armed {
                    Change::SetAgain
                } else {
                    Change::Cancelled
                });
            }
        }
    }

    /// Sorts all timers that are due at `now_ms`.
    pub(super) fn sort_until(&mut self, now_ms: i64) {
        if now_ms < self.unsorted_ms {
            return;
        }
        self.sorted_until_ms = now_ms.saturating_add(SOON_MS);
        self.unsorted_ms = i64::MAX;
        for (row, value) in std::mem::take(&mut self.unsorted).iter() {
            if let Some((due_ms, key)) = parse(row) {
                self.put(due_ms, key, value.is_some());
            }
        }
    }

    /// The sorted timers from `from` on; `true` if set, `false` if cancelled.
    pub(super) fn sorted(&self, from: Timer) -> impl Iterator<Item = ((i64, &[u8]), bool)> {
        let timers = self.sorted.range(from..);
        timers.map(|((due_ms, key), change)| ((*due_ms, &key[..]), *change != Change::Cancelled))
    }

    /// The earliest due time of the unsorted timers.
    pub(super) fn unsorted_ms(&self) -> i64 {
        self.unsorted_ms
    }

    /// Estimated memory of the changes, in bytes.
    pub(super) fn memory(&self) -> usize {
        /// Estimated size of a timer in the map, in bytes.
        const SORTED_BYTES: usize = 160;
        let unsorted = self.unsorted.bytes() + self.unsorted.len() * ROW_BYTES;
        self.sorted.len() * SORTED_BYTES + unsorted
    }

    /// Returns the rows of all changes, sorted, and removes them.
    pub(super) fn close_epoch(&mut self) -> Rows {
        let mut rows = std::mem::take(&mut self.unsorted);
        self.unsorted_ms = i64::MAX;
        self.may_repeat = false;
        for ((due_ms, key), change) in std::mem::take(&mut self.sorted) {
            push(&mut rows, (due_ms, &key), change != Change::Cancelled);
        }
        rows.sort();
        rows
    }
}

fn push(rows: &mut Rows, (due_ms, key): (i64, &[u8]), armed: bool) {
    rows.push(&row_key(due_ms, key), armed.then_some(&[]));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_timer_leaves_no_row_only_if_it_was_added_and_cancelled_in_the_epoch() {
        for (steps, may_repeat, expected) in [
            ("+", false, Some(true)),
            ("+-", false, None),
            ("+-+", false, Some(true)),
            ("-+", false, Some(true)),
            ("-+-", false, Some(false)),
            ("+-", true, Some(false)),
        ] {
            for sorted_after in 0..steps.len() {
                let mut changes = TimerChanges {
                    may_repeat,
                    ..TimerChanges::default()
                };
                for (number, step) in steps.chars().enumerate() {
                    changes.put(5, b"a", step == '+');
                    if number == sorted_after {
                        changes.sort_until(5);
                    }
                }
                let row = changes
                    .close_epoch()
                    .iter()
                    .next()
                    .map(|(_, value)| value.is_some());
                assert_eq!(row, expected, "{steps}, sorted after step {sorted_after}");
            }
        }
    }

    proptest! {
        #[test]
        fn behaves_like_a_map(
            steps in proptest::collection::vec((0..5_000_i64, 0..3_u8, any::<bool>(), any::<bool>()), 0..100),
        ) {
            let (mut changes, mut map) = (TimerChanges::default(), BTreeMap::new());
            changes.may_repeat = true;
            for (ms, key, armed, look) in steps {
                if !look {
                    changes.put(ms, &[key], armed);
                    map.insert((ms, vec![key]), armed);
                    continue;
                }
                changes.sort_until(ms);
                prop_assert!(changes.unsorted_ms() > ms);
                let due = map.iter().take_while(|((due_ms, _), _)| *due_ms <= ms);
                let due = due.map(|((due_ms, key), armed)| ((*due_ms, &key[..]), *armed));
                let sorted = changes.sorted((0, vec![])).take_while(|((due_ms, _), _)| *due_ms <= ms);
                prop_assert!(sorted.eq(due));
                let next = map.keys().find(|(due_ms, _)| *due_ms > ms).map(|(due_ms, _)| *due_ms);
                let sorted = changes.sorted((ms + 1, vec![])).next().map_or(i64::MAX, |((due_ms, _), _)| due_ms);
                prop_assert!(sorted.min(changes.unsorted_ms()) <= next.unwrap_or(i64::MAX));
            }
            let rows = changes.close_epoch();
            let expected = map.iter().map(|((due_ms, key), armed)| (row_key(*due_ms, key), *armed));
            prop_assert!(rows.iter().map(|(key, value)| (key.into(), value.is_some())).eq(expected));
            prop_assert_eq!((changes.memory(), changes.close_epoch().len()), (0, 0));
        }
    }
}
