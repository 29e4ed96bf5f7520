use std::sync::Arc;

use common::http::alerting::ProblemReason::{
    self, AgentSilent, LoginRefused, ReportsLost, StaleVotes, TooFewAgents,
};
use engine::scenario::Scenario as _;
use serde_json::json;
use site_attack::SiteAttackScenario;
use voting::silences::PatternSilence;

use super::*;

const SECOND: i64 = 1_000;
const DAY: i64 = 86_400;

/// An application whose alarms need two agents, unless `flags` say otherwise. Times are in seconds.
#[derive(Default)]
struct World {
    flags: Vec<&'static str>,
    roster: Roster,
    fates: BTreeMap<String, Fates>,
    /// The rejected requests of agent `a`.
    requests: Fates,
    paces: BTreeMap<String, i64>,
    listed: Vec<Agent>,
    votes_in_alarms: BTreeMap<String, u64>,
    unknown_senders: Vec<Fault>,
    started: i64,
    has_logs: bool,
    /// Of agent `a`.
    needed_fields: NeededFields,
}

fn agent(id: &str, fields: &serde_json::Value) -> Agent {
    let mut agent = json!(Agent::default());
    agent["agent_id"] = json!(id);
    agent["addresses"] = json!(["192.0.2.1"]);
    for (name, value) in fields.as_object().unwrap() {
        agent[name] = value.clone();
    }
    serde_json::from_value(agent).unwrap()
}

impl World {
    /// A report of each agent counts. Those in capitals are steady, with a pace of 10 s.
    fn count(&mut self, agents: &str, second: i64) {
        for id in agents.split_whitespace() {
            self.fates
                .entry(id.to_owned())
                .or_default()
                .counted(second * SECOND);
            if id.chars().all(char::is_uppercase) {
                self.paces.insert(id.to_owned(), 10 * SECOND);
            }
        }
    }

    fn lose(&mut self, id: &str, second: i64) {
        self.fates
            .entry(id.to_owned())
            .or_default()
            .lost("bad", second * SECOND);
    }

    fn list(&mut self, id: &str, fields: &serde_json::Value) {
        self.listed.retain(|one| one.agent_id != id);
        self.listed.push(agent(id, fields));
    }

    fn mute(&mut self, id: &str) {
        let listed = self.listed.iter().find(|one| one.agent_id == id);
        let limit_ms = listed.and_then(|one| one.max_silence_ms);
        let mute = json!({"set_at_ms": 0, "partial": false});
        self.list(
            id,
            &json!({"max_silence_ms": limit_ms, "silent": false, "mute": mute}),
        );
    }

    /// Expects each agent, with a longest absence of 5 minutes.
    fn expect(&mut self, agents: &str, is_silent: Option<bool>) {
        for id in agents.split_whitespace() {
            self.list(
                id,
                &json!({"max_silence_ms": 300 * SECOND, "silent": is_silent}),
            );
        }
    }

    /// Only the checkpoint survives.
    fn restart(&mut self, second: i64) {
        let stored = serde_json::to_string(&self.roster.to_stored()).unwrap();
        self.roster = serde_json::from_str(&stored).unwrap();
        self.fates.clear();
        self.paces.clear();
        self.started = second;
    }

    fn status(&mut self, second: i64) -> AlertingStatus {
        let now_ms = second * SECOND;
        let mut facts = AlertingFacts::new(self.roster.to_kept());
        for (id, fates) in &self.fates {
            facts.add_reports(id, fates, self.paces.get(id).copied(), now_ms);
            let heard_ms = fates.counted_ms.filter(|ms| now_ms - ms < DAY * SECOND);
            facts.add_heard(&agent(id, &json!({"last_heard_ms": heard_ms})));
        }
        facts.add_requests("a", &self.requests);
        facts.add_votes_in_alarms(&self.votes_in_alarms);
        facts.add_needed_fields("a", &self.needed_fields);
        facts.has_logs = self.has_logs;
        let flags = Vec::from_iter(self.flags.iter().map(|flag| flag[2..].to_owned()));
        let rules =
            crate::objects::incidents::rules::RuleFlags::<SiteAttackScenario>::of(&flags).unwrap();
        let scenario = SiteAttackScenario::new(rules.scenario);
        let (status, roster) = facts.status(&Application {
            agents: &self.listed,
            unknown_senders: &self.unknown_senders,
            behind_ms: Some(0),
            listening: self.started * SECOND..now_ms,
            agents_needed: Some(&AgentsNeeded::by_rules_of(
                Arc::new(scenario),
                &rules.shared,
            )),
            now_ms,
        });
        self.roster = roster;
        status
    }

