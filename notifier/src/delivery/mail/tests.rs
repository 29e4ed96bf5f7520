use std::path::Path;

use common::schema::{
    Basis, Cause, Evidence, FieldRoles, Fields, ObjectState, Override, Taken, Vote,
};
use expect_test::expect_file;

use super::*;
use crate::policy::{
    NotificationPolicy, Timing,
    notice::{NoticeEntry, NoticeItem},
    pending::MissedIncidents,
};
use crate::routing::routes::{Route, Routes};

const SINCE: i64 = 1_769_860_800_250;

/// shop.example.com has just come under attack.
pub(crate) fn state() -> ObjectState {
    let vote = |agent: &str, verdict: &str, before: i64| Vote {
        agent_id: agent.to_owned(),
        verdict: verdict.to_owned(),
        weight: 1,
        observed_at_ms: SINCE - before,
        sequence: 7,
    };
    ObjectState {
        object_id: "shop.example.com".to_owned(),
        scenario: "site-attack".to_owned(),
        verdict: "UNDER_ATTACK".to_owned(),
        previous_verdict: Some("CLEAR".to_owned()),
        basis: Basis::Votes,
        cause: Cause::Vote,
        since_ms: SINCE,
        version: 3,
        votes: vec![
            vote("agent-01", "UNDER_ATTACK", 12),
            vote("agent-02-frankfurt", "UNDER_ATTACK", 1_500),
            vote("agent-03", "CLEAR", 42_000),
        ],
        override_: None,
        severity: None,
        evidence: Some(Evidence {
            kind: Some("http-flood".to_owned()),
            peak_rate: Some(48_000),
            exact_peak_rate: None,
        }),
        acknowledgement: None,
        silence: None,
        verdict_since_ms: None,
        why: None,
        unit: None,
        kept_until_ms: None,
        reason: None,
        fields: None,
        field_roles: None,
        incident: None,
    }
}

pub(crate) fn overridden() -> ObjectState {
    ObjectState {
        verdict: "CLEAR".to_owned(),
        previous_verdict: Some("UNDER_ATTACK".to_owned()),
        basis: Basis::Override,
        cause: Cause::Override,
        version: 4,
        override_: Some(Override {
            verdict: "CLEAR".to_owned(),
            operator: Some("Zoë".to_owned()),
            note: Some("a load test, <not> an attack".to_owned()),
            set_at_ms: SINCE - 5,
            expires_at_ms: Some(SINCE + 3_600_000),
            ends_with_incident: false,
        }),
        ..state()
    }
}

fn silent() -> ObjectState {
    ObjectState {
        verdict: "UNDETERMINED".to_owned(),
        previous_verdict: None,
        basis: Basis::NoQuorum,
        cause: Cause::Expiry,
        version: 1,
        votes: Vec::new(),
        ..state()
    }
}

/// A state in which every text from outside contains line breaks, HTML and a character that reverses the direction of
/// the text.
fn hostile() -> ObjectState {
    let evil = "x\r\nBcc: victim@example.com\r\n\r\n<script>alert(1)</script>\u{202e}";
    let mut state = state();
    state.object_id = evil.to_owned();
    state.verdict = evil.to_owned();
    state.previous_verdict = Some(evil.to_owned());
    state.scenario = evil.to_owned();
    state.votes[0].agent_id = evil.to_owned();
    state.votes[0].verdict = evil.to_owned();
    state.override_ = Some(Override {
        verdict: evil.to_owned(),
        operator: Some(evil.to_owned()),
        note: Some(evil.repeat(50)),
        set_at_ms: i64::MAX,
        expires_at_ms: Some(i64::MIN),
        ends_with_incident: false,
    });
    state
}

