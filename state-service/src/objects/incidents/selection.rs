//! Makes a page of incidents from the open ones and the records of the archive. This code is pure.

use std::collections::{BTreeMap, HashMap, HashSet};

use common::schema::{Event, Incident, IncidentEvent, Phase};
use memchr::memmem::Finder;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::objects::{filter::IdFilter, list::VerdictFilter};

/// An incident with its object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct ListedIncident {
    pub(crate) object_id: String,
    #[serde(flatten)]
    pub(crate) incident: Incident,
}

impl ListedIncident {
    pub(super) fn of(object_id: String, incident: Option<Incident>) -> Option<Self> {
        Some(Self {
            object_id,
            incident: incident?,
        })
    }

    /// An incident that is not open, and whose last record is `event`. If that is not its end, the end is missing: the
    /// application was reset, or the archive could not be written then. The incident then has no time of its end.
    pub(super) fn over(event: IncidentEvent) -> Self {
        let mut incident = event.incident;
        if incident.phase != Phase::Over {
            (incident.phase, incident.phase_since_ms) = (Phase::Over, event.at_ms);
            (incident.ended_ms, incident.over_ms) = (None, None);
        }
        Self {
            object_id: event.object_id,
            incident,
        }
    }
}

/// Is an incident open or over?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum IncidentStatus {
    Open,
    Over,
}

/// An incident that began up to this long before the open ones were listed may be missing among them, because it was not
/// committed yet. In ms.
const JUST_BEGUN_MS: i64 = 5_000;

/// The order of incidents: the time of the beginning, then the id.
type SortKey = (i64, String);

/// Which incidents a client wants.
#[derive(Debug, Clone, Default)]
pub(crate) struct IncidentQuery {
    /// Only incidents that were open at this time or later, in ms since 1970.
    pub(crate) since_ms: i64,
    /// Only incidents that began at this time or earlier, in ms since 1970.
    pub(crate) until_ms: Option<i64>,
    /// Only incidents that come after this one in the list.
    pub(crate) after: Option<SortKey>,
    pub(crate) verdicts: VerdictFilter,
    pub(crate) object_id: Option<String>,
    pub(crate) ids: IdFilter,
    pub(crate) status: Option<IncidentStatus>,
    /// Maximum number of incidents on the page.
    pub(crate) limit: usize,
}

impl IncidentQuery {
    fn has(
        &self,
        ListedIncident {
            object_id,
            incident,
        }: &ListedIncident,
    ) -> bool {
        let is_over = incident.phase == Phase::Over;
        let is_next =
            |(began_ms, id): &SortKey| (incident.began_ms, &incident.id) < (*began_ms, id);
        (!is_over || incident.phase_since_ms >= self.since_ms)
            && self
                .until_ms
                .is_none_or(|until_ms| incident.began_ms <= until_ms)
            && self.after.as_ref().is_none_or(is_next)
            && self.verdicts.has(&incident.verdict)
            && self.object_id.as_ref().is_none_or(|id| id == object_id)
            && self.ids.has(object_id)
            && self
                .status
                .is_none_or(|status| (status == IncidentStatus::Over) == is_over)
    }

    /// Begins a page. `listed_ms` is the time at which the open incidents are listed.
    pub(crate) fn begin(self, listed_ms: i64) -> PageCollector {
        PageCollector {
            selection: self,
            listed_ms,
            open: HashSet::new(),
            without_end: HashMap::new(),
            found: BTreeMap::new(),
        }
    }
}

/// Finds the records that can be about one object, without decoding them.
pub(super) struct RecordFilter<'o> {
    /// `None` for all objects.
    object_id: Option<Finder<'o>>,
    /// An incident can move to another object, so its later records count too.
    incidents: HashSet<String>,
}

impl<'o> RecordFilter<'o> {
    pub(super) fn new(object_id: Option<&'o str>) -> Self {
        Self {
            object_id: object_id.map(Finder::new),
            incidents: HashSet::new(),
        }
    }

    /// `value` is in Avro, which stores texts as they are.
    pub(super) fn has(&mut self, incident_id: &str, value: &[u8]) -> bool {
        let Some(object_id) = &self.object_id else {
            return true;
        };
        if object_id.find(value).is_some() {
            self.incidents.insert(incident_id.to_owned());
        }
        self.incidents.contains(incident_id)
    }
}

/// Collects a page: first from the open incidents, then from the archive.
pub(crate) struct PageCollector {
    selection: IncidentQuery,
    listed_ms: i64,
    /// The hashes of the ids of all open incidents.
    open: HashSet<u64>,
    /// The selected incidents whose end has not been read yet, as their last record has them, by their id.
    without_end: HashMap<String, ListedIncident>,
    /// The newest incidents so far: one more than fits on the page.
    found: BTreeMap<SortKey, ListedIncident>,
}

/// A page of incidents, the newest first.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct IncidentPage {
    pub(super) incidents: Vec<ListedIncident>,
    /// Value of the parameter `after` that returns the next page. The last page has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<String>,
}

impl PageCollector {
    /// Takes an open incident.
    pub(crate) fn add_open(&mut self, listed: ListedIncident) {
        self.open.insert(xxh3_64(listed.incident.id.as_bytes()));
        self.add(listed);
    }

    /// Takes the next record of the archive.
    pub(crate) fn read(&mut self, event: IncidentEvent) {
        let id = event.incident.id.clone();
        self.without_end.remove(&id);
        let is_open = self.open.contains(&xxh3_64(id.as_bytes()));
        let is_recent = event.at_ms >= self.listed_ms - JUST_BEGUN_MS;
        // An open incident with an old end was restored from a backup.
        if matches!(event.event, Event::Over | Event::Deleted) && (is_recent || !is_open) {
            self.found.remove(&(event.incident.began_ms, id));
            self.add(ListedIncident::over(event));
        } else if !is_open {
            let listed = if is_recent {
                ListedIncident {
                    object_id: event.object_id,
                    incident: event.incident,
                }
            } else {
                ListedIncident::over(event)
            };
            if self.selection.has(&listed) {
                self.without_end.insert(id, listed);
            }
        }
    }

    /// Call this after all records of the incidents that began at `began_ms` or later. Returns `true` if the page is
    /// complete, so that earlier incidents need not be read.
    pub(crate) fn has_read_since(&mut self, began_ms: i64) -> bool {
        for listed in std::mem::take(&mut self.without_end).into_values() {
            self.add(listed);
        }
        let oldest = self.found.keys().next();
        self.found.len() > self.selection.limit && oldest.is_some_and(|(ms, _)| *ms >= began_ms)
    }

    fn add(&mut self, listed: ListedIncident) {
        if self.selection.has(&listed) {
            let order = (listed.incident.began_ms, listed.incident.id.clone());
            self.found.insert(order, listed);
            if self.found.len() > self.selection.limit + 1 {
                self.found.pop_first();
            }
        }
    }

    /// Ends the page after the last record.
    pub(crate) fn finish(mut self) -> IncidentPage {
        self.has_read_since(i64::MIN);
        let mut incidents: Vec<ListedIncident> = self.found.into_values().rev().collect();
        let has_more = incidents.len() > self.selection.limit;
        incidents.truncate(self.selection.limit);
        let last = incidents.last().filter(|_| has_more);
        IncidentPage {
            next: last.map(|last| last.incident.id.clone()),
            incidents,
        }
    }
}
