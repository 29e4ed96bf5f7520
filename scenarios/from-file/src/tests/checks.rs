//! Checks, announced ends and new outages in site-down, as monitors report them.

use std::collections::{BTreeMap, BTreeSet};

use engine::{
    scenario::Scenario as _,
    schema::{
        Basis, CheckFields, Event, Incident, MuteAgent, ObjectState, Phase, SetAcknowledgement,
        UnmuteAgent, WithdrawVote,
    },
    testing::{Random, TestDriver},
};
use serde_json::json;

use crate::{File, FromFile};

const T0: i64 = 1_700_000_000_000;
const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const SITE: &str = "shop.example.com";

struct Site(TestDriver<FromFile>);

impl Site {
    fn new() -> Self {
        let scenario = FromFile::new(File::open("site-down").unwrap().into());
        Self(TestDriver::new(scenario, T0))
    }

    fn now(&self) -> i64 {
        self.0.now_ms()
    }

    fn wait(&mut self, ms: i64) {
        self.0.advance_to(self.now() + ms);
    }

    fn send_at(&mut self, agent: &str, verdict: &str, check: &CheckFields, at_ms: i64) {
        let report = json!({"object_id": SITE, "agent_id": agent, "verdict": verdict, "observed_at_ms": at_ms});
        let report = serde_json::from_value(report).unwrap();
        match check.is_empty() {
            true => self.0.report(SITE, &report),
            false => self.0.report_check(SITE, &report, check),
        }
    }

    /// Each agent, named by one letter, reports a second after the one before. The object is then read from its row.
    fn send(&mut self, agents: &str, verdict: &str, check: &CheckFields) {
        for agent in agents.chars() {
            self.wait(1_000);
            self.send_at(&agent.to_string(), verdict, check, self.now());
        }
        self.0.commit();
        self.0.crash();
    }

    fn state(&mut self) -> ObjectState {
        self.0.state(SITE).unwrap()
    }

    fn incident(&mut self) -> Incident {
        self.state().incident.unwrap()
    }

    fn dead_letters(&mut self) -> Vec<String> {
        let letters = self.0.dead_letters().into_iter();
        letters
            .map(|letter| format!("{}: {}", letter.reason, letter.detail))
            .collect()
    }
}

fn check(id: &str) -> CheckFields {
    CheckFields::named(id)
}

#[test]
fn the_end_of_one_check_ends_nothing_else() {
    let mut site = Site::new();
    site.send("ab", "DOWN", &check("slow"));
    site.send("ab", "DOWN", &check("probe"));
    site.send("ab", "UP", &check("slow"));
    site.send("ab", "UP", &CheckFields::default());
    let state = site.state();
    assert_eq!((&*state.verdict, state.votes.len()), ("DOWN", 2));
    site.send("ab", "UP", &check("probe"));
    assert_eq!(site.state().verdict, "UP");

    // A vote without a check is one more check.
    site.send("cd", "DOWN", &CheckFields::default());
    site.send("cd", "UP", &check("probe"));
    assert_eq!(site.state().verdict, "DOWN");
    site.send("c", "UP", &CheckFields::default());
    assert_eq!(site.state().verdict, "UP");
}

#[test]
fn only_an_announced_end_ends_the_incident_of_silent_agents() {
    // The validity, the phase just after the votes have gone, and the verdict a week later.
    let cases = [
        (Some(4 * MINUTE), 4 * MINUTE, Phase::Calm, "UP"),
        (Some(3 * DAY), 3 * DAY, Phase::Calm, "UP"),
        (Some(8 * DAY), 7 * DAY, Phase::AgentsSilent, "UNDETERMINED"),
        (None, DAY, Phase::AgentsSilent, "UNDETERMINED"),
    ];
    for (validity_ms, lasts_ms, phase, verdict) in cases {
        let mut site = Site::new();
        let mut probe = check("probe");
        probe.valid_until_ms = validity_ms.map(|ms| T0 + ms);
        for agent in ["a", "b"] {
            site.send_at(agent, "DOWN", &probe, T0);
        }
        site.wait(lasts_ms - 1);
        assert_eq!(site.state().verdict, "DOWN", "{validity_ms:?}");
        site.wait(1);
        assert_eq!(
            (&*site.state().verdict, site.incident().phase),
            ("UNDETERMINED", phase)
        );
        site.wait(7 * DAY);
        let state = site.state();
        assert_eq!((&*state.verdict, state.votes.len()), (verdict, 0));
        assert_eq!(state.incident.is_some(), phase == Phase::AgentsSilent);
    }
}