    fn problems(&mut self, second: i64) -> Vec<(ProblemReason, bool)> {
        let problems = self.status(second).problems;
        problems
            .iter()
            .map(|one| (one.reason, one.blocks_alarms))
            .collect()
    }
}

const OUTAGE: (ProblemReason, bool) = (TooFewAgents, true);
const WARNING: (ProblemReason, bool) = (AgentSilent, false);
const HINT: (ProblemReason, bool) = (TooFewAgents, false);

#[test]
fn a_learned_pace_is_at_most_one_warning() {
    // The agents that report at the start, those that go on, and the problems after 100 s.
    for (at_first, later, expected) in [
        ("", "", &[][..]),
        ("a", "", &[HINT]),
        ("a b", "", &[]),
        ("A B", "A B", &[]),
        ("A B", "A", &[WARNING]),
        ("A B", "", &[WARNING]),
        ("A B C", "A B", &[]),
        // A test agent alone was never enough.
        ("a b C", "", &[]),
        ("A", "", &[HINT]),
        // A rollout, whose new names are steady or not yet.
        ("A B", "c d", &[]),
        ("A B", "C D", &[]),
        ("A B", "c", &[WARNING]),
    ] {
        let mut world = World::default();
        world.count(at_first, 1);
        world.status(2);
        world.count(later, 99);
        assert_eq!(world.problems(100), expected, "{at_first}, then {later}");
    }
}

#[test]
fn one_edge_is_enough_unless_edges_vote() {
    for (flags, expected) in [(vec![], &[][..]), (vec!["--quorum=2"], &[HINT])] {
        let mut world = World {
            flags,
            has_logs: true,
            ..World::default()
        };
        world.count("a", 1);
        assert_eq!(world.problems(2), expected);
    }
}

#[test]
fn old_names_do_not_hide_a_death() {
    let mut world = World::default();
    for (names, second) in ["A B", "C D", "E F", "G H", "I J", "K L"].iter().zip(0..) {
        world.count(names, second * 100);
        assert_eq!(world.problems(second * 100 + 1), []);
    }
    world.count("K", 599);
    let status = world.status(600);
    assert_eq!(
        status.problems[0].detail,
        "too few agents report steadily: an alarm needs 2, and the steady ones are now 1; silent: L. \
         To make this an outage, set --expect-agent K=1m,L=1m"
    );
    assert_eq!(status.silent_agents.len(), 11);
}

#[test]
fn the_flag_to_paste_is_one_word_for_a_shell() {
    let mut world = World::default();
    world.count("A it's;b", 0);
    world.paces.insert("it's;b".to_owned(), 30 * SECOND);
    world.status(1);
    let detail = world.status(200).problems.remove(0).detail;
    assert!(
        detail.ends_with(r"--expect-agent 'A=1m,it'\''s;b=2m'"),
        "{detail}"
    );
}

#[test]
fn a_steady_agent_may_miss_three_reports_and_a_minute() {
    for (pace, last_calm) in [(10, 60), (300, 900)] {
        let mut world = World::default();
        world.count("B", 0);
        world.expect("x", Some(false));
        world.paces.insert("B".to_owned(), pace * SECOND);
        assert_eq!(world.problems(last_calm), []);
        assert_eq!(world.problems(last_calm + 1), [WARNING]);
        world.count("B", last_calm + 2);
        assert_eq!(world.problems(last_calm + 2), []);
    }
}

#[test]
fn only_a_missing_expected_agent_is_an_outage() {
    const TWO_VOTES: [&str; 2] = ["--votes-for=UNDER_ATTACK=2", "--quorum=1"];
    // A further flag, the expected agents that are heard and silent, and the other agents that report.
    for case @ (flag, heard, silent, others, expected) in [
        (None, "x y", "", "", &[][..]),
        (None, "x", "y", "", &[OUTAGE]),
        (None, "", "x y", "", &[OUTAGE]),
        (None, "x y", "z", "", &[]),
        (None, "x", "y", "A", &[]),
        (None, "x", "y", "a b", &[OUTAGE]),
        (None, "x", "", "", &[HINT]),
        (Some("--weight=x=2"), "x", "y", "", &[]),
        (Some("--weight=y=2"), "x", "y", "", &[OUTAGE]),
        (Some("--weight=z=0"), "x z", "y", "", &[OUTAGE]),
    ] {
        let mut world = World::default();
        world.flags.extend(TWO_VOTES.into_iter().chain(flag));
        world.expect(heard, Some(false));
        world.expect(silent, Some(true));
        world.count(others, 0);
        assert_eq!(world.problems(1), expected, "{case:?}");
    }
}

#[test]
fn the_pace_of_an_expected_agent_does_not_matter() {
    let mut world = World::default();
    world.count("A B", 0);
    world.expect("A B", Some(false));
    world.status(1);
    assert_eq!(world.problems(DAY), []);
}

