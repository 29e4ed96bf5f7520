//! A copied or forwarded report takes effect at the time of its original.

use common::schema::{CheckFields, Incident};
use streams::task::{Original, clock::Tick, intake::InputRecord};
use voting::audit::replay::Replay;

use super::*;
use crate::testing::{REPORT, Random, processor::KnownSchemas};

const SECOND: i64 = 1_000;
const STOP: i64 = T0 + 3 * FRESHNESS_MS;
const BACK: i64 = STOP + 10 * FRESHNESS_MS;
const END: i64 = BACK + 5 * FRESHNESS_MS;
/// A running service copies a record within this time.
const COPY_MS: i64 = 300;

/// How a report reaches its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    Direct,
    SourceTopic,
    /// Through this other partition.
    Forwarded(u32),
}

enum Entry {
    Report(SiteAttackReport, Option<Original>),
    /// With the time until which the copies are complete.
    Tick(i64),
}

/// The partition's records, each with its timestamp. A report is written at its own time.
fn log(reports: &[(SiteAttackReport, Way)], is_stopped: bool) -> Vec<(i64, Entry)> {
    let is_away = |at_ms| is_stopped && (STOP..BACK).contains(&at_ms);
    let caught_up_ms = BACK + 12 * SECOND;
    let mut log = Vec::new();
    for (report, way) in reports {
        let at_ms = report.observed_at_ms;
        let partition = match way {
            Way::Direct => {
                log.push((at_ms, Entry::Report(report.clone(), None)));
                continue;
            }
            Way::SourceTopic => None,
            Way::Forwarded(partition) => Some(*partition),
        };
        // The backlog of one way comes after that of another.
        let copied_ms = match is_stopped && (STOP - COPY_MS..caught_up_ms).contains(&at_ms) {
            true => (BACK + 3 * SECOND * i64::from(partition.unwrap_or(2))).max(at_ms + COPY_MS),
            false => at_ms + COPY_MS,
        };
        log.push((
            copied_ms,
            Entry::Report(
                report.clone(),
                Some(Original {
                    at_ms,
                    partition,
                    ..Original::default()
                }),
            ),
        ));
    }
    for at_ms in (T0..END).step_by(5_000).filter(|at_ms| !is_away(*at_ms)) {
        let is_catching_up = is_stopped && (BACK..caught_up_ms).contains(&at_ms);
        let complete_ms = if is_catching_up { STOP } else { at_ms };
        log.push((at_ms, Entry::Tick(complete_ms - SECOND)));
    }
    log.sort_by_key(|(at_ms, _)| *at_ms);
    log
}

fn incidents(log: Vec<(i64, Entry)>) -> Vec<(String, Incident)> {
    let driver = driver(majority::Rules::default());
    let mut schemas = KnownSchemas(driver.schemas.0.clone());
    let processor = driver.processor().without_warnings();
    let mut replay = Replay::new(processor, 0, driver.settings.clone()).unwrap();
    for (offset, (at_ms, entry)) in (0..).zip(log) {
        let (key, value, original) = match entry {
            Entry::Report(report, original) => (
                report.object_id.clone().into_bytes(),
                driver.encode(REPORT, &report),
                original,
            ),
            Entry::Tick(complete_ms) => {
                let tick = Tick {
                    partition: 0,
                    issued_at_ms: at_ms,
                    repeats: true,
                    copied_until_ms: Some(complete_ms),
                    missing_since_ms: None,
                };
                (Tick::KEY.to_vec(), tick.to_json().into_bytes(), None)
            }
        };
        let record = InputRecord {
            offset,
            timestamp_ms: Some(at_ms),
            key: Some(&key),
            value: Some(&value),
        };
        replay
            .feed_marked(&record, original, at_ms, &mut schemas)
            .unwrap();
    }
    let mut found = replay.finish(END).unwrap();
    assert_eq!(found.rejected, 0);
    found
        .incidents
        .sort_by_key(|(id, incident)| (id.clone(), incident.began_ms));
    found.incidents
}

fn vote(site: u32, agent: &str, verdict: SiteAttackVerdict, at_ms: i64) -> SiteAttackReport {
    SiteAttackReport {
        object_id: format!("site-{site}"),
        ..report(agent, verdict, at_ms, 0)
    }
}

/// Reports about these sites every five seconds, which show that Kafka is up.
fn quiet_sites(sites: std::ops::Range<u32>) -> impl Iterator<Item = SiteAttackReport> {
    let times = (T0..END).step_by(5_000);
    times.flat_map(move |at_ms| {
        sites
            .clone()
            .map(move |site| vote(site, "a", Clear, at_ms + 1))
    })
}

/// Attacks begin and end at random, and the agents miss some of them, and pause.
fn random_reports(random: &mut Random) -> Vec<SiteAttackReport> {
    let mut reports = Vec::from_iter(quiet_sites(4..6));
    for site in 0..4 {
        let (mut at_ms, mut is_attacked) = (T0, false);
        while at_ms < END - FRESHNESS_MS {
            is_attacked ^= random.below(8) == 0;
            let says_attacked = is_attacked != (random.below(10) == 0);
            let verdict = if says_attacked { UnderAttack } else { Clear };
            reports.push(vote(site, random.pick(&["a", "b", "c"]), verdict, at_ms));
            at_ms += random.pick(&[7, 900, 3_100, 3_100, 8_300, 8_300, 19_700, 58_900]);
        }
    }
    reports.sort_by_key(|report| report.observed_at_ms);
    reports
}

