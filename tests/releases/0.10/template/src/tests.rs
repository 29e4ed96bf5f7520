use engine::testing::{Facts, Random, TestDriver, compare, rules};

use super::*;

const T0: i64 = 1_700_000_000_000;

/// The scenario with the same defaults as the service, and with these flags.
fn scenario(flags: &[&str]) -> MyScenario {
    MyScenario::new(rules::<MyScenario>(flags))
}

fn report(agent_id: &str, verdict: State, observed_at_ms: i64) -> Report {
    Report {
        object_id: "pump-7".into(),
        agent_id: agent_id.into(),
        observed_at_ms,
        verdict,
        reason: None,
    }
}

#[test]
fn two_agents_decide_until_they_fall_silent() {
    let mut driver = TestDriver::new(scenario(&[]), T0);
    driver.report("pump-7", &report("a", State::Broken, T0));
    assert_eq!(driver.state("pump-7").unwrap().verdict, "UNDETERMINED");
    driver.report("pump-7", &report("b", State::Broken, T0));
    assert_eq!(driver.state("pump-7").unwrap().verdict, "BROKEN");
    driver.advance_to(T0 + scenario(&[]).freshness_ms());
    assert_eq!(driver.state("pump-7").unwrap().verdict, "UNDETERMINED");
}

#[test]
fn the_majority_decides_in_random_histories() {
    compare(|| scenario(&[]), random_report, model);
}

fn random_report(random: &mut Random, agent_id: &str, at_ms: i64) -> Report {
    report(agent_id, random.pick(&[State::Fine, State::Broken]), at_ms)
}

/// The verdict that the fresh reports must lead to.
fn model(facts: &Facts<'_, Report>) -> &'static str {
    let reports = facts.reports.iter();
    let broken = reports
        .filter(|report| report.verdict == State::Broken)
        .count();
    let fine = facts.reports.len() - broken;
    if broken + fine < 2 || broken == fine {
        "UNDETERMINED"
    } else if broken > fine {
        "BROKEN"
    } else {
        "FINE"
    }
}
