//! The bodies have the fields that the sources and manuals of the tools give them.

use std::path::Path;

use common::schema::{SITE_ATTACK_REPORT, SiteAttackVerdict};
use serde_json::json;

use super::{
    mapping::{catalogue::SHIPPED, selectors::as_text},
    *,
};

mod access_logs;
mod attacks;
mod changed_records;
mod delivery;
mod events;
mod firewalls;
mod fuzz;
mod repeats;
mod samples;
mod stored_data;

/// 2026-01-31T12:00:00Z
const NOW_MS: i64 = 1_769_860_800_000;

engine::verdicts! {
    enum Site { Up = "UP" Normal, Slow = "SLOW" Warning, Down = "DOWN" Critical }
}

const SITE_DOWN: &str = r#"{"fields": [
    {"name": "latency_ms", "type": ["null", "double"]}, {"name": "reason", "type": ["null", "string"]},
    {"name": "lost", "type": "int"}]}"#;

impl Hooks {
    fn parse(&self, text: &str) -> Result<Mapping, String> {
        self.mappings.parse("own", text, Path::new(""))
    }
}

fn site_down() -> Hooks {
    Hooks::read::<Site>(&[], SITE_DOWN).unwrap()
}

struct MappedBody {
    reports: Vec<Result<Option<ReportFields>, String>>,
    pub warnings: Vec<(usize, MonitorWarning)>,
}

fn map(
    all: &Hooks,
    mapping: &Mapping,
    query: Value,
    body: &(impl std::fmt::Display + ?Sized),
    arrived_ms: i64,
) -> MappedBody {
    let request = HookRequest {
        given: &serde_json::from_value(query).unwrap(),
        login: None,
        scenario: "site-down",
        arrived_ms,
        timing: EventTiming::Plain,
    };
    let mut reports = Vec::new();
    let warnings = all
        .reports(
            mapping,
            HookBody::Text(&body.to_string()),
            &request,
            &mut |report| {
                reports.push(report.map(|fields| fields.map(ReportFields::from)));
            },
        )
        .warnings;
    MappedBody { reports, warnings }
}

/// For each item, the values of its report with spaces between them, `skipped`, or the error. Then the warnings.
/// A beginning and a validity are in seconds from [`NOW_MS`], and the fingerprint in a check is `#`.
fn lines(mapped: MappedBody) -> Vec<String> {
    let word = |(name, value): (&String, &Value)| {
        let seconds = || (value.as_i64().unwrap() - NOW_MS) / 1_000;
        match (name.as_str(), as_text(value)) {
            ("began_at_ms", _) => format!("from {}", seconds()),
            ("valid_until_ms", _)
                if *value == common::schema::CheckFields::UNTIL_NEXT_CHANGE_MS =>
            {
                "until changed".to_owned()
            }
            ("valid_until_ms", _) => format!("until {}", seconds()),
            ("events_needed", text) => format!("needs {text}"),
            ("sequence", _) => "#".to_owned(),
            ("check_id", text) => match text.rsplit_once(' ') {
                Some((name, end)) if end.len() == 16 => format!("[{name} #]"),
                _ => format!("[{text}]"),
            },
            (_, text) => text,
        }
    };
    let line = |report: Result<Option<ReportFields>, String>| match report {
        Ok(Some(fields)) => fields.iter().map(word).collect::<Vec<_>>().join(" "),
        Ok(None) => "skipped".to_owned(),
        Err(why) => why,
    };
    let warnings = mapped.warnings.iter();
    let warnings = warnings.map(|(index, warning)| format!("{index}: {warning}"));
    mapped
        .reports
        .into_iter()
        .map(line)
        .chain(warnings)
        .collect()
}

fn told(all: &Hooks, mapping: &Mapping, query: Value, body: &Value) -> Vec<String> {
    lines(map(all, mapping, query, body, NOW_MS))
}

fn votes(tool: &str, query: Value, body: &Value) -> Vec<String> {
    let all = site_down();
    told(&all, all.get(tool).unwrap(), query, body)
}

