//! The same cases for site-down as a file, and as a compiled scenario.

use std::{borrow::Cow, time::Duration};

use engine::{
    scenario::{
        Case, Decision, Measurement, Opinion, Scenario,
        majority::{self, KOfN},
    },
    schema::ObjectState,
    testing::{Random, TestDriver, compare, twin::Twins},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{File, FromFile, Rules};

const T0: i64 = 1_700_000_000_000;
const DAY_MS: i64 = 86_400_000;
const SITE: &str = "shop.example.com";

engine::verdicts! {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "UPPERCASE")]
    enum Site { Up = "UP" Normal, Down = "DOWN" Critical }
}

#[derive(Clone, Serialize, Deserialize)]
struct Report {
    object_id: String,
    agent_id: String,
    verdict: Site,
    observed_at_ms: i64,
    latency_ms: Option<f64>,
    reason: Option<String>,
}

struct Compiled(KOfN);

impl Scenario for Compiled {
    const NAME: &'static str = "site-down";
    const REPORT_SCHEMA: &'static str = r#"{"type": "record", "name": "sharedstate.SiteDownReport", "fields": [
        {"name": "object_id", "type": "string"},
        {"name": "agent_id", "type": "string"},
        {"name": "verdict", "type": {"type": "enum", "name": "SiteDownVerdict", "symbols": ["UP", "DOWN"]}},
        {"name": "observed_at_ms", "type": "long"},
        {"name": "latency_ms", "type": ["null", "double"]},
        {"name": "reason", "type": ["null", "string"]}]}"#;
    type Report = Report;
    type Read<'r> = Report;
    type Verdict = Site;
    type Tally = majority::Count<Site>;
    type Rules = KOfN;

    fn new(rules: KOfN) -> Self {
        Self(rules)
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        site_attack::site::canonical(object_id)
    }

    fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, Site> {
        self.0.vote(
            &report.object_id,
            &report.agent_id,
            report.verdict,
            report.observed_at_ms,
        )
    }

    fn measurement<'r>(&self, report: &'r Report) -> Measurement<'r> {
        Measurement::new(report.reason.as_deref(), report.latency_ms)
    }

    fn unit() -> &'static str {
        "ms"
    }

    fn freshness_ms(&self) -> i64 {
        self.0.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<Site> {
        self.0.decide(tally)
    }

    fn why(&self, case: &Case<'_, Self>, verdict: Option<Site>) -> Option<String> {
        self.0.why(case.tally, verdict)
    }
}

fn compiled() -> Compiled {
    let mut rules = KOfN::default();
    (rules.rules.freshness, rules.rules.quorum) = (Duration::from_hours(24), 1);
    rules.votes_for.push(("DOWN".to_owned(), 2));
    Compiled(rules)
}

fn from_file() -> FromFile {
    FromFile::new(File::open("site-down").unwrap().into())
}

fn report<S: Scenario>(object: &str, agent: &str, verdict: &str, at_ms: i64) -> S::Report {
    let fields = json!({
        "object_id": object, "agent_id": agent, "verdict": verdict, "observed_at_ms": at_ms,
        "latency_ms": 5_000, "reason": "timeout",
    });
    serde_json::from_value(fields).unwrap()
}

/// Plays an outage, and returns the published states.
fn outage<S: Scenario>(scenario: S) -> Vec<(String, Option<ObjectState>)> {
    let mut driver = TestDriver::new(scenario, T0);
    let steps = [
        (
            SITE,
            "a",
            "DOWN",
            "UNDETERMINED",
            Some("1 vote for DOWN, 2 needed"),
        ),
        (SITE, "b", "UP", "UP", Some("1 vote for DOWN, 2 needed")),
        (SITE, "c", "UP", "UP", Some("1 vote for DOWN, 2 needed")),
        (
            "https://Shop.example.com/",
            "d",
            "DOWN",
            "DOWN",
            Some("2 votes for DOWN, 2 needed"),
        ),
        (
            SITE,
            "b",
            "DOWN",
            "DOWN",
            Some("3 votes for DOWN, 2 needed"),
        ),
        (SITE, "a", "UP", "DOWN", Some("2 votes for DOWN, 2 needed")),
        (SITE, "b", "UP", "UP", Some("1 vote for DOWN, 2 needed")),
        (SITE, "d", "UP", "UP", None),
    ];
    for (at_ms, (object, agent, vote, verdict, why)) in (T0..).zip(steps) {
        driver.advance_to(at_ms);
        driver.report(object, &report::<S>(object, agent, vote, at_ms));
        let state = driver.state(SITE).unwrap();
        assert_eq!((&*state.verdict, state.why.as_deref()), (verdict, why));
        assert_eq!(state.unit.as_deref(), Some("ms"));
        driver.crash();
    }
    let peak = driver.state(SITE).unwrap().incident.unwrap().peak.unwrap();
    assert_eq!(
        (peak.rate, peak.kind.as_deref()),
        (Some(5_000), Some("timeout"))
    );
    driver.advance_to(T0 + DAY_MS);
    assert_eq!(driver.state(SITE).unwrap().incident, None);
    assert!(driver.dead_letters().is_empty());
    driver.transitions()
}

