//! The verifier of single objects accepts all that a task publishes, and finds what is changed.

use std::{ops::Range, sync::Arc};

use crate::{
    scenario::general::{Case, Decision, Opinion, Scenario, majority},
    testing::{Random, TestDriver},
    voting::{
        agents::mutes::Mutes,
        audit::verify::{
            Anchor, InputRecord, ObjectTimeline, PartitionFacts, PublishedState, StateCheck, Times,
            Tolerance, Verifier,
        },
        processor::{Codecs, ScenarioProcessor},
    },
};
use common::{
    avro::{Encoder, Schema},
    schema::{
        Basis, COMMAND_SCHEMAS, Cause, CheckCodec, CheckFields, ClearAcknowledgement,
        ClearOverride, ClearSilence, Command, DeleteObject, MuteAgent, SITE_ATTACK_REPORT, STATE,
        SetAcknowledgement, SetSilence, SetState, SiteAttackReport,
        SiteAttackVerdict::{self, Clear, UnderAttack},
        State, UnmuteAgent, WithdrawVote,
    },
};

use crate::tests::voting::Sites;

const SITE: &str = "shop.example.com";
const START_MS: i64 = 1_800_000_000_000;
const FORGET_AFTER_MS: i64 = 30_000;
const TOLERANCE: Tolerance = Tolerance {
    skew_ms: 10_000,
    late_ms: 30_000,
};

/// A scenario that looks at the time and at its previous verdict.
struct Fading;

impl Scenario for Fading {
    const NAME: &'static str = "fading";
    const REPORT_SCHEMA: &'static str = SITE_ATTACK_REPORT;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReport;
    type Vote = u8;
    type Verdict = SiteAttackVerdict;
    type Tally = ();
    type Rules = majority::Rules;

    fn new(_: Self::Rules) -> Self {
        Self
    }

    fn opinion<'r>(&self, report: &'r SiteAttackReport) -> Result<Opinion<'r, u8>, String> {
        Ok(Opinion {
            object_id: &report.object_id,
            agent_id: &report.agent_id,
            verdict: u8::from(report.verdict == UnderAttack) * 10,
            weight: 1,
            observed_at_ms: report.observed_at_ms,
            sequence: report.sequence,
        })
    }

    fn freshness_ms(&self) -> i64 {
        60_000
    }

    fn decide(&self, case: &Case<'_, Self>) -> Decision<SiteAttackVerdict> {
        let limit = if case.was(UnderAttack) { 2.0 } else { 5.0 };
        Decision::Verdict(if case.fading_mean() >= limit {
            UnderAttack
        } else {
            Clear
        })
    }

    fn decides_every_ms(&self) -> Option<i64> {
        Some(1_000)
    }
}

/// A task, and what the topics have about it.
struct Run<S: Scenario> {
    driver: TestDriver<S>,
    inputs: Vec<InputRecord>,
    states: Vec<PublishedState>,
}

impl<S: Scenario> Run<S> {
    fn new() -> Self {
        Self {
            driver: TestDriver::new(S::new(rules::<S>()), START_MS),
            inputs: Vec::new(),
            states: Vec::new(),
        }
    }

    /// Runs a random history, with late and repeated reports, and all commands.
    /// With `has_checks`, reports are about checks, and idle objects are forgotten.
    fn random(seed: u64, has_checks: bool) -> Self {
        Self::random_with(seed, has_checks, false)
    }

