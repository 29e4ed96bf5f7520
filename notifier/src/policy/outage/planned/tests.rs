use std::{fmt::Write as _, ops::Range};

use itertools::Itertools as _;

use super::*;
use crate::policy::{
    NotificationPolicy,
    outage::{
        Outage, OutageCause,
        checkpoint::OutageCheckpoint,
        gap::Gap,
        tests::{accepted, outbox, round},
    },
    recipient::Delivery,
    warning::WarningDetector,
};

const MAIL: &str = "recipients = ['ops@example.com']";
const PAGER: &str = "recipients = ['webhook+http://a.example']\ntemplate = 'pagerduty'";
const HOUR_MS: i64 = 3_600_000;

/// The rules of the watchdog for the applications `a` and `b`, joined as in [`crate::watchdog`].
struct Watchdog {
    outages: OutageDetector,
    warnings: WarningDetector,
    policy: NotificationPolicy,
    known: Vec<Outage>,
    has_heartbeat: bool,
}

impl Watchdog {
    fn new(route: &str) -> Self {
        Self {
            outages: OutageDetector::new(60_000),
            warnings: WarningDetector::new(60_000),
            policy: outbox(route),
            known: Vec::new(),
            has_heartbeat: true,
        }
    }

    fn checkpoint(&self, now_ms: i64) -> String {
        let mut warnings = self.policy.open_warnings();
        warnings.extend(self.warnings.deferred_warnings());
        let outages = self.policy.unfinished_outages();
        let checkpoint = OutageCheckpoint {
            stopped_since: self.warnings.stopped_since(),
            ..OutageCheckpoint::new(now_ms, outages, warnings, &self.outages)
        };
        serde_json::to_string(&checkpoint).unwrap()
    }

    fn restore(&mut self, checkpoint: &str, now_ms: i64) {
        let checkpoint = serde_json::from_str(checkpoint).unwrap();
        let ids = ["a".to_owned(), "b".to_owned()];
        for id in &ids {
            for stored in self.outages.restore(&checkpoint, id, &ids, now_ms) {
                self.policy.restore_outage(&stored, now_ms);
                self.known.push(stored.outage);
            }
            self.warnings.restore(&checkpoint, id);
        }
    }

    /// Takes a round, and returns what happens until the next one.
    fn observe(&mut self, round: &ProbeRound, now_ms: i64) -> Vec<String> {
        let outages = self.outages.observe(round, now_ms);
        for warning in self.outages.take_warnings() {
            self.warnings.raise(warning);
        }
        for probe in &round.applications {
            let probe = self.outages.warning_probe(round, probe);
            self.warnings.observe(&probe, now_ms);
        }
        for outage in outages.iter().filter(|one| !self.known.contains(one)) {
            self.policy.outage(outage, now_ms);
        }
        self.known = outages;
        self.policy.silence_outages(&self.outages, round, now_ms);
        self.policy.warnings(&self.warnings.warnings(), now_ms);
        self.policy.probed(round, now_ms);

        let mut log = self.send(now_ms..now_ms + 10_000);
        let has_heartbeat = self.outages.allows_heartbeat(round, now_ms);
        if std::mem::replace(&mut self.has_heartbeat, has_heartbeat) && !has_heartbeat {
            log.insert(0, "no heartbeat".to_owned());
        }
        log
    }

    /// Each message has the subjects that it is about, with their periods in seconds.
    fn send(&mut self, time: Range<i64>) -> Vec<String> {
        let mut log = Vec::new();
        for now_ms in time.step_by(2_000) {
            for (to, notice) in self.policy.due(now_ms, |_, _| ()) {
                let parts = notice.items.iter().map(|item| {
                    let name = &item.state.object_id;
                    let Some(warning) = item.subject.warning() else {
                        let outage = item.subject.outage().unwrap();
                        let ended = outage.ended_ms.iter().map(|ms| ms / 1_000).join("");
                        return format!("outage of {name} {}-{ended}", outage.began_ms / 1_000);
                    };
                    let periods = warning.periods.iter();
                    let periods =
                        periods.map(|one| format!(" {}-{}", one.start / 1_000, one.end / 1_000));
                    format!("{:?} of {name}{}", warning.cause.kind, periods.format(""))
                });
                log.push(parts.sorted().join(" and "));
                self.policy
                    .answered(&to.address, notice.at_ms, Delivery::Accepted, now_ms);
            }
        }
        log
    }
}

/// The silences of the services.
#[derive(Clone, Copy, Default)]
struct Silences {
    /// The applications that announce `work`.
    planning: &'static str,
    work: Option<PlannedWork>,
    changed_ms: Option<i64>,
}

impl Silences {
    /// The letters are those of [`round`]. At `s`, a partition of `a` is stuck. At `r`, `a` replays earlier silences.
    fn round(self, letter: char) -> ProbeRound {
        let mut round = round(letter);
        for probe in &mut round.applications {
            let is_up = !probe.result.as_ref().is_err_and(ProbeFailure::is_stop);
            if "sr".contains(letter) && probe.id == "a" {
                let cause = OutageCause::PartitionStuck { for_ms: 0 };
                probe.result = Err(ProbeFailure::new(cause, String::new()));
            }
            if letter == 'r' && probe.id == "a" {
                probe.silences_changed_ms = Some(-1);
            } else if is_up {
                probe.planned_work = self.work.filter(|_| self.planning.contains(&probe.id));
                probe.silences_changed_ms = self.changed_ms;
            }
        }
        round
    }
}

