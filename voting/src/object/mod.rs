//! The state of one object: the latest report of each agent, the tally of fresh votes, what operators have set, the
//! evidence, the incident, and the decision. This code is pure.

use common::{
    kafka::topics::LARGEST_RECORD_BYTES,
    process::panics,
    schema::{
        Acknowledgement, Basis, Cause, Evidence, Fields, Incident, IncidentDetails, Phase,
        Severity, Silence, UNDETERMINED, Verdict,
    },
};
use serde::{Deserialize, Serialize};

use crate::{
    agents::changes::ChangeId,
    object::history::{HistoryCommand, TransitionHistory},
    scenario::{Case, Previous, Scenario, VoteOf, VoteValue, judge::Judge},
    silences::SilenceSchedule,
    votes::{
        AnyTally as _, Ballot, Decision, Opinion, StoredValue, VotePace, Votes,
        checks::{Check, Checks},
        expiry,
        first_report::{AlarmVotes, TroubleThreshold},
        packed::VoteHead,
    },
};

mod details;
pub(crate) mod early;
pub mod history;
mod numbers;
pub(crate) mod parts;
pub(crate) mod row;
mod stored;

pub use super::votes::checks::Event;
pub use parts::Withdrawal;
pub(crate) use row::{class_of_row, has_exclusions, split_class, verdict_of_row};
pub use row::{has_incident, has_silence, is_overridden};
pub use stored::{AgentVote, ExcludedVote, StoredCheck, StoredObject};

/// Maximum size of a command that sets an override, an acknowledgement or a silence, in bytes. Its texts become part of
/// the object's row and published state, which must fit into a Kafka record.
pub(crate) const MAX_COMMAND_BYTES: usize = LARGEST_RECORD_BYTES / 8;

/// Maximum length of [`Scenario::why`], in bytes.
pub(crate) const MAX_WHY_BYTES: usize = 200;
const KEPT: &str = "kept after an outage, until the agents have had time to report again";

/// The fields of a state that are not stored, because they depend on the rules and the time.
#[derive(Default)]
pub(crate) struct Explanation {
    pub(crate) why: Option<String>,
    pub(crate) kept_until_ms: Option<i64>,
    pub(crate) fields: Option<Fields>,
    /// May `fields` be incomplete, because the schema of a stored report is unknown?
    pub(crate) lacks_fields: bool,
}

/// An override by an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverrideRow {
    /// Index of the verdict in [`Verdict::ALL`].
    pub verdict: u8,
    /// Name of the operator.
    pub operator: Option<String>,
    /// The operator's note.
    pub note: Option<String>,
    /// When the command was issued, in ms since 1970.
    pub set_at_ms: i64,
    /// When the override expires, in ms since 1970; `None` if it has no fixed end.
    pub expires_at_ms: Option<i64>,
    /// Does it dismiss the alarm of the open incident, and end with that? Rows have this in a section of its own.
    #[serde(skip)]
    pub ends_with_incident: bool,
}

/// The published state of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentState {
    /// Index of the verdict in [`Verdict::ALL`]; `None` means undetermined.
    pub verdict: Option<u8>,
    /// The previous verdict; the outer `None` means that this is the first state.
    pub previous: Option<Option<u8>>,
    /// What the verdict is based on.
    pub basis: Basis,
    /// What caused the last change.
    pub cause: Cause,
    /// When the state changed, in ms since 1970.
    pub since_ms: i64,
    /// Number of changes so far; the first state has version 1.
    pub version: i64,
}

