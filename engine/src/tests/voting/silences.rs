//! Silences for patterns.

use crate::testing::Random;
use common::schema::{SetPatternSilence, SetSilence};

use super::*;

pub(super) fn silence(
    id: &str,
    pattern: &str,
    starts_at_ms: i64,
    expires_at_ms: i64,
) -> SetPatternSilence {
    SetPatternSilence {
        key: "agents-0".into(),
        id: id.into(),
        objects: vec![pattern.into()],
        starts_at_ms,
        expires_at_ms,
        issued_at_ms: T0,
        ..Default::default()
    }
}

/// The time of each transition, and the end of its silence; both from [`T0`].
fn published(driver: &mut TestDriver<Sites>) -> Vec<(i64, Option<i64>)> {
    let states = driver
        .transitions()
        .into_iter()
        .filter_map(|(_, state)| state);
    states
        .map(|state| {
            (
                state.since_ms - T0,
                state.silence.map(|one| one.expires_at_ms - T0),
            )
        })
        .collect()
}

#[test]
fn planned_silences_begin_and_end_at_their_times_without_a_gap() {
    let mut driver = driver(majority::Rules::default());
    driver.report(SITE, &report("a", UnderAttack, T0, 1));
    driver.command(&silence("a", "*.example.com", T0 + 10, T0 + 20));
    driver.command(&silence("b", SITE, T0 + 20, T0 + 30));
    driver.command(&silence("c", "*.example.org", T0, T0 + 40));
    driver.commit();
    driver.crash();
    driver.advance_to(T0 + 50);
    assert_eq!(
        published(&mut driver),
        [(0, None), (10, Some(20)), (20, Some(30)), (30, None)]
    );
}

#[test]
fn the_first_state_of_a_new_object_is_silenced_even_if_the_operators_clock_is_ahead() {
    let mut driver = driver(majority::Rules::default());
    driver.set_silence(&SetSilence::new(SITE, T0 + 10, T0));
    driver.command(&SetPatternSilence {
        issued_at_ms: T0 + 5,
        ..silence("a", "*", T0 + 5, T0 + 20)
    });
    driver.report(SITE, &report("a", UnderAttack, T0, 1));
    assert_eq!(published(&mut driver), [(0, Some(20))]);
}

#[test]
fn a_silenced_object_is_still_forgotten() {
    let mut driver = driver(majority::Rules::default());
    driver.restart_with_forget_after(FRESHNESS_MS);
    driver.command(&silence("a", "*", T0, T0 + 100 * FRESHNESS_MS));
    driver.report(SITE, &report("a", Clear, T0, 1));
    driver.advance_to(T0 + 2 * FRESHNESS_MS);
    assert_eq!(driver.state(SITE), None);
}

#[test]
fn an_object_is_silenced_exactly_while_any_of_its_silences_is_in_force() {
    for seed in 0..10 {
        let (mut random, mut driver) = (Random::new(seed), driver(majority::Rules::default()));
        let mut periods = std::collections::BTreeMap::new();
        driver.report(SITE, &report("a", Clear, T0, 1));
        for now_ms in (0..60).map(|step| T0 + step * 10_000) {
            driver.advance_to(now_ms);
            let start_ms = now_ms + random.pick(&[0, 10_000, 70_000]);
            let end_ms = start_ms + random.pick(&[0, 10_000, 90_000]);
            match random.pick(&["a", "b", "own", "report", "report", "", "", ""]) {
                "" => {}
                "report" => driver.report(SITE, &report("a", Clear, now_ms, 1)),
                "own" => {
                    driver.set_silence(&SetSilence::new(SITE, end_ms, T0));
                    periods.insert("own", now_ms..end_ms);
                }
                id => {
                    let pattern = random.pick(&["*.com", "*.com", "*.org"]);
                    driver.command(&silence(id, pattern, start_ms, end_ms));
                    periods.insert(
                        id,
                        if pattern == "*.com" {
                            start_ms..end_ms
                        } else {
                            0..0
                        },
                    );
                }
            }
            let in_force = periods.values().filter(|period| period.contains(&now_ms));
            let found = driver
                .state(SITE)
                .unwrap()
                .silence
                .map(|one| one.expires_at_ms);
            assert_eq!(
                found,
                in_force.map(|period| period.end).max(),
                "seed {seed} at {now_ms}"
            );
        }
    }
}

#[test]
fn a_wrong_silence_or_one_too_many_is_a_dead_letter() {
    let mut driver = driver(majority::Rules::default());
    for id in (0..100).chain([0]) {
        driver.command(&silence(&id.to_string(), "*", T0, T0 + 10));
    }
    assert_eq!(driver.dead_letters(), []);
    for (command, expected) in [
        (silence("more", "*", T0, T0 + 10), "at most 100 silences"),
        (
            silence("0", &"a".repeat(65_536), T0, T0 + 10),
            "65536 bytes",
        ),
        (silence("a b", "*", T0, T0 + 10), "the id"),
        (silence("0", "[a", T0, T0 + 10), "[a"),
        (
            silence("0", "*", T0 / 1_000, T0 + 10),
            "starts_at_ms seems to be in seconds",
        ),
    ] {
        driver.command(&command);
        let detail = driver.dead_letters().remove(0).detail;
        assert!(detail.contains(expected), "{detail}");
    }
}
