//! Compares the number of agents that the watchdog takes for necessary with real votes.

use voting::{processor::view::agents_for_alarm, scenario::Scenario};

use super::{TestDriver, rules::parse};

/// Checks that `expected` agents raise an alarm under the rules in `flags`, and that the watchdog knows that number. The agents
/// `a`, `b`, … send `report(agent_id, now_ms)` about `object_id` in turn, until it has one of the verdicts in `alarms`.
///
/// # Panics
/// If either number differs.
pub fn assert_agents_for_alarm<S: Scenario>(
    flags: &[&str],
    object_id: &str,
    report: impl Fn(&str, i64) -> S::Report,
    alarms: &[&str],
    expected: usize,
) {
    const NOW_MS: i64 = 1_700_000_000_000;
    let agents: Vec<String> = ('a'..='z').map(String::from).collect();

    let mut driver = TestDriver::<S>::with_flags(flags, NOW_MS);
    let last = agents.iter().position(|agent_id| {
        driver.report(object_id, &report(agent_id, NOW_MS));
        let state = driver.state(object_id);
        state.is_some_and(|state| alarms.contains(&state.verdict.as_str()))
    });
    assert_eq!(last.map(|at| at + 1), Some(expected), "votes, {flags:?}");

    let (rules, shared) = parse::<S>(flags);
    let configured = shared.weights();
    let weights: Vec<u32> = agents
        .iter()
        .map(|agent_id| configured.get(agent_id).copied().unwrap_or(1))
        .collect();
    let needed = agents_for_alarm(&S::new(rules), &weights, NOW_MS);
    assert_eq!(needed, Some(expected), "watchdog, {flags:?}");
}