/// An object in memory, with its tally.
#[derive(Debug)]
pub struct Object<S: Scenario> {
    /// When the object's timer is due, in ms since 1970. Never later than the first expiry of a vote, override,
    /// acknowledgement or silence, or than the end of the incident.
    pub timer_ms: Option<i64>,
    /// The state; `None` before the first decision.
    pub current: Option<CurrentState>,
    /// The current override.
    pub override_: Option<Box<OverrideRow>>,
    /// The current acknowledgement.
    pub acknowledgement: Option<Box<Acknowledgement>>,
    /// The object's own silence.
    pub silence: Option<Box<Silence>>,
    /// `None` unless the object has a state, and matches a silence for patterns.
    pub(crate) schedule: Option<Box<SilenceSchedule>>,
    /// The last change of the mutes or silences that was applied to the object. It is set only if changes were queued
    /// at the time of its last update.
    pub last_change: ChangeId,
    /// What the agents measured since the verdict was last normal.
    pub evidence: Option<Box<Evidence>>,
    /// The open incident.
    pub incident: Option<Box<Incident>>,
    pub(crate) trouble: AlarmVotes,
    pub(crate) history: Option<Box<TransitionHistory>>,
    /// The latest report of each agent.
    pub votes: Votes,
    /// `None` unless an agent has checks.
    pub(crate) checks: Option<Box<Checks>>,
    pub(crate) event_alarm: Option<Box<parts::EventAlarm>>,
    /// `None` unless a vote is muted or withdrawn.
    pub(crate) exclusions: Option<Box<parts::Exclusions>>,
    /// `None` unless agents are awaited after an outage.
    pub(crate) grace: Option<Box<parts::GracePeriod>>,
    /// `None` unless copied votes count, or are awaited.
    pub(crate) copies: Option<Box<parts::CopiedVotes>>,
    /// `None` unless signed reports have come from a fast clock.
    pub(crate) early_reports: Option<Box<early::EarlyReports>>,
    /// `None` unless an alarm is held, or was released.
    pub(crate) hold: Option<Box<parts::AlarmHold>>,
    pub(crate) tally: S::Tally,
}

/// What [`Object::expire`] has removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Expired {
    /// Number of votes that do not count any more.
    pub votes: u64,
    /// Has an acknowledgement or a silence expired?
    pub note: bool,
}

/// How a report relates to the stored report of its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoteOutcome {
    /// The report is newer than the stored one, or is the agent's first.
    Newer(VotePosition),
    /// The report has the same observation time and sequence number as the stored one, so it was sent again.
    Repeated,
    /// The report is older than the stored one.
    Outdated,
}

/// The position of an agent's vote in the object, existing or new.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VotePosition {
    pub(crate) vote: Result<usize, usize>,
    /// What the existing vote has added to the tally; `None` if it does not count.
    pub(crate) ballot: Option<Ballot>,
    /// The pace of the new vote.
    pub(crate) pace: VotePace,
}

impl Default for VotePosition {
    fn default() -> Self {
        Self::free(0)
    }
}

impl VotePosition {
    /// The position of the vote after it was stored.
    pub(crate) fn index(self) -> usize {
        self.vote.unwrap_or_else(|at| at)
    }

    /// Did the agent's previous vote count, and report trouble?
    pub(crate) fn was_trouble<V: VoteValue>(self, threshold: TroubleThreshold) -> bool {
        self.ballot
            .and_then(|old| old.verdict.read::<V>())
            .is_some_and(|vote| threshold.is_reached_by(vote))
    }

    pub(crate) fn free(at: usize) -> Self {
        Self {
            vote: Err(at),
            ballot: None,
            pace: VotePace::NONE,
        }
    }
}

impl<S: Scenario> Default for Object<S> {
    fn default() -> Self {
        Self {
            timer_ms: None,
            current: None,
            override_: None,
            acknowledgement: None,
            silence: None,
            schedule: None,
            last_change: ChangeId::NONE,
            evidence: None,
            incident: None,
            trouble: AlarmVotes::default(),
            history: None,
            votes: Votes::default(),
            checks: None,
            event_alarm: None,
            exclusions: None,
            grace: None,
            copies: None,
            early_reports: None,
            hold: None,
            tally: S::Tally::empty(),
        }
    }
}

impl<S: Scenario> Object<S> {
    /// Compares a report with the stored report of its agent.
    #[must_use]
    #[inline(always)]
    pub fn check(&self, opinion: &Opinion<'_, VoteOf<S>>) -> VoteOutcome {
        let at = match self.votes.find(opinion.agent_id) {
            Ok(at) => at,
            Err(at) => return VoteOutcome::Newer(VotePosition::free(at)),
        };
        let vote = self.votes.head(at);
        let stored = (vote.observed_at_ms, vote.sequence);
        match (opinion.observed_at_ms, opinion.sequence).cmp(&stored) {
            std::cmp::Ordering::Greater => VoteOutcome::Newer(VotePosition {
                vote: Ok(at),
                ballot: vote.ballot(),
                pace: self.pace_after(&vote, opinion),
            }),
            std::cmp::Ordering::Equal => VoteOutcome::Repeated,
            std::cmp::Ordering::Less => VoteOutcome::Outdated,
        }
    }