#[test]
fn the_same_reports_give_the_same_incidents_on_each_way_and_after_a_stop() {
    let ways: [fn(&SiteAttackReport) -> Way; 3] = [
        |_| Way::Direct,
        |_| Way::SourceTopic,
        |report| Way::Forwarded(1 + u32::from(report.object_id.ends_with(['1', '3', '5']))),
    ];
    for seed in crate::testing::twin::seeds() {
        let reports = random_reports(&mut Random::new(seed));
        let run = |way: fn(&SiteAttackReport) -> Way, is_stopped| {
            let routed = Vec::from_iter(reports.iter().map(|one| (one.clone(), way(one))));
            incidents(log(&routed, is_stopped))
        };
        let expected = run(ways[0], false);
        let in_stop = |(_, one): &(_, Incident)| (STOP..BACK).contains(&one.began_ms);
        assert!(expected.iter().any(in_stop), "seed {seed} shows nothing");
        for (way, is_stopped) in itertools::iproduct!(ways, [false, true]) {
            let name = way(&reports[0]);
            assert_eq!(
                run(way, is_stopped),
                expected,
                "seed {seed}, {name:?}, stopped: {is_stopped}"
            );
        }
    }
}

#[test]
fn reports_that_overtake_others_neither_end_an_alarm_nor_raise_one() {
    let all = [
        Way::Direct,
        Way::SourceTopic,
        Way::Forwarded(1),
        Way::Forwarded(3),
    ];
    for (first, second) in itertools::iproduct!(all, all) {
        let mut reports = Vec::from_iter(quiet_sites(4..5).map(|one| (one, Way::Direct)));
        for at_ms in (T0..END).step_by(20_000) {
            // Both agents report an attack on the first site. On the second, they never do so at the same time.
            reports.push((vote(0, "a", UnderAttack, at_ms), first));
            reports.push((vote(0, "b", UnderAttack, at_ms + 7), second));
            if (STOP + FRESHNESS_MS..STOP + 2 * FRESHNESS_MS).contains(&at_ms) {
                reports.push((vote(1, "a", UnderAttack, at_ms), first));
                reports.push((vote(1, "b", UnderAttack, at_ms + 4 * FRESHNESS_MS), second));
            }
        }
        reports.sort_by_key(|(report, _)| report.observed_at_ms);
        let found = incidents(log(&reports, true));
        let outline = found
            .iter()
            .map(|(id, one)| (&**id, one.phase_since_ms == one.began_ms, one.ended_ms));
        assert_eq!(
            Vec::from_iter(outline),
            [("site-0", true, None)],
            "{first:?} and {second:?}"
        );
    }
}

#[test]
fn a_copied_vote_expires_only_when_the_copies_of_that_time_have_arrived() {
    let mut driver = driver(majority::Rules::default());
    for agent in ["a", "b"] {
        driver
            .written_at(T0)
            .report(SITE, &report(agent, UnderAttack, T0, 1));
    }
    driver.transitions();
    driver.advance_to(BACK);
    assert_eq!(driver.transitions(), []);
    driver.tick(false);
    driver.advance_to(BACK);
    let published = driver.transitions().remove(0).1.unwrap();
    assert_eq!(
        (&*published.verdict, published.since_ms),
        (UNDETERMINED, T0 + FRESHNESS_MS)
    );
}

#[test]
fn an_overtaken_copy_does_not_replace_a_newer_report_of_its_agent() {
    let probe = CheckFields::named("probe");
    // The agent's clock is a little ahead, or its newer report is hidden behind a more serious check.
    for (ahead_ms, arrived_ms, has_checks) in
        [(9 * SECOND, 5 * SECOND, false), (0, 20 * SECOND, true)]
    {
        let mut driver = driver(majority::Rules::default());
        let newer = report("a", Clear, T0 + arrived_ms + ahead_ms, 3);
        let older = report("a", UnderAttack, T0 + SECOND, 2);
        if has_checks {
            driver.report(SITE, &report("a", UnderAttack, T0, 1));
            driver.advance_to(T0 + arrived_ms);
            driver.report_check(SITE, &newer, &probe);
            driver
                .written_at(T0 + SECOND)
                .report_check(SITE, &older, &probe);
        } else {
            driver.advance_to(T0 + SECOND);
            driver.report(SITE, &report("b", Clear, T0, 1));
            driver.advance_to(T0 + arrived_ms);
            driver.report(SITE, &newer);
            driver.written_at(T0 + SECOND).report(SITE, &older);
        }
        let votes = driver.object_state(SITE).unwrap().votes;
        let expected = if has_checks { 1 } else { 3 };
        assert_eq!(votes[0].sequence, expected, "with checks: {has_checks}");
    }
}

#[test]
fn a_restart_while_timers_wait_for_copies_forgets_no_object_early() {
    const MINUTE: i64 = 60 * SECOND;
    for is_restarted in [false, true] {
        let mut driver = driver(majority::Rules::default());
        driver.restart_with_forget_after(60 * MINUTE);
        driver
            .written_at(T0)
            .report("site-1", &vote(1, "a", Clear, T0));
        let mut check = CheckFields::default();
        check.valid_until_ms = Some(T0 + 20 * MINUTE);
        driver.report_check(SITE, &report("a", Clear, T0, 1), &check);
        // This report is too old to count, but lets the first one expire ahead of the partition's timers.
        driver.advance_to(T0 + 30 * MINUTE);
        driver.report(SITE, &report("b", Clear, T0, 1));
        if is_restarted {
            driver.restart_with_forget_after(60 * MINUTE);
        }
        for (minute, is_kept) in [(79, true), (80, false)] {
            driver.advance_to(T0 + minute * MINUTE);
            driver.tick(false);
            driver.advance_to(T0 + minute * MINUTE);
            let case = format!("restarted: {is_restarted}, minute {minute}");
            assert_eq!(driver.value(SITE).is_some(), is_kept, "{case}");
        }
    }
}
