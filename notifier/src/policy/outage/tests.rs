use itertools::Itertools as _;

use super::{
    checkpoint::{OutageCheckpoint, StoredOutage},
    *,
};
use crate::{
    policy::{NotificationPolicy, Timing, recipient::Delivery},
    routing::routes::{Routes, tests::parse},
};

fn failure(cause: OutageCause) -> ProbeFailure {
    let detail = "connection\nrefused".to_owned();
    ProbeFailure::new(cause, detail)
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
        ended_ms,
        is_ours: true,
        ..Outage::begin(scope, failure(cause), 0)
    }
}

/// The watchdog's policy, for one route with these keys.
pub(crate) fn outbox(route: &str) -> NotificationPolicy {
    let routes = Routes::new(parse(&format!("[[routes]]\nname = 'r'\n{route}")).unwrap());
    let timing = Timing {
        retry_ms: (10_000, 60_000),
        repeat_ms: 3_600_000,
        ..Timing::default()
    };
    NotificationPolicy::new(timing.for_outages(4_000), routes, [])
}

/// The attempts in these seconds, each as `second: +open -ended`. The server gives `answers` first.
pub(crate) fn sent(
    policy: &mut NotificationPolicy,
    seconds: std::ops::Range<i64>,
    answers: &mut std::slice::Iter<'_, Delivery>,
) -> Vec<String> {
    let mut log = Vec::new();
    for now_ms in seconds.map(|second| second * 1_000) {
        for (to, notice) in policy.due(now_ms, |_, _| ()) {
            let sign = |is_open| if is_open { '+' } else { '-' };
            let items = notice.covers.iter().zip(&notice.items);
            let items =
                items.map(|(c, item)| format!("{}{}", sign(c.is_open), item.state.object_id));
            let copy = if notice.at_ms < now_ms { " again" } else { "" };
            log.push(format!(
                "{}: {}{copy}",
                now_ms / 1_000,
                items.sorted().join(" ")
            ));
            let answer = *answers.next().unwrap_or(&Delivery::Accepted);
            policy.answered(&to.address, notice.at_ms, answer, now_ms);
        }
    }
    log
}

pub(crate) fn accepted(policy: &mut NotificationPolicy, seconds: std::ops::Range<i64>) -> String {
    sent(policy, seconds, &mut [].iter()).join(", ")
}

/// `.`: all works. `a`: the application `a` fails. `2`: `a` and `b` fail. `k`: Kafka and both applications fail.
/// `_`, `A` and `K` are the same on a standby. `f`: too few agents report to `a`.
/// `d`: the disk is almost full; `D` on a standby.
pub(crate) fn round(letter: char) -> ProbeRound {
    let result = |letters: &str, cause| match letters.find(letter) {
        Some(_) => Err(ProbeFailure {
            problem: (letter == 'f').then_some(ProblemReason::TooFewAgents),
            ..failure(cause)
        }),
        None => Ok(()),
    };
    let application = |(id, letters): (&str, &str)| ApplicationProbe {
        id: id.to_owned(),
        result: result(letters, OutageCause::ServiceUnavailable),
        disk: (!letters.contains(letter)).then(|| result("dD", OutageCause::ServiceUnavailable)),
        is_standby: "_AKD".contains(letter),
        is_active: !"_AKD".contains(letter),
        findings: Vec::new(),
        planned_work: None,
        silences_changed_ms: None,
    };
    ProbeRound {
        kafka: result("kK", OutageCause::KafkaUnreachable),
        applications: [("a", "aA2kKf"), ("b", "2kK")].map(application).into(),
    }
}

