//! Tests the checker itself. It must explain everything that the real engine publishes, and must reject a history in
//! which something was changed.

use std::collections::BTreeMap;
use std::time::Duration;

use common::schema::{CheckFields, Evidence, SetState, SiteAttackReport, SiteAttackVerdict};
use engine::scenario::{Scenario as _, majority};
use engine::testing::TestDriver;
use proptest::prelude::*;
use site_attack::SiteAttackScenario;

use super::*;
use crate::{model::kind_of, random::Random};

const FRESHNESS_MS: i64 = 1_000;
const FORGET_AFTER_MS: i64 = 300;
const START_MS: i64 = 1_000_000;

fn rules(forgets: bool) -> Rules {
    Rules {
        scenario: SiteAttackScenario::NAME.to_owned(),
        freshness_ms: FRESHNESS_MS,
        max_validity_ms: 7 * 86_400_000,
        max_skew_ms: engine::testing::MAX_SKEW_MS,
        forget_after_ms: forgets.then_some(FORGET_AFTER_MS),
        quorum: 2,
        weights: BTreeMap::from([("a0".to_owned(), 2)]),
    }
}

fn driver() -> TestDriver<SiteAttackScenario> {
    let rules = majority::Rules {
        freshness: Duration::from_millis(1_000),
        quorum: 2,
        weight: vec![("a0".to_owned(), 2)],
    };
    TestDriver::new(SiteAttackScenario::new(rules.into()), START_MS)
}

/// Records about some objects of one partition, and what the engine published because of them.
struct History {
    inputs: BTreeMap<String, Vec<Input>>,
    outputs: BTreeMap<String, Vec<Output>>,
    end_ms: i64,
    /// Has the engine run with `--forget-after`?
    forgets: bool,
}

/// Lets the engine process `records` random records.
fn history(seed: u64, records: usize, forgets: bool) -> History {
    let mut random = Random::new(seed);
    let mut driver = driver();
    if forgets {
        driver.restart_with_forget_after(FORGET_AFTER_MS);
    }
    let mut inputs = BTreeMap::<String, Vec<Input>>::new();
    let mut outputs = BTreeMap::<String, Vec<Output>>::new();
    let mut published = 0;
    let mut collect = |driver: &mut TestDriver<SiteAttackScenario>| {
        for (id, state) in driver.transitions() {
            let offset = published;
            published += 1;
            outputs
                .entry(id)
                .or_default()
                .push(Output { offset, state });
        }
    };
    for offset in 0..records {
        let at_ms = driver.now_ms() + random.between(0, 5) * random.between(0, 120);
        // After a long step in time, several expiries are due together.
        driver.advance_to(at_ms);
        if random.percent(30) {
            collect(&mut driver);
        }
        let id = format!("site-{}", random.below(if forgets { 6 } else { 2 }));
        let change = match random.below(20) {
            0 => Change::Delete,
            1 | 2 => Change::Clear,
            3..=5 => Change::Set(SetState {
                object_id: id.clone(),
                verdict: "UNDER_ATTACK".to_owned(),
                operator: None,
                note: Some(offset.to_string()),
                expires_at_ms: random
                    .percent(70)
                    .then(|| at_ms + random.between(-100, 900)),
                issued_at_ms: at_ms,
                ends_with_incident: false,
            }),
            _ => {
                let report = report(&mut random, &id, at_ms);
                let check = check_fields(&mut random, &report);
                Change::Report(report, check, Vec::new().into())
            }
        };
        feed(&mut driver, &id, &change);
        inputs.entry(id).or_default().push(Input {
            offset: i64::try_from(offset).unwrap(),
            change,
            at_ms,
            copy_ms: None,
        });
    }
    let end_ms = driver.now_ms() + 200;
    driver.advance_to(end_ms);
    collect(&mut driver);
    History {
        inputs,
        outputs,
        end_ms,
        forgets,
    }
}

fn report(random: &mut Random, id: &str, at_ms: i64) -> SiteAttackReport {
    let rate = u32::try_from(random.below(100)).unwrap();
    SiteAttackReport {
        object_id: id.to_owned(),
        agent_id: format!("a{}", random.below(3)),
        verdict: match random.below(2) {
            0 => SiteAttackVerdict::Clear,
            _ => SiteAttackVerdict::UnderAttack,
        },
        observed_at_ms: at_ms
            + random.between(-1_200, 300)
            + i64::from(random.percent(5)) * 3_600_000,
        sequence: random.between(0, 3),
        attack_kind: Some(kind_of(rate.into())),
        requests_per_second: Some(rate.into()),
        detail: None,
    }
}

/// Agent `a1` has checks, and `a2` also says how long they hold.
fn check_fields(random: &mut Random, report: &SiteAttackReport) -> CheckFields {
    let fields = match random.below(3) {
        0 => CheckFields::default(),
        check => CheckFields::named(&check.to_string()),
    };
    match report.agent_id.as_str() {
        "a0" => CheckFields::default(),
        "a1" => fields,
        _ => fields.valid_until(report.observed_at_ms + 1_400),
    }
}

fn feed(driver: &mut TestDriver<SiteAttackScenario>, id: &str, change: &Change) {
    match change {
        Change::Report(report, check, _) if check.is_empty() => driver.report(id, report),
        Change::Report(report, check, _) => driver.report_check(id, report, check),
        Change::Set(command) => driver.set_state(command),
        Change::Clear => driver.clear_override(id),
        Change::Delete => driver.delete(id),
    }
}