/// `base` with the fields of `changes`, also in nested objects.
fn with(mut base: Value, changes: &Value) -> Value {
    for (name, value) in changes.as_object().unwrap() {
        base[name] = if base[name].is_object() && value.is_object() {
            with(base[name].take(), value)
        } else {
            value.clone()
        };
    }
    base
}

fn kuma(changes: &Value) -> Value {
    let body = json!({
        "heartbeat": {
            "monitorID": 4, "status": 0, "time": "2026-01-31 11:59:58.000", "msg": "timeout", "ping": null,
            "important": true, "duration": 60, "timezone": "Europe/Berlin", "localDateTime": "2026-01-31 12:59:58",
        },
        "monitor": {
            "id": 4, "name": "Shop", "type": "http", "url": "https://shop", "hostname": "db", "port": 5432,
            "upsideDown": false, "tags": [],
        },
        "msg": "[Shop] timeout",
    });
    with(body, changes)
}

#[test]
fn uptime_kuma() {
    #[rustfmt::skip]
    let cases = [
        (json!({}), "https://shop berlin DOWN [4] from -2 until changed timeout"),
        (json!({"heartbeat": {"important": false}}), "https://shop berlin DOWN [4] until changed timeout"),
        (json!({"heartbeat": {"status": 1, "ping": 83, "msg": "OK"}}), "https://shop berlin UP [4] until changed 83.0 OK"),
        (json!({"heartbeat": {"status": 2}}), "skipped"),
        (json!({"heartbeat": {"status": 3}}), "skipped"),
        (json!({"monitor": {"upsideDown": true}}), "skipped"),
        (json!({"heartbeat": null, "monitor": null}), "skipped"),
        (json!({"heartbeat": {"status": 9}}), "the mapping has no verdict for \"9\""),
        (json!({"heartbeat": 1}), "no verdict at /heartbeat/status"),
    ];
    for (changes, expected) in cases {
        let found = votes("uptime-kuma", json!({"agent": "berlin"}), &kuma(&changes));
        assert_eq!(found, [expected], "{changes}");
    }
    let without_agent = votes("uptime-kuma", json!({}), &kuma(&json!({})));
    assert!(without_agent[0].starts_with("no agent: log in"));
}

#[test]
fn the_type_of_a_kuma_monitor_decides_its_object() {
    #[rustfmt::skip]
    let cases = [
        (json!({"type": "keyword"}), "https://shop"),
        (json!({"url": "https://me:p@ss@shop/a@b"}), "https://shop/a@b"),
        (json!({"type": "port"}), "db:5432"),
        (json!({"type": "port", "hostname": "2001:db8::1"}), "[2001:db8::1]:5432"),
        (json!({"type": "mqtt", "hostname": "mqtt://db"}), "mqtt://db:5432"),
        (json!({"type": "smtp", "port": null}), "db"),
        (json!({"type": "port", "hostname": null}), "Shop"),
        (json!({"type": "ping"}), "db"),
        (json!({"type": "dns", "port": 53}), "db"),
        (json!({"type": "globalping", "subtype": "http"}), "https://shop"),
        (json!({"type": "globalping", "subtype": "ping"}), "db"),
        (json!({"type": "grpc-keyword", "grpcUrl": "api:50051"}), "api:50051"),
        (json!({"type": "push"}), "Shop"),
        (json!({"type": "postgres"}), "Shop"),
        (json!({"type": null}), "https://shop"),
        (json!({"type": null, "url": "https://"}), "db"),
    ];
    for (monitor, expected) in cases {
        let body = kuma(&json!({"monitor": monitor}));
        let found = votes("uptime-kuma", json!({"agent": "berlin"}), &body).remove(0);
        assert!(
            found.starts_with(&format!("{expected} berlin")),
            "{monitor}: {found}"
        );
    }
}

fn alert(changes: &Value) -> Value {
    let alert = json!({
        "status": "firing", "labels": {"agent": "paris", "alertname": "Failed", "instance": "a"}, "annotations": {},
        "startsAt": "2026-01-31T11:50:00.000Z", "endsAt": "2026-01-31T13:04:00+01:00",
    });
    with(alert, changes)
}

