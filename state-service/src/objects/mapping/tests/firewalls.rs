//! The shipped mappings for the logs of firewalls. The lines have the fields that the makers' sources and manuals give them.

use super::*;

fn ours() -> Mappings {
    site_down().with_sites(&["*.example.com".into()]).unwrap()
}

/// What becomes of each line, and the warnings.
fn read(all: &Mappings, tool: &str, query: &Value, body: &str) -> Vec<String> {
    let request = HookRequest {
        given: &serde_json::from_value(with(json!({"agent": "edge"}), query)).unwrap(),
        login: None,
        scenario: "site-down",
        arrived_ms: NOW_MS + 1_000,
        timing: EventTiming::Live,
    };
    let mut found = Vec::new();
    let mapped = all.votes(all.get(tool).unwrap(), body, &request, &mut |vote| {
        found.push(match vote {
            Ok(vote) => {
                let (site, age) = (vote.object().to_owned(), NOW_MS - vote.observed_ms);
                let event = vote.event.unwrap().details;
                format!(
                    "{site} {age} {} {} {}",
                    event.key.unwrap(),
                    event.path.unwrap(),
                    event.rule.unwrap_or_default()
                )
            }
            Err(why) => format!("{why:?}"),
        });
    });
    found.extend(
        mapped
            .warnings
            .iter()
            .map(|(_, warning)| warning.to_string()),
    );
    found
}

/// Each case has changes to `line`. It expects the rule of an attack after `=`, or else a part of the result.
fn check(tool: &str, line: &Value, cases: &[(Value, &str)]) {
    let all = ours();
    for (changes, expected) in cases {
        let line = with(line.clone(), changes);
        for body in [
            json!({"message": line.to_string(), "log": {}}),
            json!({"log": line}),
            line,
        ] {
            let found = read(&all, tool, &json!({}), &body.to_string()).join("\n");
            match expected.strip_prefix('=') {
                Some(rule) => assert_eq!(
                    found,
                    format!("shop.example.com 0 192.0.2.7 /find {rule}"),
                    "{changes}"
                ),
                None => assert!(found.contains(expected), "{changes}: {found}"),
            }
        }
    }
    if tool != "modsecurity" {
        let found = read(&all, "modsecurity", &json!({}), &line.to_string()).concat();
        assert!(
            found.contains(&format!("needs the mapping {tool}")),
            "{found}"
        );
    }
}

fn message(id: &str, severity: &str) -> Value {
    json!({"message": "SQL", "details": {"ruleId": id, "severity": severity}})
}

fn modsecurity_line() -> Value {
    json!({"transaction": {
        "client_ip": "192.0.2.7", "time_stamp": "Sat Jan 31 13:00:00 2026", "unique_id": "176986080042.123456",
        "request": {"method": "GET", "uri": "/find?token=secret", "headers": {"HOST": "Shop.Example.com.:8443"}},
        "response": {"http_code": 403}, "producer": {"secrules_engine": "Enabled"},
        "messages": [message("920350", "4"), message("942100", "2"), message("949110", "0")],
    }})
}

