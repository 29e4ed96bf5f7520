//! A second implementation of the site-attack vote. It was written from the documentation, to check the service against
//! it.
//!
//! It shares no code with the engine or the scenario, and is as simple as possible: without timers, running counts or
//! caches. Each decision is computed from the votes and the time, by these rules:
//!
//! - Of each check of an agent, the report with the greatest (`observed_at_ms`, `sequence`) counts.
//! - It counts until `observed_at_ms + freshness`, or else until its `valid_until_ms`, but at most for the maximum validity.
//! - A report that is dated more than the maximum skew in the future counts from its arrival, or from 1 ms after its agent's
//!   last report if that is later. Its `valid_until_ms` moves with it.
//! - Each agent has one vote per object: its newest check that says UNDER_ATTACK, or else its newest check.
//! - An override that is in force decides.
//! - Without an override, the verdict with the greater weight decides. The verdict is undetermined if there are fewer
//!   fresh votes than the quorum (NO_QUORUM), or if the weights are equal (TIE).
//! - During an incident, there is no quorum for CLEAR while one agent reports the attack, and it would win with the expired votes.
//!   The model has no incidents, so it allows this but does not require it.
//! - A transition is published when the verdict or the basis changes, and whenever an override is set or cleared.
//! - A state without a quorum is published again when the last attack of its incident is resolved or reaches its announced
//!   end. The model allows this, too.
//! - While the verdict is not CLEAR, and in the transition back to CLEAR, the state contains the highest rate of the
//!   reports that said UNDER_ATTACK. Reports that were too old when they were processed do not count. The model does
//!   not always know which ones were, so it only knows the lowest and the highest possible rate.
//! - An object without a fresh vote, an override or an incident is forgotten after a while. The model has no incidents,
//!   so it requires this only of objects that never were UNDER_ATTACK.
//!
//! The model has two preconditions. All reports of an agent about an object must count for the same length of time,
//! because the service also refuses a report that is older than an expired check of its agent. And the freshness must be at most
//! a minute, so that no vote expires earlier because of its pace.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use common::schema::{
    Basis, Cause, CheckFields, Incident, ObjectState, Override, SetState, Severity,
    SiteAttackReport, SiteAttackVerdict, UNDETERMINED, Verdict as _, Vote,
};

/// The settings on which the decisions depend.
#[derive(Clone, Debug)]
pub struct Rules {
    /// Name of the scenario. Each published state contains it.
    pub scenario: String,
    /// How long a vote counts, in ms.
    pub freshness_ms: i64,
    /// How long a report with `valid_until_ms` counts at most, in ms.
    pub max_validity_ms: i64,
    /// How far in the future a report may be dated to keep its time, in ms.
    pub max_skew_ms: i64,
    /// After how long an idle object is forgotten, in ms; `None` if never.
    pub forget_after_ms: Option<i64>,
    /// Minimum number of fresh votes for a verdict.
    pub quorum: usize,
    /// Weights of the agents' votes. An agent that is not listed has weight 1.
    pub weights: BTreeMap<String, i64>,
}

/// A valid record of the reports topic: what it changes about an object.
#[derive(Clone, Debug)]
pub enum Change {
    /// An agent's report, what it says about its check, and the value of its record.
    Report(SiteAttackReport, CheckFields, Arc<[u8]>),
    /// A command that sets an override.
    Set(SetState),
    /// A command that ends the override.
    Clear,
    /// A command that deletes the object.
    Delete,
}

/// What the service must publish after a change.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// The service must not publish anything.
    Silent,
    /// The service must publish this state.
    Transition(Box<ObjectState>),
    /// The service must publish a tombstone, because the object was deleted.
    Tombstone,
}

/// The latest report about one check of an agent.
#[derive(Clone, Debug, PartialEq)]
pub struct Heard {
    /// The vote in the report.
    pub vote: Vote,
    /// What the report says about its check.
    pub check: CheckFields,
    /// Does it report an attack with an announced end?
    pub has_end: bool,
    /// When it stops counting, in ms since 1970.
    pub expiry_ms: i64,
    /// The rate that the agent measured; `None` if its report says CLEAR.
    pub rate: Option<i64>,
    /// Value of the record with the report, byte for byte.
    pub bytes: Arc<[u8]>,
}

impl Heard {
    /// Does the check report an attack?
    pub fn is_attack(&self) -> bool {
        self.vote.verdict == SiteAttackVerdict::UnderAttack.name()
    }

