//! The timeline of one incident: all that happened, in the order of time. This code is pure.

use common::schema::{
    ActionKind, AgentFinding, Event, Incident, IncidentAction, IncidentEvent, IncidentMessage,
    Peak, Phase, VerdictChange,
};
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
    /// The object has got this verdict.
    Verdict {
        verdict: String,
        why: Option<String>,
    },
    /// What one agent has found.
    Finding {
        agent_id: String,
        verdict: Option<String>,
        kind: Option<String>,
        rate: Option<f64>,
    },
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
        note: Option<String>,
    },
    /// An action of an operator that has no event of its own.
    Action {
        action: ActionKind,
        operator: Option<String>,
        note: Option<String>,
        target: Option<String>,
        expires_at_ms: Option<i64>,
        is_undo: bool,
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
        note: Option<String>,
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
        let last = entries.iter().rev().find_map(|entry| match entry {
            ArchiveEntry::Event(event) => Some(IncidentEvent::clone(event)),
            ArchiveEntry::Message(_) => None,
        });
        let mut listed = ListedIncident::over(last?);
        listed.incident = open.unwrap_or(listed.incident);
        let incident = &listed.incident;
        let actions = incident
            .details
            .as_ref()
            .map_or(&[][..], |all| &all.actions);
        let archived = entries
            .into_iter()
            .filter_map(|entry| archived_step(entry, actions));
        let steps = steps_in(incident)
            .into_iter()
            .chain(actions.iter().map(action_step))
            .chain(archived);
        let mut steps: Vec<TimelineEntry> = steps
            .map(|(at_ms, what)| TimelineEntry { at_ms, what })
            .collect();
        // An action comes before its effects, which have the same time.
        steps.sort_by_key(|step| (step.at_ms, !step.what.is_cause()));
        // A notifier that crashes can record a message twice.
        steps.dedup();
        Some(Self { listed, steps })
    }
}

impl TimelineEvent {
    fn is_cause(&self) -> bool {
        matches!(
            self,
            Self::FirstReport { .. }
                | Self::Finding { .. }
                | Self::Action { .. }
                | Self::Taken { .. }
        )
    }
}

/// What a record of the archive adds to the `actions` that the incident has kept.
fn archived_step(entry: ArchiveEntry, actions: &[IncidentAction]) -> Option<(i64, TimelineEvent)> {
    let IncidentEvent {
        event,
        at_ms,
        operator,
        ..
    } = match entry {
        ArchiveEntry::Event(event) => *event,
        ArchiveEntry::Message(IncidentMessage {
            recipient,
            news,
            at_ms,
            ..
        }) => {
            return Some((at_ms, TimelineEvent::Notified { recipient, news }));
        }
    };
    let is_kept = |kind| {
        actions
            .iter()
            .any(|one| one.action == kind && one.at_ms == at_ms)
    };
    let what = match (event, operator) {
        (Event::Began, _) => return None,
        (Event::Taken, _) if is_kept(ActionKind::Acknowledge) => return None,
        (Event::Taken, operator) => TimelineEvent::Taken {
            operator,
            note: None,
        },
        (Event::Over, Some(_)) if is_kept(ActionKind::Release) => return None,
        (Event::Over, Some(operator)) => TimelineEvent::Released {
            operator,
            note: None,
        },
        (Event::Over, None) => TimelineEvent::Over,
        (Event::Deleted, operator) => TimelineEvent::Deleted { operator },
    };
    Some((at_ms, what))
}

fn action_step(done: &IncidentAction) -> (i64, TimelineEvent) {
    let IncidentAction {
        action,
        at_ms,
        operator,
        note,
        target,
        expires_at_ms,
        is_undo,
    } = done.clone();
    let what = match (action, operator) {
        (ActionKind::Acknowledge, operator) if !is_undo => TimelineEvent::Taken { operator, note },
        (ActionKind::Release, Some(operator)) => TimelineEvent::Released { operator, note },
        (action, operator) => TimelineEvent::Action {
            action,
            operator,
            note,
            target,
            expires_at_ms,
            is_undo,
        },
    };
    (at_ms, what)
}

/// The peak of an incident, unless it only repeats one of its findings.
pub(super) fn measured_peak(incident: &Incident) -> Option<&Peak> {
    let peak = incident.peak.as_ref();
    let details = incident.details.as_ref();
    peak.filter(|peak| details.is_none_or(|all| peak.rate.is_some() && !all.is_about_findings))
}

/// The first report of a finding, and the one with its highest measurement if that came later.
fn finding_steps(finding: &AgentFinding) -> impl Iterator<Item = (i64, TimelineEvent)> {
    let first = finding.peak_ms.map(|_| (finding.at_ms, finding.first_rate));
    let both = first.into_iter().chain([(finding.rate_ms(), finding.rate)]);
    both.map(|(at_ms, rate)| {
        let event = TimelineEvent::Finding {
            agent_id: finding.agent_id.clone(),
            verdict: finding.verdict.clone(),
            kind: finding.kind.clone(),
            rate,
        };
        (at_ms, event)
    })
}

/// What the incident itself knows, with the times.
fn steps_in(incident: &Incident) -> Vec<(i64, TimelineEvent)> {
    let mut steps = Vec::new();
    if let Some(first) = &incident.first_report {
        let agent_id = first.agent_id.clone();
        steps.push((first.at_ms, TimelineEvent::FirstReport { agent_id }));
    }
    let details = incident.details.iter();
    steps.extend(
        details
            .clone()
            .flat_map(|all| &all.findings)
            .flat_map(finding_steps),
    );
    steps.push((incident.began_ms, TimelineEvent::Began));
    for change in details.flat_map(|all| &all.changes).cloned() {
        let VerdictChange {
            verdict,
            at_ms,
            why,
        } = change;
        steps.push((at_ms, TimelineEvent::Verdict { verdict, why }));
    }
    if let Some(peak) = measured_peak(incident) {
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
