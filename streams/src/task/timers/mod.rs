//! Durable timers. Each timer is part of a value in the store (see [`super::processor::Value::timer_ms`]), so it
//! survives crashes and moves to other instances.
//!
//! Each store has an index of its timers. The key of an index row is the due time (big-endian, so that rows sort by
//! time) followed by the timer's key; the row has no value. The index is not in the changelog: a restore rebuilds it
//! from the values, and a bulk restore writes one row for many objects (see `ranges.rs`). Restores do not remove the
//! index rows of replaced timers, so a stale timer may fire; the processor checks the key's value. Memory holds only
//! uncommitted changes and the timers of the next second. These are read together, because each search of the index costs
//! as much as some hundred rows.

use std::{collections::BTreeSet, sync::Arc};

use changes::TimerChanges;
use itertools::Itertools as _;
use ranges::KeyRange;
use smallvec::SmallVec;

use super::epoch::TaskEpoch;
use crate::store::{self, OBJECT, Store, StoreError, TIMER, keys::NAMED, rows::Rows};

mod changes;
pub(crate) mod ranges;

/// The due time of a timer, in ms since 1970, and its key.
pub type Timer = (i64, Vec<u8>);

/// The key of an index row; nearly always short enough to be stored inline.
pub(crate) type RowKey = SmallVec<u8, INLINE_BYTES>;
const INLINE_BYTES: usize = 56;

/// A search of the index also reads the timers that are due within this time, in ms.
const READ_AHEAD_MS: i64 = 1_000;
/// Maximum number of timers that one search reads.
const READ_AHEAD_TIMERS: usize = 1_000;

/// Reads the timer of a stored value, in ms since 1970; `None` if the value has no timer.
pub type TimerOf = fn(&[u8]) -> Option<i64>;

/// The timer in the row with this key. The rows of named stores have none.
#[inline]
pub fn of_row(timer_of: TimerOf, key: &[u8], row: Option<&[u8]>) -> Option<i64> {
    row.filter(|_| !key.starts_with(NAMED)).and_then(timer_of)
}

/// The timers of a task.
#[derive(Debug)]
pub struct Timers {
    store: Arc<Store>,
    timer_of: TimerOf,
    staged: Option<Arc<TaskEpoch>>,
    /// Changes in the current epoch.
    changes: TimerChanges,
    /// Timers that are set, and that a search has read.
    upcoming: BTreeSet<Timer>,
    /// Has a search run since the last call of [`Self::newly_read`]?
    has_searched: bool,
    /// The time until which the last search has looked, in ms since 1970.
    searched_until_ms: i64,
    /// Where the next search begins; all timers before it are in `upcoming`. Without the key, each search would read the
    /// deleted rows of all timers that were taken in the same millisecond.
    position: Timer,
}

impl Timers {
    pub(crate) fn new(store: Arc<Store>, timer_of: TimerOf) -> Self {
        Self {
            store,
            timer_of,
            staged: None,
            changes: TimerChanges::default(),
            upcoming: BTreeSet::new(),
            has_searched: false,
            searched_until_ms: i64::MIN,
            position: (i64::MIN, Vec::new()),
        }
    }

    /// Sets a timer. `key` must be UTF-8. When the event has been handled, the value of `key` must report this timer
    /// ([`Value::timer_ms`](super::processor::Value::timer_ms)); otherwise the timer is lost when the store is
    /// restored.
    pub fn set(&mut self, key: &[u8], due_ms: i64) {
        self.changes.may_repeat = true;
        self.add(key, due_ms);
    }

    /// Like [`Self::set`], for a timer that is not set at present. It needs no row if it fires in this epoch.
    #[doc(hidden)]
    pub fn add(&mut self, key: &[u8], due_ms: i64) {
        let due_ms = sortable(due_ms);
        self.expect(due_ms, key);
        self.changes.put(due_ms, key, true);
    }

    /// Makes sure that a timer which is set is among the upcoming ones, or that the next search finds it.
    #[inline]
    fn expect(&mut self, due_ms: i64, key: &[u8]) {
        if (due_ms, key) >= (self.position.0, &self.position.1[..]) {
            return;
        }
        if due_ms <= self.searched_until_ms && self.upcoming.len() < 2 * READ_AHEAD_TIMERS {
            self.upcoming.insert((due_ms, key.to_vec()));
        } else {
            self.position = (due_ms, key.to_vec());
        }
    }

