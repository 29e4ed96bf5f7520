use std::collections::BTreeSet;

use common::schema::ObjectState;

use super::*;
use crate::policy::related::RelatedIncident;

#[test]
fn each_runbook_has_its_objects() {
    let config = crate::delivery::mail::tests::config();
    let shown = |runbooks: &[(&str, Option<&str>)]| -> Vec<String> {
        let states = runbooks.iter().map(|(id, _)| ObjectState {
            object_id: (*id).to_owned(),
            ..crate::delivery::mail::tests::state()
        });
        let mut notice = crate::delivery::mail::tests::notice(states.collect());
        for (item, (_, runbook)) in notice.items.iter_mut().zip(runbooks) {
            (item.runbook, item.contact) = (runbook.map(Into::into), None);
        }
        let guides = TemplateData::of(&config, &notice).guides.into_iter();
        let text = guides.map(|guide| format!("{:?} {:?}", guide.runbook, guide.objects));
        text.collect()
    };
    let all = [("a", Some("A")), ("b", Some("A"))];
    assert_eq!(shown(&all), [r#"Some("A") None"#]);
    let some = [
        ("a", Some("A")),
        ("b", None),
        ("c", Some("C")),
        ("d", Some("A")),
    ];
    let expected = [r#"Some("A") Some("a, d")"#, r#"Some("C") Some("c")"#];
    assert_eq!(shown(&some), expected);
    assert!(shown(&[("a", None), ("b", None)]).is_empty());
}

#[test]
fn agents_and_reason_fit_to_the_verdict() {
    let state = |verdict: &str, basis| ObjectState {
        verdict: verdict.to_owned(),
        basis,
        ..crate::delivery::mail::tests::state()
    };
    let cases = [
        (
            "UNDER_ATTACK",
            Basis::Votes,
            (Some(4), 5),
            Some("4 of 5 say so"),
        ),
        (
            "CLEAR",
            Basis::Override,
            (Some(0), 5),
            Some("0 of 5 say so"),
        ),
        ("DOWN", Basis::Votes, (None, 5), Some("5 reporting")),
        (
            "UNDETERMINED",
            Basis::Tie,
            (Some(0), 4),
            Some("4 reporting"),
        ),
        (
            "UNDETERMINED",
            Basis::NoQuorum,
            (Some(0), 1),
            Some("1 reporting"),
        ),
        (
            "UNDETERMINED",
            Basis::NoQuorum,
            (Some(0), 0),
            Some("none reporting"),
        ),
        (DELETED, Basis::Votes, (Some(0), 0), None),
    ];
    for (verdict, basis, votes, expected) in cases {
        let shown = agents(&state(verdict, basis), votes);
        assert_eq!(shown.as_deref(), expected, "{verdict} {basis:?}");
    }
    let deleted = crate::delivery::mail::tests::notice(vec![state(DELETED, Basis::Votes)]);
    assert_eq!(reason(&deleted.items[0]), "an operator has deleted it");
}

#[test]
fn numbers_and_durations_are_as_people_write_them() {
    for (number, shown) in [
        (0.0, "0"),
        (0.85, "0.85"),
        (1.5e300, "1.5e300"),
        (999.0, "999"),
        (48_000.4, "48,000"),
        (-1_234_567.0, "-1,234,567"),
    ] {
        assert_eq!(thousands(number), shown);
    }
    for (seconds, shown) in [
        (-5, "0 s"),
        (59, "59 s"),
        (60, "1 min"),
        (3_599, "59 min"),
        (3_600, "1 h"),
        (7_500, "2 h 5 min"),
        (172_800, "2 days"),
    ] {
        assert_eq!(lasted(seconds * 1_000), shown);
    }
}

#[test]
fn host_names_are_shown_as_people_write_them() {
    for (object_id, shown) in [
        ("xn--mnchen-3ya.example", "münchen.example"),
        (
            "www.xn--mnchen-3ya.example:8443",
            "www.münchen.example:8443",
        ),
        ("xn--.example", "xn--.example"),
        ("xn--mnchen-3ya.example/Shop", "xn--mnchen-3ya.example/Shop"),
        ("FRA-AMS", "FRA-AMS"),
    ] {
        assert_eq!(name(object_id), shown);
    }
}

/// The paths of all variables in `value`, such as `groups.title`.
fn variables(prefix: &str, value: &serde_json::Value, found: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        variables(prefix, item, found);
    }
    for (name, inner) in value.as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        match path.as_str() {
            "single" | "groups.objects" => variables("object.", inner, found),
            "object.override" | "object.acknowledgement" => variables("action.", inner, found),
            "object.fields" | "object.labels" => {}
            _ => variables(&format!("{path}."), inner, found),
        }
        found.insert(path);
    }
}

#[test]
fn the_manual_lists_all_variables() {
    use crate::delivery::mail::tests::{config, notice, overridden, state};

    let mut found = BTreeSet::new();
    for mut notice in [notice(vec![state()]), notice(vec![overridden()])] {
        notice.items[0].findings = vec![common::schema::AgentFinding {
            agent_id: "berlin".to_owned(),
            verdict: None,
            kind: Some("timeout".to_owned()),
            rate: None,
            at_ms: 0,
            first_rate: None,
            peak_ms: None,
            kind_number: Some(1),
        }];
        notice.items[0].summary.known_kinds = Some(0);
        notice.related = vec![RelatedIncident {
            application_id: "other".to_owned(),
            object_id: "shop.example.com".to_owned(),
            verdict: "DOWN".to_owned(),
            url: None,
        }];
        let view = serde_json::to_value(TemplateData::of(&config(), &notice)).unwrap();
        variables("", &view, &mut found);
    }
    let manual = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/reference/templates.md"
    );
    let manual = std::fs::read_to_string(manual).unwrap();
    let (_, table) = manual.split_once("## Variables").unwrap();
    let first_cells = table.lines().filter_map(|row| row.split('|').nth(1));
    let listed = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let listed: BTreeSet<String> = listed.map(|name| name.replace("[]", "")).collect();
    assert_eq!(listed, found);
}

/// The states topic and the journal can have such ids.
#[test]
fn the_query_in_an_id_is_not_shown() {
    let config = crate::delivery::mail::tests::config();
    let state = ObjectState {
        object_id: "shop.example/up?key=secret".to_owned(),
        ..crate::delivery::mail::tests::state()
    };
    let notice = crate::delivery::mail::tests::notice(vec![state]);
    let shown = serde_json::to_string(&TemplateData::of(&config, &notice)).unwrap();
    assert!(
        shown.contains("up?~") && !shown.contains("secret"),
        "{shown}"
    );
}
