//! A dismissal hides no other alarm.

use common::schema::{CheckFields, Phase, VerdictReason};

use super::*;
use crate::scenario::Scenario as _;

const SECOND: i64 = 1_000;

struct Site(TestDriver<Sites>);

impl Site {
    fn under_attack() -> Self {
        let mut site = Self(driver(majority::Rules::default()));
        site.vote_for(UnderAttack, 10);
        site
    }

    /// Both agents repeat their vote each second. The object is then read from its row.
    fn vote_for(&mut self, verdict: SiteAttackVerdict, seconds: i64) {
        for _ in 0..seconds {
            let now_ms = self.0.now_ms() + SECOND;
            self.0.advance_to(now_ms);
            for agent in ["a", "b"] {
                self.0.report(SITE, &report(agent, verdict, now_ms, 1));
            }
        }
        self.0.commit();
        self.0.crash();
    }

    fn set(&mut self, verdict: SiteAttackVerdict, ends_with_incident: bool) {
        self.0.set_state(&SetState {
            ends_with_incident,
            ..SetState::new(SITE, verdict.name(), self.0.now_ms())
        });
    }

    fn verdict(&mut self) -> (String, Basis) {
        let state = self.0.state(SITE).unwrap();
        (state.verdict, state.basis)
    }
}

#[test]
fn a_dismissal_lasts_until_the_agents_recover_and_hides_no_later_outage() {
    let mut site = Site::under_attack();
    site.set(Clear, true);
    site.vote_for(UnderAttack, 300);
    let state = site.0.state(SITE).unwrap();
    assert_eq!(
        (&*state.verdict, state.reason),
        ("CLEAR", Some(VerdictReason::Dismissed))
    );
    assert_eq!(state.incident.unwrap().phase, Phase::SetToNormal);
    site.vote_for(Clear, 1);
    let state = site.0.state(SITE).unwrap();
    assert_eq!(
        (&*state.verdict, state.override_, state.incident),
        ("CLEAR", None, None)
    );
    site.vote_for(UnderAttack, 1);
    assert_eq!(site.verdict(), ("UNDER_ATTACK".to_owned(), Basis::Votes));
}

#[test]
fn any_other_problem_begins_a_new_incident() {
    for (agent, check) in [
        ("c", CheckFields::default()),
        ("a", CheckFields::named("certificate")),
    ] {
        let mut site = Site::under_attack();
        site.set(Clear, true);
        site.vote_for(UnderAttack, 5);
        let now_ms = site.0.now_ms();
        site.0
            .report_check(SITE, &report(agent, UnderAttack, now_ms, 2), &check);
        let state = site.0.state(SITE).unwrap();
        assert_eq!(
            (&*state.verdict, state.override_),
            ("UNDER_ATTACK", None),
            "{agent}"
        );
        assert_eq!(state.incident.unwrap().began_ms, now_ms);
    }
}

#[test]
fn a_dismissal_outlasts_an_outage_of_the_service() {
    let mut site = Site::under_attack();
    site.set(Clear, true);
    site.0.tick(true);
    site.0.outage_until(site.0.now_ms() + 600 * SECOND);
    site.vote_for(UnderAttack, 5);
    assert_eq!(site.verdict(), ("CLEAR".to_owned(), Basis::Override));
}

#[test]
fn dismissed_events_never_count_again_but_new_ones_do() {
    let mut site = Site(TestDriver::new(
        Sites::new(majority::EdgeRules::default()),
        T0,
    ));
    let attack = |site: &mut Site, at_ms: i64, attackers: &[&str]| {
        for key in attackers {
            let event = CheckFields::named("waf")
                .event(2, Some(key))
                .valid_until(at_ms + 600 * SECOND);
            site.0
                .report_check(SITE, &report("edge", UnderAttack, at_ms, 1), &event);
        }
        site.verdict().0
    };
    assert_eq!(attack(&mut site, T0, &["a", "b"]), "UNDER_ATTACK");
    site.0.advance_to(T0 + 5 * SECOND);
    site.set(Clear, true);
    let (_, published) = site.0.transitions().pop().unwrap();
    let published = published.unwrap();
    assert_eq!(published.why.as_deref(), Some("dismissed by an operator"));
    assert_eq!(published.incident.unwrap().phase, Phase::Over);
    site.0.advance_to(T0 + 10 * SECOND);
    assert_eq!(
        attack(&mut site, T0 + SECOND, &["late-1", "late-2"]),
        "CLEAR"
    );
    assert_eq!(attack(&mut site, T0 + 9 * SECOND, &["c"]), "CLEAR");
    assert_eq!(attack(&mut site, T0 + 10 * SECOND, &["d"]), "UNDER_ATTACK");
}

#[test]
fn without_an_incident_a_normal_verdict_is_set_until_the_next_alarm() {
    let mut site = Site::under_attack();
    site.vote_for(Clear, 70);
    site.set(Clear, true);
    site.vote_for(Clear, 70);
    assert_eq!(site.verdict(), ("CLEAR".to_owned(), Basis::Override));
    site.vote_for(UnderAttack, 1);
    assert_eq!(site.verdict(), ("UNDER_ATTACK".to_owned(), Basis::Votes));
}

#[test]
fn other_overrides_stay() {
    for (verdict, ends_with_incident) in [(Clear, false), (UnderAttack, true)] {
        let mut site = Site::under_attack();
        site.set(verdict, ends_with_incident);
        for votes in [UnderAttack, Clear, UnderAttack] {
            site.vote_for(votes, 70);
        }
        assert_eq!(site.verdict(), (verdict.name().to_owned(), Basis::Override));
    }
}

#[test]
fn a_dismissal_ends_an_incident_whose_agents_are_gone() {
    let mut site = Site::under_attack();
    site.0.advance_to(T0 + 600 * SECOND);
    assert_eq!(
        site.0.state(SITE).unwrap().incident.unwrap().phase,
        Phase::AgentsSilent
    );
    site.set(Clear, true);
    let state = site.0.state(SITE).unwrap();
    assert_eq!(
        (&*state.verdict, state.override_, state.incident),
        ("CLEAR", None, None)
    );

    // It is no all-clear for the next alarm, whose agents fall silent too.
    site.0.advance_to(T0 + 601 * SECOND);
    for agent in ["a", "b"] {
        site.0
            .report(SITE, &report(agent, UnderAttack, T0 + 550 * SECOND, 1));
    }
    site.0.advance_to(T0 + 620 * SECOND);
    assert_eq!(site.verdict().0, UNDETERMINED);
}

#[test]
fn a_new_outage_ends_the_dismissal_of_one_whose_end_was_missed() {
    let mut site = Site(driver(majority::Rules::default()));
    for (began_ms, is_dismissed) in [(T0, true), (T0 + 30 * SECOND, false)] {
        site.0.advance_to(began_ms);
        for agent in ["a", "b"] {
            let check = CheckFields::named("probe").began_at(began_ms);
            site.0
                .report_check(SITE, &report(agent, UnderAttack, began_ms, 1), &check);
        }
        if is_dismissed {
            site.set(Clear, true);
        }
    }
    assert_eq!(site.verdict(), ("UNDER_ATTACK".to_owned(), Basis::Votes));
    assert_eq!(
        site.0.state(SITE).unwrap().incident.unwrap().began_ms,
        T0 + 30 * SECOND
    );
}
