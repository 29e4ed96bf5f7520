//! Which source topic the offsets of a store belong to. A topic that was deleted and created again has the same name and
//! begins at offset 0 again, but Kafka gives it another id.

use super::{SOURCE, Store, StoreError};

/// Kafka's ids of the source topic and of the changelog. A row beside each source offset has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// Id of the source topic.
    pub source: u128,
    /// Id of the changelog.
    pub changelog: u128,
}

impl Origin {
    /// Key of the row for a source partition. Sorts after the keys of all source offsets.
    pub(crate) fn key(partition: u32) -> Vec<u8> {
        [&[SOURCE, 0xff][..], &partition.to_be_bytes()].concat()
    }

    /// Value of the row.
    pub(crate) fn value(self) -> Vec<u8> {
        [self.source, self.changelog]
            .map(u128::to_be_bytes)
            .concat()
    }

    /// Has the source topic replaced the one that the row `stored` names? If the changelog has another id as well, both
    /// topics were copied from another cluster, and the offsets stay valid.
    fn replaces(self, stored: &[u8]) -> bool {
        !stored.starts_with(&self.source.to_be_bytes())
            && stored.ends_with(&self.changelog.to_be_bytes())
    }
}

impl Store {
    /// Does the stored offset of a source partition belong to an earlier topic than `origin` names? `false` if the ids are
    /// unknown: some brokers do not tell them, and older releases did not store them.
    pub(crate) fn is_source_new(
        &self,
        partition: u32,
        origin: Option<Origin>,
    ) -> Result<bool, StoreError> {
        let both = origin.zip(self.get(&Origin::key(partition))?);
        Ok(both.is_some_and(|(origin, stored)| origin.replaces(&stored)))
    }
}

#[test]
fn only_another_source_beside_the_same_changelog_is_new() {
    let shared = super::StoreResources::in_memory().unwrap();
    let store = Store::open(&shared, "/origin".as_ref(), "app", 0).unwrap();
    let is_new = |source, changelog| {
        store
            .is_source_new(0, Some(Origin { source, changelog }))
            .unwrap()
    };
    store
        .apply([(&[SOURCE][..], Some(&7_i64.to_be_bytes()[..]))], 1, None)
        .unwrap();
    assert!(!is_new(1, 2), "an older release has stored only the offset");
    let value = Origin {
        source: 1,
        changelog: 2,
    }
    .value();
    store
        .apply([(&Origin::key(0)[..], Some(&value[..]))], 2, None)
        .unwrap();
    assert_eq!(
        [is_new(1, 2), is_new(3, 2), is_new(3, 4)],
        [false, true, false]
    );
    assert!(!store.is_source_new(0, None).unwrap());
    assert_eq!(store.source_offset().unwrap(), Some(7));
}
