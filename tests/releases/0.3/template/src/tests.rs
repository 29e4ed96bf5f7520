use engine::testing::{Random, TestDriver, compare};

use super::*;

const T0: i64 = 1_700_000_000_000;

fn report(agent_id: &str, is_broken: bool, observed_at_ms: i64) -> Report {
    Report {
        object_id: "pump-7".into(),
        agent_id: agent_id.into(),
        observed_at_ms,
        is_broken,
    }
}

#[test]
fn two_agents_decide_until_they_fall_silent() {
    let mut driver = TestDriver::new(MyScenario::new(majority::KOfN::default()), T0);
    driver.report("pump-7", &report("a", true, T0));
    assert_eq!(driver.state("pump-7").unwrap().verdict, "UNDETERMINED");
    driver.report("pump-7", &report("b", true, T0));
    assert_eq!(driver.state("pump-7").unwrap().verdict, "BROKEN");
    driver.advance_to(T0 + 60_000);
    assert_eq!(driver.state("pump-7").unwrap().verdict, "UNDETERMINED");
}

#[test]
fn the_majority_decides_in_random_histories() {
    let report =
        |random: &mut Random, agent: &str, at_ms| report(agent, random.below(2) == 1, at_ms);
    compare(
        || MyScenario::new(majority::KOfN::default()),
        report,
        |facts| {
            let broken = facts
                .reports
                .iter()
                .filter(|report| report.is_broken)
                .count();
            let fine = facts.reports.len() - broken;
            match broken.cmp(&fine) {
                _ if broken + fine < 2 => "UNDETERMINED",
                std::cmp::Ordering::Equal => "UNDETERMINED",
                std::cmp::Ordering::Greater => "BROKEN",
                std::cmp::Ordering::Less => "FINE",
            }
        },
    );
}
