use common::schema::{CheckCodec, SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackVerdict};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{profile::Settings, schema::Schema};

fn profile() -> Arc<Profile> {
    let schema = Schema::parse(SITE_ATTACK_REPORT, &[]).unwrap();
    Arc::new(Profile::new(schema, Settings::default()).unwrap())
}

#[test]
fn reads_a_line_with_or_without_what_is_optional() {
    let short = r#"{"object_id":"a","agent_id":"b","verdict":"UNDER_ATTACK","observed_at_ms":5,"sequence":6}"#;
    let read = parse(short, &profile()).unwrap().unwrap();
    let expected = json!({
        "object_id": "a", "agent_id": "b", "verdict": "UNDER_ATTACK", "observed_at_ms": 5, "sequence": 6,
        "attack_kind": null, "requests_per_second": null, "detail": null,
    });
    assert_eq!(serde_json::to_value(&read).unwrap(), expected);
    assert_eq!(parse("  \r", &profile()), Ok(None));
}

#[test]
fn an_exported_line_gives_the_same_report() {
    let clean = r#"{"object_id":"a","agent_id":"7","verdict":"UNDER_ATTACK","observed_at_ms":1769860800000,
        "sequence":9007199254740993,"requests_per_second":5.5}"#;
    let exported = r#"{"@timestamp":"x","object_id":"a","agent_id":"7","verdict":"Under_Attack ",
        "observed_at_ms":1.7698608e12,"sequence":"9007199254740993","requests_per_second":"5.5"}"#;
    let mut unknown = Vec::new();
    let read = parse_with(&format!("\u{feff}{exported}"), &profile(), |name| {
        unknown.push(name.to_owned());
        false
    });
    assert_eq!(
        (read, unknown),
        (parse(clean, &profile()), vec!["@timestamp".to_owned()])
    );
    for (field, value) in [
        ("sequence", json!("1.5")),
        ("sequence", json!(1e17)),
        ("requests_per_second", json!("NaN")),
    ] {
        let mut fields: Value = serde_json::from_str(clean).unwrap();
        fields[field] = value;
        let error = parse(&fields.to_string(), &profile()).unwrap_err();
        assert!(error.starts_with(field), "{error}");
    }
}

