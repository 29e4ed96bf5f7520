//! Absence is no vote: steady votes and alerts expire with their senders, and an incident outlives them.

use std::time::Duration;

use common::schema::{CheckFields, ObjectState, Phase, VerdictReason, WithdrawVote};
use voting::processor::{
    census::Census,
    lost_voters::{LostVoters, VoterRules},
};

use super::*;
use crate::{scenario::Scenario as _, testing::twin::Twins};

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

/// The rules of site-down: two votes raise an alarm, and a vote can count for a day.
fn two_of_n(quorum: u32) -> Sites {
    let mut rules = majority::EdgeRules::default();
    rules.vote.rules.freshness = Duration::from_hours(24);
    rules.vote.rules.quorum = quorum;
    rules.vote.votes_for.push(("UNDER_ATTACK".to_owned(), 2));
    Sites::new(rules)
}

struct Site(TestDriver<Sites>);

impl Site {
    fn new(quorum: u32) -> Self {
        Self(TestDriver::new(two_of_n(quorum), T0))
    }

    /// Lets time pass. The object is then read from its row.
    fn wait(&mut self, ms: i64) {
        self.0.advance_to(self.0.now_ms() + ms);
        self.0.commit();
        self.0.crash();
    }

    /// Each agent is named by one letter.
    fn send(&mut self, agents: &str, verdict: SiteAttackVerdict, check: &CheckFields) {
        self.wait(1);
        for agent in agents.chars() {
            let report = report(&agent.to_string(), verdict, self.0.now_ms(), 1);
            match check.is_empty() {
                true => self.0.report(SITE, &report),
                false => self.0.report_check(SITE, &report, check),
            }
        }
    }

    /// The agents repeat a plain vote every ten seconds.
    fn probe(&mut self, agents: &str, verdict: SiteAttackVerdict, for_ms: i64) {
        for _ in 0..for_ms / (10 * SECOND) {
            self.wait(10 * SECOND);
            self.send(agents, verdict, &CheckFields::default());
        }
    }

    /// The agents repeat an alert each minute, as Prometheus does.
    fn fire(&mut self, agents: &str, minutes: i64) {
        for _ in 0..minutes {
            let alert = CheckFields::named("probe").valid_until(self.0.now_ms() + 4 * MINUTE);
            self.send(agents, UnderAttack, &alert);
            self.wait(MINUTE);
        }
    }

    fn resolve(&mut self, agents: &str, check_id: &str) {
        let check = CheckFields::named(check_id).valid_until(CheckFields::UNTIL_NEXT_CHANGE_MS);
        self.send(agents, Clear, &check);
    }

    /// The agents end their alert, as Prometheus does after a recovery, but also when it goes blind.
    fn end_alert(&mut self, agents: &str) {
        let check = CheckFields::named("probe").began_at(T0);
        self.send(
            agents,
            Clear,
            &check.valid_until(CheckFields::UNTIL_NEXT_CHANGE_MS),
        );
    }

    fn state(&mut self) -> ObjectState {
        self.0.state(SITE).unwrap()
    }

    /// The verdict, the phase of the incident, and the agents whose votes count.
    fn outline(&mut self) -> (String, Option<Phase>, String) {
        let state = self.state();
        let agents = state.votes.iter().map(|vote| &*vote.agent_id).collect();
        (state.verdict, state.incident.map(|open| open.phase), agents)
    }

    #[track_caller]
    fn assert_is(&mut self, verdict: &str, phase: Option<Phase>, agents: &str) {
        assert_eq!(
            self.outline(),
            (verdict.to_owned(), phase, agents.to_owned())
        );
    }

    fn lost_voters(&mut self, rules: &VoterRules) -> LostVoters {
        self.0.commit();
        let mut census = Census::new(rules.clone(), self.0.now_ms());
        assert!(census.count_some(self.0.store(), &two_of_n(1), 10).unwrap());
        census.lost_voters.without_retired(|_| false)
    }
}