    /// With `has_mutes`, operators also mute agents and withdraw votes.
    fn random_with(seed: u64, has_checks: bool, has_mutes: bool) -> Self {
        let mut run = Self::new();
        let (mut random, mut written_ms, mut verdict) = (Random::new(seed), START_MS, Clear);
        if has_checks {
            run.driver.restart_with_forget_after(FORGET_AFTER_MS);
        }
        let (codec, mut began_ms) = (CheckCodec::new(SITE_ATTACK_REPORT).unwrap(), START_MS);
        for sequence in 0..120 {
            if has_checks && random.below(20) == 0 {
                written_ms += 400_000;
            }
            written_ms += random.pick(&[0, 1, 700, 3_000, 9_000, 9_000, 25_000, 59_999]);
            run.driver.advance_to(written_ms);
            if random.below(6) == 0 {
                verdict = random.pick(&[Clear, UnderAttack]);
            }
            if has_mutes && random.below(6) == 0 {
                run.exclude(&mut random, written_ms);
            } else if random.below(6) == 0 {
                run.command(&mut random, written_ms);
            } else {
                let report = SiteAttackReport {
                    object_id: SITE.to_owned(),
                    agent_id: random.pick(&["a", "b", "c", "d"]).to_owned(),
                    verdict: random.pick(&[verdict, verdict, verdict, verdict, Clear, UnderAttack]),
                    observed_at_ms: written_ms
                        - random.pick(&[0, 0, 0, 40, -4_000, 30_000, 59_900, 70_000]),
                    sequence,
                    attack_kind: None,
                    requests_per_second: None,
                    detail: None,
                };
                if has_checks {
                    if random.below(8) == 0 {
                        began_ms = written_ms - 70_000;
                    }
                    let mut check =
                        CheckFields::named(random.pick(&["", "flood"])).began_at(began_ms - 70_000);
                    check.valid_until_ms = random
                        .pick(&[None, Some(3_000), Some(20_000), Some(300_000)])
                        .map(|ms| written_ms + ms);
                    let mut fields = serde_json::to_value(&report).unwrap();
                    fields["observed_at_ms"] = (written_ms - random.pick(&[0, 40])).into();
                    fields["check_id"] = check.check_id.into();
                    fields["began_at_ms"] = check.began_at_ms.into();
                    fields["valid_until_ms"] = check.valid_until_ms.into();
                    run.write((108, codec.schema()), &fields, written_ms);
                } else {
                    run.write((100, SITE_ATTACK_REPORT), &report, written_ms);
                }
            }
        }
        run.driver.advance_to(run.driver.now_ms() + 600_000);
        run.collect();
        run
    }

    /// Writes a report about a check at the beginning of the time in which it is `valid`.
    fn report_check(
        &mut self,
        (agent_id, check_id): (&str, &str),
        verdict: SiteAttackVerdict,
        valid: Range<i64>,
    ) {
        let codec = CheckCodec::new(SITE_ATTACK_REPORT).unwrap();
        let report = serde_json::json!({
            "object_id": SITE, "agent_id": agent_id, "verdict": verdict, "observed_at_ms": valid.start, "sequence": 0,
            "attack_kind": null, "requests_per_second": null, "detail": null,
            "check_id": check_id, "began_at_ms": null, "valid_until_ms": valid.end,
        });
        self.write((108, codec.schema()), &report, valid.start);
    }

    fn command(&mut self, random: &mut Random, issued_at_ms: i64) {
        let (object_id, operator, note) = (SITE.to_owned(), None, None);
        let expires_at_ms = random
            .pick(&[None, Some(100), Some(30_000), Some(200_000)])
            .map(|ms| issued_at_ms + ms);
        let verdict = random.pick(&["CLEAR", "UNDER_ATTACK"]).to_owned();
        macro_rules! send {
            ($id:literal, $command:ident { $($fields:tt)* }) => {
                self.write(($id, COMMAND_SCHEMAS[$command::INDEX]), &$command { object_id, operator, issued_at_ms, $($fields)* }, issued_at_ms)
            };
        }
        match random.below(11) {
            0 | 1 => send!(
                101,
                SetState {
                    verdict,
                    note,
                    expires_at_ms
                }
            ),
            2 | 3 => send!(102, ClearOverride {}),
            4..=6 => send!(
                103,
                SetAcknowledgement {
                    note,
                    expires_at_ms
                }
            ),
            7 => send!(104, ClearAcknowledgement {}),
            8 => send!(
                105,
                SetSilence {
                    note,
                    expires_at_ms: expires_at_ms.unwrap_or(issued_at_ms + 90_000)
                }
            ),
            9 => send!(106, ClearSilence {}),
            _ => send!(107, DeleteObject {}),
        }
    }

