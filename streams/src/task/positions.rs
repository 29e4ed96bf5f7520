//! What a task stores about its input partitions, besides the offset in its own partition: the offsets in added
//! partitions, and the bookmarks and topic ids that show whether a log was cut or replaced.

use std::{collections::BTreeMap, sync::Arc};

use common::kafka::bookmark::Bookmark;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::store::{
    INPUT, Store, StoreError,
    keys::{added_input_key, bookmark_key},
    origin::{InputChange, Origin},
    rows::Rows,
};

/// A command counts as issued at most this long after it is processed, in ms. Otherwise, one wrong clock would make all
/// later commands look old.
const MAX_AHEAD_MS: i64 = 60_000;

/// Keeps commands from being applied twice when records are read again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandTimes {
    /// When the newest processed command was issued, in ms since 1970.
    newest_ms: i64,
    /// The value of `newest_ms` when the log was last cut or replaced; 0 if it never was.
    replayed_until_ms: i64,
}

impl CommandTimes {
    /// Notes a command. Returns `false` if it may have been processed before the log was cut or replaced.
    pub(crate) fn admit(&mut self, issued_at_ms: i64, now_ms: i64) -> bool {
        let latest_ms = now_ms.saturating_add(MAX_AHEAD_MS);
        self.newest_ms = self.newest_ms.max(issued_at_ms.min(latest_ms));
        self.replayed_until_ms == 0 || issued_at_ms > self.replayed_until_ms
    }

    /// When the newest processed command was issued, in ms since 1970.
    pub fn newest_ms(&self) -> i64 {
        self.newest_ms
    }

    /// Call this when records may be read again.
    pub fn expect_replay(&mut self) {
        self.replayed_until_ms = self.newest_ms;
    }
}

/// The row beside the offset of an input partition. Its value is a list of big-endian numbers of 8 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BookmarkRow {
    /// The offset that was stored with this row. If the input offset differs, this row is outdated.
    pub next: i64,
    /// The times of the commands that were processed.
    pub commands: CommandTimes,
    /// The last record that was read.
    pub last: Option<Bookmark>,
}

impl BookmarkRow {
    /// Appends the row to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let times = self.commands;
        let last = self.last.map(|last| {
            let epoch = last.leader_epoch.into();
            let hash = last.hash.cast_signed();
            [last.offset, epoch, last.timestamp_ms, last.read_at_ms, hash]
        });
        let numbers = [self.next, times.newest_ms, times.replayed_until_ms];
        let numbers = numbers.into_iter().chain(last.into_iter().flatten());
        out.extend(numbers.flat_map(i64::to_be_bytes));
    }

    /// `None` if the row is damaged.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut numbers = value.as_chunks().0.iter().copied().map(i64::from_be_bytes);
        let next = numbers.next()?;
        let commands = CommandTimes {
            newest_ms: numbers.next()?,
            replayed_until_ms: numbers.next()?,
        };
        Some(Self {
            next,
            commands,
            last: next_bookmark(&mut numbers),
        })
    }
}

fn next_bookmark(numbers: &mut impl Iterator<Item = i64>) -> Option<Bookmark> {
    Some(Bookmark {
        offset: numbers.next()?,
        leader_epoch: numbers.next()?.try_into().ok()?,
        timestamp_ms: numbers.next()?,
        read_at_ms: numbers.next()?,
        hash: numbers.next()?.cast_unsigned(),
    })
}

/// The positions of a task, including those of the epoch that is being filled.
pub(crate) struct InputPositions {
    /// The task's own partition.
    own: u32,
    store: Arc<Store>,
    /// The topics that the offsets belong to, if known.
    origin: Option<Origin>,
    /// Do the records come from Kafka? Test drivers and replays need no bookmarks.
    has_bookmarks: bool,
    /// The next offset of each added partition that was read, and whether the current epoch has changed it.
    added: BTreeMap<u32, (i64, bool)>,
    /// The last processed record of each partition, if it has changed since the task was opened.
    bookmarks: BTreeMap<u32, Option<Bookmark>>,
    pub(super) commands: CommandTimes,
    /// `commands` as of the last closed epoch, and as of the last committed one.
    saved_commands: [CommandTimes; 2],
}

