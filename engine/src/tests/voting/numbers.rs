//! Votes and measurements are real numbers.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
};

use common::schema::{
    CheckFields, SiteAttackReport,
    SiteAttackVerdict::{self, Clear, UnderAttack},
    UnmuteAgent,
};
use voting::processor::view::agents_for_alarm;

use super::{SITE, Sites, T0, mutes::mute};
use crate::{
    scenario::{Case, Decision, Fields, Histogram, Measurement, Opinion, Scenario, majority},
    testing::{Random, TestDriver, twin::Twins},
};

const FRESHNESS_MS: i64 = 60_000;

thread_local! {
    /// The median, the mean and the sum of the last decision. A state has those of the stored row instead.
    static DECIDED_BY: Cell<[f64; 3]> = const { Cell::new([0.0; 3]) };
}

/// A site is under attack from a mean load of 0.8.
struct Load(majority::Rules);

impl Scenario for Load {
    const NAME: &'static str = "load";
    const REPORT_SCHEMA: &'static str = Sites::REPORT_SCHEMA;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReport;
    type Verdict = SiteAttackVerdict;
    type Tally = Histogram;
    type Rules = majority::Rules;

    fn new(rules: majority::Rules) -> Self {
        Self(rules)
    }

    fn opinion<'r>(&self, report: &'r SiteAttackReport) -> Opinion<'r, f64> {
        let load = report.requests_per_second.unwrap_or(f64::NAN);
        Opinion::new(
            &report.object_id,
            &report.agent_id,
            load,
            report.observed_at_ms,
        )
    }

    fn trouble_from(&self) -> Option<f64> {
        Some(0.8)
    }

    fn measurement<'r>(&self, report: &'r SiteAttackReport) -> Measurement<'r> {
        Measurement::new(None, report.requests_per_second)
    }

    fn freshness_ms(&self) -> i64 {
        FRESHNESS_MS
    }

    fn decide(&self, tally: &Histogram) -> Decision<SiteAttackVerdict> {
        DECIDED_BY.set([tally.median(), tally.mean(), tally.sum(f64::INFINITY)]);
        match tally.mean() {
            _ if tally.votes() < self.0.quorum => Decision::NoQuorum,
            0.8.. => Decision::Verdict(UnderAttack),
            _ => Decision::Verdict(Clear),
        }
    }

    fn why(&self, case: &Case<'_, Self>, _: Option<SiteAttackVerdict>) -> Option<String> {
        let highest = case.votes().map(|vote| vote.value).reduce(f64::max);
        Some(format!("up to {}", highest.expect("an author's slip")))
    }

    fn fields(&self, _: &str, case: &Case<'_, Self>) -> Fields {
        let share = 100 / case.tally.votes();
        Fields::new().with("share", share)
    }
}

fn report(agent: &str, load: f64, at_ms: i64) -> SiteAttackReport {
    SiteAttackReport {
        requests_per_second: Some(load),
        ..super::report(agent, Clear, at_ms, 0)
    }
}

fn votes(driver: &mut TestDriver<Load>) -> Vec<String> {
    let votes = driver.state(SITE).unwrap().votes.into_iter();
    votes.map(|vote| vote.verdict).collect()
}

/// The median, the mean and the sum of votes in thousandths, each as a fraction.
fn exact(mut votes: Vec<(u64, u64)>) -> [(u64, u64); 3] {
    votes.sort_unstable();
    let each = votes
        .iter()
        .flat_map(|(value, weight)| (0..*weight).map(|_| *value));
    let each = Vec::from_iter(each);
    let median = each
        .get(each.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(0);
    let sum = each.iter().sum();
    [
        (median, 1_000),
        (sum, 1_000 * each.len().max(1) as u64),
        (sum, 1_000),
    ]
}

#[test]
fn median_mean_and_sum_equal_those_of_exact_arithmetic() {
    const WEIGHTS: [(&str, u64); 5] = [("a", 3), ("b", 0), ("c", 1), ("d", 7), ("e", 1)];
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut driver =
            TestDriver::<Load>::with_flags(&["--weight=a=3,b=0,d=7", "--freshness=60s"], T0);
        let mut latest = BTreeMap::new();
        let mut muted = BTreeSet::new();
        for step in 0..150 {
            let now_ms = driver.now_ms() + random.pick(&[1, 1, 1, 900, 25_000]);
            driver.advance_to(now_ms);
            let (agent, weight) = random.pick(&WEIGHTS);
            match random.below(12) {
                0 if muted.insert(agent) => driver.command(&mute(agent, None, now_ms)),
                1..4 if muted.remove(agent) => driver.command(&UnmuteAgent {
                    key: "agents-0".into(),
                    agent_id: agent.into(),
                    operator: None,
                    issued_at_ms: now_ms,
                }),
                4 => {
                    driver.commit();
                    driver.crash();
                }
                _ => {}
            }
            // A running sum would keep the rounding errors of the huge votes.
            let limit = random.pick(&[3, 1_000, 300_000, 1_000_000_000_000_000]);
            let thousandths = random.below(limit);
            let sent = report(agent, thousandths as f64 / 1e3, now_ms);
            match agent {
                "e" => driver.report_check(SITE, &sent, &CheckFields::named("load")),
                _ => driver.report(SITE, &sent),
            }
            latest.insert(agent, (thousandths, weight, now_ms));

            let counted = latest.iter().filter(|(agent, (.., at_ms))| {
                at_ms + FRESHNESS_MS > now_ms && !muted.contains(*agent)
            });
            let expected = exact(
                counted
                    .map(|(_, (value, weight, _))| (*value, *weight))
                    .collect(),
            );
            for (found, (numerator, denominator)) in DECIDED_BY.get().into_iter().zip(expected) {
                let expected = numerator as f64 / denominator as f64;
                // A result with at most 12 digits has no error at all.
                let is_short = denominator == 1_000 && numerator < 1_000_000_000_000;
                let allowed = if is_short { 0.0 } else { expected * 1e-11 };
                assert!(
                    (found - expected).abs() <= allowed,
                    "seed {seed}, step {step}: {found} is not {expected}"
                );
            }
        }
        assert!(driver.dead_letters().is_empty());
    }
}

