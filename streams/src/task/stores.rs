//! Named stores: auxiliary rows that belong to an object, and that the API does not show.
//!
//! The rows are stored after those of the objects, under the same first byte. So they are committed, restored and checked like
//! objects. They are not cached: a read looks at the current epoch, then at the one being committed, then in the store.

use std::{collections::BTreeMap, marker::PhantomData, sync::Arc};

use itertools::Itertools as _;
use serde::{Serialize, de::DeserializeOwned};

use super::{epoch::TaskEpoch, processor::MAX_VALUE_BYTES};
use crate::store::{Store, StoreError, digest, keys::NAMED, rows::Rows};

/// A scan reads at most this number of rows at once, and stops earlier at this size in bytes.
const PAGE_ROWS: usize = 250;
const PAGE_BYTES: usize = 1 << 20;
/// Estimated memory of a changed row without its key and value, in bytes.
const CHANGE_BYTES: usize = 128;
/// Ends the object's id and the store's name in the key of a row. UTF-8 never has this byte.
const SEPARATOR: u8 = 0xff;

/// The name of a store, and the type of its values. Values are stored as JSON, so mark a new field with `#[serde(default)]`.
///
/// ```
/// use engine::service::NamedStore;
///
/// const CALLS: NamedStore<u64> = NamedStore::new("calls");
/// assert_eq!(CALLS.name(), "calls");
/// ```
#[derive(Debug)]
pub struct NamedStore<V> {
    name: &'static str,
    marker: PhantomData<fn() -> V>,
}

impl<V> NamedStore<V> {
    /// Declares a store. Its rows are found by `name`, so that must not change.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        let marker = PhantomData;
        Self { name, marker }
    }

    /// The name, which export files show.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

/// The parts of the key of a row in a named store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NamedKey<'k> {
    /// Empty for the rows of the engine, which belong to the partition.
    pub object: &'k str,
    /// The name of the store.
    pub store: &'k str,
    /// The key within that store and object.
    pub key: &'k [u8],
}

impl<'k> NamedKey<'k> {
    /// The key in the changelog.
    #[must_use]
    pub fn row_key(self) -> Vec<u8> {
        let object = self.object.as_bytes();
        let store = self.store.as_bytes();
        [NAMED, object, &[SEPARATOR], store, &[SEPARATOR], self.key].concat()
    }

    /// `None` unless the row belongs to a named store.
    #[must_use]
    pub fn of(row_key: &'k [u8]) -> Option<Self> {
        let mut parts = row_key
            .strip_prefix(NAMED)?
            .splitn(3, |byte| *byte == SEPARATOR);
        Some(Self {
            object: str::from_utf8(parts.next()?).ok()?,
            store: str::from_utf8(parts.next()?).ok()?,
            key: parts.next()?,
        })
    }
}

/// A row that the current epoch has changed.
#[derive(Debug)]
struct ChangedRow {
    value: Option<Vec<u8>>,
    /// The row's part of the digest before the epoch; `None` if there was no row.
    digest: Option<u64>,
}

/// The key and the value of some rows, sorted by key.
type RowPage = Vec<(Vec<u8>, Vec<u8>)>;

/// All named stores of a task. [`Self::open`] has an example.
#[derive(Debug)]
pub struct NamedStores {
    store: Arc<Store>,
    staged: Option<Arc<TaskEpoch>>,
    changed: BTreeMap<Vec<u8>, ChangedRow>,
    /// Estimated memory of `changed`, in bytes.
    bytes: usize,
    /// Describes a row that does not fit into a Kafka record.
    pub(super) oversized: Option<String>,
}

