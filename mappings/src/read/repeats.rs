//! Measures how often a monitor repeats its alerts, so that they expire when it stops. Times are in ms since 1970.
//!
//! Alertmanager also sends an alert again whenever another one in its group changes. That says nothing about its repeat interval,
//! so only a whole message that comes again unchanged is a repeat.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

use super::vote::{NoVote, Vote};

/// An alert expires this many intervals after it was last sent, so after three missed repeats.
const INTERVALS_PER_ALERT: i64 = 4;
/// The same message within this time is a duplicate, such as that of another member of a cluster; in ms.
const MIN_INTERVAL_MS: i64 = 45_000;
/// Maximum number of messages, and of agents, that are remembered.
const MAX_REMEMBERED: usize = 100_000;
/// Maximum number of agents of one message whose interval is measured.
const MAX_AGENTS: usize = 100;

/// What a message says about the repeats of its agents.
#[derive(Debug, Default)]
pub struct MessageDigest {
    /// For each agent: the sum of the hashes of its votes, and whether one of them is an alert.
    agents: BTreeMap<String, (u64, bool)>,
    /// An item without a vote may have changed, and so have caused the message.
    has_other_items: bool,
}

impl MessageDigest {
    pub(crate) fn add(&mut self, item: &Result<Vote, NoVote>) {
        let Some(vote) = item
            .as_ref()
            .ok()
            .filter(|_| self.agents.len() < MAX_AGENTS)
        else {
            self.has_other_items = true;
            return;
        };
        let mut hasher = Xxh3::new();
        std::hash::Hash::hash(&(&vote.slot, vote.verdict.name, vote.began_ms), &mut hasher);
        let (sum, has_alert) = self.agents.entry(vote.agent().to_owned()).or_default();
        *sum = sum.wrapping_add(hasher.digest());
        *has_alert |= vote.verdict.is_trouble();
    }
}

/// The repeats that this instance has stored. If other instances get some of them, the interval only seems longer.
#[derive(Debug, Default)]
pub(crate) struct RepeatMemory(Mutex<Repeats>);

#[derive(Debug, Default)]
struct Repeats {
    /// When each message was last stored, by the sum of its hashes.
    messages: HashMap<u64, i64>,
    agents: HashMap<String, Repeater>,
}

#[derive(Debug, Clone, Copy)]
struct Repeater {
    interval_ms: i64,
    /// When the alerts in its last message expire; `None` if that had none.
    due_ms: Option<i64>,
}

impl RepeatMemory {
    /// How long an alert of this agent counts, in ms. `default_ms` is the interval to assume until a repeat was seen.
    pub(super) fn lifetime_ms(&self, agent: &str, default_ms: i64, now_ms: i64) -> i64 {
        let known = self.0.lock().agents.get(agent).copied();
        let known = known.filter(|known| !known.was_overdue(now_ms));
        let interval_ms = known.map_or(default_ms, |known| known.interval_ms);
        interval_ms.saturating_mul(INTERVALS_PER_ALERT)
    }

    /// Call this when a message was stored. One that has failed is retried much sooner than it would be repeated.
    pub(crate) fn note(&self, digest: MessageDigest, now_ms: i64) {
        for (agent, (sum, has_alert)) in digest.agents {
            let mut repeats = self.0.lock();
            let measured_ms = (has_alert && !digest.has_other_items)
                .then(|| repeats.measure_interval_ms(sum, now_ms))
                .flatten();
            let known = repeats
                .agents
                .remove(&agent)
                .filter(|known| !known.was_overdue(now_ms));
            let interval_ms = measured_ms.or(known.map(|known| known.interval_ms));
            if let Some(interval_ms) = interval_ms.filter(|_| repeats.agents.len() < MAX_REMEMBERED)
            {
                let due_ms = has_alert.then_some(now_ms + INTERVALS_PER_ALERT * interval_ms);
                repeats.agents.insert(
                    agent,
                    Repeater {
                        interval_ms,
                        due_ms,
                    },
                );
            }
        }
    }
}

impl Repeats {
    /// Remembers a message. Returns the time since it was last sent, if it is a repeat.
    fn measure_interval_ms(&mut self, message: u64, now_ms: i64) -> Option<i64> {
        if self.messages.len() >= MAX_REMEMBERED {
            self.messages.clear();
        }
        let last_ms = self.messages.entry(message).or_insert(now_ms);
        let interval_ms = now_ms - *last_ms;
        (interval_ms >= MIN_INTERVAL_MS).then(|| {
            *last_ms = now_ms;
            interval_ms
        })
    }
}

impl Repeater {
    /// Has the agent let an alert expire? Its interval may have been changed, so it must be measured again.
    fn was_overdue(self, now_ms: i64) -> bool {
        self.due_ms.is_some_and(|due_ms| due_ms < now_ms)
    }
}
