//! The grace period after an outage, in which agents could not report.
//!
//! Votes expire as usual, so an expired vote never counts. But the object remembers the votes that it has lost to the outage.
//! Until their agents have had time to report again, it keeps its verdict, unless these votes would make no difference.
//!
//! While the copies for an object are behind, a record that has taken another way can overtake them. For that object, their lag is
//! an outage, too. So is the time in which the copier goes on without a partition, for all objects with copied votes.

use std::ops::Range;

use common::schema::VerdictReason;
use streams::task::{
    Original,
    clock::{LogClock, MAX_GAP_MS, remembered_until_ms},
};

use super::Ruling;
use crate::{
    agents::mutes::Mutes,
    object::{
        Object, is_routine,
        parts::{AwaitedVote, GracePeriod},
        report_for,
    },
    scenario::{Scenario, VoteOf, judge::Judge},
    votes::{
        Decision, Lifetimes, MAX_VOTES_BYTES, Opinion, Pace, StoredValue, Validity, checks::Check,
        validity::grace_ms,
    },
};

/// Maximum size of the awaited votes of an object, in bytes. It is enough for some thousand votes.
const MAX_BYTES: usize = MAX_VOTES_BYTES / 8;

impl GracePeriod {
    /// Upper limit for the size in memory and in a row, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let all = self.awaited.iter();
        all.map(|((agent_id, _), vote)| bytes(agent_id, &vote.check))
            .sum()
    }

    pub(crate) fn first_end_ms(&self) -> Option<i64> {
        self.awaited.values().map(|vote| vote.until_ms).min()
    }

    pub(crate) fn last_end_ms(&self) -> Option<i64> {
        self.awaited.values().map(|vote| vote.until_ms).max()
    }

    /// The last report about a check before the outage, if it is awaited.
    pub(crate) fn get(&self, agent_id: &str, check_id: &str) -> Option<&Check> {
        let key = (agent_id.to_owned(), check_id.to_owned());
        Some(&self.awaited.get(&key)?.check)
    }

    pub(crate) fn awaits_muted(&self, mutes: &Mutes, now_ms: i64) -> bool {
        self.awaited
            .keys()
            .any(|(agent, _)| mutes.until_ms(agent.as_bytes(), now_ms).is_some())
    }

    /// Stops waiting for some agents. Returns `true` if one of them had voted for trouble.
    pub(crate) fn exclude(&mut self, is_excluded: impl Fn(&str) -> bool) -> bool {
        let removed = self
            .awaited
            .extract_if(.., |(agent, _), _| is_excluded(agent));
        removed.filter(|(_, vote)| vote.check.is_trouble).count() > 0
    }
}

fn bytes(agent_id: &str, check: &Check) -> usize {
    agent_id.len() + check.id.len() + check.bytes()
}

/// A time in which reports could not reach an object. Times are in ms since 1970.
struct Interruption {
    time: Range<i64>,
    /// Votes that were observed before this time are awaited.
    covers_ms: i64,
    /// No wait ends before this time.
    earliest_end_ms: i64,
    /// A sensor does not report a finding again, so one is awaited only while its repeats may be waiting in a topic.
    covers_findings: bool,
}

impl Interruption {
    fn of_outage(time: Range<i64>) -> Self {
        Self {
            // The clock of the agent may be a little ahead.
            covers_ms: time.start + MAX_GAP_MS,
            earliest_end_ms: i64::MIN,
            covers_findings: false,
            time,
        }
    }

    fn of_copy_lag(time: Range<i64>) -> Self {
        Self {
            // Reports from this time arrive after it, and may expire before newer ones arrive.
            covers_ms: time.end,
            // While the lag goes on, each end of a wait costs a timer.
            earliest_end_ms: time.end.saturating_add(MAX_GAP_MS),
            covers_findings: false,
            time,
        }
    }

