//! Counts events by their own times, however late they arrive. This code is pure, and times are in ms since 1970.
//!
//! Trouble that is reported late lasts as long as it would have lasted in time: its end is postponed by the delay of its events.

use std::{
    cmp::{Ordering, Reverse},
    sync::Arc,
};

use common::schema::events::EventSummary;
use foldhash::{HashMap, HashMapExt as _, HashSet, HashSetExt as _};
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use super::Event;

/// Summaries that belong to no trouble are kept for this many periods, of which [`PERIODS_IN_WINDOW`] make a window.
const MAX_PERIODS: usize = 12;
const PERIODS_IN_WINDOW: i64 = 4;
/// What a window counts towards the size of its object, and a period without the heap of its summary. These numbers decide which
/// reports are rejected, so they must not follow the size of a type.
const WINDOW_BYTES: usize = 104;
const PERIOD_BYTES: usize = 184;

/// The latest events that reach a threshold. Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Burst {
    /// When the oldest and the newest of the events were observed.
    pub(crate) first_ms: i64,
    pub(crate) last_ms: i64,
    /// When their trouble ends.
    pub(crate) end_ms: i64,
}

impl Burst {
    /// Finds the latest `needed` distinct events within `window_ms`, if their trouble lasts beyond `now_ms`. Without a window, finds
    /// those that are valid the longest. `lists` has the events of each check.
    pub(crate) fn find_open<'e>(
        lists: impl Iterator<Item = &'e [Event]> + Clone,
        needed: u8,
        window_ms: Option<i64>,
        now_ms: i64,
    ) -> Option<Self> {
        if lists.clone().map(<[Event]>::len).sum::<usize>() < needed.into() {
            return None;
        }
        let burst = match window_ms {
            None => Self::longest_valid(lists.flatten(), needed),
            Some(window_ms) => {
                // Each list is sorted, so they are merged only as far as the search goes.
                let longest_ms = lists.clone().flatten().map(Event::lifetime_ms).max()?;
                let sorted = lists
                    .kmerge_by(|a, b| newest_first(a, b).is_lt())
                    .take_while(|event| event.observed_at_ms.saturating_add(longest_ms) > now_ms);
                Self::latest(sorted, needed, window_ms)
            }
        };
        burst.filter(|burst| burst.end_ms > now_ms)
    }

    fn longest_valid<'e>(events: impl Iterator<Item = &'e Event>, needed: u8) -> Option<Self> {
        let mut events = events.collect_vec();
        events.sort_by_key(|event| Reverse(event.rank()));
        let mut distinct = events.iter().unique_by(|event| event.identity());
        let deciding = distinct.nth(usize::from(needed).checked_sub(1)?)?;
        Some(Self {
            first_ms: deciding.observed_at_ms,
            last_ms: events[0].observed_at_ms,
            end_ms: deciding.valid_until_ms,
        })
    }

    /// The latest `needed` distinct events within `window_ms`. `sorted` has the order of [`newest_first`].
    fn latest<'e>(
        sorted: impl Iterator<Item = &'e Event>,
        needed: u8,
        window_ms: i64,
    ) -> Option<Self> {
        let needed = usize::from(needed);
        let mut events: Vec<&Event> = Vec::with_capacity(2 * needed);
        // For each identity in the window, the index of its oldest event.
        let mut oldest = HashMap::with_capacity(needed);
        let mut start = 0;
        for (index, event) in sorted.enumerate() {
            events.push(event);
            oldest.insert(event.identity(), index);
            while start < index
                && events[start]
                    .observed_at_ms
                    .saturating_sub(event.observed_at_ms)
                    >= window_ms
            {
                if oldest[&events[start].identity()] == start {
                    oldest.remove(&events[start].identity());
                }
                start += 1;
            }
            if oldest.len() >= needed {
                let (newer, inside) = events.split_at(start);
                let distinct = inside
                    .iter()
                    .filter(|event| oldest.remove(&event.identity()).is_some());
                let lifetime_ms = distinct.map(|event| lifetime_of(event, newer)).max()?;
                return Some(Self {
                    first_ms: event.observed_at_ms,
                    last_ms: events[start].observed_at_ms,
                    end_ms: event.observed_at_ms.saturating_add(lifetime_ms),
                });
            }
        }
        None
    }
}

