//! Lists incidents, and builds the timeline of one. Open incidents come from the objects, and all others from the
//! [`archive`].

use std::{sync::Arc, time::Duration};

use common::schema::{ObjectState, incident::began_ms};

use crate::objects::{ObjectError, ObjectService, filter::IdFilter, list::ListQuery};

pub(crate) mod archive;
mod index;
mod markdown;
pub(crate) mod repair;
pub(crate) mod rule_set;
pub(crate) mod rules;
pub(crate) mod selection;
pub(crate) mod timeline;

use archive::{ArchiveEntry, ArchiveReader, IncidentArchive};
use selection::{IncidentPage, IncidentQuery, IncidentStatus, ListedIncident, RecordFilter};
use timeline::Timeline;

/// How long the timeline of an incident that has ended waits for the state of its object.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why incidents cannot be read. The text is for the client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IncidentError {
    #[error("the archive has no incident {0:?}; /v1/incidents?object=… lists those of an object")]
    Unknown(String),
    #[error("{0}")]
    NoArchive(String),
    #[error("cannot read the archive: {0:#}")]
    Unreadable(#[from] anyhow::Error),
    #[error(transparent)]
    Objects(#[from] ObjectError),
}

/// The incidents of a running scenario.
pub(crate) struct IncidentService {
    pub(crate) objects: Arc<ObjectService>,
    /// If incidents are not archived, the text says why.
    pub(crate) archive: Result<IncidentArchive, String>,
}

impl IncidentService {
    /// A page of incidents, the newest first. `now_ms` is the time of the request.
    pub(crate) async fn list(
        &self,
        selection: IncidentQuery,
        now_ms: i64,
    ) -> Result<IncidentPage, IncidentError> {
        let (since_ms, status) = (selection.since_ms, selection.status);
        let after_ms = selection.after.as_ref().map(|(began_ms, _)| *began_ms);
        let until_ms = after_ms.into_iter().chain(selection.until_ms).min();
        let object_id = selection.object_id.clone();
        let ids = selection.ids.clone();
        let mut records = RecordFilter::new(object_id.as_deref());
        let mut collector = selection.begin(now_ms);
        self.visit_open(object_id.as_deref(), ids, |open| collector.add_open(open))
            .await?;
        if status != Some(IncidentStatus::Open) {
            let read = |archive: &mut ArchiveReader<'_>| {
                for span in archive.spans(until_ms.unwrap_or(i64::MAX)) {
                    let collect = |entry| {
                        if let ArchiveEntry::Event(event) = entry {
                            collector.read(*event);
                        }
                    };
                    archive.read(&span, |id, value| records.has(id, value), collect)?;
                    if collector.has_read_since(*span.start()) {
                        break;
                    }
                }
                Ok(())
            };
            self.archive()?.open(since_ms, read).await?;
        }
        Ok(collector.finish())
    }

    /// The incident `id`, with all that happened in it.
    pub(crate) async fn timeline(&self, id: &str) -> Result<Timeline, IncidentError> {
        let unknown = || IncidentError::Unknown(id.to_owned());
        let began_ms = began_ms(id).ok_or_else(unknown)?;
        let read = async || {
            let mut entries = Vec::new();
            if let Ok(archive) = &self.archive {
                let (span, found) = (began_ms..=began_ms, |entry| entries.push(entry));
                let read = archive.open(began_ms, |it| it.read(&span, |key, _| key == id, found));
                read.await?;
            }
            anyhow::Ok(entries)
        };
        let (mut entries, mut open) = (read().await?, None);
        if !Timeline::has_end(&entries) {
            // Without a record, the object is unknown: the id has only its hash.
            let object_id = Timeline::object_id(&entries);
            self.visit_open(object_id, IdFilter::default(), |found| {
                if found.incident.id == id {
                    open = Some(found);
                }
            })
            .await?;
            match &open {
                Some(open) if object_id.is_none() => entries.extend(Timeline::records_of(open)),
                Some(_) => {}
                // The incident may have ended just now.
                None => entries = read().await?,
            }
        } else if let Some(object_id) = Timeline::object_id(&entries) {
            // A backup may have restored the incident after its end. That is rare, so the answer does not depend on the owner.
            let state =
                tokio::time::timeout(OWNER_TIMEOUT, self.objects.current_state(object_id)).await;
            open = state
                .ok()
                .and_then(|state| listed(state.ok()??))
                .filter(|found| found.incident.id == id);
        }
        let timeline = Timeline::of(entries, open.map(|open| open.incident));
        timeline.ok_or_else(|| self.archive().err().unwrap_or_else(unknown))
    }

    fn archive(&self) -> Result<&IncidentArchive, IncidentError> {
        self.archive
            .as_ref()
            .map_err(|why| IncidentError::NoArchive(why.clone()))
    }

    /// Passes the open incident of an object to `visit`; without an object, those of all objects among `ids`.
    async fn visit_open(
        &self,
        object_id: Option<&str>,
        ids: IdFilter,
        mut visit: impl FnMut(ListedIncident),
    ) -> Result<(), ObjectError> {
        if let Some(id) = object_id {
            let state = self.objects.current_state(id).await?;
            state.and_then(listed).into_iter().for_each(visit);
            return Ok(());
        }
        let mut query = ListQuery {
            with_incident: true,
            ids,
            ..ListQuery::default()
        };
        loop {
            let page = self.objects.open_incidents(&query).await?;
            let open = page
                .objects
                .into_iter()
                .filter_map(|one| ListedIncident::of(one.object_id, one.incident));
            open.for_each(&mut visit);
            query.after = page.next;
            if query.after.is_none() {
                return Ok(());
            }
        }
    }
}

fn listed(state: ObjectState) -> Option<ListedIncident> {
    ListedIncident::of(state.object_id, state.incident)
}

#[cfg(test)]
mod tests;
