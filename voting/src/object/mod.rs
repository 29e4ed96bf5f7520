//! The state of one object: the latest report of each agent, the tally of fresh votes, what operators have set, the
//! evidence, the incident, and the decision. This code is pure.

use std::borrow::Cow;

use common::{
    kafka::topics::LARGEST_RECORD_BYTES,
    schema::{
        Acknowledgement, Basis, Cause, Evidence, Incident, IncidentDetails, Phase, Severity,
        Silence, UNDETERMINED, Verdict,
    },
};
use serde::{Deserialize, Serialize};

use crate::{
    agents::changes::ChangeId,
    object::history::{HistoryCommand, TransitionHistory},
    scenario::{Case, Previous, Scenario, VoteOf, VoteValue, judge::Judge},
    silences::SilenceSchedule,
    votes::{
        AnyTally as _, StoredValue, Votes,
        checks::{AgentChecks, Check, Checks},
        first_report::{AlarmVotes, TroubleThreshold},
        past::PastFindings,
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
    /// Is it a dismissal, which hides no other alarm than that of the open incident? Rows have this in a section of its own.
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
    /// `None` unless an alarm is held, or was dismissed.
    pub(crate) hold: Option<Box<parts::AlarmHold>>,
    /// `None` unless findings are kept for late ones, or were left out.
    pub(crate) past: Option<Box<PastFindings>>,
    pub(crate) tally: S::Tally,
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
            past: None,
            tally: S::Tally::empty(),
        }
    }
}

impl<S: Scenario> Object<S> {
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

    /// The incident, unless its problem is known to be over.
    #[inline]
    pub(crate) fn unresolved_incident(&self) -> Option<&Incident> {
        let incident = self.incident.as_deref();
        incident.filter(|open| !matches!(open.phase, Phase::Calm | Phase::Over))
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

impl<S: Scenario> Object<S> {
    /// Each problem report that counts, with its agent. A plain vote is a check without a name.
    pub(crate) fn problems(&self) -> impl Iterator<Item = (&str, Cow<'_, Check>)> {
        let votes = self.votes.iter();
        let troubled = votes.filter(|vote| vote.counted && self.is_trouble(vote.verdict));
        troubled.flat_map(|vote| {
            let agent = self.checks.as_ref().and_then(|all| all.of(vote.agent));
            let open = agent.into_iter().flat_map(AgentChecks::open);
            let plain = agent.is_none().then(|| Check {
                report: vote.report.concat(),
                ..self.plain_check(&vote)
            });
            let checks = open.map(Cow::Borrowed).chain(plain.map(Cow::Owned));
            checks.map(move |check| (vote.agent_id(), check))
        })
    }
}

/// The state that a decision has replaced, if there was one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replaced(pub(crate) Option<CurrentState>);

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
pub(crate) fn report_for<S: Scenario>(scenario: &S, parts: &[&[u8]]) -> Vec<u8> {
    match scenario.reads_reports() {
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