#[test]
fn says_what_is_wrong_with_a_line() {
    let cases = [
        ("{", "EOF while parsing an object at column 1"),
        (
            r#"{"object_id":"a","agent_id":"b","verdict":"CLEAR","observed_at_ms":5}"#,
            "missing field `sequence`",
        ),
        (
            r#"{"object_id":"a","atack_kind":"x"}"#,
            "unknown field `atack_kind`, expected one of object_id, agent_id",
        ),
        (
            r#"{"object_id":"a","agent_id":"b","verdict":"BAD","observed_at_ms":5,"sequence":1}"#,
            "verdict: \"BAD\" is not one of CLEAR, UNDER_ATTACK",
        ),
        (
            r#"{"object_id":"a","agent_id":"b","verdict":"CLEAR","observed_at_ms":1769860800,"sequence":1}"#,
            "observed_at_ms: 1769860800 seems to be in seconds",
        ),
        (r#"{"object_id":7}"#, "object_id: 7 is not a text"),
        ("object_id;agent_id;verdict", "not a JSON object"),
        ("[", "not a JSON object"),
    ];
    for (line, expected) in cases {
        let error = parse(line, &profile()).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

/// A line with a report that was observed at `observed` and has the further fields `more`.
fn line_with(observed: i64, more: &Value) -> String {
    let mut line = json!({"object_id": "a", "agent_id": "b", "verdict": "CLEAR", "observed_at_ms": observed, "sequence": 1});
    line.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    line.to_string()
}

#[test]
fn check_fields_are_kept_or_refused() {
    let read = |more: Value| parse(&line_with(5, &more), &profile()).map(Option::unwrap);
    let report =
        read(json!({"check_id": "waf", "began_at_ms": "3", "valid_until_ms": 9.0})).unwrap();
    assert_eq!(
        report.check,
        CheckFields::named("waf").began_at(3).valid_until(9)
    );
    assert_eq!(
        parse(&write(&report).unwrap(), &profile()),
        Ok(Some(report))
    );
    assert_eq!(
        read(json!({"check_id": null, "began_at_ms": ""})),
        read(json!({}))
    );
    for (more, expected) in [
        (json!({"check_id": 7}), "check_id: 7 is not a text"),
        (
            json!({"check_id": "x".repeat(201)}),
            "check_id has 201 bytes",
        ),
        (
            json!({"began_at_ms": "today"}),
            "began_at_ms: \"today\" is not a whole number",
        ),
        (
            json!({"valid_until_ms": 4}),
            "valid_until_ms (4) is before observed_at_ms (5)",
        ),
        (
            json!({"valid_until_ms": 1_769_860_800}),
            "valid_until_ms seems to be in seconds",
        ),
    ] {
        let error = read(more).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn the_times_of_a_check_move_with_its_reports() {
    // The observation, the beginning and the end: two reports of one outage, and one of the next.
    let recorded = [[100, 80, 500], [200, 80, 600], [900, 880, 1_300]];
    let cases = [
        (
            Speed::Times(1.0),
            true,
            [[0, -20, 400], [100, -20, 500], [800, 780, 1_200]],
        ),
        (
            Speed::Times(10.0),
            true,
            [[0, -2, 40], [10, -2, 50], [80, 78, 120]],
        ),
        (Speed::Max, true, [[0, 0, 400], [1, 0, 401], [2, 2, 402]]),
        (Speed::Times(10.0), false, recorded),
        (Speed::Max, false, recorded),
    ];
    let of_agent = Schema::parse(CheckCodec::new(SITE_ATTACK_REPORT).unwrap().schema(), &[]);
    let of_agent = Arc::new(Profile::new(of_agent.unwrap(), Settings::default()).unwrap());
    for profile in [profile(), of_agent] {
        for (speed, shift, expected) in cases {
            let mut replay = Replay::new(speed, shift);
            let found = (0..)
                .zip(recorded)
                .map(|(now_ms, [observed, began, until])| {
                    let line = line_with(
                        observed,
                        &json!({"began_at_ms": began, "valid_until_ms": until}),
                    );
                    let mut report = parse(&line, &profile).unwrap().unwrap();
                    replay.due_ms(observed);
                    replay.retime(&mut report, 0, now_ms);
                    let sent: Value = serde_json::from_str(&write(&report).unwrap()).unwrap();
                    ["observed_at_ms", "began_at_ms", "valid_until_ms"]
                        .map(|name| sent[name].as_i64().unwrap())
                });
            assert_eq!(found.collect::<Vec<_>>(), expected, "{speed:?} {shift}");
        }
    }
}

/// Replays reports with the times of observation `observed`, beginning at 1,000,000 ms. Returns for each report when it
/// is sent and its new time of observation, both in ms after the beginning.
fn replayed(speed: Speed, shift: bool, observed: &[i64], now_ms: i64) -> Vec<(i64, i64)> {
    let mut replay = Replay::new(speed, shift);
    let all = observed.iter().map(|ms| {
        let due = replay.due_ms(*ms);
        (due, replay.retimed(*ms, 1_000_000, now_ms) - 1_000_000)
    });
    all.collect()
}

#[test]
fn replays_at_the_pace_and_the_times_asked_for() {
    let recorded = [5_000, 7_000, 6_000, 15_000];
    let cases = [
        (
            Speed::Times(1.0),
            [(0, 0), (2_000, 2_000), (2_000, 1_000), (10_000, 10_000)],
        ),
        (
            Speed::Times(10.0),
            [(0, 0), (200, 200), (200, 100), (1_000, 1_000)],
        ),
        (
            Speed::Times(0.5),
            [(0, 0), (4_000, 4_000), (4_000, 2_000), (20_000, 20_000)],
        ),
        (Speed::Max, [(0, 42); 4]),
    ];
    for (speed, expected) in cases {
        assert_eq!(
            replayed(speed, true, &recorded, 1_000_042),
            expected,
            "{speed:?}"
        );
    }
    let kept = replayed(Speed::Times(10.0), false, &recorded, 1_000_042);
    let times: Vec<i64> = kept
        .iter()
        .map(|(_, observed)| observed + 1_000_000)
        .collect();
    assert_eq!(times, recorded);
}

/// The reports of an agent must keep their order in time, even if reports of other agents are between them, or a time
/// is wrong.
#[test]
fn at_maximum_speed_older_reports_stay_between_their_neighbours() {
    let mut replay = Replay::new(Speed::Max, true);
    let recorded = [5_000, 15_000, 10_000, 90_000_000, 16_000, 17_000, 1_000];
    let times = (0..).zip(recorded).map(|(now_ms, observed)| {
        replay.due_ms(observed);
        replay.retimed(observed, 0, 100 * now_ms)
    });
    assert_eq!(times.collect::<Vec<_>>(), [0, 100, 1, 300, 101, 102, -1]);
}

proptest! {
    #[test]
    fn what_is_written_reads_back(
        object_id: String, agent_id: String, observed_at_ms in 0..1_000_000_000_i64, sequence: i64,
        attack_kind: Option<String>, rate in proptest::option::of(-1e9..1e9_f64),
    ) {
        let report = SiteAttackReport {
            object_id, agent_id, observed_at_ms, sequence, attack_kind,
            verdict: SiteAttackVerdict::Clear,
            requests_per_second: rate.map(f64::round),
            detail: None,
        };
        let line = serde_json::to_string(&report).unwrap();
        let read = parse(&line, &profile()).unwrap().unwrap();
        prop_assert_eq!(write(&read).unwrap(), line);
    }

    #[test]
    fn no_report_is_from_the_future(recorded in proptest::collection::vec(0..100_000_i64, 1..50), speed in 0.1..100.0) {
        for (due, observed) in replayed(Speed::Times(speed), true, &recorded, 0) {
            prop_assert!(observed <= due);
        }
    }
}