#[test]
fn a_prober_that_has_stopped_does_not_help_to_raise_an_alarm() {
    // With the quorum 0, its reports are findings.
    for (quorum, healthy_ms, expected) in [
        (1, 2 * MINUTE, UNDETERMINED),
        (1, 0, UNDETERMINED),
        (0, 2 * MINUTE, "UNDER_ATTACK"),
    ] {
        let mut site = Site::new(quorum);
        site.probe("a", Clear, healthy_ms);
        site.probe("a", UnderAttack, 2 * MINUTE);
        site.wait(MINUTE - 1);
        assert_eq!(site.state().votes.len(), 1);
        site.send("b", UnderAttack, &CheckFields::default());
        assert_eq!(site.state().verdict, expected);
    }
}

#[test]
fn the_timer_of_a_steady_vote_fires_only_when_its_agent_stops() {
    let mut site = Site::new(1);
    site.probe("ab", Clear, 2 * MINUTE);
    for _ in 0..30 {
        site.0.commit();
        let before = site.0.stored(SITE);
        site.wait(20 * SECOND - 1);
        assert_eq!(site.0.stored(SITE), before);
        site.send("ab", Clear, &CheckFields::default());
    }
}

#[test]
fn an_incident_stays_open_while_one_agent_reports_what_a_silent_one_saw() {
    let mut site = Site::new(1);
    // An old all-clear about another check must not stand in for the alert.
    site.resolve("bc", "certificate");
    site.fire("ab", 2);
    site.fire("a", 30);
    site.assert_is(UNDETERMINED, Some(Phase::AgentsSilent), "ac");
    assert!(
        site.state()
            .why
            .unwrap()
            .ends_with("; no longer reporting: b")
    );
    for (_, state) in site.0.transitions().into_iter().skip(2) {
        let is_invented = |vote: &common::schema::Vote| {
            vote.agent_id == "b" && vote.observed_at_ms > T0 + 2 * MINUTE
        };
        assert!(!state.unwrap().votes.iter().any(is_invented));
    }
    site.fire("ab", 1);
    site.assert_is("UNDER_ATTACK", Some(Phase::Alarm), "abc");
    assert_eq!(site.0.incident_events().len(), 1);
}