    fn of_missing_records(time: Range<i64>) -> Self {
        Self {
            // The next tick can prolong the time.
            earliest_end_ms: time.end.saturating_add(MAX_GAP_MS),
            covers_findings: true,
            ..Self::of_outage(time)
        }
    }

    /// Until when a vote is awaited: afterwards, its agent gets as much time as the vote was valid for.
    fn until_ms(&self, check: &Check, lifetimes: &Lifetimes) -> i64 {
        let valid_ms = match check.validity {
            Validity::EndsAt(end_ms) => grace_ms(check.observed_at_ms, end_ms),
            _ => check
                .expiry_ms(lifetimes)
                .saturating_sub(check.voted_at_ms()),
        };
        self.time
            .end
            .saturating_add(valid_ms)
            .clamp(self.earliest_end_ms, remembered_until_ms(&self.time))
    }
}

impl<S: Scenario> Object<S> {
    /// Begins to wait for the votes that expire now because of an outage. Call this before they are removed. `original` is set if
    /// a copy has brought the object to this time.
    #[inline]
    pub(crate) fn await_votes(
        &mut self,
        scenario: &S,
        lifetimes: &Lifetimes,
        clock: &LogClock,
        original: Option<Original>,
        now_ms: i64,
    ) {
        let outages = clock.outages_at(now_ms).cloned();
        let mut all = Vec::from_iter(outages.map(Interruption::of_outage));
        if self.may_lack_copies(original) {
            all.extend(clock.copy_lag_at(now_ms).map(Interruption::of_copy_lag));
        }
        if self.copies.is_some() {
            all.extend(
                clock
                    .missing_at(now_ms)
                    .cloned()
                    .map(Interruption::of_missing_records),
            );
        }
        if !all.is_empty() {
            self.await_votes_after(scenario, lifetimes, &all, now_ms);
        }
    }

    #[cold]
    fn await_votes_after(
        &mut self,
        scenario: &S,
        lifetimes: &Lifetimes,
        all: &[Interruption],
        now_ms: i64,
    ) {
        let mut grace = self.grace.take().unwrap_or_default();
        // The interruption may go on, or another one may have cut the grace period short.
        let last = all.iter().max_by_key(|one| one.time.end);
        for vote in grace.awaited.values_mut() {
            if let Some(last) = last.filter(|last| last.time.end > vote.resumed_ms) {
                vote.resumed_ms = last.time.end;
                vote.until_ms = vote.until_ms.max(last.until_ms(&vote.check, lifetimes));
            }
        }
        // If the decision depends on the time, votes lose their effect before they expire.
        let is_fading = scenario.decides_every_ms().is_some();
        let mut size = grace.bytes();
        for (agent_id, mut check) in self.counted_checks(scenario) {
            let is_finding = scenario.counts_findings() && check.is_alert();
            // A row has no pace for an awaited vote, so it gets the end that follows from the pace.
            if check.pace.max_absence_ms().is_some() {
                check.validity = Validity::SilentAt(check.expiry_ms(lifetimes));
            }
            check.pace = Pace::NONE;
            // A routine verdict, such as a ban, gets no grace period: an alarm that ends too early hides trouble, but a
            // ban that ends too late blocks a client.
            if check.validity != Validity::Freshness && is_routine::<S>(check.vote) {
                continue;
            }
            let is_lost = is_fading || check.expiry_ms(lifetimes) <= now_ms;
            let later = all.iter().filter(|one| {
                check.observed_at_ms < one.covers_ms && (one.covers_findings || !is_finding)
            });
            let ends = later.map(|one| (one.until_ms(&check, lifetimes), one.time.end));
            let Some((until_ms, resumed_ms)) = ends.max() else {
                continue;
            };
            let more = bytes(agent_id, &check);
            if is_lost && !check.has_ended() && until_ms > now_ms && size + more <= MAX_BYTES {
                let key = (agent_id.to_owned(), check.id.clone());
                grace.awaited.entry(key).or_insert_with(|| {
                    size += more;
                    AwaitedVote {
                        check,
                        resumed_ms,
                        until_ms,
                    }
                });
            }
        }
        self.grace = Some(grace);
    }

