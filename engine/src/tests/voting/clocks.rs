//! Tests that a clock of the service that was ahead costs no alarm.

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

#[test]
fn a_report_that_the_api_has_dated_too_late_counts_from_its_arrival() {
    let mut driver = driver(majority::Rules::default());
    driver.report(
        SITE,
        &report("by-api", UnderAttack, AHEAD, AHEAD * 1_000 + 7),
    );
    driver.report(SITE, &report("by-itself", UnderAttack, AHEAD, 1));
    let votes = driver.state(SITE).unwrap().votes;
    assert_eq!(
        Vec::from_iter(
            votes
                .iter()
                .map(|vote| (&*vote.agent_id, vote.observed_at_ms))
        ),
        [("by-api", T0)]
    );
    assert_eq!(driver.dead_letters().len(), 1);
}
