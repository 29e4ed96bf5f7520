//! Checks that `docs/reference/voting.md` is enough to predict the service. A model that was written from that page
//! must agree with the real task after each step of random histories. The model marks where the page was not enough.
//!
//! The histories have no events, held alarms or outages of the service.

mod model;

use std::collections::{BTreeMap, BTreeSet};

use common::schema::{
    CheckFields, MuteAgent, SetState, SiteAttackReport, SiteAttackVerdict, UnmuteAgent,
};
use engine::testing::{Random, TestDriver};
use model::Model;
use site_attack::SiteAttackScenario;

// The defaults of these flags, in seconds.
const MAX_SKEW: i64 = 10;
const MAX_VALIDITY: i64 = 7 * 86_400;
const INCIDENT_ENDS_AFTER: i64 = 60;

const NORMAL: &str = "CLEAR";
const ALARM: &str = "UNDER_ATTACK";
const UNDETERMINED: &str = "UNDETERMINED";
const SITE: &str = "shop.example";
const AGENTS: [&str; 4] = ["a", "b", "c", "d"];
const START_MS: i64 = 1_700_000_000_000;
const SEEDS: u64 = 25;
const STEPS: usize = 150;

/// The cases that the histories must reach with each set of flags.
const COMMON_CASES: [&str; 13] = [
    "plain vote",
    "freshness",
    "steady",
    "validity",
    "slow clock",
    "fast clock",
    "older normal check expires",
    "alert still open",
    "mute removes a vote",
    "unmute adds a vote",
    "restore during an alarm",
    "dismissed alarm ends",
    "alarm ends an override",
];

/// Whether each agent votes for a problem.
type Votes = BTreeMap<&'static str, bool>;
type Driver = TestDriver<SiteAttackScenario>;

/// The values of the flags. The freshness is in seconds, and `None` if no flag sets it.
#[derive(Clone, Copy, Default)]
struct Rules {
    freshness: Option<i64>,
    quorum: usize,
    votes_for: Option<usize>,
}

