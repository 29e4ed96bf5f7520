//! Which agents are named as silent or as disagreeing.

use std::collections::BTreeMap;

use common::schema::{CheckFields, Mute, SiteAttackReport, SiteAttackVerdict};
use engine::{
    scenario::{Scenario as _, majority::EdgeRules},
    testing::{Random, TestDriver},
};
use site_attack::SiteAttackScenario;
use voting::{processor::census::Census, silences::PatternSilence};

use super::*;

const T0: i64 = 1_700_000_000_000;
const MINUTE: i64 = 60_000;
const FRESHNESS_MS: i64 = 60_000;
const AGENTS: [&str; 5] = ["a", "b", "c", "d", "e"];

fn rules(agents: &[&str], max_absence_ms: i64) -> AgentRules {
    AgentRules {
        max_absence_ms: agents
            .iter()
            .map(|id| ((*id).to_owned(), max_absence_ms))
            .collect(),
        disagrees_at: 5,
        agents_needed: None,
    }
}

/// Five agents report on 200 sites every 20 s, one agent after the other. All of them err at times, and attacks hit up to
/// half of the sites at once. From some time on, one agent is silent and another one always alarms.
fn a_fleet_with_two_faults(seed: u64) {
    type Sites = SiteAttackScenario;
    let mut random = Random::new(seed);
    let mut edges = EdgeRules::default();
    edges.vote.votes_for.extend(
        random
            .pick(&[None, Some(2), Some(3)])
            .map(|k| ("UNDER_ATTACK".to_owned(), k)),
    );
    let rules = rules(&AGENTS, FRESHNESS_MS);
    let activity = Arc::new(AgentActivity::new([].into()));
    let (mut driver, noted) = (
        TestDriver::new(Sites::new(edges), T0),
        Arc::clone(&activity),
    );
    driver.restart_with(move |processor| processor.with_activity(Arc::clone(&noted)));
    let silent = random.pick(&[0, 1, 2, 3, 4]);
    let (silent, noisy) = (
        AGENTS[silent],
        AGENTS[(silent + random.pick(&[1, 2, 3, 4])) % 5],
    );
    let faults_ms = T0 + random.pick(&[20_000, 70_000, 130_000]);
    let (mut attacked, mut named) = (0..0, Vec::new());
    for (now_ms, agent) in (T0..=faults_ms + 2 * FRESHNESS_MS)
        .step_by(4_000)
        .zip(AGENTS.into_iter().cycle())
    {
        driver.advance_to(now_ms);
        if random.below(15) == 0 {
            let first = random.below(100);
            attacked = first..first + random.pick(&[0, 1, 20, 100]);
        }
        let is_broken = now_ms >= faults_ms;
        for site in (0..200).filter(|_| !is_broken || agent != silent) {
            let sees_attack = attacked.contains(&site) != (random.below(20) == 0);
            let report = SiteAttackReport {
                object_id: format!("site-{site}.example"),
                agent_id: agent.to_owned(),
                verdict: match sees_attack || is_broken && agent == noisy {
                    true => SiteAttackVerdict::UnderAttack,
                    false => SiteAttackVerdict::Clear,
                },
                observed_at_ms: now_ms,
                sequence: 1,
                attack_kind: None,
                requests_per_second: None,
                detail: None,
            };
            driver.report(&report.object_id, &report);
        }
        driver.commit();
        let mut census = Census::new(rules.for_objects(), now_ms);
        while !census
            .count_some(driver.store(), &Sites::new(EdgeRules::default()), 150)
            .unwrap()
        {}
        let mut known = InstanceAgents::new(T0, 0, now_ms);
        known.add_partition(0, Some(&census), [].into_iter());
        known.add_activity(&activity.agents(), now_ms);
        named.clear();
        for agent in AgentList::of(
            vec![Some(known)],
            1,
            &rules,
            &AgentAbsences::default(),
            now_ms,
        )
        .agents
        {
            for (is, expected) in [(agent.silent, silent), (agent.disagrees, noisy)] {
                assert!(
                    is != Some(true) || is_broken && agent.agent_id == expected,
                    "seed {seed}: {agent:?}"
                );
                named.extend((is == Some(true)).then_some(expected));
            }
        }
    }
    assert_eq!(named.len(), 2, "seed {seed}: {named:?}");
}

/// `make test-all` sets `FLEET_SEEDS` to 100.
#[test]
fn faulty_agents_are_named_within_two_freshness_and_honest_ones_never() {
    let seeds = std::env::var("FLEET_SEEDS").map_or(3, |seeds| seeds.parse().unwrap());
    (0..seeds).for_each(a_fleet_with_two_faults);
}

