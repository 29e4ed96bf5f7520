//! A rule reads the reports of its object, and adds fields to the state.

use std::{collections::BTreeSet, sync::Arc};

use common::schema::{
    CheckFields, ObjectState, SetState, SiteAttackReport,
    SiteAttackVerdict::{self, Clear, UnderAttack},
};
use streams::task::processor::Value as _;
use voting::{
    agents::activity::AgentActivity,
    object::Object,
    processor::{Codecs, view},
};

use super::{FRESHNESS_MS, SITE, Sites, T0};
use crate::{
    scenario::{Case, Decision, Fields, Opinion, Scenario, majority},
    testing::{TestDriver, twin::Twins},
};

/// A site is under attack if agents report two kinds of attack.
struct TwoKinds;

fn kinds(case: &Case<'_, TwoKinds>) -> BTreeSet<String> {
    let attacks = case
        .reports()
        .filter(|report| report.verdict == UnderAttack);
    attacks.filter_map(|report| report.attack_kind).collect()
}

impl Scenario for TwoKinds {
    const NAME: &'static str = "two-kinds";
    const REPORT_SCHEMA: &'static str = Sites::REPORT_SCHEMA;
    const READS_REPORTS: bool = true;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReport;
    type Verdict = SiteAttackVerdict;
    type Tally = majority::Count<SiteAttackVerdict>;
    type Rules = majority::Rules;

    fn new(_: Self::Rules) -> Self {
        Self
    }

    fn opinion<'r>(&self, report: &'r SiteAttackReport) -> Opinion<'r, SiteAttackVerdict> {
        Opinion::new(
            &report.object_id,
            &report.agent_id,
            report.verdict,
            report.observed_at_ms,
        )
    }

    fn freshness_ms(&self) -> i64 {
        FRESHNESS_MS
    }

    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<SiteAttackVerdict> {
        Decision::Verdict(if kinds(case).len() >= 2 {
            UnderAttack
        } else {
            Clear
        })
    }

    fn fields(&self, object_id: &str, case: &Case<'_, Self>) -> Fields {
        let rate: f64 = case
            .reports()
            .filter_map(|one| one.requests_per_second)
            .sum();
        Fields::new().with("site", object_id).with("rate", rate)
    }
}

fn report(agent: &str, kind: Option<&str>, at_ms: i64) -> SiteAttackReport {
    SiteAttackReport {
        attack_kind: kind.map(str::to_owned),
        requests_per_second: Some(1.5),
        ..super::report(agent, kind.map_or(Clear, |_| UnderAttack), at_ms, 0)
    }
}

fn fields(rate: f64) -> Option<Fields> {
    Some(Fields::new().with("site", SITE).with("rate", rate))
}

/// The agents `a` and `b` have reported different kinds of attack.
fn attacked() -> TestDriver<TwoKinds> {
    let mut driver = TestDriver::new(TwoKinds, T0);
    driver.report(SITE, &report("a", Some("flood"), T0));
    driver.report(SITE, &report("b", Some("scan"), T0));
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
    driver
}

fn verdict(driver: &mut TestDriver<TwoKinds>) -> String {
    driver.state(SITE).unwrap().verdict
}

#[test]
fn fields_are_published_and_read_but_cause_no_transition() {
    let mut driver = attacked();
    driver.report(SITE, &report("c", None, T0));
    let published = driver.outputs::<ObjectState>().into_iter();
    let published: Vec<_> = published.map(|(_, state)| state.unwrap().fields).collect();
    assert_eq!(published, [fields(1.5), fields(3.0)]);
    assert_eq!(driver.object_state(SITE).unwrap().fields, fields(4.5));

    driver.set_state(&SetState {
        object_id: SITE.to_owned(),
        verdict: "CLEAR".to_owned(),
        operator: None,
        note: None,
        issued_at_ms: T0,
        expires_at_ms: None,
        ends_with_incident: false,
    });
    assert_eq!(driver.object_state(SITE).unwrap().fields, fields(4.5));
    assert!(driver.votes_needed(SITE).is_empty());
}

#[test]
fn a_rule_sees_no_report_that_has_expired_or_is_muted() {
    let mut driver = attacked();
    driver.advance_to(T0 + 30_000);
    driver.report(SITE, &report("a", Some("flood"), T0 + 30_000));
    driver.crash();
    driver.advance_to(T0 + FRESHNESS_MS);
    assert_eq!(verdict(&mut driver), "CLEAR");

    let mut driver = attacked();
    driver.command(&super::mutes::mute("b", Some(T0 + 60_000), T0));
    assert_eq!(verdict(&mut driver), "CLEAR");
}

