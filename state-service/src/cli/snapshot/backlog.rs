//! Looks at the reports and commands that an export file does not include.

use std::collections::BTreeMap;

use anyhow::Result;
use common::avro::wire;
use engine::runtime::task::source_position::SourcePosition;
use engine::voting::{
    audit::{changelog::source_record, replay::is_tick},
    snapshot::ImportTarget,
};

use crate::cli::offline::OfflineApp;

/// Does the reports topic have a record after the positions of `target` whose order matters? Reports carry their time, so for a
/// service that `votes`, only commands count.
pub(super) fn has_ordered_records(
    offline: &OfflineApp,
    target: &ImportTarget<'_>,
    votes: bool,
) -> Result<bool> {
    let mut reports = offline.open(&offline.names.reports)?;
    let unread = (0..)
        .zip(reports.offsets(0)?)
        .map(|(partition, all): (i32, _)| {
            (
                partition,
                target.next_offset(partition.unsigned_abs()).max(all.start)..all.end,
            )
        });
    reports.start(unread)?;
    let mut schemas = BTreeMap::new();
    while let Some(record) = reports.next_record()? {
        let value = record.value.as_deref().unwrap_or_default();
        let source = source_record(&record);
        if is_tick(&source) || SourcePosition::of(&source).is_some() {
            continue;
        }
        if !votes {
            return Ok(true);
        }
        let Ok((id, datum)) = wire::split(value) else {
            continue;
        };
        let schema = match schemas.get(&id) {
            Some(known) => known,
            None => &*schemas.entry(id).or_insert(offline.schema_of(value)?),
        };
        if schema.as_ref().is_ok_and(|schema| {
            schema
                .branch(datum)
                .0
                .name
                .starts_with("sharedstate.command.")
        }) {
            return Ok(true);
        }
    }
    Ok(false)
}
