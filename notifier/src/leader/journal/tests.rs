use common::kafka::topics::TopicSettings;

use super::*;
use crate::policy::recipient::Recipient;
use crate::{
    delivery::templates,
    policy::{
        NotificationPolicy, Timing,
        agents::AgentList,
        outage::{Outage, OutageDetector},
        recipient::Delivery,
        tests::attack,
    },
    routing::routes::{Routes, tests::parse},
};

fn decoded(key: &str, value: &[u8]) -> Result<JournalContent> {
    Ok(decode_all([(key.to_owned(), value.to_vec())].into())?.0)
}

#[test]
fn rows_are_read_as_written_and_later_ones_refused() {
    let incident = attack(0);
    let value = encode(&incident, PositionsMetadata::default()).unwrap();
    let row = JournalRow::Object("shop".to_owned(), Some(Box::new(incident)));
    assert_eq!(decoded("incident/shop", &value).unwrap().rows, [row]);
    // Rows of earlier versions do not have these fields.
    let mut earlier: serde_json::Value = serde_json::from_slice(&value).unwrap();
    for added in ["last_alarm", "unattended_ms"] {
        assert!(
            earlier["row"]
                .as_object_mut()
                .unwrap()
                .remove(added)
                .is_some()
        );
    }
    assert!(decoded("incident/shop", earlier.to_string().as_bytes()).is_ok());
    let positions = Positions::from([(0, 7), (3, 1)]);
    let stored = decoded(
        "positions",
        &encode(&positions, PositionsMetadata::default()).unwrap(),
    )
    .unwrap();
    assert_eq!(stored.positions, Some(positions));

    let later = br#"{"version": 2, "content": []}"#;
    let why = decoded("incident/shop", later).unwrap_err().to_string();
    assert!(why.contains("later version"), "{why}");
    assert!(decoded("another/row", later).is_err());
}