#[test]
fn an_end_that_passes_during_an_outage_leaves_time_for_a_repeat() {
    for stopped_ms in [10 * MINUTE, 2 * DAY] {
        let mut site = Site::new();
        site.send("ab", "DOWN", &check("probe").valid_until(T0 + 4 * MINUTE));
        site.0.outage_until(site.now() + stopped_ms);
        site.wait(3 * MINUTE);
        assert_eq!(site.incident().phase, Phase::Alarm);
        site.wait(15 * MINUTE);
        let state = site.state();
        assert_eq!((&*state.verdict, state.incident), ("UP", None));
    }
}

#[test]
fn a_clock_that_is_minutes_behind_never_ends_an_alarm() {
    for behind_ms in [MINUTE, 3 * MINUTE + 30_000, 5 * MINUTE, 14 * MINUTE, HOUR] {
        let mut site = Site::new();
        for _ in 0..10 {
            for (agent, at_ms) in [("a", site.now()), ("b", site.now() - behind_ms)] {
                site.send_at(
                    agent,
                    "DOWN",
                    &check("probe").valid_until(at_ms + 4 * MINUTE),
                    at_ms,
                );
            }
            site.wait(MINUTE);
        }
        let states = site.0.transitions().into_iter();
        let verdicts: Vec<_> = states.map(|(_, state)| state.unwrap().verdict).collect();
        let expected: &[&str] = match behind_ms {
            HOUR => &["UNDETERMINED"],
            _ => &["UNDETERMINED", "DOWN"],
        };
        assert_eq!(verdicts, expected, "{behind_ms}");
    }
}

#[test]
fn a_repeated_report_does_not_bring_back_trouble_that_has_ended() {
    let rules = include_str!("../../site-down.toml").replace("24h", "10s");
    // Each agent has a second check. It is older, or has the trouble's time and falls silent together with it.
    for (age_ms, other_ms, repeat_ms) in [
        (1, 0, 2 * MINUTE),
        (1, HOUR, 2 * MINUTE),
        (1, MINUTE, 14 * MINUTE),
        (0, 40_000, 2 * MINUTE),
    ] {
        let scenario = FromFile::new(File::parse(&rules).unwrap().into());
        let mut site = Site(TestDriver::new(scenario, T0));
        let trouble = check("probe").valid_until(T0 + 30_000);
        for agent in ["a", "b"] {
            let other = check("second").valid_until(T0 + other_ms);
            site.send_at(agent, "UP", &other, T0 - age_ms);
            site.send_at(agent, "DOWN", &trouble, T0);
        }
        assert_eq!(site.state().verdict, "DOWN");
        site.wait(repeat_ms);
        site.0.commit();
        site.0.crash();
        for agent in ["a", "b"] {
            site.send_at(agent, "DOWN", &trouble, T0);
        }
        assert_eq!(site.state().verdict, "UP", "{other_ms}, {repeat_ms}");
    }
}

#[test]
fn a_check_that_is_over_when_it_arrives_does_not_hide_another_of_the_same_time() {
    let rules = include_str!("../../site-down.toml").replace("24h", "10s");
    let scenario = FromFile::new(File::parse(&rules).unwrap().into());
    let (mut site, at_ms) = (Site(TestDriver::new(scenario, T0)), T0 - 30_000);
    for agent in ["a", "b"] {
        site.send_at(agent, "DOWN", &check("short").valid_until(at_ms + 1), at_ms);
        site.send_at(agent, "DOWN", &check("long").valid_until(T0 + HOUR), at_ms);
    }
    assert_eq!(site.state().verdict, "DOWN");
}