    /// Cancels the timer that was set for exactly this key and time.
    pub fn cancel(&mut self, key: &[u8], due_ms: i64) {
        let due_ms = sortable(due_ms);
        if self.upcoming.first().is_some_and(|first| first.0 <= due_ms) {
            self.upcoming.remove(&(due_ms, key.to_vec()));
        }
        self.changes.put(due_ms, key, false);
    }

    /// Estimated memory of the changes in the current epoch, including their rows.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.changes.memory()
    }

    /// Removes and returns up to `limit` timers that are due at `now_ms`, earliest first. More may be left if
    /// [`is_due`](Self::is_due) still returns `true`.
    pub(crate) fn take_due(&mut self, now_ms: i64, limit: usize) -> Result<Vec<Timer>, StoreError> {
        let mut due = Vec::new();
        while due.len() < limit && self.is_due(now_ms) {
            match self.upcoming.first() {
                Some(first) if *first < self.position => due.extend(self.upcoming.pop_first()),
                _ => self.read_ahead(now_ms)?,
            }
        }
        let range = due.iter().position(|(_, key)| KeyRange::of(key).is_some());
        // Timers after a range must wait, because timers of the range's objects may be due earlier.
        let behind = due.split_off(range.unwrap_or(due.len()));
        let mut left = limit;
        for (due_ms, key) in &behind {
            self.expect(*due_ms, key);
            if let Some(range) = KeyRange::of(key).filter(|_| left > 0) {
                self.cancel(key, *due_ms);
                left -= self.expand_range(range, *due_ms, left)?;
            }
        }
        for (due_ms, key) in &due {
            self.cancel(key, *due_ms);
        }
        // If the ranges were small, their timers fire now, so that no record comes before them.
        let left = left.saturating_sub(due.len());
        if !behind.is_empty() && left > 0 {
            due.extend(self.take_due(now_ms, left)?);
        }
        Ok(due)
    }

    /// May a timer be due at `now_ms`?
    #[inline]
    #[doc(hidden)]
    pub fn is_due(&self, now_ms: i64) -> bool {
        // The end of all times stands for no timer.
        self.next_due_ms() <= now_ms.min(i64::MAX - 1)
    }

    /// A time before which no timer is due, in ms since 1970.
    pub(crate) fn next_due_ms(&self) -> i64 {
        let first = self.upcoming.first().unwrap_or(&self.position);
        first.0.min(self.position.0)
    }

    /// The keys of the objects whose timers are due soon, once after each search.
    pub(crate) fn newly_read(&mut self) -> Option<impl Iterator<Item = &[u8]>> {
        let keys = self.upcoming.iter().map(|(_, key)| &key[..]);
        let keys = keys.filter(|key| KeyRange::of(key).is_none());
        std::mem::take(&mut self.has_searched).then_some(keys)
    }

    fn read_ahead(&mut self, now_ms: i64) -> Result<(), StoreError> {
        self.has_searched = true;
        self.searched_until_ms = now_ms.saturating_add(READ_AHEAD_MS);
        self.changes.sort_until(self.searched_until_ms);
        let (found, position) = self.search(self.searched_until_ms)?;
        self.position = position;
        // Replacing the upcoming timers loses none: the search began before all of them, so this search or a later one
        // finds them again.
        self.upcoming = BTreeSet::from_iter(found);
        Ok(())
    }

    /// Replaces the timer of a range by timers of its first `limit` objects, and one timer for the remaining range.
    /// Returns the number of objects that it read.
    fn expand_range(
        &mut self,
        range: KeyRange<'_>,
        due_ms: i64,
        limit: usize,
    ) -> Result<usize, StoreError> {
        let store = Arc::clone(&self.store);
        let mut looked_at = 0;
        store.scan(&store::row_key(OBJECT, range.first), |row, value| {
            let first = &row[1..];
            if first > range.last {
                return false;
            }
            if looked_at == limit {
                self.set(&KeyRange { first, ..range }.key(), due_ms);
                return false;
            }
            looked_at += 1;
            let timer_ms = (self.timer_of)(value).map(sortable);
            if let Some(due_ms) = timer_ms.filter(|due_ms| *due_ms <= range.until_ms) {
                self.set(first, due_ms);
            }
            true
        })?;
        Ok(looked_at)
    }

    /// The next timers that are due by `until_ms`, earliest first, and the position at which the next search must begin.
    fn search(&self, until_ms: i64) -> Result<(Vec<Timer>, Timer), StoreError> {
        let from_ms = self.position.0.max(0);
        let from = row_key(from_ms, &self.position.1);
        // Changes in memory take precedence over the store, and the current epoch over the one being committed.
        let staged = self.staged.iter();
        let staged = staged.flat_map(|epoch| epoch.timers.from(&from));
        let staged = staged.filter_map(|(row, value)| Some((parse(row)?, value.is_some())));
        let changes = self.changes.sorted((from_ms, self.position.1.clone()));
        let known = changes.merge_join_by(staged, |(a, _), (b, _)| a.cmp(b));
        let known = known.map(|either| either.reduce(|newer, _| newer));
        let mut known = known.peekable();
        let mut found = TimerSearch {
            until_ms,
            due: Vec::new(),
            next: (self.changes.unsorted_ms(), Vec::new()),
        };
        let mut goes_on = true;
        self.store.scan(&from, |row, _| {
            let Some(stored) = parse(row) else {
                return true;
            };
            let mut before = known.peeking_take_while(|(timer, _)| *timer < stored);
            goes_on = before.all(|(timer, armed)| found.add(timer, armed));
            let same = known.next_if(|(timer, _)| *timer == stored);
            goes_on = goes_on && found.add(stored, same.is_none_or(|(_, armed)| armed));
            goes_on
        })?;
        if goes_on {
            known.all(|(timer, armed)| found.add(timer, armed));
        }
        Ok((found.due, found.next))
    }

    /// Returns the changed index rows of the epoch, sorted.
    pub(crate) fn close_epoch(&mut self) -> Rows {
        self.changes.close_epoch()
    }

    pub(crate) fn stage(&mut self, epoch: Option<Arc<TaskEpoch>>) {
        self.staged = epoch;
    }

    pub(crate) fn abandon(&mut self) {
        *self = Self::new(Arc::clone(&self.store), self.timer_of);
    }
}

