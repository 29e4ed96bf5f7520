use common::schema::{
    ActionKind, Event, Fields, FirstReport, Incident, IncidentAction, IncidentDetails, Phase,
    Severity, Taken, incident::IncidentInput, incident::ReportedFinding,
};
use expect_test::expect;

use common::schema::{IncidentEvent, IncidentMessage};

use super::*;
use crate::objects::list::VerdictFilter;

const T0: i64 = 1_798_167_600_000;

fn event(object_id: &str, event: Event, at_ms: i64, incident: &Incident) -> IncidentEvent {
    IncidentEvent {
        object_id: object_id.to_owned(),
        event,
        at_ms,
        operator: (event == Event::Taken).then(|| "ann".to_owned()),
        incident: incident.clone(),
    }
}

/// The incidents `a` and `b` are over, `c` is open, `d` has lost its end, `e` has ended and `f` has begun after the open
/// ones were listed. They began in this order. Returns the objects on a page, with a `+` for open incidents.
fn page(selection: IncidentQuery) -> (String, Option<String>) {
    let begin = |object: &str, verdict, at_ms| {
        Incident::begin(object.as_bytes(), verdict, Severity::Critical, at_ms)
    };
    let listed_ms = 100_000;
    let (mut open, mut records) = (Vec::new(), Vec::new());
    for (object, verdict, began_ms, over_ms, is_listed) in [
        ("a", "DOWN", 1_000, Some(5_000), false),
        ("b", "SLOW", 2_000, Some(9_000), false),
        ("c", "DOWN", 3_000, None, true),
        ("d", "DOWN", 4_000, None, false),
        ("e", "DOWN", 6_000, Some(100_100), true),
        ("f", "DOWN", 100_200, None, false),
    ] {
        let mut incident = begin(object, verdict, began_ms);
        records.push(event(object, Event::Began, began_ms, &incident));
        if is_listed {
            open.push(ListedIncident {
                object_id: object.to_owned(),
                incident: incident.clone(),
            });
        }
        if let Some(over_ms) = over_ms {
            incident.close(over_ms);
            records.push(event(object, Event::Over, over_ms, &incident));
        }
    }
    records.sort_by_key(|record| record.at_ms);
    let mut collector = selection.begin(listed_ms);
    open.into_iter().for_each(|open| collector.add_open(open));
    records
        .into_iter()
        .for_each(|record| collector.read(record));
    let page = collector.finish();
    let name = |one: &ListedIncident| {
        one.object_id.clone()
            + if one.incident.phase == Phase::Over {
                ""
            } else {
                "+"
            }
    };
    (
        page.incidents
            .iter()
            .map(name)
            .collect::<Vec<_>>()
            .join(" "),
        page.next,
    )
}

#[test]
fn a_selection_has_the_incidents_that_were_open_in_its_time() {
    let all = || IncidentQuery {
        limit: 10,
        ..IncidentQuery::default()
    };
    let cases = [
        (all(), "f+ e d c+ b a"),
        (
            IncidentQuery {
                since_ms: 5_001,
                ..all()
            },
            "f+ e c+ b",
        ),
        (
            IncidentQuery {
                since_ms: 5_001,
                until_ms: Some(5_500),
                ..all()
            },
            "c+ b",
        ),
        (
            IncidentQuery {
                status: Some(IncidentStatus::Open),
                ..all()
            },
            "f+ c+",
        ),
        (
            IncidentQuery {
                status: Some(IncidentStatus::Over),
                ..all()
            },
            "e d b a",
        ),
        (
            IncidentQuery {
                verdicts: VerdictFilter(vec!["SLOW".into()]),
                ..all()
            },
            "b",
        ),
        (
            IncidentQuery {
                object_id: Some("c".into()),
                ..all()
            },
            "c+",
        ),
    ];
    for (selection, expected) in cases {
        assert_eq!(
            page(selection.clone()),
            (expected.to_owned(), None),
            "{selection:?}"
        );
    }
}

