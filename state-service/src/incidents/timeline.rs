//! The timeline of one incident: all that happened, in the order of time. This code is pure.

use common::schema::{Event, Incident, IncidentEvent, Phase};
use schemars::JsonSchema;
use serde::Serialize;

use super::{archive::ArchiveEntry, selection::ListedIncident};

/// An incident with its timeline.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Timeline {
    #[serde(flatten)]
    pub(super) listed: ListedIncident,
    /// What happened, the oldest first.
    #[serde(rename = "story")]
    pub(super) steps: Vec<TimelineEntry>,
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub(super) struct TimelineEntry {
    /// When it happened, in ms since 1970.
    pub(super) at_ms: i64,
    #[serde(flatten)]
    pub(super) what: TimelineEvent,
}

#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum TimelineEvent {
    FirstReport {
        agent_id: String,
    },
    Began,
    Peak {
        kind: Option<String>,
        rate: Option<i64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        exact_rate: Option<f64>,
    },
    Paused {
        until_ms: i64,
    },
    /// `until_ms` is `None` while the silence lasts.
    AgentsSilent {
        until_ms: Option<i64>,
    },
    Taken {
        operator: Option<String>,
    },
    #[serde(rename = "TOLD")]
    Notified {
        recipient: String,
        news: String,
    },
    Ended,
    Over,
    /// An operator has ended a held alarm, and with it the incident.
    Released {
        operator: String,
    },
    Deleted {
        operator: Option<String>,
    },
}

impl Timeline {
    /// The object that the records of an incident belong to; `None` if the state service has written none of them.
    pub(crate) fn object_id(entries: &[ArchiveEntry]) -> Option<&str> {
        entries.iter().find_map(|entry| match entry {
            ArchiveEntry::Event(event) => Some(event.object_id.as_str()),
            ArchiveEntry::Message(_) => None,
        })
    }

    /// Do the records of an incident have its end?
    pub(crate) fn has_end(entries: &[ArchiveEntry]) -> bool {
        let is_end = |entry: &ArchiveEntry| matches!(entry, ArchiveEntry::Event(e) if e.incident.phase == Phase::Over);
        entries.iter().any(is_end)
    }

    /// The records of an open incident, as far as its object knows them. They replace those that the archive has lost.
    pub(crate) fn records_of(open: &ListedIncident) -> impl Iterator<Item = ArchiveEntry> {
        let began = (Event::Began, open.incident.began_ms, None);
        let taken = open.incident.taken.as_ref();
        let taken = taken.map(|by| (Event::Taken, by.at_ms, by.operator.clone()));
        let events = [began].into_iter().chain(taken);
        events.map(|(event, at_ms, operator)| {
            ArchiveEntry::Event(Box::new(IncidentEvent {
                object_id: open.object_id.clone(),
                event,
                at_ms,
                operator,
                incident: open.incident.clone(),
            }))
        })
    }

    /// Builds the timeline from the records of an incident. `open` is the incident as its object has it now, if it is still
    /// open. Returns `None` if the state service has written none of the records.
    pub(crate) fn of(entries: Vec<ArchiveEntry>, open: Option<Incident>) -> Option<Self> {
        let (mut later, mut last) = (Vec::new(), None);
        for entry in entries {
            match entry {
                ArchiveEntry::Message(message) => later.push((
                    message.at_ms,
                    TimelineEvent::Notified {
                        recipient: message.recipient,
                        news: message.news,
                    },
                )),
                ArchiveEntry::Event(event) => {
                    let operator = event.operator.clone();
                    let what = match event.event {
                        Event::Began => None,
                        Event::Taken => Some(TimelineEvent::Taken { operator }),
                        Event::Over => Some(match operator {
                            Some(operator) => TimelineEvent::Released { operator },
                            None => TimelineEvent::Over,
                        }),
                        Event::Deleted => Some(TimelineEvent::Deleted { operator }),
                    };
                    later.extend(what.map(|what| (event.at_ms, what)));
                    last = Some(*event);
                }
            }
        }
        let mut listed = ListedIncident::over(last?);
        listed.incident = open.unwrap_or(listed.incident);
        let steps = steps_in(&listed.incident).into_iter().chain(later);
        let mut steps: Vec<TimelineEntry> = steps
            .map(|(at_ms, what)| TimelineEntry { at_ms, what })
            .collect();
        steps.sort_by_key(|step| step.at_ms);
        // A notifier that crashes can record a message twice.
        steps.dedup();
        Some(Self { listed, steps })
    }
}

/// What the incident itself knows, with the times.
fn steps_in(incident: &Incident) -> Vec<(i64, TimelineEvent)> {
    let mut steps = Vec::new();
    if let Some(first) = &incident.first_report {
        let agent_id = first.agent_id.clone();
        steps.push((first.at_ms, TimelineEvent::FirstReport { agent_id }));
    }
    steps.push((incident.began_ms, TimelineEvent::Began));
    if let Some(peak) = &incident.peak {
        let event = TimelineEvent::Peak {
            kind: peak.kind.clone(),
            rate: peak.rate,
            exact_rate: peak.exact_rate,
        };
        steps.push((peak.at_ms, event));
    }
    for pause in &incident.pauses {
        let until_ms = pause.until_ms;
        steps.push(if pause.agents_silent {
            (
                pause.from_ms,
                TimelineEvent::AgentsSilent {
                    until_ms: Some(until_ms),
                },
            )
        } else {
            (pause.from_ms, TimelineEvent::Paused { until_ms })
        });
    }
    if incident.phase == Phase::AgentsSilent {
        steps.push((
            incident.phase_since_ms,
            TimelineEvent::AgentsSilent { until_ms: None },
        ));
    }
    steps.extend(incident.ended_ms.map(|at_ms| (at_ms, TimelineEvent::Ended)));
    steps
}