    /// The pace of the vote `new`, which replaces `old`.
    #[inline(always)]
    fn pace_after(&self, old: &VoteHead, new: &Opinion<'_, VoteOf<S>>) -> VotePace {
        let vote = StoredValue::of(new.verdict);
        if vote == old.verdict
            && old
                .pace
                .is_confirmed_by(old.observed_at_ms, new.observed_at_ms)
        {
            return old.pace;
        }
        self.changed_pace(
            old.pace,
            (old.verdict, old.observed_at_ms),
            (vote, new.observed_at_ms),
        )
    }

    /// Like [`Self::pace_after`], for two votes with their times. A routine vote, such as a ban, counts for the whole freshness.
    #[inline(never)]
    fn changed_pace(
        &self,
        pace: VotePace,
        (old, old_ms): (StoredValue, i64),
        (new, new_ms): (StoredValue, i64),
    ) -> VotePace {
        if is_routine::<S>(old) || is_routine::<S>(new) {
            VotePace::NONE
        } else if self.is_trouble(old) || self.is_trouble(new) {
            pace.after_other_report(old_ms, new_ms)
        } else {
            pace.after_repeat(old_ms, new_ms)
        }
    }

    /// When the agent observed what it has last reported, in ms since 1970.
    pub(crate) fn last_report_ms(&self, agent_id: &str) -> Option<i64> {
        let vote = self.votes.head(self.votes.find(agent_id).ok()?);
        let Some(agent) = self
            .checks
            .as_ref()
            .and_then(|all| all.of(agent_id.as_bytes()))
        else {
            return Some(vote.observed_at_ms);
        };
        let times = agent.checks().iter().map(|check| check.observed_at_ms);
        times.chain(agent.removed().map(|(at_ms, _)| at_ms)).max()
    }

    /// If `opinion` is a normal vote that replaces a fresh normal vote at `position`: the time between the two, in ms.
    #[cold]
    pub(crate) fn renewal_ms(
        &self,
        position: VotePosition,
        opinion: &Opinion<'_, VoteOf<S>>,
    ) -> Option<i64> {
        let old = self.votes.head(position.vote.ok()?);
        let was_normal = old.counted && !self.is_trouble(old.verdict);
        let is_normal = !self.trouble.threshold.is_reached_by(opinion.verdict);
        (was_normal && is_normal).then(|| opinion.observed_at_ms.saturating_sub(old.observed_at_ms))
    }

    /// When the agent has observed the trouble that it votes for; `None` unless it has such a fresh vote.
    pub(crate) fn trouble_observed_ms(&self, agent_id: &str) -> Option<i64> {
        let vote = self.votes.head(self.votes.find(agent_id).ok()?);
        (vote.counted && self.is_trouble(vote.verdict)).then_some(vote.observed_at_ms)
    }

    /// The position of an agent's vote, if that is dated after `latest_ms`. Such a vote was accepted while a clock was
    /// ahead, and must not outdate the reports that come after it.
    #[cold]
    pub(crate) fn vote_from_the_future(
        &self,
        agent_id: &str,
        latest_ms: i64,
    ) -> Option<VotePosition> {
        let position = self.position_of(agent_id);
        (self.votes.head(position.vote.ok()?).observed_at_ms > latest_ms).then_some(position)
    }

    /// Stores a vote without its report, unless the agent's stored vote is as new.
    pub(crate) fn recover_vote(&mut self, vote: &Opinion<'_, StoredValue>) {
        let agent_id = vote.agent_id;
        let stored = self.votes.find(agent_id).map(|at| self.votes.head(at));
        if !stored.is_ok_and(|own| {
            (own.observed_at_ms, own.sequence) >= (vote.observed_at_ms, vote.sequence)
        }) {
            self.remove_checks_of(agent_id);
            self.put_vote(self.position_of(agent_id), vote, true, &[]);
        }
    }

