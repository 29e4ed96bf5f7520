//! The shipped mappings for the logs of firewalls. The lines have the fields that the makers' sources and manuals give them.

use super::*;

pub(super) fn ours() -> Hooks {
    site_down().with_sites(&["*.example.com".into()]).unwrap()
}

/// What becomes of each line, and the warnings.
pub(super) fn read(all: &Hooks, tool: &str, query: &Value, body: &str) -> Vec<String> {
    let request = HookRequest {
        given: &serde_json::from_value(with(json!({"agent": "edge"}), query)).unwrap(),
        login: None,
        scenario: "site-down",
        arrived_ms: NOW_MS + 1_000,
        timing: EventTiming::Live,
    };
    let mut found = Vec::new();
    let mapped = all.votes(
        all.get(tool).unwrap(),
        HookBody::Text(body),
        &request,
        &mut |vote| {
            found.push(match vote {
                Ok(vote) => {
                    let (site, age) = (vote.object().to_owned(), NOW_MS - vote.observed_ms);
                    let event = vote.event.unwrap().details;
                    format!(
                        "{site} {age} {} {} {}",
                        event.key.unwrap(),
                        event.path.unwrap_or_default(),
                        event.rule.unwrap_or_default()
                    )
                }
                Err(why) => format!("{why:?}"),
            });
        },
    );
    found.extend(
        mapped
            .warnings
            .iter()
            .map(|(_, warning)| warning.to_string()),
    );
    found
}

