//! The shipped mappings for access logs, and mappings for lines of text.

use super::{
    firewalls::{ours, read},
    *,
};

const TIME: &str = "[31/Jan/2026:13:00:00 +0100]";

#[test]
fn the_common_and_the_combined_format() {
    let request = r#""GET /find?token=secret HTTP/1.1" 403 153"#;
    let combined = format!(r#"{request} "-" "curl \"8\" \x22""#);
    #[rustfmt::skip]
    let cases = [
        (format!("192.0.2.7 - - {TIME} {request}"), "192.0.2.7 /find status 403"),
        (format!("192.0.2.7 - - {TIME} {combined}\r"), "192.0.2.7 /find status 403"),
        (format!("2001:db8::7 - ann {TIME} {combined} 0.003 upstream"), "2001:db8::/56 /find status 403"),
        (format!("crawler.example - \"\" {TIME} {request}"), "crawler.example /find status 403"),
        // The client chooses the name of the user.
        (format!("192.0.2.7 - a - [01/Jan/2020:00:00:00 +0000] \\\"é {TIME} {combined}"), "192.0.2.7 /find status 403"),
        (format!(r#"192.0.2.7 - - {TIME} "GET /a\"b c" 429 -"#), r#"192.0.2.7 /a\"b status 429"#),
        (format!(r#"192.0.2.7 - - {TIME} "\x16\x03\x01" 444 0 "-" "-""#), "192.0.2.7  status 444"),
        (format!(r#"192.0.2.7 - - {TIME} "" 400 0 "-" "-""#), "192.0.2.7  "),
        (format!(r#"192.0.2.7 - - {TIME} "GET / HTTP/2.0" 200 0"#), "192.0.2.7 / "),
        (format!(r#"10.0.0.1 - - {TIME} {combined} "203.0.113.9, 192.0.2.7""#), "192.0.2.7 /find status 403"),
        (format!(r#"10.0.0.1 - - {TIME} {combined} "-""#), "proxies /find status 403"),
        (format!(r#"192.0.2.7 - - {TIME} {combined} "203.0.113.9""#), "192.0.2.7 /find status 403"),
    ];
    let all = ours();
    for (line, expected) in cases {
        let named = read(
            &all,
            "access-log",
            &json!({"object": "shop", "requests": 500}),
            &line,
        );
        assert_eq!(named, [format!("shop 0 {expected}")], "{line}");
        for host in ["Shop.example.com", "shop.example.com:443"] {
            let found = read(
                &all,
                "access-log",
                &json!({"requests": 500}),
                &format!("{host} {line}"),
            );
            assert_eq!(
                found,
                [format!("shop.example.com 0 {expected}")],
                "{host} {line}"
            );
        }
    }
}

#[test]
fn an_access_log_that_cannot_count_says_why() {
    let line = |status| format!(r#"192.0.2.7 - - {TIME} "GET / HTTP/1.1" {status} 0"#);
    for (tool, line, expected) in [
        ("access-log", line(200), "Harmless"),
        ("access-log", line(403), "names no site"),
        ("access-log", format!("_ {}", line(403)), "OtherSite"),
        (
            "access-log",
            format!("shop.example.com {}", line(403).replace("Jan", "Hornung")),
            "is not a time",
        ),
        (
            "access-log",
            line(403)[..40].to_owned(),
            "does not match the key `line`",
        ),
        ("access-log", "{}".to_owned(), "not understood"),
        ("modsecurity", line(403), "needs the mapping access-log"),
    ] {
        let found = read(&ours(), tool, &json!({}), &line).concat();
        assert!(found.contains(expected), "{line}: {found}");
    }
}

#[test]
fn caddy() {
    let line = json!({
        "ts": 1_769_860_800.000_1, "logger": "http.log.access.log0", "msg": "handled request", "status": 403, "duration": 0.001,
        "request": {"remote_ip": "192.0.2.7", "host": "shop.example.com", "uri": "/find?a", "headers": {}},
    });
    let proxied = json!({"remote_ip": "10.0.0.1", "headers": {"X-Forwarded-For": ["203.0.113.9", "192.0.2.7"]}});
    let cases = [
        (json!({}), "=status 403"),
        (json!({"ts": "2026-01-31T12:00:00Z"}), "=status 403"),
        (
            json!({"request": {"remote_ip": "10.0.0.1", "client_ip": "192.0.2.7"}}),
            "=status 403",
        ),
        (json!({"request": proxied}), "=status 403"),
        (json!({"status": 200}), "Harmless"),
        (json!({"request": {"host": ""}}), "OtherSite"),
        (json!({"logger": "http.log.error"}), "Unclear"),
        (json!({"logger": null}), "Unclear"),
        (
            json!({"logger": "admin", "level": "info", "request": null, "status": null}),
            "Unclear",
        ),
        (json!({"ts": null}), "not understood"),
    ];
    firewalls::check("caddy", &line, &cases);
}

#[test]
fn traefik() {
    let line = json!({
        "ClientHost": "192.0.2.7", "DownstreamStatus": 429, "Duration": 81_234, "RequestHost": "shop.example.com",
        "RequestPath": "/find?a", "StartUTC": "2026-01-31T12:00:00.000123456Z", "time": "2026-01-31T12:00:01Z",
    });
    let cases = [
        (json!({}), "=status 429"),
        (
            json!({"ClientHost": "203.0.113.9, 192.0.2.7"}),
            "=status 429",
        ),
        (
            json!({"ClientHost": "10.0.0.1", "request_X-Forwarded-For": "192.0.2.7"}),
            "=status 429",
        ),
        (json!({"DownstreamStatus": 404}), "Harmless"),
    ];
    firewalls::check("traefik", &line, &cases);
}

#[test]
fn a_mapping_names_the_parts_of_its_own_line() {
    let all = site_down();
    let mapping = r"line = '^(?<at>\S+) probe (?<site>\S+)(?: because (?<why>.*))?'
        object = '/site'
        time = '/at'
        fields.reason = '/why'";
    let body = "2026-01-31T12:00:00Z probe zürich.example because é\n{\"log\": \"2026-01-31T12:00:00Z probe b\\n\"}";
    let found = lines(map(
        &all,
        &all.parse(mapping).unwrap(),
        json!({"agent": "x"}),
        body,
        NOW_MS,
    ));
    assert_eq!(
        found,
        [
            "zürich.example x DOWN 1769860800000 é",
            "b x DOWN 1769860800000"
        ]
    );
    for (wrong, expected) in [
        ("line = '(?<a>'", "unclosed group"),
        ("line = '(a)'", "name the parts"),
        ("line = 7", "write a regular expression"),
        ("line = '(?<a>.)'\nitems = '/a'", "line replaces items"),
    ] {
        let why = all.parse(&format!("object = '/a'\n{wrong}")).unwrap_err();
        assert!(why.contains(expected), "{why}");
    }
}
