//! Finds out how far the state that is being replaced has come. Its changelog may be lost or damaged.

use std::{collections::BTreeMap, ops::Range};

use anyhow::Result;
use streams::{
    store::OBJECT,
    task::{replay::ReplayEnd, source_position, stores::NamedKey},
};
use voting::snapshot::ExportedPartition;

use super::{
    application::{FoundApp, block_on},
    changelog::ChangelogScan,
};
use crate::server::replacement::PreviousState;

/// `reports` has the offsets of the reports topic. An interrupted command has left its findings in the manifest.
pub(super) fn find(application: &FoundApp<'_>, reports: &[Range<i64>]) -> Result<PreviousState> {
    if let Some(unfinished) = &application.manifest.unfinished
        && unfinished.previous.partitions > 0
    {
        return Ok(unfinished.previous.clone());
    }
    let (names, mut state) = (&application.offline.names, PreviousState::default());
    let stored = read_changelog(application, &mut state)?;
    let group = match application.topics.partitions(&names.reports) {
        Some(count) if stored.len() < reports.len() => {
            block_on(application.manifests().group_offsets(count))?
        }
        _ => Vec::new(),
    };
    let states = application.offsets(&names.states)?;
    // After a lost changelog, only the states topic may show that records were processed.
    let has_lost_all = stored.is_empty()
        && group.iter().all(Option::is_none)
        && states.iter().any(|all| all.end > 0);
    state.is_lost |= stored.is_empty() && (has_lost_all || group.iter().any(Option::is_some));
    for (partition, offsets) in (0..).zip(reports) {
        let in_group = group.get(partition as usize).copied().flatten();
        let mut end = stored.get(&partition).copied().unwrap_or(ReplayEnd {
            next_offset: in_group.unwrap_or(if has_lost_all { offsets.end } else { 0 }),
            ..ReplayEnd::default()
        });
        end.next_offset = end.next_offset.min(offsets.end);
        state.ends.push(end);
    }
    Ok(state)
}

/// Adds the mutes, the silences and the positions in source topics to `state`. Returns the ends that the changelog knows, by partition.
fn read_changelog(
    application: &FoundApp<'_>,
    state: &mut PreviousState,
) -> Result<BTreeMap<u32, ReplayEnd>> {
    let (offline, mut ends) = (application.offline, BTreeMap::new());
    if application.partitions().is_err() {
        return Ok(ends);
    }
    let topic_id = application.reports_id()?;
    let mut changelog = ChangelogScan::open(offline, &offline.names.changelog, 0)?;
    for number in 0..changelog.partitions().try_into()? {
        state.is_lost |= changelog.is_emptied(number);
        let (mut rows, mut sources) = (BTreeMap::new(), BTreeMap::new());
        changelog.read(number, |_, key, row| {
            let is_source = NamedKey::of(key)
                .is_some_and(|named| (named.object, named.store) == ("", source_position::STORE));
            match row {
                Some(row) if is_source => sources.insert(key.to_vec(), row.to_vec()),
                Some(row) if !key.starts_with(&[OBJECT]) => rows.insert(key.to_vec(), row.to_vec()),
                Some(_) => None,
                None => sources.remove(key).or(rows.remove(key)),
            };
            Ok(())
        })?;
        (state.sources).extend(sources.values().flat_map(|row| serde_json::from_slice(row)));
        let Ok(partition) = ExportedPartition::of(number, &rows, None, topic_id) else {
            state.is_lost = true;
            continue;
        };
        ends.extend(partition.ends(topic_id));
        if partition.mutes().changed_ms > state.mutes.changed_ms {
            state.mutes = partition.mutes().clone();
        }
        if partition.silences.changed_ms > state.silences.changed_ms {
            state.silences = partition.silences;
        }
    }
    Ok(ends)
}