    /// The position of an agent's vote, existing or new.
    pub(crate) fn position_of(&self, agent_id: &str) -> VotePosition {
        let vote = self.votes.find(agent_id);
        let ballot = vote.ok().and_then(|at| self.votes.head(at).ballot());
        VotePosition {
            vote,
            ballot,
            pace: VotePace::NONE,
        }
    }

    /// Stores a report as its agent's latest. `at` comes from [`Self::check`]. The vote counts if it is fresh at
    /// `now_ms`.
    #[inline(always)]
    pub fn apply(
        &mut self,
        at: VotePosition,
        opinion: &Opinion<'_, VoteOf<S>>,
        freshness_ms: i64,
        now_ms: i64,
        report: &[u8],
    ) {
        let counted = expiry(opinion.observed_at_ms, at.pace.lifetime_ms(freshness_ms)) > now_ms;
        let value = counted.then_some(opinion.verdict);
        self.set_vote(at, opinion, StoredValue::of(opinion.verdict), value, report);
    }

    /// Stores the vote of an agent as `verdict`. `value` is what it adds to the tally, if it counts.
    #[inline(always)]
    pub(crate) fn set_vote<V>(
        &mut self,
        at: VotePosition,
        opinion: &Opinion<'_, V>,
        verdict: StoredValue,
        value: Option<VoteOf<S>>,
        report: &[u8],
    ) {
        let counted = value.is_some();
        self.votes
            .put(at.vote, opinion, verdict, counted, at.pace, report);
        let weight = opinion.weight;
        // Most reports repeat the agent's previous vote.
        if counted && at.ballot == Some(Ballot { verdict, weight }) {
            return;
        }
        if let Some(value) = value {
            self.tally.count(value, weight);
            self.trouble.add(value);
        }
        if let Err(position) = at.vote {
            self.trouble.make_room(position);
        }
        if let Some(old) = at.ballot
            && let Some(verdict) = old.verdict.read::<VoteOf<S>>()
        {
            self.tally.uncount(verdict, old.weight);
            self.trouble.subtract(verdict);
        }
    }

    /// Removes expired votes from the tally, and an expired override, acknowledgement or silence. The votes of agents with
    /// checks are left alone.
    pub fn expire(&mut self, freshness_ms: i64, now_ms: i64) -> Expired {
        let mut expired = Expired::default();
        for at in 0..self.votes.len() {
            let vote = self.votes.head(at);
            if vote.counted
                && vote.expiry_ms(freshness_ms) <= now_ms
                && (self.checks.is_none() || !self.has_checks_of(self.votes.get(at).agent))
            {
                if let Some(verdict) = vote.verdict.read::<VoteOf<S>>() {
                    self.tally.uncount(verdict, vote.weight);
                    self.trouble.subtract(verdict);
                }
                self.votes.uncount(at);
                expired.votes += 1;
            }
        }
        if self
            .override_
            .as_deref()
            .is_some_and(|o| o.expires_at_ms.is_some_and(|at| at <= now_ms))
        {
            self.override_ = None;
        }
        if self
            .acknowledgement
            .as_deref()
            .is_some_and(|a| a.expires_at_ms.is_some_and(|at| at <= now_ms))
        {
            self.acknowledgement = None;
            expired.note = true;
        }
        if self
            .silence
            .as_deref()
            .is_some_and(|s| s.expires_at_ms <= now_ms)
        {
            self.silence = None;
            expired.note = true;
        }
        self.expire_release(freshness_ms, now_ms);
        expired
    }

