//! Findings count together by their own times, in any order of arrival.

use std::{collections::BTreeSet, sync::Arc};

use engine::testing::{Random, twin::seeds};
use itertools::Itertools as _;
use serde_json::json;
use voting::agents::activity::AgentActivity;

use super::{
    findings::RULES,
    hosts::{self, HOST, HOUR_MS, Host, MINUTE_MS, report},
};

const DAY_MS: i64 = 24 * HOUR_MS;

impl Host {
    /// Reports a finding that was observed at `at_ms`.
    fn found_at(&mut self, agent_id: &str, verdict: &str, reason: &str, at_ms: i64) {
        let fields = json!({"reason": reason, "team": "shop"});
        self.0
            .report(HOST, &report(agent_id, verdict, at_ms, fields));
    }
}

#[test]
fn a_late_pair_raises_a_held_alarm_once() {
    let mut host = Host::new(hosts::RULES);
    let at_ms = host.0.now_ms() - 70 * MINUTE_MS;
    let replay = |host: &mut Host| {
        host.found_at("falco", "COMPROMISED", "shell", at_ms);
        host.found_at("wazuh", "COMPROMISED", "rootkit", at_ms + MINUTE_MS);
    };
    replay(&mut host);
    let state = host.published();
    assert_eq!(
        state.why.unwrap(),
        "COMPROMISED is held until an operator releases it; raised by findings of 2 sensors, COMPROMISED from 2, reported late"
    );
    assert_eq!(
        state.fields.unwrap().get("team").unwrap().to_string(),
        "shop"
    );
    assert_eq!(state.incident.unwrap().first_report.unwrap().at_ms, at_ms);
    assert_eq!(host.kinds(), ["rootkit", "shell"]);
    replay(&mut host);
    assert_eq!(host.0.transitions(), []);

    host.wait(1_000);
    host.release();
    // Without the release, the object would have been forgotten by now.
    host.wait(20 * HOUR_MS);
    replay(&mut host);
    assert_eq!(host.verdict(), "CLEAN");
    host.wait(DAY_MS);
    assert_eq!(host.0.state(HOST), None);
}

#[test]
fn a_finding_adds_up_with_none_that_was_ended_or_is_more_than_a_day_late() {
    // In minutes: the age of the first finding, of its all-clear, and of the second finding.
    for (first, all_clear, second, verdict) in [
        (100, None, 41, "COMPROMISED"),
        (100, None, 40, "CLEAN"),
        (100, Some(80), 90, "COMPROMISED"),
        (100, Some(80), 70, "CLEAN"),
        (1_440, None, 1_439, "COMPROMISED"),
        (1_441, None, 1_439, "CLEAN"),
    ] {
        let mut host = Host::new(RULES);
        let now_ms = host.0.now_ms();
        let at_ms = |age: i64| now_ms - age * MINUTE_MS;
        host.found_at("falco", "COMPROMISED", "shell", at_ms(first));
        if let Some(age) = all_clear {
            host.found_at("falco", "CLEAN", "", at_ms(age));
        }
        host.found_at("wazuh", "COMPROMISED", "rootkit", at_ms(second));
        assert_eq!(host.verdict(), verdict, "{first} {all_clear:?} {second}");
    }
}

#[test]
fn the_watchdog_names_the_object_of_a_late_alarm_that_is_not_held() {
    // The scores that were in time, those that are late, and whether an alarm was missed.
    for (in_time, late, is_missed) in [
        (&[60][..], &[("b", 60)][..], true),
        (&[], &[("b", 60), ("c", 60)], true),
        (&[30], &[("b", 60)], false),
        (&[60, 60], &[("b", 60)], false),
        (&[60, 60], &[("0", 60), ("1", 60)], false),
    ] {
        let mut host = Host::new(RULES);
        // The activity ignores what is long past by the wall clock, and no clock has passed this time.
        host.0.advance_to(4_000_000_000_000);
        let activity = Arc::new(AgentActivity::new(BTreeSet::new()));
        let shared = Arc::clone(&activity);
        host.0
            .restart_with(move |processor| processor.with_activity(Arc::clone(&shared)));
        let at_ms = host.0.now_ms();
        let find = |host: &mut Host, reason: &str, score: u32| {
            let fields = json!({"reason": reason, "score": score});
            host.0
                .report(HOST, &report("edr", "AT_RISK", at_ms, fields));
        };
        for (number, score) in in_time.iter().enumerate() {
            find(&mut host, &number.to_string(), *score);
        }
        host.wait(2 * HOUR_MS);
        for (reason, score) in late {
            find(&mut host, reason, *score);
        }
        assert_eq!(host.verdict(), "CLEAN");
        assert_eq!(
            activity
                .missed_trouble(common::now_ms())
                .is_some_and(|missed| missed.objects.contains(HOST)),
            is_missed,
            "{in_time:?} {late:?}"
        );
    }
}

