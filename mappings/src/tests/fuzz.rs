//! Fuzz tests: any body and any damaged mapping give reports or errors, without a panic.

use std::sync::LazyLock;

use common::schema::{SITE_ATTACK_REPORT, SiteAttackVerdict};
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
};
use serde_json::json;

use super::*;

static MAPPINGS: LazyLock<Hooks> = LazyLock::new(|| {
    Hooks::read::<SiteAttackVerdict>(&[], SITE_ATTACK_REPORT)
        .unwrap()
        .with_sites(&["*".into()])
        .unwrap()
});

/// A body with the fields that the shipped mappings look at.
fn body() -> Value {
    let mut item = json!({
        "status": "firing", "labels": {"agent": "a", "alertname": "Failed", "instance": "shop"},
        "annotations": {"summary": "down", "requests_per_second": "5"},
        "startsAt": "2026-01-31T11:50:00Z", "endsAt": "2026-01-31T12:04:00Z",
        "heartbeat": {"status": 0, "important": true, "time": "2026-01-31 11:59:58.000", "msg": "timeout"},
        "monitor": {"id": 4, "type": "port", "hostname": "db", "port": 5432},
        "machine_id": "m", "scenario": "scan", "source": {"value": "192.0.2.1"}, "decisions": [{"duration": "4h"}],
        "transaction": {
            "client_ip": "192.0.2.1", "unique_id": "shop 1769860799", "request": {"uri": "/", "headers": {"Host": "shop"}},
            "is_interrupted": true, "messages": [{"details": {"ruleId": "1"}}],
        },
        "Action": "block", "Datetime": 1_769_860_799, "ClientIP": "192.0.2.1", "ClientRequestHost": "shop", "ClientRequestPath": "/",
        "SecurityActions": ["log"], "SecuritySources": ["waf"], "action": "ALLOW", "timestamp": 1_769_860_799,
        "httpRequest": {"clientIp": "10.0.0.1", "host": "shop", "headers": [{"name": "X-Forwarded-For", "value": "192.0.2.1"}]},
        "ruleGroupList": [{"excludedRules": [{"ruleId": "SQL"}]}], "records": [{"data": "e30="}],
        "message": "shop 192.0.2.1 - - [31/Jan/2026:11:59:59 +0000] \"GET / HTTP/1.1\" 403 0",
    });
    item["alerts"] = json!([item]);
    item["truncatedAlerts"] = json!(0);
    item
}

/// The JSON pointer of `value`, which is at `path`, and those of all values in it.
pub(super) fn pointers(path: String, value: &Value) -> Vec<String> {
    let fields = value.as_object().into_iter().flatten();
    let fields = fields.map(|(name, value)| (name.clone(), value));
    let items = value.as_array().into_iter().flatten().enumerate();
    let inner = fields.chain(items.map(|(index, value)| (index.to_string(), value)));
    let inner = inner.flat_map(|(name, value)| pointers(format!("{path}/{name}"), value));
    inner.chain([path.clone()]).collect()
}

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        select(vec![
            json!(null),
            json!(true),
            json!({}),
            json!(i64::MIN),
            json!(i64::MAX),
            json!(u64::MAX)
        ]),
        select(
            &[
                "0001-01-01T00:00:00Z",
                "9999-12-30T00:00:00Z",
                "9999999999999h",
                "-4h",
                "https://a:b@"
            ][..]
        )
        .prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        (any::<i64>(), 0..64_u32).prop_map(|(number, shift)| Value::from(number >> shift)),
        (vec(any::<char>(), 0..8), select(&[1, 400][..]))
            .prop_map(|(text, times)| String::from_iter(text).repeat(times).into()),
    ];
    leaf.prop_recursive(1, 3, 3, |inner| vec(inner, 0..3).prop_map(Value::from))
}

fn apply(mapping: &Mapping, body: &Value) {
    let request = HookRequest {
        given: &serde_json::from_value(json!({"requests": 1})).unwrap(),
        login: Some(&login::Login {
            name: "agent".to_owned(),
            agents: vec!["a*".to_owned()],
        }),
        scenario: "site-attack",
        arrived_ms: 1_769_860_800_000,
        timing: EventTiming::Live,
    };
    drop(MAPPINGS.reports(
        mapping,
        HookBody::Text(&body.to_string()),
        &request,
        &mut drop,
    ));
}

proptest! {
    #[test]
    fn bodies(edits in vec((select(pointers(String::new(), &body())), values()), 1..4)) {
        let mut body = body();
        for (pointer, value) in edits {
            if let Some(place) = body.pointer_mut(&pointer) {
                *place = value;
            }
        }
        MAPPINGS.mappings.all().for_each(|mapping| apply(mapping, &body));
    }

    #[test]
    fn files((_, text) in select(SHIPPED), edits in vec((any::<Index>(), 0..3_usize, vec(0..128_u8, 0..3)), 1..3)) {
        let mut bytes = text.as_bytes().to_vec();
        for (at, removed, added) in edits {
            let at = at.index(bytes.len() + 1);
            bytes.splice(at..(at + removed).min(bytes.len()), added);
        }
        if let Ok(mapping) = MAPPINGS.parse(&String::from_utf8_lossy(&bytes)) {
            apply(&mapping, &body());
        }
    }
}
