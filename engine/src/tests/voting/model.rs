//! Compares the incremental tally with a full recount.

use std::collections::{BTreeMap, BTreeSet};

use common::schema::{ObjectState, SetAcknowledgement, SetSilence};
use proptest::prelude::*;

use super::*;

/// An event for an object.
#[derive(Debug, Clone)]
enum Step {
    Report {
        agent: usize,
        verdict: SiteAttackVerdict,
        lag_ms: i64,
        sequence: i64,
        rate: i32,
    },
    Repeat,
    Set {
        verdict: SiteAttackVerdict,
        lasts_ms: Option<i64>,
    },
    Clear,
    Acknowledge {
        lasts_ms: Option<i64>,
    },
    ClearAcknowledgement,
    Silence {
        lasts_ms: i64,
    },
    ClearSilence,
    Delete,
    Wait {
        ms: i64,
    },
    Commit,
    Crash,
}

fn verdict() -> impl Strategy<Value = SiteAttackVerdict> {
    prop_oneof![Just(Clear), Just(UnderAttack)]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..4usize, verdict(), -4_000..FRESHNESS_MS + 5_000, 0..3i64, 0..9i32).prop_map(
            |(agent, verdict, lag_ms, sequence, rate)| Step::Report { agent, verdict, lag_ms, sequence, rate }
        ),
        2 => Just(Step::Repeat),
        1 => (verdict(), proptest::option::of(1..90_000i64))
            .prop_map(|(verdict, lasts_ms)| Step::Set { verdict, lasts_ms }),
        1 => Just(Step::Clear),
        2 => proptest::option::of(1..90_000i64).prop_map(|lasts_ms| Step::Acknowledge { lasts_ms }),
        1 => Just(Step::ClearAcknowledgement),
        1 => (1..90_000i64).prop_map(|lasts_ms| Step::Silence { lasts_ms }),
        1 => Just(Step::ClearSilence),
        1 => Just(Step::Delete),
        4 => (1..50_000i64).prop_map(|ms| Step::Wait { ms }),
        3 => Just(Step::Commit),
        1 => Just(Step::Crash),
    ]
}

/// A simple implementation of the same rules.
#[derive(Debug, Clone, Default)]
struct Model {
    exists: bool,
    latest: BTreeMap<String, SiteAttackReport>,
    override_: Option<(SiteAttackVerdict, Option<i64>)>,
    /// When the acknowledgement expires, in ms since 1970. The outer `None` means that there is none, the inner one
    /// that it does not expire.
    acknowledged: Option<Option<i64>>,
    /// When the silence expires, in ms since 1970; `None` if there is none.
    silenced: Option<i64>,
    peak: Option<i64>,
    /// The verdict after the last step.
    last: Option<String>,
    incident: Option<Open>,
    /// Has the present step stored a report?
    has_heard: bool,
}

/// An open incident.
#[derive(Debug, Clone, Default)]
struct Open {
    over_ms: Option<i64>,
    /// Does only another alarm prevent the end?
    is_calm: bool,
    /// Has an agent reported the attack?
    has_agents: bool,
    /// The agents that have reported it.
    witnesses: BTreeSet<String>,
}

impl Model {
    fn report(&mut self, report: &SiteAttackReport) {
        let newer = self.latest.get(&report.agent_id).is_none_or(|stored| {
            (report.observed_at_ms, report.sequence) > (stored.observed_at_ms, stored.sequence)
        });
        if newer {
            (self.exists, self.has_heard) = (true, true);
            self.latest.insert(report.agent_id.clone(), report.clone());
        }
    }

