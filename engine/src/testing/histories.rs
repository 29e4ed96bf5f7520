//! Compares a scenario with a simple model, in random histories.

use std::collections::BTreeMap;

use common::schema::{Severity, UNDETERMINED, Verdict as _, VerdictReason};
use voting::scenario::Scenario;

use super::TestDriver;

/// Number of histories in a comparison.
const HISTORIES: u64 = 50;
/// Number of steps in a history.
const STEPS: u64 = 60;
/// Number of agents in a history.
const AGENTS: u64 = 5;
/// The time at which a history begins, in ms since 1970.
const BEGIN_MS: i64 = 1_700_000_000_000;

/// Random numbers. The same seed always gives the same numbers.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Starts with this seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number from 0 to `limit - 1`.
    pub fn below(&mut self, limit: u64) -> u64 {
        // SplitMix64 (Sebastiano Vigna, <https://prng.di.unimi.it/splitmix64.c>).
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % limit.max(1)
    }

    /// One of these values.
    ///
    /// # Panics
    /// Panics if `values` is empty.
    pub fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        let at = usize::try_from(self.below(values.len() as u64)).unwrap_or_default();
        values[at]
    }
}

/// What a model knows when the scenario decides.
#[derive(Debug)]
pub struct Facts<'f, R> {
    /// The latest report of each agent, if it still counts, sorted by agent id.
    pub reports: Vec<&'f R>,
    /// The verdict before this decision; `None` before the first one.
    pub previous: Option<&'f str>,
    /// The current time, in ms since 1970.
    pub now_ms: i64,
}

/// The latest report of an agent.
#[derive(Clone)]
struct Latest<R> {
    report: R,
    observed_at_ms: i64,
    sequence: i64,
}

/// Processes random histories of one object: reports, also late and repeated ones, pauses, and crashes. After each
/// decision, the verdict must be the one that `model` returns. The model need not know that the service withholds an
/// all-clear when agents fall silent during an incident.
///
/// `report` creates a report. Its arguments are random numbers, the agent id, and the time of the observation in ms
/// since 1970. All reports must have the same object id.
///
/// The documentation of [this module](super) has an example.
///
/// # Panics
/// Panics if a verdict differs, and prints the history as a table.
pub fn compare<S: Scenario>(
    scenario: impl Fn() -> S,
    report: impl Fn(&mut Random, &str, i64) -> S::Report,
    model: impl Fn(&Facts<'_, S::Report>) -> &'static str,
) where
    S::Report: Clone,
{
    for seed in 0..HISTORIES {
        let mut random = Random::new(seed);
        let scenario = scenario();
        let freshness_ms = scenario.freshness_ms();
        let mut history = History {
            driver: TestDriver::new(scenario, BEGIN_MS),
            object_id: String::new(),
            latest: BTreeMap::new(),
            previous: None,
            model: &model,
            seed,
        };
        for _ in 0..STEPS {
            let now_ms = history.driver.now_ms();
            match random.below(8) {
                0..5 => {
                    let agent = format!("agent-{}", random.below(AGENTS));
                    let lag_ms = match random.below(4) {
                        0 => i64::try_from(random.below(freshness_ms.unsigned_abs())).unwrap_or(0),
                        _ => 0,
                    };
                    let report = report(&mut random, &agent, now_ms - lag_ms);
                    history.report(&report, random.below(10) == 0);
                }
                5 | 6 => history.wait(now_ms + 1 + i64::try_from(random.below(1_000)).unwrap_or(0)),
                _ => {
                    let pause = random.below(freshness_ms.unsigned_abs().saturating_mul(2));
                    history.wait(now_ms + i64::try_from(pause).unwrap_or(0));
                }
            }
        }
    }
}

/// A history, and what the model must know of it.
struct History<'m, S: Scenario, M> {
    driver: TestDriver<S>,
    object_id: String,
    latest: BTreeMap<String, Latest<S::Report>>,
    previous: Option<&'static str>,
    model: &'m M,
    seed: u64,
}

impl<S: Scenario, M: Fn(&Facts<'_, S::Report>) -> &'static str> History<'_, S, M>
where
    S::Report: Clone,
{
    /// Processes a report. With `crash`, the driver crashes before the commit, so that nothing may change.
    fn report(&mut self, report: &S::Report, crash: bool) {
        let (object_id, agent_id, observed_at_ms, sequence) = self.driver.read(report);
        self.object_id.clone_from(&object_id);
        self.driver.report(&object_id, report);
        if crash {
            self.driver.crash();
            return;
        }
        let stored = self.latest.get(&agent_id);
        let stored = stored.map(|stored| (stored.observed_at_ms, stored.sequence));
        if stored.is_none_or(|stored| stored < (observed_at_ms, sequence)) {
            let report = report.clone();
            let latest = Latest {
                report,
                observed_at_ms,
                sequence,
            };
            self.latest.insert(agent_id, latest);
            self.decided();
        }
    }

    /// Advances the time to `until_ms`, and stops at each timer on the way.
    fn wait(&mut self, until_ms: i64) {
        loop {
            self.driver.commit();
            let stored = self.driver.stored(&self.object_id);
            let due_ms = stored.and_then(|stored| stored.timer_ms);
            let Some(due_ms) = due_ms.filter(|due_ms| *due_ms <= until_ms) else {
                break;
            };
            self.driver.advance_to(due_ms.max(self.driver.now_ms()));
            self.decided();
        }
        self.driver.advance_to(until_ms);
    }

    /// Compares the verdict with the model's.
    fn decided(&mut self) {
        let now_ms = self.driver.now_ms();
        let state = self.driver.state(&self.object_id);
        let votes = state.iter().flat_map(|state| &state.votes);
        let reports = votes.filter_map(|vote| self.latest.get(&vote.agent_id));
        let mut expected = (self.model)(&Facts {
            reports: reports.map(|latest| &latest.report).collect(),
            previous: self.previous,
            now_ms,
        });
        let reason = state.as_ref().and_then(|state| state.reason);
        if is_normal::<S>(expected) && reason == Some(VerdictReason::AgentsSilent) {
            expected = UNDETERMINED;
        }
        let verdict = state.map(|state| state.verdict);
        let seed = self.seed;
        let found = verdict.as_deref().unwrap_or("no verdict");
        assert!(
            found == expected,
            "history {seed}: the scenario says {found}, and the model says {expected}"
        );
        self.previous = Some(expected);
    }
}

fn is_normal<S: Scenario>(name: &str) -> bool {
    let mut all = S::Verdict::all().iter();
    all.any(|verdict| verdict.name() == name && verdict.severity() == Severity::Normal)
}
