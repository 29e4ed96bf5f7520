use ProblemReason::{AgentSilent, LoginRefused, ReportsLost, StaleVotes, TooFewAgents};
use serde_json::json;

use super::*;

const SECOND: i64 = 1_000;
const DAY: i64 = 86_400;

/// An application whose alarms need two agents. Times are in seconds.
#[derive(Default)]
struct World {
    roster: Roster,
    fates: BTreeMap<String, Fates>,
    paces: BTreeMap<String, i64>,
    listed: Vec<Agent>,
    votes_in_alarms: BTreeMap<String, u64>,
    unknown_senders: Vec<Fault>,
    started: i64,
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
    /// A report of each agent counts. Those in capitals are regular, with a pace of 10 s.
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

    fn mute(&mut self, id: &str) {
        self.listed.push(agent(
            id,
            &json!({"mute": {"set_at_ms": 0, "partial": false}}),
        ));
    }

    fn expect(&mut self, id: &str, limit: i64, is_silent: Option<bool>) {
        self.listed = vec![agent(
            id,
            &json!({"max_silence_ms": limit * SECOND, "silent": is_silent}),
        )];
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
        facts.add_votes_in_alarms(&self.votes_in_alarms);
        let (status, roster) = facts.status(&Application {
            agents: &self.listed,
            unknown_senders: &self.unknown_senders,
            behind_ms: Some(0),
            listening: self.started * SECOND..now_ms,
            agents_needed: 2,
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

#[test]
fn alarms_are_blocked_only_if_silent_agents_leave_too_few() {
    // The agents that report at the start, those that go on, and the problems after 100 s.
    for (at_first, later, expected) in [
        ("", "", &[][..]),
        ("a", "", &[(TooFewAgents, false)]),
        ("a b", "", &[]),
        ("A B", "A B", &[]),
        ("A B", "A", &[OUTAGE]),
        ("A B", "", &[OUTAGE]),
        ("a B", "", &[OUTAGE]),
        ("A B C", "A B", &[(AgentSilent, false)]),
        ("a b C", "", &[(AgentSilent, false)]),
        ("A", "", &[(TooFewAgents, false), (AgentSilent, false)]),
        // The agents were renamed.
        ("A B", "c d", &[(AgentSilent, false), (AgentSilent, false)]),
    ] {
        let mut world = World::default();
        world.count(at_first, 1);
        world.count(later, 99);
        assert_eq!(world.problems(100), expected, "{at_first}, then {later}");
    }
}

#[test]
fn a_regular_agent_may_miss_three_reports_and_a_minute() {
    for (pace, flag, last_calm) in [(10, None, 60), (300, None, 900), (10, Some(3_600), 3_600)] {
        let mut world = World::default();
        world.count("a B", 0);
        world.paces.insert("B".to_owned(), pace * SECOND);
        if let Some(limit) = flag {
            world.expect("B", limit, Some(false));
        }
        assert_eq!(world.problems(last_calm), []);
        assert_eq!(world.problems(last_calm + 1), [OUTAGE]);
    }
}

#[test]
fn only_a_report_a_new_agent_or_a_mute_ends_an_outage() {
    let remedies: [fn(&mut World); 3] = [
        |world| world.count("B", 3 * DAY),
        |world| world.count("c", 3 * DAY),
        |world| world.mute("B"),
    ];
    for remedy in remedies {
        let mut world = World::default();
        world.count("A B", 0);
        world.count("A", 99);
        assert_eq!(world.problems(100), [OUTAGE]);
        world.restart(200);
        assert_eq!(world.problems(200), [OUTAGE]);
        world.count("A", 3 * DAY);
        assert_eq!(world.problems(3 * DAY), [OUTAGE]);
        remedy(&mut world);
        assert!(!world.problems(3 * DAY).contains(&OUTAGE));
    }
}

#[test]
fn the_time_without_a_service_is_no_silence_but_a_restart_forgets_no_agent() {
    let mut world = World::default();
    world.count("A B", 0);
    world.status(1);
    world.restart(1_000);
    world.count("A", 1_050);
    assert_eq!(world.problems(1_060), []);
    assert_eq!(world.problems(1_061), [OUTAGE]);
}

#[test]
fn a_silent_expected_agent_stays_silent_while_that_is_not_known() {
    let mut world = World::default();
    world.count("a", 0);
    world.expect("x", 10, None);
    assert_eq!(world.problems(5), []);
    world.expect("x", 10, Some(true));
    assert_eq!(world.problems(20), [OUTAGE]);
    world.restart(30);
    world.expect("x", 10, None);
    assert_eq!(world.problems(30), [OUTAGE]);
    world.expect("x", 10, Some(false));
    assert_eq!(world.problems(31), []);
}

#[test]
fn a_silent_spare_is_forgotten_after_a_day_and_its_votes_are_named() {
    let mut world = World::default();
    world.count("C", 0);
    world.count("a b", DAY - 10);
    world.votes_in_alarms = [("C".to_owned(), 3), ("a".to_owned(), 3)].into();
    assert_eq!(
        world.problems(DAY - 1),
        [(AgentSilent, false), (StaleVotes, false)]
    );
    assert_eq!(world.problems(DAY), []);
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
fn an_agent_with_a_wrong_clock_is_one_problem_and_an_outage_only_if_it_is_needed() {
    for (others, expected) in [
        ("a b", &[(ReportsLost, false)][..]),
        ("a", &[OUTAGE, (ReportsLost, false)]),
    ] {
        let mut world = World::default();
        world.count(&format!("{others} C"), 0);
        world.lose("C", 10);
        assert_eq!(world.problems(1_000), expected);
    }
}

#[test]
fn the_losses_of_release_0_6_block_nothing() {
    let problem = json!({"reason": "reports_lost", "blocks_alarms": true, "detail": "bad"});
    let old = json!({"problems": [["a", problem]], "last_counted_ms": null, "heard": {}});
    let facts: AlertingFacts = serde_json::from_value(old).unwrap();
    assert!(!facts.has_roster());
    let (status, _) = facts.status(&Application {
        agents: &[],
        unknown_senders: &[],
        behind_ms: Some(0),
        listening: 0..0,
        agents_needed: 0,
        now_ms: 0,
    });
    assert!(!status.problems[0].blocks_alarms);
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
        facts.add_disk("a", free_mib << 20, used_mib << 20);
        assert_eq!(
            facts.problems.len(),
            usize::from(is_low),
            "{free_mib} MiB free, {used_mib} used"
        );
    }
}