#[test]
fn a_mute_ends_no_outage() {
    let mut world = World::default();
    world.expect("x y", Some(true));
    world.mute("y");
    assert_eq!(
        world.status(1).problems[0].detail,
        "too few agents report: an alarm needs 2, and the votes of 0 count; silent: x; muted: y: start or unmute them"
    );
    world.mute("x");
    assert_eq!(world.problems(2), [OUTAGE]);
    world.count("A B", 3);
    assert_eq!(world.problems(3), []);
}

#[test]
fn the_time_without_a_service_is_no_absence_but_a_restart_forgets_no_agent() {
    let mut world = World::default();
    world.count("A B", 0);
    world.status(1);
    world.restart(1_000);
    world.count("A", 1_050);
    assert_eq!(world.problems(1_060), []);
    assert_eq!(world.problems(1_061), [WARNING]);
}

#[test]
fn a_silent_expected_agent_stays_silent_while_that_is_not_known() {
    let mut world = World::default();
    world.expect("x", Some(false));
    world.expect("y", None);
    assert_eq!(world.problems(5), []);
    world.expect("y", Some(true));
    assert_eq!(world.problems(20), [OUTAGE]);
    world.restart(30);
    world.expect("y", None);
    assert_eq!(world.problems(3 * DAY), [OUTAGE]);
    world.expect("y", Some(false));
    assert_eq!(world.problems(3 * DAY), []);
}

#[test]
fn a_silent_spare_is_forgotten_after_a_day_and_its_votes_are_named() {
    let mut world = World::default();
    world.count("C", 0);
    world.count("a b", DAY - 10);
    world.votes_in_alarms = [("C".to_owned(), 3), ("a".to_owned(), 3)].into();
    assert_eq!(world.problems(DAY - 1), [(StaleVotes, false)]);
    assert_eq!(world.status(DAY - 1).silent_agents, ["C"]);
    assert_eq!(world.problems(DAY), []);
}

#[test]
fn an_expected_agent_whose_reports_are_all_lost_does_not_count() {
    const LOSS: (ProblemReason, bool) = (ReportsLost, false);
    let mut world = World::default();
    world.expect("x y", Some(false));
    world.count("x y", 0);
    world.lose("y", 10);
    world.lose("y", 310);
    assert_eq!(world.problems(310), [LOSS]);
    world.lose("y", 311);
    assert_eq!(world.problems(500), [OUTAGE, LOSS]);
    world.restart(510);
    assert_eq!(world.problems(510), [OUTAGE]);
    world.count("y", 520);
    assert_eq!(world.problems(520), []);
}

#[test]
fn planned_work_is_the_first_of_the_silences_for_all_objects() {
    // Each silence has a pattern, a start and an end. They were set at 10, and it is now 20.
    for (silences, expected) in [
        (&[("*.example", 0, 90)][..], None),
        (&[("*", 0, 20)], None),
        (&[("*", 0, 90)], Some((10, 90))),
        (&[("*", 70, 90), ("*", 30, 50)], Some((30, 50))),
        (
            &[("*", 50, 90), ("*", 0, 50), ("*", 20, 30)],
            Some((10, 90)),
        ),
    ] {
        let mut facts = AlertingFacts::default();
        facts.add_silences(&pattern_silences(10, silences), 20);
        let work = facts.schedule.first();
        assert_eq!(work.map(|one| (one.from_ms, one.until_ms)), expected);
    }
}

/// Each silence has a pattern, a start and an end, and was set at 10.
fn pattern_silences(changed_ms: i64, all: &[(&str, i64, i64)]) -> PatternSilences {
    let silence = |&(pattern, starts_at_ms, expires_at_ms): &(&str, i64, i64)| PatternSilence {
        id: "work".to_owned(),
        objects: vec![pattern.to_owned()],
        operator: None,
        note: None,
        set_at_ms: 10,
        starts_at_ms,
        expires_at_ms,
    };
    let mut silences: PatternSilences = all.iter().map(silence).collect();
    silences.changed_ms = changed_ms;
    silences
}

#[test]
fn the_partitions_with_the_latest_change_say_whether_work_is_planned() {
    // What an instance with one partition sends to the others.
    let instance = |changed_ms: i64, has_work: bool| {
        let mut facts = AlertingFacts::default();
        let all = Vec::from_iter(has_work.then_some(("*", 0, 90)));
        facts.add_silences(&pattern_silences(changed_ms, &all), 20);
        serde_json::from_value::<AlertingFacts>(json!(facts)).unwrap()
    };
    for (case, one, other, is_planned) in [
        (
            "a stuck partition misses the end",
            (10, true),
            (15, false),
            false,
        ),
        ("it misses the beginning", (0, false), (10, true), true),
        ("a request has missed it", (15, true), (15, false), false),
        ("both have it", (10, true), (10, true), true),
    ] {
        for (first, second) in [(one, other), (other, one)] {
            let mut facts = instance(first.0, first.1);
            facts.merge(instance(second.0, second.1));
            assert_eq!(facts.is_planned(20), is_planned, "{case}");
        }
    }
}