#[test]
fn such_an_incident_ends_when_no_agent_reports_the_problem() {
    type Ending = (&'static str, fn(&mut Site));
    let endings: [Ending; 4] = [
        ("the other agent recovers", |site| {
            site.resolve("a", "probe");
        }),
        ("the silent agent recovers", |site| {
            site.resolve("b", "probe");
        }),
        ("the other alert expires too", |site| site.wait(3 * MINUTE)),
        ("an operator withdraws the other vote", |site| {
            site.0.command(&WithdrawVote {
                object_id: SITE.into(),
                agent_id: "a".into(),
                issued_at_ms: site.0.now_ms(),
                ..WithdrawVote::default()
            });
        }),
    ];
    for (ending, end) in endings {
        for quorum in [1, 2] {
            let mut site = Site::new(quorum);
            site.fire("ab", 1);
            site.fire("a", 10);
            site.assert_is(UNDETERMINED, Some(Phase::AgentsSilent), "a");
            end(&mut site);
            assert_eq!(
                site.outline().1,
                Some(Phase::Calm),
                "{ending}, quorum {quorum}"
            );
            let (_, published) = site.0.transitions().pop().unwrap();
            assert_eq!(
                published.unwrap().incident.unwrap().phase,
                Phase::Calm,
                "{ending}"
            );
        }
    }
}

#[test]
fn a_prober_that_dies_during_an_alarm_gives_no_all_clear_unless_silence_is_normal() {
    for (quorum, verdict, phase) in [
        (1, UNDETERMINED, Some(Phase::AgentsSilent)),
        (0, "CLEAR", None),
    ] {
        let mut site = Site::new(quorum);
        site.send("c", Clear, &CheckFields::default());
        // With the quorum 0, only a report with a beginning is a status.
        for round in 0..40 {
            site.wait(10 * SECOND);
            let agents = if round < 10 { "ab" } else { "a" };
            site.send(agents, UnderAttack, &CheckFields::default().began_at(T0));
        }
        site.assert_is(verdict, phase, "ac");
    }
}

#[test]
fn the_end_of_one_alert_closes_no_alarm_that_another_monitor_still_reports() {
    // The monitors that fire, those that then end their alert, and the result.
    for (firing, ended, verdict, reason) in [
        ("ab", "b", "UNDER_ATTACK", VerdictReason::AlertStillOpen),
        ("ab", "ab", "CLEAR", VerdictReason::AlertsEnded),
        ("abc", "c", "UNDER_ATTACK", VerdictReason::Rule),
        ("abc", "bc", "CLEAR", VerdictReason::AlertsEnded),
    ] {
        let mut site = Site::new(1);
        site.fire(firing, 2);
        site.end_alert(ended);
        let state = site.state();
        assert_eq!(
            (&*state.verdict, state.reason),
            (verdict, Some(reason)),
            "{firing} {ended}"
        );
    }
}

#[test]
fn ended_alerts_stay_the_reason_after_their_incident_is_over() {
    let mut site = Site::new(1);
    site.fire("ab", 2);
    for _ in 0..30 {
        site.end_alert("ab");
        site.wait(30 * SECOND);
    }
    let state = site.state();
    assert_eq!(
        (state.incident, state.reason),
        (None, Some(VerdictReason::AlertsEnded))
    );
}

#[test]
fn an_outage_closes_no_alarm_that_only_one_monitor_still_reports() {
    for (reports_again, verdict) in [(true, "UNDER_ATTACK"), (false, "CLEAR")] {
        let mut site = Site::new(1);
        site.fire("ab", 2);
        site.end_alert("b");
        site.fire("a", 2);
        site.0.outage_until(site.0.now_ms() + 6 * MINUTE);
        site.wait(30 * SECOND);
        assert_eq!(site.state().verdict, "UNDER_ATTACK");
        match reports_again {
            true => site.fire("a", 10),
            false => site.wait(10 * MINUTE),
        }
        assert_eq!(site.state().verdict, verdict);
    }
}

#[test]
fn a_withdrawn_alert_leaves_its_monitor_silent() {
    let mut site = Site::new(1);
    site.resolve("c", "probe");
    site.fire("ab", 2);
    let withdrawal = CheckFields::named("probe").valid_until(site.0.now_ms() + 1);
    site.send("b", UnderAttack, &withdrawal);
    site.assert_is(UNDETERMINED, Some(Phase::AgentsSilent), "ac");
    assert_eq!(site.state().reason, Some(VerdictReason::AgentsSilent));
}

#[test]
fn an_object_that_all_its_voters_have_dropped_is_retired_while_they_report_on_others() {
    let rules = VoterRules {
        needed: 2,
        ..VoterRules::default()
    };
    let mut site = Site::new(1);
    site.probe("ab", Clear, 2 * MINUTE);
    site.wait(5 * MINUTE);
    site.0.commit();
    let mut census = Census::new(rules, site.0.now_ms());
    assert!(census.count_some(site.0.store(), &two_of_n(1), 10).unwrap());
    let mut merged = LostVoters::default();
    merged.merge(census.lost_voters);
    assert_eq!(merged.without_retired(|_| true).count, 0);
    assert_eq!(merged.without_retired(|agent_id| agent_id == "a").count, 1);
}

#[test]
fn an_alert_from_before_the_incident_does_not_keep_it_open() {
    let mut site = Site::new(1);
    site.fire("c", 1);
    site.wait(HOUR);
    site.fire("ab", 1);
    site.resolve("b", "probe");
    site.assert_is("CLEAR", Some(Phase::Calm), "ab");
}

#[test]
fn an_object_that_has_lost_its_voters_is_listed_for_a_day() {
    let rules = VoterRules {
        needed: 2,
        ..VoterRules::default()
    };
    // The agents that go on after `a`, `b` and `c` were steady, and those that are then missed.
    for (going_on, missed) in [("abc", ""), ("ab", ""), ("xy", ""), ("a", "c"), ("", "bc")] {
        let mut site = Site::new(1);
        site.probe("abc", Clear, 2 * MINUTE);
        site.probe(going_on, Clear, 50 * SECOND);
        assert_eq!(site.lost_voters(&rules).count, 0, "{going_on}");
        site.probe(going_on, Clear, 5 * MINUTE);
        let lost = site.lost_voters(&rules);
        assert_eq!(
            String::from_iter(lost.agents.keys().cloned()),
            missed,
            "{going_on}"
        );
        assert_eq!(lost.count, u64::from(!missed.is_empty()), "{going_on}");

        site.probe(going_on, Clear, 5 * MINUTE);
        assert_eq!(site.lost_voters(&rules), lost, "the loss is not new again");
        if going_on.is_empty() {
            site.wait(24 * HOUR);
            assert_eq!(site.lost_voters(&rules).count, 0);
        }
    }
}

#[test]
fn only_a_steady_agent_that_must_report_is_missed() {
    let mut rules = VoterRules {
        needed: 2,
        ..VoterRules::default()
    };
    let mut site = Site::new(1);
    site.send("ab", Clear, &CheckFields::default());
    site.wait(25 * HOUR);
    assert_eq!(
        site.lost_voters(&rules).count,
        0,
        "they report only changes"
    );

    site.probe("ab", Clear, 2 * MINUTE);
    site.probe("a", Clear, 4 * MINUTE);
    assert_eq!(site.lost_voters(&rules).count, 1);
    rules.max_absence_ms.insert("b".to_owned(), 5 * MINUTE);
    assert_eq!(
        site.lost_voters(&rules).count,
        0,
        "it may be silent for longer"
    );
    rules.needed = 3;
    site.probe("a", Clear, 4 * MINUTE);
    assert_eq!(site.lost_voters(&rules).count, 0, "there never were enough");
}

#[test]
fn an_object_needs_no_voters_if_its_log_alone_can_raise_an_alarm() {
    let rules = VoterRules {
        needed: 2,
        ..VoterRules::default()
    };
    let by_default = || Sites::new(majority::EdgeRules::default());
    let mut site = Site(TestDriver::new(by_default(), T0));
    site.probe("ab", Clear, 2 * MINUTE);
    let mut event = CheckFields::named("203.0.113.7").valid_until(site.0.now_ms() + MINUTE);
    event.events_needed = Some(3);
    site.send("a", UnderAttack, &event);
    site.probe("a", Clear, 5 * MINUTE);
    assert_eq!(site.lost_voters(&rules).count, 1);

    let mut census = Census::new(rules, site.0.now_ms());
    assert!(
        census
            .count_some(site.0.store(), &by_default(), 10)
            .unwrap()
    );
    assert_eq!(census.lost_voters.count, 0);
}

#[test]
fn a_lone_finding_is_a_disagreement_unless_the_rules_expect_silence_from_the_others() {
    for (quorum, others, expected) in [(0, "", 0), (0, "b", 1), (1, "", 1)] {
        let mut site = Site::new(quorum);
        site.send("a", UnderAttack, &CheckFields::default());
        site.send(others, Clear, &CheckFields::default());
        site.wait(10 * MINUTE);
        site.0.commit();
        let mut census = Census::new(VoterRules::default(), site.0.now_ms());
        assert!(
            census
                .count_some(site.0.store(), &two_of_n(quorum), 10)
                .unwrap()
        );
        let counts = census.agents["a"];
        assert_eq!(
            (counts.alone, counts.alone_for_long),
            (1, expected),
            "{quorum} {others:?}"
        );
    }
}

/// A short freshness would hide the pace, and a long one would make the random intervals too long for one.
#[test]
fn twins_agree_about_steady_votes() {
    let mut rules = majority::EdgeRules::default();
    rules.vote.rules.freshness = Duration::from_mins(5);
    rules.vote.rules.quorum = 1;
    rules.vote.votes_for.push(("UNDER_ATTACK".to_owned(), 2));
    let twins = Twins::new(
        Sites::new(rules),
        ["a.example", "b.example", "c.example"],
        |_, seen| {
            let verdict = if seen.is_trouble { UnderAttack } else { Clear };
            SiteAttackReport {
                object_id: seen.object_id.to_owned(),
                ..report(seen.agent_id, verdict, seen.at_ms, 1)
            }
        },
    );
    twins.with_probers().assert_equal();
}
