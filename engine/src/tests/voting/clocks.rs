//! Tests that a clock that is ahead costs no alarm.

use common::schema::CheckFields;

use super::*;

const AHEAD: i64 = T0 + 1_800_000;

#[test]
fn a_vote_from_the_future_outdates_no_report() {
    for check_id in [None, Some("http")] {
        let (mut driver, mut check) = (driver(majority::Rules::default()), CheckFields::default());
        check.check_id = check_id.map(str::to_owned);
        for (now_ms, verdict) in [(AHEAD, Clear), (T0, UnderAttack)] {
            driver.advance_to(now_ms);
            for agent in ["a", "b"] {
                driver.report_check(SITE, &report(agent, verdict, now_ms, 1), &check);
            }
        }
        driver.report_check(SITE, &report("a", Clear, T0 - 1, 1), &check);
        assert_eq!(
            driver.state(SITE).unwrap().verdict,
            "UNDER_ATTACK",
            "{check_id:?}"
        );
        driver.advance_to(T0 + FRESHNESS_MS);
        assert_eq!(driver.state(SITE).unwrap().verdict, UNDETERMINED);
    }
}

/// The agent's clock is 15 s or an hour fast, and is set right in between. Its reports arrive in pairs within one ms.
#[test]
fn each_report_from_a_fast_clock_counts_from_its_arrival_and_replaces_the_one_before() {
    for check_id in [None, Some("http")] {
        let rules = majority::Rules {
            quorum: 1,
            ..majority::Rules::default()
        };
        let mut driver = driver(rules);
        let mut check = CheckFields::default();
        check.check_id = check_id.map(str::to_owned);
        // A delay can bring a report within the skew that is allowed.
        for (round, ahead_ms) in (0..).zip([15_000, 15_000, 9_000, 15_000, 3_600_000, 0]) {
            let now_ms = T0 + round * 5_000;
            driver.advance_to(now_ms);
            for (later_ms, verdict) in [(0, Clear), (1, UnderAttack)] {
                driver.report_check(
                    SITE,
                    &report("a", verdict, now_ms + ahead_ms + later_ms, 0),
                    &check,
                );
                assert_eq!(
                    driver.state(SITE).unwrap().verdict,
                    verdict.name(),
                    "{check_id:?} {round}"
                );
            }
        }
        driver.report_check(SITE, &report("a", Clear, AHEAD, 0), &check);
        driver.advance_to(driver.now_ms() + FRESHNESS_MS + 2);
        assert_eq!(driver.state(SITE).unwrap().verdict, UNDETERMINED);
        assert_eq!(driver.dead_letters(), []);
    }
}

#[test]
fn the_end_of_an_alert_moves_with_its_time() {
    let mut driver = driver(majority::Rules::default());
    let check = CheckFields::named("http").valid_until(AHEAD + 240_000);
    driver.report_check(SITE, &report("a", UnderAttack, AHEAD, 1), &check);
    for (after_ms, votes) in [(239_999, 1), (240_000, 0)] {
        driver.advance_to(T0 + after_ms);
        assert_eq!(driver.state(SITE).unwrap().votes.len(), votes);
    }
}
