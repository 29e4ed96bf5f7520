//! Tests the vote through the test driver, with a scenario about sites.

mod changes;
mod clocks;
mod copies;
mod dismissals;
mod events;
mod evidence;
mod findings;
mod foreign;
mod forgetting;
mod incident_details;
mod incidents;
mod model;
mod mutes;
mod numbers;
mod operators;
mod reports_in_rules;
mod rows;
mod signatures;
mod silences;
mod silent;
mod sites;
mod statuses;
mod time;
mod urls;

use common::schema::{
    Basis, Cause, SetState, SiteAttackReport, SiteAttackVerdict, UNDETERMINED, Verdict as _,
};

pub(crate) use self::sites::Sites;
use crate::{scenario::majority, testing::TestDriver};

const T0: i64 = 1_700_000_000_000;
const SITE: &str = "shop.example.com";
const FRESHNESS_MS: i64 = 60_000;

fn driver(rules: majority::Rules) -> TestDriver<Sites> {
    TestDriver::new(Sites::majority(rules), T0)
}

fn report(agent: &str, verdict: SiteAttackVerdict, at_ms: i64, sequence: i64) -> SiteAttackReport {
    SiteAttackReport {
        object_id: SITE.into(),
        agent_id: agent.into(),
        verdict,
        observed_at_ms: at_ms,
        sequence,
        attack_kind: None,
        requests_per_second: None,
        detail: None,
    }
}

use SiteAttackVerdict::{Clear, UnderAttack};

#[test]
fn up_to_a_hundred_further_votes_are_tried() {
    for (agents, expected) in [(98, Some(99)), (99, Some(100)), (100, None)] {
        let mut driver = driver(majority::Rules::default());
        for agent in 0..agents {
            driver.report(SITE, &report(&agent.to_string(), Clear, T0, 1));
        }
        let expected = [("CLEAR", Some(0)), ("UNDER_ATTACK", expected)];
        assert_eq!(driver.votes_needed(SITE), expected.into());
    }
}

#[test]
fn the_timer_of_an_object_fires_only_when_its_agents_fall_silent() {
    let mut driver = driver(majority::Rules::default());
    for (turn, agent) in (0..60).zip(["a", "b", "c"].iter().cycle()) {
        let (now_ms, before) = (T0 + turn * 6_000, driver.stored(SITE));
        driver.advance_to(now_ms);
        assert_eq!(driver.stored(SITE), before, "turn {turn}");
        driver.report(SITE, &report(agent, Clear, now_ms, turn));
    }
    driver.assert_derived();
    driver.transitions();
    // The quorum is lost with the second vote.
    let lost_ms = T0 + 58 * 6_000 + FRESHNESS_MS;
    driver.advance_to(lost_ms);
    let state = driver.transitions().pop().unwrap().1.unwrap();
    assert_eq!((&*state.verdict, state.since_ms), (UNDETERMINED, lost_ms));
}

/// The verdict and its basis after these votes.
fn decided(rules: majority::Rules, votes: &[(&str, SiteAttackVerdict)]) -> (String, Basis) {
    let mut driver = driver(rules);
    for (agent, verdict) in votes {
        driver.report(SITE, &report(agent, *verdict, T0, 1));
    }
    let state = driver.state(SITE).unwrap();
    (state.verdict, state.basis)
}

