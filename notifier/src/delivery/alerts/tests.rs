use expect_test::expect_file;

use super::*;
use crate::delivery::mail::tests::{config, storm};

fn body(is_hook: bool, notice: &Notice) -> Value {
    let url = "http://example.com".parse().unwrap();
    let to = if is_hook {
        HttpEndpoint::Webhook(url)
    } else {
        HttpEndpoint::Alertmanager(url)
    };
    encode(&config(), &to, notice)
}

fn alert(verdict: &str, severity: &str) -> Option<AlertIdentity> {
    Some(AlertIdentity {
        since_ms: None,
        verdict: verdict.to_owned(),
        labels: [("severity".to_owned(), severity.to_owned())].into(),
    })
}

/// Alertmanager 0.25 has computed this fingerprint.
#[test]
fn a_fingerprint_is_the_one_of_alertmanager() {
    let labels = [
        ("alertname", "site-attack"),
        ("application", "site-attack"),
        ("object", "shop.example.com"),
    ];
    let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(fingerprint(&labels.into()), "db4bc4c0476fd4d0");
}

#[test]
fn a_webhook_is_told_the_end_only_when_all_incidents_are_over() {
    let mut notice = storm();
    notice.items.retain(|item| item.level() == Level::Normal);
    notice.covers.retain(|cover| !cover.is_open);
    for (others_open, expected) in [(2, "firing"), (0, "resolved")] {
        notice.others_open = others_open;
        assert_eq!(body(true, &notice)["status"], expected);
    }
}

#[test]
fn a_warning_ends_when_a_critical_alert_replaces_it() {
    let mut notice = storm();
    notice.receiver = Some("sms".to_owned());
    notice.items[0].alert = alert("HIGH", "critical");
    notice.items[0].replaced = alert("ELEVATED", "warning");
    let body = body(true, &notice);
    assert_eq!(body["receiver"], "sms");
    for (at, status, severity) in [(0, "resolved", "warning"), (1, "firing", "critical")] {
        assert_eq!(body["alerts"][at]["status"], status);
        assert_eq!(body["alerts"][at]["labels"]["severity"], severity);
    }
}

#[test]
fn alerts_are_as_checked_in() {
    let mut notice = storm();
    for item in &mut notice.items {
        item.alert = alert("UNDER_ATTACK", "critical");
    }
    for (is_hook, name) in [(true, "webhook"), (false, "alertmanager")] {
        let text = format!("{:#}\n", body(is_hook, &notice));
        expect_file![format!("../../../golden/{name}.json")].assert_eq(&text);
    }
}

#[test]
fn an_alert_about_an_agent_has_no_votes() {
    use crate::delivery::mail::tests::{agent_notice, config};
    let item = agent_notice(Vec::new()).items.remove(0);
    let (alert, _) = describe(&config(), &item, AlertIdentity::of("AGENT_SILENT"), None);
    // The mappings of the state service recognise our alerts by `application`, `object` and `verdict`.
    let labels = json!({
        "alertname": "expected-agent", "application": "site-attack", "agent": "edge-2", "object": "expected-agent:edge-2",
    });
    assert_eq!(alert["labels"], labels);
    let said = &alert["annotations"];
    assert_eq!(said["verdict"], "AGENT_SILENT");
    assert_eq!(said["summary"], "agent edge-2 is silent");
    assert!(said["description"].to_string().contains("more than 5 min"));
    assert!(said["agents"].is_null());
    assert_eq!(alert["generatorURL"], "https://states.example.com/#/agents");
}

#[test]
fn a_test_does_not_resolve_the_group_of_the_incidents() {
    use crate::routing::routes::Routes;
    let hook = HttpEndpoint::Webhook("https://a.example".parse().unwrap());
    let test = encode(&config(), &hook, &Notice::test("", &Routes::default(), 0));
    assert_eq!(test["status"], "resolved");
    assert_ne!(
        test["groupKey"],
        encode(&config(), &hook, &storm())["groupKey"]
    );
}