/// Each case has changes to `line`. It expects the rule of an attack after `=`, or else a part of the result.
pub(super) fn check(tool: &str, line: &Value, cases: &[(Value, &str)]) {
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

pub(super) fn modsecurity_line() -> Value {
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
        (json!({"messages": []}), "is not understood: status 403, but no rule is logged"),
        (json!({"messages": [{"message": "?"}], "is_interrupted": true}), "Unclear"),
        (json!({"messages": [], "is_interrupted": false}), "Harmless"),
        (json!({"messages": [], "response": {"http_code": 502}}), "Harmless"),
        (json!({"messages": [], "producer": {"secrules_engine": "DetectionOnly"}}), "Harmless"),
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
        (json!({"audit_data": {"messages": ["Access denied"]}}), "Unclear"),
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
        (json!({"messages": [{"message": "SQL"}]}), "Unclear"),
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
    let second = json!([{"nonTerminatingMatchingRules": [{"ruleId": "label", "action": "COUNT"}, counts[0]["nonTerminatingMatchingRules"][0]]}]);
    let excluded =
        json!([{"excludedRules": [{"exclusionType": "EXCLUDED_AS_COUNT", "ruleId": "SQL"}]}]);
    let own_count =
        |details| json!([{"ruleId": "SQL", "action": "COUNT", "ruleMatchDetails": details}]);
    let ddos =
        json!([{"terminatingRule": {"ruleId": "ChallengeDDoSRequests", "action": "CHALLENGE"}}]);
    #[rustfmt::skip]
    let cases = [
        (json!({}), "=own"),
        (json!({"terminatingRuleId": null}), "=unnamed rule"),
        (json!({"action": "ALLOW", "ruleGroupList": second}), "=SQL (not blocked)"),
        (json!({"action": "ALLOW", "ruleGroupList": excluded}), "=SQL (not blocked)"),
        (json!({"action": "ALLOW", "nonTerminatingMatchingRules": own_count(json!([{"conditionType": "SQL_INJECTION"}]))}), "=SQL (not blocked)"),
        (json!({"action": "ALLOW", "nonTerminatingMatchingRules": own_count(json!([]))}), "Harmless"),
        (json!({"action": "CAPTCHA", "terminatingRuleType": "RATE_BASED"}), "=own (challenged)"),
        (json!({"action": "CHALLENGE", "rateBasedRuleList": [{"rateBasedRuleName": "own"}]}), "=own (challenged)"),
        (json!({"action": "CHALLENGE", "ruleGroupList": ddos}), "=ChallengeDDoSRequests (challenged)"),
        (json!({"action": "TARPIT"}), "unknown action TARPIT"),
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
    let of_requests = |last: &str, actions: &[&str], sources: &[&str]| json!({"Action": null, "Source": null, "SecurityAction": last, "SecurityActions": actions, "SecuritySources": sources});
    #[rustfmt::skip]
    let cases = [
        (json!({}), "=SQL"),
        (json!({"Action": null, "SecurityAction": "connectionClose", "Datetime": null, "EdgeStartTimestamp": NOW_MS * 1_000_000}), "=SQL"),
        (json!({"Action": "log"}), "=SQL (not blocked)"),
        (json!({"Action": "log", "Source": "firewallcustom"}), "Harmless"),
        (json!({"Action": "managedchallenge"}), "Harmless"),
        (json!({"Source": "country"}), "Harmless"),
        (json!({"Action": "managedchallenge", "Source": "l7ddos"}), "=SQL (challenged)"),
        (json!({"Action": "jschallenge", "Source": "ratelimit"}), "=SQL (challenged)"),
        (json!({"Action": "jschallengesolved", "Source": "ratelimit"}), "Harmless"),
        (json!({"Action": "tarpit"}), "unknown action tarpit"),
        (of_requests("block", &["block"], &["country"]), "Harmless"),
        (of_requests("block", &["log", "block"], &["firewallCustom", "zoneLockdown"]), "Harmless"),
        (of_requests("block", &["skip", "block"], &["country", "firewallManaged"]), "=SQL"),
        (of_requests("log", &[], &["firewallManaged"]), "=SQL (not blocked)"),
        (of_requests("", &["log"], &["firewallManaged"]), "=firewallmanaged (not blocked)"),
        (of_requests("managedChallenge", &["managedChallenge"], &["l7ddos"]), "=SQL (challenged)"),
        (of_requests("managedChallenge", &[], &[]), "action managedchallenge without its source"),
        (json!({"Action": null, "SecurityAction": ""}), "Harmless"),
        (json!({"Action": null, "content": "tests"}), "Harmless"),
        (json!({"Action": null}), "not understood"),
    ];
    check("cloudflare", &line, &cases);
    let of_dashboard = json!({
        "action": "block", "datetime": "2026-01-31T12:00:00Z", "clientIP": "192.0.2.7", "clientRequestHTTPHost": "shop.example.com",
        "clientRequestPath": "/find", "ruleId": "a1", "source": "firewallManaged",
    });
    check(
        "cloudflare",
        &of_dashboard,
        &[(json!({}), "=a1"), (json!({"source": "asn"}), "Harmless")],
    );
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
    let last = |all: &Hooks, body: &str| read(all, "modsecurity", &json!({}), body).pop().unwrap();
    let right = modsecurity_line().to_string();
    assert!(last(&site_down(), &right).contains("list your sites in --sites"));
    for (old, new, warning) in [
        ("192.0.2.7", "10.0.0.1", "look like proxies"),
        (".com", ".net", "check --sites"),
    ] {
        let wrong = right.replace(old, new).repeat(50);
        assert!(last(&ours(), &wrong).contains(warning));
        // A scanner that finds the server itself does not mend the log of the others.
        let stays = last(&ours(), &(right.clone() + &wrong)).contains(warning);
        assert_eq!(stays, warning.contains("proxies"));
    }
    for mistake in ["a.example b.example", ".example.com", "[a"] {
        assert!(parse_sites(&[mistake.into()]).is_err(), "{mistake}");
    }
}

#[test]
fn behind_a_proxy_the_forwarded_address_counts_or_all_proxies_as_one() {
    #[rustfmt::skip]
    let cases = [
        ("162.158.0.1", json!({"X-Forwarded-For": "203.0.113.9, 192.0.2.7"}), "192.0.2.7"),
        ("10.0.0.1", json!({"x-forwarded-for": "192.0.2.7, 162.158.0.1", "CF-Connecting-IP": "203.0.113.9"}), "203.0.113.9"),
        ("162.158.0.1", json!({"CF-Connecting-IP": "2001:db8:0:7::1"}), "2001:db8::/56"),
        ("10.0.0.1", json!({"X-Real-IP": "192.0.2.7"}), "192.0.2.7"),
        ("10.0.0.1", json!({"X-Real-IP": "192.0.2.7", "CF-Connecting-IP": "203.0.113.9"}), "192.0.2.7"),
        ("10.0.0.1", json!({"X-Real-IP": "162.158.0.1", "CF-Connecting-IP": "192.0.2.7"}), "192.0.2.7"),
        ("162.158.0.1", json!({}), "proxies"),
        ("10.0.0.1", json!({"X-Forwarded-For": "10.0.0.2"}), "proxies"),
        ("10.0.0.1", json!({"X-Forwarded-For": "unknown"}), "proxies"),
        ("192.0.2.7", json!({"X-Forwarded-For": "203.0.113.9"}), "192.0.2.7"),
    ];
    for (peer, headers, expected) in cases {
        let changes = json!({"transaction": {"client_ip": peer, "request": {"headers": headers}}});
        let line = with(modsecurity_line(), &changes).to_string();
        let found = read(&ours(), "modsecurity", &json!({}), &line).concat();
        assert_eq!(found.split(' ').nth(2), Some(expected), "{changes}");
    }
}

#[test]
fn an_ignored_rule_is_no_attack() {
    let audit = modsecurity_line().to_string();
    let access =
        r#"shop.example.com 192.0.2.7 - - [31/Jan/2026:12:00:00 +0000] "GET / HTTP/1.1" 403 0"#;
    #[rustfmt::skip]
    let cases = [
        ("942100", "modsecurity", &*audit, r#"Ignored("942100 SQL")"#),
        (" 942100 SQL", "modsecurity", &audit, r#"Ignored("942100 SQL")"#),
        ("9421", "modsecurity", &audit, "shop.example.com 0 192.0.2.7 /find 942100 SQL"),
        ("", "modsecurity", &audit, "shop.example.com 0 192.0.2.7 /find 942100 SQL"),
        // It is still a request.
        ("status 403", "access-log", access, "shop.example.com 0 192.0.2.7 / "),
    ];
    for (name, tool, line, expected) in cases {
        let all = ours().with_ignored_rules(&[name.to_owned()]);
        assert_eq!(
            read(&all, tool, &json!({"requests": 500}), line),
            [expected],
            "{name}"
        );
    }
}
