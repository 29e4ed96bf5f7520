//! Continues a held alarm and a released one. Three sensors have reported them through source topics.

use engine::{scenario::Scenario as _, schema::SetState, testing::TestDriver};
use from_file::{File, FromFile};
use serde_json::json;

use crate::{Release, assert_contains, objects::wait, schemas, to_json};

const RELEASE: Release = Release(10);

fn restore() -> TestDriver<FromFile> {
    let rules = File::parse(&RELEASE.text("hosts.toml")).unwrap();
    let stopped_ms = RELEASE.json("hosts.json")["stopped_ms"].as_i64().unwrap();
    let mut driver = TestDriver::new(FromFile::new(rules.into()), stopped_ms);
    for (id, schema) in schemas() {
        driver.register(id, &schema.to_string());
    }
    driver.restore(&RELEASE.rows("hosts-changelog.txt"));
    driver
}

#[test]
fn each_host_has_the_state_that_its_release_showed() {
    let mut driver = restore();
    for shown in RELEASE.json("hosts.json")["states"].as_array().unwrap() {
        let host = shown["object_id"].as_str().unwrap();
        let (then, now) = (
            "2 votes for COMPROMISED, 2 needed",
            "findings of 2 sensors, COMPROMISED from 2",
        );
        let shown = serde_json::from_str(&shown.to_string().replace(then, now)).unwrap();
        assert_contains(&to_json(driver.state(host)), &shown, host);
    }
    wait(&mut driver, 1);
    assert_eq!(driver.transitions(), []);
}

#[test]
fn a_held_alarm_outlasts_its_votes_until_it_is_released() {
    let mut driver = restore();
    wait(&mut driver, 120);
    let held = json!({"verdict": "COMPROMISED", "votes": [], "fields": {"team": "shop"}});
    assert_contains(&to_json(driver.state("web-1")), &held, "web-1");

    driver.set_state(&SetState {
        ends_with_incident: true,
        ..SetState::new("web-1", "CLEAN", driver.now_ms())
    });
    let released = json!({"verdict": "CLEAN", "override": null, "incident": null});
    assert_contains(&to_json(driver.state("web-1")), &released, "web-1");
}

#[test]
fn only_findings_from_after_a_release_count() {
    let mut driver = restore();
    let now_ms = driver.now_ms();
    for (at_ms, verdict) in [(now_ms - 60_000, "CLEAN"), (now_ms, "COMPROMISED")] {
        for agent in ["a", "b"] {
            let finding = json!({"object_id": "db-1", "agent_id": agent, "verdict": "COMPROMISED", "observed_at_ms": at_ms});
            driver.report("db-1", &serde_json::from_value(finding).unwrap());
        }
        assert_eq!(driver.state("db-1").unwrap().verdict, verdict);
    }
}