#[test]
fn only_repeats_of_a_normal_vote_make_an_agent_steady() {
    use SiteAttackVerdict::{Clear, UnderAttack};
    // The year 2200, because reports from the past count as a replay.
    const START_MS: i64 = 7_258_118_400_000;
    let activity = Arc::new(AgentActivity::new([].into()));
    let noted = Arc::clone(&activity);
    let mut driver = TestDriver::new(SiteAttackScenario::new(EdgeRules::default()), START_MS);
    driver.restart_with(move |processor| processor.with_activity(Arc::clone(&noted)));
    for (round, now_ms) in (START_MS..).step_by(10_000).take(20).enumerate() {
        driver.advance_to(now_ms);
        for (agent, site, verdict) in [
            ("steady", 0, Clear),
            ("firewall", 0, UnderAttack),
            ("flapping", 0, [Clear, UnderAttack][round % 2]),
            ("crawler", round, Clear),
        ] {
            let report = SiteAttackReport {
                object_id: format!("site-{site}.example"),
                agent_id: agent.to_owned(),
                verdict,
                observed_at_ms: now_ms,
                sequence: 1,
                attack_kind: None,
                requests_per_second: None,
                detail: None,
            };
            driver.report(&report.object_id, &report);
        }
    }
    assert_eq!(
        activity.regular_agents(START_MS),
        [("steady".to_owned(), 20_000)].into()
    );
}

#[test]
fn the_announced_end_of_a_check_is_no_sign_of_life() {
    type Sites = SiteAttackScenario;
    let mut driver = TestDriver::new(Sites::new(EdgeRules::default()), T0);
    let report = SiteAttackReport {
        object_id: "shop.example".to_owned(),
        agent_id: "a".to_owned(),
        verdict: SiteAttackVerdict::UnderAttack,
        observed_at_ms: T0,
        sequence: 1,
        attack_kind: None,
        requests_per_second: None,
        detail: None,
    };
    let check = CheckFields::named("waf")
        .valid_until(T0 + 4 * MINUTE)
        .event(1, None);
    driver.report_check(&report.object_id, &report, &check);
    driver.advance_to(T0 + 4 * MINUTE + 1_000);
    driver.commit();

    let mut census = Census::new(Default::default(), driver.now_ms());
    let counted = census.count_some(driver.store(), &Sites::new(EdgeRules::default()), 10);
    assert!(counted.unwrap());
    assert_eq!(census.agents["a"].newest_ms, T0);
}

#[test]
fn absence_is_claimed_only_if_the_instances_could_have_heard_the_agent() {
    // How many minutes ago the agent was heard, the instances started, and processing was interrupted. The limit is 5.
    let cases = [
        (Some(5), 60, 60, true, Some(false)),
        (Some(6), 60, 60, true, Some(true)),
        (None, 6, 6, true, Some(true)),
        (Some(6), 4, 4, true, None),
        (Some(6), 60, 0, true, None),
        (Some(6), 60, 2, true, Some(true)),
        (Some(6), 60, 60, false, None),
        (Some(1), 0, 0, false, Some(false)),
    ];
    for case @ (heard, started, interrupted, has_all, expected) in cases {
        let mut known = InstanceAgents::new(T0 - started * MINUTE, T0 - interrupted * MINUTE, T0);
        known.agent("a").last_heard_ms = heard.map(|minutes| T0 - minutes * MINUTE);
        known.add_partition(0, None, [].into_iter());
        // A new instance does not delay the answer.
        let other = has_all.then(|| InstanceAgents::new(T0, 0, T0));
        let list = AgentList::of(
            vec![Some(known), other],
            1,
            &rules(&["a"], 5 * MINUTE),
            &AgentAbsences::default(),
            T0,
        );
        assert_eq!(
            (list.agents[0].silent, list.agents[0].disagrees),
            (expected, None),
            "{case:?}"
        );
    }
}

