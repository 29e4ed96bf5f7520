use common::kafka::topics::TopicSettings;

use super::*;
use crate::policy::{NotificationPolicy, recipient::Delivery, tests::attack};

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
    let moved = remove_urls(&mut rows).unwrap();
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