    /// The earliest expiry of a vote, a check, the grace period, a release, the override, the acknowledgement or the silence, in ms since 1970.
    #[must_use]
    pub fn first_expiry_ms(&self, freshness_ms: i64) -> Option<i64> {
        let votes = (0..self.votes.len())
            .filter(|at| self.checks.is_none() || !self.has_checks_of(self.votes.get(*at).agent))
            .map(|at| self.votes.head(at))
            .filter(|vote| vote.counted)
            .map(|vote| vote.expiry_ms(freshness_ms))
            .min();
        let checks = self.checks.as_ref().and_then(|checks| {
            let expiries = checks
                .iter()
                .map(|(_, check)| check.expiry_ms(freshness_ms));
            expiries.min()
        });
        let override_ = self.override_.as_ref().and_then(|o| o.expires_at_ms);
        let acknowledgement = self.acknowledgement.as_ref();
        let acknowledgement = acknowledgement.and_then(|a| a.expires_at_ms);
        let silence = self.silence.as_ref().map(|s| s.expires_at_ms);
        let grace = self.grace.as_ref().and_then(|grace| grace.first_end_ms());
        let release = self.release_expiry_ms(freshness_ms);
        let all = [
            votes,
            checks,
            grace,
            release,
            override_,
            acknowledgement,
            silence,
        ];
        all.into_iter().flatten().min()
    }

    /// Decides the state again. Returns `None` if the new state need not be published. It must be published if the
    /// verdict or its basis has changed, if an operator's command has changed something, or if `note_expired` (see
    /// [`Expired::note`]). Without an incident, an acknowledgement ends when the verdict changes.
    #[inline(always)]
    pub(crate) fn decide(
        &mut self,
        scenario: Judge<'_, S>,
        cause: Cause,
        now_ms: i64,
        note_expired: bool,
    ) -> Option<Replaced> {
        let (mut verdict, mut basis) = match &self.override_ {
            Some(override_) => (Some(override_.verdict), Basis::Override),
            None => stored_parts(self.vote_without_hold(scenario, now_ms)),
        };
        let may_stay = cause != Cause::Override && !note_expired;
        if self.has_state(verdict, basis) && may_stay {
            return None;
        }
        // A hold can only prevent a change, so the many reports that change nothing need not look at it.
        if !scenario.held_verdicts().is_empty() && self.override_.is_none() {
            (verdict, basis) = stored_parts(self.vote(scenario, now_ms));
            if self.has_state(verdict, basis) && may_stay {
                return None;
            }
        }
        let before = self.current.as_ref();
        if self.incident.is_none() && before.is_some_and(|c| c.verdict != verdict) {
            self.acknowledgement = None;
        }
        let now = CurrentState {
            verdict,
            previous: before.map(|c| c.verdict),
            basis,
            cause,
            since_ms: now_ms,
            version: before.map_or(0, |c| c.version) + 1,
        };
        Some(Replaced(self.current.replace(now)))
    }

    #[inline(always)]
    fn has_state(&self, verdict: Option<u8>, basis: Basis) -> bool {
        let current = self.current.as_ref();
        current.is_some_and(|current| current.verdict == verdict && current.basis == basis)
    }

    /// What the votes decide, whatever an operator has set. This includes an alarm that earlier votes have raised, if it is held.
    pub(crate) fn vote(&self, scenario: Judge<'_, S>, now_ms: i64) -> Decision<S::Verdict> {
        let voted = self.vote_without_hold(scenario, now_ms);
        if scenario.held_verdicts().is_empty() {
            return voted;
        }
        self.apply_hold(&scenario, voted)
    }

    #[inline(always)]
    fn vote_without_hold(&self, scenario: Judge<'_, S>, now_ms: i64) -> Decision<S::Verdict> {
        let fresh = self.fresh_vote(scenario, now_ms);
        match self.grace {
            None => fresh,
            Some(_) => self.kept_decision(scenario, fresh, now_ms).unwrap_or(fresh),
        }
    }

    #[inline(always)]
    pub(crate) fn fresh_vote(&self, scenario: Judge<'_, S>, now_ms: i64) -> Decision<S::Verdict> {
        if self.has_had_events()
            && let Some(decision) = self.decide_with_events(&self.case(scenario, now_ms))
        {
            return self.unless_agents_are_missed(decision, scenario, now_ms);
        }
        match scenario.decide_case(&self.case(scenario, now_ms)) {
            Decision::NoQuorum if !scenario.is_normal_without_votes() => Decision::NoQuorum,
            decision @ Decision::Verdict(_) => {
                self.unless_agents_are_missed(decision, scenario, now_ms)
            }
            _ if !self.votes.has_counted() => self.without_votes(&scenario),
            undecided => undecided,
        }
    }

