//! Of the events of one check and second, keeps only as many as its threshold.

use std::cmp::Reverse;

use common::schema::events::EventSummary;
use xxhash_rust::xxh3::xxh3_64;

use super::Reduced;
use crate::read::vote::Vote;

/// An event with the index of its item.
type PlacedEvent = (usize, Box<Vote>);

/// Who reduces events.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Each agent's events stay apart, and those that are left out go into a summary.
    Hook,
    /// A backtest counts the traffic by itself. If edges count together, they are reduced together, so that the result does not
    /// depend on which edge has seen what.
    Backtest { counts_together: bool },
}

impl Purpose {
    /// Equal for the events that are reduced together.
    fn group(self, vote: &Vote) -> impl Ord {
        let agent = match self {
            Self::Backtest {
                counts_together: true,
            } => "",
            _ => vote.agent(),
        };
        let within_ms = vote.event.as_ref().map(|event| event.within_ms);
        (vote.object(), vote.check(), agent, within_ms, vote.second())
    }
}

/// Reduces the votes of a backtest, and returns the oldest first.
pub fn reduce_by_time(votes: Vec<Vote>, counts_together: bool) -> Vec<Vote> {
    let (events, mut kept): (Vec<_>, Vec<_>) =
        votes.into_iter().partition(|vote| vote.event.is_some());
    let events = events.into_iter().map(Box::new).enumerate().collect();
    let reduced = reduce(events, Purpose::Backtest { counts_together });
    kept.extend(reduced.into_iter().map(|(_, vote)| *vote));
    kept.sort_by_cached_key(|vote| vote.observed_ms);
    kept
}

/// Reduces the events of a hook. Those of a slot swap their places so that the oldest comes first. Those from the future stay apart,
/// so that their refusals name the right items.
pub(super) fn reduce_in_place(items: &mut [Reduced], arrived_ms: i64) {
    let mut events = Vec::new();
    for (index, item) in items.iter_mut().enumerate() {
        if let Ok(place) = item
            && let Some(vote) = place.take_if(|vote| vote.event.is_some())
        {
            events.push((index, Box::new(vote)));
        }
    }
    let now = arrived_ms / 1_000;
    let may_swap =
        |a: &Vote, b: &Vote| a.slot == b.slot && a.second().max(now) == b.second().max(now);
    for swapping in split(reduce(events, Purpose::Hook), may_swap) {
        let (mut places, kept): (Vec<_>, Vec<_>) = swapping.into_iter().unzip();
        places.sort_unstable();
        for (index, vote) in places.into_iter().zip(kept) {
            items[index] = Ok(Some(*vote));
        }
    }
}

/// Returns the events that stay: check by check, and in each the oldest first.
fn reduce(mut events: Vec<PlacedEvent>, purpose: Purpose) -> Vec<PlacedEvent> {
    events.sort_by(|(_, a), (_, b)| purpose.group(a).cmp(&purpose.group(b)));
    let seconds = split(events, |a, b| purpose.group(a) == purpose.group(b));
    seconds
        .flat_map(|events| reduce_second(events, purpose))
        .collect()
}

/// Splits events into the runs of those that belong together.
fn split(
    events: Vec<PlacedEvent>,
    belong_together: impl Fn(&Vote, &Vote) -> bool,
) -> impl Iterator<Item = Vec<PlacedEvent>> {
    let mut events = events.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut run = vec![events.next()?];
        while let Some(next) = events.next_if(|(_, next)| belong_together(&run[0].1, next)) {
            run.push(next);
        }
        Some(run)
    })
}

/// Reduces the events of one check and second. The oldest one that stays gets the summary of all.
fn reduce_second(mut events: Vec<PlacedEvent>, purpose: Purpose) -> Vec<PlacedEvent> {
    number_equal_lines(&mut events);
    let details = events.iter().filter_map(|(_, vote)| vote.details());
    let summary = (purpose == Purpose::Hook).then(|| EventSummary::of_attacks(details));
    keep_newest(&mut events, |(_, vote)| vote);
    if let Some(((_, first), summary)) = events.first_mut().zip(summary) {
        first.set_summary(&summary);
    }
    events
}

/// Equal lines are different requests. A repeated batch numbers them in the same way.
fn number_equal_lines(events: &mut [PlacedEvent]) {
    let mut copies = foldhash::HashMap::<u64, u64>::default();
    let events = events
        .iter_mut()
        .filter_map(|(_, vote)| vote.event.as_mut());
    for event in events.filter(|event| !event.has_unique_id) {
        let earlier = copies.entry(event.details.id).or_default();
        event.details.id ^= *earlier << 32;
        *earlier += 1;
    }
}

/// Keeps the newest distinct events up to their threshold, the oldest first, and gives them their sequence numbers.
pub(super) fn keep_newest<T>(events: &mut Vec<T>, vote_of: impl Fn(&mut T) -> &mut Vote) {
    let thresholds = events
        .iter_mut()
        .filter_map(|one| Some(vote_of(one).event.as_ref()?.needed));
    let needed = usize::from(thresholds.max().unwrap_or(0));
    let keyed = events.drain(..).map(|mut one| {
        let vote = vote_of(&mut one);
        (vote.observed_ms, identity(vote), one)
    });
    let mut keyed = Vec::from_iter(keyed);
    keyed.sort_by_key(|(observed_ms, identity, _)| Reverse((*observed_ms, *identity)));
    let mut seen = foldhash::HashSet::default();
    for (_, identity, mut one) in keyed {
        if seen.len() < needed && seen.insert(identity) {
            vote_of(&mut one).more_fields.set("sequence", identity);
            events.push(one);
        }
    }
    events.reverse();
}

/// A hash of the event's key, or else its id. It has 53 bits, because JavaScript reads no more of a number.
fn identity(vote: &Vote) -> Option<u64> {
    let details = &vote.event.as_ref()?.details;
    Some(
        details
            .key
            .as_ref()
            .map_or(details.id, |key| xxh3_64(key.as_bytes()))
            >> 11,
    )
}
