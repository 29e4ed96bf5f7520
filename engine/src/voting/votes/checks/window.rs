//! Counts events by their own times, however late they arrive. This code is pure, and times are in ms since 1970.
//!
//! Trouble that is reported late lasts as long as it would have lasted in time: its end is postponed by the delay of its events.

use std::{cmp::Reverse, collections::BTreeMap};

use common::schema::events::EventSummary;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use super::Event;

/// Summaries that belong to no trouble are kept for this many periods, of which [`PERIODS_IN_WINDOW`] make a window.
const MAX_PERIODS: usize = 12;
const PERIODS_IN_WINDOW: i64 = 4;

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
    /// Finds the latest `needed` distinct events within `window_ms`. Without a window, finds those that are valid the longest.
    pub(crate) fn find<'e>(
        events: impl Iterator<Item = &'e Event>,
        needed: u8,
        window_ms: Option<i64>,
    ) -> Option<Self> {
        let mut events = events.collect_vec();
        let Some(window_ms) = window_ms else {
            events.sort_by_key(|event| Reverse(event.rank()));
            let mut distinct = events.iter().unique_by(|event| event.identity());
            let deciding = distinct.nth(usize::from(needed).checked_sub(1)?)?;
            return Some(Self {
                first_ms: deciding.observed_at_ms,
                last_ms: events[0].observed_at_ms,
                end_ms: deciding.valid_until_ms,
            });
        };
        events.sort_by(|a, b| newest_first(a).cmp(&newest_first(b)));
        // For each identity in the window, the index of its oldest event.
        let mut oldest = BTreeMap::new();
        let mut start = 0;
        for (index, event) in events.iter().enumerate() {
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
            if oldest.len() >= needed.into() {
                let distinct = events[start..=index]
                    .iter()
                    .unique_by(|event| event.identity());

                let lifetime_ms = distinct
                    .map(|event| lifetime_of(event, &events[..start]))
                    .max()?;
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
fn newest_first(event: &Event) -> impl Ord {
    (
        Reverse((event.observed_at_ms, event.identity())),
        event.valid_until_ms,
    )
}

/// The summary of the events of some time. Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Period {
    first_ms: i64,
    last_ms: i64,
    /// How late the first event has arrived.
    delay_ms: i64,
    summary: EventSummary,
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

    pub(crate) fn describe(&self) -> String {
        self.summary
            .describe(self.first_ms..=self.last_ms, self.delay_ms)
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
                summary,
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
    /// reported late. For events that come in time, these sets are the same.
    pub(super) fn keep(
        &mut self,
        earlier: &[Event],
        new: &Event,
        needed: u8,
        now_ms: i64,
    ) -> Vec<Event> {
        let mut all = earlier.iter().chain([new]).collect_vec();
        all.sort_by(|a, b| newest_first(a).cmp(&newest_first(b)));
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

        let kept = [i64::MAX, new_ms, burst_ms]
            .into_iter()
            .dedup()
            .map(|until_ms| newest_until(&all, until_ms, needed))
            .kmerge()
            .dedup();
        kept.map(|index| all[index].clone()).collect()
    }

    /// The window with the most events among those that are valid only because they came late. The backlog of another agent may
    /// have the rest of that attack.
    fn densest_late(&self, events: &[&Event], needed: u8, now_ms: i64) -> Option<Burst> {
        let late = events.iter().copied().filter(|event| {
            let window_end_ms = event.observed_at_ms.saturating_add(self.length_ms);
            (window_end_ms..event.valid_until_ms).contains(&now_ms)
        });
        let window_ms = Some(self.length_ms);
        let counts = (1..=needed).collect_vec();
        let reached =
            counts.partition_point(|count| Burst::find(late.clone(), *count, window_ms).is_some());
        Burst::find(late, counts[reached.checked_sub(1)?], window_ms)
    }

    /// Notes that the check reports trouble because of `burst`.
    pub(super) fn join(&mut self, burst: Burst) {
        let time = burst.last_ms.saturating_sub(self.length_ms)
            ..burst.first_ms.saturating_add(self.length_ms);
        let inside = self.recent.extract_if(.., |period| {
            period.last_ms > time.start && period.first_ms < time.end
        });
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
        size_of::<Self>()
            + periods
                .map(|one| size_of::<Period>() + one.summary.bytes())
                .sum::<usize>()
    }
}

/// The positions of the `needed` newest distinct events up to `until_ms`. `all` begins with the newest event.
fn newest_until(all: &[&Event], until_ms: i64, needed: u8) -> impl Iterator<Item = usize> {
    let older = all
        .iter()
        .positions(move |event| event.observed_at_ms <= until_ms);
    older
        .unique_by(|index| all[*index].identity())
        .take(needed.into())
}