impl InputPositions {
    pub(super) fn new(own: u32, store: Arc<Store>) -> Self {
        Self {
            own,
            store,
            origin: None,
            has_bookmarks: false,
            added: BTreeMap::new(),
            bookmarks: BTreeMap::new(),
            commands: CommandTimes::default(),
            saved_commands: Default::default(),
        }
    }

    /// Call this once if the records come from Kafka. `origin` has the ids of the topics, if they are known.
    pub(super) fn connect(
        &mut self,
        origin: Option<Origin>,
        now_ms: i64,
    ) -> Result<(), StoreError> {
        self.origin = origin;
        self.has_bookmarks = true;
        match self.stored(self.own)? {
            Some(row) => self.commands = row.commands,
            // Records were processed, but no row has noted their commands.
            None if self.store.input_offset()? > Some(0) => self.commands.newest_ms = now_ms,
            None => {}
        }
        if self.change(self.own)? == InputChange::Recreated {
            self.commands.expect_replay();
        }
        self.saved_commands = [self.commands; 2];
        Ok(())
    }

    /// What has happened to the input topic since the offset of `partition` was stored.
    pub(crate) fn change(&self, partition: u32) -> Result<InputChange, StoreError> {
        self.store.input_change(partition, self.origin)
    }

    fn stored_offset(&self, partition: u32) -> Result<Option<i64>, StoreError> {
        if partition == self.own {
            self.store.input_offset()
        } else {
            self.store.added_input_offset(partition)
        }
    }

    /// The committed row of a partition, unless the offset was changed without it.
    fn stored(&self, partition: u32) -> Result<Option<BookmarkRow>, StoreError> {
        let row = self.store.get(&bookmark_key(partition))?;
        let next = self.stored_offset(partition)?;
        let row = row.as_deref().and_then(BookmarkRow::decode);
        Ok(row.filter(|row| Some(row.next) == next))
    }

    /// The last processed record of a partition, if it is known.
    pub(crate) fn bookmark(&self, partition: u32) -> Result<Option<Bookmark>, StoreError> {
        Ok(match self.bookmarks.get(&partition) {
            Some(last) => *last,
            None if self.change(partition)? == InputChange::Recreated => None,
            None => self.stored(partition)?.and_then(|row| row.last),
        })
    }

    pub(crate) fn set_bookmark(&mut self, partition: u32, last: Option<Bookmark>) {
        self.bookmarks.insert(partition, last);
    }

    /// The next offset to read from an added partition.
    pub(crate) fn added_offset(&self, added: u32) -> Result<i64, StoreError> {
        match self.added.get(&added) {
            Some((next, _)) => Ok(*next),
            None if self.change(added)? == InputChange::Recreated => Ok(0),
            None => Ok(self.stored_offset(added)?.unwrap_or(0)),
        }
    }

    pub(super) fn set_added_offset(&mut self, added: u32, next: i64) {
        self.added.insert(added, (next, true));
    }

    /// Does a partition have an offset here or in the store?
    pub(super) fn has_offset(&self, partition: u32) -> Result<bool, StoreError> {
        Ok(self.added.contains_key(&partition) || self.stored_offset(partition)?.is_some())
    }

    /// Adds the rows of all offsets that have changed to an epoch, sorted by key. `own_next` is the offset in the task's own
    /// partition, if it has changed.
    pub(super) fn close_epoch(&mut self, own_next: Option<i64>, rows: &mut Rows) {
        let mut moved = SmallVec::<(u32, i64), 4>::new();
        if let Some(next) = own_next {
            rows.push(&[INPUT], Some(&next.to_be_bytes()));
            moved.push((self.own, next));
        }
        for (added, (next, changed)) in &mut self.added {
            if std::mem::take(changed) {
                rows.push(&added_input_key(*added), Some(&next.to_be_bytes()));
                moved.push((*added, *next));
            }
        }
        self.saved_commands[0] = self.commands;
        if !self.has_bookmarks {
            return;
        }
        for &(partition, next) in &moved {
            let row = BookmarkRow {
                next,
                commands: self.commands,
                // If the store cannot be read, the worker finds the damage.
                last: self.bookmark(partition).unwrap_or(None),
            };
            rows.push_with(&bookmark_key(partition), |out| row.encode(out));
        }
        let Some(origin) = self.origin else { return };
        for (partition, _) in moved {
            let key = Origin::key(partition);
            let value = origin.value();
            if !matches!(self.store.get(&key), Ok(Some(stored)) if stored == value) {
                rows.push(&key, Some(&value));
            }
        }
    }