#[test]
fn a_majority_of_a_quorum_decides() {
    type Votes<'a> = &'a [(&'a str, SiteAttackVerdict)];
    let cases: [(Votes<'_>, &str, Basis); 5] = [
        (&[("a", UnderAttack)], UNDETERMINED, Basis::NoQuorum),
        (
            &[("a", UnderAttack), ("b", UnderAttack)],
            "UNDER_ATTACK",
            Basis::Votes,
        ),
        (
            &[("a", UnderAttack), ("b", Clear)],
            UNDETERMINED,
            Basis::Tie,
        ),
        (
            &[("a", UnderAttack), ("b", Clear), ("c", Clear)],
            "CLEAR",
            Basis::Votes,
        ),
        (
            &[("a", Clear), ("a", UnderAttack), ("b", Clear)],
            "CLEAR",
            Basis::Votes,
        ),
    ];
    for (votes, verdict, basis) in cases {
        let expected = (verdict.to_owned(), basis);
        assert_eq!(
            decided(majority::Rules::default(), votes),
            expected,
            "{votes:?}"
        );
    }
}

#[test]
fn weights_decide() {
    let rules = majority::Rules {
        weight: vec![("waf".into(), 3), ("muted".into(), 0)],
        ..majority::Rules::default()
    };
    let votes = [("waf", UnderAttack), ("a", Clear), ("b", Clear)];
    assert_eq!(
        decided(rules.clone(), &votes),
        ("UNDER_ATTACK".into(), Basis::Votes)
    );
    let votes = [
        ("waf", UnderAttack),
        ("a", Clear),
        ("b", Clear),
        ("c", Clear),
    ];
    assert_eq!(
        decided(rules.clone(), &votes),
        (UNDETERMINED.into(), Basis::Tie)
    );
    let votes = [("muted", UnderAttack), ("a", Clear)];
    assert_eq!(decided(rules, &votes), ("CLEAR".into(), Basis::Votes));
}

#[test]
fn the_vote_of_a_silent_agent_expires() {
    let mut driver = driver(majority::Rules::default());
    driver.report(SITE, &report("a", UnderAttack, T0, 1));
    driver.report(SITE, &report("b", UnderAttack, T0 + 10, 1));
    assert_eq!(driver.state(SITE).unwrap().verdict, "UNDER_ATTACK");
    driver.advance_to(T0 + FRESHNESS_MS - 1);
    assert_eq!(driver.state(SITE).unwrap().verdict, "UNDER_ATTACK");
    driver.advance_to(T0 + FRESHNESS_MS);
    let state = driver.state(SITE).unwrap();
    assert_eq!(
        (state.verdict.as_str(), state.basis),
        (UNDETERMINED, Basis::NoQuorum)
    );
    assert_eq!((state.cause, state.votes.len()), (Cause::Expiry, 1));
    assert_eq!(state.previous_verdict.as_deref(), Some("UNDER_ATTACK"));
}

#[test]
fn only_changes_are_published_with_their_votes() {
    let mut driver = driver(majority::Rules::default());
    for (i, agent) in ["a", "b", "c"].into_iter().enumerate() {
        driver.report(SITE, &report(agent, Clear, T0, i64::try_from(i).unwrap()));
    }
    let transitions = driver.transitions();
    let seen: Vec<_> = transitions
        .iter()
        .map(|(_, s)| {
            s.as_ref()
                .map(|s| (s.verdict.as_str(), s.version, s.votes.len()))
        })
        .collect();
    // The first vote has no quorum, and the second one decides for CLEAR. The third one changes nothing.
    assert_eq!(seen, [Some((UNDETERMINED, 1, 1)), Some(("CLEAR", 2, 2))]);
}

#[test]
fn an_override_wins_until_it_is_cleared_or_expires() {
    let mut driver = driver(majority::Rules::default());
    driver.report(SITE, &report("a", Clear, T0, 1));
    driver.report(SITE, &report("b", Clear, T0, 1));
    let mut command = SetState {
        object_id: SITE.into(),
        verdict: "UNDER_ATTACK".into(),
        operator: Some("ops".into()),
        note: None,
        expires_at_ms: None,
        issued_at_ms: T0,
        ends_with_incident: false,
    };
    driver.set_state(&command);
    let state = driver.state(SITE).unwrap();
    assert_eq!(
        (state.verdict.as_str(), state.basis),
        ("UNDER_ATTACK", Basis::Override)
    );
    driver.clear_override(SITE);
    assert_eq!(driver.state(SITE).unwrap().verdict, "CLEAR");

    command.expires_at_ms = Some(T0 + 500);
    driver.set_state(&command);
    driver.advance_to(T0 + 499);
    assert_eq!(driver.state(SITE).unwrap().verdict, "UNDER_ATTACK");
    driver.advance_to(T0 + 500);
    let state = driver.state(SITE).unwrap();
    assert_eq!(
        (state.verdict.as_str(), state.cause),
        ("CLEAR", Cause::Expiry)
    );

    command.verdict = "ON_FIRE".into();
    driver.set_state(&command);
    assert_eq!(driver.dead_letters()[0].reason, "unknown-verdict");

    command.verdict = "CLEAR".into();
    command.expires_at_ms = Some(T0 / 1_000 + 500);
    driver.set_state(&command);
    let letters = driver.dead_letters();
    let last = letters.last().unwrap();
    assert_eq!(last.reason, "malformed");
    assert!(last.detail.contains("in seconds"), "{}", last.detail);
}

#[test]
fn an_override_that_has_ended_before_it_is_processed_ends_the_one_before_it() {
    let order = |verdict: &str, expires_at_ms| SetState {
        object_id: SITE.into(),
        verdict: verdict.into(),
        operator: None,
        note: None,
        expires_at_ms,
        issued_at_ms: T0,
        ends_with_incident: false,
    };
    // The second override lasts one second, and is processed at once or after two seconds.
    for late in [false, true] {
        let mut driver = driver(majority::Rules::default());
        driver.set_state(&order("UNDER_ATTACK", None));
        if late {
            driver.advance_to(T0 + 2_000);
        }
        driver.set_state(&order("CLEAR", Some(T0 + 1_000)));
        driver.advance_to(T0 + 2_000);
        let state = driver.state(SITE).unwrap();
        let result = (state.verdict.as_str(), state.basis, state.cause);
        assert_eq!(
            result,
            (UNDETERMINED, Basis::NoQuorum, Cause::Expiry),
            "late: {late}"
        );
        assert_eq!(state.override_, None);
    }
}

#[test]
fn times_in_another_unit_are_dead_lettered_with_the_unit() {
    let mut driver = driver(majority::Rules::default());
    let times = [T0 / 1_000, T0 * 1_000, T0 * 1_000_000];
    for at in times {
        driver.report(SITE, &report("a", Clear, at, 1));
    }
    let letters = driver.dead_letters();
    let units = ["in seconds", "in microseconds", "in nanoseconds"];
    assert_eq!(letters.len(), units.len());
    for (letter, unit) in letters.iter().zip(units) {
        assert!(letter.detail.contains(unit), "{}", letter.detail);
    }
}

#[test]
fn deleting_an_object_also_cancels_its_timer() {
    let mut driver = driver(majority::Rules::default());
    driver.report(SITE, &report("a", Clear, T0, 1));
    driver.delete(SITE);
    driver.delete(SITE);
    let transitions = driver.transitions();
    assert_eq!(transitions.len(), 2, "a state and one tombstone");
    assert_eq!(transitions[1], (SITE.to_owned(), None));
    assert_eq!(driver.state(SITE), None);
    driver.advance_to(T0 + 10 * FRESHNESS_MS);
    assert!(driver.transitions().is_empty());
}

#[test]
fn invalid_reports_are_dead_lettered_and_change_nothing() {
    let mut driver = driver(majority::Rules::default());
    let good = report("a", Clear, T0, 1);
    let framed = driver.encode(1, &good);
    let in_microseconds = report("a", Clear, T0 * 1_000, 1);
    driver.raw(Some(b"other.example.com"), Some(&framed));
    driver.raw(Some(SITE.as_bytes()), Some(&framed[..framed.len() - 1]));
    driver.raw(Some(SITE.as_bytes()), Some(&[&framed[..], b"x"].concat()));
    driver.raw(Some(SITE.as_bytes()), Some(&[0, 0, 0, 0, 99, 1]));
    driver.report(SITE, &in_microseconds);
    let reasons: Vec<String> = driver
        .dead_letters()
        .into_iter()
        .map(|d| d.reason)
        .collect();
    assert_eq!(
        reasons,
        [
            "key-mismatch",
            "malformed",
            "malformed",
            "unknown-schema",
            "malformed"
        ]
    );
    assert_eq!(driver.state(SITE), None);
}

#[test]
fn the_reports_of_an_object_are_limited_but_overrides_still_work() {
    const LARGE: usize = 200_000;
    let mut driver = driver(majority::Rules::default());
    let large = |agent: usize, sequence| SiteAttackReport {
        detail: Some("x".repeat(LARGE)),
        ..report(&format!("{agent:03}"), Clear, T0, sequence)
    };
    for agent in 0..30 {
        driver.report(SITE, &large(agent, 1));
    }
    let letters = driver.dead_letters();
    assert!(letters.iter().all(|l| l.reason == "object-too-large"));
    let kept = driver.stored(SITE).unwrap().slots.len();
    assert_eq!(kept + letters.len(), 30);
    assert!(kept * LARGE > 3 << 20, "{kept} reports are kept");
    // Agents with a stored report can replace it, and an operator can still override the state.
    driver.report(SITE, &large(0, 2));
    driver.set_state(&SetState {
        object_id: SITE.into(),
        verdict: "UNDER_ATTACK".into(),
        operator: None,
        note: Some("n".repeat(100_000)),
        expires_at_ms: None,
        issued_at_ms: T0,
        ends_with_incident: false,
    });
    assert!(driver.dead_letters().is_empty());
    assert_eq!(driver.stored(SITE).unwrap().slots[0].sequence, 2);
    assert_eq!(driver.state(SITE).unwrap().verdict, "UNDER_ATTACK");
}
