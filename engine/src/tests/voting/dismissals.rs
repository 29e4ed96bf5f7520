//! An override that dismisses an alarm hides no other alarm.

use common::schema::{CheckFields, Phase};

use super::*;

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
fn a_dismissal_lasts_until_the_agents_have_recovered() {
    let mut site = Site::under_attack();
    site.set(Clear, true);
    // The false alarm goes on, and flaps.
    for (verdict, seconds) in [
        (UnderAttack, 300),
        (Clear, 30),
        (UnderAttack, 30),
        (Clear, 60),
    ] {
        site.vote_for(verdict, seconds);
        assert_eq!(site.verdict(), ("CLEAR".to_owned(), Basis::Override));
    }
    assert!(
        site.0
            .state(SITE)
            .unwrap()
            .override_
            .unwrap()
            .ends_with_incident
    );
    site.vote_for(Clear, 1);
    let (_, published) = site.0.transitions().pop().unwrap();
    assert_eq!(
        published.map(|state| (state.override_, state.incident)),
        Some((None, None))
    );
    site.vote_for(UnderAttack, 1);
    assert_eq!(site.verdict(), ("UNDER_ATTACK".to_owned(), Basis::Votes));
}

#[test]
fn other_overrides_stay() {
    // Whether the object is attacked, the verdict of the override, and whether it may end with an incident.
    for case @ (is_attacked, verdict, ends_with_incident) in [
        (true, Clear, false),
        (false, Clear, true),
        (true, UnderAttack, true),
    ] {
        let mut site = Site::under_attack();
        if !is_attacked {
            site.vote_for(Clear, 70);
        }
        site.set(verdict, ends_with_incident);
        for votes in [UnderAttack, Clear, UnderAttack] {
            site.vote_for(votes, 70);
        }
        assert_eq!(
            site.verdict(),
            (verdict.name().to_owned(), Basis::Override),
            "{case:?}"
        );
    }
}

#[test]
fn a_dismissal_ends_when_the_agents_are_gone() {
    let mut site = Site::under_attack();
    site.0.advance_to(T0 + 600 * SECOND);
    assert_eq!(
        site.0.state(SITE).unwrap().incident.unwrap().phase,
        Phase::AgentsSilent
    );
    site.set(Clear, true);
    site.0.advance_to(T0 + 700 * SECOND);
    let state = site.0.state(SITE).unwrap();
    assert_eq!((state.override_, state.incident), (None, None));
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