    fn exclude(&mut self, random: &mut Random, issued_at_ms: i64) {
        let (key, agent_id) = (SITE.to_owned(), random.pick(&["a", "b", "c"]).to_owned());
        let (operator, note) = (None, None);
        let expires_at_ms = random
            .pick(&[None, Some(10_000), Some(100_000)])
            .map(|ms| issued_at_ms + ms);
        match random.below(4) {
            0 => {
                let command = MuteAgent {
                    key,
                    agent_id,
                    operator,
                    note,
                    expires_at_ms,
                    issued_at_ms,
                };
                self.write(
                    (109, COMMAND_SCHEMAS[MuteAgent::INDEX]),
                    &command,
                    issued_at_ms,
                );
            }
            1 => {
                let command = WithdrawVote {
                    object_id: key,
                    agent_id,
                    operator,
                    note,
                    expires_at_ms,
                    issued_at_ms,
                };
                self.write(
                    (110, COMMAND_SCHEMAS[WithdrawVote::INDEX]),
                    &command,
                    issued_at_ms,
                );
            }
            _ => {
                let command = UnmuteAgent {
                    key,
                    agent_id,
                    operator,
                    issued_at_ms,
                };
                self.write(
                    (111, COMMAND_SCHEMAS[UnmuteAgent::INDEX]),
                    &command,
                    issued_at_ms,
                );
            }
        }
    }

    fn write<T: serde::Serialize>(
        &mut self,
        (id, schema): (u32, &str),
        value: &T,
        written_ms: i64,
    ) {
        let known = self.inputs.iter().find(|input| input.schema.id == id);
        let schema = known.map_or_else(
            || self.driver.register(id, schema),
            |input| Arc::clone(&input.schema),
        );
        let value = self.driver.encode(id, value);
        self.driver.raw(Some(SITE.as_bytes()), Some(&value));
        self.collect();
        if self.driver.dead_letters().is_empty() {
            self.inputs.push(InputRecord {
                offset: i64::try_from(self.inputs.len()).unwrap(),
                written_ms,
                schema,
                value: value.into(),
            });
        }
    }

    fn collect(&mut self) {
        for (_, state) in self.driver.transitions() {
            self.states.push(PublishedState {
                offset: i64::try_from(self.states.len()).unwrap(),
                written_ms: state
                    .as_ref()
                    .map_or(self.driver.now_ms(), |state| state.since_ms)
                    + 20,
                state: Ok(state),
            });
        }
    }

    fn earlier_ms(&self, verifier: &Verifier<S>) -> i64 {
        match self.inputs.iter().any(|input| input.schema.id == 108) {
            true => verifier.earlier_with_validity_ms(),
            false => verifier.earlier_ms(),
        }
    }

    /// Checks `states` from the index `first` on. Returns the offset and the text of all that is not right.
    fn check(
        &self,
        verifier: &mut Verifier<S>,
        states: &[PublishedState],
        first: usize,
    ) -> Vec<(i64, String)> {
        let since_ms = if first == 0 {
            START_MS
        } else {
            states[first].written_ms
        };
        let from_ms = since_ms - self.earlier_ms(verifier);
        let is_earlier = |input: &&InputRecord| input.written_ms < from_ms;
        let unread = self.inputs.iter().take_while(is_earlier).count();
        let end_ms = self.driver.now_ms();
        let at_work = self
            .states
            .iter()
            .map(|state| state.written_ms)
            .chain([end_ms - 60_000, end_ms]);
        let mut partition = PartitionFacts {
            since_ms,
            has_earlier_records: unread > 0,
            whole_from: 0,
            times: Times::new(at_work.collect()),
        };
        verifier.begin_partition(Mutes::default());
        // The mutes before the first record that is read come from the unread commands here, not from the archive.
        let inputs = self.inputs.iter().enumerate();
        let inputs =
            inputs.filter(|(at, input)| !verifier.take_agent_command(input) && *at >= unread);
        let inputs = Vec::from_iter(inputs.map(|(_, input)| input.clone()));
        let past = ObjectTimeline {
            object_id: SITE,
            inputs: &inputs,
            before: states[..first].last(),
            states: &states[first..],
        };
        let checked = verifier.check(&past, &partition).unwrap();
        let wrong = past
            .states
            .iter()
            .zip(&checked.outcomes)
            .filter(|(_, outcome)| **outcome != StateCheck::Right);
        let mut wrong: Vec<_> = wrong
            .map(|(state, outcome)| (state.offset, format!("{outcome:?}")))
            .collect();
        partition.times.add([Anchor {
            offset: i64::MAX,
            at_ms: end_ms - 600_000,
        }]);
        let missing = verifier
            .missing(SITE, past.inputs, &partition, checked)
            .unwrap()
            .filter(|_| !verifier.is_postponed(&past, &partition).unwrap());
        wrong.extend(missing.map(|(_, what)| (-1, what)));
        wrong
    }
}

