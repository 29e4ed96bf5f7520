//! For how long each expected agent has been silent, not counting planned work and the outages of the service. This code is
//! pure, and all points in time are in ms since 1970.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a [checkpoint](super::checkpoint) stores about one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredAbsence {
    pub(super) last_heard_ms: Option<i64>,
    /// A duration, so that it does not grow while no instance runs.
    silent_for_ms: i64,
}

/// By agent id.
pub(super) type StoredAbsences = BTreeMap<String, StoredAbsence>;

#[derive(Debug, Clone, Copy)]
struct Absence {
    last_heard_ms: Option<i64>,
    /// When the agent was last heard or first expected, plus the length of the outages after that.
    since_ms: i64,
}

/// The absence of each expected agent.
#[derive(Debug, Clone, Default)]
pub(super) struct AgentAbsences(BTreeMap<String, Absence>);

impl AgentAbsences {
    /// Continues with the `stored` absences. That of any other `expected` agent begins at `now_ms`.
    pub(super) fn resume<'a>(
        expected: impl Iterator<Item = &'a String>,
        stored: &StoredAbsences,
        now_ms: i64,
    ) -> Self {
        let resume = |agent_id: &String| {
            let stored = stored.get(agent_id);
            let absence = Absence {
                last_heard_ms: stored.and_then(|one| one.last_heard_ms).min(Some(now_ms)),
                since_ms: now_ms.saturating_sub(stored.map_or(0, |one| one.silent_for_ms.max(0))),
            };
            (agent_id.clone(), absence)
        };
        Self(expected.map(resume).collect())
    }

    /// Takes when any instance has last heard the agent.
    pub(super) fn heard(&mut self, agent_id: &str, at_ms: i64) {
        if let Some(absence) = self.0.get_mut(agent_id) {
            absence.last_heard_ms = absence.last_heard_ms.max(Some(at_ms));
            absence.since_ms = absence.since_ms.max(at_ms);
        }
    }

    /// Moves the times back to `now_ms` that a clock has given while it was ahead. They would hide each absence until they have passed.
    pub(super) fn rewind(&mut self, now_ms: i64) {
        for absence in self.0.values_mut() {
            absence.last_heard_ms = absence.last_heard_ms.min(Some(now_ms));
            absence.since_ms = absence.since_ms.min(now_ms);
        }
    }

    /// Takes a time in which agents could not report.
    pub(super) fn outage(&mut self, from_ms: i64, until_ms: i64) {
        for absence in self.0.values_mut() {
            absence.since_ms += until_ms
                .saturating_sub(from_ms.max(absence.since_ms))
                .max(0);
        }
    }

    /// Gives each agent its full time limit from `now_ms` on.
    pub(super) fn restart(&mut self, now_ms: i64) {
        for absence in self.0.values_mut() {
            absence.since_ms = now_ms;
        }
    }

    /// The time from which the absence of an agent is counted.
    pub(super) fn since_ms(&self, agent_id: &str) -> Option<i64> {
        Some(self.0.get(agent_id)?.since_ms)
    }

    pub(super) fn to_stored(&self, now_ms: i64) -> StoredAbsences {
        let store = |(agent_id, absence): (&String, &Absence)| {
            let stored = StoredAbsence {
                last_heard_ms: absence.last_heard_ms,
                silent_for_ms: now_ms.saturating_sub(absence.since_ms),
            };
            (agent_id.clone(), stored)
        };
        self.0.iter().map(store).collect()
    }
}

#[test]
fn a_clock_that_was_ahead_hides_no_absence() {
    let expected = ["cron".to_owned()];
    let mut absences = AgentAbsences::resume(expected.iter(), &StoredAbsences::new(), 0);
    absences.heard("cron", 1_800_000);
    absences.rewind(10_000);
    absences.rewind(70_000);
    let stored = absences.to_stored(70_000)["cron"];
    assert_eq!(
        (stored.last_heard_ms, stored.silent_for_ms),
        (Some(10_000), 60_000)
    );
}