/// The changes of outages that this notifier reports, with a round every 10 s. Each is `second: name began-ended`.
/// At `z`, the process is paused. At `!`, it finds that records of `a` are lost. The warning about that has the same
/// sign, and an outage for too few agents has the sign `?`.
fn reported(rounds: &str) -> Vec<String> {
    let (mut detector, mut known, mut log) = (OutageDetector::new(60_000), Vec::new(), Vec::new());
    for (letter, second) in rounds.chars().zip((0..).step_by(10)) {
        match letter {
            'z' => continue,
            '!' => detector.add_gap(outage("a", None).scope, Gap::lost_records(0)),
            _ => {}
        }
        detector.awake(second * 1_000);
        let outages = detector.observe(&round(letter), second * 1_000);
        for warning in detector.take_warnings() {
            log.push(format!("{second}: {}!", warning.periods[0].end / 1_000));
        }
        for outage in outages.iter().filter(|o| o.is_ours) {
            let (name, began) = (outage.scope.name(), outage.began_ms / 1_000);
            let ended = outage.ended_ms.iter().map(|ms| ms / 1_000).join("");
            let sign = if outage.failure.problem.is_some() {
                "?"
            } else {
                ""
            };
            let shown = format!("{name} {began}-{ended}{sign}");
            if !known.contains(&shown) {
                log.push(format!("{second}: {shown}"));
                known.push(shown);
            }
        }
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
            "60: Kafka 0-, 130: a 70-",
        ),
        (
            "Kafka ends no outage",
            "aaaaaaakkkkkkk",
            "60: a 0-, 130: Kafka 70-",
        ),
        (
            "a disk fills",
            ".ddddddd....",
            "70: disk space 10-, 110: disk space 10-80",
        ),
        (
            "a full disk has no room",
            "ddddddd22222",
            "60: disk space 0-",
        ),
        ("a standby sees the disk", "DDDDDDDD", ""),
        ("a crash loop", "aaaa.aaaa.aaaa", "80: a 0-"),
        ("a relapse", "aaaaaaa...a....", "60: a 0-, 140: a 0-110"),
        ("a standby", "AAAAAAAA____.", ""),
        ("a short pause", ".zzzz...", ""),
        ("a pause", ".zzzzzz...", "80: Kafka 0-70"),
        ("a paused standby", "_zzzzzz___...", ""),
        ("no service after a pause", ".zzzzzzaaaaaaa", "130: a 70-"),
        ("lost records", ".!!...", "20: 10!, 20: a 0-10"),
        (
            "lost records after Kafka has rung",
            "kkkkkkk!...",
            "60: Kafka 0-, 100: 70!, 100: Kafka 0-70, 100: a 0-70",
        ),
        (
            "lost records in an outage",
            ".aaaaaaa!...",
            "70: a 10-, 90: 80!, 110: a 0-80",
        ),
        ("a restart in an outage", "fffffffaaaaaaffff", "60: a 0-?"),
        (
            "a worse cause",
            "fffffffaaaaaaaa....",
            "60: a 0-?, 130: a 0-, 180: a 0-150",
        ),
        (
            "a standby without Kafka",
            "KKKKKKK____",
            "60: Kafka 0-, 100: Kafka 0-70",
        ),
        (
            "a standby takes over, and cannot read the journal",
            "AAAAAAAAaa....",
            "90: a 0-, 130: a 0-100",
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
        low_disks: Vec::new(),
        planned_work: BTreeMap::new(),
        stopped_since: BTreeMap::new(),
        open_warnings: Vec::new(),
        at_ms: checkpoint_s * 1_000,
        gaps: Vec::new(),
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
        ("a slow opening", "a", "a", "AAAAAAAAa|a", "a 0-"),
        ("another one is stored", "a", "b", "AAAAAAAA|a", "a 200-"),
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
        ("a reboot", 50, "|..|..", "Kafka 50-200, a 50-200"),
        ("no probe yet", 50, "|", ""),
        ("no service yet", 50, "|aaaaa", ""),
        (
            "a restart without Kafka",
            50,
            "kkkkkkk|....",
            "Kafka 50-270, a 50-270",
        ),
        (
            "a late journal",
            50,
            "kkkkkkk2222|....",
            "Kafka 50-310, a 50-310",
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
    assert_eq!(restored("b", 50, undelivered, "|.."), "b 0-200");
}

#[test]
fn a_gap_is_one_mail_and_resolves_each_alert_of_a_pager() {
    let pager = "recipients = ['webhook+http://a.example']\ntemplate = 'pagerduty'";
    let mut gaps = ["Kafka", "a"].map(|name| outage(name, Some(1)));
    for gap in &mut gaps {
        gap.failure.cause = OutageCause::Unwatched;
    }
    for (route, expected) in [(MAIL, "4: -notifier"), (pager, "4: -Kafka, 5: -a")] {
        let mut policy = outbox(route);
        for gap in &gaps {
            policy.outage(gap, 0);
        }
        assert_eq!(accepted(&mut policy, 0..600), expected);
        assert_eq!(policy.objects(), 0);
    }
}

#[test]
fn a_successor_reports_the_stored_gaps() {
    let (scope, mut detector) = (outage("a", None).scope, OutageDetector::new(60_000));
    let gaps = vec![(scope, Gap::lost_records(0))];
    let checkpoint = OutageCheckpoint {
        low_disks: Vec::new(),
        planned_work: BTreeMap::new(),
        stopped_since: BTreeMap::new(),
        open_warnings: Vec::new(),
        at_ms: 0,
        outages: Vec::new(),
        gaps,
    };
    for (now_ms, waiting) in [(10_000, 1), (20_000, 0)] {
        detector.restore(&checkpoint, "a", &["a".into()], now_ms);
        detector.observe(&round('.'), now_ms);
        assert_eq!(detector.gaps().len(), waiting);
    }
    let causes = detector
        .take_warnings()
        .into_iter()
        .map(|warning| warning.cause);
    assert_eq!(causes.dedup().count(), 1);
}

#[test]
fn an_outage_has_reminders_and_its_end_waits_for_the_probes() {
    let (mut first, mut next) = (outbox(MAIL), outbox(MAIL));
    first.outage(&outage("a", None), 0);
    assert_eq!(accepted(&mut first, 0..4_000), "4: +a, 3604: +a");
    next.restore_outage(&first.unfinished_outages()[0], 4_000_000);
    assert_eq!(accepted(&mut next, 4_000..4_100), "");
    next.outage(&outage("a", Some(4_070_000)), 4_100_000);
    next.probed(&round('a'), 4_100_000);
    assert_eq!(accepted(&mut next, 4_100..4_200), "");
    assert_eq!(next.unfinished_outages().len(), 1);
    next.probed(&round('.'), 4_200_000);
    assert_eq!(accepted(&mut next, 4_200..4_300), "4200: -a");
    assert_eq!(next.unfinished_outages(), []);
}

#[test]
fn an_end_is_given_up_after_a_day() {
    let mut policy = outbox(MAIL);
    policy.outage(&outage("a", Some(0)), 0);
    sent(&mut policy, 0..10, &mut [Delivery::Retry].iter());
    policy.probed(&round('.'), 86_400_000);
    assert_eq!(policy.objects(), 0);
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
        .filter(|letter| OutageDetector::new(60_000).allows_heartbeat(&round(*letter), 0));
    assert_eq!(String::from_iter(allowed), ".");
}

/// The attempts for the route's recipient, each as `second: +open -ended`. `a` is away until second 100, and `b` from
/// second 2 to 110. The server gives these `answers` first, and then accepts.
fn attempts(route: &str, answers: &[Delivery]) -> String {
    let (mut policy, mut answers, mut log) = (outbox(route), answers.iter(), Vec::new());
    for (name, seconds) in [("a", 0..2), ("b", 2..100), ("a", 100..110), ("b", 110..160)] {
        let now_ms = seconds.start * 1_000;
        policy.outage(
            &outage(name, (seconds.start >= 100).then_some(now_ms)),
            now_ms,
        );
        log.extend(sent(&mut policy, seconds, &mut answers));
    }
    log.join(", ")
}

const MAIL: &str = "recipients = ['ops@example.com']\n";
const ALL_MAILS: &str = "6: +a +b, 104: -a, 114: -b";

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
            "4: +a, 5: +b, 104: -a, 114: -b",
        ),
        ("webhook", "", "6: +a +b, 104: +b -a, 114: -b"),
        (
            "alertmanager",
            "",
            "0: +a, 2: +b, 60: +a, 62: +b, 100: -a, 110: -b",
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
        (&[Unknown], "6: +a +b, 16: +a +b again, 104: -a, 114: -b"),
        (
            &[Retry; 4],
            "6: +a +b, 16: +a +b, 36: +a +b, 76: +a +b, 136: -a -b",
        ),
    ] {
        assert_eq!(attempts(MAIL, answers), expected, "{answers:?}");
    }
}

