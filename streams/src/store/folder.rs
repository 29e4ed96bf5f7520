//! The stores of one instance in one folder. A store that cannot be trusted is set aside and replaced by an empty
//! one.

use std::{
    fs, io,
    panic::resume_unwind,
    path::{Path, PathBuf},
    thread::{self, ScopedJoinHandle},
    time::Duration,
};

use parking_lot::Mutex;

use super::{BROKEN, Store, StoreError, StoreFault, StoreResources};

use crate::metrics::STORES_DISCARDED;

/// How long a store may be incomplete, in ms, before it is rebuilt from the changelog. Applies to changelogs that keep
/// tombstones for 24 h, Kafka's default.
pub const MAX_OFFLINE_MS: i64 = 22 * 60 * 60 * 1000;
/// A store is rebuilt this many ms before the changelog may remove tombstones that the store has not read. The margin
/// allows for clock differences and for the time to catch up.
const MARGIN_MS: i64 = 2 * 60 * 60 * 1000;

/// Tolerated difference between clocks, in ms. A store whose completion time is further in the future is rebuilt.
const SKEW_MS: i64 = 10 * 60 * 1000;
/// Subfolder for stores that were set aside.
const ASIDE: &str = "aside";
/// Number of set-aside stores that are kept for an investigation.
const KEPT_ASIDE: usize = 2;
/// Held while a store is set aside. Without this lock, two threads could choose the same number for a folder in
/// [`ASIDE`], or remove the same old folder.
static SETTING_ASIDE: Mutex<()> = Mutex::new(());
/// Number of stores that are opened in parallel.
const OPENED_AT_ONCE: usize = 4;

/// Why a store is set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscardReason {
    /// The store's files are damaged.
    Broken,
    /// The store was incomplete for longer than the changelog keeps tombstones.
    TooOld,
    /// The store's position is beyond the end of the changelog.
    BeyondEnd,
    /// The store's position is before the start of the changelog, so the store lacks rows.
    BeforeStart,
    /// The application was reset, or has moved to another cluster, after the store was written.
    OtherGeneration,
    /// The store's rows differ from those of the active store.
    Different,
    /// The store's last rows are not in the changelog.
    Uncommitted,
}

impl DiscardReason {
    /// All reasons.
    pub const ALL: [Self; 7] = [
        Self::Broken,
        Self::TooOld,
        Self::BeyondEnd,
        Self::BeforeStart,
        Self::OtherGeneration,
        Self::Different,
        Self::Uncommitted,
    ];

    /// The label of the reason in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Broken => "broken",
            Self::TooOld => "too_old",
            Self::BeyondEnd => "beyond_end",
            Self::BeforeStart => "before_start",
            Self::OtherGeneration => "other_generation",
            Self::Different => "different",
            Self::Uncommitted => "uncommitted",
        }
    }
}

/// The folder of an instance's stores. Only one process may use it: see [`crate::instance::identity`].
#[derive(Clone)]
pub struct StoreFolder {
    path: PathBuf,
    shared: StoreResources,
    application_id: String,
    /// Id of the application's generation, which changes with each reset; `None` until it is known.
    pub(crate) generation: Option<String>,
    /// Id of the changelog, if it is known.
    pub(crate) changelog_id: Option<u128>,
}

impl StoreFolder {
    /// The folder `path` with stores of `application_id`.
    #[must_use]
    pub fn new(shared: StoreResources, path: PathBuf, application_id: String) -> Self {
        Self {
            path,
            shared,
            application_id,
            generation: None,
            changelog_id: None,
        }
    }

