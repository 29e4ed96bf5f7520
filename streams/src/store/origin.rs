//! Which input topic the offsets of a store belong to. A topic that was deleted and created again has the same name and
//! begins at offset 0 again, but Kafka gives it another id.

use super::{INPUT, Store, StoreError};

/// Kafka's ids of the input topic and of the changelog. A row beside each input offset has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// Id of the input topic.
    pub input: u128,
    /// Id of the changelog.
    pub changelog: u128,
}

impl Origin {
    /// Key of the row for an input partition. Sorts after the keys of all input offsets and bookmarks.
    pub fn key(partition: u32) -> Vec<u8> {
        [&[INPUT, 0xff][..], &partition.to_be_bytes()].concat()
    }

    /// Value of the row.
    pub(crate) fn value(self) -> Vec<u8> {
        [self.input, self.changelog].map(u128::to_be_bytes).concat()
    }

    /// Compares the ids with those in the row `stored`.
    fn change_since(self, stored: &[u8]) -> InputChange {
        if stored.starts_with(&self.input.to_be_bytes()) {
            InputChange::None
        } else if stored.ends_with(&self.changelog.to_be_bytes()) {
            InputChange::Recreated
        } else {
            InputChange::Copied
        }
    }
}

/// What has happened to the input topic since an offset was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InputChange {
    /// Nothing, or the ids are unknown: some brokers do not tell them, and a store can lack them.
    None,
    /// It was deleted and created again.
    Recreated,
    /// It was copied to another cluster, together with the changelog. The copy has other offsets.
    Copied,
}

impl Store {
    /// What has happened to the input topic since the offset of `partition` was stored. `origin` has the present ids.
    pub(crate) fn input_change(
        &self,
        partition: u32,
        origin: Option<Origin>,
    ) -> Result<InputChange, StoreError> {
        let both = origin.zip(self.get(&Origin::key(partition))?);
        Ok(both.map_or(InputChange::None, |(origin, stored)| {
            origin.change_since(&stored)
        }))
    }
}

#[test]
fn the_ids_tell_a_new_topic_from_a_copy() {
    use InputChange::{Copied, None as Same, Recreated};
    let shared = super::StoreResources::in_memory().unwrap();
    let store = Store::open(&shared, "/origin".as_ref(), "app", 0).unwrap();
    let change = |input, changelog| {
        let origin = Origin { input, changelog };
        store.input_change(0, Some(origin)).unwrap()
    };
    store
        .apply([(&[INPUT][..], Some(&7_i64.to_be_bytes()[..]))], 1, None)
        .unwrap();
    assert_eq!(change(1, 2), Same, "release 0.2 has stored only the offset");
    let value = Origin {
        input: 1,
        changelog: 2,
    }
    .value();
    store
        .apply([(&Origin::key(0)[..], Some(&value[..]))], 2, None)
        .unwrap();
    let changes = [change(1, 2), change(3, 2), change(3, 4)];
    assert_eq!(changes, [Same, Recreated, Copied]);
    assert_eq!(store.input_change(0, None).unwrap(), Same);
    assert_eq!(store.input_offset().unwrap(), Some(7));
}
