//! Proposes the times at which a report of trouble was processed, if it has waited in Kafka.
//!
//! Trouble that is more than a minute old ends one grace period after it was processed, at the earliest (see
//! [`Validity::of`](crate::voting::votes::checks::Validity::of)). So each ms has another effect, and the search cannot try
//! them all. It tries those to which the published states point.

use common::schema::{Cause, State};

use super::{super::machine::AnnouncedEnd, InputRecord, PublishedState, Search};
use crate::voting::{
    scenario::general::Scenario,
    votes::checks::{SUSPICIOUS_AGE_MS, grace_ms},
};

/// No more delays are tried at a position that has this number of nodes.
pub(super) const MAX_NODES: usize = 200;

/// The times to try for a record, besides the earliest one.
#[derive(Default)]
pub(super) struct Delays {
    /// The most likely time is first.
    pub(super) times: Vec<i64>,
    /// Do the times come from the published end of the trouble? Then they are more likely than the earliest one.
    pub(super) are_shown: bool,
}

impl<S: Scenario> Search<'_, S> {
    /// The delays of `input` that end by `by_ms`.
    pub(super) fn delays(&self, input: &InputRecord, by_ms: i64) -> Delays {
        let end = self
            .timing
            .tries_delays
            .then(|| self.machine.announced_end(input));
        let Some(end) = end.flatten() else {
            return Delays::default();
        };
        let freshness_ms = self.machine.longest_freshness_ms();
        let last_ms = by_ms
            .min(end.observed_at_ms.saturating_add(SUSPICIOUS_AGE_MS.end))
            .saturating_add(grace_ms(end.observed_at_ms, end.until_ms))
            .saturating_add(freshness_ms + self.tolerance.late_ms);
        let states = self.past.states;
        let first = states.partition_point(|state| state.at_ms() < end.observed_at_ms);
        let states = self.past.before.into_iter().chain(&states[first..]);
        let states = states.take_while(|state| state.at_ms() <= last_ms);
        let mut delays = times(
            &end,
            states.filter_map(PublishedState::state),
            freshness_ms,
            by_ms,
        );
        delays.times.retain(|at_ms| *at_ms > input.written_ms);
        delays
    }
}

fn times<'s>(
    end: &AnnouncedEnd,
    states: impl Iterator<Item = &'s State>,
    freshness_ms: i64,
    by_ms: i64,
) -> Delays {
    let grace_ms = grace_ms(end.observed_at_ms, end.until_ms);
    let first_ms = end.observed_at_ms.saturating_add(SUSPICIOUS_AGE_MS.start);
    let (mut shown, mut expired, mut still_open) = (Vec::new(), Vec::new(), None);
    for state in states {
        let mut votes = state.votes.iter();
        match votes.find(|vote| vote.agent_id == end.agent_id && vote.sequence == end.sequence) {
            // The trouble had not ended yet.
            Some(vote) if vote.observed_at_ms == end.observed_at_ms => {
                let at_ms = state.since_ms.saturating_sub(grace_ms - 1).max(first_ms);
                still_open = (state.since_ms >= end.until_ms).then_some(at_ms);
            }
            // The end has become a vote, which has its time.
            Some(vote) => shown.push(vote.observed_at_ms.saturating_sub(grace_ms)),
            // That vote may just have expired.
            None if state.cause == Cause::Expiry => {
                expired.push(state.since_ms.saturating_sub(grace_ms + freshness_ms));
            }
            None => {}
        }
    }
    let is_possible = |at_ms: &i64| (first_ms..=by_ms).contains(at_ms);
    let mut times = Vec::from_iter(shown.into_iter().filter(is_possible));
    let are_shown = !times.is_empty();
    if !are_shown {
        let guesses = [by_ms].into_iter().chain(expired).chain(still_open);
        times.extend(guesses.filter(is_possible));
    }
    times.dedup();
    Delays { times, are_shown }
}
