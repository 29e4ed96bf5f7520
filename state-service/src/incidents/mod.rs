//! Lists incidents, and builds the timeline of one. Open incidents come from the objects, and all others from the
//! [`archive`].

use std::sync::Arc;

use common::schema::{State, incident::began_ms};
use engine::scenario::general::Scenario;

use crate::objects::{ObjectError, ObjectService, list::ListQuery};

pub(crate) mod archive;
mod markdown;
pub(crate) mod rules;
pub(crate) mod selection;
mod timeline;

use archive::{ArchiveEntry, IncidentArchive};
use selection::{IncidentPage, IncidentQuery, IncidentStatus, ListedIncident};
use timeline::Timeline;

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
pub(crate) struct IncidentService<S: Scenario> {
    pub(crate) objects: Arc<ObjectService<S>>,
    /// If incidents are not archived, the text says why.
    pub(crate) archive: Result<IncidentArchive, String>,
}

impl<S: Scenario> IncidentService<S> {
    /// A page of incidents, the newest first. `now_ms` is the time of the request.
    pub(crate) async fn list(
        &self,
        selection: IncidentQuery,
        now_ms: i64,
    ) -> Result<IncidentPage, IncidentError> {
        let open = match &selection.object_id {
            Some(id) => Vec::from_iter(self.open_of(id).await?),
            None => self.all_open().await?,
        };
        let (since_ms, status) = (selection.since_ms, selection.status);
        let mut collector = selection.begin(open, now_ms);
        if status != Some(IncidentStatus::Open) {
            let read = |entry| {
                if let ArchiveEntry::Event(event) = entry {
                    collector.read(*event);
                }
            };
            self.archive()?.read(since_ms, None, read).await?;
        }
        Ok(collector.finish())
    }

    /// The incident `id`, with all that happened in it.
    pub(crate) async fn timeline(&self, id: &str) -> Result<Timeline, IncidentError> {
        let unknown = || IncidentError::Unknown(id.to_owned());
        let began_ms = began_ms(id).ok_or_else(unknown)?;
        let archive = self.archive()?;
        let read = async || {
            let mut entries = Vec::new();
            let read = archive.read(began_ms, Some(id), |entry| entries.push(entry));
            read.await.map(|()| entries)
        };
        let (mut entries, mut open) = (read().await?, None);
        if !Timeline::has_end(&entries) {
            let found = self
                .open_of(Timeline::object_id(&entries).ok_or_else(unknown)?)
                .await?;
            open = found
                .map(|found| found.incident)
                .filter(|found| found.id == id);
            if open.is_none() {
                // The incident may have ended just now.
                entries = read().await?;
            }
        }
        Timeline::of(entries, open).ok_or_else(unknown)
    }

    fn archive(&self) -> Result<&IncidentArchive, IncidentError> {
        self.archive
            .as_ref()
            .map_err(|why| IncidentError::NoArchive(why.clone()))
    }

    /// The open incident of an object.
    async fn open_of(&self, object_id: &str) -> Result<Option<ListedIncident>, ObjectError> {
        Ok(self
            .objects
            .current_state(object_id)
            .await?
            .and_then(listed))
    }

    /// The open incidents of all objects.
    async fn all_open(&self) -> Result<Vec<ListedIncident>, ObjectError> {
        let mut query = ListQuery {
            with_incident: true,
            ..ListQuery::default()
        };
        let mut open = Vec::new();
        loop {
            let page = self.objects.list(&query).await?;
            open.extend(page.objects.into_iter().filter_map(listed));
            query.after = page.next;
            if query.after.is_none() {
                return Ok(open);
            }
        }
    }
}

fn listed(state: State) -> Option<ListedIncident> {
    Some(ListedIncident {
        incident: state.incident?,
        object_id: state.object_id,
    })
}

#[cfg(test)]
mod tests;
