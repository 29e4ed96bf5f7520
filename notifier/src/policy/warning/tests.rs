use itertools::Itertools as _;

use super::*;
use crate::policy::{
    NotificationPolicy,
    outage::tests::{accepted, outbox, round, sent},
    recipient::Delivery,
};

const MAIL: &str = "recipients = ['ops@example.com']\n";

fn finding(kind: WarningKind, about: &str, at_ms: Option<i64>) -> Finding {
    Finding {
        kind,
        about: about.to_owned(),
        detail: "why\nso".to_owned(),
        at_ms,
    }
}

/// A warning about the application `a` that begins at the time 0.
pub(crate) fn warning(kind: WarningKind, about: &str) -> Warning {
    Warning {
        cause: finding(kind, about, None).cause("a"),
        detail: "why\nso".to_owned(),
        began_ms: 0,
        seen_ms: 0,
        periods: vec![0..20_000, 60_000..75_000],
    }
}

/// The warnings that open, with a round every 10 s. Each is `second: name periods`.
///
/// `.`: all works. `x`, `y`: that agent has just lost a report. `m`: the mail server is down. `s`: the service does not respond.
/// `o`: the same during an outage. `X` and `S` are `x` and `s` on a standby. `f`: too few agents are steady. `d`: `x` while a
/// partition is not processed. `r`: topics have too few replicas. `v`: an object loses its voters, and stays without them.
/// The rounds between `[` and `]` are planned work.
fn raised(rounds: &str) -> String {
    let mut detector = WarningDetector::new(60_000);
    let mut outage: Option<Range<i64>> = None;
    let mut log = Vec::new();
    let work = rounds.find('[').zip(rounds.find(']'));
    let work =
        work.map(|(from, until)| PlannedWork::new(from as i64 * 10_000, until as i64 * 10_000));
    let mut lost_ms = None;
    for (letter, now_ms) in rounds.chars().zip((0..).step_by(10_000)) {
        lost_ms = (letter == 'v').then_some(now_ms).or(lost_ms);
        let findings = Vec::from_iter(match letter.to_ascii_lowercase() {
            agent @ ('x' | 'y') => Some(finding(
                WarningKind::ReportsLost,
                &agent.to_string(),
                Some(now_ms),
            )),
            'd' => Some(finding(WarningKind::ReportsLost, "x", Some(now_ms))),
            'f' => Some(finding(WarningKind::AgentSilent, "", None)),
            'r' => Some(finding(WarningKind::FewReplicas, "", None)),
            'm' => Some(finding(WarningKind::ChannelDown, "smtp", None)),
            _ => lost_ms.map(|ms| finding(WarningKind::VotersLost, "", Some(ms))),
        });
        if letter == 'o' {
            outage.get_or_insert(now_ms..now_ms).end = now_ms + 10_000;
        }
        let known = detector.warnings();
        let probe = WarningProbe {
            application_id: "a",
            is_active: !letter.is_uppercase() && !rounds.contains('S'),
            is_standby: letter.is_uppercase() || rounds.contains('S'),
            is_stopped: "soS".contains(letter),
            is_down: "soSd".contains(letter),
            outage: outage.clone(),
            has_unreported_gap: false,
            planned_work: work,
            findings: &findings,
        };
        detector.observe(&probe, now_ms);
        for new in detector.warnings() {
            if known.iter().all(|old| old.cause != new.cause) {
                let periods = new
                    .periods
                    .iter()
                    .map(|one| format!(" {}-{}", one.start / 1_000, one.end / 1_000));
                log.push(format!(
                    "{}: {}{}",
                    now_ms / 1_000,
                    new.name(),
                    periods.format("")
                ));
            }
        }
    }
    log.join(", ")
}

