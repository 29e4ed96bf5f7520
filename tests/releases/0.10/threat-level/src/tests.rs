use std::time::Duration;

use engine::testing::{Random, TestDriver, compare};

use super::*;

const ADDRESS: &str = "192.0.2.7";
const T0: i64 = 1_700_000_000_000;
const FRESHNESS_MS: i64 = 100_000;

fn rules() -> Rules {
    Rules {
        votes: majority::Rules {
            freshness: Duration::from_millis(FRESHNESS_MS.unsigned_abs()),
            quorum: 1,
            weight: Vec::new(),
        },
        elevated_from: 3.0,
        high_from: 6.0,
        margin: 1.0,
    }
}

fn scenario() -> ThreatLevel {
    ThreatLevel::new(rules())
}

fn report(agent_id: &str, severity: i32, observed_at_ms: i64) -> Report {
    Report {
        object_id: ADDRESS.into(),
        agent_id: agent_id.into(),
        observed_at_ms,
        severity,
    }
}

#[test]
fn a_clock_that_is_ahead_does_not_raise_the_severity() {
    let mut rules = rules();
    rules.votes.freshness = Duration::from_secs(5);
    let mut driver = TestDriver::new(ThreatLevel::new(rules), T0);
    driver.report(ADDRESS, &report("a", 4, T0 + 4_000));
    assert_eq!(driver.state(ADDRESS).unwrap().verdict, "ELEVATED");
}

#[test]
fn a_severity_fades_without_further_reports() {
    let mut driver = TestDriver::new(scenario(), T0);
    driver.report(ADDRESS, &report("a", 10, T0));
    // HIGH ends below 5, and ELEVATED below 2.
    let steps = [
        (0, "HIGH"),
        (50, "HIGH"),
        (55, "ELEVATED"),
        (80, "ELEVATED"),
        (85, "LOW"),
        (100, "UNDETERMINED"),
    ];
    for (percent, expected) in steps {
        driver.advance_to(T0 + FRESHNESS_MS * percent / 100);
        assert_eq!(
            driver.state(ADDRESS).unwrap().verdict,
            expected,
            "after {percent} %"
        );
    }
}

#[test]
fn rules_that_cannot_work_are_refused() {
    let cases = [
        (1.0, 3.0, 6.0, 0),
        (0.0, 3.0, 3.0, 0),
        (-1.0, 3.0, 6.0, 1),
        // The level would stay ELEVATED for ever.
        (3.0, 3.0, 6.0, 1),
        (1.0, 6.0, 3.0, 1),
        (f64::NAN, 3.0, 6.0, 1),
    ];
    for (margin, elevated_from, high_from, expected) in cases {
        let rules = Rules {
            margin,
            elevated_from,
            high_from,
            ..rules()
        };
        let mistakes = ThreatLevel::check(&rules);
        assert_eq!(mistakes.len(), expected, "{rules:?}");
    }
}

#[test]
fn simulated_agents_need_no_profile() {
    for (in_wave, expected) in [(false, "LOW"), (true, "HIGH")] {
        let mut driver = TestDriver::new(scenario(), T0);
        let reports = agent_sim::profile::sample(ThreatLevel::REPORT_SCHEMA, ADDRESS, in_wave, T0);
        for report in reports.unwrap() {
            driver.report(ADDRESS, &report);
        }
        assert!(driver.dead_letters().is_empty());
        assert_eq!(driver.state(ADDRESS).unwrap().verdict, expected);
    }
}

#[test]
fn the_mean_decides_in_random_histories() {
    let report = |random: &mut Random, agent: &str, at_ms| {
        report(agent, i32::try_from(random.below(11)).unwrap(), at_ms)
    };
    compare(scenario, report, |facts| {
        let left = |r: &&Report| FRESHNESS_MS - (facts.now_ms - r.observed_at_ms);
        let sum: i64 = facts
            .reports
            .iter()
            .map(|r| i64::from(r.severity) * left(r))
            .sum();
        let all = i64::try_from(facts.reports.len()).unwrap() * FRESHNESS_MS;
        let high = if facts.previous == Some("HIGH") { 5 } else { 6 };
        let elevated = if matches!(facts.previous, Some("HIGH" | "ELEVATED")) {
            2
        } else {
            3
        };
        match () {
            () if all == 0 => "UNDETERMINED",
            () if sum >= high * all => "HIGH",
            () if sum >= elevated * all => "ELEVATED",
            () => "LOW",
        }
    });
}

#[test]
fn the_watchdog_knows_how_many_agents_an_alarm_needs() {
    for (flags, expected) in [(&[][..], 2), (&["--quorum=3", "--weight=a=5"], 3)] {
        engine::testing::assert_agents_for_alarm::<ThreatLevel>(
            flags,
            ADDRESS,
            |agent, now_ms| report(agent, 10, now_ms),
            &["ELEVATED", "HIGH"],
            expected,
        );
    }
}
