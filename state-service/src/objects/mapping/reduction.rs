//! Leaves out the votes of a body that would change nothing, a few thousand at a time.

use std::{
    cmp::Reverse,
    collections::{HashMap, VecDeque},
    hash::BuildHasher as _,
};

use common::schema::events::EventSummary;
use xxhash_rust::xxh3::xxh3_64;

use super::{HookRequest, MappedBody, Mapping, Mappings, NoVote, Rank, Vote};
use crate::objects::{fields::Fields, ingest::CHUNK_ITEMS};

/// What an item means: `None` if it is skipped, or what is wrong with it.
type Mapped<T> = Result<Option<T>, String>;

/// Orders the votes for one slot: by their rank, then by their end. Of equal votes, the first in the body wins.
type Seriousness = (Rank, Option<i64>, Reverse<usize>);

impl Mappings {
    /// Passes what each item of a body means to `on_report`, in their order. The reports that count requests take the places of
    /// skipped items, or else follow the items.
    pub(crate) fn reports(
        &self,
        mapping: &Mapping,
        body: &str,
        request: &HookRequest<'_>,
        on_report: &mut dyn FnMut(Mapped<Fields<'static>>),
    ) -> MappedBody {
        let mut reducer = Reducer {
            all: self,
            mapping,
            request,
            on_report,
            count: 0,
            chunk: Vec::new(),
            requests: VecDeque::new(),
            most_serious: HashMap::new(),
        };
        let mapped = self.votes(mapping, body, request, &mut |vote| reducer.add(vote));
        reducer.pass_on();
        reducer.pass_on_requests();
        mapped
    }
}

struct Reducer<'r> {
    all: &'r Mappings,
    mapping: &'r Mapping,
    request: &'r HookRequest<'r>,
    on_report: &'r mut dyn FnMut(Mapped<Fields<'static>>),
    /// The number of items so far.
    count: usize,
    /// The items that have not been passed on yet.
    chunk: Vec<Mapped<Vote>>,
    /// The votes in the check for requests that have not been passed on yet.
    requests: VecDeque<Vote>,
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
            self.sample_requests();
            reduce_events(&mut self.chunk, self.request.arrived_ms);
        } else if self.mapping.time.is_none() {
            self.keep_the_most_serious();
        }
        for vote in self.chunk.drain(..) {
            let vote = vote.map(|vote| vote.or_else(|| self.requests.pop_front()));
            (self.on_report)(vote.map(|vote| vote.map(|vote| self.all.report_of(vote))));
        }
        if self.requests.len() >= CHUNK_ITEMS {
            self.pass_on_requests();
        }
    }

    fn pass_on_requests(&mut self) {
        for vote in self.requests.drain(..) {
            (self.on_report)(Ok(Some(self.all.report_of(vote))));
        }
    }

    /// Counts the events of the chunk as requests, and leaves only the attacks in it.
    fn sample_requests(&mut self) {
        let Some(threshold) = self.request.given.requests else {
            return;
        };
        let votes = self.chunk.iter().flatten().flatten();
        self.requests.extend(threshold.sample(votes));
        for place in self.chunk.iter_mut().flatten() {
            place.take_if(|vote| vote.event.as_ref().is_some_and(|event| !event.is_attack));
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
fn reduce_events(votes: &mut [Mapped<Vote>], arrived_ms: i64) {
    let mut events = Vec::new();
    for (index, place) in votes.iter_mut().enumerate() {
        if let Ok(place) = place
            && let Some(vote) = place.take_if(|vote| vote.event.is_some())
        {
            events.push((index, Box::new(vote)));
        }
    }
    events.sort_by(|(_, a), (_, b)| (&a.slot, a.second()).cmp(&(&b.slot, b.second())));
    let is_same_group = |a: &Vote, b: &Vote| {
        let now = arrived_ms / 1_000;
        a.slot == b.slot && a.second().max(now) == b.second().max(now)
    };
    for of_slot in split(events, is_same_group) {
        let seconds = split(of_slot, |a, b| a.second() == b.second());
        let (mut places, kept): (Vec<_>, Vec<_>) = seconds.flat_map(reduce_second).unzip();
        places.sort_unstable();
        for (index, vote) in places.into_iter().zip(kept) {
            votes[index] = Ok(Some(*vote));
        }
    }
}

/// An event with the index of its item.
type PlacedEvent = (usize, Box<Vote>);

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

/// Reduces the events of one slot and second. The oldest one that stays gets the summary of all.
fn reduce_second(mut events: Vec<PlacedEvent>) -> Vec<PlacedEvent> {
    number_equal_lines(&mut events);
    let summary = EventSummary::of(events.iter().filter_map(|(_, vote)| vote.details()));
    keep_newest(&mut events, |(_, vote)| vote);
    if let Some((_, first)) = events.first_mut() {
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
pub(crate) fn keep_newest<T>(events: &mut Vec<T>, vote_of: impl Fn(&mut T) -> &mut Vote) {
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
