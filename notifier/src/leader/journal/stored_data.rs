//! Continues the journal of each release. `tests/README.md` describes the files in `tests/data`.

use std::{fs, path::Path};

use super::{decode_all, legacy::remove_urls};
use crate::{
    config::Config,
    policy::{NotificationPolicy, recipient::Delivery},
};

/// A notifier that has read the journal of a release, and the time at which that release was stopped.
fn restore(release: &str) -> (NotificationPolicy, i64) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data");
    let read = |name| fs::read_to_string(folder.join(release).join(name)).unwrap();
    let journal = read("journal.txt");
    let rows = journal.lines().map(|line| line.split_once(' ').unwrap());
    let mut rows = rows.map(|(key, row)| (key.into(), row.into())).collect();
    remove_urls(&mut rows).unwrap();
    let (stored, _) = decode_all(rows).unwrap();
    assert!(stored.positions.unwrap()[&0] > 0, "{release}");

    let args = ["notifier", "--to=ops@example.com,down@example.com"];
    let config: Config = common::process::config::try_parse(args.map(Into::into).into()).unwrap();
    let policy = NotificationPolicy::new(config.timing(), config.routes().unwrap(), stored.rows);
    let responses: serde_json::Value = serde_json::from_str(&read("objects.json")).unwrap();
    (policy, responses["stopped_ms"].as_i64().unwrap())
}

/// Delivers the messages of five minutes. Returns a line for each of their objects.
fn deliver(policy: &mut NotificationPolicy, from_ms: i64) -> Vec<String> {
    let mut lines = Vec::new();
    for now_ms in (from_ms..).step_by(1_000).take(300) {
        for (to, notice) in policy.due(now_ms, |_, _| ()) {
            policy.answered(&to.address, notice.at_ms, Delivery::Accepted, now_ms);
            for item in &notice.items {
                lines.push(format!("{to}: {} {}", item.title(), item.state.object_id));
            }
        }
    }
    lines.sort();
    lines
}

/// The mail server has accepted all emails to `ops`, and none to `down`.
#[test]
fn a_journal_continues_without_a_lost_or_repeated_message() {
    for release in [
        "0.2", "0.3", "0.4", "0.5", "0.6", "0.7", "0.8", "0.9", "0.10",
    ] {
        let (mut policy, stopped_ms) = restore(release);
        let pending = deliver(&mut policy, stopped_ms);
        let is_for_down = |line: &String| line.starts_with("down@");
        assert!(pending.iter().all(is_for_down), "{release}: {pending:#?}");
        let alarm = "down@example.com: UNDER ATTACK attacked.example".to_owned();
        assert!(pending.contains(&alarm), "{release}: {pending:#?}");

        let later_ms = stopped_ms + 300_000;
        policy.deleted("attacked.example", later_ms, later_ms);
        assert_eq!(
            deliver(&mut policy, later_ms),
            [
                "down@example.com: DELETED attacked.example",
                "ops@example.com: DELETED attacked.example"
            ],
            "{release}"
        );
    }
}