fn rules<S: Scenario>() -> S::Rules {
    use crate::clap::{Args as _, Command, FromArgMatches as _};
    let matches = S::Rules::augment_args(Command::new("test")).get_matches_from(["test"]);
    S::Rules::from_arg_matches(&matches).unwrap()
}

fn verifier<S: Scenario>(forget_after_ms: Option<i64>) -> Verifier<S> {
    verifier_with(forget_after_ms, TOLERANCE)
}

fn verifier_with<S: Scenario>(forget_after_ms: Option<i64>, tolerance: Tolerance) -> Verifier<S> {
    let codecs = Codecs::new(Encoder::new(Arc::new(Schema::parse(0, STATE).unwrap()))).unwrap();
    let processor =
        ScenarioProcessor::new(Arc::new(S::new(rules::<S>())), Arc::new(codecs), i64::MAX);
    Verifier::new(
        processor.with_forget_after(forget_after_ms),
        Vec::new(),
        tolerance,
    )
    .unwrap()
}

fn seeds(usual: u64) -> Range<u64> {
    0..std::env::var("VERIFY_SEEDS").map_or(usual, |seeds| seeds.parse().unwrap())
}

fn everything_is_right<S: Scenario>(usual: u64, has_checks: bool) {
    everything_is_right_with::<S>(usual, has_checks, false);
}

