//! Expired votes and idle objects do not pile up.

use common::schema::{CheckFields, SetSilence};
use streams::task::processor::Value as _;

use super::*;

const HOUR_MS: i64 = 3_600_000;

fn row_bytes(driver: &mut TestDriver<Sites>) -> usize {
    let mut row = Vec::new();
    driver.value(SITE).unwrap().encode(&mut row);
    row.len()
}

#[test]
fn former_agents_do_not_make_reports_dearer() {
    for check in [CheckFields::default(), CheckFields::named("flood")] {
        let bytes_after = |agents: usize| {
            let mut driver = driver(majority::Rules::default());
            for agent in 0..=agents {
                // The reports of every third agent are too old to count.
                let at_ms = driver.now_ms() - i64::from(agent % 3 == 2) * FRESHNESS_MS;
                let report = report(&format!("pod-{agent:05}"), Clear, at_ms, 1);
                driver.report_check(SITE, &report, &check);
                if agent < agents && (agent % 50 == 0 || agent + 1 == agents) {
                    driver.advance_to(driver.now_ms() + FRESHNESS_MS);
                }
            }
            row_bytes(&mut driver)
        };
        let (few, many) = (bytes_after(10), bytes_after(10_000));
        assert!(
            many <= 3 * few,
            "{many} bytes after 10,000 agents, {few} after 10"
        );
    }
}

#[test]
fn expired_votes_never_keep_a_fresh_one_out() {
    for check in [CheckFields::default(), CheckFields::named("flood")] {
        for is_timer_late in [false, true] {
            let mut driver = driver(majority::Rules::default());
            let large = |agent: &str, verdict, at_ms| SiteAttackReport {
                detail: Some("x".repeat(255_000)),
                ..report(agent, verdict, at_ms, 1)
            };
            for agent in 0..17 {
                driver.report(SITE, &large(&agent.to_string(), Clear, T0));
            }
            assert_eq!(driver.dead_letters().len(), 1, "the object is full");
            driver.hold_timers(is_timer_late);
            driver.advance_to(T0 + FRESHNESS_MS);
            for agent in ["a", "b"] {
                driver.report_check(SITE, &large(agent, UnderAttack, T0 + FRESHNESS_MS), &check);
            }
            assert_eq!(driver.dead_letters(), []);
            assert_eq!(driver.state(SITE).unwrap().verdict, "UNDER_ATTACK");
            assert!(row_bytes(&mut driver) < 4 << 20);
        }
    }
}

#[test]
fn the_agent_that_saw_it_first_outlives_the_removal_of_others() {
    let mut driver = driver(majority::Rules {
        quorum: 3,
        ..majority::Rules::default()
    });
    for agent in 0..40 {
        driver.report(SITE, &report(&format!("a-{agent}"), Clear, T0 - 50_000, 1));
    }
    driver.report(SITE, &report("b", UnderAttack, T0 - 55_000, 1));
    driver.report(SITE, &report("c", UnderAttack, T0, 1));
    driver.advance_to(T0 + 20_000);
    for agent in ["d", "e"] {
        driver.report(SITE, &report(agent, UnderAttack, T0 + 20_000, 1));
    }
    let first = driver
        .state(SITE)
        .unwrap()
        .incident
        .unwrap()
        .first_report
        .unwrap();
    assert_eq!((&*first.agent_id, first.at_ms), ("b", T0 - 55_000));
    assert_eq!(driver.stored(SITE).unwrap().slots.len(), 16 + 4);
}

#[test]
fn no_votes_are_never_a_tie() {
    let mut driver = driver(majority::Rules {
        quorum: 0,
        ..majority::Rules::default()
    });
    driver.report(SITE, &report("a", UnderAttack, T0, 1));
    driver.advance_to(T0 + HOUR_MS);
    let state = driver.state(SITE).unwrap();
    assert_eq!((&*state.verdict, state.incident), ("CLEAR", None));
}

