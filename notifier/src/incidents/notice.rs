//! The content of one message.

use common::schema::{Basis, Cause, Evidence, Severity, State};
use serde::{Deserialize, Serialize};

use super::incident::{Earlier, Incident, Level};
use crate::routes::Route;

/// Maximum number of objects that a mail describes. The others are only counted.
pub const LISTED: usize = 500;

/// A message to one recipient: either all news that the recipient does not have yet, or a reminder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// When the notice was written, in ms since 1970. A recipient gets one notice at a time, so this time identifies
    /// the notice.
    pub at_ms: i64,
    /// Is the notice a reminder of incidents that are not acknowledged?
    pub is_reminder: bool,
    /// The objects that the notice describes, the most serious and newest first. A mail describes at most [`LISTED`].
    pub items: Vec<Item>,
    /// All objects of the notice, also those that are only counted.
    pub covers: Vec<Cover>,
    /// When the first notices about these incidents were written, in ms since 1970. Empty if none of these incidents
    /// was reported before.
    pub threads: Vec<i64>,
    /// The number of other open incidents that the recipient was told of.
    pub others_open: usize,
    /// The number of objects that did not fit into this notice. For a webhook, also open alerts that it was told of before.
    #[serde(default)]
    pub left_out: usize,
    /// The time zone of the recipient.
    pub time_zone: Option<String>,
}

/// One object in a notice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The state of the object. It has votes only if the notice has no other object.
    pub state: State,
    /// The verdict that the recipient was told last; `None` if it was not told of the incident.
    pub known: Option<String>,
    /// When the incident began, in ms since 1970.
    pub started_ms: i64,
    /// When the object got its verdict, in ms since 1970. For an alarm that has ended and come back, the time of its first
    /// beginning.
    pub changed_ms: i64,
    /// The verdict before the object became undetermined, if that was an alarm.
    #[serde(default)]
    pub lost_alarm: Option<String>,
    /// Earlier incidents of the object whose end the recipient was not told of.
    #[serde(default)]
    pub earlier: Option<Earlier>,
    /// What the agents measured during the incident.
    pub evidence: Option<Evidence>,
    /// The number of votes for the verdict, and of all votes.
    pub agents: (usize, usize),
    /// What to do, from the route.
    pub runbook: Option<String>,
    /// Whom to ask, from the route.
    pub contact: Option<String>,
}

/// An object, with what a notice says about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cover {
    /// Id of the object.
    pub object_id: String,
    /// The object's verdict.
    pub verdict: String,
    /// Is the incident still open?
    pub is_open: bool,
}

impl Notice {
    /// A notice that tests a webhook or an Alertmanager. It reports an incident that is already over, so that no pager
    /// rings.
    #[must_use]
    pub fn test(now_ms: i64) -> Self {
        let state = State {
            object_id: "test-of-the-notifier".to_owned(),
            scenario: "test".to_owned(),
            verdict: "TEST".to_owned(),
            previous_verdict: None,
            basis: Basis::Override,
            cause: Cause::Override,
            since_ms: now_ms,
            version: 1,
            votes: Vec::new(),
            override_: None,
            severity: Some(Severity::Normal),
            evidence: None,
            acknowledgement: None,
            silence: None,
            verdict_since_ms: None,
            incident: None,
        };
        let incident = Incident::new(state, now_ms);
        Self {
            at_ms: now_ms,
            is_reminder: false,
            items: vec![Item::of(&incident, "", &[], true)],
            covers: vec![Cover::of(&incident)],
            threads: Vec::new(),
            others_open: 0,
            left_out: 0,
            time_zone: None,
        }
    }

    /// Notices to try templates with: one about a single object, and one about two.
    #[must_use]
    pub fn samples() -> [Self; 2] {
        let one = Self::test(0);
        let mut two = one.clone();
        two.items.extend(one.items.clone());
        two.covers.extend(one.covers.clone());
        [one, two]
    }
}

impl Cover {
    pub(super) fn of(incident: &Incident) -> Self {
        Self {
            object_id: incident.state.object_id.clone(),
            verdict: incident.state.verdict.clone(),
            is_open: incident.level() != Level::Normal,
        }
    }
}

impl Item {
    /// `routes` are the recipient's routes that match the object.
    pub(super) fn of(incident: &Incident, to: &str, routes: &[&Route], is_alone: bool) -> Self {
        let mut state = incident.state.clone();
        if !is_alone {
            state.votes = Vec::new();
        }
        Self {
            state,
            known: incident.told(to).and_then(|told| told.verdict.clone()),
            started_ms: incident.started_ms,
            changed_ms: match incident.level() {
                Level::Alarm => incident.alarm_since_ms(),
                Level::Normal | Level::Unknown => incident.changed_ms,
            },
            lost_alarm: incident.lost_alarm().map(str::to_owned),
            earlier: incident.told(to).and_then(|told| told.earlier.clone()),
            evidence: incident.evidence.clone(),
            agents: incident.agents,
            runbook: routes.iter().find_map(|route| route.runbook.clone()),
            contact: routes.iter().find_map(|route| route.contact.clone()),
        }
    }

    /// The number of votes for the verdict, and of all votes. If the votes have decided, but none is for the verdict, then
    /// votes are not verdicts in this scenario, but for example numbers. The first number is then `None`.
    #[must_use]
    pub fn votes(&self) -> (Option<usize>, usize) {
        match (self.state.basis, self.agents) {
            (Basis::Votes, (0, all)) => (None, all),
            (_, (agree, all)) => (Some(agree), all),
        }
    }

    /// How serious the state is.
    #[must_use]
    pub fn level(&self) -> Level {
        Level::of(&self.state)
    }
}