#[test]
fn a_warning_about_a_disk_survives_a_restart_and_is_hidden_from_earlier_releases() {
    let route = "recipients = ['ops@example.com']";
    let (mut first, mut next) = (outbox(route), outbox(route));
    first.outage(
        &Outage {
            scope: OutageScope::Disk,
            ..outage("a", None)
        },
        0,
    );
    assert_eq!(accepted(&mut first, 0..10), "4: +disk space");
    let mut detector = OutageDetector::new(60_000);
    let checkpoint =
        OutageCheckpoint::new(10_000, first.unfinished_outages(), Vec::new(), &detector);
    assert_eq!(checkpoint.outages, []);

    let mut adopted = detector.restore(&checkpoint, "a", &["a".to_owned()], 10_000);
    next.restore_outage(&adopted[0], 10_000);
    assert_eq!(accepted(&mut next, 10..20), "");
    adopted[0].outage.ended_ms = Some(20_000);
    next.outage(&adopted[0].outage, 20_000);
    assert!(accepted(&mut next, 20..30).ends_with(": -disk space"));
}

#[test]
fn only_a_worse_cause_is_a_new_message() {
    let dead = outage("a", None);
    let mut few = dead.clone();
    few.failure.problem = Some(ProblemReason::TooFewAgents);
    let pager = "recipients = ['webhook+http://a.example']\ntemplate = 'pagerduty'";
    for route in [MAIL, pager] {
        let mut policy = outbox(route);
        for (outage, second, count) in [(&few, 0, 1), (&dead, 100, 1), (&few, 200, 0)] {
            policy.outage(outage, second * 1_000);
            let log = accepted(&mut policy, second..second + 100);
            assert_eq!(log.matches("+a").count(), count, "{log}");
        }
    }
}

#[test]
fn a_disk_rings_no_pager_and_the_alert_of_an_earlier_release_is_resolved() {
    let pager = "recipients = ['webhook+http://a.example']\ntemplate = 'pagerduty'";
    let mut earlier = outbox(pager);
    earlier.outage(&outage("a", None), 0);
    accepted(&mut earlier, 0..10);
    let mut stored = earlier.unfinished_outages().remove(0);
    stored.outage.scope = OutageScope::Disk;

    let mut policy = outbox(pager);
    policy.outage(&stored.outage, 0);
    assert_eq!(accepted(&mut policy, 0..10), "");
    policy.restore_outage(&stored, 10_000);
    assert_eq!(accepted(&mut policy, 10..4_000), "10: -disk space");
}