#[test]
fn both_publish_the_same_states() {
    let states = outage(from_file());
    assert_eq!(states, outage(compiled()));
    let why = states
        .iter()
        .map(|(_, state)| state.as_ref().unwrap().why.as_deref());
    assert!(
        why.into_iter()
            .any(|why| why == Some("2 votes for DOWN, 2 needed"))
    );
}

fn two_decide<S: Scenario<Report: Clone>>(scenario: fn() -> S) {
    let random = |random: &mut Random, agent: &str, at_ms| {
        report::<S>(SITE, agent, random.pick(&["UP", "DOWN"]), at_ms)
    };
    compare(scenario, random, |facts| {
        let is_down =
            |report: &&&S::Report| serde_json::to_value(report).unwrap()["verdict"] == "DOWN";
        match facts.reports.iter().filter(is_down).count() {
            2.. => "DOWN",
            down if down < facts.reports.len() => "UP",
            _ => "UNDETERMINED",
        }
    });
}

#[test]
fn two_votes_decide_in_random_histories() {
    two_decide(|| {
        let text = include_str!("../../site-down.toml").replace("without_votes", "# without_votes");
        FromFile::new(File::parse(&text).unwrap().into())
    });
    two_decide(compiled);
}

#[test]
fn the_file_reads_the_reports_of_the_compiled_scenario() {
    let mut driver = TestDriver::new(from_file(), T0);
    for agent in ["a", "b"] {
        driver.record(
            SITE,
            Compiled::report_schema(),
            &report::<Compiled>(SITE, agent, "DOWN", T0),
        );
    }
    assert_eq!(driver.state(SITE).unwrap().verdict, "DOWN");
}

#[test]
fn a_timer_that_is_due_comes_before_a_report() {
    let mut driver = TestDriver::new(compiled(), T0);
    driver.report(SITE, &report::<Compiled>(SITE, "a", "UP", T0));
    driver.hold_timers(true);
    driver.advance_to(T0 + DAY_MS);
    assert_eq!(driver.state(SITE).unwrap().verdict, "UP");
    driver.report(SITE, &report::<Compiled>(SITE, "b", "UP", T0 + DAY_MS));
    driver.hold_timers(false);
    let state = driver.state(SITE).unwrap();
    assert_eq!(
        (state.version, state.votes.len()),
        (3, 1),
        "it was undetermined in between"
    );
}

#[test]
fn a_wrong_report_is_explained() {
    from_file();
    let wrong = |fields: Value| {
        serde_json::from_value::<crate::Report>(fields)
            .unwrap_err()
            .to_string()
    };
    assert_eq!(
        wrong(json!({"verdict": "GONE"})),
        "unknown variant `GONE`, expected `UP` or `DOWN`"
    );
    assert_eq!(wrong(json!({"verdict": "UP"})), "missing field `object_id`");
}

#[test]
fn flags_are_checked_and_a_process_has_one_shape() {
    let mut rules = Rules::from(File::open("site-down").unwrap());
    rules.votes_for.push(("DOWN".to_owned(), 3));
    assert!(FromFile::check(&rules).is_empty());
    rules.votes_for.push(("UP".to_owned(), 3));
    assert_eq!(FromFile::check(&rules).len(), 1);
    let other = File::parse(include_str!("../../site-slow.toml")).unwrap();
    assert!(FromFile::check(&other.into())[0].contains("must have the same"));
}

fn twins() -> Twins<FromFile> {
    let scenario = FromFile::new(File::open("site-down").unwrap().into());
    Twins::new(
        scenario,
        ["a.example", "b.example", "c.example"],
        |random, seen| {
            let report = serde_json::json!({
                "object_id": seen.object_id, "agent_id": seen.agent_id, "observed_at_ms": seen.at_ms,
                "verdict": if seen.is_trouble { "DOWN" } else { "UP" }, "latency_ms": random.below(900),
            });
            serde_json::from_value(report).unwrap()
        },
    )
}

fn twins_with_a_shorter_freshness() -> Twins<FromFile> {
    let mut rules = Rules::from(File::open("site-down").unwrap());
    rules.freshness = Some(Duration::from_hours(9));
    rules.quorum = Some(2);
    rules.votes_for.push(("DOWN".to_owned(), 1));
    twins().with_new_rules(FromFile::new(rules))
}

#[test]
fn twins_agree() {
    twins().assert_equal();
    twins_with_a_shorter_freshness().assert_equal();
}

#[test]
fn verify_goes_on_after_idle_sites_were_adapted_to_a_shorter_freshness() {
    twins_with_a_shorter_freshness().check(111).unwrap();
}