    /// What orders the reports about a check.
    pub fn order(&self) -> (i64, i64) {
        (self.vote.observed_at_ms, self.vote.sequence)
    }

    fn slot(&self) -> (&str, Option<&str>) {
        (&self.vote.agent_id, self.check.check_id.as_deref())
    }
}

/// Of the checks of one agent, the one that is its vote at the time `at_ms`; `None` if all have expired.
pub fn leading(checks: &[Arc<Heard>], at_ms: i64) -> Option<&Arc<Heard>> {
    let fresh = checks.iter().filter(|heard| heard.expiry_ms > at_ms);
    fresh.max_by_key(|heard| (heard.is_attack(), heard.order()))
}

/// The state of an object after its last transition.
#[derive(Clone, Debug, PartialEq)]
pub struct Published {
    /// The verdict.
    pub verdict: &'static str,
    /// How the verdict was decided.
    pub basis: Basis,
    /// What caused the last transition.
    pub cause: Cause,
    /// When the last transition happened, in ms since 1970.
    pub since_ms: i64,
    /// Number of transitions of the object, including the last one.
    pub version: i64,
    /// The verdict before the last transition; `None` if it was the first one.
    pub previous: Option<&'static str>,
    /// The lowest and the highest rate that the published evidence can contain. After [`Object::explains`] they are
    /// equal, because the rate is then known.
    pub rates: (Option<i64>, Option<i64>),
}

/// An object as the model knows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Object {
    /// Sorted by agent and by check.
    checks: Vec<Arc<Heard>>,
    /// Has the verdict ever been UNDER_ATTACK? Then the object may have an open incident.
    was_attacked: bool,
    override_: Option<Arc<Override>>,
    published: Option<Published>,
    /// The highest rate that agents have reported since the verdict was last CLEAR. Reports that were too old are
    /// included.
    highest: Option<i64>,
    /// Does the service still take expired votes for a part of an open incident?
    misses_agents: bool,
}

impl Object {
    /// The checks of each agent, sorted by agent id. Expired ones are included.
    pub fn agents(&self) -> impl Iterator<Item = &[Arc<Heard>]> {
        self.checks
            .chunk_by(|a, b| a.vote.agent_id == b.vote.agent_id)
    }

    /// The earliest time at which the object may be forgotten, in ms since 1970; `None` if it must stay.
    pub fn forgettable_ms(&self, rules: &Rules) -> Option<i64> {
        // A report that had expired on arrival never counted, so only the freshness after its observation is certain.
        let stale = self
            .checks
            .iter()
            .map(|heard| heard.vote.observed_at_ms + rules.freshness_ms);
        let idle_ms = stale.fold(self.published.as_ref()?.since_ms, i64::max);
        let at_ms = self
            .expiries()
            .fold(idle_ms + rules.forget_after_ms?, i64::max);
        self.override_.is_none().then_some(at_ms)
    }

    /// From when the object is certainly idle, in ms since 1970; `None` if it has an override or may have an incident.
    pub fn idle_ms(&self) -> Option<i64> {
        let idle_ms = self
            .expiries()
            .fold(self.published.as_ref()?.since_ms, i64::max);
        (self.override_.is_none() && !self.was_attacked).then_some(idle_ms)
    }

    /// The latest time that a report has, in ms since 1970.
    pub fn newest_ms(&self) -> Option<i64> {
        let times = self.checks.iter().map(|heard| heard.vote.observed_at_ms);
        times.max()
    }

    /// Lets the checks that expire during `time` expire at its start.
    pub fn expire_early(&mut self, time: RangeInclusive<i64>) {
        for heard in &mut self.checks {
            if time.contains(&heard.expiry_ms) {
                Arc::make_mut(heard).expiry_ms = *time.start();
            }
        }
    }

    /// The last override, until an operator ends it or its expiry is published.
    pub fn override_(&self) -> Option<&Override> {
        self.override_.as_deref()
    }

    /// The state after the last transition; `None` if the object has no transition yet.
    pub fn published(&self) -> Option<&Published> {
        self.published.as_ref()
    }

    /// The lowest and the highest rate that the evidence in the object's row can contain.
    pub fn rates(&self) -> (Option<i64>, Option<i64>) {
        let published = self.published.as_ref().filter(|p| !is_clear(p));
        (published.and_then(|p| p.rates.0), self.highest)
    }

