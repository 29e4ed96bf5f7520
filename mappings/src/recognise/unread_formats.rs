//! Names the logs that people often have at hand, and that no shipped mapping reads. Each text says what to do instead.

use std::sync::LazyLock;

use regex_automata::meta::Regex;

use crate::split::{document::NodeRef, pattern::compile};

/// A pattern that only this format matches, and the advice.
const TEXT_FORMATS: [(&str, &str); 7] = [
    (
        r"^---?[0-9A-Za-z]+--?-?[A-Z]--$",
        "the native audit log of ModSecurity or Coraza: set SecAuditLogFormat JSON",
    ),
    (
        r"(?:ModSecurity|Coraza): (?:Warning|Access denied)",
        "an error log with messages of the firewall: take its audit log, with SecAuditLogFormat JSON",
    ),
    (
        r"^\d{4}/\d\d/\d\d [\d:]{8} \[\w+\] \d+#|^\[\w{3} \w{3} \d\d [\d:.]+ \d{4}\] \[",
        "the error log of nginx or Apache: take the access log",
    ),
    (
        r"\shttp\.log\.access\S*\s+handled request",
        "Caddy's console format: set `format json` in its `log` block",
    ),
    (
        r"^Connect from \S+ to \S+ \(\S+/\w+\)$",
        "HAProxy's log of connections, which has no requests: set `option httplog`",
    ),
    (
        r"^#Fields: ",
        "a W3C log, as of CloudFront or IIS: write a mapping with the key `line`",
    ),
    (
        r"^(?:https?|h2|grpcs|wss?) \d{4}-\S+ app/",
        "the access log of an AWS load balancer: take the log of AWS WAF, or write a mapping with the key `line`",
    ),
];

pub(crate) fn of_text(line: &str) -> Option<&'static str> {
    static FORMATS: LazyLock<[(Regex, &str); TEXT_FORMATS.len()]> = LazyLock::new(|| {
        TEXT_FORMATS.map(|(pattern, advice)| (compile(pattern).expect("a valid pattern"), advice))
    });
    let found = FORMATS.iter().find(|(pattern, _)| pattern.is_match(line));
    found.map(|(_, advice)| *advice)
}

pub(crate) fn of_json(value: NodeRef<'_>) -> Option<&'static str> {
    let has = |place: &[&str]| value.pointer(place).is_some();
    let time = value
        .pointer(&["transaction", "time"])
        .and_then(NodeRef::as_str);
    // ModSecurity 2 has the same fields, but its time begins with the day.
    if time.is_some_and(|time| time.find('/') == Some(4)) {
        Some(
            "Coraza's format JsonLegacy, which does not say what was blocked: set SecAuditLogFormat JSON",
        )
    } else if has(&["class_uid"]) && has(&["http_request"]) {
        Some("a log in the format OCSF: in Coraza, set SecAuditLogFormat JSON")
    } else if has(&["ClientRequestHost"]) && !has(&["Action"]) && !has(&["SecurityAction"]) {
        Some(
            "a log of Cloudflare without actions: add SecurityAction, SecurityActions and SecuritySources to the Logpush job",
        )
    } else {
        None
    }
}
