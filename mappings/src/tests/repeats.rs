//! How long the alerts of Alertmanager and Uptime Kuma count.

use super::*;

/// Stores messages of one Alertmanager, each at its second and with its alerts: a capital letter fires, a small one is resolved,
/// and `!` is a warning. Returns for how many seconds the last message's first alert counts.
fn lifetime_s(messages: &[(i64, &str)]) -> i64 {
    let all = site_down();
    let mut lifetime_s = 0;
    for (second, letters) in messages {
        let alerts = letters.chars().map(|letter| {
            alert(&json!({
                "fingerprint": letter.to_ascii_lowercase(),
                "status": if letter.is_lowercase() { "resolved" } else { "firing" },
                "labels": {"severity": if letter == '!' { "warning" } else { "critical" }},
            }))
        });
        let body = json!({"alerts": Vec::from_iter(alerts)}).to_string();
        let arrived_ms = NOW_MS + second * 1_000;
        let request = HookRequest {
            given: &HookOptions::default(),
            login: None,
            scenario: "site-down",
            arrived_ms,
            timing: EventTiming::Plain,
        };
        let mut ends_ms = Vec::new();
        let mapped = all.votes(
            all.get("alertmanager").unwrap(),
            HookBody::Text(&body),
            &request,
            &mut |vote| {
                ends_ms.extend(vote.ok().and_then(|vote| vote.valid_until_ms));
            },
        );
        all.note_stored(mapped.digest, arrived_ms);
        lifetime_s = (ends_ms[0] - arrived_ms) / 1_000;
    }
    lifetime_s
}

#[test]
fn an_alert_counts_for_four_of_the_intervals_that_its_sender_has_shown() {
    const UNKNOWN: i64 = 16 * 3_600;
    type Case = (&'static str, &'static [(i64, &'static str)], i64);
    #[rustfmt::skip]
    let cases: [Case; 10] = [
        ("the first message", &[(0, "A")], UNKNOWN),
        ("the recipe", &[(0, "A"), (70, "A"), (140, "A")], 280),
        ("a later alert", &[(0, "A"), (70, "A"), (80, "a"), (90_000, "B")], 280),
        ("the group changes", &[(0, "A"), (300, "AB"), (600, "Ab"), (900, "AC"), (1_200, "ACD")], UNKNOWN),
        ("a warning in the group changes", &[(0, "A!"), (300, "A!"), (600, "A!")], UNKNOWN),
        ("members of a cluster", &[(0, "A"), (15, "A"), (30, "A"), (300, "AB")], UNKNOWN),
        ("frequent repeats", &[(0, "A"), (25, "A"), (50, "A"), (75, "A")], 200),
        ("a longer interval", &[(0, "A"), (70, "A"), (3_670, "A"), (7_270, "A")], 4 * 3_600),
        ("an alert that is resolved too late", &[(0, "A"), (70, "A"), (900, "a"), (5_000, "B")], UNKNOWN),
        ("a silence", &[(0, "A"), (70, "A"), (900, "A"), (970, "A"), (1_040, "A")], 280),
    ];
    for (case, messages, expected) in cases {
        assert_eq!(lifetime_s(messages), expected, "{case}");
    }
}

#[test]
fn kuma_says_whether_it_repeats_an_alarm() {
    for (resend, status, expected) in [
        (0, 0, "until changed"),
        (10, 0, "until 2400"),
        (10, 1, "until changed"),
    ] {
        let body = kuma(
            &json!({"monitor": {"interval": 60, "resendInterval": resend}, "heartbeat": {"status": status}}),
        );
        let found = votes("uptime-kuma", json!({"agent": "berlin"}), &body).concat();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn the_url_says_which_interval_to_assume() {
    let body = json!({"alerts": [alert(&json!({}))]});
    let found = votes("alertmanager", json!({"repeat": "1m"}), &body).concat();
    assert!(found.contains("until 240"), "{found}");
    assert!(serde_json::from_value::<HookOptions>(json!({"repeat": "0s"})).is_err());
}

#[test]
fn an_end_with_a_reason_only_withdraws_the_vote() {
    for (annotations, expected) in [
        (json!({}), "UP"),
        (json!({"grafana_state_reason": "MissingSeries"}), "until 0"),
        (
            json!({"grafana_state_reason": "NoData, KeepLast"}),
            "until 0",
        ),
    ] {
        let resolved = alert(
            &json!({"status": "resolved", "endsAt": "2026-01-31T12:00:00Z", "annotations": annotations}),
        );
        let firing = alert(&json!({}));
        for (tool, bodies) in [
            (
                "alertmanager",
                [&firing, &resolved].map(|one| json!({"alerts": [one]})),
            ),
            ("prometheus", [&firing, &resolved].map(|one| json!([one]))),
        ] {
            let all = site_down();
            let [_, found] =
                bodies.map(|body| told(&all, all.get(tool).unwrap(), json!({}), &body).concat());
            assert!(found.contains(expected), "{annotations}, {tool}: {found}");
        }
    }
}