    /// Lets time pass until `until_ms`. Settles whenever something expires, because the verdict can change more than
    /// once in that time.
    fn wait(&mut self, rules: &majority::Rules, now_ms: i64, until_ms: i64) {
        let votes = self
            .latest
            .values()
            .map(|r| r.observed_at_ms + FRESHNESS_MS);
        let notes = [
            self.override_.and_then(|(_, end)| end),
            self.acknowledged.flatten(),
            self.silenced,
        ];
        let ends = votes.chain(notes.into_iter().flatten());
        let ends: BTreeSet<i64> = ends
            .filter(|end| (now_ms..=until_ms).contains(end))
            .collect();
        for end_ms in ends {
            self.settle(rules, end_ms);
        }
    }

    /// Updates the verdict and the peak after a step, and removes an acknowledgement or a silence that this step has
    /// ended.
    fn settle(&mut self, rules: &majority::Rules, now_ms: i64) {
        let verdict = self.verdict(rules, now_ms).map(|(verdict, _)| verdict);
        let is_over = |open: &mut Open| open.over_ms.is_some_and(|at| at <= now_ms);
        if self.incident.take_if(is_over).is_some()
            || self.incident.is_none() && self.last != verdict
        {
            self.acknowledged = None;
        }
        self.follow(rules, verdict.as_deref(), now_ms);
        self.acknowledged = self
            .acknowledged
            .filter(|end| end.is_none_or(|end| end > now_ms));
        self.silenced = self.silenced.filter(|end| *end > now_ms);
        let needs_attention = verdict.as_ref().is_some_and(|verdict| verdict != "CLEAR");
        let votes = self
            .latest
            .values()
            .filter(|r| r.observed_at_ms + FRESHNESS_MS > now_ms);
        let attacks = votes.filter(|r| r.verdict == UnderAttack);
        #[allow(clippy::cast_possible_truncation, reason = "small whole numbers")]
        let rates = attacks
            .filter_map(|r| r.requests_per_second)
            .map(|rate| rate as i64);
        self.peak = self.peak.max(rates.max()).filter(|_| needs_attention);
        self.last = verdict;
    }

    /// Lets the incident follow the verdict, by the table in the manual.
    fn follow(&mut self, rules: &majority::Rules, verdict: Option<&str>, now_ms: i64) {
        let has_heard = std::mem::take(&mut self.has_heard);
        let is_alarm = verdict == Some("UNDER_ATTACK");
        if is_alarm {
            self.incident.get_or_insert_default();
        }
        let mut votes_alone = Self {
            override_: None,
            ..self.clone()
        };
        let agents_say_alarm = votes_alone
            .verdict(rules, now_ms)
            .is_some_and(|(v, _)| v == "UNDER_ATTACK");
        let Some(open) = &mut self.incident else {
            return;
        };
        let is_attack = |r: &SiteAttackReport| {
            r.verdict == UnderAttack && r.observed_at_ms + FRESHNESS_MS > now_ms
        };
        open.has_agents |= self.latest.values().any(is_attack);
        let attacks = self.latest.values().filter(|r| is_attack(r));
        open.witnesses.extend(attacks.map(|r| r.agent_id.clone()));
        let is_normal = verdict == Some("CLEAR");
        let goes_on = is_alarm || agents_say_alarm;
        let is_confirmed = is_normal && (has_heard || self.override_.is_some());
        open.is_calm = !goes_on && (open.is_calm || is_confirmed || !open.has_agents);
        let may_end = open.is_calm || is_normal && !goes_on;
        open.over_ms = may_end.then(|| open.over_ms.unwrap_or(now_ms + 60_000));
    }

