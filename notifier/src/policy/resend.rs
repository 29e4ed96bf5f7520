//! Decides what a rejected notice may still say when an operator sends it again.
//!
//! The notifier would never resolve an alarm that is announced after its end. An old resolution would hide a new alarm.

use std::collections::HashMap;

use common::schema::ObjectState;

use super::notice::{Notice, NoticeEntry};
use crate::routing::{Level, RouteTarget};

/// The present states, by object id; `None` for an object that the state service does not know.
pub(crate) type PresentStates = HashMap<String, Option<ObjectState>>;

impl Notice {
    /// The ids of the notice's objects. Expected agents are left out, because they have no state.
    pub(crate) fn object_ids(&self) -> Vec<String> {
        let ids = self.covers.iter().map(|cover| cover.object_id.clone());
        ids.filter(|id| matches!(RouteTarget::parse(id), RouteTarget::Object(..)))
            .collect()
    }

    /// The part of the notice that the `present` states confirm, as a notice of `now_ms`. `None` if nothing is left.
    pub(crate) fn still_true(mut self, present: &PresentStates, now_ms: i64) -> Option<Self> {
        self.covers.retain(|cover| {
            let state = present.get(&cover.object_id);
            state.is_some_and(|state| is_still_true(cover, state.as_ref(), self.at_ms))
        });
        if self.covers.is_empty() {
            return None;
        }
        let covers = &self.covers;
        self.items.retain(|item| {
            covers
                .iter()
                .any(|cover| cover.object_id == item.state.object_id)
        });
        // An Alertmanager's alert expires an hour after the time of its notice.
        self.at_ms = now_ms;
        self.left_out = 0;
        self.related.clear();
        self.renew_measurements(present);
        Some(self)
    }

    /// Removes the rates and replaces the votes that were current when the notice was written.
    fn renew_measurements(&mut self, present: &PresentStates) {
        for item in &mut self.items {
            item.present = None;
        }
        self.count_votes(|id| present.get(id)?.as_ref());
    }
}

/// Does the `present` state confirm what a notice of `written_ms` says about its object?
fn is_still_true(cover: &NoticeEntry, present: Option<&ObjectState>, written_ms: i64) -> bool {
    let Some(state) = present else {
        return !cover.is_open;
    };
    if !cover.is_open {
        return match Level::of(state) {
            Level::Normal => true,
            Level::Unknown => state.incident.is_none(),
            Level::Alarm => false,
        };
    }
    let is_same_incident = match (&state.incident, &cover.story) {
        (Some(incident), Some((incident_id, _))) => incident.id == *incident_id,
        (Some(incident), None) => incident.began_ms <= written_ms,
        (None, Some(_)) => false,
        (None, None) => true,
    };
    state.verdict == cover.verdict && is_same_incident
}

#[cfg(test)]
mod tests;