    /// The decision without any fresh votes, if the scenario has no verdict for that. It is never a tie.
    #[cold]
    fn without_votes(&self, scenario: &S) -> Decision<S::Verdict> {
        // The trouble may be the reason for the agents' absence.
        if !scenario.is_normal_without_votes()
            || self
                .incident
                .as_deref()
                .is_some_and(|open| open.phase != Phase::Calm && !open.agents.is_empty())
        {
            return Decision::NoQuorum;
        }
        Decision::normal()
    }

    /// Computes the parts of the state that are not stored. They are left out while the scenario cannot read all fresh
    /// reports, because they could be wrong.
    #[inline]
    pub(crate) fn explain(
        &self,
        scenario: Judge<'_, S>,
        object_id: &str,
        now_ms: i64,
    ) -> Explanation {
        if self.awaits_schema(scenario) {
            return Explanation::default();
        }
        let fields = panics::catch(|| scenario.fields(object_id, &self.case(scenario, now_ms)));
        let explanation = match self.describe_hold(&scenario) {
            Some(hold) => self.explain_hold(hold, scenario, now_ms),
            None => self.explain_verdict(scenario, now_ms),
        };
        Explanation {
            fields: fields.ok().filter(|fields| !fields.is_empty()),
            ..explanation
        }
    }

    /// Begins with the description of a `hold`. The usual explanation follows only if the fresh votes give the same verdict.
    #[cold]
    fn explain_hold(&self, hold: String, scenario: Judge<'_, S>, now_ms: i64) -> Explanation {
        let (verdict, basis) = stored_parts(self.fresh_vote(scenario, now_ms));
        let current = self.current.as_ref();
        let current = current.filter(|_| self.has_state(verdict, basis));
        let why = match current.and_then(|current| self.why(current, scenario, now_ms)) {
            Some(votes) => format!("{hold}; {votes}"),
            None => hold,
        };
        Explanation {
            why: Some(why),
            ..Explanation::default()
        }
    }

    /// Does the scenario read reports, and is the schema of a fresh one still unknown?
    #[inline(always)]
    pub(crate) fn awaits_schema(&self, scenario: Judge<'_, S>) -> bool {
        S::READS_REPORTS
            && self
                .votes
                .iter()
                .any(|vote| vote.counted && scenario.awaits_schema_of(&vote))
    }

    /// Explains the verdict, unless an operator has set it.
    #[inline]
    fn explain_verdict(&self, scenario: Judge<'_, S>, now_ms: i64) -> Explanation {
        let Some(current) = self
            .current
            .as_ref()
            .filter(|one| one.basis != Basis::Override)
        else {
            return Explanation::default();
        };
        let kept_until_ms = self
            .grace
            .as_deref()
            .filter(|_| self.vote(scenario, now_ms) != self.fresh_vote(scenario, now_ms))
            .and_then(parts::GracePeriod::last_end_ms);
        let why = match kept_until_ms {
            Some(_) => Some(KEPT.to_owned()),
            None => self.why(current, scenario, now_ms),
        };
        Explanation {
            why,
            kept_until_ms,
            ..Explanation::default()
        }
    }

    /// The explanation in a state: the scenario's reason for the verdict, the events behind it, and the votes that are
    /// missing or do not count.
    #[inline]
    fn why(&self, current: &CurrentState, scenario: Judge<'_, S>, now_ms: i64) -> Option<String> {
        let verdict = current.verdict.and_then(verdict_at::<S::Verdict>);
        let why = panics::catch(|| scenario.why(&self.case(scenario, now_ms), verdict));
        let mut why = why.unwrap_or_default();
        if let Some(why) = &mut why {
            why.truncate(why.floor_char_boundary(MAX_WHY_BYTES));
        }
        if self.checks.is_some()
            && let Some(events) = self.describe_events()
        {
            why = Some(why.map_or_else(String::new, |why| why + "; ") + &events);
        }
        if verdict.is_none()
            && let Some(silence) = self.describe_absence()
        {
            why = Some(why.map_or_else(String::new, |why| why + "; ") + &silence);
        }
        match &self.exclusions {
            Some(exclusions) => Some(exclusions.explain(why)),
            None => why,
        }
    }

