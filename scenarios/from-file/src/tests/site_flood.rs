//! The rule file site-flood, which adds up the rates of its agents.

use engine::{
    scenario::Scenario as _,
    schema::{ObjectState, Phase},
    testing::{TestDriver, twin::Twins},
};
use serde_json::json;

use crate::{File, FromFile};

const SITE: &str = "shop.example.com";

fn driver() -> TestDriver<FromFile> {
    let file = File::parse(include_str!("../../site-flood.toml")).unwrap();
    TestDriver::new(FromFile::new(file.into()), 1_700_000_000_000)
}

/// Three edges report these rates, 2 s after their last reports.
fn report(driver: &mut TestDriver<FromFile>, rates: [f64; 3]) -> ObjectState {
    driver.advance_to(driver.now_ms() + 2_000);
    for (agent, rate) in ["a", "b", "c"].into_iter().zip(rates) {
        let report = json!({"object_id": SITE, "agent_id": agent, "requests_per_second": rate, "observed_at_ms": driver.now_ms()});
        driver.report(SITE, &serde_json::from_value(report).unwrap());
    }
    driver.state(SITE).unwrap()
}

#[test]
fn the_sum_decides_and_is_the_peak_of_the_incident() {
    let mut driver = driver();
    assert_eq!(report(&mut driver, [1e6, 100.0, 100.0]).verdict, "CLEAR");
    let state = report(&mut driver, [300.0, 300.0, 400.0]);
    assert_eq!(
        (&*state.verdict, state.evidence.unwrap().peak_rate),
        ("UNDER_ATTACK", Some(1_000))
    );
    assert_eq!(state.incident.unwrap().agents, ["a", "b", "c"]);
    report(&mut driver, [1e6, 400.0, 400.0]);
    assert_eq!(
        report(&mut driver, [300.0, 300.0, 200.0]).verdict,
        "UNDER_ATTACK"
    );
    let incident = report(&mut driver, [300.0, 300.0, 190.0]).incident.unwrap();
    assert_eq!(
        (incident.phase, incident.peak.unwrap().rate),
        (Phase::Calm, Some(1_000_800))
    );
}

#[test]
fn states_have_the_numbers_as_they_were_sent() {
    let mut driver = driver();
    let said =
        |state: &ObjectState| Vec::from_iter(state.votes.iter().map(|vote| vote.verdict.clone()));
    let state = report(&mut driver, [20_000.0, 20_000.5, 3.0]);
    assert_eq!(said(&state), ["20000", "20000.5", "3"]);
    assert_eq!(state.evidence.unwrap().peak_rate, Some(40_004));
    let published = driver.transitions().pop().unwrap().1.unwrap();
    assert_eq!(said(&published), ["20000", "20000.5"]);
    assert_eq!(
        published.why.unwrap(),
        "sum 1000/s or more, UNDER_ATTACK from 1000"
    );
}

#[test]
fn a_flood_whose_edges_fall_silent_stays_open() {
    let mut driver = driver();
    report(&mut driver, [400.0; 3]);
    driver.advance_to(driver.now_ms() + 3_600_000);
    assert_eq!(
        driver.state(SITE).unwrap().incident.unwrap().phase,
        Phase::AgentsSilent
    );
}

#[test]
fn twins_agree() {
    let scenario = FromFile::new(
        File::parse(include_str!("../../site-flood.toml"))
            .unwrap()
            .into(),
    );
    let twins = Twins::new(
        scenario,
        ["a.example", "b.example", "c.example"],
        |random, seen| {
            let report = serde_json::json!({
                "object_id": seen.object_id, "agent_id": seen.agent_id, "observed_at_ms": seen.at_ms,
                "requests_per_second": random.below(300) + 280 * u64::from(seen.is_trouble),
            });
            serde_json::from_value(report).unwrap()
        },
    );
    twins.assert_equal();
}