#[test]
fn each_cause_is_one_warning() {
    let hour = ".".repeat(360);
    for (case, rounds, expected) in [
        ("a passing doubt", "x.x.x.", ""),
        ("a loss", ".xxxxxxxx", "20: x"),
        ("losses all day", &"xx.........".repeat(800), "10: x"),
        ("two agents", "xxyyxx", "10: x, 30: y"),
        (
            "a loss after a quiet hour",
            &format!("xx{hour}xx"),
            "10: x, 3630: x",
        ),
        ("too few replicas for days", &"r".repeat(20_000), "10: a"),
        (
            "the same after long planned work",
            &format!("rr[{}]rr", hour.repeat(11)),
            "10: a",
        ),
        ("a retired site", &format!("v{}", hour.repeat(24)), "60: a"),
        (
            "another one waits for the hour",
            &format!("v.......v{}", hour.repeat(3)),
            "60: a, 3610: a",
        ),
        ("a standby", "XXXXXX", ""),
        ("a restart of the mail server", "mmmmmm.", ""),
        ("a dead mail server", "mmmmmmm", "60: a"),
        ("the end of an outage names its losses", ".ooooxxx", ""),
        ("later losses", ".ooooxxxxx", "90: x"),
        (
            "losses wait, because an outage may follow",
            ".dddxx",
            "50: x",
        ),
        ("losses during planned work", "[xx......]..", "90: x"),
        ("what outlasts planned work", "[fffffffff]fffffff", "170: a"),
        ("agents that resume with it", "[fffffffff]fff.", ""),
        (
            "too few agents, twice",
            &format!("fffffff{}fffffff", ".".repeat(30)),
            "60: a, 430: a",
        ),
    ] {
        assert_eq!(raised(rounds), expected, "{case}");
    }
}

#[test]
fn short_stops_add_up() {
    let hour = ".".repeat(360);
    for (case, rounds, expected) in [
        ("the first start", "sssss...", ""),
        ("a restart", ".ss...", ""),
        ("a restart each hour", &format!(".ss.{hour}").repeat(3), ""),
        ("a rolling restart", &".s".repeat(50), ""),
        ("a long restart", ".sss..", "40: a 10-40"),
        ("two crashes", ".ss......ss.", "110: a 10-30 90-110"),
        ("an outage", ".ssoooooo...", ""),
        ("a standby", ".SSS..", ""),
        ("planned work", ".[ssssss.]..", "90: a 20-80"),
        ("a short stop in planned work", ".[ss.]..", ""),
        ("a standby in planned work", ".[SSSS.]..", ""),
        (
            "planned work after a warning",
            ".sss.[sss.]",
            "40: a 10-40, 100: a 60-90",
        ),
        ("a long stop before an outage", ".ssssooo.", "80: a 10-50"),
        (
            "later stops are not forgotten",
            &format!(".sss.sss.{hour}"),
            "40: a 10-40, 3650: a 50-80",
        ),
    ] {
        assert_eq!(raised(rounds), expected, "{case}");
    }
}

#[test]
fn a_crash_loop_is_a_warning_an_hour_that_covers_each_stop() {
    let log = raised(&".ss....".repeat(60));
    assert_eq!(log.split(", ").count(), 2, "{log}");
    assert!(
        log.starts_with("100: a 10-30 80-100, 3710: a 150-"),
        "{log}"
    );
}

#[test]
fn the_warnings_of_one_kind_are_bounded() {
    let mut detector = WarningDetector::new(60_000);
    for number in 0..100 {
        detector.raise(warning(WarningKind::AgentSilent, &number.to_string()));
    }
    detector.raise(warning(WarningKind::Stops, ""));
    assert_eq!(detector.deferred_warnings().count(), MAX_OPEN + 1);
}

/// The messages about a warning that is open for two hours.
fn messages(route: &str, warning: Warning) -> String {
    let mut policy = outbox(route);
    policy.warnings(&[warning], 0);
    let first = accepted(&mut policy, 0..7_200);
    policy.warnings(&[], 7_200_000);
    let end = accepted(&mut policy, 7_200..9_000);
    assert_eq!(policy.objects(), 0, "{route}");
    format!("{first}; {end}")
}

#[test]
fn people_get_one_message_programs_an_alert_and_pagers_nothing() {
    let hook = "recipients = ['webhook+http://a.example']\n";
    for (route, expected) in [
        (MAIL.to_owned(), "4: +x; "),
        (format!("{MAIL}outages = false"), "; "),
        (format!("{hook}template = 'slack'"), "4: +x; "),
        (
            format!("{hook}template = 'pagerduty'\noutages = true"),
            "; ",
        ),
        (hook.to_owned(), "4: +x; 7204: -x"),
    ] {
        assert_eq!(
            messages(&route, warning(WarningKind::ReportsLost, "x")),
            expected,
            "{route}"
        );
    }
}