    /// See [`Scenario::total`].
    #[inline(always)]
    pub(crate) fn total(&self, scenario: Judge<'_, S>, now_ms: i64) -> Option<f64> {
        scenario.total(&self.case(scenario, now_ms))
    }

    #[inline(always)]
    pub(crate) fn case<'c>(&'c self, scenario: Judge<'c, S>, now_ms: i64) -> Case<'c, S> {
        Case {
            tally: &self.tally,
            previous: self.previous(),
            now_ms,
            freshness_ms: scenario.freshness_ms(),
            votes: &self.votes,
            checks: self.checks.as_deref(),
            has_trouble: !self.trouble.is_empty(),
            judge: scenario,
        }
    }

    fn previous(&self) -> Option<Previous<S::Verdict>> {
        let current = self.current.as_ref()?;
        Some(Previous {
            verdict: current.verdict.and_then(verdict_at::<S::Verdict>),
            since_ms: self.verdict_since_ms()?,
        })
    }

    /// Since when the object has had its verdict, in ms since 1970. `None` before the first decision.
    #[must_use]
    #[inline]
    pub fn verdict_since_ms(&self) -> Option<i64> {
        verdict_since_ms(self.current.as_ref(), self.history.as_deref())
    }

    /// Replaces the history by the current state, whose verdict has lasted since `verdict_since_ms`.
    pub(crate) fn set_verdict_since(&mut self, verdict_since_ms: i64) {
        self.history = self
            .current
            .as_ref()
            .map(|current| TransitionHistory::only(current, verdict_since_ms));
    }

    /// Makes the verdict count as new from `now_ms` on.
    pub(crate) fn restart_verdict(&mut self, now_ms: i64) {
        if let Some(history) = &mut self.history {
            history.verdict_since_ms = now_ms;
        }
    }

    /// Adds the last transition to the history.
    pub(crate) fn remember(&mut self, replaced: &Replaced, command: Option<HistoryCommand>) {
        if let Some(now) = &self.current {
            TransitionHistory::add(&mut self.history, replaced.0.as_ref(), now, command);
        }
    }

    /// Ends the override if it only dismisses the alarm of an incident.
    pub(crate) fn end_dismissal(&mut self) {
        self.override_.take_if(|set| set.ends_with_incident);
    }

    /// Is the current verdict normal? `false` if it is undetermined, or if there is no state yet.
    #[must_use]
    pub fn is_normal(&self) -> bool {
        let verdict = self.current.as_ref().and_then(|current| current.verdict);
        is_normal(verdict.and_then(verdict_at::<S::Verdict>))
    }

    /// Was the present alarm already published at `at_ms`?
    pub(crate) fn had_alarm_at(&self, at_ms: i64) -> bool {
        let since_ms = self.current.as_ref().map(|current| current.since_ms);
        self.is_alarm_by_votes() && since_ms <= Some(at_ms)
    }

    /// Has the scenario decided on a verdict that is not normal?
    #[must_use]
    pub fn is_alarm_by_votes(&self) -> bool {
        let current = self.current.as_ref();
        current.is_some_and(|current| current.verdict.is_some() && current.basis == Basis::Votes)
            && !self.is_normal()
    }

    /// The silence in the object's state: its own or one for a pattern, whichever ends later.
    #[inline]
    pub(crate) fn silence_in_force(&self) -> Option<&Silence> {
        let by_pattern = self.schedule.as_ref().and_then(|one| one.active.as_ref());
        let both = by_pattern.into_iter().chain(self.silence.as_deref());
        both.max_by_key(|one| one.expires_at_ms)
    }

    /// The details of the open incident.
    #[inline(always)]
    pub(crate) fn incident_details(&self) -> Option<&IncidentDetails> {
        self.incident.as_ref()?.details.as_ref()
    }

    /// Does the object exist only because it was silenced? Then it has no state.
    #[must_use]
    pub fn is_only_silenced(&self) -> bool {
        self.silence.is_some() && self.has_nothing_else()
    }

    /// Does the object have no data, so that it can be removed?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.silence.is_none() && self.has_nothing_else()
    }

    fn has_nothing_else(&self) -> bool {
        self.current.is_none() && self.override_.is_none() && self.votes.len() == 0
    }

    /// The tally; for tests that compare it with a full recount.
    #[must_use]
    pub fn tally(&self) -> &S::Tally {
        &self.tally
    }
}

