//! Writes a batch of changelog rows to a store, with their effect on its digest and its index of timers.

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use crate::{
    store::{Store, StoreError, digest, hash_index::hash_of_row, keys::is_object, rows::Rows},
    task::timers::{self, TimerOf},
};

/// Writes `rows`, which bring the store to `position`. Takes the store's digest, if it is known, and returns the new one.
pub(super) fn apply(
    store: &Store,
    rows: &Rows,
    position: i64,
    digest: Option<u64>,
    timer_of: TimerOf,
) -> Result<Option<u64>, StoreError> {
    let mut latest = HashMap::with_capacity_and_hasher(rows.len(), RandomState::default());
    latest.extend(rows.iter().filter(|(key, _)| is_object(key)));
    let (mut change, mut index) = (0_u64, Rows::default());
    let keys = latest.keys().map(|key| (hash_of_row(key), *key));
    store.objects(keys, |_, key, old| {
        let new = latest[key];
        let hash = |row: Option<&[u8]>| row.map_or(0, |row| digest::of_row(key, row));
        change = change.wrapping_sub(hash(old)).wrapping_add(hash(new));
        let [before, after] = [old, new].map(|row| timers::of_row(timer_of, key, row));
        for (timer_ms, row) in [(before, None), (after, Some(&[][..]))] {
            if let Some(timer_ms) = timer_ms.filter(|_| before != after) {
                index.push(&timers::row_key(timer_ms, &key[1..]), row);
            }
        }
        true
    })?;
    // The store takes timers much faster in their order.
    index.sort();
    let digest = digest.map(|digest| digest.wrapping_add(change));
    store.apply(rows.iter().chain(index.iter()), position, digest)?;
    Ok(digest)
}