    /// Checks the published state `found` against `expected`, the model's state for the same transition. Also remembers
    /// the published rate.
    pub fn explains(&mut self, expected: &ObjectState, found: &ObjectState) -> bool {
        let Some(published) = &mut self.published else {
            return false;
        };
        let (lowest, highest) = published.rates;
        let rate = found.evidence.as_ref().and_then(|e| e.peak_rate);
        published.rates = (rate, rate);
        let kind = found.evidence.as_ref().and_then(|e| e.kind.clone());
        (lowest..=highest).contains(&rate)
            && kind == rate.map(kind_of)
            && *expected == without_evidence(found)
    }

    /// The times at which the checks and the override of this object end or expire, in ms since 1970.
    pub fn expiries(&self) -> impl Iterator<Item = i64> {
        let votes = self.checks.iter().map(|heard| heard.expiry_ms);
        let override_ = self.override_.as_ref().and_then(|o| o.expires_at_ms);
        votes.chain(override_)
    }

    /// Is the last published state still right at the time `at_ms`?
    pub fn settled(&self, rules: &Rules, at_ms: i64) -> bool {
        let now = self.decision(rules, at_ms);
        self.published
            .as_ref()
            .is_some_and(|p| (p.verdict, p.basis) == now)
    }

    /// The first time from `from_ms` on at which the last published state is no longer right.
    pub fn unsettled_from(&self, rules: &Rules, from_ms: i64) -> Option<i64> {
        let mut moments: Vec<i64> = self.expiries().filter(|at| *at > from_ms).collect();
        moments.push(from_ms);
        moments.sort_unstable();
        moments.into_iter().find(|at| !self.settled(rules, *at))
    }

    /// The votes that count at the time `at_ms`, sorted by agent id.
    pub fn fresh(&self, at_ms: i64) -> Vec<Vote> {
        let votes = self.agents().filter_map(|checks| leading(checks, at_ms));
        votes.map(|heard| heard.vote.clone()).collect()
    }

    /// The override that is in force at the time `at_ms`.
    fn in_force(&self, at_ms: i64) -> Option<&Arc<Override>> {
        let ahead = |o: &&Arc<Override>| o.expires_at_ms.is_none_or(|end| end > at_ms);
        self.override_.as_ref().filter(ahead)
    }

    fn decision(&self, rules: &Rules, at_ms: i64) -> (&'static str, Basis) {
        if let Some(override_) = self.in_force(at_ms) {
            return (named(&override_.verdict), Basis::Override);
        }
        let mut weights = [0; 2];
        let mut votes = 0;
        for heard in self.agents().filter_map(|checks| leading(checks, at_ms)) {
            votes += 1;
            weights[usize::from(heard.is_attack())] += heard.vote.weight;
        }
        let [clear, attack] = weights;
        if votes < rules.quorum
            || self.misses_agents
                && clear > attack
                && attack > 0
                && attack + self.silent_weight(at_ms) > clear
        {
            (UNDETERMINED, Basis::NoQuorum)
        } else if clear == attack {
            (UNDETERMINED, Basis::Tie)
        } else if clear > attack {
            (SiteAttackVerdict::Clear.name(), Basis::Votes)
        } else {
            (SiteAttackVerdict::UnderAttack.name(), Basis::Votes)
        }
    }

    /// The weight of the agents without a vote at `at_ms` that may have last reported an attack.
    fn silent_weight(&self, at_ms: i64) -> i64 {
        let silent = self
            .agents()
            .filter(|checks| leading(checks, at_ms).is_none());
        let attacks = silent.filter_map(|checks| checks.iter().find(|heard| heard.is_attack()));
        attacks.map(|heard| heard.vote.weight).sum()
    }

    /// Call this before a step that must publish `found`. Only that state shows whether the service has an incident.
    pub fn expect(&mut self, found: &ObjectState) {
        self.misses_agents = self.was_attacked && found.basis == Basis::NoQuorum;
    }