    /// The partitions that have a store in this folder, sorted.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn partitions(&self) -> Result<Vec<u32>, StoreError> {
        let mut found: Vec<u32> = names(&self.path)
            .map_err(|e| StoreError::io(&self.path, "cannot read the folder", e))?
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect();
        found.sort_unstable();
        Ok(found)
    }

    /// Opens or creates the store of a partition. A store that is damaged, or was incomplete for too long at `now_ms`
    /// (in ms since 1970), is set aside and replaced by an empty one.
    ///
    /// # Errors
    /// Any error except damage: see [`StoreError::trouble`].
    pub fn open(&self, partition: u32, now_ms: i64) -> Result<Store, StoreError> {
        if let Some(what) = self.known_damage(partition)? {
            self.set_aside(partition, DiscardReason::Broken, &what)?;
        }
        let mut store = match self.open_unchecked(partition) {
            Err(error) if error.trouble() == StoreFault::Broken => {
                self.replace(partition, DiscardReason::Broken, &error.to_string())?
            }
            opened => opened?,
        };
        if !store.is_empty()? && self.is_too_old(&store, now_ms) {
            drop(store);
            let why = "it was incomplete for too long, and may have missed tombstones";
            store = self.replace(partition, DiscardReason::TooOld, why)?;
        }
        let store = self.of_this_generation(partition, store)?;
        if store.is_empty()? {
            // An empty store will read the changelog from its beginning, so it misses no tombstone.
            store.complete_at(now_ms);
            store.flush()?;
        }
        Ok(store)
    }

    /// Opens the stores of several partitions, as [`Self::open`] does. Opens them in parallel, because opening mostly
    /// waits for the disk. Returns the stores in the order of `partitions`.
    #[must_use]
    pub fn open_all(&self, partitions: &[u32], now_ms: i64) -> Vec<Result<Store, StoreError>> {
        let each = partitions.len().div_ceil(OPENED_AT_ONCE).max(1);
        thread::scope(|scope| {
            let threads: Vec<_> = partitions
                .chunks(each)
                .map(|some| scope.spawn(move || self.open_each(some, now_ms)))
                .collect();
            let opened = threads.into_iter().map(ScopedJoinHandle::join);
            let opened = opened.map(|stores| stores.unwrap_or_else(|panic| resume_unwind(panic)));
            opened.flatten().collect()
        })
    }

    fn open_each(&self, partitions: &[u32], now_ms: i64) -> Vec<Result<Store, StoreError>> {
        let stores = partitions
            .iter()
            .map(|partition| self.open(*partition, now_ms));
        stores.collect()
    }

    /// Replaces a store by an empty one if its rows belong to another generation or changelog than the folder's. Any other
    /// store is returned, and gets the folder's generation if that is already known.
    ///
    /// # Errors
    /// Any error except damage: see [`StoreError::trouble`].
    pub fn of_this_generation(
        &self,
        partition: u32,
        mut store: Store,
    ) -> Result<Store, StoreError> {
        let Some(generation) = &self.generation else {
            return Ok(store);
        };
        let found = store.generation()?;
        let is_known = found.as_ref() == Some(generation);
        let why = if !is_known && found.is_some() && !store.is_empty()? {
            Some("the application was reset after it was written")
        } else if !self.adopt_changelog(&store)? {
            Some("its position belongs to the changelog of another cluster")
        } else {
            None
        };
        if let Some(why) = why {
            drop(store);
            store = self.replace(partition, DiscardReason::OtherGeneration, why)?;
            self.adopt_changelog(&store)?;
        }
        if !is_known || why.is_some() {
            store.set_generation(generation)?;
        }
        Ok(store)
    }

    /// Returns `false` if the store's position belongs to another changelog.
    fn adopt_changelog(&self, store: &Store) -> Result<bool, StoreError> {
        self.changelog_id
            .map_or(Ok(true), |id| store.adopt_changelog(id))
    }

    /// Whether a store was incomplete for so long that it may have missed tombstones.
    pub(crate) fn is_too_old(&self, store: &Store, now_ms: i64) -> bool {
        self.shared.is_too_old(store.complete_ms(), now_ms)
    }

    fn open_unchecked(&self, partition: u32) -> Result<Store, StoreError> {
        Store::open(&self.shared, &self.path, &self.application_id, partition)
    }

    /// Sets a closed store aside, and creates an empty one.
    fn replace(
        &self,
        partition: u32,
        reason: DiscardReason,
        why: &str,
    ) -> Result<Store, StoreError> {
        self.set_aside(partition, reason, why)?;
        self.open_unchecked(partition)
    }

    /// Looks for damage that RocksDB does not notice when it opens the store, and returns a description of it.
    pub(crate) fn known_damage(&self, partition: u32) -> Result<Option<String>, StoreError> {
        let path = self.path.join(partition.to_string());
        if !self.shared.on_disk {
            return Ok(None);
        }
        let files = names(&path).map_err(|error| unreadable(&path, error))?;
        if files.iter().any(|name| name == BROKEN) {
            let text = fs::read(path.join(BROKEN)).map_err(|error| unreadable(&path, error))?;
            return Ok(Some(String::from_utf8_lossy(&text).into_owned()));
        }
        // Without the file `CURRENT`, RocksDB would treat the directory as a new database, and delete the rows.
        let has_rows = files.iter().any(|name| name.ends_with(".sst"));
        let is_database = files.iter().any(|name| name == "CURRENT");
        Ok((has_rows && !is_database).then(|| "the file CURRENT is missing".to_owned()))
    }

    /// Moves the directory of a partition's store to the subfolder `aside`, and removes the oldest stores there. The
    /// store must be closed.
    ///
    /// # Errors
    /// If the directory cannot be moved.
    pub fn set_aside(
        &self,
        partition: u32,
        reason: DiscardReason,
        why: &str,
    ) -> Result<(), StoreError> {
        let from = self.path.join(partition.to_string());
        let aside = self.path.join(ASIDE);
        let _alone = SETTING_ASIDE.lock();
        fs::create_dir_all(&aside).map_err(|e| {
            StoreError::io(&from, "cannot create the folder for stores set aside", e)
        })?;
        let number = make_room(&aside)
            .map_err(|e| StoreError::io(&from, "cannot remove an older store set aside", e))?;
        let to = aside.join(format!("{partition}-{number}"));
        fs::rename(&from, &to)
            .map_err(|e| StoreError::io(&from, "cannot set the directory aside", e))?;
        metrics::counter!(STORES_DISCARDED, "reason" => reason.name()).increment(1);
        tracing::warn!(
            partition,
            reason = reason.name(),
            why,
            to = %to.display(),
            "the store is set aside; its partition is restored from the changelog"
        );
        Ok(())
    }
}

