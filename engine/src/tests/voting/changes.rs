//! Mutes and silences that come faster than the sweep.

use super::{
    mutes::{mute, unmute},
    silences::silence,
    *,
};

const OTHER: &str = "other.example.org";

/// The site is clear by two votes, and no sweep runs.
fn without_sweep() -> TestDriver<Sites> {
    let mut driver = driver(majority::Rules::default());
    for agent in ["a", "b"] {
        driver.report(SITE, &report(agent, Clear, T0, 1));
    }
    driver.transitions();
    driver.hold_timers(true);
    driver
}

/// Each transition as its time from [`T0`], its verdict, and whether it is silenced.
fn published(driver: &mut TestDriver<Sites>, site: &str) -> Vec<String> {
    let states = driver
        .transitions()
        .into_iter()
        .filter_map(|(id, state)| state.filter(|_| id == site));
    states
        .map(|one| {
            format!(
                "{} {}{}",
                one.since_ms - T0,
                one.verdict,
                one.silence.map_or("", |_| " silenced")
            )
        })
        .collect()
}

#[test]
fn no_report_waits_and_an_object_takes_each_change_once_and_in_order() {
    for is_touched in [false, true] {
        let mut driver = without_sweep();
        let before = driver.stored(SITE);
        driver.advance_to(T0 + 10);
        driver.command(&silence("short", SITE, T0, T0 + 30));
        driver.advance_to(T0 + 20);
        driver.command(&mute("a", None, T0));
        driver.advance_to(T0 + 40);
        driver.command(&unmute("a", T0));
        for agent in ["a", "b"] {
            driver.report(
                OTHER,
                &SiteAttackReport {
                    object_id: OTHER.into(),
                    ..report(agent, UnderAttack, T0, 1)
                },
            );
        }
        assert_eq!(
            published(&mut driver, OTHER).last().unwrap(),
            "40 UNDER_ATTACK"
        );
        assert_eq!(driver.stored(SITE), before);
        if is_touched {
            driver.report(SITE, &report("a", Clear, T0 + 40, 2));
        }
        driver.commit();
        driver.crash();
        driver.hold_timers(false);
        let mut expected = vec![
            "10 CLEAR silenced",
            "20 UNDETERMINED silenced",
            "30 UNDETERMINED",
        ];
        expected.extend(is_touched.then_some("40 CLEAR"));
        assert_eq!(published(&mut driver, SITE), expected);
        driver.assert_derived();
    }
}

#[test]
fn a_command_waits_if_the_queue_is_full() {
    for (pattern_bytes, queued) in [(1, 200), (30_000, 19)] {
        let mut driver = without_sweep();
        let mut first = silence("a", SITE, T0, T0 + 30);
        first
            .objects
            .extend(vec!["x".repeat(200); pattern_bytes / 200]);
        driver.command(&first);
        for _ in 1..queued {
            driver.command(&mute("unknown", None, T0));
        }
        assert!(driver.transitions().is_empty(), "{queued}");
        driver.command(&unmute("unknown", T0));
        assert_eq!(
            published(&mut driver, SITE),
            ["0 CLEAR silenced"],
            "{queued}"
        );
    }
}
