//! Tests the evidence in the states of an attack.

use common::schema::Evidence;

use super::*;

fn measured(agent: &str, verdict: SiteAttackVerdict, at_ms: i64, rate: f64) -> SiteAttackReport {
    SiteAttackReport {
        attack_kind: Some(format!("kind-{rate}")),
        requests_per_second: Some(rate),
        ..report(agent, verdict, at_ms, at_ms)
    }
}

fn peak(evidence: Option<&Evidence>) -> Option<i64> {
    let evidence = evidence?;
    let rate = evidence.peak_rate?;
    assert_eq!(evidence.kind, Some(format!("kind-{rate}")));
    Some(rate)
}

/// A report (agent, verdict and rate), the highest rate in the state that it causes (`None` if no state is published),
/// and the highest rate in a query result after the report.
type Case = (
    &'static str,
    SiteAttackVerdict,
    f64,
    Option<Option<i64>>,
    Option<i64>,
);

#[test]
fn the_highest_rate_of_the_attack_is_published() {
    let cases: [Case; 17] = [
        ("a", Clear, 10.0, Some(None), None),
        ("b", Clear, 10.0, Some(None), None),
        ("c", Clear, 10.0, None, None),
        // An agent reports an attack by mistake, and corrects itself. The object must not get evidence from that.
        ("a", UnderAttack, 5_000.0, None, None),
        ("a", Clear, 10.0, None, None),
        ("a", UnderAttack, 700.0, None, None),
        ("d", Clear, 10_000.0, None, None),
        ("b", UnderAttack, 600.0, Some(Some(700)), Some(700)),
        ("c", UnderAttack, 650.0, Some(Some(700)), Some(700)),
        // While the attack lasts, reports raise the peak.
        ("c", UnderAttack, 900.0, None, Some(900)),
        ("c", UnderAttack, 300.0, None, Some(900)),
        ("d", Clear, 20_000.0, None, Some(900)),
        // The state that ends the attack has the peak of the whole attack. Then the object has no evidence any more.
        ("c", Clear, 10.0, Some(Some(900)), Some(900)),
        ("b", Clear, 10.0, Some(Some(900)), None),
        ("c", Clear, 10.0, None, None),
        ("c", UnderAttack, 100.0, Some(Some(700)), Some(700)),
        ("c", Clear, 10.0, Some(Some(700)), None),
    ];
    for crashes in [false, true] {
        let mut driver = driver(majority::Rules::default());
        for (number, (agent, verdict, rate, published, answered)) in (1..).zip(cases) {
            let at_ms = T0 + number;
            driver.advance_to(at_ms);
            driver.report(SITE, &measured(agent, verdict, at_ms, rate));
            let found = driver.transitions().pop();
            let found = found.map(|(_, state)| peak(state.unwrap().evidence.as_ref()));
            assert_eq!(found, published, "report {number}");
            let state = driver.state(SITE).unwrap();
            assert_eq!(peak(state.evidence.as_ref()), answered, "report {number}");
            if crashes {
                driver.crash();
            }
        }
    }
}

#[test]
fn reports_that_do_not_count_are_no_evidence() {
    let mut driver = driver(majority::Rules::default());
    driver.report(SITE, &measured("a", UnderAttack, T0, 10.0));
    driver.report(SITE, &measured("b", UnderAttack, T0, 20.0));
    driver.report(SITE, &measured("c", UnderAttack, T0 - FRESHNESS_MS, 30.0));
    assert_eq!(
        peak(driver.state(SITE).unwrap().evidence.as_ref()),
        Some(20)
    );
    // The votes expire, and the verdict is undetermined. That does not end the attack.
    driver.advance_to(T0 + FRESHNESS_MS);
    let state = driver.state(SITE).unwrap();
    assert_eq!(
        (state.verdict.as_str(), peak(state.evidence.as_ref())),
        (UNDETERMINED, Some(20))
    );
}