#[test]
fn bans_that_end_hours_apart_end_their_incident() {
    let mut driver = driver(majority::Rules::default());
    for (agent, hours) in [("a", 1), ("b", 4)] {
        let ban = CheckFields::default().valid_until(T0 + hours * HOUR_MS);
        driver.report_check(SITE, &report(agent, UnderAttack, T0, 1), &ban);
    }
    driver.advance_to(T0 + 5 * HOUR_MS);
    assert_eq!(driver.state(SITE).unwrap().incident, None);
    let last = driver.transitions().pop().unwrap().1.unwrap();
    assert_eq!(last.incident.unwrap().ended_ms, Some(T0 + 4 * HOUR_MS));
}

#[test]
fn an_object_is_forgotten_only_after_it_was_idle() {
    type Prepare = fn(&mut TestDriver<Sites>);
    fn attack(driver: &mut TestDriver<Sites>, check: &CheckFields) {
        for agent in ["a", "b"] {
            driver.report_check(SITE, &report(agent, UnderAttack, T0, 2), check);
        }
    }
    // What happens after a first report, and how long the object is in use then.
    let cases: [(Prepare, Option<i64>); 6] = [
        (|_| {}, Some(FRESHNESS_MS)),
        (
            |driver| driver.set_state(&SetState::new(SITE, "CLEAR", T0)),
            None,
        ),
        (
            |driver| driver.set_silence(&SetSilence::new(SITE, T0 + 5 * HOUR_MS, T0)),
            Some(5 * HOUR_MS),
        ),
        // The agents fall silent, so the incident stays open.
        (|driver| attack(driver, &CheckFields::default()), None),
        (
            |driver| {
                attack(
                    driver,
                    &CheckFields::default().valid_until(T0 + 4 * HOUR_MS),
                );
            },
            Some(4 * HOUR_MS + FRESHNESS_MS),
        ),
        (
            |driver| {
                driver.advance_to(T0 + HOUR_MS);
                driver.report(SITE, &report("b", Clear, T0 + HOUR_MS, 1));
            },
            Some(HOUR_MS + FRESHNESS_MS),
        ),
    ];
    for (number, (prepare, in_use_ms)) in cases.into_iter().enumerate() {
        let mut driver = driver(majority::Rules::default());
        driver.restart_with_forget_after(HOUR_MS);
        driver.report(SITE, &report("a", Clear, T0, 1));
        prepare(&mut driver);
        driver.advance_to(T0 + in_use_ms.unwrap_or(1_000 * HOUR_MS) + HOUR_MS - 1);
        assert!(driver.state(SITE).is_some(), "case {number}");
        driver.crash();
        driver.advance_to(driver.now_ms() + 1);
        let is_deleted = driver.transitions().pop().unwrap().1.is_none();
        assert_eq!(is_deleted, in_use_ms.is_some(), "case {number}");
        assert_eq!(driver.stored(SITE).is_none(), is_deleted, "case {number}");
        driver.assert_derived();
    }
}

#[test]
fn objects_that_became_idle_under_other_settings_are_forgotten_too() {
    const OBJECTS: usize = 1_200;
    for before_ms in [None, Some(1_000 * HOUR_MS)] {
        let mut driver = driver(majority::Rules::default());
        if let Some(before_ms) = before_ms {
            driver.restart_with_forget_after(before_ms);
        }
        for number in 0..OBJECTS {
            let object_id = format!("pr-{number}.example.com");
            driver.report(
                &object_id.clone(),
                &SiteAttackReport {
                    object_id,
                    ..report("a", Clear, T0, 1)
                },
            );
        }
        driver.advance_to(T0 + 10 * HOUR_MS);
        driver.report(SITE, &report("a", Clear, T0 + 10 * HOUR_MS, 1));
        driver.advance_to(T0 + 11 * HOUR_MS);
        let deletions = |driver: &mut TestDriver<Sites>| {
            driver
                .transitions()
                .iter()
                .filter(|(_, state)| state.is_none())
                .count()
        };
        driver.commit();
        driver.crash();
        driver.advance_to(T0 + 11 * HOUR_MS);
        assert_eq!(deletions(&mut driver), 0, "a restart alone deletes nothing");
        driver.restart_with_forget_after(2 * HOUR_MS);
        assert_eq!(deletions(&mut driver), OBJECTS);
        driver.advance_to(T0 + 12 * HOUR_MS + FRESHNESS_MS);
        assert_eq!(deletions(&mut driver), 1);
        driver.assert_derived();
    }
}