#[test]
fn a_dead_channel_is_reported_only_to_the_others() {
    let chat = "recipients = ['webhook+http://a.example']\ntemplate = 'slack'";
    for (route, expected) in [(MAIL, "; "), (chat, "4: +a; ")] {
        assert_eq!(
            messages(route, warning(WarningKind::ChannelDown, "smtp")),
            expected
        );
    }
}

#[test]
fn a_warning_that_reaches_nobody_goes_to_the_pagers_or_stops_the_heartbeat() {
    use Delivery::{Accepted, Retry};
    let pager =
        "[[routes]]\nname = 'p'\nrecipients = ['webhook+http://a.example']\ntemplate = 'pagerduty'";
    let with_pager = format!("{MAIL}{pager}");
    // The pager's answer, what it gets, and whether the heartbeat stops.
    for (routes, answer, expected, stops) in [
        (with_pager.as_str(), Accepted, "60: +a", false),
        (&with_pager, Retry, "60: +a", true),
        (MAIL, Accepted, "", true),
    ] {
        let mut policy = outbox(routes);
        let mut probe = round('.').applications.remove(0);
        let mut open = vec![warning(WarningKind::ChannelDown, "smtp")];
        policy.warnings(&open, 0);
        assert_eq!(policy.find_undelivered(&probe, 0), None, "mail works again");
        probe.findings = vec![finding(WarningKind::ChannelDown, "smtp", None)];
        let undelivered = policy.find_undelivered(&probe, 0).unwrap();
        assert!(!policy.cannot_warn(&probe, 0));

        probe.findings.push(undelivered);
        open.push(warning(WarningKind::Undelivered, ""));
        policy.warnings(&open, 60_000);
        let log = sent(&mut policy, 60..70, &mut [answer].iter());
        assert_eq!(log.join(", "), expected);
        assert_eq!(policy.cannot_warn(&probe, 70_000), stops);
        probe.findings.clear();
        assert!(!policy.cannot_warn(&probe, 70_000));
    }
}

#[test]
fn a_warning_is_undelivered_until_one_recipient_accepts_it() {
    let mut policy = outbox(MAIL);
    let probe = round('.').applications.remove(0);
    policy.warnings(&[warning(WarningKind::ReportsLost, "x")], 0);
    assert_eq!(policy.find_undelivered(&probe, 0), None);
    sent(&mut policy, 0..10, &mut [Delivery::Retry].iter());
    let found = policy.find_undelivered(&probe, 10_000).unwrap();
    assert_eq!(found.detail, "AGENT REPORTS LOST x");
    accepted(&mut policy, 10..100);
    assert_eq!(policy.find_undelivered(&probe, 100_000), None);
}

#[test]
fn a_warning_is_delivered_although_it_has_ended_meanwhile() {
    let mut policy = outbox(MAIL);
    policy.warnings(&[warning(WarningKind::Stops, "")], 0);
    sent(&mut policy, 0..10, &mut [Delivery::Retry].iter());
    policy.warnings(&[], 10_000);
    assert_eq!(accepted(&mut policy, 10..100), "14: +a");
    policy.warnings(&[], 100_000);
    assert_eq!(accepted(&mut policy, 100..200), "");
    assert_eq!(policy.objects(), 0);
}

#[test]
fn a_successor_sends_only_what_is_not_delivered() {
    let successor = |first: &NotificationPolicy| {
        let stored = serde_json::to_string(&first.open_warnings()).unwrap();
        let stored: Vec<StoredWarning> = serde_json::from_str(&stored).unwrap();
        let mut next = outbox(MAIL);
        next.restore_warning(&stored[0], 100_000);
        accepted(&mut next, 100..200)
    };
    let mut first = outbox(MAIL);
    first.warnings(&[warning(WarningKind::Stops, "")], 0);
    assert_eq!(successor(&first), "104: +a");
    accepted(&mut first, 0..10);
    assert_eq!(successor(&first), "");
}

#[test]
fn a_kind_of_a_later_release_is_read() {
    assert_eq!(
        serde_json::from_str::<WarningKind>(r#""new""#).unwrap(),
        WarningKind::Other
    );
}