    /// Decides about the object at the time `at_ms`. The state is published if it has changed, or if `always` is set.
    fn publish(
        &mut self,
        rules: &Rules,
        id: &str,
        at_ms: i64,
        cause: Cause,
        always: bool,
    ) -> Effect {
        if !always && self.settled(rules, at_ms) {
            return Effect::Silent;
        }
        if self.in_force(at_ms).is_none() {
            self.override_ = None;
        }
        let (verdict, basis) = self.decision(rules, at_ms);
        let before = self.published.take();
        let last = before.as_ref().filter(|p| !is_clear(p));
        let rates = self.checks.iter().filter_map(|heard| heard.rate);
        if last.is_none() {
            self.highest = rates.max();
        }
        let mut lowest = last.and_then(|p| p.rates.0);
        let severity = match verdict {
            UNDETERMINED => None,
            _ if verdict == SiteAttackVerdict::Clear.name() => Some(Severity::Normal),
            _ => Some(Severity::Critical),
        };
        let mut highest = self.highest;
        if severity == Some(Severity::Normal) {
            highest = highest.filter(|_| last.is_some());
            self.highest = None;
        } else {
            // The service measures the votes when the verdict stops being CLEAR. It misses a check that another one hid then.
            let measured = self
                .agents()
                .filter(|checks| last.is_none() || checks.len() == 1);
            let votes = measured.filter_map(|checks| leading(checks, at_ms));
            let open = votes.filter(|heard| heard.is_attack());
            lowest = lowest.max(open.filter_map(|heard| heard.rate).max());
        }
        let published = Published {
            verdict,
            basis,
            cause,
            since_ms: at_ms,
            version: before.as_ref().map_or(0, |p| p.version) + 1,
            previous: before.map(|p| p.verdict),
            rates: (lowest, highest),
        };
        let state = ObjectState {
            object_id: id.to_owned(),
            scenario: rules.scenario.clone(),
            verdict: verdict.to_owned(),
            previous_verdict: published.previous.map(str::to_owned),
            basis,
            cause,
            since_ms: at_ms,
            version: published.version,
            votes: self.fresh(at_ms),
            override_: self.override_.as_deref().cloned(),
            severity,
            evidence: None,
            acknowledgement: None,
            silence: None,
            verdict_since_ms: None,
            why: None,
            unit: None,
            kept_until_ms: None,
            field_roles: None,
            reason: None,
            fields: None,
            incident: None,
        };
        self.published = Some(published);
        self.was_attacked |= severity == Some(Severity::Critical);
        Effect::Transition(Box::new(state))
    }

    /// Publishes the state if it has changed by the time `at_ms`, because votes or the override have expired.
    pub fn expire(&mut self, rules: &Rules, id: &str, at_ms: i64) -> Effect {
        self.publish(rules, id, at_ms, Cause::Expiry, false)
    }

    /// Publishes the unchanged state again if `found` is such a state, and if no attack is open at its time.
    pub fn repeat(&mut self, rules: &Rules, id: &str, found: &ObjectState) -> Effect {
        let at_ms = found.since_ms;
        let is_open = |heard: &Arc<Heard>| heard.expiry_ms > at_ms && heard.is_attack();
        if !ends_silent_incident(found) || !self.was_attacked || self.checks.iter().any(is_open) {
            return Effect::Silent;
        }
        self.publish(rules, id, at_ms, found.cause, true)
    }

    /// Stores a report. Returns `false` if its check already has the same or a newer one.
    pub fn hear(&mut self, new: Heard) -> bool {
        let rate = new.rate;
        match self
            .checks
            .binary_search_by(|old| old.slot().cmp(&new.slot()))
        {
            Ok(i) if self.checks[i].order() >= new.order() => return false,
            Ok(i) => self.checks[i] = Arc::new(new),
            Err(i) => self.checks.insert(i, Arc::new(new)),
        }
        if self.published.as_ref().is_some_and(|p| !is_clear(p)) {
            self.highest = self.highest.max(rate);
        }
        true
    }
}

/// Can the service have published this state only to end an incident whose agents were silent?
pub fn ends_silent_incident(state: &ObjectState) -> bool {
    let has_just_ended = |incident: &Incident| incident.ended_ms == Some(state.since_ms);
    state.basis == Basis::NoQuorum
        && state.cause != Cause::Override
        && state.previous_verdict.as_deref() == Some(UNDETERMINED)
        && state.incident.as_ref().is_some_and(has_just_ended)
}

impl Rules {
    /// From when a report counts that arrives at `at_ms`.
    fn counted_from_ms(
        &self,
        report: &SiteAttackReport,
        object: Option<&Object>,
        at_ms: i64,
    ) -> i64 {
        let latest_ms = at_ms + self.max_skew_ms;
        if report.observed_at_ms <= latest_ms {
            return report.observed_at_ms;
        }
        let all = object.iter().flat_map(|object| &object.checks);
        let own = all.filter(|heard| heard.vote.agent_id == report.agent_id);
        let next_ms = own.map(|heard| heard.vote.observed_at_ms + 1).max();
        next_ms.unwrap_or(at_ms).clamp(at_ms, latest_ms)
    }