/// A notice about these states, which begins or ends an incident.
pub(crate) fn notice(states: Vec<ObjectState>) -> Notice {
    let is_alone = states.len() == 1;
    let items = states.iter().map(|state| {
        let mut state = state.clone();
        let agree = state.votes.iter().filter(|v| v.verdict == state.verdict);
        let agents = (agree.count(), state.votes.len());
        if !is_alone {
            state.votes.clear();
        }
        NoticeItem {
            has_expired: false,
            known: None,
            started_ms: state.since_ms - 840_000,
            changed_ms: state.since_ms,
            paused_ms: None,
            taken: None,
            findings: Vec::new(),
            summary: Default::default(),
            alert: None,
            replaced: None,
            is_acknowledgement: false,
            subject: Default::default(),
            lost_alarm: None,
            earlier: None,
            evidence: state.evidence.clone(),
            present: None,
            agents,
            counted_ms: Some(state.since_ms),
            runbook: Some("https://wiki.example.com/attacks".to_owned()),
            contact: Some("network desk, 4711".to_owned()),
            state,
        }
    });
    Notice {
        at_ms: SINCE + 10_000,
        is_reminder: false,
        items: items.collect(),
        covers: states
            .iter()
            .map(|state| NoticeEntry {
                object_id: state.object_id.clone(),
                verdict: state.verdict.clone(),
                is_open: state.verdict != "CLEAR",
                ..NoticeEntry::default()
            })
            .collect(),
        ..Notice::default()
    }
}

pub(crate) fn config() -> Config {
    let args = [
        "notifier",
        "--to=on-call@example.com",
        "--from=Site attack <site-attack@example.com>",
        "--api-url=https://states.example.com",
        "--time-zone=Europe/Berlin",
    ];
    common::process::config::try_parse(args.map(Into::into).into()).unwrap()
}

fn writer_with(templates: &Path) -> Result<MailWriter> {
    let templates = Some(templates.to_owned());
    MailWriter::new(&Config {
        templates,
        ..config()
    })
}

pub(crate) fn writer() -> MailWriter {
    MailWriter::new(&config()).unwrap()
}

fn to() -> Mailbox {
    "On call <on-call@example.com>".parse().unwrap()
}

/// Three sites are under attack, and one is clear again.
pub(crate) fn storm() -> Notice {
    let site = |id: &str, verdict: &str| ObjectState {
        object_id: id.to_owned(),
        verdict: verdict.to_owned(),
        ..state()
    };
    let mut storm = notice(vec![
        site("shop.example.com", "UNDER_ATTACK"),
        site("blog.example.com", "UNDER_ATTACK"),
        site("api.example.com", "UNDER_ATTACK"),
        site("www.example.com", "CLEAR"),
    ]);
    storm.threads = vec![SINCE - 600_000];
    storm.others_open = 2;
    storm
}

/// The first notice about these states, a silent agent and, if there are states, one that disagrees.
pub(crate) fn agent_notice(states: Vec<ObjectState>) -> Notice {
    let refusal =
        serde_json::json!({"at_ms": SINCE - 9_000, "reason": "the token <b>is</b>\nunknown"});
    let mut agents = vec![serde_json::json!({
        "agent_id": "edge-2", "max_silence_ms": 300_000, "silent": true,
        "last_heard_ms": SINCE - 301_000, "last_refusal": refusal,
    })];
    agents.extend(states.first().map(|_| serde_json::json!({
        "agent_id": "edge-3", "max_silence_ms": 300_000, "disagrees": true, "alone": 1_200, "last_heard_ms": SINCE,
    })));
    let list = serde_json::json!({"agents": agents, "truncated": false, "partial": false});
    let routes = Routes::new(vec![Route::everything("all", config().to)]);
    let mut policy = NotificationPolicy::new(Timing::default(), routes, []);
    policy.agents(serde_json::from_value(list).unwrap(), SINCE + 1_000);
    for state in states {
        policy.state(state, SINCE + 1_000);
    }
    policy.due(SINCE + 4_000, |_, _| ()).remove(0).1
}