    fn verdict(&mut self, rules: &majority::Rules, now_ms: i64) -> Option<(String, Basis)> {
        if self
            .override_
            .is_some_and(|(_, end)| end.is_some_and(|end| end <= now_ms))
        {
            self.override_ = None;
        }
        if !self.exists {
            return None;
        }
        if let Some((verdict, _)) = self.override_ {
            return Some((verdict.name().to_owned(), Basis::Override));
        }
        let fresh = |r: &&SiteAttackReport| r.observed_at_ms + FRESHNESS_MS > now_ms;
        let votes: Vec<_> = self.latest.values().filter(fresh).collect();
        let weight = |v| -> u32 {
            let side = votes.iter().filter(|r| r.verdict == v);
            side.map(|r| rules.weight_of(&r.agent_id)).sum()
        };
        let ongoing = self.incident.iter().filter(|open| open.over_ms.is_none());
        let witnesses = ongoing.flat_map(|open| &open.witnesses);
        let silent = witnesses
            .map(|id| &self.latest[id])
            .filter(|r| r.verdict == UnderAttack && !fresh(r));
        let silent: u32 = silent.map(|r| rules.weight_of(&r.agent_id)).sum();
        let (clear, attack) = (weight(Clear), weight(UnderAttack));
        let misses_agents = attack > 0 && clear > attack && attack + silent > clear;
        Some(if votes.len() < rules.quorum as usize || misses_agents {
            (UNDETERMINED.into(), Basis::NoQuorum)
        } else if clear > attack {
            ("CLEAR".into(), Basis::Votes)
        } else if attack > clear {
            ("UNDER_ATTACK".into(), Basis::Votes)
        } else {
            (UNDETERMINED.into(), Basis::Tie)
        })
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After any sequence of events, commits and crashes, the state equals the result of a full recount, and the last
    /// published state equals the current one.
    #[test]
    fn the_incremental_state_equals_a_full_recount(steps in proptest::collection::vec(step(), 1..60)) {
        let rules = majority::Rules { weight: vec![("agent-0".into(), 2)], ..majority::Rules::default() };
        let mut driver = driver(rules.clone());
        let mut model = Model::default();
        let (mut committed, mut committed_ms) = (model.clone(), driver.now_ms());
        let mut last: Option<SiteAttackReport> = None;
        let mut published: Option<ObjectState> = None;
        for step in steps {
            let now_ms = driver.now_ms();
            match step {
                Step::Report { agent, verdict, lag_ms, sequence, rate } => {
                    let report = SiteAttackReport {
                        requests_per_second: Some(rate.into()),
                        ..report(&format!("agent-{agent}"), verdict, now_ms - lag_ms, sequence)
                    };
                    driver.report(SITE, &report);
                    model.report(&report);
                    last = Some(report);
                }
                Step::Repeat => if let Some(report) = &last {
                    driver.report(SITE, report);
                    model.report(report);
                }
                Step::Set { verdict, lasts_ms } => {
                    let expires_at_ms = lasts_ms.map(|ms| now_ms + ms);
                    driver.set_state(&SetState {
                        object_id: SITE.into(),
                        verdict: verdict.name().into(),
                        operator: None,
                        note: None,
                        expires_at_ms,
                        issued_at_ms: now_ms,
ends_with_incident: false,
                    });
                    model.exists = true;
                    model.override_ = Some((verdict, expires_at_ms));
                }
                Step::Clear => {
                    driver.clear_override(SITE);
                    model.override_ = None;
                }
                Step::Acknowledge { lasts_ms } => {
                    let expires_at_ms = lasts_ms.map(|ms| now_ms + ms);
                    driver.set_acknowledgement(&SetAcknowledgement {
                        object_id: SITE.into(),
                        operator: None,
                        note: None,
                        expires_at_ms,
                        issued_at_ms: now_ms,
                    });
                    if model.incident.is_some() || model.last.as_ref().is_some_and(|verdict| verdict != "CLEAR") {
                        model.acknowledged = Some(expires_at_ms);
                    }
                }
                Step::ClearAcknowledgement => {
                    driver.clear_acknowledgement(SITE);
                    model.acknowledged = None;
                }
                Step::Silence { lasts_ms } => {
                    driver.set_silence(&SetSilence {
                        object_id: SITE.into(),
                        operator: None,
                        note: None,
                        expires_at_ms: now_ms + lasts_ms,
                        issued_at_ms: now_ms,
                    });
                    model.silenced = Some(now_ms + lasts_ms);
                }
                Step::ClearSilence => {
                    driver.clear_silence(SITE);
                    model.silenced = None;
                }
                Step::Delete => {
                    driver.delete(SITE);
                    model = Model::default();
                }
                Step::Wait { ms } => {
                    driver.advance_to(now_ms + ms);
                    model.wait(&rules, now_ms, now_ms + ms);
                }
                Step::Commit => {
                    for (_, state) in driver.transitions() {
                        published = state;
                    }
                    (committed, committed_ms) = (model.clone(), now_ms);
                }
                Step::Crash => {
                    driver.crash();
                    model = committed.clone();
                    let now_ms = driver.now_ms();
                    driver.advance_to(now_ms);
                    model.wait(&rules, committed_ms, now_ms);
                }
            }
            model.settle(&rules, driver.now_ms());
        }
        for (_, state) in driver.transitions() {
            published = state;
        }
        let state = driver.state(SITE);
        driver.assert_derived();
        let expected = model.verdict(&rules, driver.now_ms());
        prop_assert_eq!(state.as_ref().map(|s| (s.verdict.clone(), s.basis)), expected);
        let notes = |state: &ObjectState| (state.verdict.clone(), state.acknowledgement.clone(), state.silence.clone());
        prop_assert_eq!(published.as_ref().map(notes), state.as_ref().map(notes));
        if let Some(state) = state {
            prop_assert_eq!(state.acknowledgement.map(|a| a.expires_at_ms), model.acknowledged);
            prop_assert_eq!(state.silence.map(|s| s.expires_at_ms), model.silenced);
            prop_assert_eq!(state.evidence.and_then(|e| e.peak_rate), model.peak);
            prop_assert_eq!(state.incident.map(|i| i.over_ms), model.incident.map(|i| i.over_ms));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// A published state equals the result of a query right after it, even with many votes of which some have expired.
    #[test]
    fn a_published_state_equals_the_query_result(
        agents in 1..150_usize,
        votes in proptest::collection::vec((any::<prop::sample::Index>(), verdict(), 0..FRESHNESS_MS, any::<i64>()), 1..300),
        texts in proptest::collection::vec((0..300_usize, proptest::option::of(".{0,20}"), proptest::option::of(1..i64::from(u32::MAX))), 0..5),
    ) {
        let mut driver = driver(majority::Rules::default());
        let mut compared = 0;
        for (number, (agent, verdict, lag_ms, sequence)) in votes.into_iter().enumerate() {
            let now_ms = driver.now_ms() + 500;
            // Compare after each timer: a vote that expires later can change the result without a transition.
            let timer = |driver: &TestDriver<_>| driver.stored(SITE)?.timer_ms;
            while let Some(due_ms) = timer(&driver).filter(|due_ms| *due_ms <= now_ms) {
                driver.advance_to(due_ms.max(driver.now_ms()));
                if let Some((_, expired)) = driver.transitions().pop() {
                    prop_assert_eq!(expired, driver.state(SITE));
                }
            }
            driver.advance_to(now_ms);
            let agent = format!("agent-{}", agent.index(agents));
            driver.report(SITE, &report(&agent, verdict, now_ms - lag_ms, sequence));
            for (_, text, lasts_ms) in texts.iter().filter(|(at, ..)| *at == number) {
                driver.set_state(&SetState {
                    object_id: SITE.into(),
                    verdict: verdict.name().into(),
                    operator: text.clone(),
                    note: text.as_ref().map(|text| text.repeat(10)),
                    expires_at_ms: lasts_ms.map(|ms| now_ms + ms),
                    issued_at_ms: now_ms,
ends_with_incident: false,
                });
            }
            if let Some((_, published)) = driver.transitions().pop() {
                prop_assert_eq!(published, driver.state(SITE));
                compared += 1;
            }
        }
        prop_assert!(compared > 0);
    }
}