#[test]
fn positions_keep_their_format_with_and_without_the_id_of_the_topic() {
    let positions = Positions::from([(0, 7)]);
    for (text, id) in [
        (r#"{"version":1,"row":{"0":7}}"#, None),
        (
            r#"{"version":1,"row":{"0":7},"topic_id":"ab"}"#,
            Some("ab".to_owned()),
        ),
    ] {
        let id = PositionsMetadata {
            topic_id: id,
            ..PositionsMetadata::default()
        };
        assert_eq!(encode(&positions, id.clone()).unwrap(), text.as_bytes());
        let (stored, found) = decode_all([(POSITIONS.into(), text.into())].into()).unwrap();
        assert_eq!((stored.positions.as_ref(), found), (Some(&positions), id));
    }
}

#[test]
fn a_journal_that_forgets_is_refused() {
    for (policy, fits) in [("compact", true), ("compact,delete", false)] {
        let settings = TopicSettings {
            cleanup_policy: policy.to_owned(),
            ..TopicSettings::default()
        };
        let found = ExistingTopic {
            partitions: 1,
            settings: Some(settings),
        };
        assert_eq!(check("a.notifier", &found).is_ok(), fits, "{policy}");
    }
}

#[test]
fn a_refused_transactional_id_is_named() {
    let explained = |code| explain("a.notifier", KafkaError::MetadataFetch(code)).to_string();
    let why = explained(RDKafkaErrorCode::TransactionalIdAuthorizationFailed);
    assert!(why.contains("--transactional-id a.notifier"), "{why}");
    let why = explained(RDKafkaErrorCode::OperationTimedOut);
    assert_eq!(why, "cannot take over the journal");
}

/// A notifier whose states had no incidents has written these rows, and was killed then. It had told `ops` and the
/// Alertmanager of four attacks. The mail server has delayed all mails to `down`, and the webhook has not answered.
#[test]
fn the_journal_of_the_previous_release_is_continued() {
    const KILLED_MS: i64 = 1_798_224_813_900;
    let lines = include_str!("../../../golden/journal-without-incidents.txt").lines();
    let rows = lines.filter_map(|line| line.split_once(' '));
    let mut rows = rows.map(|(k, v)| (k.into(), v.into())).collect();
    let moved = legacy::remove_urls(&mut rows).unwrap();
    let deleted = moved.iter().filter(|(_, value)| value.is_none());
    assert_eq!((moved.len(), deleted.count()), (4, 2));
    assert!(rows.keys().all(|key| !key.contains("://")));
    let (stored, _) = decode_all(rows).unwrap();
    assert_eq!((stored.rows.len(), stored.positions.unwrap().len()), (8, 3));
    let args = [
        "notifier",
        "--keep-firing-for=3s",
        "--to=ops@example.com,down@example.com",
        "--to=alertmanager+http://am.example.com,webhook+http://chat.example.com/hangs",
    ];
    let config: Config = common::process::config::try_parse(args.map(Into::into).into()).unwrap();
    let mut policy =
        NotificationPolicy::new(config.timing(), config.routes().unwrap(), stored.rows);
    let mut logged = Vec::new();
    for now_ms in (KILLED_MS..).step_by(1_000).take(90) {
        for (to, notice) in policy.due(now_ms, |_, _| ()) {
            policy.answered(&to.address, notice.at_ms, Delivery::Accepted, now_ms);
            let items = notice.items.iter().map(|item| {
                let labels = item.alert.iter().flat_map(|alert| alert.labels.values());
                let labels: String = labels.map(|label| format!(" ({label})")).collect();
                format!("{} {}{labels}", item.title(), item.state.object_id)
            });
            let (items, at_s) = (
                items.collect::<Vec<_>>(),
                (notice.at_ms - KILLED_MS) / 1_000,
            );
            logged.push(format!("{at_s} {to}: {}\n", items.join(", ")).replace(".example.com", ""));
        }
    }
    expect_test::expect![[r#"
        0 down@example.com: UNDER ATTACK taken, AGENTS SILENT silent, UNDER ATTACK paused, CLEAR ended
        -28 webhook at chat (--to): UNDER ATTACK paused, UNDER ATTACK ended, UNDER ATTACK taken, UNDER ATTACK silent
        2 ops@example.com: CLEAR paused
        31 Alertmanager at am (--to): UNDER ATTACK taken
        40 Alertmanager at am (--to): AGENTS SILENT silent
        60 down@example.com: CLEAR paused
        60 webhook at chat (--to): AGENTS SILENT silent, CLEAR paused, CLEAR ended, UNDER ATTACK taken
    "#]].assert_eq(&logged.concat());
}

#[test]
fn the_checkpoint_of_the_watchdog_keeps_its_format() {
    let text = concat!(
        r#"{"version":1,"row":{"0":7},"watchdog":{"at_ms":9,"outages":[{"outage":{"scope":{"application":"a"},"#,
        r#""failure":{"cause":{"partition_stuck":{"for_ms":1}},"detail":"why"},"began_ms":2,"ended_ms":null,"is_ours":true},"#,
        r#""receipts":{"ops@example.com":{"thread_ms":3,"has_end":false}}}]}}"#
    );
    let (stored, metadata) = decode_all([(POSITIONS.into(), text.into())].into()).unwrap();
    assert_eq!(
        encode(&stored.positions, metadata).unwrap(),
        text.as_bytes()
    );
}

/// Written by release `d8f33cf7`, which had told a person and a pager of an alarm, a silent agent and an outage.
fn rows_with_outage() -> HashMap<String, Vec<u8>> {
    let lines = include_str!("../../../golden/journal-with-outage.txt").lines();
    let rows = lines.filter_map(|line| line.split_once(' '));
    rows.map(|(k, v)| (k.into(), v.into())).collect()
}

#[test]
fn rows_of_all_subjects_are_written_as_the_earlier_release_wrote_them() {
    fn again<T: Serialize + DeserializeOwned>(value: &[u8]) -> Vec<u8> {
        let found = decode::<T>("", value).unwrap();
        encode(&found.row, found.metadata).unwrap()
    }
    let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
    for (key, value) in rows_with_outage() {
        let written = match key.as_str() {
            POSITIONS => again::<Positions>(&value),
            _ if key.starts_with(INCIDENT) => again::<TrackedObject>(&value),
            _ => again::<Recipient>(&value),
        };
        // The earlier release ignores this field of a state.
        let written = String::from_utf8(written).unwrap();
        let written = written.replace(r#","kept_until_ms":null"#, "");
        assert_eq!(json(written.as_bytes()), json(&value), "{key}");
    }
}

#[test]
fn the_alerts_of_the_earlier_release_are_resolved_and_not_repeated() {
    const ROUTES: &str = "[[routes]]
        name = 'all'
        template = 'pagerduty'
        agents = true
        recipients = ['ops@example.com', 'webhook+http://127.0.0.1:34623/v2/enqueue#receiver=0123456789abcdef0123456789abcdef']";
    let args = ["notifier", "--application-id=sites", "--to=ops@example.com"];
    let config: Config = common::process::config::try_parse(args.map(Into::into).into()).unwrap();
    let (stored, metadata) = decode_all(rows_with_outage()).unwrap();
    let (checkpoint, routes) = (
        metadata.watchdog.unwrap(),
        Routes::new(parse(ROUTES).unwrap()),
    );
    let mut leader = NotificationPolicy::new(config.timing(), routes.clone(), stored.rows);
    let mut watchdog = NotificationPolicy::new(config.timing().for_outages(0), routes, []);
    watchdog.restore_outage(&checkpoint.outages[0], checkpoint.at_ms);
    assert_eq!(watchdog.unfinished_outages(), checkpoint.outages);
    let end_ms = checkpoint.at_ms + 100_000;
    assert_eq!(
        [&mut leader, &mut watchdog].map(|policy| policy.due(end_ms, |_, _| ()).len()),
        [0, 0]
    );

    leader.deleted("shop.example", end_ms, end_ms);
    leader.agents(AgentList::default(), end_ms);
    watchdog.outage(
        &Outage {
            ended_ms: Some(end_ms),
            ..checkpoint.outages[0].outage.clone()
        },
        end_ms,
    );
    let (mut resolved, mut mailed) = (Vec::new(), Vec::new());
    for mut policy in [leader, watchdog] {
        for now_ms in (end_ms..).step_by(1_000).take(90) {
            for (to, notice) in policy.due(now_ms, |_, _| ()) {
                policy.answered(&to.address, notice.at_ms, Delivery::Accepted, now_ms);
                let Some(text) = &to.template else {
                    assert!(!notice.threads.is_empty());
                    mailed.extend(notice.covers.into_iter().map(|cover| cover.verdict));
                    continue;
                };
                let event = templates::requests(&config, text, &notice)
                    .unwrap()
                    .remove(0);
                assert_eq!(event["event_action"], "resolve");
                resolved.push(event["dedup_key"].as_str().unwrap().to_owned());
            }
        }
    }
    resolved.sort();
    // The keys with which that release has triggered the alerts.
    assert_eq!(
        resolved,
        [
            "0c9e447a-6fa0-57db-8fcb-e27981927ec7",
            "314cbbf2-2346-5e24-9280-888ceda8b497",
            "8d549352-2411-51b0-a242-66a4b7e99f0c"
        ]
    );
    assert_eq!(
        mailed,
        ["AGENT_NOT_EXPECTED", "DELETED", "ALERTING_RESTORED"]
    );
}

/// Release 0.8 has written this journal during planned work, in which a site went down and the service was stopped.
#[test]
fn planned_work_of_release_0_8_continues_and_ends_at_its_time() {
    const APPLICATION: &str = "border-18673-16750";
    const WORK_ENDS_MS: i64 = 1_799_101_297_163;
    let lines = include_str!("../../../golden/journal-with-planned-work.txt").lines();
    let rows = lines.filter_map(|line| line.split_once(' '));
    let (stored, metadata) = decode_all(rows.map(|(k, v)| (k.into(), v.into())).collect()).unwrap();

    let checkpoint = metadata.watchdog.unwrap();
    let mut detector = OutageDetector::new(60_000);
    let ids = [APPLICATION.to_owned()];
    detector.restore(&checkpoint, APPLICATION, &ids, checkpoint.at_ms);
    assert!(detector.is_planned(APPLICATION, WORK_ENDS_MS - 1));
    assert!(!detector.is_planned(APPLICATION, WORK_ENDS_MS));

    let routes = parse("[[routes]]\nname = 'mail'\nrecipients = ['team@example.com']").unwrap();
    let mut leader = NotificationPolicy::new(Timing::default(), Routes::new(routes), stored.rows);
    assert_eq!(leader.due(WORK_ENDS_MS - 1, |_, _| ()).len(), 0);
    assert_eq!(leader.due(WORK_ENDS_MS + 10_000, |_, _| ()).len(), 1);
}