/// Its reason decides its tactic and its verdict. A repeat can have another score.
#[derive(Debug, Clone, Copy)]
struct Finding {
    sensor: u64,
    reason: u64,
    score: u64,
    at_ms: i64,
}

impl Finding {
    fn is_critical(self) -> bool {
        self.reason == 0
    }

    fn tactic(self) -> u64 {
        self.reason % 3
    }
}

/// The highest score of each finding within an hour, added up.
fn score_until(findings: &[Finding], end_ms: i64) -> u64 {
    let hour = findings
        .iter()
        .filter(|one| (0..HOUR_MS).contains(&(end_ms - one.at_ms)));
    let scores = hour.map(|one| ((one.sensor, one.reason), one.score));
    scores.into_grouping_map().max().values().sum()
}

/// The manual in plain code: is there an hour whose findings meet a condition of `COMPROMISED`?
fn is_compromised(findings: &[Finding]) -> bool {
    findings.iter().any(|last| {
        let hour = findings
            .iter()
            .filter(|one| (0..HOUR_MS).contains(&(last.at_ms - one.at_ms)));
        let sensors = hour
            .clone()
            .filter(|one| one.is_critical())
            .unique_by(|one| one.sensor);
        sensors.count() >= 2
            || score_until(findings, last.at_ms) >= 220
            || hour.clone().unique_by(|one| one.tactic()).count() >= 3
                && hour.unique_by(|one| one.reason).count() >= 4
    })
}

#[test]
fn the_same_findings_give_the_same_held_alarm_in_any_order() {
    let mut alarms = 0;
    let seeds = seeds().start..seeds().end.max(seeds().start + 300);
    for seed in seeds.clone() {
        let mut random = Random::new(seed);
        let mut host = Host::new(&RULES.replace(
            "{ votes = 2 },",
            "{ votes = 2 }, { sum = { score = 220 } },",
        ));
        let minutes =
            |random: &mut Random, limit: u64| random.below(limit).cast_signed() * MINUTE_MS;
        let (start_ms, count) = (host.0.now_ms(), 2 + random.below(16));
        let mut arrivals = Vec::from_iter((0..count).map(|_| {
            let finding = Finding {
                sensor: random.below(3),
                reason: random.below(5),
                score: random.pick(&[10, 40, 90]),
                at_ms: start_ms + minutes(&mut random, 400),
            };
            let longest = random.pick(&[1, 1, 90, 1_440]);
            (finding.at_ms + minutes(&mut random, longest), finding)
        }));
        arrivals.sort_by_key(|(arrival_ms, _)| *arrival_ms);
        let mut arrived = Vec::new();
        for (arrival_ms, finding) in arrivals {
            host.wait(arrival_ms - host.0.now_ms());
            let verdict = if finding.is_critical() {
                "COMPROMISED"
            } else {
                "AT_RISK"
            };
            let fields = json!({"reason": finding.reason.to_string(), "tactic": finding.tactic().to_string(), "score": finding.score});
            host.0.report(
                HOST,
                &report(&finding.sensor.to_string(), verdict, finding.at_ms, fields),
            );
            arrived.push(finding);
            let expected = match (is_compromised(&arrived), score_until(&arrived, arrival_ms)) {
                (true, _) => "COMPROMISED",
                (false, 100..) => "AT_RISK",
                (false, _) => "CLEAN",
            };
            assert_eq!(
                host.verdict(),
                expected,
                "seed {seed} at {arrival_ms}: {arrived:#?}"
            );
        }
        alarms += usize::from(is_compromised(&arrived));
        host.wait(3 * DAY_MS);
        assert_eq!(
            host.0.stored(HOST).unwrap().timer_ms,
            None,
            "nothing is kept for ever"
        );
    }
    let share = 100 * alarms / seeds.count();
    assert!(
        (20..80).contains(&share),
        "{share} % of the histories have an alarm"
    );
}