#[test]
fn prometheus() {
    let body = json!([
        alert(&json!({"annotations": {"latency_ms": "5001.5", "summary": "https://a is down"}})),
        alert(&json!({"labels": {"module": "ipv6"}})),
        alert(&json!({"labels": {"instance": "b"}, "endsAt": "2026-01-31T11:59:00Z"})),
        alert(&json!({"labels": {"instance": "c"}, "endsAt": "0001-01-01T00:00:00Z"})),
        alert(&json!({"endsAt": "soon"})),
        {"labels": {"alertname": "Quota", "agent": "paris"}},
    ]);
    let expected = [
        "a paris DOWN [Failed #] from -600 until 240 5001.5 Failed: https://a is down",
        "a paris DOWN [Failed #] from -600 until 240 Failed",
        "skipped",
        "c paris DOWN [Failed #] from -600 until changed Failed",
        "\"soon\" at /endsAt is not a time",
        "no object at /labels/object or /labels/instance",
    ];
    assert_eq!(votes("prometheus", json!({}), &body), expected);
}

#[test]
fn a_prometheus_with_a_slow_clock_votes_from_its_first_repeat_on() {
    let all = site_down();
    let send = |seconds: i64, ends: &str| {
        let body = alert(&json!({"endsAt": format!("2026-01-31T{ends}Z")}));
        let mapping = all.get("prometheus").unwrap();
        lines(map(
            &all,
            mapping,
            json!({}),
            &body,
            NOW_MS + seconds * 1_000,
        ))
    };
    assert_eq!(send(0, "11:59:00"), ["skipped"]);
    let expected = [
        "a paris DOWN [Failed #] from -600 until 300 Failed",
        "0: the clock of \"paris\" is at least 1m behind: synchronise it",
    ];
    assert_eq!(send(60, "12:00:00"), expected);
    assert_eq!(
        send(90, "11:56:30")[0],
        "a paris UP [Failed #] from -600 until changed Failed"
    );
}

#[test]
fn some_alerts_are_no_votes() {
    let (all, webhook) = (
        ["prometheus", "alertmanager", "grafana"],
        ["alertmanager", "grafana"],
    );
    let own = json!({"application": "sites", "object": "a"});
    #[rustfmt::skip]
    let cases: [(Value, &[&str]); 13] = [
        (json!({"labels": {"severity": "critical"}}), &[]),
        (json!({"labels": {"severity": "Warning"}}), &all),
        (json!({"labels": {"severity": "info"}}), &all),
        (json!({"labels": {"severity": "none"}}), &all),
        (json!({"labels": {"alertname": "Watchdog", "instance": null}}), &all),
        (json!({"labels": own}), &[]),
        (json!({"labels": with(own.clone(), &json!({"alertname": "site-down"}))}), &all),
        (json!({"labels": own, "annotations": {"verdict": "UNDER_ATTACK"}}), &all),
        (json!({"labels": {"alertname": "TestAlert"}}), &webhook),
        (json!({"labels": {"alertname": "DatasourceNoData"}}), &webhook),
        (json!({"annotations": {"grafana_state_reason": "Error"}}), &webhook),
        (json!({"status": "resolved", "annotations": {"grafana_state_reason": "Paused"}}), &[]),
        (json!({"status": "resolved", "annotations": {"grafana_state_reason": "NoData"}}), &[]),
    ];
    for (changes, skipped_by) in cases {
        for tool in all {
            let body = match tool {
                "prometheus" => json!([alert(&changes)]),
                _ => json!({"alerts": [alert(&changes)]}),
            };
            let expected = if skipped_by.contains(&tool) {
                "skipped"
            } else {
                "a paris"
            };
            let found = votes(tool, json!({}), &body).remove(0);
            assert!(found.starts_with(expected), "{tool} {changes}: {found}");
        }
    }
}

