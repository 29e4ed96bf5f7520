//! Lines as shippers, containers and clouds deliver them.

use std::io::Read as _;

use base64::{Engine as _, engine::general_purpose::STANDARD};

use super::{
    firewalls::{modsecurity_line, ours, read},
    *,
};

fn gzip(text: &str) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut encoder = flate2::read::GzEncoder::new(text.as_bytes(), flate2::Compression::fast());
    encoder.read_to_end(&mut packed).unwrap();
    packed
}

fn firehose(data: impl AsRef<[u8]>) -> String {
    json!({"requestId": "1", "records": [{"data": STANDARD.encode(data)}]}).to_string()
}

/// Bodies that have this line twice.
pub(super) fn wrapped_twice(line: &str) -> Vec<String> {
    let events = json!([{"id": "1", "message": line}, {"id": "2", "message": line}]);
    let subscription = json!({"messageType": "DATA_MESSAGE", "logEvents": events}).to_string();
    let test =
        json!({"messageType": "CONTROL_MESSAGE", "logEvents": [{"message": "Checking health"}]});
    let of_container = json!({"log": format!("{line}\n"), "stream": "stdout"});
    let mut bodies = vec![
        format!("{:#}", json!({"events": events})),
        format!("{test}{subscription}"),
        json!([line, line]).to_string(),
        firehose(format!("{line}\n{line}\n")),
        firehose(gzip(&subscription)),
        of_container.to_string().repeat(2),
        json!({"message": format!("2026-01-31T12:00:00.1Z stdout F {of_container}")})
            .to_string()
            .repeat(2),
        json!({"message": line, "log": {"offset": 7}})
            .to_string()
            .repeat(2),
        json!({"textPayload": line}).to_string().repeat(2),
    ];
    if let Ok(parsed @ Value::Object(_)) = serde_json::from_str(line) {
        let of_filebeat = json!({"log": {"offset": 7}, "host": {"name": "edge"}, "json": parsed});
        bodies.push(of_filebeat.to_string().repeat(2));
    }
    let prefixes = [
        "",
        "2026-01-31T12:00:00.000Z ",
        "2026-01-31T12:00:00.123456789+01:00 stdout F ",
        "web-1  | ",
        "web-1  | 2026-01-31T12:00:00Z ",
        "[pod/web-5d/nginx] ",
        "Jan  3 12:00:00 edge-1 nginx: ",
        "<190>Jan 31 12:00:00 edge-1 nginx[7]: ",
        "<134>Jan  3 12:00:00 haproxy[8]: ",
        "<134>1 2026-01-31T12:00:00.1+00:00 lb haproxy 8 - - ",
        "<10>1 2026-01-31T12:00:00Z edge-1 nginx - - [a b=\"\\]\"][c]  ",
    ];
    bodies.extend(prefixes.map(|prefix| format!("{prefix}{line}\r\n").repeat(2)));
    bodies
}

#[test]
fn a_wrapper_changes_nothing() {
    let access =
        r#"shop.example.com 192.0.2.7 - - [31/Jan/2026:12:00:00 +0000] "GET /find HTTP/1.1" 403 0"#;
    let without_site = access.split_once(' ').unwrap().1;
    for (tool, query, line) in [
        ("modsecurity", json!({}), &*modsecurity_line().to_string()),
        ("access-log", json!({}), access),
        (
            "access-log",
            json!({"object": "shop.example.com"}),
            without_site,
        ),
    ] {
        let plain = read(&ours(), tool, &query, line).concat();
        assert!(
            plain.starts_with("shop.example.com 0 192.0.2.7 /find"),
            "{plain}"
        );
        for body in wrapped_twice(line) {
            assert_eq!(read(&ours(), tool, &query, &body), [&*plain; 2], "{body}");
        }
    }
}

#[test]
fn a_wrapper_has_limits() {
    let nested = (0..9).fold(modsecurity_line(), |inner, _| json!({"log": inner}));
    let huge = STANDARD.encode(gzip(&" ".repeat(unwrap::firehose::MAX_RECORD_BYTES + 1)));
    for (body, expected) in [
        (nested.to_string(), "not understood"),
        (
            json!({"records": [{"data": "?"}]}).to_string(),
            "not Base64",
        ),
        (firehose(&gzip("{}")[..12]), "damaged gzip"),
        (
            json!({"records": [{"data": huge}]}).to_string(),
            "a record has more than",
        ),
        (
            json!({"records": vec![json!({"data": "?"}); 40]}).to_string(),
            "the records have more than",
        ),
    ] {
        let found = read(&ours(), "modsecurity", &json!({}), &body).concat();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_known_format_that_is_not_read_is_named() {
    let legacy = json!({
        "transaction": {"time": "2026/01/31 12:00:00", "remote_address": "192.0.2.7"}, "request": {"headers": {}},
        "audit_data": {"engine_mode": "On", "messages": ["SQL"]},
    });
    #[rustfmt::skip]
    let cases = [
        ("--a1b2c3d4-A--", "SecAuditLogFormat JSON"),
        ("---Xy12AbCd---H--", "SecAuditLogFormat JSON"),
        (&legacy.to_string(), "JsonLegacy"),
        (r#"{"class_uid": 6004, "http_request": {}}"#, "OCSF"),
        (r#"{"ClientRequestHost": "a", "ClientIP": "192.0.2.7"}"#, "add SecurityAction"),
        ("2026/01/31 12:00:00 [error] 7#7: *1 [client 192.0.2.7] ModSecurity: Access denied", "take its audit log"),
        ("2026/01/31 12:00:00 [error] 7#7: *1 open() failed", "take the access log"),
        ("[Sat Jan 31 12:00:00.123456 2026] [core:error] [pid 7] a, b", "take the access log"),
        ("2026/01/31 12:00:00.123\tINFO\thttp.log.access.log0\thandled request\t{}", "format json"),
        ("<134>Jan 31 12:00:00 haproxy[8]: Connect from 192.0.2.7:40000 to 10.0.0.1:80 (web/HTTP)", "option httplog"),
        ("#Fields: date time x-edge-location", "W3C"),
        ("https 2026-01-31T12:00:00.1Z app/shop/50dc 192.0.2.7:2817", "load balancer"),
    ];
    for (line, expected) in cases {
        let found = read(&ours(), "modsecurity2", &json!({}), line);
        assert!(
            found.len() == 1 && found[0].contains(expected),
            "{line}: {found:?}"
        );
    }
}
