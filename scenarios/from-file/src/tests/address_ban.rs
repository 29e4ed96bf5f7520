//! The shipped rule file address-ban.

use engine::{
    scenario::Scenario as _,
    schema::{CheckFields, SetState, Severity},
    testing::{Random, TestDriver, twin::Twins},
};
use serde_json::json;

use crate::{File, FromFile};

const T0: i64 = 1_700_000_000_000;
const MINUTE: i64 = 60_000;
const ADDRESS: &str = "192.0.2.1";

fn driver() -> TestDriver<FromFile> {
    TestDriver::new(FromFile::new(File::open("address-ban").unwrap().into()), T0)
}

fn ban(driver: &mut TestDriver<FromFile>, id: &str, agent: &str, check: &str, lasts_ms: i64) {
    let now_ms = driver.now_ms();
    let report =
        json!({"object_id": id, "agent_id": agent, "verdict": "BANNED", "observed_at_ms": now_ms});
    let mut check = CheckFields::named(check);
    check.valid_until_ms = Some(now_ms + lasts_ms);
    driver.report_check(id, &serde_json::from_value(report).unwrap(), &check);
}

fn set_banned(id: &str, expires_at_ms: Option<i64>) -> SetState {
    SetState {
        object_id: id.into(),
        verdict: "BANNED".into(),
        operator: None,
        note: None,
        issued_at_ms: T0,
        expires_at_ms,
        ends_with_incident: false,
    }
}

#[test]
fn two_spellings_ban_without_an_incident_until_the_shorter_vote_ends() {
    let mut driver = driver();
    ban(
        &mut driver,
        "[::ffff:192.0.2.1]:4711",
        "edge-1",
        "probing",
        240 * MINUTE,
    );
    assert_eq!(driver.state(ADDRESS).unwrap().verdict, "ALLOWED");
    ban(
        &mut driver,
        "192.0.2.1/32",
        "edge-2",
        "botsearch",
        10 * MINUTE,
    );
    let state = driver.state(ADDRESS).unwrap();
    assert_eq!(
        (&*state.verdict, state.severity, state.incident),
        ("BANNED", Some(Severity::Normal), None)
    );
    assert_eq!(driver.routine_until_ms(ADDRESS), Some(T0 + 10 * MINUTE));

    driver.advance_to(T0 + 10 * MINUTE);
    assert_eq!(driver.state(ADDRESS).unwrap().verdict, "ALLOWED");
    driver.advance_to(T0 + 240 * MINUTE);
    assert_eq!(driver.state(ADDRESS).unwrap().verdict, "ALLOWED");
    driver.advance_to(T0 + 300 * MINUTE);
    assert!(driver.state(ADDRESS).is_none() && driver.incident_events().is_empty());
}

