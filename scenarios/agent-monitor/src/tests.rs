use engine::{
    schema::{SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackVerdict},
    testing::ProcessorDriver,
};

use super::*;

const T0: i64 = 1_700_000_000_000;
const SILENT_AFTER_MS: i64 = 60_000;

fn driver() -> ProcessorDriver<AgentMonitor> {
    let silent_after = Duration::from_secs(60);
    ProcessorDriver::of_service(Settings { silent_after }, T0)
}

/// A report about a site.
fn report(driver: &mut ProcessorDriver<AgentMonitor>, site: &str, agent_id: &str) {
    let report = SiteAttackReport {
        object_id: site.into(),
        agent_id: agent_id.into(),
        verdict: SiteAttackVerdict::Clear,
        observed_at_ms: driver.now_ms(),
        sequence: 1,
        attack_kind: None,
        requests_per_second: None,
        detail: None,
    };
    driver.record(site, SITE_ATTACK_REPORT, &report);
}

#[test]
fn an_alarm_begins_after_the_silence_and_ends_with_the_next_report() {
    let mut driver = driver();
    report(&mut driver, "shop.example.com", "waf-1");
    driver.advance_to(T0 + 10_000);
    report(&mut driver, "news.example.com", "waf-1");
    driver.advance_to(T0 + 10_000 + SILENT_AFTER_MS - 1);
    assert!(driver.outputs::<Agent>().is_empty());
    driver.crash();
    driver.advance_to(T0 + 10_000 + SILENT_AFTER_MS);
    let agent = driver.value("waf-1").unwrap();
    assert!(agent.is_silent && agent.last_seen_ms == T0 + 10_000);
    let alarm = ("waf-1".to_owned(), Some(agent));
    assert_eq!(driver.outputs::<Agent>(), [alarm]);
    driver.assert_derived();

    driver.advance_to(T0 + 200_000);
    assert!(driver.outputs::<Agent>().is_empty());
    report(&mut driver, "shop.example.com", "waf-1");
    assert_eq!(driver.outputs::<Agent>(), [("waf-1".to_owned(), None)]);
    assert!(!driver.value("waf-1").unwrap().is_silent);
    driver.assert_derived();
}

#[test]
fn the_rate_is_that_of_the_last_minutes() {
    let mut driver = driver();
    for (pause_ms, expected) in [(5_000, 12.0), (20_000, 3.0)] {
        for _ in 0..100 {
            driver.advance_to(driver.now_ms() + pause_ms);
            report(&mut driver, "shop.example.com", "waf-1");
        }
        let rate = driver.value("waf-1").unwrap().reports_per_minute;
        assert!((rate - expected).abs() < 1.0, "{rate}, not {expected}");
    }
}

#[test]
fn records_without_a_valid_agent_become_dead_letters() {
    #[derive(Serialize)]
    #[serde(crate = "engine::serde")]
    struct Other {
        name: &'static str,
    }
    let mut driver = driver();
    let schema =
        r#"{"type": "record", "name": "Other", "fields": [{"name": "name", "type": "string"}]}"#;
    driver.record("waf-1", schema, &Other { name: "waf-1" });
    report(&mut driver, "shop.example.com", "");
    let letters = driver.dead_letters();
    let reasons = letters.iter().map(|letter| letter.reason.as_str());
    let expected = ["unresolvable", "invalid-object-id"];
    assert_eq!(reasons.collect::<Vec<_>>(), expected);
}

#[test]
fn an_outage_of_kafka_is_not_the_absence_of_an_agent() {
    let (mut driver, back_ms) = (driver(), T0 + 300_000);
    report(&mut driver, "shop.example.com", "waf-1");
    driver.outage_until(back_ms);
    driver.advance_to(back_ms + SILENT_AFTER_MS - 1);
    assert!(driver.outputs::<Agent>().is_empty());
    driver.advance_to(back_ms + SILENT_AFTER_MS);
    assert_eq!(driver.outputs::<Agent>().len(), 1);
}

#[test]
fn a_due_timer_fires_before_the_next_record_of_a_backlog() {
    let mut driver = driver();
    report(&mut driver, "shop.example.com", "waf-1");
    driver.hold_timers(true);
    driver.advance_to(T0 + 2 * SILENT_AFTER_MS);
    report(&mut driver, "shop.example.com", "waf-1");
    let alarms = driver
        .outputs::<Agent>()
        .into_iter()
        .map(|(_, alarm)| alarm.is_some());
    assert_eq!(Vec::from_iter(alarms), [true, false]);
}