#[test]
fn an_outage_that_began_again_is_a_new_incident() {
    // Each step is `AGENTS:WHAT`. `old` repeats the first outage, `new` has begun since, `same` repeats the agent's
    // last beginning, and `blank` says nothing about it.
    let cases = [
        ("ab:old ab:new", true),
        ("ab:old ab:blank ab:new", true),
        ("ab:old a:new a:same b:new", true),
        // The third monitor has not spoken since the first outage.
        ("abc:old ab:new", true),
        // One monitor did report the end.
        ("abc:old c:up a:new c:new", true),
        // Another monitor sees the second outage.
        ("ab:old :pause a:new c:same", true),
        ("ab:old :pause c:new a:same", true),
        ("ab:old :pause c:new a:old a:new", false),
        ("ab:old :week ab:new", true),
        // The other checks and monitors report the new outage later.
        ("abcd:old ab:new cd:same", true),
        ("ab:old ab:other ab:new ab:other", true),
        ("ab:old :week ab:old", false),
        ("ab:old ab:old", false),
        // Monitors restart, one after the other.
        ("ab:old a:new", false),
        ("ab:old a:new b:old b:new", false),
        ("abc:old a:new c:up c:new", false),
        // Monitors join, flap, or find something else.
        ("ab:old :pause cd:new", false),
        ("abcd:old cd:up cd:new", false),
        ("ab:old ab:other", false),
    ];
    for (steps, is_new) in cases {
        let mut site = Site::new();
        let (mut first, mut began_ms) = (None, T0);
        for (agents, what) in steps.split(' ').filter_map(|step| step.split_once(':')) {
            site.wait(MINUTE);
            if matches!(what, "new" | "other") {
                began_ms = site.now();
            }
            match what {
                "old" => site.send(agents, "DOWN", &check("probe").began_at(T0)),
                "new" | "same" => site.send(agents, "DOWN", &check("probe").began_at(began_ms)),
                "other" => site.send(agents, "DOWN", &check("tls").began_at(began_ms)),
                "blank" => site.send(agents, "DOWN", &check("probe")),
                "up" => site.send(agents, "UP", &check("probe")),
                "pause" => site.wait(HOUR),
                _ => site.wait(7 * DAY),
            }
            if first.is_none() {
                site.0
                    .set_acknowledgement(&SetAcknowledgement::new(SITE, site.now()));
                first = Some(site.incident().id);
            }
        }
        let (state, published) = (site.state(), site.0.transitions().pop().unwrap().1.unwrap());
        let incident = state.incident.unwrap();
        assert_eq!(state.verdict, "DOWN", "{steps}");
        assert_eq!(Some(&incident.id) != first.as_ref(), is_new, "{steps}");
        assert_eq!(state.acknowledgement.is_none(), is_new, "{steps}");
        assert_eq!(published.incident.unwrap().id, incident.id, "{steps}");
        let events = Vec::from_iter(site.0.incident_events().iter().map(|one| one.event));
        let all = [Event::Began, Event::Taken, Event::Over, Event::Began];
        assert_eq!(events, all[..if is_new { 4 } else { 2 }], "{steps}");
        assert_eq!(
            published.verdict_since_ms,
            is_new
                .then_some(incident.began_ms)
                .or(state.verdict_since_ms),
            "{steps}"
        );
    }
}

#[test]
fn a_check_that_took_no_part_in_one_outage_can_begin_a_later_one() {
    let mut site = Site::new();
    site.send("ab", "DOWN", &check("tls").began_at(T0));
    let mut incidents = BTreeSet::new();
    for id in ["probe", "probe", "tls"] {
        site.wait(2 * HOUR);
        site.send("ab", "DOWN", &check(id).began_at(site.now()));
        incidents.insert(site.incident().id);
    }
    assert_eq!(incidents.len(), 3);
}

#[test]
fn a_site_without_complaints_is_up_also_after_a_week() {
    for votes in [["UP", "UP"], ["DOWN", "UP"]] {
        let mut site = Site::new();
        site.send("a", votes[0], &CheckFields::default());
        site.send("b", votes[1], &CheckFields::default());
        site.wait(7 * DAY);
        let state = site.state();
        assert_eq!((&*state.verdict, state.basis), ("UP", Basis::Votes));
    }
}