impl NamedStores {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            staged: None,
            changed: BTreeMap::new(),
            bytes: 0,
            oversized: None,
        }
    }

    /// The rows that `store` has for one object. Pass the key of the event: the rows then move with the object when
    /// partitions are added, and an operator's deletion removes them.
    ///
    /// ```
    /// use engine::service::{Failure, NamedStore, NamedStores};
    ///
    /// const CALLS: NamedStore<u64> = NamedStore::new("calls");
    ///
    /// /// Counts a call, and returns the number of calls from all offices.
    /// fn count(stores: &mut NamedStores, user: &[u8], network: &str) -> Result<u64, Failure> {
    ///     let mut calls = stores.open(&CALLS, user);
    ///     calls.put(network, &(calls.get(network)?.unwrap_or(0) + 1))?;
    ///     calls.delete("unknown")?;
    ///     calls.scan("office/").map(|row| Ok(row?.1)).sum()
    /// }
    /// # use engine::{service::*, testing::ProcessorDriver};
    /// # #[derive(engine::serde::Serialize, engine::serde::Deserialize)]
    /// # #[serde(crate = "engine::serde")]
    /// # struct Total(u64);
    /// # impl JsonValue for Total {}
    /// # struct Calls;
    /// # impl Processor for Calls {
    /// #     type Value = Total;
    /// #     const RAW_RECORDS: bool = true;
    /// #     fn process(&mut self, event: Event<'_>, task: &mut Context<'_, Total>) -> Result<(), Failure> {
    /// #         let Event::Raw(record) = event else { return Ok(()) };
    /// #         let total = count(task.stores, b"ann", record.json()?)?;
    /// #         task.objects.entry(b"ann")?.get_mut_or(|| Total(0)).0 = total;
    /// #         Ok(())
    /// #     }
    /// # }
    /// # let mut driver = ProcessorDriver::of_processor(|| Calls, 0);
    /// # for network in ["office/berlin", "home", "office/paris", "office/berlin"] {
    /// #     driver.json(Some("ann"), &network);
    /// # }
    ///
    /// // After four calls, three of them from offices:
    /// assert_eq!(driver.value("ann").unwrap().0, 3);
    /// assert_eq!(driver.rows(&CALLS, "ann")["office/berlin"], 2);
    /// ```
    pub fn open<V>(&mut self, store: &NamedStore<V>, object: impl AsRef<[u8]>) -> StoreRows<'_, V> {
        let prefix = NamedKey {
            object: &String::from_utf8_lossy(object.as_ref()),
            store: store.name,
            key: &[],
        }
        .row_key();
        StoreRows {
            stores: self,
            prefix,
            marker: PhantomData,
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let changed = self.changed.get(key).map(|row| row.value.as_deref());
        match changed.or_else(|| self.staged.as_ref()?.row(key)) {
            Some(value) => Ok(value.map(<[u8]>::to_vec)),
            None => self.store.get(key),
        }
    }

    /// Replaces a row, and returns its previous value. `None` deletes it.
    #[doc(hidden)]
    pub fn put(
        &mut self,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        self.bytes += value.as_ref().map_or(0, Vec::len);
        if let Some(row) = self.changed.get_mut(&key) {
            self.bytes -= row.value.as_ref().map_or(0, Vec::len);
            return Ok(std::mem::replace(&mut row.value, value));
        }
        let before = self.get(&key)?;
        let digest = before.as_ref().map(|row| digest::of_row(&key, row));
        self.bytes += CHANGE_BYTES + key.len();
        self.changed.insert(key, ChangedRow { value, digest });
        Ok(before)
    }

    /// The first rows from the key `from` on that begin with `prefix`; empty if there are none.
    #[doc(hidden)]
    pub fn page(&self, prefix: &[u8], from: &[u8]) -> Result<RowPage, StoreError> {
        let changed = self.changed.range(from.to_vec()..);
        let changed = changed.map(|(key, row)| (&key[..], row.value.as_deref()));
        let staged = self.staged.iter().flat_map(|epoch| epoch.rows.from(from));
        let newer = changed.merge_join_by(staged, |(a, _), (b, _)| a.cmp(b));
        let newer = newer.map(|either| either.reduce(|changed, _| changed));
        let mut newer = newer.peekable();
        let mut page = PageBuilder {
            prefix,
            rows: Vec::new(),
            bytes: 0,
        };
        let mut goes_on = true;
        self.store.scan(from, |key, value| {
            let mut before = newer.peeking_take_while(|(newer, _)| *newer < key);
            goes_on = before.all(|(key, value)| page.add(key, value));
            let same = newer.next_if(|(newer, _)| *newer == key);
            goes_on = goes_on && page.add(key, same.map_or(Some(value), |(_, value)| value));
            goes_on
        })?;
        if goes_on {
            newer.all(|(key, value)| page.add(key, value));
        }
        Ok(page.rows)
    }

    /// Deletes the rows of an object in all stores.
    #[doc(hidden)]
    pub fn clear(&mut self, object: &[u8]) -> Result<(), StoreError> {
        let prefix = [NAMED, object, &[SEPARATOR]].concat();
        let mut page = self.page(&prefix, &prefix)?;
        while let Some((last, _)) = page.last().cloned() {
            for (key, _) in page {
                self.put(key, None)?;
            }
            page = self.page(&prefix, &last)?;
        }
        Ok(())
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the changed rows to `rows`, sorted by key, and updates `sum`, the digest.
    pub(super) fn close_epoch(&mut self, sum: &mut u64, rows: &mut Rows) {
        self.bytes = 0;
        for (key, ChangedRow { value, digest }) in std::mem::take(&mut self.changed) {
            let now = value.as_ref().map(|row| digest::of_row(&key, row));
            if now != digest {
                *sum = sum
                    .wrapping_sub(digest.unwrap_or(0))
                    .wrapping_add(now.unwrap_or(0));
                rows.push(&key, value.as_deref());
            }
        }
    }

    pub(super) fn stage(&mut self, epoch: Option<Arc<TaskEpoch>>) {
        self.staged = epoch;
    }

    pub(super) fn abandon(&mut self) {
        *self = Self::new(Arc::clone(&self.store));
    }
}