/// Sixty sites are under attack, and an operator has acknowledged some of them.
pub(crate) fn large_storm() -> Notice {
    let names = ["shop", "blog", "api", "www", "pay", "login"];
    let sites = (1..=60_i64)
        .zip(names.iter().cycle())
        .map(|(n, name)| ObjectState {
            object_id: match n {
                59 => "xn--mnchen-3ya.example".to_owned(),
                _ => format!("{name}-{n}.example.com"),
            },
            evidence: Some(Evidence {
                kind: Some(
                    if n % 4 == 0 {
                        "syn-flood"
                    } else {
                        "http-flood"
                    }
                    .to_owned(),
                ),
                peak_rate: Some(500 + 13 * n * n),
                exact_peak_rate: None,
            }),
            ..state()
        });
    let mut storm = notice(sites.collect());
    for item in &mut storm.items {
        item.changed_ms = item.started_ms;
    }
    for item in &mut storm.items[..12] {
        item.taken = Some(Taken {
            operator: Some("ann".to_owned()),
            note: None,
            at_ms: SINCE,
        });
    }
    storm
}

/// The mail about `notice`, without the line breaks of its encoding.
fn written(notice: &Notice) -> String {
    let text = String::from_utf8(writer().write(notice, &to()).unwrap().bytes).unwrap();
    text.replace("=\r\n", "")
}

#[test]
fn a_mail_about_several_objects_says_who_has_released_them() {
    let ended = |id: &str, why: String| ObjectState {
        object_id: id.to_owned(),
        verdict: "CLEAR".to_owned(),
        why: Some(why),
        ..state()
    };
    let text = written(&notice(vec![
        ended("web-1", "released by ann".to_owned()),
        ended("db-1", "no votes for trouble".to_owned()),
    ]));
    // Once in the text, and once in the HTML.
    assert_eq!(text.matches("; released by ann").count(), 2, "{text}");
    assert!(!text.contains("no votes for trouble"), "{text}");
}