    /// What a report about `object` means by these rules if it arrives at `at_ms`. `bytes` is the value of its record.
    pub fn heard(
        &self,
        (report, check, bytes): (&SiteAttackReport, &CheckFields, &Arc<[u8]>),
        object: Option<&Object>,
        at_ms: i64,
    ) -> Heard {
        let is_attack = report.verdict == SiteAttackVerdict::UnderAttack;
        let observed_at_ms = self.counted_from_ms(report, object, at_ms);
        let validity_ms = check
            .valid_until_ms
            .map(|until_ms| until_ms - report.observed_at_ms);
        let lifetime_ms = validity_ms.map_or(self.freshness_ms, |ms| ms.min(self.max_validity_ms));
        // A copy can be overtaken by a newer check of its agent. If that has expired already, the copy does not count.
        let mut all = object.iter().flat_map(|object| &object.checks);
        let is_outdated = all.any(|other| {
            other.vote.agent_id == report.agent_id
                && other.expiry_ms <= at_ms
                && other.order() >= (observed_at_ms, report.sequence)
        });
        let latest_ms = if is_outdated { at_ms } else { i64::MAX };
        #[allow(
            clippy::cast_possible_truncation,
            reason = "the soak sends small whole numbers"
        )]
        let rate = report.requests_per_second.map(|rate| rate as i64);
        Heard {
            vote: Vote {
                agent_id: report.agent_id.clone(),
                verdict: report.verdict.name().to_owned(),
                weight: self.weights.get(&report.agent_id).copied().unwrap_or(1),
                observed_at_ms,
                sequence: report.sequence,
            },
            check: check.clone(),
            has_end: is_attack && validity_ms == Some(lifetime_ms),
            expiry_ms: latest_ms.min(observed_at_ms + lifetime_ms),
            rate: rate.filter(|_| is_attack),
            bytes: Arc::clone(bytes),
        }
    }

    /// Applies `change` to the object `id` at the time `at_ms`. All expiries before that must already be published.
    pub fn apply(
        &self,
        object: &mut Option<Object>,
        id: &str,
        change: &Change,
        at_ms: i64,
    ) -> Effect {
        match change {
            Change::Report(report, check, bytes) => {
                let object = object.get_or_insert_default();
                if !object.hear(self.heard((report, check, bytes), Some(object), at_ms)) {
                    return Effect::Silent;
                }
                object.publish(self, id, at_ms, Cause::Vote, false)
            }
            Change::Set(command) => {
                let object = object.get_or_insert_default();
                if command.expires_at_ms.is_some_and(|end| end <= at_ms) {
                    // The new override has already expired. It still ends the old one.
                    object.override_ = None;
                    return object.publish(self, id, at_ms, Cause::Expiry, false);
                }
                object.override_ = Some(Arc::new(Override {
                    verdict: command.verdict.clone(),
                    operator: command.operator.clone(),
                    note: command.note.clone(),
                    set_at_ms: command.issued_at_ms,
                    expires_at_ms: command.expires_at_ms,
                    ends_with_incident: false,
                }));
                object.publish(self, id, at_ms, Cause::Override, true)
            }
            Change::Clear => match object {
                Some(object) if object.in_force(at_ms).is_some() => {
                    object.override_ = None;
                    object.publish(self, id, at_ms, Cause::Override, true)
                }
                _ => Effect::Silent,
            },
            Change::Delete => match object.take() {
                Some(_) => Effect::Tombstone,
                None => Effect::Silent,
            },
        }
    }
}

fn is_clear(published: &Published) -> bool {
    published.verdict == SiteAttackVerdict::Clear.name()
}

/// Returns the kind of attack that agents report together with this rate. Each rate has its own kind. So the checker
/// notices a state that combines the kind of one report with the rate of another.
pub fn kind_of(rate: i64) -> String {
    format!("flood-{rate}")
}

/// Returns the state without its evidence, which the model does not know exactly, and without the time since which the
/// object has had its verdict, which the model does not track.
pub fn without_evidence(state: &ObjectState) -> ObjectState {
    ObjectState {
        evidence: None,
        verdict_since_ms: None,
        why: None,
        reason: None,
        unit: None,
        incident: None,
        ..state.clone()
    }
}

/// Returns the verdict with a `'static` lifetime. The verdict is always known: commands with an unknown one became dead
/// letters.
fn named(verdict: &str) -> &'static str {
    SiteAttackVerdict::named(verdict).map_or(UNDETERMINED, SiteAttackVerdict::name)
}
