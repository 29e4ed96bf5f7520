//! Checks that an export and an import lose nothing of a row.

use anyhow::{Error, Result, ensure};
use common::{avro::registry::Registry, kafka::record::TopicRecord};
use streams::{
    store::keys::{NAMED, is_object},
    task::processor::Value as _,
};
use voting::{
    agents::changes::ChangeId,
    object::{Object, StoredObject},
    scenario::Scenario,
    snapshot::{ExportedObject, ObjectImporter, Vocabulary, export_object},
    votes::Votes,
};

use super::run::CHANGELOG;

/// Takes each object's row among the `records` through its line of JSON.
pub(super) fn check<S: Scenario>(
    scenario: &S,
    registry: &Registry,
    records: &[TopicRecord],
) -> Result<()> {
    let names = Vocabulary::of::<S>();
    let mut importer = ObjectImporter::new(scenario, &names, &[])?;
    let objects = records.iter().filter(|one| {
        one.topic == CHANGELOG
            && one
                .key
                .as_deref()
                .is_some_and(|key| is_object(key) && !key.starts_with(NAMED))
    });
    for row in objects.filter_map(|record| record.value.as_deref()) {
        let line = serde_json::to_string(&export_object("twin", row, &names)?)?;
        let exported: ExportedObject = serde_json::from_str(&line)?;
        for id in exported.schema_ids() {
            importer.schemas.set(id, registry.known(id));
        }
        let imported = importer.row(exported)?;
        ensure!(
            content::<S>(&imported)? == content::<S>(row)?,
            "the import changes {line}"
        );
    }
    Ok(())
}

/// Equal votes can be packed in different ways. So they are decoded, and all else is compared as bytes.
fn content<S: Scenario>(row: &[u8]) -> Result<(StoredObject, Vec<u8>)> {
    let (mut object, mut rest) = (Object::<S>::decode(row).map_err(Error::msg)?, Vec::new());
    (object.votes, object.last_change) = (Votes::default(), ChangeId::NONE);
    object.encode(&mut rest);
    Ok((StoredObject::decode(row).map_err(Error::msg)?, rest))
}