#[test]
fn modsecurity() {
    #[rustfmt::skip]
    let cases = [
        (json!({}), "=942100 SQL"),
        (json!({"request": {"uri": "http://ann:secret@shop.example.com/find;jsessionid=1"}}), "=942100 SQL"),
        (json!({"unique_id": "shop.example.com 1769860800.000 cfbe", "request": {"headers": null}}), "=942100 SQL"),
        (json!({"unique_id": "1769860000cfbe", "time_stamp": "Sat Jan 31 12:00:00 2026"}), "=942100 SQL"),
        (json!({"producer": {"secrules_engine": "DetectionOnly"}, "response": {"http_code": 200}}), "=942100 SQL (not blocked)"),
        (json!({"messages": [message("1001", "0")]}), "=1001 SQL"),
        (json!({"messages": [message("1001", "0")], "is_interrupted": false}), "Harmless"),
        (json!({"messages": [message("1001", "0")], "response": {"http_code": 502}}), "Harmless"),
        (json!({"messages": []}), "Harmless"),
        (json!({"messages": [], "is_interrupted": true}), "="),
        (json!({"messages": [message("920350", "4")]}), "Harmless"),
        (json!({"messages": [message("920170", "2"), message("949110", "2")]}), "Harmless"),
        (json!({"messages": [message("951230", "2"), message("959100", "2")]}), "Harmless"),
        (json!({"unique_id": "_ 1769860800.000 cfbe"}), "OtherSite"),
        (json!({"request": {"headers": {"HOST": "example.net"}}}), "OtherSite"),
        (json!({"request": {"headers": {"HOST": "example.net/.example.com"}}}), "OtherSite"),
        (json!({"request": {"headers": {"HOST": null}}}), "OtherSite"),
        (json!({"request": {"headers": null}}), "names no site"),
        (json!({"messages": null}), "not understood: nothing at /transaction/messages"),
        (json!({"unique_id": "176985720042.123456"}), "arrive 1h late"),
        (json!({"unique_id": "176975720042.123456"}), "TooLate"),
    ];
    check(
        "modsecurity",
        &modsecurity_line(),
        &cases.map(|(changes, expected)| (json!({"transaction": changes}), expected)),
    );
}

const CRITICAL: &str =
    r#"Warning. [id "942100"] [msg "SQL"] [data "[id \"1\"]"] [severity "CRITICAL"]"#;
const THRESHOLD: &str = r#"Operator GE matched 5. [id "949110"]"#;