fn everything_is_right_with<S: Scenario>(usual: u64, has_checks: bool, has_mutes: bool) {
    let (mut verifier, mut wrong) = (
        verifier::<S>(has_checks.then_some(FORGET_AFTER_MS)),
        Vec::new(),
    );
    for seed in seeds(usual) {
        let run = Run::<S>::random_with(seed, has_checks, has_mutes);
        assert!(run.states.len() > 5, "seed {seed}");
        let first = run.states.len() / 2;
        let whole = run.check(&mut verifier, &run.states, 0);
        // An outage can hide the records of the first states.
        let half = run.check(&mut verifier, &run.states, first);
        let half = half
            .into_iter()
            .filter(|(_, what)| what != "Unchecked(EarlierRecord)");
        wrong.extend(
            whole
                .into_iter()
                .map(|one| (seed, 0, one))
                .chain(half.map(|one| (seed, first, one))),
        );
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn what_a_majority_publishes_is_right() {
    everything_is_right::<Sites>(30, false);
}

#[test]
fn what_checks_and_forgetting_publish_is_right() {
    everything_is_right::<Sites>(30, true);
}

#[test]
fn a_check_behind_a_more_serious_one_is_no_difference() {
    let mut run = Run::<Sites>::new();
    // The report of d leads to a tie. The last report would lead to the same one, if it and the end of a's trouble were
    // processed at that time.
    for (after_ms, agent_id, check_id, verdict, until_ms) in [
        (0, "a", "flood", UnderAttack, 3_000),
        (100, "b", "flood", UnderAttack, 6_000),
        (200, "c", "flood", UnderAttack, 50_000),
        (3_200, "a", "probe", Clear, 50_000),
        (3_500, "d", "probe", Clear, 50_000),
        (7_000, "b", "probe", Clear, 50_000),
    ] {
        let at_ms = START_MS + after_ms;
        run.driver.advance_to(at_ms);
        run.report_check((agent_id, check_id), verdict, at_ms..START_MS + until_ms);
    }
    run.driver.advance_to(START_MS + 3_600_000);
    run.collect();
    assert_eq!(run.check(&mut verifier::<Sites>(None), &run.states, 0), []);
}

#[test]
fn a_report_that_came_just_after_a_newer_one_expired_is_no_difference() {
    let mut run = Run::<Sites>::new();
    run.report_check(("a", "probe"), Clear, START_MS..START_MS + 2_000);
    run.driver.advance_to(START_MS + 2_600);
    run.report_check(("a", "flood"), UnderAttack, START_MS - 5..START_MS + 50_000);
    run.inputs[1].written_ms = START_MS + 2_600;
    for (agent_id, at_ms) in [("b", START_MS + 4_000), ("c", START_MS + 5_000)] {
        run.driver.advance_to(at_ms);
        run.report_check((agent_id, "probe"), Clear, at_ms..at_ms + 30_000);
    }
    run.driver.advance_to(START_MS + 3_600_000);
    run.collect();
    let found = run.check(&mut verifier::<Sites>(None), &run.states, 0);
    assert_eq!(found, []);
}

#[test]
fn what_busy_agents_with_slow_clocks_publish_is_right() {
    let (mut verifier, mut wrong) = (verifier::<Sites>(None), Vec::new());
    let codec = CheckCodec::new(SITE_ATTACK_REPORT).unwrap();
    for seed in seeds(2) {
        let (mut run, mut random) = (Run::<Sites>::new(), Random::new(seed));
        let (mut written_ms, mut reports) = (START_MS, Vec::new());
        for sequence in 0..100 {
            written_ms += random.pick(&[200, 700, 1_500, 4_000]);
            let (agent_id, behind_ms) =
                random.pick(&[("a", 0), ("b", -2_000), ("c", 20_000), ("d", 90_000)]);
            let at_ms = written_ms - behind_ms - random.pick(&[10, 10, 10, 13_000]);
            let verdict = if sequence % 50 < 35 {
                UnderAttack
            } else {
                Clear
            };
            reports.push(serde_json::json!({
                "object_id": SITE, "agent_id": agent_id, "verdict": verdict, "observed_at_ms": at_ms,
                "sequence": sequence, "attack_kind": null, "requests_per_second": null, "detail": null,
                "check_id": random.pick(&["dns", "tls", "http"]), "began_at_ms": null,
                "valid_until_ms": at_ms + random.pick(&[3_000, 30_000, 120_000, 240_000]),
            }));
            // Some reports are repeats.
            let back = random.pick(&[0, 0, 0, 0, 0, 0, 0, 0, 9, 40]);
            let report = reports.iter().rev().nth(back).or(reports.last()).unwrap();
            run.driver.advance_to(written_ms);
            run.write((108, codec.schema()), report, written_ms);
        }
        run.driver.advance_to(START_MS + 3_600_000);
        run.collect();
        let found = run.check(&mut verifier, &run.states, 0);
        wrong.extend(found.into_iter().map(|one| (seed, one)));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn what_mutes_and_withdrawals_publish_is_right() {
    everything_is_right_with::<Sites>(20, false, true);
}

#[test]
fn the_timestamps_that_agents_set_do_not_matter() {
    let mut verifier = verifier::<Sites>(None);
    for shift_ms in [-7_200_000, 1_800_000] {
        let mut run = Run::<Sites>::new();
        for sequence in 0..20 {
            let observed_at_ms = START_MS + sequence * 20_000;
            run.driver.advance_to(observed_at_ms + 5);
            let report = SiteAttackReport {
                object_id: SITE.to_owned(),
                agent_id: (sequence % 2).to_string(),
                verdict: if sequence % 10 < 5 {
                    UnderAttack
                } else {
                    Clear
                },
                observed_at_ms,
                sequence,
                attack_kind: None,
                requests_per_second: None,
                detail: None,
            };
            run.write(
                (100, SITE_ATTACK_REPORT),
                &report,
                observed_at_ms + shift_ms,
            );
        }
        run.driver.advance_to(START_MS + 3_600_000);
        run.collect();
        // The reading begins at this record.
        run.inputs[0].written_ms = START_MS;
        assert_eq!(run.check(&mut verifier, &run.states, 0), [], "{shift_ms}");

        let mut states = run.states.clone();
        states[3].state.as_mut().unwrap().as_mut().unwrap().basis = Basis::Override;
        let found = run.check(&mut verifier, &states, 0);
        assert!(matches!(found[..], [(3, _)]), "{shift_ms}: {found:#?}");
    }
}

#[test]
fn an_object_that_can_have_been_forgotten_at_several_times_is_no_difference() {
    let mut run = Run::<Sites>::new();
    run.driver.restart_with_forget_after(FORGET_AFTER_MS);
    // The object is forgotten at 90 s. Within the skew, that can also have been after the report of c. Then the vote of e
    // takes the place of c's, and there are as many votes.
    for (agent_id, written_ms, observed_ms) in [
        ("a", 0, 0),
        ("b", 91_000, 0),
        ("c", 93_000, 93_000),
        ("d", 93_100, 0),
        ("e", 93_600, 32_000),
        ("f", 94_000, 94_000),
    ] {
        let report = serde_json::json!({
            "object_id": SITE, "agent_id": agent_id, "verdict": Clear, "observed_at_ms": START_MS + observed_ms,
            "sequence": 0, "attack_kind": null, "requests_per_second": null, "detail": null,
        });
        run.driver.advance_to(START_MS + written_ms);
        run.write((100, SITE_ATTACK_REPORT), &report, START_MS + written_ms);
    }
    run.driver.advance_to(START_MS + 3_600_000);
    run.collect();
    let tolerance = Tolerance {
        skew_ms: 120_000,
        ..TOLERANCE
    };
    let mut verifier = verifier_with::<Sites>(Some(FORGET_AFTER_MS), tolerance);
    assert_eq!(run.check(&mut verifier, &run.states, 0), []);
}

#[test]
fn an_object_that_was_forgotten_too_early_is_a_difference() {
    let mut verifier = verifier::<Sites>(Some(100 * FORGET_AFTER_MS));
    let found = seeds(6).flat_map(|seed| {
        let run = Run::<Sites>::random(seed, true);
        run.check(&mut verifier, &run.states, 0)
    });
    assert_ne!(found.count(), 0);
}

#[test]
fn what_a_scenario_that_looks_at_the_time_publishes_is_right() {
    everything_is_right::<Fading>(6, false);
}

#[test]
fn a_changed_state_is_one_difference() {
    type Damage = (&'static str, fn(&mut State));
    let damages: [Damage; 6] = [
        ("verdict", |state| {
            state.verdict = if state.verdict == "CLEAR" {
                "UNDER_ATTACK"
            } else {
                "CLEAR"
            }
            .into();
        }),
        ("version", |state| state.version += 1),
        ("basis", |state| {
            state.basis = if state.basis == Basis::Tie {
                Basis::Votes
            } else {
                Basis::Tie
            }
        }),
        ("previous_verdict", |state| {
            state.previous_verdict = Some("OTHER".into());
        }),
        ("vote", |state| {
            state
                .votes
                .iter_mut()
                .for_each(|vote| vote.sequence += 1_000);
        }),
        ("vote", |state| {
            state.votes.iter_mut().for_each(|vote| vote.weight = 2);
        }),
    ];
    let mut verifier = verifier::<Sites>(None);
    for seed in seeds(4) {
        let (run, mut random) = (Run::<Sites>::random(seed, false), Random::new(seed));
        let has_votes = |state: &&PublishedState| matches!(&state.state, Ok(Some(state)) if !state.votes.is_empty());
        let offsets: Vec<i64> = run
            .states
            .iter()
            .filter(has_votes)
            .map(|state| state.offset)
            .collect();
        for (field, damage) in damages {
            let (mut states, offset) = (run.states.clone(), random.pick(&offsets));
            damage(
                states[usize::try_from(offset).unwrap()]
                    .state
                    .as_mut()
                    .unwrap()
                    .as_mut()
                    .unwrap(),
            );
            let found = run.check(&mut verifier, &states, 0);
            assert!(
                matches!(&found[..], [(at, what)] if *at == offset && what.contains(field)),
                "seed {seed}, {field} at {offset}: {found:#?}"
            );
        }
    }
}

#[test]
fn missing_and_repeated_states_are_found() {
    let (mut verifier, mut expiries) = (verifier::<Sites>(None), 0);
    for seed in seeds(6) {
        let run = Run::<Sites>::random(seed, false);
        let is_inner = |at: &usize| {
            run.states[*at..][..2]
                .iter()
                .all(|state| matches!(state.state, Ok(Some(_))))
        };
        let at = (run.states.len() / 2..run.states.len() - 1)
            .find(is_inner)
            .unwrap();
        let (mut lost, mut repeated) = (run.states.clone(), run.states.clone());
        lost.remove(at);
        repeated.insert(at, run.states[at].clone());
        for states in [lost, repeated] {
            let found = run.check(&mut verifier, &states, 0);
            assert!(
                matches!(&found[..], [(_, what)] if what.contains("missing, or was published twice")),
                "seed {seed}: {found:#?}"
            );
        }
        let (last, others) = run.states.split_last().unwrap();
        if matches!(&last.state, Ok(Some(state)) if state.cause == Cause::Expiry) {
            let found = run.check(&mut verifier, others, 0);
            assert!(
                matches!(&found[..], [(-1, what)] if what.contains("not published")),
                "seed {seed}: {found:#?}"
            );
            expiries += 1;
        }
    }
    assert!(expiries > 0);
}
