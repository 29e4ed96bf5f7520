use common::process::config::{ConfigError, try_parse};
use expect_test::expect_file;
use itertools::Itertools as _;

use super::*;
use crate::{
    delivery::alerts,
    delivery::mail::tests::{agent_notice, config, large_storm, notice, state, storm},
    policy::notice::AlertIdentity,
    routing::HttpEndpoint,
};

const NAMES: [&str; 5] = ["slack", "mattermost", "teams", "pagerduty", "ntfy"];

fn bodies(name: &str, mut notice: Notice) -> Vec<Value> {
    notice.receiver = Some("receiver".to_owned());
    requests(&config(), &format!("{{% include '{name}' %}}"), &notice).unwrap()
}

/// The mistakes of a route with this template. The file `own.j2` has the text `own`.
fn errors(to: &str, template: &str, own: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("routes.toml");
    let route = format!("[[routes]]\nname = 'a'\nrecipients = ['{to}']\ntemplate = '{template}'");
    std::fs::write(&path, route).unwrap();
    std::fs::write(folder.path().join("own.j2"), own).unwrap();
    match try_parse::<Config>(vec!["notifier".into(), "--routes".into(), path.into()]) {
        Ok(_) => String::new(),
        Err(ConfigError::Invalid(errors)) => errors.concat(),
        Err(ConfigError::Clap(error)) => panic!("{error}"),
    }
}

#[test]
fn requests_are_as_checked_in() {
    for name in NAMES {
        let all = [notice(vec![state()]), storm()].map(|notice| bodies(name, notice));
        let text = all.concat().iter().map(|b| format!("{b:#}\n")).join("");
        expect_file![format!("../../../golden/{name}.json")].assert_eq(&text);
    }
}

