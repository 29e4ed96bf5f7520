//! The shipped mappings for access logs, and mappings for lines of text.

use std::collections::BTreeSet;

use super::{
    firewalls::{ours, read},
    *,
};

const TIME: &str = "[31/Jan/2026:13:00:00 +0100]";

#[test]
fn an_access_log_that_cannot_count_says_why() {
    let line = |status| format!(r#"192.0.2.7 - - {TIME} "GET / HTTP/1.1" {status} 0"#);
    for (tool, line, expected) in [
        ("access-log", line(200), "Unclear(\"the log names no site"),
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

/// The different attacks, and the warnings, if 60 refused requests of one scanner pass through many servers of a cloud.
fn scanned_through_a_cloud(all: &Hooks) -> (BTreeSet<String>, String) {
    let line = |number| {
        format!(
            r#"192.0.2.{number} - - {TIME} "GET / HTTP/1.1" 403 0 "-" "-" "203.0.113.9, 198.51.100.80""#
        )
    };
    let body = Vec::from_iter((0..60).map(line)).join("\n");
    let mut found = read(all, "access-log", &json!({"object": "shop"}), &body);
    let warnings = found.split_off(60).concat();
    (BTreeSet::from_iter(found), warnings)
}

#[test]
fn unknown_proxies_cause_a_warning_until_they_are_trusted() {
    let (attacks, warnings) = scanned_through_a_cloud(&ours());
    assert_eq!(attacks.len(), 60);
    assert!(warnings.contains("--trusted-proxy"), "{warnings}");

    let trusted = ["192.0.2.0/16", "198.51.100.80"].map(|text| parse_proxy(text).unwrap());
    let (attacks, warnings) = scanned_through_a_cloud(&ours().with_proxies(&trusted));
    assert_eq!(Vec::from_iter(attacks), ["shop 0 203.0.113.9 / status 403"]);
    assert_eq!(warnings, "");
    assert!(parse_proxy("0.0.0.0/0").is_err() && parse_proxy("example.com").is_err());
}

#[test]
fn a_balancer_whose_clients_count_as_one_causes_a_warning() {
    // How a line begins and ends, with X for the client, and a part of the warning.
    for (start, end, expected) in [
        ("10.0.0.1", "", "look like proxies"),
        ("unix:", "", "look like proxies"),
        ("192.0.2.1", r#" "-" "-" "X""#, "--trusted-proxy"),
        ("X 192.0.2.1", "", "many sites are addresses"),
        ("192.0.2.1 X", "", ""),
    ] {
        let line = |client| {
            let line = format!("{start} - - {TIME} \"GET / HTTP/1.1\" 200 0{end}\n");
            line.replace('X', &format!("203.0.113.{client}"))
        };
        let body = String::from_iter((0..250).map(line));
        let mut found = read(&ours(), "access-log", &json!({"object": "shop"}), &body);
        let warnings = found.split_off(250).concat();
        assert!(
            warnings.contains(expected) && warnings.is_empty() == expected.is_empty(),
            "{start}: {warnings}"
        );
    }
}

#[test]
fn messages_cause_a_warning_only_if_no_request_is_among_them() {
    let messages = "2026/01/31 12:00:00 [error] 7#7: *1 open() failed\n".repeat(150);
    let request = format!("192.0.2.7 - - {TIME} \"GET / HTTP/1.1\" 200 0\n");
    let warns = |body: String| {
        let found = read(&ours(), "access-log", &json!({"object": "shop"}), &body);
        found.concat().contains("follow the access log")
    };
    assert!(!warns(format!("{messages}{request}{messages}")));
    assert!(warns(messages.repeat(2)));
}

#[test]
fn a_long_connection_is_no_wrong_clock() {
    let line = |status| {
        format!("192.0.2.7 - - [29/Jan/2026:12:00:00 +0000] \"GET /socket HTTP/1.1\" {status} 0")
    };
    let query = json!({"object": "shop", "requests": 500});
    for status in [0, 101] {
        assert_eq!(
            read(&ours(), "access-log", &query, &line(status)),
            ["Harmless"]
        );
    }
    assert_eq!(
        read(&ours(), "access-log", &query, &line(403))[0],
        "TooLate"
    );
}