/// What happens with a round every 10 s, each event as `second: what`. At `[`, `a` plans work for 200 s, and at `(`, both
/// applications do. At `{`, `a` plans it for a month. `]` ends it. At `|`, the notifier is stopped for 100 s, and at `:`, for
/// 10 s. At `x`, it starts without its journal, which it opens at `j`. At `!`, it finds that records of `a` are lost.
fn events(route: &str, rounds: &str) -> String {
    let mut watchdog = Watchdog::new(route);
    let mut silences = Silences::default();
    let mut journal = String::new();
    let mut now_ms = 0;
    let mut log = Vec::new();
    for letter in rounds.chars() {
        let plan = |planning, length_ms| Silences {
            planning,
            work: Some(PlannedWork::new(now_ms, now_ms + length_ms)),
            changed_ms: Some(now_ms),
        };
        match letter {
            '[' => silences = plan("a", 200_000),
            '(' => silences = plan("ab", 200_000),
            '{' => silences = plan("a", 720 * HOUR_MS),
            ']' => silences = plan("", 0),
            '!' => {
                let scope = OutageScope::Application("a".to_owned());
                watchdog.outages.add_gap(scope, Gap::lost_records(now_ms));
            }
            '|' | ':' | 'x' => {
                journal = watchdog.checkpoint(now_ms);
                watchdog = Watchdog::new(route);
                now_ms += if letter == '|' { 100_000 } else { 10_000 };
                if letter != 'x' {
                    watchdog.restore(&journal, now_ms);
                }
            }
            'j' => watchdog.restore(&journal, now_ms),
            _ => {
                let events = watchdog.observe(&silences.round(letter), now_ms);
                log.extend(
                    events
                        .iter()
                        .map(|what| format!("{}: {what}", now_ms / 1_000)),
                );
                now_ms += 10_000;
            }
        }
    }
    log.join(", ")
}

#[test]
fn messages_wait_for_the_end_of_planned_work() {
    let mut shown = String::new();
    for (case, rounds) in [
        ("a repair", "[.aaaaaaaaaarrr.]....."),
        ("a long replay", "[.rrrrrrrrrrrr.].."),
        ("paused monitors", "[.ffffffffffff.].."),
        ("two stops", "[.aaaa..aaaa.].."),
        (
            "the service stays away",
            "[.aaaaaaaaaaaaaaaaaaaaaaaaaaa....",
        ),
        (
            "it is back before that is an outage",
            "[.aaaaaaaaaaaaaaaaaaaaaa...",
        ),
        ("the silence is ended early", "[.fff]fffffff"),
        ("it is ended while a partition is stuck", "[.sss]sssssss"),
        ("Kafka", "(.kkkkkkkkkk..].."),
        ("Kafka, which another application needs", "[.kkkkkkkk"),
        ("a restart of the notifier in the stop", "(.aa:aaaa..].."),
        ("the same, and the service is back first", "(.aaaax..j..].."),
        (
            "both stop, and the notifier is back first",
            "(..:aaaaa..]..",
        ),
        ("a restart of the notifier after the stop", "(.aaaa.:..].."),
        ("a restart of the notifier alone", "(..:..].."),
        ("a long stop of the notifier", "(..|....].."),
        ("a long stop of both, and a quick end", "(.aa|aa.]..."),
        ("a stop beyond the end", "(..|||..."),
        ("lost records", "[..!....].."),
        ("the same with a restart", "[..!...:..].."),
    ] {
        let [mailed, paged] = [MAIL, PAGER].map(|route| events(route, rounds));
        writeln!(shown, "{case}\n  mail:  [{mailed}]\n  pager: [{paged}]").unwrap();
    }
    expect_test::expect_file!["../../../../golden/planned-work.txt"].assert_eq(&shown);
}

#[test]
fn an_outage_that_is_over_does_not_page_again_at_the_end() {
    let paged = events(PAGER, "(..xkkkkkkkkj..]......");
    assert_eq!(paged.matches("Kafka 30-,").count(), 1, "{paged}");
}

#[test]
fn a_long_silence_is_one_warning_and_excuses_nothing_after_12_hours() {
    let rounds = format!("{{{}aaaaaaaa{}", ".".repeat(4_330), ".".repeat(2_000));
    assert_eq!(
        events(MAIL, &rounds),
        "43210: Other of a, 43300: no heartbeat, 43360: outage of a 43300-, 43410: outage of a 43300-43380"
    );
}

#[test]
fn planned_work_pauses_the_reminders_of_an_outage() {
    for route in [MAIL, PAGER] {
        let mut policy = outbox(route);
        let mut detector = OutageDetector::new(0);
        let mut round = round('f');
        policy.outage(&detector.observe(&round, 0)[0], 0);
        assert_eq!(accepted(&mut policy, 0..10), "4: +a");

        round.applications[0].planned_work = Some(PlannedWork::new(10_000, 9_000_000));
        detector.observe(&round, 10_000);
        policy.silence_outages(&detector, &round, 10_000);
        assert_eq!(accepted(&mut policy, 10..9_000), "");
        policy.silence_outages(&detector, &round, 9_000_000);
        assert!(accepted(&mut policy, 9_000..9_100).contains("+a"));
    }
}