#[test]
fn bad_values_become_dead_letters() {
    let mut site = Site::new();
    site.send("a", "DOWN", &check("probe").valid_until(T0));
    site.send("a", "DOWN", &check("probe").began_at(T0 / 1_000));
    assert_eq!(site.0.state(SITE), None);
    for number in 0..=100 {
        site.send("a", "DOWN", &check(&number.to_string()));
    }
    let letters = site.dead_letters();
    let expected = [
        "malformed: agent a: valid_until_ms (1700000000000) is before observed_at_ms",
        "malformed: agent a: began_at_ms seems to be in seconds",
        "object-too-large: agent a already has 100 open checks",
    ];
    assert_eq!(letters.len(), expected.len(), "{letters:?}");
    for (letter, expected) in letters.iter().zip(expected) {
        assert!(letter.starts_with(expected), "{letter}");
    }
    // A check that has ended makes room, and its earlier report does not open it again.
    let before_ms = site.now();
    site.send("a", "UP", &check("0"));
    site.send("a", "DOWN", &check("100"));
    for number in 1..=100 {
        site.send("a", "UP", &check(&number.to_string()));
    }
    site.send_at("a", "DOWN", &check("0"), before_ms);
    assert_eq!(site.state().votes[0].verdict, "UP");
    assert_eq!(site.dead_letters(), [""; 0]);
}

#[derive(Default)]
struct Model {
    /// The latest report about each check of each agent: its time, whether it says DOWN, and when it expires.
    checks: BTreeMap<(&'static str, &'static str), (i64, bool, i64)>,
    /// The time of each agent's latest alert that has expired.
    expired_alerts: BTreeMap<&'static str, i64>,
}

impl Model {
    /// Each agent that has a vote, and whether that is DOWN.
    fn votes(&mut self, now_ms: i64) -> BTreeMap<&str, bool> {
        for (&(agent, _), &(at_ms, is_down, expiry_ms)) in &self.checks {
            if is_down && expiry_ms <= now_ms {
                let latest_ms = self.expired_alerts.entry(agent).or_default();
                *latest_ms = at_ms.max(*latest_ms);
            }
        }
        let mut votes = BTreeMap::new();
        for (&(agent, _), &(at_ms, is_down, expiry_ms)) in &self.checks {
            let is_overtaken = !is_down && self.expired_alerts.get(agent) >= Some(&at_ms);
            if now_ms < expiry_ms && !is_overtaken {
                *votes.entry(agent).or_default() |= is_down;
            }
        }
        votes
    }
}

#[test]
fn checks_ends_and_expiry_follow_the_model() {
    for seed in 0..40 {
        let (mut site, mut model, mut random) = (Site::new(), Model::default(), Random::new(seed));
        for _ in 0..80 {
            let (agent, id) = (
                random.pick(&["a", "b", "c"]),
                random.pick(&["", "probe", "tls"]),
            );
            // Some reports are repeated, or overtaken by later ones.
            let at_ms = site.now() - random.pick(&[0, 0, 0, 1, 500]);
            let validity_ms = random.pick(&[None, None, Some(1_000), Some(HOUR), Some(2 * DAY)]);
            let is_down = random.pick(&[true, true, false]);
            let mut fields = if id.is_empty() {
                CheckFields::default()
            } else {
                check(id)
            };
            fields.valid_until_ms = validity_ms.map(|ms| at_ms + ms);
            site.send_at(agent, if is_down { "DOWN" } else { "UP" }, &fields, at_ms);
            if model
                .checks
                .get(&(agent, id))
                .is_none_or(|known| known.0 < at_ms)
            {
                let expiry_ms = fields.valid_until_ms.unwrap_or(at_ms + DAY);
                model
                    .checks
                    .insert((agent, id), (at_ms, is_down, expiry_ms));
            }
            site.wait(random.pick(&[0, 0, 1, 1_000, HOUR, HOUR, DAY - 1_000, DAY]));

            let (state, expected) = (site.state(), model.votes(site.now()));
            let votes = state
                .votes
                .iter()
                .map(|vote| (&*vote.agent_id, vote.verdict == "DOWN"));
            assert_eq!(BTreeMap::from_iter(votes), expected, "seed {seed}");
            let down = expected.values().filter(|is_down| **is_down).count();
            assert_eq!(state.verdict == "DOWN", down >= 2, "seed {seed}");
            if random.below(4) == 0 {
                site.0.crash();
            }
        }
        assert_eq!(site.dead_letters(), [""; 0]);
    }
}

