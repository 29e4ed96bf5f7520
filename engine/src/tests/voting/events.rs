//! Events become a vote from a threshold.

use std::collections::BTreeMap;

use common::schema::{
    CheckFields, ObjectState, Phase, SiteAttackReport, SiteAttackVerdict, WithdrawVote,
};
use streams::task::processor::Value as _;
use voting::object::StoredCheck;

use super::Sites;
use crate::{
    scenario::{Scenario as _, majority},
    testing::{Random, TestDriver, twin::Twins},
};

const SITE: &str = "shop.example.com";
const T0: i64 = 1_700_000_000_000;
/// It is longer than the freshness.
const WITHIN: i64 = 120_000;
const NEEDED: u8 = 3;

/// A site with one edge.
struct Site(TestDriver<Sites>);

impl Site {
    fn new() -> Self {
        let rules = majority::Rules {
            quorum: 0,
            ..majority::Rules::default()
        };
        Self(TestDriver::new(Sites::majority(rules), T0))
    }

    fn send(&mut self, verdict: SiteAttackVerdict, at_ms: i64, check: &CheckFields) {
        let report = SiteAttackReport {
            object_id: SITE.to_owned(),
            agent_id: "edge".to_owned(),
            verdict,
            observed_at_ms: at_ms,
            sequence: 0,
            attack_kind: Some("SQL injection".to_owned()),
            requests_per_second: None,
            detail: None,
        };
        self.0.report_check(SITE, &report, check);
    }

    fn event_at(&mut self, attacker: Option<&str>, at_ms: i64) {
        let check = CheckFields::named("waf")
            .event(NEEDED, attacker)
            .valid_until(at_ms + WITHIN);
        self.send(SiteAttackVerdict::UnderAttack, at_ms, &check);
    }

    /// Each attacker, named by one letter, comes a second after the one before.
    fn attack(&mut self, attackers: &str) {
        for attacker in attackers.chars() {
            self.0.advance_to(self.0.now_ms() + 1_000);
            self.event_at(Some(&attacker.to_string()), self.0.now_ms());
        }
    }

    fn state(&mut self) -> ObjectState {
        self.0.state(SITE).unwrap()
    }

    fn is_attacked(&mut self) -> bool {
        self.0
            .state(SITE)
            .is_some_and(|state| state.verdict == "UNDER_ATTACK")
    }

    fn row(&mut self) -> Vec<u8> {
        let mut row = Vec::new();
        self.0.value(SITE).unwrap().encode(&mut row);
        row
    }
}

#[test]
fn the_vote_is_that_of_a_count_over_all_events() {
    for seed in 0..30 {
        let (mut random, mut site, mut newest) = (Random::new(seed), Site::new(), BTreeMap::new());
        let has_keys = seed % 3 > 0;
        for step in 0..80 {
            site.0
                .advance_to(site.0.now_ms() + random.pick(&[0, 0, 10_000, 20_000, 70_000]));
            let now_ms = site.0.now_ms();
            if random.below(4) > 0 {
                let attacker = has_keys.then(|| random.pick(&["a", "b", "c", "d", "e"]));
                let at_ms = now_ms - random.pick(&[0, 0, 10_000, 70_000, WITHIN, 2 * WITHIN]);
                site.event_at(attacker, at_ms);
                let known = newest.entry(attacker.ok_or(at_ms)).or_insert(at_ms);
                *known = at_ms.max(*known);
            }
            let valid = newest
                .values()
                .filter(|at_ms| **at_ms + WITHIN > now_ms)
                .count();
            assert_eq!(
                site.is_attacked(),
                valid >= NEEDED.into(),
                "seed {seed}, step {step}"
            );
            if random.below(5) == 0 {
                site.0.crash();
            }
        }
    }
}

#[test]
fn the_state_names_the_attackers_and_the_incident_ends_with_the_third_newest() {
    let mut site = Site::new();
    site.attack("aaaaab");
    assert_eq!((&*site.state().verdict, site.state().why), ("CLEAR", None));
    site.attack("cd");
    assert_eq!(site.state().why.unwrap(), "SQL injection from b, c, d");
    site.0.advance_to(T0 + 6_000 + WITHIN);
    let state = site.state();
    assert_eq!(
        (
            &*state.verdict,
            state.since_ms,
            state.incident.unwrap().phase
        ),
        ("CLEAR", T0 + 6_000 + WITHIN, Phase::Calm)
    );
}

#[test]
fn repeated_and_late_events_change_nothing_and_many_take_no_more_room() {
    let mut site = Site::new();
    site.attack("abcd");
    let row = site.row();
    for (attacker, at_ms) in [
        ("d", T0 + 4_000),
        ("d", T0 + 3_500),
        ("a", T0 + 1_000),
        ("x", T0),
        ("y", T0 - WITHIN),
    ] {
        site.event_at(Some(attacker), at_ms);
    }
    assert_eq!(site.row(), row);
    for number in 0..5_000 {
        site.0.advance_to(site.0.now_ms() + 1);
        site.event_at(Some(&number.to_string()), site.0.now_ms());
    }
    assert!(site.row().len() < row.len() + 30);
}