#[test]
fn a_rule_sees_the_most_serious_check_until_its_trouble_ends() {
    let mut driver = TestDriver::new(TwoKinds, T0);
    let mut login = CheckFields::named("login");
    login.valid_until_ms = Some(T0 + 10_000);
    driver.report(SITE, &report("a", Some("flood"), T0));
    driver.report_check(SITE, &report("b", Some("scan"), T0), &login);
    driver.report_check(SITE, &report("b", None, T0), &CheckFields::named("shop"));
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
    driver.advance_to(T0 + 10_000);
    assert_eq!(verdict(&mut driver), "CLEAR");
}

#[test]
fn an_outage_does_not_end_the_alarm() {
    let mut driver = attacked();
    let back_ms = T0 + 5 * FRESHNESS_MS;
    driver.outage_until(back_ms);
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
    driver.report(SITE, &report("a", Some("flood"), back_ms));
    // This report has waited since the outage, so the agent is still awaited.
    driver.report(SITE, &report("b", Some("probe"), T0 + FRESHNESS_MS));
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
    driver.report(SITE, &report("b", Some("flood"), back_ms));
    assert_eq!(verdict(&mut driver), "CLEAR");
}

#[test]
fn a_state_has_no_fields_while_a_report_cannot_be_read() {
    let mut driver = attacked();
    let mut row = Vec::new();
    let object: Object<TwoKinds> = driver.value(SITE).unwrap();
    object.encode(&mut row);
    let without_registry = Codecs::new(driver.processor().codecs.state.clone()).unwrap();
    let state = view::state(&TwoKinds, &without_registry, SITE, &row, T0);
    assert_eq!(state.unwrap().unwrap().fields, None);
}

#[test]
fn overtaken_trouble_is_not_missed_if_its_alarm_was_open() {
    const T0: i64 = 4_102_444_800_000;
    let activity = Arc::new(AgentActivity::new([].into()));
    let shared = Arc::clone(&activity);
    let mut driver = TestDriver::new(TwoKinds, T0);
    driver.restart_with(move |processor| processor.with_activity(Arc::clone(&shared)));
    driver.report(SITE, &report("a", Some("flood"), T0));
    driver.report(SITE, &report("b", Some("scan"), T0));
    driver.outage_until(T0 + 3 * FRESHNESS_MS);
    driver.report(SITE, &report("b", Some("scan"), driver.now_ms()));
    let stale = report("a", Some("flood"), T0 + 1_000);
    driver.written_at(T0 + 1_000).report(SITE, &stale);
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
    assert_eq!(activity.missed_trouble(common::now_ms()), None);
}

#[test]
fn trouble_is_missed_only_if_another_report_has_overtaken_its_end() {
    // The year 2100, because reports from the past count as a replay.
    const T0: i64 = 4_102_444_800_000;
    // The times of a report of trouble, of the one that ends it, and of a direct report.
    for (trouble_ms, end_ms, direct_ms, is_noted) in [
        (T0 + 15_000, T0 + 30_000, T0 + 55_000, true),
        (T0 + 15_000, T0 + 30_000, T0 + 300_000, true),
        (T0 + 15_000, T0 + 55_000, T0 + 55_000, false),
        (T0 + 15_000, T0 + 30_000, T0, false),
    ] {
        let activity = Arc::new(AgentActivity::new([].into()));
        let shared = Arc::clone(&activity);
        let mut driver = TestDriver::new(TwoKinds, T0);
        driver.restart_with(move |processor| processor.with_activity(Arc::clone(&shared)));
        driver.advance_to(direct_ms);
        driver.report(SITE, &report("b", None, direct_ms));
        driver.advance_to(direct_ms.max(T0 + 55_000));
        for report in [
            report("a", Some("flood"), trouble_ms),
            report("a", None, end_ms),
        ] {
            driver
                .written_at(report.observed_at_ms)
                .report(SITE, &report);
        }
        let missed = activity.missed_trouble(common::now_ms());
        assert_eq!(missed.is_some(), is_noted, "{end_ms} {direct_ms}");
    }
}

#[test]
fn twins_agree() {
    let objects = ["a.example", "b.example", "c.example"];
    let twins = Twins::new(TwoKinds, objects, |random, seen| {
        let kind = seen
            .is_trouble
            .then(|| random.pick(&["flood", "scan", "probe"]));
        SiteAttackReport {
            object_id: seen.object_id.to_owned(),
            ..report(seen.agent_id, kind, seen.at_ms)
        }
    });
    twins.assert_equal();
}