#[test]
fn a_ban_ends_when_fewer_than_two_agents_have_a_valid_report() {
    for seed in 0..40 {
        let (mut random, mut driver) = (Random::new(seed), driver());
        // The end of each check of each agent.
        let mut ends = [[0; 2]; 3];
        for _ in 0..30 {
            let minutes =
                |random: &mut Random, most| (1 + random.below(most).cast_signed()) * MINUTE;
            driver.advance_to(driver.now_ms() + minutes(&mut random, 40));
            let (agent, check, lasts_ms) = (
                random.pick(&[0, 1, 2]),
                random.pick(&[0, 1]),
                minutes(&mut random, 120),
            );
            ban(
                &mut driver,
                ADDRESS,
                &agent.to_string(),
                &check.to_string(),
                lasts_ms,
            );
            ends[agent][check] = driver.now_ms() + lasts_ms;
            let mut last = ends.map(|[one, other]| one.max(other));
            last.sort_unstable();
            let until_ms = Some(last[1]).filter(|until_ms| *until_ms > driver.now_ms());
            assert_eq!(driver.routine_until_ms(ADDRESS), until_ms, "seed {seed}");
            assert_eq!(
                driver.state(ADDRESS).unwrap().verdict == "BANNED",
                until_ms.is_some(),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn an_override_bans_until_it_and_the_votes_have_ended() {
    let mut driver = driver();
    driver.set_state(&set_banned(ADDRESS, None));
    assert_eq!(driver.routine_until_ms(ADDRESS), None);
    driver.set_state(&set_banned(ADDRESS, Some(T0 + MINUTE)));
    assert_eq!(driver.routine_until_ms(ADDRESS), Some(T0 + MINUTE));
    ban(&mut driver, ADDRESS, "edge-1", "probing", 5 * MINUTE);
    ban(&mut driver, ADDRESS, "edge-2", "probing", 5 * MINUTE);
    assert_eq!(driver.routine_until_ms(ADDRESS), Some(T0 + 5 * MINUTE));
}

#[test]
fn neither_agents_nor_operators_ban_what_is_not_safe() {
    for (id, why) in [
        ("-", "not an IP address"),
        ("0.0.0.0/0", "too wide"),
        ("10.1.2.3", "protected"),
        ("::1", "protected"),
    ] {
        let mut driver = driver();
        ban(&mut driver, id, "edge-1", "probing", MINUTE);
        driver.set_state(&set_banned(id, None));
        let letters = driver.dead_letters();
        assert!(
            letters.len() == 2 && letters.iter().all(|letter| letter.detail.contains(why)),
            "{letters:?}"
        );
        assert_eq!(driver.state(id), None);
    }
}

#[test]
fn twins_agree() {
    let scenario = FromFile::new(File::open("address-ban").unwrap().into());
    let twins = Twins::new(
        scenario,
        ["192.0.2.1", "192.0.2.2", "192.0.2.3"],
        |random, seen| {
            let report = serde_json::json!({
                "object_id": seen.object_id, "agent_id": seen.agent_id, "observed_at_ms": seen.at_ms,
                "verdict": if seen.is_trouble { "BANNED" } else { "ALLOWED" }, "reason": random.pick(&["scan", "login"]),
            });
            serde_json::from_value(report).unwrap()
        },
    );
    twins.assert_equal();
}

#[test]
fn an_outage_prolongs_no_ban() {
    let mut driver = driver();
    for edge in ["edge-1", "edge-2"] {
        ban(&mut driver, ADDRESS, edge, "probing", 4 * MINUTE);
    }
    driver.outage_until(T0 + 5 * MINUTE);
    driver.advance_to(T0 + 5 * MINUTE + 1);
    assert_eq!(driver.state(ADDRESS).unwrap().verdict, "ALLOWED");
}

#[test]
fn events_ban_only_from_their_threshold() {
    let mut driver = driver();
    for (second, expected) in [(0, "ALLOWED"), (1, "ALLOWED"), (2, "BANNED")] {
        let now_ms = T0 + second * 1_000;
        driver.advance_to(now_ms);
        for edge in ["edge-1", "edge-2"] {
            let report = json!({"object_id": ADDRESS, "agent_id": edge, "verdict": "BANNED", "observed_at_ms": now_ms});
            let event = CheckFields::named("waf")
                .event(3, None)
                .valid_until(now_ms + MINUTE);
            driver.report_check(ADDRESS, &serde_json::from_value(report).unwrap(), &event);
        }
        assert_eq!(driver.state(ADDRESS).unwrap().verdict, expected);
    }
    assert_eq!(driver.routine_until_ms(ADDRESS), Some(T0 + MINUTE));
    driver.advance_to(T0 + MINUTE);
    assert_eq!(driver.state(ADDRESS).unwrap().verdict, "ALLOWED");
}

#[test]
fn a_known_proxy_is_never_banned() {
    let mut driver = driver();
    for network in common::http::proxies::all() {
        for address in [network.network(), network.broadcast()] {
            let id = address.to_string();
            for edge in ["edge-1", "edge-2"] {
                ban(&mut driver, &id, edge, "probing", MINUTE);
            }
            assert_eq!(driver.state(&id), None, "{id}");
        }
    }
}

#[test]
fn proxies_are_protected_by_each_file_that_bans_and_by_no_other() {
    for (severity, is_protected) in [("routine", true), ("critical", false)] {
        let text = format!(
            "name = 'own'\nobjects = 'addresses'\nfreshness = '1h'\nverdicts = [{{ name = 'GOOD', severity = 'normal' }}, \
             {{ name = 'BAD', severity = '{severity}' }}]"
        );
        let rules = File::parse(&text).unwrap().addresses.unwrap();
        for id in ["162.158.0.1", "::ffff:35.191.0.1", "130.211.0.0/16"] {
            assert_eq!(rules.check(id).is_err(), is_protected, "{severity} {id}");
        }
        assert_eq!(rules.check("130.211.4.0"), Ok(()));
    }
}

#[test]
fn an_address_that_an_operator_has_allowed_stays_allowed() {
    let mut driver = driver();
    driver.set_state(&SetState {
        ends_with_incident: true,
        ..SetState::new("192.0.2.1", "ALLOWED", T0)
    });
    for agent in ["edge-1", "edge-2"] {
        ban(&mut driver, "192.0.2.1", agent, "probing", MINUTE);
    }
    assert_eq!(driver.state("192.0.2.1").unwrap().verdict, "ALLOWED");
}
