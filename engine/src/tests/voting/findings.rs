//! An agent has several findings at once, and a rule sees each of them.

use std::cell::Cell;

use common::schema::{
    SiteAttackReport,
    SiteAttackVerdict::{self, Clear, UnderAttack},
};
use serde::{Deserialize, Deserializer, Serialize};

use super::{FRESHNESS_MS, SITE, Sites, T0, mutes::mute};
use crate::{
    scenario::{Case, Decision, Fields, Opinion, Scenario, majority},
    testing::{TestDriver, twin::Twins},
};

thread_local! {
    /// How many stored reports were decoded.
    static DECODED: Cell<usize> = const { Cell::new(0) };
}

#[derive(Serialize)]
#[serde(transparent)]
struct Counted(SiteAttackReport);

impl<'de> Deserialize<'de> for Counted {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        DECODED.set(DECODED.get() + 1);
        SiteAttackReport::deserialize(from).map(Self)
    }
}

/// A site is under attack if it has two findings.
struct TwoFindings;

impl Scenario for TwoFindings {
    const NAME: &'static str = "two-findings";
    const REPORT_SCHEMA: &'static str = Sites::REPORT_SCHEMA;
    const READS_REPORTS: bool = true;
    type Report = Counted;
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

    fn finding<'r>(&self, report: &'r SiteAttackReport) -> Option<&'r str> {
        report.attack_kind.as_deref()
    }

    fn freshness_ms(&self) -> i64 {
        FRESHNESS_MS
    }

    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<SiteAttackVerdict> {
        Decision::Verdict([Clear, UnderAttack][usize::from(case.findings().count() >= 2)])
    }

    fn fields(&self, _: &str, case: &Case<'_, Self>) -> Fields {
        let kinds = Vec::from_iter(case.findings().filter_map(|report| report.0.attack_kind));
        let agents = case.reports_for(|vote| vote == UnderAttack).count();
        Fields::new()
            .with("kinds", kinds.join(" "))
            .with("agents", agents)
    }
}

/// `+flood` reports that finding, `-flood` its end, and `-` that all is well.
fn report(agent: &str, what: &str, at_ms: i64) -> Counted {
    let (sign, kind) = what.split_at(1);
    let verdict = if sign == "+" { UnderAttack } else { Clear };
    Counted(SiteAttackReport {
        attack_kind: (!kind.is_empty()).then(|| kind.to_owned()),
        ..super::report(agent, verdict, at_ms, 0)
    })
}

fn field(driver: &mut TestDriver<TwoFindings>, name: &str) -> String {
    let fields = driver.state(SITE).unwrap().fields.unwrap();
    fields.get(name).unwrap().to_string()
}

#[test]
fn a_report_replaces_only_the_finding_that_it_names() {
    let mut driver = TestDriver::new(TwoFindings, T0);
    for (agent, what, ms, kinds, agents) in [
        ("a", "+shell", 1, "shell", "1"),
        ("a", "+scan", 2, "scan shell", "1"),
        ("a", "+scan", 3, "scan shell", "1"),
        ("b", "+scan", 4, "scan shell scan", "2"),
        ("a", "-shell", 5, "scan scan", "2"),
        ("a", "+flood", 9, "flood scan scan", "2"),
        // The report of the flood has overtaken this one.
        ("a", "-", 8, "flood scan", "2"),
        ("a", "-", 10, "scan", "1"),
        ("a", "+flood", 9, "scan", "1"),
        ("a", "+other", 7, "scan", "1"),
        ("a", "+shell", 11, "shell scan", "2"),
    ] {
        driver.report(SITE, &report(agent, what, T0 + ms));
        let found = [field(&mut driver, "kinds"), field(&mut driver, "agents")];
        assert_eq!(found, [kinds, agents], "after {what} of {agent} at {ms}");
    }
    driver.command(&mute("b", None, T0));
    assert_eq!(field(&mut driver, "kinds"), "shell");
}

#[test]
fn each_finding_expires_by_itself() {
    let mut driver = TestDriver::new(TwoFindings, T0);
    driver.report(SITE, &report("a", "+shell", T0));
    driver.report(SITE, &report("a", "+scan", T0 + 1_000));
    for (ms, verdict, kinds) in [
        (-1, "UNDER_ATTACK", "scan shell"),
        (0, "CLEAR", "scan"),
        (1_000, "CLEAR", ""),
    ] {
        driver.advance_to(T0 + FRESHNESS_MS + ms);
        assert_eq!(driver.state(SITE).unwrap().verdict, verdict);
        assert_eq!(field(&mut driver, "kinds"), kinds);
    }
}

#[test]
fn an_outage_does_not_end_an_alarm_about_two_findings_of_one_agent() {
    let mut driver = TestDriver::new(TwoFindings, T0);
    driver.tick(false);
    driver.report(SITE, &report("a", "+shell", T0));
    driver.report(SITE, &report("a", "+scan", T0));
    driver.outage_until(T0 + 10 * FRESHNESS_MS);
    driver.advance_to(T0 + 10 * FRESHNESS_MS + 1);
    let state = driver.state(SITE).unwrap();
    assert_eq!(
        (&*state.verdict, state.kept_until_ms.is_some()),
        ("UNDER_ATTACK", true)
    );
}

#[test]
fn no_stored_report_of_a_healthy_object_is_decoded() {
    let mut driver = TestDriver::new(TwoFindings, T0);
    DECODED.set(0);
    for agent in 0..30 {
        driver.report(SITE, &report(&format!("agent-{agent}"), "-", T0));
    }
    assert_eq!(DECODED.get(), 0);
    driver.report(SITE, &report("a", "+scan", T0));
    assert_eq!(DECODED.get(), 1);
}

#[test]
fn twins_agree() {
    let twins = Twins::new(
        TwoFindings,
        ["a.example", "b.example", "c.example"],
        |random, seen| {
            let choices = if seen.is_trouble {
                ["+shell", "+scan", "+"]
            } else {
                ["-shell", "-", "-"]
            };
            let mut report = report(seen.agent_id, random.pick(&choices), seen.at_ms);
            report.0.object_id = seen.object_id.to_owned();
            report
        },
    );
    twins.assert_equal();
}