/// The state that a decision has replaced, if there was one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replaced(Option<CurrentState>);

fn verdict_since_ms(
    current: Option<&CurrentState>,
    history: Option<&TransitionHistory>,
) -> Option<i64> {
    let since_ms = current?.since_ms;
    Some(history.map_or(since_ms, |history| history.verdict_since_ms))
}

impl<S: Scenario> Object<S> {
    pub(crate) fn new(threshold: TroubleThreshold) -> Self {
        let mut object = Self::default();
        object.trouble.threshold = threshold;
        object
    }

    /// A row has no threshold, so call this after decoding.
    pub(crate) fn set_threshold(&mut self, threshold: TroubleThreshold) {
        if self.trouble.threshold != threshold {
            let fresh = self.votes.iter().filter(|vote| vote.counted);
            self.trouble.recount(
                threshold,
                fresh.filter_map(|vote| vote.verdict.read::<VoteOf<S>>()),
            );
        }
    }

    /// Does this vote report trouble? A vote that only another release knows does not.
    pub(crate) fn is_trouble(&self, vote: StoredValue) -> bool {
        let vote = vote.read::<VoteOf<S>>();
        vote.is_some_and(|vote| self.trouble.threshold.is_reached_by(vote))
    }

    /// The vote of a check whose trouble has ended: the first normal verdict, or 0 for numbers.
    pub(crate) fn normal_vote(&self) -> Option<StoredValue> {
        let mut votes = (0..=u8::MAX).map(StoredValue::from);
        votes.find(|vote| vote.read::<VoteOf<S>>().is_some() && !self.is_trouble(*vote))
    }
}

/// The verdict and the basis of a decision, as a row stores them.
#[inline(always)]
fn stored_parts<V: Verdict>(decision: Decision<V>) -> (Option<u8>, Basis) {
    let (verdict, basis) = decision.parts();
    (verdict.map(verdict_index), basis)
}

/// Is this verdict normal? `None` means undetermined, which is not normal.
pub(crate) fn is_normal<V: Verdict>(verdict: Option<V>) -> bool {
    verdict.is_some_and(|verdict| verdict.severity() == Severity::Normal)
}

/// The index of a verdict in [`Verdict::ALL`].
#[must_use]
pub fn verdict_index<V: Verdict>(verdict: V) -> u8 {
    verdict.to_index()
}

/// The verdict at this index of [`Verdict::ALL`].
#[must_use]
pub fn verdict_at<V: Verdict>(index: u8) -> Option<V> {
    V::from_index(index)
}

/// The bytes of a report, from its `parts`, for an imagined or awaited vote. They are left out unless the scenario reads them.
pub(crate) fn report_for<S: Scenario>(parts: &[&[u8]]) -> Vec<u8> {
    match S::READS_REPORTS {
        true => parts.concat(),
        false => Vec::new(),
    }
}

/// Orders checks: verdicts by their severity and then by their index, and numbers by their value.
pub(crate) fn seriousness<S: Scenario>(check: &Check) -> (bool, Option<Severity>, i64) {
    (
        check.is_trouble,
        verdict_of::<S>(check.vote).map(S::Verdict::severity),
        check.vote.rank::<VoteOf<S>>(),
    )
}

/// The verdict of this vote; `None` for a number.
fn verdict_of<S: Scenario>(vote: StoredValue) -> Option<S::Verdict> {
    let vote = vote
        .read::<VoteOf<S>>()
        .filter(|vote| vote.number().is_none())?;
    S::Verdict::named(&vote.label())
}

/// Is this vote for a routine verdict? Such a vote reports no trouble.
pub(crate) fn is_routine<S: Scenario>(vote: StoredValue) -> bool {
    verdict_of::<S>(vote).is_some_and(S::Verdict::is_routine)
}

/// The name of the verdict at this index.
pub(crate) fn verdict_name<S: Scenario>(index: Option<u8>) -> &'static str {
    index
        .and_then(verdict_at::<S::Verdict>)
        .map_or(UNDETERMINED, |verdict| verdict.name())
}