/// The lifetime of an event, in ms. An event that has arrived after a newer one of its attacker is a repeat, and shows no
/// delay. So the lifetime of that newer event counts.
fn lifetime_of(event: &Event, newer_events: &[&Event]) -> i64 {
    newer_events
        .iter()
        .copied()
        .find(|newer| {
            newer.valid_until_ms < event.valid_until_ms && newer.identity() == event.identity()
        })
        .unwrap_or(event)
        .lifetime_ms()
}

/// An event comes before its repeats, which are valid for longer because they have arrived later.
pub(super) fn newest_first(a: &Event, b: &Event) -> Ordering {
    b.observed_at_ms
        .cmp(&a.observed_at_ms)
        .then_with(|| b.identity().cmp(&a.identity()))
        .then_with(|| a.valid_until_ms.cmp(&b.valid_until_ms))
}

/// A summary with its size. Each report copies its check, and leaves nearly all summaries as they are, so the copies share them.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SharedSummary {
    summary: Arc<EventSummary>,
    bytes: usize,
}

impl SharedSummary {
    fn new(summary: EventSummary) -> Self {
        Self {
            bytes: summary.bytes(),
            summary: Arc::new(summary),
        }
    }

    fn merge(&mut self, other: &Self) {
        Arc::make_mut(&mut self.summary).merge(&other.summary);
        self.bytes = self.summary.bytes();
    }
}

impl Serialize for SharedSummary {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        EventSummary::serialize(&self.summary, to)
    }
}

impl<'de> Deserialize<'de> for SharedSummary {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        EventSummary::deserialize(from).map(Self::new)
    }
}

/// The summary of the events of some time. Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Period {
    first_ms: i64,
    last_ms: i64,
    /// How late the first event has arrived.
    delay_ms: i64,
    summary: SharedSummary,
}

impl Period {
    pub(crate) fn merged(mut self, other: Self) -> Self {
        if (other.first_ms, other.delay_ms) < (self.first_ms, self.delay_ms) {
            self.first_ms = other.first_ms;
            self.delay_ms = other.delay_ms;
        }
        self.last_ms = self.last_ms.max(other.last_ms);
        self.summary.merge(&other.summary);
        self
    }

    /// Can these events be in one window with those of `burst`?
    fn is_near(&self, burst: Burst, window_ms: i64) -> bool {
        self.last_ms > burst.last_ms.saturating_sub(window_ms)
            && self.first_ms < burst.first_ms.saturating_add(window_ms)
    }

    /// Does the summary know who has sent its events?
    pub(crate) fn has_senders(&self) -> bool {
        self.summary.summary.has_keys()
    }

    /// `sender` is the word for those who have sent the events, such as `attacker`.
    pub(crate) fn describe(&self, sender: &str) -> String {
        let time = self.first_ms..=self.last_ms;
        self.summary
            .summary
            .describe_as(sender, time, self.delay_ms)
    }
}

/// What a check with a window has besides its events. Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) length_ms: i64,
    /// The events that have last made the check report trouble. Some may be those of other agents.
    pub(crate) burst: Option<Burst>,
    /// This agent's part in that trouble, since it began.
    pub(crate) total: Option<Period>,
    /// The events that may yet become part of trouble.
    recent: Vec<Period>,
}

impl Window {
    /// The window of a single report that was observed at `at_ms`.
    pub(crate) fn new(
        length_ms: i64,
        summary: Option<EventSummary>,
        at_ms: i64,
        now_ms: i64,
    ) -> Self {
        Self {
            length_ms,
            burst: None,
            total: None,
            recent: Vec::from_iter(summary.map(|summary| Period {
                first_ms: at_ms,
                last_ms: at_ms,
                delay_ms: now_ms.saturating_sub(at_ms),
                summary: SharedSummary::new(summary),
            })),
        }
    }

