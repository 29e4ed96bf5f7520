//! Leaves out the votes of a body that would change nothing, a few thousand at a time.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    hash::BuildHasher as _,
};

use common::schema::events::EventSummary;
use xxhash_rust::xxh3::xxh3_64;

use super::{HookRequest, MappedBody, Mapping, Mappings, NoVote, Rank, ReportFields, Vote};
use crate::objects::ingest::CHUNK_ITEMS;

/// What an item means: `None` if it is skipped, or what is wrong with it.
pub(crate) type Mapped<T> = Result<Option<T>, String>;

/// Orders the votes for one slot: by their rank, then by their end. Of equal votes, the first in the body wins.
type Seriousness = (Rank, Option<i64>, Reverse<usize>);

impl Mappings {
    /// Passes what each item of a body means to `on_report`, in their order.
    pub(crate) fn reports(
        &self,
        mapping: &Mapping,
        body: &str,
        request: &HookRequest<'_>,
        on_report: &mut dyn FnMut(Mapped<ReportFields>),
    ) -> MappedBody {
        let mut reducer = Reducer {
            all: self,
            mapping,
            arrived_ms: request.arrived_ms,
            on_report,
            count: 0,
            chunk: Vec::new(),
            most_serious: HashMap::new(),
        };
        let mapped = self.votes(mapping, body, request, &mut |vote| reducer.add(vote));
        reducer.pass_on();
        mapped
    }
}

struct Reducer<'r> {
    all: &'r Mappings,
    mapping: &'r Mapping,
    arrived_ms: i64,
    on_report: &'r mut dyn FnMut(Mapped<ReportFields>),
    /// The number of items so far.
    count: usize,
    /// The items that have not been passed on yet.
    chunk: Vec<Mapped<Vote>>,
    /// For the hash of each slot: the rank and the validity of its most serious vote so far, and the number of its item.
    most_serious: HashMap<u64, Seriousness>,
}

impl Reducer<'_> {
    fn add(&mut self, vote: Result<Vote, NoVote>) {
        self.chunk.push(match vote {
            Err(NoVote::Refused(why)) => Err(why),
            other => Ok(other.ok()),
        });
        self.count += 1;
        if self.chunk.len() == CHUNK_ITEMS {
            self.pass_on();
        }
    }

    fn pass_on(&mut self) {
        if self.mapping.events.is_some() {
            reduce_events(&mut self.chunk, self.arrived_ms);
        } else if self.mapping.time.is_none() {
            self.keep_the_most_serious();
        }
        for vote in self.chunk.drain(..) {
            (self.on_report)(vote.map(|vote| vote.map(|vote| vote.fields)));
        }
    }

    /// If a body has several votes for one slot, keeps the most serious one. Among equals, it keeps the one that is valid
    /// for the longest time, and then the first. A vote in an earlier chunk is replaced by the later report.
    fn keep_the_most_serious(&mut self) {
        let first = self.count - self.chunk.len();
        for (slot, rank) in self
            .chunk
            .iter()
            .zip(first..)
            .filter_map(|(vote, number)| slot_and_rank(self.all, vote, number))
        {
            let known = self.most_serious.entry(slot).or_insert(rank);
            *known = rank.max(*known);
        }
        for (vote, number) in self.chunk.iter_mut().zip(first..) {
            if slot_and_rank(self.all, vote, number)
                .is_some_and(|(slot, rank)| self.most_serious[&slot] != rank)
            {
                *vote = Ok(None);
            }
        }
    }
}

fn slot_and_rank(all: &Mappings, vote: &Mapped<Vote>, number: usize) -> Option<(u64, Seriousness)> {
    let vote = vote.as_ref().ok()?.as_ref()?;
    Some((
        all.hasher.hash_one(&vote.slot),
        (vote.rank, vote.valid_until_ms, Reverse(number)),
    ))
}

/// Of each slot and second, keeps as many events as the threshold. The events of a slot swap their places so that the oldest
/// comes first. Those from the future stay apart, so that their refusals name the right items.
pub(crate) fn reduce_events(votes: &mut [Mapped<Vote>], arrived_ms: i64) {
    let mut slots = HashMap::<_, BTreeMap<_, Vec<_>>>::new();
    for (index, place) in votes.iter_mut().enumerate() {
        if let Some(vote) = place
            .as_mut()
            .ok()
            .and_then(|place| place.take_if(|vote| vote.event.is_some()))
        {
            let second = vote.observed_ms.div_euclid(1_000);
            let seconds = slots
                .entry((vote.slot.clone(), second.max(arrived_ms / 1_000)))
                .or_default();
            seconds.entry(second).or_default().push((index, vote));
        }
    }
    for seconds in slots.into_values() {
        let (mut places, kept): (Vec<_>, Vec<_>) =
            seconds.into_values().flat_map(newest_distinct).unzip();
        places.sort_unstable();
        for (index, vote) in places.into_iter().zip(kept) {
            votes[index] = Ok(Some(vote));
        }
    }
}

/// The newest distinct events up to their threshold, the oldest first. That one gets the summary of all.
fn newest_distinct(mut votes: Vec<(usize, Vote)>) -> Vec<(usize, Vote)> {
    // Equal lines are different requests. A repeated batch numbers them in the same way.
    let mut copies = HashMap::<u64, u64>::new();
    for event in votes.iter_mut().filter_map(|(_, vote)| vote.event.as_mut()) {
        let earlier = copies.entry(event.details.id).or_default();
        event.details.id ^= *earlier << 32;
        *earlier += 1;
    }
    let events = votes.iter().filter_map(|(_, vote)| vote.event.as_ref());
    let needed = events
        .clone()
        .map(|event| event.needed.into())
        .max()
        .unwrap_or(0);
    let has_window = events.clone().any(|event| event.has_window);
    let summary = has_window.then(|| EventSummary::of(events.map(|event| &event.details)));

    votes.sort_by_cached_key(|(_, vote)| Reverse((vote.observed_ms, identity(vote))));
    let mut seen = HashSet::new();
    votes.retain(|(_, vote)| seen.len() < needed && seen.insert(identity(vote)));
    votes.reverse();
    for (_, vote) in &mut votes {
        vote.fields
            .insert("sequence".to_owned(), identity(vote).into());
    }
    if let Some(((_, first), summary)) = votes.first_mut().zip(summary) {
        first
            .fields
            .insert("event_summary".to_owned(), summary.encode().into());
    }
    votes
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
