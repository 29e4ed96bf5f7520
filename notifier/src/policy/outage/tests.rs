use itertools::Itertools as _;

use super::{
    checkpoint::{OutageCheckpoint, StoredOutage},
    outbox::OutageOutbox,
    *,
};
use crate::{
    policy::{Timing, recipient::Delivery},
    routing::routes::{Routes, tests::parse},
};

fn failure(cause: OutageCause) -> ProbeFailure {
    let detail = "connection\nrefused".to_owned();
    ProbeFailure { cause, detail }
}

/// An outage of the application `name`, or of Kafka, that begins at the time 0.
pub(crate) fn outage(name: &str, ended_ms: Option<i64>) -> Outage {
    let (scope, cause) = match name {
        "Kafka" => (OutageScope::Kafka, OutageCause::KafkaUnreachable),
        _ => (
            OutageScope::Application(name.to_owned()),
            OutageCause::ServiceUnavailable,
        ),
    };
    Outage {
        scope,
        failure: failure(cause),
        began_ms: 0,
        ended_ms,
        is_ours: true,
    }
}

/// `.`: all works. `a`: the application `a` fails. `2`: `a` and `b` fail. `k`: Kafka and both applications fail.
/// `_`, `A` and `K` are the same on a standby.
fn round(letter: char) -> ProbeRound {
    let result = |letters: &str, cause| match letters.find(letter) {
        Some(_) => Err(failure(cause)),
        None => Ok(()),
    };
    let application = |(id, letters): (&str, _)| ApplicationProbe {
        id: id.to_owned(),
        result: result(letters, OutageCause::ServiceUnavailable),
        is_standby: "_AK".contains(letter),
    };
    ProbeRound {
        kafka: result("kK", OutageCause::KafkaUnreachable),
        applications: [("a", "aA2kK"), ("b", "2kK")].map(application).into(),
    }
}

/// The changes of outages that this notifier reports, with a round every 10 s. Each is `second: name began-ended`.
fn reported(rounds: &str) -> Vec<String> {
    let (mut detector, mut known, mut log) = (OutageDetector::new(60_000), Vec::new(), Vec::new());
    for (letter, second) in rounds.chars().zip((0..).step_by(10)) {
        let outages = detector.observe(&round(letter), second * 1_000);
        for outage in outages.iter().filter(|o| o.is_ours && !known.contains(*o)) {
            let (name, began) = (outage.scope.name(), outage.began_ms / 1_000);
            let ended = outage.ended_ms.iter().map(|ms| ms / 1_000).join("");
            log.push(format!("{second}: {name} {began}-{ended}"));
        }
        known = outages;
    }
    log
}

#[test]
fn failures_become_outages() {
    for (case, rounds, expected) in [
        ("a short failure", ".aaaaaa.......", ""),
        ("a rolling restart", &"aa..".repeat(30), ""),
        ("an outage", ".aaaaaaa....", "70: a 10-, 110: a 10-80"),
        ("from the start", "kkkkkkk", "60: Kafka 0-"),
        (
            "services recover after Kafka",
            "2kkkkkkkk222....",
            "70: Kafka 10-, 120: Kafka 10-90",
        ),
        (
            "a service does not",
            "kkkkkkkaaaaaaa",
            "60: Kafka 0-, 130: Kafka 0-70, 130: a 70-",
        ),
        (
            "Kafka ends no outage",
            "aaaaaaakkkkkkk",
            "60: a 0-, 130: Kafka 70-",
        ),
        ("a crash loop", "aaaa.aaaa.aaaa", "80: a 0-"),
        ("a relapse", "aaaaaaa...a....", "60: a 0-, 140: a 0-110"),
        ("a standby", "AAAAAAAA____.", ""),
        (
            "a standby without Kafka",
            "KKKKKKK____",
            "60: Kafka 0-, 100: Kafka 0-70",
        ),
        (
            "a standby takes over",
            "AAAAAAAAa....",
            "80: a 0-, 120: a 0-90",
        ),
        (
            "the sender resolves",
            "aaaaaaaA____",
            "60: a 0-, 110: a 0-80",
        ),
    ] {
        assert_eq!(reported(rounds).join(", "), expected, "{case}");
    }
}

