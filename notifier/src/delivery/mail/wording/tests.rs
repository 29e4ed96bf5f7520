use common::schema::Fields;

use super::*;
use crate::delivery::mail::{
    MailWriter,
    tests::{agent_notice, config, notice, state, storm},
};

const ALARM_WORDS: &str =
    "{% if single %}Switch {{ single.name }} off. {{ single.reason }}{% endif %}";

fn config_with(files: &[(&str, &str)]) -> (Config, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let config = Config {
        templates: (!files.is_empty()).then(|| folder.path().to_owned()),
        ..config()
    };
    (config, folder)
}

fn written(files: &[(&str, &str)], notice: &Notice) -> Wording {
    let (config, _folder) = config_with(files);
    let templates = MailTemplates::read(&config).unwrap();
    templates.write(&TemplateData::of(&config, notice)).unwrap()
}

fn with_fields(mut notice: Notice) -> Notice {
    let fields = Fields::new()
        .with("team", "<cards>\r\nBcc: x")
        .with("lost_amount", 1234.56);
    for item in &mut notice.items {
        item.state.fields = Some(fields.clone());
    }
    notice
}

#[test]
fn built_in_html_does_not_hide_an_own_text() {
    let alarm = notice(vec![state()]);
    let only_text = written(&[(TEXT, ALARM_WORDS)], &alarm);
    assert!(only_text.text.starts_with("Switch shop.example.com off."));
    assert_eq!(only_text.html, None);
    let both = written(&[(TEXT, "text"), (HTML, "html")], &alarm);
    assert_eq!(both.html.as_deref(), Some("html"));
    let only_html = written(&[(HTML, "html")], &alarm);
    assert_eq!(only_html.text, written(&[], &alarm).text);
}

#[test]
fn an_own_subject_is_one_line() {
    let alarm = with_fields(notice(vec![state()]));
    let subject = |template| written(&[(SUBJECT, template)], &alarm).subject;
    assert_eq!(
        subject("{% if single %}{{ single.fields.team }}:\r\n{{ single.name }}{% endif %}\r\n"),
        "<cards>\u{fffd}\u{fffd}Bcc: x: shop.example.com"
    );
    assert_eq!(subject("\n"), written(&[], &alarm).subject);
}

#[test]
fn wording_for_alarms_is_not_used_for_agents() {
    let own = [TEXT, HTML, SUBJECT].map(|name| (name, ALARM_WORDS));
    for about_agents in [agent_notice(Vec::new()), agent_notice(vec![state()])] {
        let (with_own, built_in) = (written(&own, &about_agents), written(&[], &about_agents));
        assert_eq!(with_own.subject, built_in.subject);
        assert_eq!(with_own.text, built_in.text);
        assert_eq!(with_own.html, built_in.html);
    }
}

#[test]
fn an_edited_copy_of_the_built_in_text_is_used_for_agents() {
    let copy = concat!("Hello\n", include_str!("../../../../templates/mail.txt"));
    let silent = agent_notice(Vec::new());
    let expected = format!("Hello\n{}", written(&[], &silent).text);
    assert_eq!(written(&[(TEXT, copy)], &silent).text, expected);
}

#[test]
fn the_built_in_mail_shows_the_fields() {
    let one = written(&[], &with_fields(notice(vec![state()])));
    assert!(
        one.text.contains("\nLost amount: 1234.56\n"),
        "{}",
        one.text
    );
    assert!(one.text.contains("\nTeam:        <cards>"), "{}", one.text);
    let html = one.html.unwrap();
    assert!(html.contains("<th>Team</th><td>&lt;cards&gt;"), "{html}");
    let several = written(&[], &with_fields(storm()));
    for part in [several.text, several.html.unwrap()] {
        assert_eq!(part.matches("; lost amount: 1234.56").count(), 4, "{part}");
    }
}

#[test]
fn a_missing_field_is_empty() {
    let own = "{% if single %}{{ single.fields.team or 'nobody' }}{{ single.fields.x }}{% endif %}";
    assert_eq!(
        written(&[(TEXT, own)], &notice(vec![state()])).text,
        "nobody"
    );
}

#[test]
fn a_template_can_compute_with_a_field() {
    let own = "{% if single %}{{ single.fields.lost_amount | round(1) }}{% endif %}";
    let alarm = with_fields(notice(vec![state()]));
    assert_eq!(written(&[(TEXT, own)], &alarm).text, "1234.6");
}

#[test]
fn the_test_mail_shows_own_templates_and_their_errors() {
    let test_mail = |files: &[(&str, &str)]| {
        let (config, _folder) = config_with(files);
        let notice = Notice::test("", &Routes::default(), 0);
        let to = "a@example.com".parse().unwrap();
        MailWriter::new(&config).unwrap().write_test(&notice, &to)
    };
    let mail = test_mail(&[(TEXT, ALARM_WORDS), (SUBJECT, "Switch")]).unwrap();
    assert_eq!(mail.subject, "[site-attack] TEST: Switch");
    let text = String::from_utf8(mail.bytes).unwrap();
    assert!(text.contains("Switch test-of-the-notifier off."), "{text}");
    let mixed = "{% for o in groups[0].objects %}{{ o.fields.team[:3] }} {{ o.fields.kepper }} \
        {{ '%.2f' | format(o.fields.a + o.fields.b) }} {{ o.fields.c | round }}{% endfor %}";
    let mail = test_mail(&[(SUBJECT, mixed)]).unwrap();
    assert_eq!(mail.subject, "[site-attack] TEST: (te (kepper) 2.00 1");
    let fails_for_alarms = "{% if single and not single.is_over %}{{ mistake }}{% endif %}";
    let error = test_mail(&[(TEXT, fails_for_alarms)]).unwrap_err();
    assert!(format!("{error:#}").contains(TEXT), "{error:#}");
}

#[test]
fn a_text_that_the_html_includes_is_escaped_once() {
    let alarm = with_fields(notice(vec![state()]));
    let team = "{% macro team(one) %}{{ one.fields.team }}{% endmacro %}\
        {% if single %}{{ team(single) }}{% endif %}";
    for html in [
        "<pre>{% include 'mail.txt' %}</pre>",
        "<pre>{% include 'chat.txt' %}</pre>",
        "<pre>{% include 'subject.txt' %}</pre>",
        "{% set text %}{% include 'mail.txt' %}{% endset %}<pre>{{ text }}</pre>",
        "{% from 'mail.txt' import team %}<pre>{% if single %}{{ team(single) }}{% endif %}</pre>",
    ] {
        let wording = written(&[(TEXT, team), (HTML, html), (SUBJECT, team)], &alarm);
        let html = wording.html.unwrap();
        assert!(
            html.contains("&lt;cards&gt;") && !html.contains("<cards>"),
            "{html}"
        );
        assert!(wording.text.starts_with("<cards>"), "{}", wording.text);
    }
}

#[test]
fn the_built_in_mail_says_how_to_release_a_held_alarm() {
    let mut held = state();
    held.why = Some(format!(
        "UNDER_ATTACK {}",
        "is held until an operator releases it"
    ));
    for (states, expected) in [
        (vec![held.clone()], "choose Release on its page"),
        (vec![held, state()], "Held alarms stay until"),
    ] {
        let mail = written(&[], &notice(states));
        for part in [mail.text, mail.html.unwrap()] {
            assert!(part.contains(expected), "{part}");
        }
    }
}