#[test]
fn alertmanager_and_grafana() {
    let body = json!({
        "version": "4", "status": "firing", "receiver": "vote", "truncatedAlerts": 7,
        "alerts": [
            alert(&json!({"fingerprint": "1f", "labels": {"agent": null, "prometheus": "eu/k8s"}})),
            alert(&json!({"fingerprint": "2e", "annotations": {"summary": "HTTP 502", "latency_ms": "[no value]"}})),
            alert(&json!({"fingerprint": "3d", "status": "resolved"})),
            alert(&json!({"labels": {"instance": "b:9115", "object": "b"}})),
        ],
    });
    let expected = [
        "a eu/k8s DOWN [Failed 1f] from -600 until 57600 Failed",
        "a paris DOWN [Failed 2e] from -600 until 57600 Failed: HTTP 502",
        "a paris UP [Failed 3d] from -600 until changed Failed",
        "b paris DOWN [Failed #] from -600 until 57600 Failed",
        "4: \"eu/k8s\" has truncated its list, so 7 alerts do not vote: set its maximum number of alerts to 0",
    ];
    assert_eq!(votes("alertmanager", json!({}), &body), expected);
    assert_eq!(
        votes("grafana", json!({}), &json!([])),
        ["the body has nothing at /alerts"]
    );
}

fn attack(changes: &Value) -> Value {
    let alert = json!({
        "machine_id": "edge-1", "simulated": false, "message": "Ip 192.0.2.7 performed 'probing'", "scenario": "probing",
        "decisions": [{"duration": "4h", "origin": "crowdsec", "scope": "Ip", "type": "ban", "value": "192.0.2.7"}],
        "events": [{"meta": [{"key": "http_verb", "value": "GET"}, {"key": "target_fqdn", "value": "shop"}]}],
        "source": {"ip": "192.0.2.7", "scope": "Ip", "value": "192.0.2.7"}, "start_at": "2026-01-31T11:59:51Z",
    });
    with(alert, changes)
}

#[test]
fn crowdsec() {
    let simulated = json!({"duration": "9h", "simulated": true});
    #[rustfmt::skip]
    let cases = [
        ("crowdsec", json!({}), "192.0.2.7 edge-1 DOWN [probing 4h] until 14400 probing"),
        ("crowdsec", json!({"decisions": null}), "192.0.2.7 edge-1 DOWN [probing] probing"),
        ("crowdsec", json!({"decisions": [simulated, {"duration": "1m30.5s", "type": "ban"}]}), "192.0.2.7 edge-1 DOWN [probing 9h] until 90 probing"),
        ("crowdsec", json!({"decisions": [simulated]}), "skipped"),
        ("crowdsec", json!({"simulated": true}), "skipped"),
        ("crowdsec", json!({"decisions": [{"duration": "4h", "type": "whitelist"}]}), "skipped"),
        ("crowdsec", json!({"decisions": [{"duration": "4h", "type": "captcha"}]}), "skipped"),
        ("crowdsec", json!({"stop_at": "2026-01-31T11:00:00Z"}), "192.0.2.7 edge-1 DOWN [probing 4h] until 10800 probing"),
        ("crowdsec", json!({"stop_at": "2026-01-31T13:00:00Z"}), "192.0.2.7 edge-1 DOWN [probing 4h] until 14400 probing"),
        ("crowdsec", json!({"scenario": "test alert"}), "skipped"),
        ("crowdsec", json!({"scenario": "crowdsecurity/http-generic-test"}), "skipped"),
        ("crowdsec-sites", json!({}), "shop edge-1 DOWN 1769860791000 [CrowdSec] until 171 needs 5 192.0.2.7 probing #"),
        ("crowdsec-sites", json!({"simulated": true}), "skipped"),
        ("crowdsec-sites", json!({"events": [{"meta": [{"key": "service", "value": "ssh"}]}]}), "skipped"),
        ("crowdsec-sites", json!({"events": null}), "skipped"),
    ];
    for (tool, changes, expected) in cases {
        let found = votes(tool, json!({}), &json!([attack(&changes)]));
        assert_eq!(found, [expected], "{tool} {changes}");
    }
}