/// The outages of a notifier that starts at second 200, and opens the journal of `id` at the `|` in `rounds`.
fn restored(id: &str, checkpoint_s: i64, stored: Option<Outage>, rounds: &str) -> String {
    let store = |outage| StoredOutage {
        outage,
        receipts: BTreeMap::new(),
    };
    let checkpoint = OutageCheckpoint {
        at_ms: checkpoint_s * 1_000,
        outages: stored.map(store).into_iter().collect(),
    };
    let (mut detector, mut now_ms) = (OutageDetector::new(60_000), 200_000);
    for letter in rounds.chars() {
        if letter == '|' {
            detector.restore(&checkpoint, id, &["a".into(), "b".into()], now_ms);
        } else {
            detector.observe(&round(letter), now_ms);
            now_ms += 10_000;
        }
    }
    let show = |outage: &Outage| {
        let ended = outage.ended_ms.iter().map(|ms| ms / 1_000).join("");
        format!(
            "{} {}-{ended}",
            outage.scope.name(),
            outage.began_ms / 1_000
        )
    };
    detector
        .outages()
        .iter()
        .filter(|o| o.is_ours)
        .map(show)
        .join(", ")
}

#[test]
fn a_successor_finishes_the_stored_outages() {
    for (case, id, name, rounds, expected) in [
        ("it goes on", "a", "a", "|aaaaaaaa", "a 0-"),
        ("it ends", "a", "a", "|aa....", "a 0-220"),
        ("a standby saw its end", "b", "b", "__|..", "b 0-200"),
        ("a second opening", "a", "a", "|....|.", "a 0-200"),
        ("Kafka", "a", "Kafka", "|....", "Kafka 0-200"),
        ("a removed application", "a", "c", "|.", "c 0-200"),
        ("it has its own journal", "a", "b", "|....", ""),
        ("Kafka is in the first", "b", "Kafka", "|....", ""),
    ] {
        assert_eq!(
            restored(id, 195, Some(outage(name, None)), rounds),
            expected,
            "{case}"
        );
    }
}

#[test]
fn a_gap_between_checkpoints_is_an_outage() {
    for (case, checkpoint_s, rounds, expected) in [
        ("a restart", 150, "|.", ""),
        ("a reboot", 50, "|.|.", "Kafka 50-200, a 50-200"),
        (
            "a restart without Kafka",
            50,
            "kkkkkkk|....",
            "Kafka 50-270, a 50-270",
        ),
        (
            "a late journal",
            50,
            "kkkkkkk....|",
            "Kafka 50-270, a 50-310",
        ),
        ("a short failure that it saw", 200, ".kkkkk..|.", ""),
    ] {
        assert_eq!(
            restored("a", checkpoint_s, None, rounds),
            expected,
            "{case}"
        );
    }
    let undelivered = Some(outage("b", Some(40_000)));
    assert_eq!(restored("b", 50, undelivered, "|."), "b 0-200");
}

#[test]
fn a_gap_is_one_mail_and_resolves_each_alert_of_a_pager() {
    let pager = "recipients = ['webhook+http://a.example']\ntemplate = 'pagerduty'";
    let mut gaps = ["Kafka", "a"].map(|name| outage(name, Some(1)));
    for gap in &mut gaps {
        gap.failure.cause = OutageCause::Unwatched;
    }
    for (route, expected) in [(MAIL, "notifier"), (pager, "Kafka a")] {
        let routes = Routes::new(parse(&format!("[[routes]]\nname = 'r'\n{route}")).unwrap());
        let (to, timing) = (routes.contacts().next().unwrap(), Timing::default());
        let (mut outbox, mut names) = (OutageOutbox::default(), Vec::new());
        for now_ms in (0..600_000).step_by(1_000) {
            if let Some(notice) = outbox.due(&gaps, to, &routes, timing, now_ms) {
                names.extend(notice.covers.into_iter().map(|entry| entry.object_id));
                outbox.answered(Delivery::Accepted, 0, timing, now_ms);
            }
        }
        assert_eq!(names.join(" "), expected);
    }
}

#[test]
fn hours_of_flapping_are_a_few_messages() {
    let flapping = "aaaaaaaa..........".repeat(100) + &".".repeat(200);
    assert_eq!(reported(&flapping).len(), 6);
    // After a calm time, an outage ends quickly again.
    assert_eq!(reported(&(flapping + "aaaaaaa....")).len(), 8);
}

#[test]
fn a_jump_of_the_clock_is_no_outage() {
    let mut detector = OutageDetector::new(60_000);
    for now_ms in [0, 3_600_000, 1_000] {
        assert_eq!(detector.observe(&round('k'), now_ms), []);
    }
}

