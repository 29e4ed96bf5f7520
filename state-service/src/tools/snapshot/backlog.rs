//! Looks at the reports and commands that an export file does not include.

use std::{collections::BTreeMap, ops::Range};

use anyhow::Result;
use common::avro::wire;
use streams::task::source_position::SourcePosition;
use voting::{
    audit::{changelog::input_record, replay::is_tick},
    snapshot::ExportedPartition,
};

use crate::tools::offline::OfflineApp;

/// Does the reports topic have a record after these `positions` whose order matters? Reports carry their time, so for a
/// service that `votes`, only commands count.
pub(super) fn has_ordered_records(
    offline: &OfflineApp,
    positions: &[i64],
    votes: bool,
) -> Result<bool> {
    let mut reports = offline.open(&offline.names.reports)?;
    let unread = reports.offsets(0)?.into_iter().zip(positions);
    reports.start((0..).zip(unread.map(|(all, next)| all.start.max(*next)..all.end)))?;
    let mut schemas = BTreeMap::new();
    while let Some(record) = reports.next_record()? {
        let value = record.value.as_deref().unwrap_or_default();
        let fetched = input_record(&record);
        if is_tick(&fetched) || SourcePosition::of(&fetched).is_some() {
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

/// Does the reports topic have the last records that an export includes, at the same offsets? That identifies a topic if the
/// brokers tell no ids. `offsets` are those of its partitions.
pub(super) fn has_last_records(
    offline: &OfflineApp,
    exported: &[ExportedPartition],
    offsets: &[Range<i64>],
) -> Result<bool> {
    let (mut reports, mut has_any) = (offline.open(&offline.names.reports)?, false);
    for (partition, last) in exported.iter().flat_map(ExportedPartition::last_records) {
        match offsets.get(partition as usize) {
            // The retention has deleted it.
            Some(all) if last.offset < all.start => continue,
            Some(all) => reports.start([(partition.cast_signed(), last.offset..all.end)])?,
            None => return Ok(false),
        }
        let found = reports
            .next_record()?
            .map(|one| (one.offset, one.timestamp_ms.unwrap_or(0)));
        if found != Some((last.offset, last.timestamp_ms)) {
            return Ok(false);
        }
        has_any = true;
    }
    Ok(has_any)
}