/// Replaces negative times by 0, because they would be sorted after positive ones. Timers before 1970 are due at once
/// in any case.
fn sortable(due_ms: i64) -> i64 {
    due_ms.max(0)
}

/// Key of the index row of a timer.
pub fn row_key(due_ms: i64, key: &[u8]) -> RowKey {
    let due = sortable(due_ms).to_be_bytes();
    let mut row = [0; INLINE_BYTES];
    let len = 1 + due.len() + key.len();
    let Some(short) = row.get_mut(..len) else {
        return [&[TIMER], &due[..], key].concat().into();
    };
    short[0] = TIMER;
    short[1..9].copy_from_slice(&due);
    short[9..].copy_from_slice(key);
    RowKey::inline_with_length(row, len)
}

/// Due time and key of an index row.
pub(crate) fn parse(row: &[u8]) -> Option<(i64, &[u8])> {
    let (due, key) = row.get(1..)?.split_first_chunk::<8>()?;
    Some((i64::from_be_bytes(*due), key))
}

/// Collects the timers that are due by `until_ms`, in their order.
struct TimerSearch {
    until_ms: i64,
    due: Vec<Timer>,
    /// Where the next search begins.
    next: Timer,
}

impl TimerSearch {
    /// Adds the next timer, unless it was cancelled. Returns `false` when the search is complete.
    fn add(&mut self, (due_ms, key): (i64, &[u8]), is_armed: bool) -> bool {
        let goes_on = due_ms <= self.until_ms && self.due.len() < READ_AHEAD_TIMERS;
        if !goes_on && due_ms < self.next.0 {
            self.next = (due_ms, key.to_vec());
        } else if goes_on && is_armed {
            self.due.push((due_ms, key.to_vec()));
        }
        goes_on
    }
}

#[cfg(test)]
mod tests;