#[test]
fn only_a_healthy_active_notifier_sends_heartbeats() {
    let allowed = ".a2k_AK"
        .chars()
        .filter(|letter| round(*letter).allows_heartbeat());
    assert_eq!(String::from_iter(allowed), ".");
}

/// The attempts for the route's recipient, each as `second: +open -ended`. `a` is away until second 100, and `b` from
/// second 2 to 110. The server gives these `answers` first, and then accepts.
fn attempts(route: &str, answers: &[Delivery]) -> String {
    let routes = Routes::new(parse(&format!("[[routes]]\nname = 'r'\n{route}")).unwrap());
    let to = routes.contacts().next().unwrap();
    let timing = Timing {
        group_wait_ms: 4_000,
        retry_ms: (10_000, 60_000),
        ..Timing::default()
    };
    let past = outage("Kafka", Some(0));
    let mut outbox = OutageOutbox::new(std::slice::from_ref(&past));
    let (mut answers, mut log) = (answers.iter(), Vec::new());
    for now_ms in (0..600_000).step_by(1_000) {
        let until = |name, end_ms| outage(name, (now_ms >= end_ms).then_some(end_ms));
        let mut outages = vec![past.clone(), until("a", 100_000)];
        outages.extend((now_ms >= 2_000).then(|| until("b", 110_000)));
        let Some(notice) = outbox.due(&outages, to, &routes, timing, now_ms) else {
            continue;
        };
        assert_eq!(outbox.due(&outages, to, &routes, timing, now_ms), None);
        let sign = |is_open| if is_open { '+' } else { '-' };
        let mut covers = notice
            .covers
            .iter()
            .map(|c| format!("{}{}", sign(c.is_open), c.object_id));
        let copy = if notice.at_ms < now_ms { " again" } else { "" };
        log.push(format!("{}: {}{copy}", now_ms / 1_000, covers.join(" ")));
        outbox.answered(
            *answers.next().unwrap_or(&Delivery::Accepted),
            0,
            timing,
            now_ms,
        );
    }
    assert!(!outbox.is_failing());
    log.join(", ")
}

const MAIL: &str = "recipients = ['ops@example.com']\n";
const ALL_MAILS: &str = "4: +a +b, 104: -a, 114: -b";

#[test]
fn operators_are_told_and_customers_are_not() {
    for (keys, expected) in [
        ("", ALL_MAILS),
        ("transitions = ['* -> DOWN']", ALL_MAILS),
        ("objects = []\noutages = true", ALL_MAILS),
        ("applications = ['b']", "6: +b, 114: -b"),
        ("objects = ['*']", ""),
        ("after = '15m'", ""),
        ("agents = false", ""),
        ("outages = false", ""),
    ] {
        assert_eq!(attempts(&format!("{MAIL}{keys}"), &[]), expected, "{keys}");
    }
}

#[test]
fn each_kind_of_recipient_gets_a_trigger_and_a_resolve() {
    for (kind, keys, expected) in [
        ("webhook", "template = 'slack'", ALL_MAILS),
        (
            "webhook",
            "template = 'pagerduty'",
            "0: +a, 2: +b, 100: -a, 110: -b",
        ),
        ("webhook", "", "4: +a +b, 104: +b -a, 114: -b"),
        (
            "alertmanager",
            "",
            "0: +a, 2: +a +b, 62: +a +b, 100: +b -a, 110: -b",
        ),
    ] {
        let route = format!("recipients = ['{kind}+http://a.example']\n{keys}");
        assert_eq!(attempts(&route, &[]), expected, "{route}");
    }
}

#[test]
fn a_failed_message_is_retried_with_the_latest_state() {
    use Delivery::{Refused, Retry, Unknown};
    for (answers, expected) in [
        (&[Refused][..], ALL_MAILS),
        (&[Unknown], "4: +a +b, 14: +a +b again, 104: -a, 114: -b"),
        (
            &[Retry; 4],
            "4: +a +b, 14: +a +b again, 34: +a +b again, 74: +a +b again, 134: -a -b",
        ),
    ] {
        assert_eq!(attempts(MAIL, answers), expected, "{answers:?}");
    }
    assert_eq!(attempts(MAIL, &[Unknown; 99]).matches("-a -b").count(), 5);
}