impl Rules {
    /// "How votes decide" in `reports.md`.
    fn decide(self, votes: &Votes) -> &'static str {
        let problems = votes.values().filter(|&&is_problem| is_problem).count();
        let normal = votes.len() - problems;
        match self.votes_for {
            Some(needed) if problems >= needed => ALARM,
            _ if votes.len() < self.quorum => UNDETERMINED,
            Some(_) if normal > 0 || self.quorum == 0 => NORMAL,
            None if problems > normal => ALARM,
            None if problems < normal => NORMAL,
            _ => UNDETERMINED,
        }
    }

    fn is_finding(self, report: Report) -> bool {
        self.quorum == 0 && report.is_problem() && !report.has_began_at
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Says {
    Healthy,
    AlertEnded,
    Problem,
}

#[derive(Debug, Clone, Copy)]
struct Report {
    agent: &'static str,
    check: Option<&'static str>,
    says: Says,
    /// How many seconds the agent's clock is ahead.
    skew: i64,
    /// `valid_until_ms`, in seconds after the report's own time.
    validity: Option<i64>,
    has_began_at: bool,
}

impl Report {
    fn accepted_validity(self) -> Option<i64> {
        self.validity.map(|seconds| seconds.min(MAX_VALIDITY))
    }

    fn is_problem(self) -> bool {
        self.says == Says::Problem
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Wait(i64),
    Report(Report),
    Mute(&'static str),
    Unmute(&'static str),
    Dismiss,
    Restore,
}

/// One check of a simulated agent.
struct Sender {
    report: Report,
    interval: i64,
    next: i64,
    /// Whether its normal reports are ends of alerts.
    is_monitor: bool,
}

fn senders(random: &mut Random) -> Vec<Sender> {
    let mut senders = Vec::new();
    for &agent in &AGENTS[..random.pick(&[2, 3, 3, 4])] {
        let skew = random.pick(&[0, 0, 0, 0, 0, -30, -90, -1200, 600]);
        let checks: &[_] =
            random.pick(&[&[None][..], &[None], &[Some("x")], &[Some("x"), Some("y")]]);
        // The service dates simultaneous reports from a fast clock 1 ms apart, so such an agent has only one check.
        for &check in checks.iter().take(if skew > 0 { 1 } else { 2 }) {
            let validity = random.pick(&[30, 120, 600, 30 * 86_400]);
            senders.push(Sender {
                report: Report {
                    agent,
                    check,
                    says: Says::Healthy,
                    skew,
                    validity: (check.is_some() && random.below(3) == 0).then_some(validity),
                    has_began_at: false,
                },
                interval: random.pick(&[10, 60, 60, 300]),
                next: random.pick(&[0, 10, 20]),
                is_monitor: check.is_some() && random.below(2) == 0,
            });
        }
    }
    senders
}

fn random_history(seed: u64) -> Vec<Step> {
    let random = &mut Random::new(seed);
    let mut senders = senders(random);
    let (mut steps, mut now, mut is_attacked) = (Vec::new(), 0, random.pick(&[false, true]));
    while steps.len() < STEPS {
        for sender in senders.iter_mut().filter(|sender| sender.next <= now) {
            let sees_attack = is_attacked != (random.below(12) == 0);
            sender.report.has_began_at = sender.is_monitor;
            sender.report.says = match (sees_attack, sender.is_monitor) {
                (true, _) => Says::Problem,
                (false, true) => Says::AlertEnded,
                (false, false) => Says::Healthy,
            };
            steps.push(Step::Report(sender.report));
            if random.below(12) == 0 {
                sender.interval = random.pick(&[10, 10, 60, 60, 70, 300]);
            }
            let downtime = random.pick(&[100, 400, 1000, 4000]);
            sender.next = now
                + if random.below(16) == 0 {
                    downtime
                } else {
                    sender.interval
                };
        }
        match random.below(40) {
            0 => steps.push(Step::Mute(random.pick(&AGENTS))),
            1..=4 => steps.push(Step::Unmute(random.pick(&AGENTS))),
            5 | 6 => steps.push(Step::Dismiss),
            7 => steps.push(Step::Restore),
            8..=10 => is_attacked = !is_attacked,
            _ => {}
        }
        let next = senders.iter().map(|sender| sender.next).min();
        let wait = (next.expect("a sender") - now).min(random.pick(&[10, 30, 60, 300]));
        steps.push(Step::Wait(wait));
        now += wait;
    }
    steps
}

fn send(driver: &mut Driver, report: Report, sequence: i64) {
    let observed_at_ms = driver.now_ms() + 1000 * report.skew;
    let record = SiteAttackReport {
        object_id: SITE.into(),
        agent_id: report.agent.into(),
        verdict: match report.says {
            Says::Problem => SiteAttackVerdict::UnderAttack,
            Says::Healthy | Says::AlertEnded => SiteAttackVerdict::Clear,
        },
        observed_at_ms,
        sequence,
        attack_kind: None,
        requests_per_second: None,
        detail: None,
    };
    let Some(check) = report.check else {
        return driver.report(SITE, &record);
    };
    let mut fields = CheckFields::default();
    fields.check_id = Some(check.into());
    fields.valid_until_ms = report
        .validity
        .map(|seconds| observed_at_ms + 1000 * seconds);
    // The time never changes, because a later one would mean a new outage.
    fields.began_at_ms = report.has_began_at.then_some(START_MS - 3_600_000);
    driver.report_check(SITE, &record, &fields);
}

fn apply(driver: &mut Driver, model: &mut Model, step: Step, sequence: i64) {
    let issued_at_ms = driver.now_ms();
    match step {
        Step::Wait(seconds) => {
            driver.advance_to(issued_at_ms + 1000 * seconds);
            model.wait(seconds);
        }
        Step::Report(report) => {
            send(driver, report, sequence);
            model.report(report);
        }
        Step::Mute(agent) => {
            driver.command(&MuteAgent {
                key: SITE.into(),
                agent_id: agent.into(),
                issued_at_ms,
                ..MuteAgent::default()
            });
            model.mute(agent);
        }
        Step::Unmute(agent) => {
            driver.command(&UnmuteAgent {
                key: SITE.into(),
                agent_id: agent.into(),
                issued_at_ms,
                ..UnmuteAgent::default()
            });
            model.unmute(agent);
        }
        Step::Dismiss => {
            driver.set_state(&SetState {
                ends_with_incident: true,
                ..SetState::new(SITE, NORMAL, issued_at_ms)
            });
            model.dismiss();
        }
        Step::Restore => {
            driver.commit();
            driver.crash();
        }
    }
}

/// Runs one history, and returns the cases that it has reached.
fn run(flags: &[&str], rules: Rules, seed: u64) -> BTreeSet<&'static str> {
    let mut driver = Driver::with_flags(flags, START_MS);
    let mut model = Model::default();
    model.rules = rules;
    let (mut history, mut reached) = (String::new(), BTreeSet::new());
    for (step, sequence) in random_history(seed).into_iter().zip(1..) {
        history += &format!("{:>6} s: {step:?}\n", (driver.now_ms() - START_MS) / 1000);
        let votes_before = model.votes().len();
        apply(&mut driver, &mut model, step, sequence);
        let votes = model.votes().len();
        reached.extend(match step {
            Step::Report(report) if report.skew > 0 => Some("fast clock"),
            Step::Report(report) if report.check.is_none() => Some("plain vote"),
            Step::Mute(_) if votes < votes_before => Some("mute removes a vote"),
            Step::Unmute(_) if votes > votes_before => Some("unmute adds a vote"),
            Step::Dismiss if votes < votes_before => Some("dismissal removes a finding"),
            Step::Restore if model.verdict() == ALARM => Some("restore during an alarm"),
            _ => None,
        });
        let expected = (
            model.verdict(),
            model.votes().into_keys().collect(),
            model.hidden.is_some(),
        );
        let Some(state) = driver.state(SITE) else {
            assert!(
                model.votes().is_empty(),
                "no state with the flags {flags:?} and the seed {seed}:\n{history}"
            );
            continue;
        };
        let agents: Vec<_> = state.votes.iter().map(|vote| &*vote.agent_id).collect();
        assert_eq!(
            (&*state.verdict, agents, state.override_.is_some()),
            expected,
            "the service (left) and the model (right) differ with the flags {flags:?} and the seed {seed}:\n{history}"
        );
    }
    assert_eq!(driver.dead_letters().len(), 0);
    &reached | &model.reached
}

/// Runs all histories. At least one must reach each of [`COMMON_CASES`] and `cases`.
fn compare(flags: &[&str], rules: Rules, cases: &[&str]) {
    let reached: Vec<_> = (0..SEEDS)
        .flat_map(|seed| run(flags, rules, seed))
        .collect();
    for case in COMMON_CASES.iter().chain(cases) {
        assert!(reached.contains(case), "no history has reached: {case}");
    }
}

#[test]
fn default_freshness() {
    let rules = Rules {
        freshness: None,
        quorum: 2,
        votes_for: None,
    };
    compare(
        &[],
        rules,
        &["normal after a dismissal", "new problem ends a dismissal"],
    );
}

#[test]
fn explicit_freshness() {
    let rules = Rules {
        freshness: Some(60),
        quorum: 2,
        votes_for: None,
    };
    compare(
        &["--freshness=60s"],
        rules,
        &["normal after a dismissal", "new problem ends a dismissal"],
    );
}

#[test]
fn long_freshness_and_two_votes_for_an_alarm() {
    let flags = [
        "--freshness=24h",
        "--quorum=1",
        "--votes-for=UNDER_ATTACK=2",
    ];
    let rules = Rules {
        freshness: Some(86_400),
        quorum: 1,
        votes_for: Some(2),
    };
    compare(
        &flags,
        rules,
        &[
            "agents silent",
            "normal after a dismissal",
            "new problem ends a dismissal",
        ],
    );
}

#[test]
fn quorum_of_zero() {
    let rules = Rules {
        freshness: None,
        quorum: 0,
        votes_for: Some(2),
    };
    compare(
        &["--quorum=0", "--votes-for=UNDER_ATTACK=2"],
        rules,
        &["dismissal removes a finding"],
    );
}