    /// Call this when a report was stored. A report from the time of the outage does not end the wait, because the
    /// agent had queued it, and will send newer ones next.
    #[cold]
    pub(crate) fn note_awaited(
        &mut self,
        scenario: &S,
        opinion: &Opinion<'_, VoteOf<S>>,
        check_id: &str,
        report: &[u8],
    ) {
        let Some(grace) = &mut self.grace else { return };
        let has_room = !scenario.reads_reports() || grace.bytes() + report.len() <= MAX_BYTES;
        let key = (opinion.agent_id.to_owned(), check_id.to_owned());
        match grace.awaited.get_mut(&key) {
            Some(vote) if opinion.observed_at_ms < vote.resumed_ms && has_room => {
                vote.check.report = report_for(scenario, &[report]);
                vote.check.vote = StoredValue::of(opinion.verdict);
                vote.check.weight = opinion.weight;
                vote.check.is_trouble = self.trouble.threshold.is_reached_by(opinion.verdict);
            }
            _ => drop(grace.awaited.remove(&key)),
        }
    }

    /// Stops waiting for the votes whose time is up. Returns `true` if trouble has turned out to have ended as announced.
    #[cold]
    pub(crate) fn end_grace(&mut self, now_ms: i64) -> bool {
        let Some(grace) = &mut self.grace else {
            return false;
        };
        for (_, vote) in grace
            .awaited
            .extract_if(.., |_, vote| vote.until_ms <= now_ms)
        {
            grace.has_trouble_ended |= matches!(vote.check.validity, Validity::EndsAt(_));
        }
        let has_trouble_ended = grace.has_trouble_ended;
        self.grace.take_if(|grace| grace.awaited.is_empty());
        has_trouble_ended
    }

    /// Keeps the present decision, unless the awaited votes would make no difference.
    #[inline(always)]
    pub(super) fn keep_after_outage(
        &self,
        ruling: Ruling<S::Verdict>,
        scenario: Judge<'_, S>,
        now_ms: i64,
    ) -> Ruling<S::Verdict> {
        if self.grace.is_some()
            && let Some(kept) = self.kept_decision(scenario, ruling.decision, now_ms)
        {
            return Ruling::new(kept, VerdictReason::KeptAfterOutage);
        }
        ruling
    }

    #[cold]
    fn kept_decision(
        &self,
        scenario: Judge<'_, S>,
        fresh: Decision<S::Verdict>,
        now_ms: i64,
    ) -> Option<Decision<S::Verdict>> {
        let grace = self
            .grace
            .as_ref()
            .filter(|grace| !grace.awaited.is_empty())?;
        let present = self
            .present_decision()
            .filter(|present| *present != fresh)?;
        let awaited = grace
            .awaited
            .iter()
            .map(|((id, _), vote)| (&**id, &vote.check));
        (self.decide_with(scenario, awaited, now_ms) != fresh).then_some(present)
    }

    /// Is a problem report of this check awaited?
    pub(crate) fn awaits_problem_of(&self, agent_id: &str, check_id: &str) -> bool {
        let awaited = self
            .grace
            .as_ref()
            .and_then(|grace| grace.get(agent_id, check_id));
        awaited.is_some_and(|check| check.is_trouble)
    }

    /// Is any problem report awaited?
    pub(crate) fn awaits_problem(&self) -> bool {
        self.awaited_problems().next().is_some()
    }

    /// The problem reports that have expired only because of an outage.
    pub(super) fn awaited_problems(&self) -> impl Iterator<Item = &Check> {
        let awaited = self.grace.iter().flat_map(|grace| grace.awaited.values());
        awaited
            .map(|vote| &vote.check)
            .filter(|check| check.is_trouble)
    }
}
