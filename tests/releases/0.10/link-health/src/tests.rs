use engine::testing::{Random, TestDriver, compare};

use super::*;

const NETWORK: &str = "192.0.2.0/24";
const T0: i64 = 1_700_000_000_000;

fn rules() -> Rules {
    Rules {
        votes: majority::Rules::default(),
        down_from: 6.0,
        up_below: 3.0,
    }
}

fn report(agent_id: &str, lost_rounds: i32, observed_at_ms: i64) -> Report {
    Report {
        object_id: NETWORK.into(),
        agent_id: agent_id.into(),
        observed_at_ms,
        lost_rounds,
    }
}

#[test]
fn a_network_that_is_down_must_answer_clearly_more_often() {
    let mut driver = TestDriver::new(LinkHealth::new(rules()), T0);
    let steps = [(5, "UP"), (6, "DOWN"), (3, "DOWN"), (2, "UP"), (5, "UP")];
    for (step, (lost, expected)) in (0..).zip(steps) {
        for agent in ["a", "b", "c"] {
            driver.report(NETWORK, &report(agent, lost, T0 + step));
        }
        driver.advance_to(T0 + step + 1);
        assert_eq!(
            driver.state(NETWORK).unwrap().verdict,
            expected,
            "{lost} lost"
        );
    }
}

#[test]
fn reports_that_cannot_be_right_become_dead_letters() {
    let mut driver = TestDriver::new(LinkHealth::new(rules()), T0);
    driver.report(NETWORK, &report("a", 11, T0));
    let letters = driver.dead_letters();
    assert_eq!(letters[0].reason, "refused");
    assert_eq!(letters[0].detail, "lost_rounds must be from 0 to 10");
}

#[test]
fn rules_that_cannot_work_are_refused() {
    let mistakes = |down_from, up_below| {
        let rules = Rules {
            down_from,
            up_below,
            ..rules()
        };
        LinkHealth::check(&rules).len()
    };
    for (down_from, up_below, expected) in [(6, 3, 0), (6, 6, 0), (6, 8, 1), (6, 0, 1)] {
        let found = mistakes(f64::from(down_from), f64::from(up_below));
        assert_eq!(found, expected, "{down_from} {up_below}");
    }
}

#[test]
fn simulated_agents_need_no_profile() {
    for (in_wave, expected) in [(false, "UP"), (true, "DOWN")] {
        let mut driver = TestDriver::new(LinkHealth::new(rules()), T0);
        let reports = agent_sim::profile::sample(LinkHealth::REPORT_SCHEMA, NETWORK, in_wave, T0);
        for report in reports.unwrap() {
            driver.report(NETWORK, &report);
        }
        assert!(driver.dead_letters().is_empty());
        assert_eq!(driver.state(NETWORK).unwrap().verdict, expected);
    }
}

#[test]
fn the_median_decides_in_random_histories() {
    let report = |random: &mut Random, agent: &str, at_ms| {
        report(agent, i32::try_from(random.below(11)).unwrap(), at_ms)
    };
    compare(
        || LinkHealth::new(rules()),
        report,
        |facts| {
            let mut lost: Vec<_> = facts.reports.iter().map(|r| r.lost_rounds).collect();
            lost.sort_unstable();
            let limit = if facts.previous == Some("DOWN") { 2 } else { 5 };
            match lost.len() {
                0 | 1 => "UNDETERMINED",
                // Of two middle votes, the smaller one counts.
                all if lost[(all - 1) / 2] > limit => "DOWN",
                _ => "UP",
            }
        },
    );
}

#[test]
fn the_watchdog_knows_how_many_agents_an_alarm_needs() {
    for (flags, expected) in [(&[][..], 2), (&["--quorum=3", "--weight=a=5"], 3)] {
        engine::testing::assert_agents_for_alarm::<LinkHealth>(
            flags,
            NETWORK,
            |agent, now_ms| report(agent, 10, now_ms),
            &["DOWN"],
            expected,
        );
    }
}
