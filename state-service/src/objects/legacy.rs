//! Moves objects whose stored ids show the login or the query of a URL to the ids in which these are [hidden](common::schema::urls).
//!
//! The new id usually belongs to another partition. So the owner writes the object's votes and its operators' commands to the
//! reports topic again, under the new id, and then deletes the object. An interrupted move is simply repeated.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use common::{
    process::time::now_ms,
    schema::{
        Capability, Command, DeleteObject, IfVersion, SetAcknowledgement, SetSilence, SetState,
        urls::has_secrets,
    },
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use streams::{
    instance::query::ReadRoute,
    store::{OBJECT, Store},
};
use voting::object::{ExcludedVote, StoredCheck, StoredObject};

use super::ObjectService;

/// Time between two looks for partitions that were not searched yet.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a move has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Number of rows that are read at once. Their partition cannot move during that time.
const ROWS_AT_ONCE: usize = 20_000;
/// Number of objects that are moved at the same time.
const CONCURRENCY: usize = 32;
/// How long a move waits for the outcome of one record.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The name in the timeline of an incident that ends with the move.
const OPERATOR: &str = "state-service";

/// The id and the row of an object.
type FoundObject = (String, Vec<u8>);

/// Searches each partition that this instance takes over, and moves what it finds. Never returns.
pub(crate) async fn move_urls(objects: Arc<ObjectService>) {
    let query = &objects.cluster.query;
    let mut searched = BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !query.all_have(Capability::NewSections) {
            continue;
        }
        let tasks = query.local_tasks().into_iter();
        let owned = BTreeSet::from_iter(tasks.map(|task| task.partition));
        searched.retain(|partition| owned.contains(partition));
        for partition in &owned - &searched {
            match objects.move_urls_of(partition).await {
                Ok(true) => _ = searched.insert(partition),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, partition, "cannot move an object to its new id, retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

impl ObjectService {
    /// Returns `false` if this instance has lost the partition before the end.
    async fn move_urls_of(&self, partition: u32) -> Result<bool> {
        let mut next = Some(vec![OBJECT]);
        while let Some(from) = next {
            let ReadRoute::Local(task) = self.cluster.query.route_partition(partition) else {
                return Ok(false);
            };
            let search = tokio::task::spawn_blocking(move || find_urls(&task.store, &from));
            let found;
            (found, next) = search.await??;
            let moves = stream::iter(found).map(|(id, row)| self.move_url(id, row));
            moves
                .buffer_unordered(CONCURRENCY)
                .try_collect::<()>()
                .await?;
        }
        Ok(true)
    }

    /// The order matters: a silence or an override must be in force before the votes can raise an alarm, and only an alarm can be
    /// acknowledged.
    async fn move_url(&self, id: String, row: Vec<u8>) -> Result<()> {
        let object = StoredObject::decode(&row).map_err(anyhow::Error::msg)?;
        let new_id = self.scenario.new_id(&id).into_owned();
        if new_id.len() > self.max_object_id_bytes || has_secrets(&new_id) {
            tracing::error!(
                new_id,
                "an object cannot get this id: raise --max-object-id-bytes"
            );
            return Ok(());
        }
        self.copy_silence(&object, &new_id).await?;
        self.copy_override(&object, &new_id).await?;
        for report in self.current_reports(&object, &row)? {
            self.writer.send(&new_id, &report).await?;
        }
        self.copy_acknowledgement(&object, &new_id).await?;
        self.delete_unchanged(&object, id).await?;
        tracing::info!(
            new_id,
            "an object has a new id, without the secrets of its URL"
        );
        Ok(())
    }

    /// The reports that count, or would count without a mute. Those of trouble come last, so that they cannot form a majority
    /// before the others have arrived.
    fn current_reports(&self, object: &StoredObject, row: &[u8]) -> Result<Vec<Vec<u8>>> {
        let checks = StoredCheck::decode_all(row)?;
        let excluded = ExcludedVote::decode_all(row)?;
        let is_muted = |agent_id| excluded.get(agent_id).is_some_and(|vote| vote.is_muted);
        let mut votes = Vec::from_iter(&object.slots);
        votes.retain(|vote| vote.counted || is_muted(&vote.agent_id));
        votes.sort_by_key(|vote| self.scenario.is_trouble(vote.verdict));
        let mut reports = Vec::new();
        for vote in votes {
            let open = checks
                .iter()
                .filter(|check| check.is_open && check.agent_id == vote.agent_id);
            let others = open
                .map(|check| &check.report)
                .filter(|report| **report != vote.report);
            reports.extend(others.chain([&vote.report]).cloned());
        }
        // A vote that was recovered from the states topic has no report.
        reports.retain(|report| !report.is_empty());
        Ok(reports)
    }

    async fn copy_silence(&self, object: &StoredObject, new_id: &str) -> Result<()> {
        let Some(silence) = object.silence.clone() else {
            return Ok(());
        };
        self.send_command(SetSilence {
            operator: silence.operator,
            note: silence.note,
            ..SetSilence::new(new_id, silence.expires_at_ms, now_ms())
        })
        .await
    }

    async fn copy_override(&self, object: &StoredObject, new_id: &str) -> Result<()> {
        let Some(set) = object.override_.clone() else {
            return Ok(());
        };
        let verdict = self.scenario.verdict_names()[usize::from(set.verdict)];
        self.send_command(SetState {
            operator: set.operator,
            note: set.note,
            expires_at_ms: set.expires_at_ms,
            ends_with_incident: set.ends_with_incident,
            ..SetState::new(new_id, verdict, now_ms())
        })
        .await
    }

    async fn copy_acknowledgement(&self, object: &StoredObject, new_id: &str) -> Result<()> {
        let Some(acknowledgement) = object.acknowledgement.clone() else {
            return Ok(());
        };
        self.send_command(SetAcknowledgement {
            operator: acknowledgement.operator,
            note: acknowledgement.note,
            expires_at_ms: acknowledgement.expires_at_ms,
            ..SetAcknowledgement::new(new_id, now_ms())
        })
        .await
    }

    async fn send_command(&self, command: impl Command) -> Result<()> {
        let command = IfVersion {
            command,
            if_version: None,
        };
        let value = self.writer.encode(&command)?;
        self.writer.send(command.object_id(), &value).await?;
        Ok(())
    }

    /// Fails if the object has changed since it was read. The condition also keeps a repeated deletion from reaching the new
    /// object.
    async fn delete_unchanged(&self, object: &StoredObject, id: String) -> Result<()> {
        let command = IfVersion {
            command: DeleteObject {
                object_id: id,
                operator: Some(OPERATOR.to_owned()),
                issued_at_ms: now_ms(),
            },
            if_version: Some(object.current.as_ref().map_or(0, |state| state.version)),
        };
        let value = self.writer.encode(&command)?;
        let deadline = Some(Instant::now() + WRITE_TIMEOUT);
        let written = self
            .writer
            .write(&self.cluster, command.object_id(), &value, deadline);
        ensure!(written.await?.is_applied, "the deletion is not applied yet");
        Ok(())
    }
}

/// Reads some rows, beginning at the key `from`. Returns the objects to move, and the key of the next row if there is one.
fn find_urls(store: &Store, from: &[u8]) -> Result<(Vec<FoundObject>, Option<Vec<u8>>)> {
    let mut found = Vec::new();
    let mut next = None;
    let mut rows = 0;
    store.scan(from, |key, row| {
        rows += 1;
        if rows > ROWS_AT_ONCE {
            next = Some(key.to_vec());
        } else if let Some(id) = str::from_utf8(&key[1..]).ok().filter(|id| has_secrets(id)) {
            found.push((id.to_owned(), row.to_vec()));
        }
        next.is_none()
    })?;
    Ok((found, next))
}