    /// Adds what was known before the report that was observed at `at_ms`.
    pub(super) fn add_earlier(&mut self, earlier: &Self, at_ms: i64, now_ms: i64) {
        self.burst = earlier.burst.filter(|burst| {
            burst.end_ms > now_ms || at_ms.saturating_sub(burst.last_ms) / 2 < self.length_ms
        });
        self.total = self.burst.and_then(|_| earlier.total.clone());
        let period_ms = (self.length_ms / PERIODS_IN_WINDOW).max(1);
        let new = self.recent.pop();
        self.recent.clone_from(&earlier.recent);
        if let Some(new) = new {
            let new_number = new.first_ms.div_euclid(period_ms);
            let same = self.recent.extract_if(.., |known| {
                known.first_ms.div_euclid(period_ms) == new_number
            });
            let merged = same.chain([new]).reduce(Period::merged);
            self.recent.extend(merged);
        }
    }

    /// Removes the periods that are least likely to be needed, and returns the events to keep. It keeps three sets of
    /// `needed` events: the newest of all, the newest up to the new event, and the newest up to the open burst, or else
    /// up to the densest part of a backlog. So newer events of scanners cannot displace those of an attack that is
    /// reported late. For events that come in time, these sets are the same. `earlier` has the order of [`newest_first`].
    pub(super) fn keep(
        &mut self,
        earlier: &[Event],
        new: &Event,
        needed: u8,
        now_ms: i64,
    ) -> Vec<Event> {
        let (newer, older) =
            earlier.split_at(earlier.partition_point(|known| newest_first(known, new).is_le()));
        let all = newer.iter().chain([new]).chain(older).collect_vec();
        let open = self.burst.filter(|burst| burst.end_ms > now_ms);
        let new_ms = open
            .map_or(i64::MIN, |burst| burst.last_ms)
            .max(new.observed_at_ms);
        let burst = open.or_else(|| self.densest_late(&all, needed, now_ms));
        let burst_ms = burst.map_or(new_ms, |burst| burst.last_ms);

        self.recent.sort_by_key(|period| {
            period
                .first_ms
                .abs_diff(new.observed_at_ms)
                .min(period.first_ms.abs_diff(burst_ms))
        });
        self.recent.truncate(MAX_PERIODS);
        self.recent.sort_by_key(|period| period.first_ms);

        newest_until(&all, [i64::MAX, new_ms, burst_ms], needed)
    }

    /// The window with the most events among those that are valid only because they came late. The backlog of another agent may
    /// have the rest of that attack.
    fn densest_late(&self, events: &[&Event], needed: u8, now_ms: i64) -> Option<Burst> {
        let late = events.iter().copied().filter(|event| {
            let window_end_ms = event.observed_at_ms.saturating_add(self.length_ms);
            (window_end_ms..event.valid_until_ms).contains(&now_ms)
        });
        late.clone().next()?;
        let with = |count: u8| Burst::latest(late.clone(), count, self.length_ms);
        let counts = (1..=needed).collect_vec();
        let reached = counts.partition_point(|count| with(*count).is_some());
        with(counts[reached.checked_sub(1)?])
    }

    /// Notes that the check reports trouble because of `burst`.
    pub(super) fn join(&mut self, burst: Burst) {
        let length_ms = self.length_ms;
        let inside = self
            .recent
            .extract_if(.., |period| period.is_near(burst, length_ms));
        self.total = self
            .total
            .take()
            .into_iter()
            .chain(inside)
            .reduce(Period::merged);
        self.burst = Some(burst);
    }

    pub(super) fn bytes(&self) -> usize {
        let periods = self.total.iter().chain(&self.recent);
        WINDOW_BYTES
            + periods
                .map(|one| PERIOD_BYTES + one.summary.bytes)
                .sum::<usize>()
    }
}

/// For each of these times, the `needed` newest distinct events up to it. `all` and the result begin with the newest event.
fn newest_until(all: &[&Event], times_ms: [i64; 3], needed: u8) -> Vec<Event> {
    let firsts =
        times_ms.map(|until_ms| all.partition_point(|event| event.observed_at_ms > until_ms));
    let mut is_kept = vec![false; all.len()];
    let mut seen = HashSet::with_capacity(needed.into());
    for first in firsts.into_iter().dedup() {
        seen.clear();
        let distinct = (first..all.len()).filter(|index| seen.insert(all[*index].identity()));
        for index in distinct.take(needed.into()) {
            is_kept[index] = true;
        }
    }
    let kept = all.iter().zip(is_kept).filter(|(_, is_kept)| *is_kept);
    let mut events = Vec::with_capacity(all.len());
    events.extend(kept.map(|(event, _)| Event::clone(event)));
    events
}