    /// Call this when the closed epoch is committed.
    pub(super) fn committed(&mut self) {
        self.saved_commands[1] = self.saved_commands[0];
    }

    /// For test drivers, which store no bookmarks: takes over what `crashed` has committed about commands.
    pub(super) fn inherit(&mut self, crashed: &Self) {
        self.commands = crashed.saved_commands[1];
        self.saved_commands = [self.commands; 2];
    }

    /// Discards everything that is not committed.
    pub(super) fn abandon(&mut self) {
        self.added.clear();
        self.bookmarks.clear();
        self.commands = self.saved_commands[1];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StoreResources;

    const NOW_MS: i64 = 1_000_000;
    const LAST: Bookmark = Bookmark {
        offset: 6,
        leader_epoch: -1,
        timestamp_ms: 2,
        read_at_ms: 3,
        hash: u64::MAX,
    };

    fn opened(store: &Arc<Store>, input: u128) -> InputPositions {
        let mut positions = InputPositions::new(0, Arc::clone(store));
        let changelog = 1;
        let origin = Some(Origin { input, changelog });
        positions.connect(origin, NOW_MS).unwrap();
        positions
    }

    /// A store whose task has processed a command that was issued at 500 ms.
    fn store() -> Arc<Store> {
        let shared = StoreResources::in_memory().unwrap();
        let store = Arc::new(Store::open(&shared, "/positions".as_ref(), "app", 0).unwrap());
        let mut positions = opened(&store, 1);
        assert!(positions.commands.admit(500, NOW_MS));
        positions.set_bookmark(0, Some(LAST));
        positions.set_added_offset(4, 9);
        let mut rows = Rows::default();
        positions.close_epoch(Some(7), &mut rows);
        assert!(rows.iter().is_sorted());
        store.apply(rows.iter(), 1, None).unwrap();
        store
    }

    #[test]
    fn old_commands_are_refused_only_after_the_log_has_changed() {
        let store = store();
        let mut positions = opened(&store, 1);
        assert_eq!(positions.bookmark(0).unwrap(), Some(LAST));
        assert!(positions.commands.admit(400, NOW_MS), "clocks differ");
        assert!(positions.commands.admit(900, NOW_MS));
        positions.abandon();
        positions.commands.expect_replay();
        let admitted = [500, 501].map(|at_ms| positions.commands.admit(at_ms, NOW_MS));
        assert_eq!(admitted, [false, true]);

        let mut recreated = opened(&store, 2);
        assert_eq!(recreated.bookmark(0).unwrap(), None);
        assert_eq!(recreated.added_offset(4).unwrap(), 0);
        assert!(!recreated.commands.admit(500, NOW_MS));
    }

    #[test]
    fn a_bookmark_is_ignored_if_an_earlier_release_has_moved_the_offset() {
        let store = store();
        let offset = 8_i64.to_be_bytes();
        let row = (&[INPUT][..], Some(&offset[..]));
        store.apply([row], 2, None).unwrap();
        let mut positions = opened(&store, 1);
        assert_eq!(positions.bookmark(0).unwrap(), None);
        positions.commands.expect_replay();
        assert!(!positions.commands.admit(NOW_MS, NOW_MS));
    }

    #[test]
    fn a_clock_far_ahead_does_not_block_later_commands() {
        let mut times = CommandTimes::default();
        times.admit(i64::MAX, NOW_MS);
        times.expect_replay();
        assert!(times.admit(NOW_MS + MAX_AHEAD_MS + 1, NOW_MS));
    }
}