#[test]
fn an_attack_that_goes_on_after_an_outage_has_no_pause() {
    let mut site = Site::new();
    site.attack("abc");
    drop(site.0.transitions());
    site.0.outage_until(T0 + 300_000);
    site.attack("def");
    site.0.advance_to(site.0.now_ms() + 100_000);
    assert_eq!(site.0.transitions(), []);
    site.0.advance_to(site.0.now_ms() + 20_000);
    assert!(!site.is_attacked());
}

#[test]
fn a_normal_report_and_a_withdrawal_discard_the_events() {
    for is_withdrawn in [false, true] {
        let mut site = Site::new();
        site.attack("abc");
        if is_withdrawn {
            let (object_id, agent_id) = (SITE.to_owned(), "edge".to_owned());
            site.0.command(&WithdrawVote {
                object_id,
                agent_id,
                operator: None,
                note: None,
                issued_at_ms: T0,
                expires_at_ms: None,
            });
        } else {
            site.send(
                SiteAttackVerdict::Clear,
                T0 + 3_001,
                &CheckFields::named("waf"),
            );
        }
        for (attacker, at_ms) in [("a", 1_000), ("b", 2_000), ("c", 3_000)] {
            site.event_at(Some(attacker), T0 + at_ms);
        }
        site.attack("de");
        assert!(!site.is_attacked());
        site.attack("f");
        assert!(site.is_attacked());
    }
}

#[test]
fn events_are_stored_in_a_section() {
    const ROW: &[u8] = b"\tD\x02B\x01\x01\x03\x02\x01\x01b\x01\rSQL injection\xa0\xbf\xab\xfe\xf9b\x00\xa0\x92\xba\xfe\xf9b\x01\
        \x01a\x01\rSQL injection\xd0\xaf\xab\xfe\xf9b\x00\xd0\x82\xba\xfe\xf9b\x07a\x01\x04edge\x01\x03waf\xa0\
        \xbf\xab\xfe\xf9b\x00\x00\x00\x01\x00\x00\x00F\x00\x00\x00\x00\x0c shop.example.com\x08edge\x02\xa0\xbf\
        \xab\xfe\xf9b\x00\x02\x1aSQL injection\x00\x00\x02\x06waf\x00\x02\xa0\x92\xba\xfe\xf9b\x02\x06\x02\x02\
        b\x00\x00\x03\x01\xd0\x82\xba\xfe\xf9b\x01\x01\x00\x00\x00\x00\xd0\xaf\xab\xfe\xf9b\x02\x00\x17\x00\x00\
        \x00\x00\x0c shop.example.com\x08\x01\x07\x00\x16\x00\x04/\xd0o\xe5\xcf\x8b\x01\x00edge\x02\xa0\xbf\xab\
        \xfe\xf9b\x00\x02\x1aSQL injection\x00\x00\x02\x06waf\x00\x02\xa0\x92\xba\xfe\xf9b\x02\x06\x02\x02b";
    let mut site = Site::new();
    site.attack("ab");
    assert_eq!(
        site.row().escape_ascii().to_string(),
        ROW.escape_ascii().to_string()
    );
    let keys = StoredCheck::decode_all(ROW)
        .unwrap()
        .remove(0)
        .events
        .into_iter()
        .map(|event| event.key.unwrap());
    assert_eq!(Vec::from_iter(keys), ["b", "a"]);
}

fn together() -> majority::EdgeRules {
    let mut rules = majority::EdgeRules::default();
    rules.count_together = true;
    rules
}

#[test]
fn edges_that_count_together_cannot_need_two_votes() {
    let mut rules = together();
    assert_eq!(Sites::check(&rules), [""; 0]);
    rules.vote.votes_for = vec![("UNDER_ATTACK".to_owned(), 2)];
    assert!(Sites::check(&rules)[0].contains("remove --votes-for"));
}

fn twins_with(rules: majority::EdgeRules) -> Twins<Sites> {
    Twins::new(
        Sites::new(rules),
        ["a.example", "b.example", "c.example"],
        |_, seen| {
            let verdict = if seen.is_trouble {
                SiteAttackVerdict::UnderAttack
            } else {
                SiteAttackVerdict::Clear
            };
            super::time::report(seen.object_id, seen.agent_id, verdict, seen.at_ms)
        },
    )
}

#[test]
fn twins_agree_if_edges_count_together() {
    let twins = twins_with(together());
    twins.assert_equal();
    twins
        .with_new_rules(Sites::majority(majority::Rules::default()))
        .assert_equal();
}

#[test]
fn twins_agree_if_events_need_no_vote() {
    let twins = twins_with(majority::EdgeRules::default());
    twins.assert_equal();
    twins
        .with_new_rules(Sites::majority(majority::Rules::default()))
        .assert_equal();
}

/// That is what an upgrade does to a service without flags.
#[test]
fn twins_agree_if_events_stop_needing_a_vote() {
    let edges_that_vote = crate::testing::rules::<Sites>(&["--quorum=2"]);
    twins_with(edges_that_vote)
        .with_new_rules(Sites::new(majority::EdgeRules::default()))
        .assert_equal();
}

#[test]
fn verify_finds_a_repeated_deletion_in_the_last_commit_before_new_rules() {
    let new_rules = Sites::majority(majority::Rules::default());
    let twins = twins_with(together()).with_new_rules(new_rules);
    twins.check(211).unwrap();
}