/// Two partitions get the same reports, and one of them also gets mutes.
#[test]
fn a_mute_hides_the_votes_of_its_agent_and_changes_no_others() {
    for seed in 0..20 {
        let (mut sites, mut random) = ([Site::new(), Site::new()], Random::new(seed));
        let mut muted_until = BTreeMap::new();
        for site in &mut sites {
            site.send("a", "UP", &CheckFields::default());
        }
        for step in 0..100 {
            let ms = random.pick(&[1, 1_000, 1_000, 3 * MINUTE, 13 * HOUR]);
            sites.iter_mut().for_each(|site| site.wait(ms));
            let (agent, issued_at_ms) = (random.pick(&["a", "b", "c"]), sites[0].now());
            let end_ms = random
                .pick(&[None, Some(2 * MINUTE), Some(2 * DAY)])
                .map(|ms| issued_at_ms + ms);
            let (key, agent_id, operator) = ("agents-0".to_owned(), agent.to_owned(), None);
            match random.below(8) {
                0 => {
                    muted_until.insert(agent, end_ms.unwrap_or(i64::MAX));
                    sites[1].0.command(&MuteAgent {
                        key,
                        agent_id,
                        operator,
                        note: None,
                        expires_at_ms: end_ms,
                        issued_at_ms,
                    });
                }
                1 => {
                    muted_until
                        .entry(agent)
                        .and_modify(|until_ms| *until_ms = 0);
                    sites[1].0.command(&UnmuteAgent {
                        key,
                        agent_id,
                        operator,
                        issued_at_ms,
                    });
                }
                _ => {
                    let mut fields = random
                        .pick(&[None, Some("x"), Some("y")])
                        .map(check)
                        .unwrap_or_default();
                    fields.valid_until_ms = end_ms;
                    let verdict = random.pick(&["UP", "DOWN"]);
                    sites
                        .iter_mut()
                        .for_each(|site| site.send_at(agent, verdict, &fields, issued_at_ms));
                }
            }
            let [mut expected, mut found] = sites.each_mut().map(|site| {
                site.0
                    .state(SITE)
                    .map_or_else(Vec::new, |state| state.votes)
            });
            let is_muted = |vote: &common::schema::Vote| {
                muted_until.get(&*vote.agent_id) > Some(&issued_at_ms)
            };
            assert!(!found.iter().any(is_muted), "seed {seed}, step {step}");
            for votes in [&mut expected, &mut found] {
                votes.retain(|vote| !muted_until.contains_key(&*vote.agent_id));
            }
            assert_eq!(found, expected, "seed {seed}, step {step}");
            if random.below(5) == 0 {
                sites[1].0.crash();
            }
        }
    }
}

#[test]
fn a_withdrawal_ends_all_checks_of_the_agent() {
    let mut site = Site::new();
    site.send("ab", "DOWN", &check("stuck"));
    site.send("ba", "DOWN", &check("also stuck"));
    site.0.command(&WithdrawVote {
        object_id: SITE.into(),
        agent_id: "a".into(),
        operator: None,
        note: None,
        expires_at_ms: None,
        issued_at_ms: site.now(),
    });
    site.send_at("a", "DOWN", &check("also stuck"), site.now());
    assert_eq!(site.state().votes.len(), 1);
    site.send("a", "UP", &check("other"));
    assert_eq!(site.state().votes[0].verdict, "UP");
    site.send("a", "DOWN", &check("stuck"));
    assert_eq!(site.state().verdict, "DOWN");
}

#[test]
fn one_agent_cannot_fill_an_object() {
    let mut site = Site::new();
    let report = json!({"object_id": SITE, "agent_id": "a", "verdict": "DOWN", "observed_at_ms": T0, "detail": "x".repeat(100_000)});
    let report = serde_json::from_value(report).unwrap();
    for number in 0..30 {
        site.0
            .report_check(SITE, &report, &check(&number.to_string()));
    }
    let letters = site.dead_letters();
    assert!(
        letters.len() == 25 && letters[0].contains("that one agent may have"),
        "{letters:?}"
    );
}
