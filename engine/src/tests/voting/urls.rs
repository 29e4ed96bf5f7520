//! The query of a URL is neither a part of a key, nor of anything that is published.

use common::schema::{DeleteObject, IfVersion, urls::without_secrets};
use streams::{
    store::{OBJECT, row_key},
    task::processor::Value as _,
};

use super::*;

const URL: &str = "shop.example/up?key=k7";

fn vote(driver: &mut TestDriver<Sites>, url: &str, agent: &str) {
    let report = SiteAttackReport {
        object_id: url.into(),
        attack_kind: Some(format!("Get \"{url}\": timeout")),
        ..report(agent, UnderAttack, driver.now_ms(), 1)
    };
    driver.report(url, &report);
}

fn published_ids(driver: &mut TestDriver<Sites>) -> Vec<String> {
    let mut ids = Vec::from_iter(driver.transitions().into_iter().map(|(id, _)| id));
    ids.dedup();
    ids
}

/// A driver with one object that is stored under [`URL`], as release 0.9 stored it.
fn upgraded() -> TestDriver<Sites> {
    let mut writer = driver(majority::Rules::default());
    vote(&mut writer, URL, "a");
    let mut row = Vec::new();
    writer
        .value(&without_secrets(URL))
        .unwrap()
        .encode(&mut row);
    let mut driver = driver(majority::Rules::default());
    driver.restore(&[(row_key(OBJECT, URL.as_bytes()), row)].into());
    driver
}

#[test]
fn two_queries_are_two_objects_and_neither_is_published() {
    let mut driver = driver(majority::Rules::default());
    let other = "shop.example/up?key=k8";
    for (url, agent) in [(URL, "a"), ("Shop.Example/up?key=k7", "b"), (other, "a")] {
        vote(&mut driver, url, agent);
    }
    let published = format!("{:?}", (driver.transitions(), driver.incident_events()));
    assert!(
        published.contains("timeout") && !published.contains("key="),
        "{published}"
    );
    assert_eq!(driver.state(URL).unwrap().verdict, "UNDER_ATTACK");
    assert_eq!(driver.state(other).unwrap().votes.len(), 1);
    assert!(driver.dead_letters().is_empty());
}

#[test]
fn the_secrets_in_an_error_text_are_not_published() {
    let mut driver = driver(majority::Rules::default());
    for agent in ["a", "b"] {
        let report = SiteAttackReport {
            attack_kind: Some("no answer at /up?key=secret from http://ann:secret@shop".into()),
            ..report(agent, UnderAttack, driver.now_ms(), 1)
        };
        driver.report(&report.object_id, &report);
    }
    let published = format!("{:?}", (driver.transitions(), driver.incident_events()));
    assert!(
        published.contains("from http://shop") && !published.contains("secret"),
        "{published}"
    );
}

#[test]
fn new_reports_pass_a_stored_url_with_a_query() {
    let mut driver = upgraded();
    vote(&mut driver, URL, "b");
    assert_eq!(published_ids(&mut driver), [without_secrets(URL)]);
    assert_eq!(driver.stored(URL).unwrap().slots.len(), 1);
}

#[test]
fn only_a_deletion_without_a_version_follows_a_url_to_its_new_id() {
    let mut driver = upgraded();
    vote(&mut driver, URL, "b");
    let deletion = IfVersion {
        command: DeleteObject {
            object_id: URL.into(),
            operator: None,
            issued_at_ms: T0,
        },
        if_version: Some(1),
    };
    driver.command(&deletion);
    driver.command(&deletion);
    let left = driver.state(URL).unwrap();
    assert_eq!(
        (&*left.object_id, left.version),
        (&*without_secrets(URL), 1)
    );
    driver.delete(URL);
    assert_eq!(driver.state(URL), None);
}