#[test]
fn lost_reports_block_nothing_and_end_by_themselves() {
    for (agent_id, named) in [("a", Some("a")), ("invented", None)] {
        let mut world = World::default();
        world.count("a b", 0);
        (1..=100).for_each(|second| world.lose(agent_id, second));
        assert_eq!(world.problems(220), [(ReportsLost, false)]);
        assert_eq!(world.status(220).problems[0].agent_id.as_deref(), named);
        assert_eq!(world.problems(221), []);
        world.mute(agent_id);
        assert!(!world.problems(220).contains(&(ReportsLost, false)));
    }
}

#[test]
fn right_reports_end_the_warning_unless_the_losses_keep_recurring() {
    const SOME: Option<&str> = Some("some reports of agent a do not count: bad");
    // The seconds of the losses, that of the next report that counts, and that of the question.
    for (losses, counted, asked, expected) in [
        (&[10][..], 11, 11, None),
        (&[10, 15], 16, 24, SOME),
        (&[10, 15], 16, 25, None),
        (&[10, 310], 311, 430, SOME),
        (&[10, 310], 311, 431, None),
        (&[10, DAY], DAY + 1, DAY + 1, None),
    ] {
        let mut world = World::default();
        for second in losses {
            world.requests.lost("bad", second * SECOND);
        }
        world.count("a b", counted);
        let problems = world.status(asked).problems;
        let detail = problems.first().map(|one| one.detail.as_str());
        assert_eq!(detail, expected, "{losses:?} at {asked}");
    }

    // The sender of a dead letter gets no error, and that report may have been its only finding.
    let mut world = World::default();
    world.lose("a", 10);
    world.count("a b", 11);
    assert_eq!(Some(&*world.status(130).problems[0].detail), SOME);
}

#[test]
fn a_refused_login_shows_until_the_agents_at_its_address_are_heard() {
    for (address, path, at_ms, shows) in [
        ("192.0.2.1", "/v1/reports", 2_000, true),
        ("192.0.2.1", "/v1/reports", 500, false),
        ("192.0.2.1", "/login.php", 2_000, false),
        ("192.0.2.9", "/v1/reports", 2_000, false),
    ] {
        let mut world = World::default();
        world.count("a b", 1);
        world.unknown_senders.push(Fault {
            at_ms,
            status: Some(401),
            reason: path.to_owned(),
            address: Some(address.to_owned()),
        });
        let expected = Vec::from_iter(shows.then_some((LoginRefused, false)));
        assert_eq!(world.problems(3), expected, "{address} {path}");
    }
}

#[test]
fn a_disk_is_almost_full_below_a_tenth_and_five_gib() {
    for (free_mib, used_mib, is_low) in [
        (100, 900, false),
        (99, 901, true),
        (5_120, 900_000, false),
        (5_119, 900_000, true),
        (0, 0, false),
    ] {
        let mut facts = AlertingFacts::default();
        facts.add_disk("a", free_mib << 20, used_mib << 20, 0);
        assert_eq!(
            facts.problems.len(),
            usize::from(is_low),
            "{free_mib} MiB free, {used_mib} used"
        );
    }
}

#[test]
fn an_agent_is_blind_when_its_records_have_lacked_a_field_for_five_minutes() {
    let mut world = World::default();
    world.count("a b", 0);
    world.needed_fields.note_absent("level", 10 * SECOND);
    assert_eq!(world.problems(300), []);
    let problem = world.status(311).problems.remove(0);
    assert_eq!(
        (problem.reason, problem.agent_id.as_deref()),
        (ReportsLost, Some("a"))
    );
    assert!(problem.detail.contains("lack the field level") && !problem.blocks_alarms);
    world.mute("a");
    assert!(!world.problems(312).contains(&(ReportsLost, false)));
}

#[test]
fn the_dead_letters_of_each_source_topic_are_a_warning_of_their_own() {
    let (mut facts, mut fates) = (AlertingFacts::default(), Fates::default());
    fates.lost("bad", 0);
    facts.add_copies("falco", &fates, 0);
    facts.add_copies("wazuh", &fates, 0);
    let about = facts
        .problems
        .iter()
        .map(|((), problem)| problem.agent_id.as_deref());
    assert_eq!(Vec::from_iter(about), [Some("falco"), Some("wazuh")]);
}
