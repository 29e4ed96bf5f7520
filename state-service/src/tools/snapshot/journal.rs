//! The notifier's journal says whom it has told of which incident. Without it, a notifier on another cluster would announce all
//! open incidents again.

use anyhow::Result;
use common::{
    kafka::{
        permissions::{Need, Operation},
        topics::{LARGE_RECORDS, SMALL_SEGMENTS, TopicSpec},
    },
    process::output,
};

use super::{
    application::{FoundApp, block_on},
    changelog::ChangelogScan,
    export::MemoryArgs,
    last_rows::LastRows,
};

/// The key of the row with the notifier's positions in the states topic. They apply to no other topic, so they are not exported.
pub(super) const POSITIONS: &[u8] = b"positions";
/// That row for a notifier that must read the states topic from its beginning.
pub(super) const AT_BEGINNING: &[u8] = br#"{"version":1,"row":{}}"#;

pub(super) fn topic(application: &FoundApp<'_>) -> String {
    format!("{}.notifier", application.offline.id)
}

/// `None` if no notifier has run, or this user may not read its journal.
pub(super) fn read(application: &FoundApp<'_>, memory: &MemoryArgs) -> Result<Option<LastRows>> {
    let (topic, topics) = (topic(application), &application.topics);
    if topics.partitions(&topic).is_none() {
        return Ok(None);
    }
    if let Err(missing) = block_on(topics.check_permissions(
        application.kafka,
        &[Need::topic(&topic, &[Operation::Read])],
    )) {
        output::complain(format!("{topic} is left out: {missing}"));
        return Ok(None);
    }
    ChangelogScan::open(application.offline, &topic, memory.memory_mb)?
        .rows(0)
        .map(Some)
}

/// Creates the journal. Returns `false` if a notifier has already used it, and so has its own knowledge.
pub(super) fn prepare(application: &FoundApp<'_>, replication: i32) -> Result<bool> {
    let name = topic(application);
    if application.topics.partitions(&name).is_some() {
        let mut is_used = false;
        ChangelogScan::open(application.offline, &name, 0)?.read(0, |_, key, _| {
            is_used |= key == POSITIONS;
            Ok(())
        })?;
        return Ok(!is_used);
    }
    let spec = TopicSpec {
        name,
        partitions: 1,
        exact: true,
        compact: true,
        config: vec![LARGE_RECORDS, SMALL_SEGMENTS],
    };
    block_on(application.topics.ensure(&[spec], replication)).map(|_| true)
}