/// The rows of one object in one store, sorted by key. [`NamedStores::open`] has an example.
///
/// The methods fail if the disk fails, or if a stored value is not a `V`. Return such an error from the processor.
#[derive(Debug)]
pub struct StoreRows<'s, V> {
    stores: &'s mut NamedStores,
    prefix: Vec<u8>,
    marker: PhantomData<fn() -> V>,
}

impl<V: Serialize + DeserializeOwned> StoreRows<'_, V> {
    /// The value under `key`.
    pub fn get(&self, key: &str) -> Result<Option<V>, StoreError> {
        let key = self.row_key(key);
        let row = self.stores.get(&key)?;
        row.map(|row| self.decode(&key, &row)).transpose()
    }

    /// Adds or replaces the value under `key`, and returns the previous one.
    ///
    /// # Panics
    /// Panics if JSON cannot represent the value, such as a map whose keys are structs.
    pub fn put(&mut self, key: &str, value: &V) -> Result<Option<V>, StoreError> {
        let json = serde_json::to_vec(value).expect("JSON can represent the value");
        let bytes = self.prefix.len() + key.len() + json.len();
        if bytes > MAX_VALUE_BYTES {
            let row = NamedKey::of(&self.prefix).map_or_else(String::new, |row| {
                format!("{:?} in the store {}", row.object, row.store)
            });
            let key = &key[..key.floor_char_boundary(200)];
            self.stores.oversized = Some(format!("row {key:?} of {row} would have {bytes} bytes"));
        }
        self.replace(key, Some(json))
    }

    /// Deletes the value under `key`, and returns it.
    pub fn delete(&mut self, key: &str) -> Result<Option<V>, StoreError> {
        self.replace(key, None)
    }

    /// The keys that begin with `prefix`, each with its value. The rows are read a few at a time.
    pub fn scan(&self, prefix: &str) -> impl Iterator<Item = Result<(String, V), StoreError>> {
        let prefix = self.row_key(prefix);
        let mut from = Some(prefix.clone());
        let pages = std::iter::from_fn(move || {
            let page = self.stores.page(&prefix, &from.take()?);
            let last = page.as_ref().ok().and_then(|page| page.last());
            from = last.map(|(key, _)| [key, &[0][..]].concat());
            Some(page)
        });
        pages.flatten_ok().map(|row| {
            let (key, row) = row?;
            let own = String::from_utf8_lossy(&key[self.prefix.len()..]);
            Ok((own.into_owned(), self.decode(&key, &row)?))
        })
    }

    fn replace(&mut self, key: &str, row: Option<Vec<u8>>) -> Result<Option<V>, StoreError> {
        let key = self.row_key(key);
        let before = self.stores.put(key.clone(), row)?;
        before.map(|row| self.decode(&key, &row)).transpose()
    }

    fn row_key(&self, key: &str) -> Vec<u8> {
        [&self.prefix, key.as_bytes()].concat()
    }

    fn decode(&self, key: &[u8], row: &[u8]) -> Result<V, StoreError> {
        serde_json::from_slice(row).map_err(|why| self.stores.store.corrupt(key, why.to_string()))
    }
}

/// Collects one page of the rows whose keys begin with `prefix`.
struct PageBuilder<'p> {
    prefix: &'p [u8],
    rows: RowPage,
    bytes: usize,
}

impl PageBuilder<'_> {
    /// Adds the next row, unless it was deleted. Returns `false` when the page is complete.
    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        if !key.starts_with(self.prefix) {
            return false;
        }
        if let Some(value) = value {
            self.bytes += value.len();
            self.rows.push((key.to_vec(), value.to_vec()));
        }
        self.rows.len() < PAGE_ROWS && self.bytes < PAGE_BYTES
    }
}