#[test]
fn absence_is_judged_by_the_time_of_the_slowest_partition() {
    // How many minutes ago the agent was heard, and how many a partition is behind. The limit is 5.
    for case @ (heard, behind, expected) in [
        (10, Some(0), Some(true)),
        (10, Some(4), Some(true)),
        (10, Some(6), None),
        (10, None, None),
        (1, Some(6), Some(false)),
    ] {
        let [mut known, mut slow] = [(); 2].map(|()| InstanceAgents::new(0, 0, T0));
        known.agent("a").last_heard_ms = Some(T0 - heard * MINUTE);
        slow.add_progress(behind.map(|minutes| T0 - minutes * MINUTE));
        let parts = [Some(known), Some(slow)];
        let list = AgentList::of(
            parts.into(),
            0,
            &rules(&["a"], 5 * MINUTE),
            &AgentAbsences::default(),
            T0,
        );
        assert_eq!(list.agents[0].silent, expected, "{case:?}");
        assert_eq!(
            list.agents[0].disagrees.is_some(),
            behind == Some(0),
            "{case:?}"
        );
    }
}

#[test]
fn an_outage_neither_counts_as_absence_nor_starts_it_anew() {
    let (rules, at) = (rules(&["a"], 60 * MINUTE), |minute: i64| {
        T0 + minute * MINUTE
    });
    let resume =
        |stored, minute| AgentAbsences::resume(rules.max_absence_ms.keys(), &stored, at(minute));
    // The minute at which the agent is heard, the outage, and the first minute at which the agent is silent.
    for case @ (heard, from, until, expected) in [
        (Some(10), 50, 51, 72),
        (Some(10), 50, 500, 521),
        (None, 50, 51, 62),
        (Some(10), 90, 100, 102),
    ] {
        let mut running = resume(BTreeMap::new(), 0);
        if let Some(minute) = heard {
            running.heard("a", at(minute));
        }
        let restarted = resume(running.to_stored(at(from)), until);
        running.outage(at(from), at(until));
        for (absences, started_ms, interrupted_ms) in
            [(running, T0, at(until)), (restarted, at(until), 0)]
        {
            let first = (until..1_000).find(|minute| {
                let known = InstanceAgents::new(started_ms, interrupted_ms, at(*minute));
                let list = AgentList::of(vec![Some(known)], 0, &rules, &absences, at(*minute));
                list.agents[0].silent == Some(true)
            });
            assert_eq!(first, Some(expected), "{case:?}");
        }
    }
}

#[test]
fn an_agent_gets_its_full_limit_after_planned_work_of_at_most_12_hours() {
    let rules = rules(&["a"], 60 * MINUTE);
    // The agent is last heard at minute 0, and the work begins at minute 50.
    for (work_ends, expected) in [(100, 160), (100_000, 50 + 720 + 60)] {
        let work = PatternSilence {
            id: "work".to_owned(),
            objects: vec!["*".to_owned()],
            operator: None,
            note: None,
            set_at_ms: T0,
            starts_at_ms: T0 + 50 * MINUTE,
            expires_at_ms: T0 + work_ends * MINUTE,
        };
        let mut absences = AgentAbsences::resume(rules.max_absence_ms.keys(), &BTreeMap::new(), T0);
        let first = (0..1_000).find(|minute| {
            let now_ms = T0 + minute * MINUTE;
            let mut facts = AlertingFacts::default();
            facts.add_silences(&[work.clone()].into_iter().collect(), now_ms);
            let mut known = InstanceAgents::new(T0, 0, now_ms);
            known.set_alerting(facts);
            let list = AgentList::of(vec![Some(known)], 0, &rules, &absences, now_ms);
            if list.is_planned {
                absences.restart(now_ms);
            }
            list.agents[0].silent == Some(true)
        });
        assert_eq!(first, Some(expected));
    }
}

#[test]
fn a_muted_agent_needs_no_attention_and_an_incomplete_mute_is_shown() {
    let mute = Mute {
        agent_id: "a".into(),
        operator: None,
        note: None,
        set_at_ms: 0,
        expires_at_ms: None,
    };
    let mut known = InstanceAgents::new(0, 0, T0);
    known.add_partition(0, None, [&mute].into_iter());
    known.add_partition(1, None, [].into_iter());
    let list = AgentList::of(
        vec![Some(known)],
        2,
        &rules(&["a"], 1_000),
        &AgentAbsences::default(),
        T0,
    );
    let agent = serde_json::to_value(&list.agents[0]).unwrap();
    assert_eq!([&agent["silent"], &agent["mute"]["partial"]], [false, true]);
}

#[test]
fn each_partition_has_a_key() {
    for partitions in [1, 8, 1_000] {
        let found = crate::objects::execute::keys_of(partitions)
            .into_iter()
            .map(|key| common::kafka::partitioner::partition_of(key.as_bytes(), partitions));
        assert!(found.eq(0..partitions));
    }
}