#[test]
fn many_attackers_of_a_site_are_one_check() {
    let all = Hooks::read::<SiteAttackVerdict>(&[], SITE_ATTACK_REPORT).unwrap();
    let from = |address, duration| {
        attack(
            &json!({"source": {"value": address}, "decisions": [{"duration": duration, "type": "ban"}]}),
        )
    };
    let body = json!([
        from("192.0.2.7", "2h"),
        from("192.0.2.8", "2h"),
        from("192.0.2.9", "2h")
    ]);
    let found = told(
        &all,
        all.get("crowdsec").unwrap(),
        json!({"object": "shop"}),
        &body,
    );
    let vote =
        "shop edge-1 UNDER_ATTACK [probing 2h] until 7200 probing Ip 192.0.2.7 performed 'probing'";
    assert_eq!(found, [vote, "skipped", "skipped"]);
}

#[test]
fn copies_of_the_shipped_mappings_fit_each_scenario() {
    let attacks = Hooks::read::<SiteAttackVerdict>(&[], SITE_ATTACK_REPORT).unwrap();
    for all in [site_down(), attacks] {
        for (name, text) in SHIPPED {
            assert_eq!(all.parse(text).err(), None, "{name}");
        }
    }
}

#[test]
fn the_example_of_the_manual_works() {
    let manual = include_str!("../../../docs/reference/mappings.md");
    let block = |kind: &str| {
        manual
            .split(kind)
            .nth(1)
            .unwrap()
            .split("```")
            .next()
            .unwrap()
    };
    let all = site_down();
    let mapping = all.parse(block("```toml")).unwrap();
    let body: Value = serde_json::from_str(block("```json")).unwrap();
    let down = "shop.example.com rome DOWN [17] until 180 5000.0";
    for (changes, expected) in [
        (json!({}), down),
        (json!({"lost": "80", "interval": "60", "tags": null}), down),
        (json!({"lost": "0"}), "shop.example.com rome UP"),
        (json!({"lost": null}), "skipped"),
    ] {
        let body = json!({"results": [with(body["results"][0].clone(), &changes)]});
        let found = told(&all, &mapping, json!({}), &body).remove(0);
        assert!(found.contains(expected), "{changes}: {found}");
    }
}

#[test]
fn alarm_until_trusts_the_clock_and_the_most_serious_vote_counts() {
    let all = site_down();
    let own = all.parse("object = '/id'\nalarm_until = '/end'").unwrap();
    let item = |id, ms: i64| json!({"id": id, "end": NOW_MS + ms});
    let body = json!([
        item("a", -1),
        item("a", 2_001),
        item("a", 9_000),
        item("b", 2_000)
    ]);
    assert_eq!(
        told(&all, &own, json!({"agent": "x"}), &body),
        ["skipped", "a x DOWN", "skipped", "b x UP"]
    );
}