#[test]
fn modsecurity2() {
    let line = json!({
        "transaction": {"time": "31/Jan/2026:13:00:00.000123 +0100", "remote_address": "192.0.2.7"},
        "request": {"request_line": "GET /find?token=secret HTTP/1.1", "headers": {"Host": "shop.example.com"}},
        "audit_data": {"messages": [CRITICAL, THRESHOLD], "action": {"intercepted": true}, "engine_mode": "ENABLED"},
    });
    #[rustfmt::skip]
    let cases = [
        (json!({}), "=942100 SQL"),
        (json!({"transaction": {"time": "31/Jan/2026:07:00:00 --0500"}}), "=942100 SQL"),
        (json!({"transaction": {"time": "31/Jan/2026:08:30:00 --03-30"}}), "=942100 SQL"),
        (json!({"audit_data": {"action": null}}), "=942100 SQL (not blocked)"),
        (json!({"audit_data": {"messages": [r#"Access denied [id "1001"]"#]}}), "=rule 1001"),
        (json!({"audit_data": {"messages": [r#"Access denied [id "200002"] [severity "CRITICAL"]"#]}}), "Harmless"),
        (json!({"audit_data": {"action": null, "messages": [CRITICAL]}}), "Harmless"),
        (json!({"audit_data": {"action": null, "messages": null}}), "Harmless"),
        (json!({"audit_data": null}), "not understood"),
    ];
    check("modsecurity2", &line, &cases);
}

#[test]
fn coraza() {
    let line = json!({
        "transaction": {
            "unix_timestamp": NOW_MS * 1_000_000, "client_ip": "192.0.2.7", "server_id": "", "is_interrupted": true,
            "request": {"uri": "/find?a", "headers": {"host": ["shop.example.com"]}},
        },
        "messages": [{"error_message": CRITICAL, "data": null}, {"error_message": THRESHOLD, "data": null}],
    });
    #[rustfmt::skip]
    let cases = [
        (json!({}), "=942100 SQL"),
        (json!({"messages": [{"message": "SQL", "data": {"id": 942_100, "severity": 2}}]}), "=942100 SQL"),
        (json!({"transaction": {"is_interrupted": false, "producer": {"rule_engine": "DetectionOnly"}}}), "=942100 SQL (not blocked)"),
        (json!({"messages": null}), "="),
        (json!({"messages": null, "transaction": {"is_interrupted": false}}), "Harmless"),
        (json!({"messages": null, "transaction": {"is_interrupted": null}}), "not understood"),
    ];
    check("coraza", &line, &cases);
}

#[test]
fn aws_waf() {
    let line = json!({
        "timestamp": NOW_MS, "action": "BLOCK", "terminatingRuleId": "own",
        "ruleGroupList": [{"terminatingRule": null, "nonTerminatingMatchingRules": []}],
        "httpRequest": {"clientIp": "192.0.2.7", "uri": "/find", "headers": [{"name": "Host", "value": "shop.example.com"}]},
    });
    let blocks = json!([{"terminatingRule": null}, {"terminatingRule": {"ruleId": "SQL", "action": "BLOCK"}}]);
    let counts = json!([{"nonTerminatingMatchingRules": [{"ruleId": "SQL", "action": "COUNT", "overriddenAction": "BLOCK"}]}]);
    #[rustfmt::skip]
    let cases = [
        (json!({}), "=own"),
        (json!({"ruleGroupList": blocks}), "=SQL"),
        (json!({"action": "ALLOW", "ruleGroupList": blocks}), "=SQL (not blocked)"),
        (json!({"action": "ALLOW", "ruleGroupList": counts}), "=SQL (not blocked)"),
        (json!({"action": "ALLOW"}), "Harmless"),
        (json!({"action": "CHALLENGE"}), "Harmless"),
        (json!({"terminatingRuleId": "Default_Action"}), "Harmless"),
    ];
    check("aws-waf", &line, &cases);
}

#[test]
fn cloudflare() {
    let line = json!({
        "Action": "block", "Datetime": "2026-01-31T12:00:00Z", "ClientIP": "192.0.2.7", "ClientRequestHost": "shop.example.com",
        "ClientRequestPath": "/find", "Description": "SQL", "Source": "firewallManaged",
    });
    #[rustfmt::skip]
    let cases = [
        (json!({}), "=SQL"),
        (json!({"Action": null, "SecurityAction": "connectionClose", "Datetime": null, "EdgeStartTimestamp": NOW_MS * 1_000_000}), "=SQL"),
        (json!({"Action": "log"}), "=SQL (not blocked)"),
        (json!({"Action": "log", "Source": "firewallcustom"}), "Harmless"),
        (json!({"Action": "managedchallenge"}), "Harmless"),
        (json!({"Source": "country"}), "Harmless"),
        (json!({"Action": null, "SecurityAction": ""}), "Harmless"),
        (json!({"Action": null, "content": "tests"}), "Harmless"),
        (json!({"Action": null}), "not understood"),
    ];
    check("cloudflare", &line, &cases);
}

#[test]
fn crowdsec() {
    let meta = |key, value| {
        json!({"events": [{"meta": [
            {"key": key, "value": value}, {"key": "service", "value": "http"}, {"key": "http_path", "value": "/find?a"},
        ]}]})
    };
    let line = json!({"scenario": "probing", "stop_at": "2026-01-31 12:00:00 +0000 UTC", "source": {"value": "192.0.2.7"}});
    let cases = [
        (meta("target_fqdn", "shop.example.com"), "=probing"),
        (meta("target_host", "shop.example.com"), "=probing"),
        (meta("target_fqdn", "203.0.113.80"), "OtherSite"),
        (meta("service", "ssh"), "Harmless"),
        (meta("service", "http"), "names no site"),
    ];
    check("crowdsec-sites", &line, &cases);
    let usual = with(line, &meta("service", "http")).to_string();
    assert_eq!(
        read(
            &ours(),
            "crowdsec-sites",
            &json!({"object": "shop"}),
            &usual
        ),
        ["shop 0 192.0.2.7 /find probing"]
    );
}

#[test]
fn a_set_up_that_can_raise_no_alarm_is_named() {
    let last =
        |all: &Mappings, body: &str| read(all, "modsecurity", &json!({}), body).pop().unwrap();
    let right = modsecurity_line().to_string();
    assert!(last(&site_down(), &right).contains("list your sites in --sites"));
    for (old, new, warning) in [
        ("192.0.2.7", "10.0.0.1", "look like proxies"),
        (".com", ".net", "check --sites"),
    ] {
        let wrong = right.replace(old, new).repeat(50);
        assert!(last(&ours(), &wrong).contains(warning));
        assert!(!last(&ours(), &(right.clone() + &wrong)).contains(warning));
    }
    for mistake in ["a.example b.example", ".example.com", "[a"] {
        assert!(parse_sites(&[mistake.into()]).is_err(), "{mistake}");
    }
}
