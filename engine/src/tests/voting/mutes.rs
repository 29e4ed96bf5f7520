//! Muted agents and withdrawn votes.

use common::schema::{MuteAgent, Phase, UnmuteAgent, WithdrawVote};

use super::*;

pub(super) fn mute(agent: &str, expires_at_ms: Option<i64>, issued_at_ms: i64) -> MuteAgent {
    MuteAgent {
        key: "agents-0".into(),
        agent_id: agent.into(),
        operator: Some("ann".into()),
        note: None,
        expires_at_ms,
        issued_at_ms,
    }
}

pub(super) fn unmute(agent: &str, issued_at_ms: i64) -> UnmuteAgent {
    UnmuteAgent {
        key: "agents-0".into(),
        agent_id: agent.into(),
        operator: None,
        issued_at_ms,
    }
}

pub(super) fn withdraw(agent: &str, expires_at_ms: Option<i64>, issued_at_ms: i64) -> WithdrawVote {
    WithdrawVote {
        object_id: SITE.into(),
        agent_id: agent.into(),
        operator: Some("ann".into()),
        note: None,
        expires_at_ms,
        issued_at_ms,
    }
}

/// The agent `noisy` has a weight with which it outvotes two others. Its votes are not committed yet.
fn false_alarm() -> TestDriver<Sites> {
    let weight = vec![("noisy".to_owned(), 3)];
    let mut driver = driver(majority::Rules {
        weight,
        ..Default::default()
    });
    for (agent, verdict) in [("a", Clear), ("b", Clear), ("noisy", UnderAttack)] {
        driver.report(SITE, &report(agent, verdict, T0, 1));
    }
    driver
}

fn verdict(driver: &mut TestDriver<Sites>) -> String {
    driver.state(SITE).unwrap().verdict
}

#[test]
fn stored_votes_stop_counting_at_once_and_count_again_afterwards() {
    for expires_at_ms in [None, Some(T0 + 10_000)] {
        let mut driver = false_alarm();
        driver.command(&mute("noisy", expires_at_ms, T0));
        let state = driver.state(SITE).unwrap();
        assert_eq!((&*state.verdict, state.cause), ("CLEAR", Cause::Override));
        assert_eq!(state.why.unwrap(), "not counted: noisy (muted)");
        assert_eq!(state.incident.unwrap().phase, Phase::Calm);

        driver.crash();
        driver.advance_to(T0 + 9_999);
        driver.transitions();
        let mut louder = report("noisy", UnderAttack, T0 + 9_000, 2);
        louder.requests_per_second = Some(1e6);
        driver.report(SITE, &louder);
        assert_eq!(driver.transitions(), []);
        assert_eq!(driver.state(SITE).unwrap().incident.unwrap().peak, None);

        driver.advance_to(T0 + 10_000);
        if expires_at_ms.is_none() {
            driver.command(&unmute("noisy", T0 + 10_000));
        }
        let state = driver.state(SITE).unwrap();
        assert_eq!((&*state.verdict, state.why), ("UNDER_ATTACK", None));
        driver.assert_derived();
    }
}

#[test]
fn a_mute_reaches_alarms_first_and_then_all_other_objects() {
    let mut driver = false_alarm();
    // More objects than one step of the scan reads. Their keys come before that of the alarm.
    let calm = Vec::from_iter((0..1_200).map(|number| format!("{number}.example.com")));
    for site in &calm {
        for agent in ["a", "noisy"] {
            let mut clear = report(agent, Clear, T0, 1);
            clear.object_id.clone_from(site);
            driver.report(site, &clear);
        }
    }
    driver.transitions();
    driver.command(&mute("noisy", None, T0));
    driver.commit();
    let changed = driver.transitions();
    assert_eq!(changed[0].0, SITE);
    assert_eq!(changed.len(), 1 + calm.len());
}

#[test]
fn the_next_owner_completes_a_mute() {
    let mut driver = false_alarm();
    driver.hold_timers(true);
    driver.command(&mute("noisy", None, T0));
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
    driver.crash();
    driver.hold_timers(false);
    assert_eq!(verdict(&mut driver), "CLEAR");
}

#[test]
fn a_mute_that_was_not_committed_is_gone() {
    let mut driver = false_alarm();
    driver.commit();
    let value = driver.encode_command(&mute("noisy", None, T0));
    driver.raw(Some(b"agents-0"), Some(&value));
    driver.crash();
    driver.report(SITE, &report("noisy", UnderAttack, T0, 2));
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
}

#[test]
fn an_incident_ends_with_the_alarm_even_without_a_quorum_or_with_a_tie() {
    for (is_mute, others) in [(true, &[][..]), (false, &[]), (true, &["c"])] {
        let mut driver = driver(majority::Rules::default());
        for agent in ["a", "b"] {
            driver.report(SITE, &report(agent, UnderAttack, T0, 1));
        }
        for agent in others {
            driver.report(SITE, &report(agent, Clear, T0, 1));
        }
        match is_mute {
            true => driver.command(&mute("a", None, T0)),
            false => driver.command(&withdraw("a", None, T0)),
        }
        assert_eq!(
            driver.state(SITE).unwrap().incident.unwrap().phase,
            Phase::Calm
        );
        driver.report(SITE, &report("b", UnderAttack, T0, 2));
        driver.advance_to(T0 + 600_000);
        assert_eq!(driver.state(SITE).unwrap().incident, None);
    }
}

#[test]
fn a_withdrawn_vote_is_gone_until_the_next_report_or_the_expiry() {
    for (expires_at_ms, after_report) in [(None, "UNDER_ATTACK"), (Some(T0 + 5_000), "CLEAR")] {
        let mut driver = false_alarm();
        driver.command(&withdraw("noisy", expires_at_ms, T0));
        driver.commit();
        driver.crash();
        // Neither a repetition of the report nor the end of a mute brings it back.
        driver.report(SITE, &report("noisy", UnderAttack, T0, 1));
        driver.command(&mute("noisy", None, T0));
        driver.command(&unmute("noisy", T0));
        let state = driver.state(SITE).unwrap();
        assert_eq!(state.verdict, "CLEAR");
        assert_eq!(state.why.unwrap(), "not counted: noisy (withdrawn)");

        driver.report(SITE, &report("noisy", UnderAttack, T0, 2));
        assert_eq!(verdict(&mut driver), after_report);
        driver.advance_to(T0 + 5_000);
        let state = driver.state(SITE).unwrap();
        assert_eq!((&*state.verdict, state.why), ("UNDER_ATTACK", None));
    }
}

#[test]
fn a_command_that_cannot_be_applied_says_why() {
    let mut driver = false_alarm();
    driver.command(&withdraw("nobody", None, T0));
    driver.command(&mute("noisy", Some(T0 / 1_000), T0));
    for number in 0..=500 {
        let value = driver.encode_command(&mute(&number.to_string(), None, T0));
        driver.raw(Some(b"agents-0"), Some(&value));
    }
    let expected = ["no vote of agent", "in seconds", "at most 500"];
    let letters = driver.dead_letters();
    assert_eq!(letters.len(), expected.len(), "{letters:?}");
    for (letter, why) in letters.iter().zip(expected) {
        assert!(letter.detail.contains(why), "{letter:?}");
    }
    assert_eq!(verdict(&mut driver), "UNDER_ATTACK");
}
