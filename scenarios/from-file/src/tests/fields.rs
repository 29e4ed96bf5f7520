//! The fields of a rule file's reports are in the state.

use engine::schema::{Fields, ObjectState};
use serde_json::{Value, json};
use voting::processor::{Codecs, view};

use super::hosts::{HOST, HOUR_MS, Host, RULES, scenario};
use crate::File;

fn fields(state: ObjectState) -> Value {
    serde_json::to_value(state.fields).unwrap()
}

#[test]
fn each_field_comes_from_the_most_relevant_report_that_has_it() {
    let mut host = Host::new(RULES);
    for (agent_id, verdict, sent, expected) in [
        (
            "a",
            "CLEAN",
            json!({"reason": "none", "team": ""}),
            json!(null),
        ),
        (
            "a",
            "CLEAN",
            json!({"team": "old", "port": 0.5}),
            json!({"team": "old", "port": 0.5}),
        ),
        (
            "b",
            "CLEAN",
            json!({"team": "new"}),
            json!({"team": "new", "port": 0.5}),
        ),
        (
            "c",
            "SUSPECT",
            json!({"port": 443}),
            json!({"team": "new", "port": 443}),
        ),
        (
            "b",
            "CLEAN",
            json!({"port": 80}),
            json!({"team": "old", "port": 443}),
        ),
    ] {
        host.say(agent_id, verdict, sent);
        assert_eq!(fields(host.state()), expected);
    }
}

#[test]
fn false_and_zero_are_values() {
    let mut host = Host::new(&RULES.replace("fields = { ", r#"fields = { public = "boolean", "#));
    host.say("a", "CLEAN", json!({"public": false, "port": 0}));
    assert_eq!(fields(host.state()), json!({"public": false, "port": 0}));
}

#[test]
fn a_fresh_report_comes_before_an_expired_finding() {
    let mut host = Host::compromised(RULES);
    host.wait(2 * HOUR_MS);
    assert_eq!(fields(host.state()), json!({"team": "shop"}));
    host.say("inventory", "CLEAN", json!({"team": "data"}));
    assert_eq!(fields(host.state()), json!({"team": "data"}));
}

#[test]
fn a_field_lasts_until_the_end_of_the_incident() {
    let mut host = Host::compromised(RULES);
    assert_eq!(fields(host.published()), json!({"team": "shop"}));
    host.say("falco", "COMPROMISED", json!({}));
    host.wait(2 * HOUR_MS);
    assert_eq!(fields(host.state()), json!({"team": "shop"}));
    host.release();
    assert_eq!(fields(host.published()), json!({"team": "shop"}));
    assert_eq!(fields(host.state()), json!(null));
}

#[test]
fn an_open_incident_has_its_fields_without_the_schemas_of_its_reports() {
    let mut host = Host::compromised(RULES);
    host.0.commit();
    let encoder = common::avro::Encoder::new(host.0.register(99, engine::schema::STATE));
    let without_registry = Codecs::new(encoder).unwrap();
    let row = host.row();
    let state = view::state(
        &scenario(RULES),
        &without_registry,
        HOST,
        &row,
        host.0.now_ms(),
    );
    assert_eq!(fields(state.unwrap().unwrap()), json!({"team": "shop"}));
}

#[test]
fn a_state_has_the_first_fields_of_the_file() {
    let more = (0..Fields::MAX).map(|number| format!(", a{number} = 'text'"));
    let rules = RULES.replace(
        "\"number\"",
        &format!("'number'{}", String::from_iter(more)),
    );
    let described = File::parse(&rules).unwrap().describe();
    for part in [
        "these fields: team, port, a0, ",
        "a13\nwarning: ",
        "so a14 and those after it",
    ] {
        assert!(described.contains(part), "{described}");
    }
}

#[test]
fn only_verbatim_fields_and_links_keep_their_urls() {
    let url = format!("https://ann:pw@console.example/{}?id=7", "a".repeat(200));
    let declared = r#"fields = { attack = "verbatim", console = "link", "#;
    let mut host = Host::new(&RULES.replace("fields = { ", declared));
    host.say(
        "a",
        "SUSPECT",
        json!({"attack": url, "console": url, "team": url}),
    );
    let cleaned = &url.replace("ann:pw@", "")[..200];
    assert_eq!(
        fields(host.state()),
        json!({"attack": url, "console": url, "team": cleaned})
    );
    assert_eq!(host.state().field_roles.unwrap().links, ["console"]);
}

#[test]
fn a_state_says_which_fields_do_not_describe_its_problem() {
    let mut host = Host::new(RULES);
    host.say("a", "CLEAN", json!({"team": "shop", "port": 80}));
    assert_eq!(host.state().field_roles, None);
    for agent_id in ["b", "c"] {
        host.say(agent_id, "COMPROMISED", json!({"port": 443}));
    }
    assert_eq!(host.state().field_roles.unwrap().outvoted, ["team"]);
}