fn unreadable(path: &Path, error: io::Error) -> StoreError {
    StoreError::io(path, "cannot read the directory", error)
}

/// Removes the oldest set-aside stores until there is room for one more. Returns the number for the next store.
fn make_room(aside: &Path) -> io::Result<u64> {
    let mut numbered: Vec<(u64, String)> = names(aside)?
        .into_iter()
        .filter_map(|name| Some((name.rsplit_once('-')?.1.parse().ok()?, name)))
        .collect();
    numbered.sort_unstable();
    let next = numbered.last().map_or(1, |(number, _)| number + 1);
    let too_many = (numbered.len() + 1).saturating_sub(KEPT_ASIDE);
    for (_, name) in &numbered[..too_many] {
        fs::remove_dir_all(aside.join(name))?;
    }
    Ok(next)
}

/// The names in a directory; none if the directory does not exist.
fn names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// Whether a store that was last complete at `complete_ms` may have missed tombstones, if these are kept for 24 h.
#[must_use]
pub fn too_old(complete_ms: Option<i64>, now_ms: i64) -> bool {
    is_older(complete_ms, now_ms, MAX_OFFLINE_MS)
}

/// How long a store may be incomplete if its changelog keeps tombstones for this time.
pub(super) fn max_offline_ms(tombstones_kept: Duration) -> i64 {
    let kept_ms = i64::try_from(tombstones_kept.as_millis()).unwrap_or(i64::MAX);
    kept_ms - MARGIN_MS.min(kept_ms / 2)
}

/// Whether a store that was last complete at `complete_ms` has been incomplete for longer than `max_offline_ms`.
pub(super) fn is_older(complete_ms: Option<i64>, now_ms: i64, max_offline_ms: i64) -> bool {
    let age_ms = complete_ms.map(|complete_ms| now_ms.saturating_sub(complete_ms));
    // A store of unknown age counts as too old: `complete_ms` is missing, or further in the future than clocks may
    // differ.
    age_ms.is_none_or(|age_ms| !(-SKEW_MS..=max_offline_ms).contains(&age_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 60 * 60 * 1000;

    #[test]
    fn a_store_is_trusted_for_as_long_as_tombstones_are_kept() {
        let now = 1000 * HOUR;
        let cases = [
            (Some(now), false),
            (Some(now - 21 * HOUR), false),
            (Some(now - MAX_OFFLINE_MS), false),
            (Some(now - MAX_OFFLINE_MS - 1), true),
            (Some(now - 500 * HOUR), true),
            // Small differences between clocks are tolerated.
            (Some(now + 60_000), false),
            (Some(now + HOUR), true),
            (Some(i64::MIN), true),
            (Some(i64::MAX), true),
            (None, true),
        ];
        for (complete, expected) in cases {
            assert_eq!(too_old(complete, now), expected, "{complete:?}");
        }
    }

    #[test]
    fn a_store_may_be_offline_for_less_than_its_changelog_keeps_tombstones() {
        for (kept_hours, offline) in [
            (24, MAX_OFFLINE_MS),
            (7 * 24, 166 * HOUR),
            (4, 2 * HOUR),
            (1, HOUR / 2),
            (0, 0),
        ] {
            let kept = Duration::from_secs(kept_hours * 60 * 60);
            assert_eq!(max_offline_ms(kept), offline, "{kept:?}");
        }
    }
}