#[test]
fn votes_and_peaks_are_as_the_agents_sent_them() {
    let mut driver = TestDriver::<Load>::with_flags(&[], T0);
    for (agent, load) in [("a", 0.79), ("b", 0.85), ("c", 0.99), ("d", 0.9)] {
        driver.report(SITE, &report(agent, load, T0));
        driver.commit();
        driver.crash();
    }
    assert_eq!(votes(&mut driver), ["0.79", "0.85", "0.99", "0.9"]);
    let state = driver.state(SITE).unwrap();
    let (evidence, incident) = (state.evidence.unwrap(), state.incident.unwrap());
    assert_eq!(
        (evidence.peak_rate, evidence.measured()),
        (Some(1), Some(0.99))
    );
    assert_eq!(incident.peak.unwrap().measured(), Some(0.99));
    assert_eq!(incident.agents, ["b", "c", "d"], "a reports no trouble");
    let began = driver.incident_events().remove(0).incident;
    assert_eq!(began.peak.unwrap().exact_rate, Some(0.85));
}

#[test]
fn the_highest_check_of_an_agent_is_its_vote() {
    let mut driver = TestDriver::<Load>::with_flags(&[], T0);
    for (at_ms, (check, load, vote)) in
        (T0..).zip([("x", 0.95, "0.95"), ("y", 0.85, "0.95"), ("x", 0.1, "0.85")])
    {
        driver.report_check(SITE, &report("a", load, at_ms), &CheckFields::named(check));
        assert_eq!(votes(&mut driver), [vote]);
        driver.crash();
    }
}

#[test]
fn a_vote_that_is_not_a_number_becomes_a_dead_letter() {
    let mut driver = TestDriver::<Load>::with_flags(&[], T0);
    driver.report(SITE, &report("a", f64::NAN, T0));
    assert!(driver.dead_letters()[0].detail.contains("NaN"));
    assert!(driver.state(SITE).is_none());
}

#[test]
fn a_panic_in_why_or_fields_costs_only_that_text() {
    let mut driver = TestDriver::<Load>::with_flags(&["--quorum=1"], T0);
    driver.report(SITE, &report("a", 0.9, T0));
    driver.advance_to(T0 + FRESHNESS_MS);
    let states = driver
        .transitions()
        .into_iter()
        .filter_map(|(_, state)| state);
    let states = states.chain(driver.state(SITE));
    let found = Vec::from_iter(
        states.map(|state| (state.verdict, state.why.is_some(), state.fields.is_some())),
    );
    let without = ("UNDETERMINED".to_owned(), false, false);
    assert_eq!(
        found,
        [
            ("UNDER_ATTACK".to_owned(), true, true),
            without.clone(),
            without
        ]
    );
}

#[test]
fn imagined_numbers_find_the_agents_for_an_alarm() {
    assert_eq!(
        agents_for_alarm(&Load(majority::Rules::default()), &[], T0),
        Some(2)
    );
}

#[test]
fn twins_agree() {
    let scenario = Load(majority::Rules::default());
    let twins = Twins::new(
        scenario,
        ["a.example", "b.example", "c.example"],
        |random, seen| {
            let loads = if seen.is_trouble {
                [0.85, 2.0, 30_000.5]
            } else {
                [-1.5, 0.0, 0.25]
            };
            SiteAttackReport {
                object_id: seen.object_id.to_owned(),
                ..report(seen.agent_id, random.pick(&loads), seen.at_ms)
            }
        },
    );
    twins.assert_equal();
}