/// Lets the checker explain a history.
fn check(history: &History) -> Result<(), Unexplained> {
    let clock = Clock::default();
    let rules = rules(history.forgets);
    let world = World {
        rules: &rules,
        clock: &clock,
        until_ms: history.end_ms,
    };
    let nothing = Vec::new();
    let ids = history.inputs.keys().chain(history.outputs.keys());
    for id in ids {
        let inputs = history.inputs.get(id).cloned().unwrap_or_default();
        let mut timeline = Timeline::new(id);
        timeline.advance(&world, &inputs, history.outputs.get(id).unwrap_or(&nothing))?;
        if let Some(overdue) = timeline.overdue(&world, history.end_ms, 0) {
            return Err(overdue);
        }
    }
    Ok(())
}

#[test]
fn a_state_that_is_published_late_is_a_finding() {
    for seed in 0..10 {
        let mut history = history(seed, 60, false);
        for input in history.inputs.values_mut().flatten() {
            input.at_ms -= 2_000;
        }
        assert!(check(&history).is_err(), "{seed}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// A history of the engine must be explained.
    #[test]
    fn whatever_the_task_publishes_is_explained(seed: u64, forgets: bool) {
        let history = history(seed, 60, forgets);
        if let Err(unexplained) = check(&history) {
            panic!("{unexplained:?}");
        }
    }

    /// The checker must reject a history in which a published state is missing,
    /// repeated or changed, and must name the right class of finding.
    #[test]
    fn a_history_that_was_tampered_with_is_not_explained(seed: u64, place: prop::sample::Index, kind in 0u8..7) {
        let mut history = history(seed, 60, false);
        let ids: Vec<String> = history.outputs.keys().cloned().collect();
        prop_assume!(!ids.is_empty());
        let outputs = history.outputs.get_mut(&ids[place.index(ids.len())]).unwrap();
        let at = place.index(outputs.len());
        let expected = match tamper(outputs, at, kind) {
            Some(expected) => expected,
            None => return Ok(()),
        };
        let found = check(&history);
        let found = found.expect_err("it must not be explained");
        if let Some(expected) = expected {
            prop_assert_eq!(found.class, expected, "{}", found.what);
        }
    }
}

/// Changes a published state. Returns `None` if this is not possible. Otherwise returns the class of the finding that
/// the checker must report, or `Some(None)` if several are right.
fn tamper(outputs: &mut Vec<Output>, at: usize, kind: u8) -> Option<Option<Class>> {
    // The model does not require such a state.
    if outputs[at]
        .state
        .as_ref()
        .is_some_and(crate::model::ends_silent_incident)
    {
        return None;
    }
    match kind {
        0 => {
            outputs.remove(at);
            Some(Some(Class::Lost))
        }
        1 => {
            outputs.insert(at, outputs[at].clone());
            Some(Some(Class::Doubled))
        }
        2 => {
            let again = outputs[at].clone();
            outputs.push(again);
            Some(None)
        }
        3 => {
            let state = outputs[at].state.as_mut()?;
            state.since_ms += 1;
            Some(None)
        }
        4 => {
            let state = outputs[at].state.as_mut()?;
            state.votes.pop()?;
            Some(Some(Class::Wrong))
        }
        5 => {
            let state = outputs[at].state.as_mut()?;
            // No agent has reported this rate.
            state.evidence = Some(Evidence {
                kind: Some(kind_of(100)),
                peak_rate: Some(100),
                exact_peak_rate: None,
            });
            Some(Some(Class::Wrong))
        }
        _ => {
            if at + 1 >= outputs.len() {
                return None;
            }
            let same = outputs[at].state == outputs[at + 1].state;
            outputs.swap(at, at + 1);
            (!same).then_some(None)
        }
    }
}

#[test]
fn objects_that_are_forgotten_without_the_setting_or_kept_despite_it_are_found() {
    let mut history = history(0, 400, true);
    history.forgets = false;
    assert!(check(&history).is_err());

    let (rules, clock) = (rules(true), Clock::default());
    let report = SiteAttackReport {
        observed_at_ms: START_MS,
        ..report(&mut Random::new(0), "a", START_MS)
    };
    let mut timeline = Timeline::new("a");
    let change = Change::Report(report, CheckFields::default(), Vec::new().into());
    rules.apply(&mut timeline.ends[0].object, "a", &change, START_MS);
    let at_ms = START_MS + FRESHNESS_MS;
    let due_ms = at_ms + FORGET_AFTER_MS;
    let world = World {
        rules: &rules,
        clock: &clock,
        until_ms: due_ms,
    };
    assert_eq!(timeline.overdue(&world, due_ms, 0), None);
    assert_eq!(
        timeline
            .overdue(&world, due_ms + 1, 0)
            .map(|found| found.class),
        Some(Class::Lost)
    );
}

#[test]
fn histories_hold_every_kind_of_event() {
    let mut causes = BTreeMap::new();
    let mut tombstones = 0;
    for seed in 0..20 {
        for output in history(seed, 60, false).outputs.into_values().flatten() {
            match output.state {
                None => tombstones += 1,
                Some(state) => {
                    let kind = format!("{:?} {:?}", state.cause, state.basis);
                    *causes.entry(kind).or_insert(0) += 1;
                }
            }
        }
    }
    assert!(tombstones > 10, "{tombstones}");
    for kind in [
        "Vote Votes",
        "Vote Tie",
        "Vote NoQuorum",
        "Override Override",
        "Override Votes",
        "Expiry NoQuorum",
        "Expiry Votes",
    ] {
        assert!(
            causes.get(kind).copied().unwrap_or(0) > 3,
            "{kind}: {causes:?}"
        );
    }
}