#[test]
fn pages_have_each_incident_once() {
    let (mut after, mut pages) = (None, Vec::new());
    loop {
        let (objects, next) = page(IncidentQuery {
            limit: 2,
            after,
            ..IncidentQuery::default()
        });
        pages.push(objects);
        let Some(id) = next else { break };
        after = Some((began_ms(&id).unwrap(), id));
    }
    assert_eq!(pages, ["f+ e", "d c+", "b a"]);
}

#[test]
fn a_story_tells_everything_in_order_and_keeps_texts_as_text() {
    let object = "shop.example.com";
    let attack = IncidentInput::Alarm("UNDER_ATTACK", Severity::Critical);
    let mut incident = Incident::begin(object.as_bytes(), "UNDER_ATTACK", Severity::Critical, T0);
    incident.first_report = Some(FirstReport {
        agent_id: "waf-1".into(),
        at_ms: T0 - 4_000,
    });
    incident.agree("waf-1");
    incident.agree("`a|b`\n<b>[x](y)");
    let began = event(object, Event::Began, T0, &incident);
    incident.measure(Some("http|flood"), Some(11_537.0), T0 + 20_000);
    incident.taken = Some(Taken {
        operator: Some("ann".into()),
        note: Some("@all".into()),
        at_ms: T0 + 95_000,
    });
    let taken = event(object, Event::Taken, T0 + 95_000, &incident);
    for (sight, at_s) in [
        (IncidentInput::Normal, 120),
        (attack, 130),
        (IncidentInput::Silent, 200),
    ] {
        incident.see(sight, T0 + at_s * 1_000, 60_000);
    }
    let open = incident.clone();
    incident.see(IncidentInput::Normal, T0 + 500_000, 60_000);
    incident.close(T0 + 600_000);
    let over = event(object, Event::Over, T0 + 560_000, &incident);
    let told = || {
        ArchiveEntry::Message(IncidentMessage {
            incident_id: incident.id.clone(),
            recipient: "oncall@example.com".into(),
            news: "UNDER ATTACK".into(),
            at_ms: T0 + 3_000,
        })
    };
    let entries = |events: &[&IncidentEvent]| -> Vec<ArchiveEntry> {
        let events = events
            .iter()
            .map(|event| ArchiveEntry::Event(Box::new((*event).clone())));
        events.chain([told(), told()]).collect()
    };
    let timeline = Timeline::of(entries(&[&began, &taken, &over]), None).unwrap();
    expect![[r#"
        # UNDER ATTACK: `shop.example.com`

        - Status: over; it lasted 8m 20s
        - Peak: 11537/s `http|flood`
        - Agents that agreed: `waf-1`, `` `a|b` <b>[x](y) ``
        - Pauses: 2
        - Acknowledged by `ann` after 1m 35s: `@all`
        - Incident: 1798167600000-9750ba2ac58d8966

        | time (UTC) | what happened |
        |---|---|
        | 2026-12-25 02:59:56 | `waf-1` saw it first |
        | 2026-12-25 03:00:00 | the alarm began |
        | 2026-12-25 03:00:03 | `oncall@example.com` was notified: `UNDER ATTACK` |
        | 2026-12-25 03:00:20 | peak: 11537/s `http\|flood` |
        | 2026-12-25 03:01:35 | `ann` acknowledged it |
        | 2026-12-25 03:02:00 | a pause of 10s |
        | 2026-12-25 03:03:20 | the agents were silent for 5m |
        | 2026-12-25 03:08:20 | the alarm ended |
        | 2026-12-25 03:09:20 | the incident was over |
    "#]]
    .assert_eq(&timeline.markdown("/s"));

    let so_far = Timeline::of(entries(&[&began, &taken]), Some(open))
        .unwrap()
        .markdown("/s");
    assert!(
        so_far.contains("open; the agents are silent")
            && so_far.ends_with("the agents fell silent |\n"),
        "{so_far}"
    );
    let after_reset = Timeline::of(entries(&[&began]), None)
        .unwrap()
        .markdown("/s");
    assert!(
        after_reset.contains("its end is missing from the archive"),
        "{after_reset}"
    );
    assert!(Timeline::of(entries(&[]), None).is_none());
}

#[test]
fn a_timeline_says_what_each_agent_found_and_who_acted() {
    let mut details = IncidentDetails {
        fields: Some(Fields::new().with("team", "<shop>")),
        ..IncidentDetails::default()
    };
    for (agent_id, kind, at_s) in [
        ("falco", "reverse shell", -9),
        ("wazuh", "rootkit", 0),
        ("ids", "rootkit", 5),
    ] {
        details.add_finding(
            ReportedFinding {
                agent_id,
                verdict: Some("COMPROMISED"),
                kind: Some(kind),
                rate: None,
                at_ms: T0 + at_s * 1_000,
                ..ReportedFinding::default()
            },
            |_| None,
        );
    }
    let action =
        |kind, operator, at_s: i64| IncidentAction::new(kind, Some(operator), T0 + at_s * 1_000);
    let mut undo = action(ActionKind::Acknowledge, "bob", 30).with_target(Some("ann"));
    undo.is_undo = true;
    for done in [
        action(ActionKind::Acknowledge, "ann", 10).with_terms(Some("on it"), None),
        action(ActionKind::Acknowledge, "bob", 20),
        undo,
        action(ActionKind::Silence, "ann", 40).with_terms(None, Some(T0 + 3_600_000)),
        action(ActionKind::ClearSilence, "eve", 50),
        action(ActionKind::WithdrawVote, "ann", 60).with_target(Some("ids")),
        action(ActionKind::Release, "ann", 70).with_terms(Some("rebuilt"), None),
    ] {
        details.add_action(done);
    }
    let mut incident = Incident::begin(b"web-1", "COMPROMISED", Severity::Critical, T0);
    incident.measure(Some("reverse shell"), None, T0);
    incident.details = Some(details);
    incident.close(T0 + 70_000);
    let events = [
        (Event::Began, 0),
        (Event::Taken, 10),
        (Event::Taken, 20),
        (Event::Taken, 30),
        (Event::Over, 70),
    ];
    let entries = events.map(|(what, at_s)| {
        ArchiveEntry::Event(Box::new(IncidentEvent {
            operator: Some("ann".into()),
            ..event("web-1", what, T0 + at_s * 1_000, &incident)
        }))
    });
    let timeline = Timeline::of(entries.into(), None).unwrap();
    expect![[r#"
        # COMPROMISED: `web-1`

        - Status: over; it lasted 1m 10s
        - Cause: `rootkit`
        - `team`: `<shop>`
        - Incident: 1798167600000-666fc22e095c221f

        | time (UTC) | what happened |
        |---|---|
        | 2026-12-25 02:59:51 | `falco` reported COMPROMISED: `reverse shell` |
        | 2026-12-25 03:00:00 | `wazuh` reported COMPROMISED: `rootkit` |
        | 2026-12-25 03:00:00 | the alarm began |
        | 2026-12-25 03:00:05 | `ids` reported COMPROMISED: `rootkit` |
        | 2026-12-25 03:00:10 | `ann` acknowledged it: `on it` |
        | 2026-12-25 03:00:20 | `bob` acknowledged it |
        | 2026-12-25 03:00:30 | `bob` undid an action, so `ann` has it again |
        | 2026-12-25 03:00:40 | `ann` silenced it until 2026-12-25 04:00:00 |
        | 2026-12-25 03:00:50 | `eve` ended the silence |
        | 2026-12-25 03:01:00 | `ann` withdrew the vote of `ids` |
        | 2026-12-25 03:01:10 | the alarm ended |
        | 2026-12-25 03:01:10 | `ann` released the alarm: `rebuilt` |
    "#]]
    .assert_eq(&timeline.markdown("/s"));
}

#[test]
fn the_records_of_an_incident_are_wanted_once_one_names_the_object() {
    let records = [
        ("moved", "alarm of shop.example", true),
        ("other", "alarm of blog.example", false),
        ("moved", "now at new.example", true),
        ("other", "end at blog.example", false),
    ];
    let mut one = RecordFilter::new(Some("shop.example"));
    let mut all = RecordFilter::new(None);
    for (incident, value, is_wanted) in records {
        assert_eq!(one.has(incident, value.as_bytes()), is_wanted, "{value}");
        assert!(all.has(incident, value.as_bytes()));
    }
}