#[test]
fn bad_values_are_named() {
    let all = site_down();
    let own = "object = '{{ item.id + 1 }}'\nvalid_for = '/for'\nbegan = '/since'\nfields.lost = '{{ item.lost * 2 }}'";
    let own = all.parse(own).unwrap();
    #[rustfmt::skip]
    let cases = [
        (json!({"for": 60}), "2 x DOWN until 60 6.0"),
        (json!({"for": "-1h"}), "\"-1h\" at /for is not a duration"),
        (json!({"since": "noon"}), "\"noon\" at /since is not a time"),
        (json!({"id": "a"}), "id is \"a\", which is not a number, in {{ item.id + 1 }}"),
        (json!({"lost": null}), "2 x DOWN; 0: a report of \"x\" lacks a field: lost: field lost is absent, in {{ item.lost * 2 }}"),
        (json!({"for": [60]}), "[60] at /for is not a single value"),
        (json!({"since": "0027-01-09T10:00:00Z"}), "\"0027-01-09T10:00:00Z\" at /since is not between the years 1980 and 2200"),
        (json!({"since": 86_400}), "\"86400\" at /since is not between"),
        (json!({"since": "0001-01-01T00:00:00Z"}), "2 x DOWN 6.0"),
    ];
    for (changes, expected) in cases {
        let body = with(json!({"id": 1, "lost": 3}), &changes);
        let found = told(&all, &own, json!({"agent": "x"}), &body).join("; ");
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn a_record_is_read_after_a_prefix_and_nan_is_named() {
    let all = site_down();
    let own = all
        .parse("require = '/host'\nobject = '/host'\nfields.reason = '/rule'")
        .unwrap();
    for (body, expected) in [
        (
            r#"<10>Jan  9 10:00:00 a falco[7]: {"host": "a"}"#,
            "a x DOWN",
        ),
        (
            r#"<10>1 2026-01-09T10:00:00Z a falco - - -  {"host": "a"}"#,
            "a x DOWN",
        ),
        (
            r#"{"host": "a", "rule": ["b", null, 7]}"#,
            r#"a x DOWN ["b","7"]"#,
        ),
        (
            r#"{"host": "a", "rule": {"b": 1}}"#,
            r#"a x DOWN; 0: a report of "x" lacks a field: reason: {"b":1} is not a text"#,
        ),
        (
            r#"{"host": "a", "score": NaN}"#,
            "not JSON: it has NaN at column 24",
        ),
        (
            r#"{"host": "a", "score": -Infinity}"#,
            "not JSON: it has Infinity",
        ),
    ] {
        let found = lines(map(&all, &own, json!({"agent": "x"}), body, NOW_MS)).join("; ");
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn the_ids_of_checks_are_short_distinct_and_stable() {
    let all = site_down();
    let own = all.parse("object = '/id'\ncheck = ['/name', '{{ item.labels | fingerprint }}']");
    let check = |changes: Value| {
        let body = with(json!({"id": 1}), &changes);
        let mut mapped = map(
            &all,
            own.as_ref().unwrap(),
            json!({"agent": "x"}),
            &body,
            NOW_MS,
        );
        as_text(&mapped.reports.remove(0).unwrap().unwrap()["check_id"])
    };
    let [a, b] = ["a", "b"].map(|end| check(json!({"name": "ä".repeat(100) + end})));
    assert!(a != b && a.len() == 200, "{a} {b}");
    assert_eq!(
        check(json!({"name": "GET http://me:secret@a"})),
        "GET http://a"
    );
    for labels in [json!({"a": "1", "b": "2"}), json!({"b": "2", "a": "1"})] {
        assert_eq!(check(json!({"labels": labels})), "3c38c2a61ecf0328");
    }
}

const OWN: &str = r#"object = "/check/id"
agent = "/from"
time = "/at"
verdict = "/ok"
verdicts = { true = "normal", false = "SLOW" }
fields = { lost = "/lost" }"#;

#[test]
fn a_mapping_of_ones_own_reads_times_and_numbers() {
    let all = site_down();
    let own = all.parse(OWN).unwrap();
    let item = |at: Value, ok: bool| json!({"check": {"id": 17}, "from": "a", "at": at, "ok": ok, "lost": "2.6"});
    let times = [
        json!(1_769_860_800),
        json!(NOW_MS),
        json!("1769860800.0"),
        json!("2026-01-31 12:00:00"),
    ];
    let body: Vec<Value> = times.into_iter().map(|at| item(at, false)).collect();
    assert_eq!(
        told(&all, &own, json!({}), &body.into()),
        ["17 a SLOW 1769860800000 3.0"; 4]
    );
    assert_eq!(
        told(&all, &own, json!({}), &item(Value::Null, true)),
        ["no time at /at"]
    );
}

#[test]
fn a_mapping_must_fit_the_scenario() {
    let cases = [
        ("\"/from\"", "\"from\"", "line 2: write a JSON pointer"),
        ("/from", "{{ item.a + }}", "line 2: syntax error"),
        ("/from", "{{ labels.a }}", "line 2: unknown variable labels"),
        ("/from", "{{ range(9) }}", "line 2: unknown function range"),
        (
            "/from",
            "{{ item.a and item.b|lowr }}",
            "line 2: unknown filter lowr",
        ),
        (
            "/from",
            "{{ '|x' is not strng }}",
            "line 2: unknown test strng",
        ),
        ("\"/from\"", "\"rome\"", "a constant is \"{{ 'rome' }}\""),
        ("\"/from\"", "60", "a constant is \"{{ 60 }}\""),
        ("/from", "item.a", "in braces: \"{{ item.a }}\""),
        (
            "/from",
            "{{ item.a }} on {{ item.b }}",
            "join its parts with ~",
        ),
        (
            "lost =",
            "skip_if =",
            "the key skip_if stands below [fields]",
        ),
        (
            "lost =",
            "began =",
            "if you mean the key with that name, move it above [fields]",
        ),
        (
            "fields = { lost = \"/lost\" }",
            "[tables.a]\ncheck = '/id'",
            "the key check stands below [tables.a]",
        ),
        ("time =", "expires =", "expires replaces verdict"),
        ("time =", "when =", "line 3: unknown field `when`"),
        (
            "SLOW",
            "GONE",
            "GONE is not a verdict: write normal, alarm, skip, UP, SLOW, DOWN",
        ),
        (
            "verdict = \"/ok\"",
            "",
            "verdict and the table [verdicts] need each other",
        ),
        (
            "lost =",
            "found =",
            "the reports of this scenario have no field found",
        ),
    ];
    for (right, wrong, expected) in cases {
        let why = site_down().parse(&OWN.replace(right, wrong)).unwrap_err();
        assert!(why.contains(expected), "{why}");
    }
    let missing = Hooks::read::<Site>(&["no-such.toml".into()], SITE_DOWN).unwrap_err();
    assert!(
        missing[0].starts_with("mapping: no-such.toml: "),
        "{missing:?}"
    );
}

#[test]
fn a_ban_of_fail2ban_counts_for_the_rest_of_its_time() {
    let all = site_down();
    let vote = "192.0.2.1 edge DOWN [sshd 192.0.2.1]";
    for (action, began, bantime, expected) in [
        ("ban", 1_000.4, 600, format!("{vote} until 600 sshd")),
        // fail2ban has restored this ban after a restart.
        ("ban", 500.0, 600, format!("{vote} until 100 sshd")),
        ("ban", 1_000.0, -1, format!("{vote} until 604800 sshd")),
        (
            "ban",
            1_000.0,
            9_999_999,
            format!("{vote} until 604800 sshd"),
        ),
        (
            "unban",
            900.0,
            600,
            "192.0.2.1 edge UP [sshd 192.0.2.1] sshd".to_owned(),
        ),
        ("unban", 400.0, 600, "skipped".to_owned()),
    ] {
        let body = json!({"action": action, "ip": "192.0.2.1", "jail": "sshd", "time": began, "bantime": bantime, "now": 1_000});
        let mapped = map(
            &all,
            all.get("fail2ban").unwrap(),
            json!({"agent": "edge"}),
            &body,
            NOW_MS,
        );
        assert_eq!(lines(mapped), [expected]);
    }
}

#[test]
fn replicas_with_the_same_labels_do_not_undo_each_other() {
    let all = site_down();
    let send = |server: &str, name: &str, arrived: i64, ends: i64| {
        let ends = jiff::Timestamp::from_millisecond(NOW_MS + ends * 1_000).unwrap();
        let body = json!([{
            "labels": {"instance": "shop.example", "agent": "berlin", "alertname": name},
            "endsAt": ends.to_string(), "generatorURL": format!("http://{server}:9090/graph"),
        }]);
        map(
            &all,
            all.get("prometheus").unwrap(),
            json!({}),
            &body,
            NOW_MS + arrived * 1_000,
        )
    };
    let warnings = ["one", "two"].map(|server| send(server, "Watchdog", 0, 240).warnings.len());
    assert_eq!(warnings, [0, 1]);
    for (server, arrived, ends, verdict) in [
        ("one", 0, 245, "DOWN"),
        ("two", 1, 240, "DOWN"),
        ("two", 60, 60, "UP"),
        ("one", 70, 70, "UP"),
        ("two", 120, 60, "UP"),
        ("one", 130, 70, "UP"),
    ] {
        let report = send(server, "Down", arrived, ends)
            .reports
            .remove(0)
            .unwrap()
            .unwrap();
        assert_eq!(report["verdict"], verdict, "{arrived}");
        assert!(as_text(&report["check_id"]).ends_with(&format!(" at {server}:9090")));
    }
}