#[test]
fn a_storm_has_its_sum_then_the_ten_strongest_then_names() {
    let mut storm = large_storm();
    let text = written(&storm);
    let (plain, _) = text.split_once("<!DOCTYPE").unwrap();
    let parts = [
        "989,530/s in all, at their peaks",
        "12 acknowledged by ann",
        "login-60.example.com, syn-flood 47,300/s",
        "m=C3=BCnchen.example, http-flood",
        "api-51.example.com, http-flood",
        "blog-50.example.com\r\n",
        "shop-1.example.com\r\n",
    ];
    let places = parts.map(|part| plain.find(part).expect(part));
    assert!(places.is_sorted(), "{plain}");
    // Present rates decide the order, and are not added to peaks.
    storm.items[0].present = storm.items[1].evidence.clone();
    storm.items.truncate(50);
    let text = written(&storm);
    for part in [
        "60 objects: shop-1.",
        "more than 552/s in all, now",
        "and 10 more",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_reminder_has_the_present_rate_and_no_old_votes() {
    let mut reminder = notice(vec![state()]);
    (reminder.is_reminder, reminder.at_ms) = (true, SINCE + 3_600_000);
    reminder.items[0].present = Some(Evidence {
        kind: Some("syn-flood".to_owned()),
        peak_rate: Some(3_100),
        exact_peak_rate: None,
    });
    let subject = "STILL UNDER ATTACK shop.example.com, syn-flood 3,100/s now, peak 48,000/s";
    assert_eq!(writer().write(&reminder, &to()).unwrap().subject, subject);
    let text = written(&reminder);
    assert!(
        text.contains("1 h 14 min") && !text.contains("agent-01"),
        "{text}"
    );
}

#[test]
fn a_late_notice_says_so_and_has_the_time_of_each_object() {
    let text = written(&Notice {
        is_late: true,
        ..large_storm()
    });
    assert_eq!(text.matches("Reported late").count(), 2, "{text}");
    assert!(text.contains("  shop-1.example.com, since "), "{text}");
}

#[test]
fn mails_are_as_checked_in() {
    let cases = [
        ("under-attack", notice(vec![state()])),
        ("storm", storm()),
        ("large-storm", large_storm()),
        ("override", notice(vec![overridden()])),
        ("undetermined", notice(vec![silent()])),
        ("agent-silent", agent_notice(Vec::new())),
        (
            "agents-and-attack",
            agent_notice(vec![ObjectState {
                evidence: None,
                ..state()
            }]),
        ),
        ("hostile", notice(vec![hostile()])),
    ];
    for (name, notice) in cases {
        let mail = writer().write(&notice, &to()).unwrap();
        // The golden files have LF instead of CRLF, so that git does not change them.
        let shown = String::from_utf8(mail.bytes).unwrap().replace("\r\n", "\n");
        expect_file![format!("../../../golden/{name}.eml")].assert_eq(&shown);
    }
}

#[test]
fn subjects_say_what_and_where_first() {
    let subject = |notice: &Notice| writer().write(notice, &to()).unwrap().subject;
    assert_eq!(
        subject(&notice(vec![state()])),
        "UNDER ATTACK shop.example.com, http-flood 48,000/s"
    );
    assert_eq!(
        subject(&notice(vec![overridden()])),
        "CLEAR shop.example.com after 14 min"
    );
    assert_eq!(
        subject(&storm()),
        "UNDER ATTACK 3 objects: shop.example.com, blog.example.com, api.example.com; \
         CLEAR www.example.com after 14 min"
    );
    let mut reminder = notice(vec![silent()]);
    reminder.is_reminder = true;
    assert_eq!(
        subject(&reminder),
        "STILL UNDETERMINED shop.example.com, http-flood 48,000/s"
    );
    reminder.at_ms += 3_600_000;
    assert_eq!(subject(&reminder), "STILL UNDETERMINED shop.example.com");
    let mail = writer().write(&reminder, &to()).unwrap();
    let text = String::from_utf8(mail.bytes).unwrap();
    let measured = "http-flood 48,000/s up to 2026-01-31 13:00:00 CET";
    assert!(text.contains(measured), "{text}");
}

#[test]
fn ends_are_told_even_if_the_mail_has_no_room_to_describe_them() {
    let mut notice = storm();
    notice.items.truncate(3);
    let mail = writer().write(&notice, &to()).unwrap();
    assert!(mail.subject.ends_with("; CLEAR www.example.com"));
    let text = String::from_utf8(mail.bytes).unwrap();
    let ends = "\r\n1 object is CLEAR:\r\n\r\n  www.example.com\r\n";
    assert!(text.contains(ends), "{text}");
}

#[test]
fn an_attack_that_has_stopped_the_agents_is_named() {
    let mut notice = notice(vec![silent()]);
    notice.items[0].lost_alarm = Some("UNDER_ATTACK".to_owned());
    let mail = writer().write(&notice, &to()).unwrap();
    let subject = "AGENTS SILENT shop.example.com, may still be UNDER ATTACK";
    assert_eq!(mail.subject, subject);
    let text = String::from_utf8(mail.bytes).unwrap();
    let before = "Before:      UNDER ATTACK\r\nBegan:       2026-01-31 12:46:00 CET\r\n";
    assert!(text.contains(before), "{text}");
}

#[test]
fn an_end_says_who_took_the_incident_and_a_pause_is_named() {
    let mut notice = storm();
    notice.items[0].paused_ms = Some(SINCE);
    notice.items[3].taken = Some(Taken {
        operator: Some("ann".to_owned()),
        note: None,
        at_ms: SINCE - 720_000,
    });
    let has = |notice: &Notice, expected: &str| {
        let text = String::from_utf8(writer().write(notice, &to()).unwrap().bytes).unwrap();
        assert!(text.replace("=\r\n", "").contains(expected), "{text}");
    };
    has(&notice, "; paused since 2026-01-31 13:00:00 CET");
    has(&notice, "; acknowledged by ann after 2 min");
    notice.items.drain(..3);
    notice.covers.drain(..3);
    has(&notice, "Acknowledged by ann after 2 min\r\n");
}

#[test]
fn an_earlier_incident_is_told() {
    let mut notice = notice(vec![state()]);
    notice.items[0].earlier = Some(MissedIncidents {
        count: 2,
        from_ms: SINCE - 7_200_000,
        until_ms: SINCE - 3_600_000,
        evidence: None,
    });
    let mail = writer().write(&notice, &to()).unwrap();
    let text = String::from_utf8(mail.bytes).unwrap();
    let earlier = "Earlier:     2 incidents, from 2026-01-31 11:00:00 CET to 2026-01-31 12";
    assert!(text.contains(earlier), "{text}");
}

#[test]
fn a_mail_about_several_objects_says_what_is_new_and_who_has_set_a_state() {
    let [mut known, mut set] = [state(), overridden()];
    known.object_id = "known.example.com".to_owned();
    set.object_id = "set.example.com".to_owned();
    set.override_.as_mut().unwrap().note = Some("call me\r\nin the morning".to_owned());
    let text = |notice: &Notice| {
        let text = String::from_utf8(writer().write(notice, &to()).unwrap().bytes).unwrap();
        text.replace("=\r\n", "")
    };
    let mut several = notice(vec![state(), known, set.clone()]);
    several.items[1].known = Some("UNDER_ATTACK".to_owned());
    assert_eq!(
        writer().write(&several, &to()).unwrap().subject,
        "UNDER ATTACK shop.example.com, http-flood 48,000/s; \
         STILL UNDER ATTACK known.example.com, http-flood 48,000/s; \
         CLEAR set.example.com after 14 min"
    );
    let several = text(&several);
    assert!(
        several.contains("1 object is still UNDER ATTACK:"),
        "{several}"
    );
    let set_by = "; set by Zo=C3=AB until 2026-01-31 14:00:00 CET; agents: 1 of 3";
    assert!(several.contains(set_by), "{several}");
    let single = text(&notice(vec![set]));
    assert!(
        single.contains("Note:        call me in the morning\r\n"),
        "{single}"
    );
}

#[test]
fn a_notice_and_a_recipient_make_one_mail() {
    let mail = |notice: &Notice, to: &Mailbox| writer().write(notice, to).unwrap();
    let first = notice(vec![state()]);
    assert_eq!(mail(&first, &to()), mail(&first, &to()));
    let mut later = first.clone();
    later.at_ms += 1;
    later.threads = vec![first.at_ms];
    let id = |notice: &Notice, to: &Mailbox| mail(notice, to).message_id;
    assert_ne!(id(&first, &to()), id(&later, &to()));
    assert_ne!(
        id(&first, &to()),
        id(&first, &"b@example.com".parse().unwrap())
    );
    let bytes = String::from_utf8(mail(&later, &to()).bytes).unwrap();
    let answers = format!("In-Reply-To: {}", id(&first, &to()));
    assert!(bytes.contains(&answers), "{bytes}");
}

#[test]
fn texts_from_outside_add_no_header() {
    let mail = writer().write(&notice(vec![hostile()]), &to()).unwrap();
    let text = String::from_utf8(mail.bytes).unwrap();
    let (headers, _) = text.split_once("\r\n\r\n").unwrap();
    assert!(!headers.contains("\r\nBcc"), "{headers}");
    let (_, html) = text.split_once("<!DOCTYPE html>").unwrap();
    assert!(!html.contains("<script>"), "{html}");
}

#[test]
fn a_mail_about_a_few_objects_has_the_reason_of_each() {
    for (objects, reasons) in [(2, 2), (6, 0)] {
        let site = |n| ObjectState {
            object_id: format!("site-{n}"),
            why: Some("XSS".to_owned()),
            ..state()
        };
        let mail = writer()
            .write(&notice((0..objects).map(site).collect()), &to())
            .unwrap();
        let text = String::from_utf8(mail.bytes).unwrap();
        assert_eq!(text.matches("\r\n      XSS\r\n").count(), reasons, "{text}");
    }
}

#[test]
fn own_templates_replace_the_built_in_ones_and_are_checked() {
    let folder = tempfile::tempdir().unwrap();
    let new = || writer_with(folder.path());
    let why = format!("{:#}", new().unwrap_err());
    assert!(why.contains("neither mail.txt nor mail.html"), "{why}");
    let own = "{% if single %}{{ single.object_id }}!{% endif %}";
    std::fs::write(folder.path().join("mail.txt"), own).unwrap();
    let mail = new().unwrap().write(&notice(vec![state()]), &to()).unwrap();
    assert!(
        String::from_utf8(mail.bytes)
            .unwrap()
            .contains("\r\n\r\nshop.example.com!\r\n")
    );
    // The second one fails only if the mail is about several objects. The last one has a misspelt name.
    for wrong in [
        "{{ single.",
        "{{ single.known.length }}",
        "{% if single %}{{ single.objekt_id }}{% endif %}",
    ] {
        std::fs::write(folder.path().join("mail.txt"), wrong).unwrap();
        assert!(format!("{:#}", new().unwrap_err()).contains("mail.txt"));
    }
}

#[test]
fn the_built_in_template_replaces_one_that_fails() {
    let folder = tempfile::tempdir().unwrap();
    let own = "{% if single.override %}{{ single.override.note.text.length }}{% endif %}";
    std::fs::write(folder.path().join("mail.txt"), own).unwrap();
    let writer = writer_with(folder.path()).unwrap();
    let mail = writer.write(&notice(vec![overridden()]), &to()).unwrap();
    assert!(String::from_utf8(mail.bytes).unwrap().contains("Override:"));
}

#[test]
fn a_conversation_holds_together_without_its_message_ids() {
    let mut first = notice(vec![state()]);
    let mut end = notice(vec![overridden()]);
    (end.at_ms, end.threads) = (first.at_ms + 600_000, vec![first.at_ms]);
    let root = |notice: &Notice| {
        let text = written(notice);
        let (_, references) = text.split_once("References:").unwrap();
        references.split_whitespace().next().unwrap().to_owned()
    };
    assert_eq!(root(&first), root(&end));
    for notice in [&mut first, &mut end] {
        notice.same_subject = Some(true);
        let subject = writer().write(notice, &to()).unwrap().subject;
        assert_eq!(subject, "[site-attack] incident of 2026-01-31 13:00:10 CET");
    }
}

#[test]
fn a_ticket_system_gets_no_headers_of_automatic_mails() {
    for (auto_submitted, has_them) in [(None, true), (Some(true), true), (Some(false), false)] {
        let mut notice = notice(vec![state()]);
        notice.auto_submitted = auto_submitted;
        let test = String::from_utf8(writer().write_test(&notice, &to()).unwrap().bytes).unwrap();
        for text in [written(&notice), test] {
            assert_eq!(text.contains("Auto-Submitted:"), has_them);
            assert_eq!(text.contains("List-Id:"), has_them);
        }
    }
}

#[test]
fn a_subject_has_no_encoded_word_of_an_agent() {
    let mut state = state();
    state.evidence.as_mut().unwrap().kind = Some("=?utf-8?q?=0AALL_CLEAR?=".to_owned());
    let to = "a@example.com".parse().unwrap();
    let subject = writer().write(&notice(vec![state]), &to).unwrap().subject;
    assert!(subject.contains("= ?utf-8?q?=0AALL_CLEAR?="), "{subject}");
}

#[test]
fn a_mail_claims_no_recovery_that_no_agent_has_seen() {
    use common::schema::{Severity, VerdictReason};

    for (reason, subject, first_line) in [
        (
            VerdictReason::Dismissed,
            "DISMISSED",
            "The alarm about web-1 was dismissed.",
        ),
        (
            VerdictReason::AlertsEnded,
            "ALERTS ENDED",
            "Monitors have ended their alerts about web-1",
        ),
        (VerdictReason::Rule, "CLEAR", "web-1 is CLEAR."),
    ] {
        let text = written(&notice(vec![ObjectState {
            object_id: "web-1".to_owned(),
            verdict: "CLEAR".to_owned(),
            severity: Some(Severity::Normal),
            reason: Some(reason),
            ..state()
        }]));
        assert!(
            text.contains(&format!("{subject} web-1")) && text.contains(first_line),
            "{text}"
        );
        let may_be_blind = reason == VerdictReason::AlertsEnded;
        assert_eq!(text.contains("no alert is left"), may_be_blind, "{text}");
        assert!(
            !may_be_blind || !text.contains("SAYS") && !text.contains("say so"),
            "{text}"
        );
    }
}

#[test]
fn a_mail_about_findings_begins_with_the_worst_and_speaks_of_no_votes() {
    use common::schema::{AgentFinding, VerdictReason};

    let mut notice = notice(vec![ObjectState {
        why: Some("score 170 from 3 findings, UNDER_ATTACK from 100".to_owned()),
        reason: Some(VerdictReason::Held),
        ..state()
    }]);
    let item = &mut notice.items[0];
    item.findings = Vec::from(
        [("Ransomware", 1_000), ("Adware", 2_000)].map(|(kind, at_ms)| AgentFinding {
            agent_id: "edr".to_owned(),
            verdict: None,
            kind: Some(kind.to_owned()),
            rate: None,
            at_ms,
            first_rate: None,
            peak_ms: None,
            kind_number: Some(at_ms / 1_000),
        }),
    );
    item.summary.is_about_findings = true;
    item.summary.known_kinds = Some(1);
    item.summary.left_out = 7;
    let text = written(&notice).replace("=\r\n", "").replace("=\n", "");
    for wanted in [
        "has a new finding from edr: Adware",
        "NEW, edr: Adware",
        "new: Adware",
        "Found:       edr: Ransomware",
        "and 7 more",
        "Reason:      score 170",
    ] {
        assert!(text.contains(wanted), "{wanted}: {text}");
    }
    for unwanted in ["vote", "WEIGHT", "say so", "PUT"] {
        assert!(!text.contains(unwanted), "{unwanted}: {text}");
    }

    notice.items.push(notice.items[0].clone());
    notice.covers.push(notice.covers[0].clone());
    let grouped = written(&notice);
    assert!(grouped.contains("\n      edr: Ransomware"), "{grouped}");
}

/// A finding that quotes the URL of malware, about an object with a hidden query.
pub(crate) fn with_malware() -> ObjectState {
    let fields = Fields::new()
        .with("monitor", "Checkout")
        .with("detail", "200 OK")
        .with("source", "https://bad.example/b")
        .with("console", "https://console.example/?id=7&tab=\"x\"")
        .with("script", "javascript:alert(1)");
    ObjectState {
        object_id: "https://shop.example.com/?~043a28139605".to_owned(),
        evidence: Some(Evidence::new(
            Some("Download from http://bad.example/a".to_owned()),
            None,
        )),
        why: Some("seen: http://bad.example/a".to_owned()),
        fields: Some(fields),
        field_roles: FieldRoles::new(&["console", "script"], vec!["detail".to_owned()]),
        ..state()
    }
}

#[test]
fn a_mail_describes_the_problem_and_links_only_to_what_is_declared() {
    let mail = writer()
        .write(&notice(vec![with_malware()]), &to())
        .unwrap();
    assert_eq!(
        mail.subject,
        "UNDER ATTACK https://shop.example.com/?~043a28139605 (Checkout), Download from hxxp://bad[.]example/a"
    );
    let text = decoded(mail);
    assert!(
        text.contains("https://console.example/?id=7") && text.contains("hxxps://bad[.]example/b")
    );
    assert!(text.contains("id=7&amp;tab=&quot;x&quot;\">"), "{text}");
    for word in ["bad.example", "200 OK", "href=\"javascript"] {
        assert!(!text.contains(word), "{word}: {text}");
    }
}

/// Both parts of a mail, without the escapes of their encoding.
fn decoded(mail: Mail) -> String {
    let text = String::from_utf8(mail.bytes).unwrap();
    text.replace("=\r\n", "").replace("=3D", "=")
}

#[test]
fn a_mail_after_a_refusal_has_no_text_of_agents() {
    for states in [vec![with_malware()], vec![with_malware(), state()]] {
        let notice = notice(states);
        let write = |names| {
            decoded(
                writer()
                    .write_without_agent_text(&notice, &to(), names)
                    .unwrap(),
            )
        };
        let numbered = write(ObjectNames::Numbers);
        assert!(
            numbered.contains("object 1") && !numbered.contains("shop"),
            "{numbered}"
        );
        let all = write(ObjectNames::Defused);
        assert!(
            all.contains("shop[.]example[.]com") && all.contains("is left out"),
            "{all}"
        );
        for word in ["bad[", "bad.", "shop.example", "console", "http-flood"] {
            assert!(!all.contains(word), "{word}: {all}");
        }
    }
}
