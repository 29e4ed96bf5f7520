use super::*;
use crate::routing::routes::tests::parse;

const MAIL: &str = "'a@example.com'";
const HOOK: &str = "'webhook+https://a.example/s3cret'";
const KEYED: &str = "'webhook+https://a.example/#receiver=s3cret'";
const ALERTMANAGER: &str = "'alertmanager+https://a.example'";

/// Checks a file whose routes all have these `recipients`. `keys` has `|` between routes, and `;` between keys. An empty
/// `expected` stands for no mistake.
fn check(recipients: &str, keys: &str, expected: &str) {
    let routes = keys.split('|').enumerate().map(|(name, keys)| {
        let keys = keys.replace(';', "\n");
        format!("[[routes]]\nname = '{name}'\nrecipients = [{recipients}]\n{keys}\n")
    });
    let mistakes = match parse(&routes.collect::<String>()) {
        Ok(routes) => Routes::new(routes).unused_keys(),
        Err(errors) => errors,
    };
    let is_right = match &mistakes[..] {
        [] => expected.is_empty(),
        [only] => !expected.is_empty() && only.contains(expected) && !only.contains("s3cret"),
        _ => false,
    };
    assert!(is_right, "{recipients} {keys}: {mistakes:?}");
}

#[test]
fn selectors_must_select_something() {
    for (keys, expected) in [
        ("", ""),
        ("objects = []", "objects is empty"),
        ("transitions = []", "transitions is empty"),
        ("applications = []", "applications is empty"),
        ("objects = []; outages = true", ""),
        ("objects = []; transitions = []; agents = true", ""),
        ("objects = []; agents = true; after = '5m'", ""),
        ("objects = []; outages = true; after = '5m'", "after has no"),
        (
            "objects = []; agents = true; transitions = ['* -> A']",
            "transitions has no",
        ),
        (
            "objects = ['a']; agents = true; transitions = []",
            "objects has no",
        ),
        ("fields = { team = ['a', 1, 0.5, true] }", ""),
        ("fields = {}", "the table is empty"),
        ("fields = { team = [] }", "team is empty"),
        ("fields = { team = { a = 1 } }", "team: write a text"),
        (
            "fields = { team = 'a' }; objects = []; agents = true",
            "fields has no",
        ),
        ("transitions = ['DOWN -> DOWN']", "does not change"),
        ("objects = ['.*shop.*']", "regular expression"),
        ("objects = ['www.*example.com']", "regular expression"),
        ("objects = ['^(a).example$']", "regular expression"),
        ("objects = ['.example.com']", "*.example.com"),
        ("objects = ['']", "matches no site"),
        ("objects = ['!a.example']", "does not exclude"),
        ("objects = ['a.example, b.example']", "is one name"),
        (
            "objects = ['10.0.0.*', 'shop.*.com', '{a,b}.example', '*', 'disk ?C:)']",
            "",
        ),
    ] {
        check(MAIL, keys, expected);
    }
}

#[test]
fn a_key_needs_a_recipient_that_uses_it() {
    let both = format!("{MAIL}, {ALERTMANAGER}");
    for (recipients, keys, expected) in [
        (MAIL, "severity = 'page'", "labels applies only"),
        (MAIL, "labels = { team = 'web' }", "labels applies only"),
        (MAIL, "receiver = 's3cret'", "receiver applies only"),
        (MAIL, "time_zone = 'UTC'; same_subject = true", ""),
        (&both, "severity = 'page'; auto_submitted = false", ""),
        (HOOK, "severity = 'page'; receiver = 'a'", ""),
        (
            HOOK,
            "template = 'slack'; severity = 'page'",
            "labels applies only",
        ),
        (
            HOOK,
            "template = 'slack' | severity = 'page'",
            "labels applies only",
        ),
        (
            HOOK,
            "template = 'slack'; receiver = '#ops'",
            "receiver applies only",
        ),
        (HOOK, "template = 'slack'; time_zone = 'UTC'", ""),
        (HOOK, "time_zone = 'UTC'", "time_zone applies only"),
        (HOOK, "same_subject = true", "same_subject applies only"),
        (
            HOOK,
            "auto_submitted = false",
            "auto_submitted applies only",
        ),
        (ALERTMANAGER, "receiver = 'team'", "receiver applies only"),
        (KEYED, "template = 'ntfy'", ""),
        (KEYED, "template = 'teams'", "#receiver= applies only"),
    ] {
        check(recipients, keys, expected);
    }
}

#[test]
fn a_value_must_not_be_replaced_by_another() {
    for (recipients, keys, expected) in [
        (
            HOOK,
            "severity = 'a'; labels = { severity = 'b' }",
            "labels has it too",
        ),
        (HOOK, "severity = 'a' | severity = 'b'", ""),
        (HOOK, "template = 'slack' | template = 'slack' |", ""),
        (
            HOOK,
            "template = 'slack' | template = 'teams'",
            "differ in template",
        ),
        (
            HOOK,
            "receiver = 's3cret' | receiver = 'b'",
            "differ in receiver",
        ),
        (
            HOOK,
            "template = 'ntfy'; receiver = 'a' | template = 'ntfy'; receiver = 'b'",
            "",
        ),
        (
            MAIL,
            "time_zone = 'UTC' | time_zone = 'Asia/Tokyo'",
            "differ in time_zone",
        ),
        (
            MAIL,
            "same_subject = true | same_subject = false",
            "differ in same_subject",
        ),
        (
            HOOK,
            "template = 'slack' | template = 'slack'; pager = true",
            "an earlier route",
        ),
        (KEYED, "receiver = 'other'", "the URL has #receiver="),
        (
            KEYED,
            "template = 'pagerduty'; pager = false",
            "always a pager",
        ),
        (
            KEYED,
            "template = 'pagerduty'; severity = 'low'",
            "as critical",
        ),
        (KEYED, "template = 'pagerduty'; severity = 'info'", ""),
    ] {
        check(recipients, keys, expected);
    }
}