#[test]
fn templates_are_tried_at_the_start() {
    let hook = "webhook+https://chat.example.com/s3cret";
    for name in NAMES {
        let receiver = match name {
            "pagerduty" | "ntfy" => "#receiver=a",
            _ => "",
        };
        assert_eq!(errors(&format!("{hook}{receiver}"), name, ""), "");
    }
    assert_eq!(
        errors(hook, "own.j2", r#"{"a": {{ subject | tojson }}}"#),
        ""
    );
    for (to, template, own, expected) in [
        (hook, "ntfy", "", "#receiver=TOPIC"),
        (hook, "pagerduty", "", "#receiver=INTEGRATION_KEY"),
        (hook, "slak", "", "slack, mattermost"),
        (hook, "other.j2", "", "other.j2"),
        (hook, "own.j2", "", "empty"),
        (hook, "own.j2", "{{ subject", "syntax"),
        (hook, "own.j2", "{{ subjekt | tojson }}", "undefined"),
        (hook, "own.j2", "{{ single.name | tojson }}", "undefined"),
        (hook, "own.j2", r#"{"a": "{{ subject }}"}"#, "tojson"),
        (hook, "own.j2", &"1 ".repeat(60_000), "more than"),
        (
            hook,
            "own.j2",
            "{%- autoescape true %}{% include 'chat.txt' %}{% endautoescape %}",
            "text | escape",
        ),
        ("a@example.com", "slack", "", "webhook"),
    ] {
        let why = errors(to, template, own);
        assert!(
            why.contains(expected) && !why.contains("s3cret"),
            "{template} {own}: {why}"
        );
    }
}

#[test]
fn texts_of_users_stay_text() {
    let mut state = state();
    state.object_id = "\"``` <!channel> <https://a.example|b> @all\n[c](d)".to_owned();
    let body = |name| bodies(name, notice(vec![state.clone(), state.clone()])).remove(0);
    let slack = body("slack");
    assert!(!slack["text"].as_str().unwrap().contains('<'), "{slack}");
    for block in slack["blocks"].as_array().unwrap() {
        let is_plain = block["text"]["type"] == "plain_text";
        assert!(
            is_plain || !block.to_string().contains("channel"),
            "{block}"
        );
    }
    // Every second part is code.
    let mattermost = body("mattermost")["text"]
        .as_str()
        .unwrap()
        .replace("```", "`");
    let outside = mattermost.split('`').step_by(2).join("");
    assert_eq!(
        outside,
        "#### \n\n[Open the page](https://states.example.com)"
    );
    assert!(!mattermost.contains('<'), "{mattermost}");
    let teams = body("teams");
    let blocks = teams["attachments"][0]["content"]["body"]
        .as_array()
        .unwrap();
    assert!(blocks.iter().all(|block| block["type"] == "RichTextBlock"));
}

#[test]
fn a_storm_with_long_texts_fits_into_each_service() {
    let mut storm = large_storm();
    for (number, item) in storm.items.iter_mut().enumerate() {
        item.state.object_id = format!("{number}{}", "😀".repeat(120));
        item.runbook = Some(format!("{number}{}", "😀".repeat(240)));
    }
    let body = |name| bodies(name, storm.clone()).remove(0);
    let length = |text: &Value| text.as_str().unwrap().chars().count();
    assert!(length(&body("slack")["blocks"][0]["text"]["text"]) <= 150);
    assert!(length(&body("slack")["blocks"][1]["text"]["text"]) <= 3_000);
    assert!(length(&body("mattermost")["text"]) <= 4_000);
    assert!(body("teams").to_string().len() < 24_000);
    assert!(body("ntfy")["message"].as_str().unwrap().len() < 4_096);
    let events = bodies("pagerduty", storm.clone());
    let keys = events.iter().map(|event| event["dedup_key"].to_string());
    assert_eq!(keys.filter(|key| key.len() <= 255).unique().count(), 60);
}

#[test]
fn chats_and_pagers_say_what_is_wrong_with_an_agent() {
    for notice in [Vec::new(), vec![state()]].map(agent_notice) {
        for name in NAMES {
            let sent = Value::from(bodies(name, notice.clone())).to_string();
            assert!(sent.contains("edge-2 has been silent for more"), "{sent}");
        }
    }
}

#[test]
fn each_alert_of_a_pager_has_its_own_key() {
    let event = |since_ms, is_acknowledgement| {
        let mut notice = notice(vec![state()]);
        let item = &mut notice.items[0];
        item.is_acknowledgement = is_acknowledgement;
        item.alert = Some(AlertIdentity {
            since_ms,
            ..AlertIdentity::of("UNDER_ATTACK")
        });
        let body = bodies("pagerduty", notice).remove(0);
        format!("{} {}\n", body["event_action"], body["dedup_key"])
    };
    let events = [
        event(None, false),
        event(Some(1), false),
        event(Some(1), true),
        event(Some(2), false),
    ];
    // An upgrade must not change these keys, or open alerts are never resolved.
    expect_test::expect![[r#"
        "trigger" "d9e59331-e140-5997-b0d6-0720377af110"
        "trigger" "5eaed551-b19f-52d5-be9e-3ca4d5f4651e"
        "acknowledge" "5eaed551-b19f-52d5-be9e-3ca4d5f4651e"
        "trigger" "5bdb003e-83e0-5b18-9a0b-be512baaa098"
    "#]]
    .assert_eq(&events.concat());
}

#[test]
fn a_webhook_can_escape_an_included_text_for_html() {
    let mut state = state();
    state.evidence.as_mut().unwrap().kind = Some("<img>".to_owned());
    let template = "{% set text %}{% include 'chat.txt' %}{% endset %}\
        {% set html %}<p>{{ text | escape }}</p>{% endset %}{{ html | tojson }}";
    let html = requests(&config(), template, &notice(vec![state])).unwrap()[0].to_string();
    assert!(
        html.contains("<p>") && html.contains("&lt;img&gt;"),
        "{html}"
    );
}

#[test]
fn no_message_has_the_login_of_the_api_url() {
    let config = Config {
        api_url: Some("https://me:s3cret@states.example.com".to_owned()),
        ..config()
    };
    let hook = HttpEndpoint::Webhook("https://a.example".parse().unwrap());
    for notice in [notice(vec![state()]), storm(), agent_notice(Vec::new())] {
        let variables = serde_json::to_value(TemplateData::of(&config, &notice)).unwrap();
        for sent in [variables, alerts::encode(&config, &hook, &notice)] {
            let sent = sent.to_string();
            assert!(
                sent.contains("https://states.example.com/") && !sent.contains("s3cret"),
                "{sent}"
            );
        }
    }
}
