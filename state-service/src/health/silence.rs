//! For how long each expected agent has been silent, not counting planned work and the outages of the service. This code is
//! pure, and all points in time are in ms since 1970.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a [checkpoint](super::checkpoint) stores about one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredSilence {
    pub(super) last_heard_ms: Option<i64>,
    /// A duration, so that it does not grow while no instance runs.
    silent_for_ms: i64,
}

/// By agent id.
pub(super) type StoredSilences = BTreeMap<String, StoredSilence>;

#[derive(Debug, Clone, Copy)]
struct Silence {
    last_heard_ms: Option<i64>,
    /// When the agent was last heard or first expected, plus the length of the outages after that.
    since_ms: i64,
}

/// The silence of each expected agent.
#[derive(Debug, Clone, Default)]
pub(super) struct AgentSilences(BTreeMap<String, Silence>);

impl AgentSilences {
    /// Continues with the `stored` silences. That of any other `expected` agent begins at `now_ms`.
    pub(super) fn resume<'a>(
        expected: impl Iterator<Item = &'a String>,
        stored: &StoredSilences,
        now_ms: i64,
    ) -> Self {
        let resume = |agent_id: &String| {
            let stored = stored.get(agent_id);
            let silence = Silence {
                last_heard_ms: stored.and_then(|one| one.last_heard_ms).min(Some(now_ms)),
                since_ms: now_ms.saturating_sub(stored.map_or(0, |one| one.silent_for_ms.max(0))),
            };
            (agent_id.clone(), silence)
        };
        Self(expected.map(resume).collect())
    }

    /// Takes when any instance has last heard the agent.
    pub(super) fn heard(&mut self, agent_id: &str, at_ms: i64) {
        if let Some(silence) = self.0.get_mut(agent_id) {
            silence.last_heard_ms = silence.last_heard_ms.max(Some(at_ms));
            silence.since_ms = silence.since_ms.max(at_ms);
        }
    }

    /// Moves the times back to `now_ms` that a clock has given while it was ahead. They would hide each silence until they have passed.
    pub(super) fn rewind(&mut self, now_ms: i64) {
        for silence in self.0.values_mut() {
            silence.last_heard_ms = silence.last_heard_ms.min(Some(now_ms));
            silence.since_ms = silence.since_ms.min(now_ms);
        }
    }

    /// Takes a time in which agents could not report.
    pub(super) fn outage(&mut self, from_ms: i64, until_ms: i64) {
        for silence in self.0.values_mut() {
            silence.since_ms += until_ms
                .saturating_sub(from_ms.max(silence.since_ms))
                .max(0);
        }
    }

    /// Gives each agent its full time limit from `now_ms` on.
    pub(super) fn restart(&mut self, now_ms: i64) {
        for silence in self.0.values_mut() {
            silence.since_ms = now_ms;
        }
    }

    /// The time from which the silence of an agent is counted.
    pub(super) fn since_ms(&self, agent_id: &str) -> Option<i64> {
        Some(self.0.get(agent_id)?.since_ms)
    }

    pub(super) fn to_stored(&self, now_ms: i64) -> StoredSilences {
        let store = |(agent_id, silence): (&String, &Silence)| {
            let stored = StoredSilence {
                last_heard_ms: silence.last_heard_ms,
                silent_for_ms: now_ms.saturating_sub(silence.since_ms),
            };
            (agent_id.clone(), stored)
        };
        self.0.iter().map(store).collect()
    }
}

#[test]
fn a_clock_that_was_ahead_hides_no_silence() {
    let expected = ["cron".to_owned()];
    let mut silences = AgentSilences::resume(expected.iter(), &StoredSilences::new(), 0);
    silences.heard("cron", 1_800_000);
    silences.rewind(10_000);
    silences.rewind(70_000);
    let stored = silences.to_stored(70_000)["cron"];
    assert_eq!(
        (stored.last_heard_ms, stored.silent_for_ms),
        (Some(10_000), 60_000)
    );
}
