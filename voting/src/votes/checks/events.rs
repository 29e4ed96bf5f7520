//! Turns the events of a check into its vote. This code is pure.
//!
//! A check with the threshold n reports trouble while n distinct events are valid. With n = 3 and events that end at
//! 10, 20, 30 and 40, that is until 20. So a check keeps only the n events that end last, and its trouble has an
//! announced end like that of any other check. It needs no counter and no timer of its own.

use std::{borrow::Cow, collections::BTreeMap};

use common::schema::urls::cut_outside_logins;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Burst, Check, Window, window::newest_first};
use crate::votes::{StoredValue, Validity};

/// Maximum length of [`Event::kind`], in bytes.
const MAX_KIND_BYTES: usize = 100;
/// A description names no further key once it has this length, in bytes.
const DESCRIPTION_BYTES: usize = 300;
/// What an event without its texts, and an empty list of events, count towards the size of their object. These numbers decide which
/// reports are rejected, so they must not follow the size of a type.
const EVENT_BYTES: usize = 72;
const EVENTS_BYTES: usize = 40;

/// Something that an agent has seen once, such as a blocked request. Stored rows contain this type, so a change needs a new
/// section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Event {
    /// Who or what has caused it, such as the address of an attacker.
    pub key: Option<String>,
    /// What has happened, in the words of the agent.
    pub kind: Option<String>,
    /// When the agent saw it, in ms since 1970.
    pub observed_at_ms: i64,
    /// The sequence number of its report.
    pub sequence: i64,
    /// Until when it counts, in ms since 1970.
    pub valid_until_ms: i64,
}

impl Event {
    /// Equal for events that count as one. Without a key, only repeats of the same report do.
    pub(super) fn identity(&self) -> Result<&str, (i64, i64)> {
        self.key
            .as_deref()
            .ok_or((self.observed_at_ms, self.sequence))
    }

    /// For how long after its observation the event is valid, in ms.
    pub(super) fn lifetime_ms(&self) -> i64 {
        self.valid_until_ms.saturating_sub(self.observed_at_ms)
    }

    /// The events with the highest ranks are kept. Different events never have the same rank.
    pub(super) fn rank(&self) -> (i64, i64, i64, Option<&str>) {
        (
            self.valid_until_ms,
            self.observed_at_ms,
            self.sequence,
            self.key.as_deref(),
        )
    }

    fn bytes(&self) -> usize {
        let texts = self.key.iter().chain(&self.kind);
        EVENT_BYTES + texts.map(String::len).sum::<usize>()
    }
}

/// The events of a check. Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Events {
    /// The threshold.
    pub(crate) needed: u8,
    /// At most `needed` distinct events, the highest [`Event::rank`] first. With a window, see [`Window::keep`].
    pub(crate) newest: Vec<Event>,
    /// Rows have it in a section of its own.
    #[serde(skip)]
    pub(crate) window: Option<Box<Window>>,
}

impl Events {
    /// The events of a check that has only this one.
    pub(crate) fn one(needed: u8, mut event: Event, window: Option<Window>) -> Self {
        if let Some(kind) = &mut event.kind {
            kind.truncate(cut_outside_logins(kind, MAX_KIND_BYTES).len());
        }
        Self {
            needed,
            newest: vec![event],
            window: window.map(Box::new),
        }
    }

    /// Gives imported events their window. The file may have been edited, and the search for a burst relies on their order.
    pub(crate) fn set_window(&mut self, window: Option<Window>) {
        if window.is_some() {
            self.newest.sort_by(newest_first);
        }
        self.window = window.map(Box::new);
    }

    /// When the last event ends, in ms since 1970.
    pub(crate) fn last_end_ms(&self) -> i64 {
        let ends = self.newest.iter().map(|event| event.valid_until_ms);
        ends.max().unwrap_or(i64::MIN)
    }

    pub(crate) fn window_ms(&self) -> Option<i64> {
        Some(self.window.as_ref()?.length_ms)
    }

    /// For how long trouble lasts after the event that decides its end has arrived, in ms.
    pub(super) fn lifetime_ms(&self) -> Option<i64> {
        self.window_ms()
            .or(self.newest.last().map(Event::lifetime_ms))
    }

    /// The distinct events that count towards the threshold, or that have reached it if the check `is_open`.
    pub(crate) fn counted(&self, is_open: bool) -> impl Iterator<Item = &Event> {
        let time = self
            .window
            .as_ref()
            .zip(self.newest.first())
            .map(|(window, newest)| {
                let burst = window.burst.filter(|_| is_open);
                let last_ms = burst.map_or(newest.observed_at_ms, |burst| burst.last_ms);
                last_ms.saturating_sub(window.length_ms - 1)..=last_ms
            });
        let inside = self
            .newest
            .iter()
            .filter(move |event| time.iter().all(|time| time.contains(&event.observed_at_ms)));
        inside
            .unique_by(|event| event.identity())
            .take(self.needed.into())
    }

    pub(super) fn bytes(&self) -> usize {
        let window = self.window.as_deref().map_or(0, Window::bytes);
        EVENTS_BYTES + window + self.newest.iter().map(Event::bytes).sum::<usize>()
    }

    /// Adds the `earlier` events to a single new one. Returns `None` if that one makes no difference.
    fn add_earlier(mut self, earlier: &Self, now_ms: i64) -> Option<Self> {
        let new = self.newest.pop()?;
        if let Some(window) = &mut self.window {
            let mut sorted = Cow::Borrowed(&earlier.newest[..]);
            match &earlier.window {
                Some(known) => window.add_earlier(known, new.observed_at_ms, now_ms),
                // Events without a window have another order.
                None => sorted.to_mut().sort_by(newest_first),
            }
            self.newest = window.keep(&sorted, &new, self.needed, now_ms);
            return (self != *earlier).then_some(self);
        }
        // Events with a window can be valid although they are old.
        let valid = earlier
            .newest
            .iter()
            .filter(|event| event.valid_until_ms > now_ms && earlier.window.is_none());
        let needed = usize::from(self.needed);
        let mut newer = valid.clone().take_while(|event| event.rank() >= new.rank());
        let place = newer.clone().count();
        if place >= needed || newer.any(|event| event.identity() == new.identity()) {
            return None;
        }
        let others = valid.filter(|event| event.identity() != new.identity());
        self.newest = others.take(needed - 1).cloned().collect();
        self.newest.insert(place, new);
        Some(self)
    }
}

impl Check {
    /// Combines the report of one event with what is known about its check. `normal` is the scenario's normal vote. Returns
    /// `None` if the event changes nothing, because it is repeated or enough newer ones are known.
    pub(crate) fn count_event(
        mut self,
        old: Option<&Self>,
        normal: StoredValue,
        now_ms: i64,
    ) -> Option<Self> {
        let earlier = old.and_then(|old| old.events.as_deref());
        let mut events = *self.events?;
        if let Some(earlier) = earlier {
            events = events.add_earlier(earlier, now_ms)?;
        }
        let lists = std::iter::once(&events.newest[..]);
        let burst = Burst::find_open(lists, events.needed, events.window_ms(), now_ms);
        if let Some((window, burst)) = events.window.as_mut().zip(burst) {
            window.join(burst);
        }
        if let Some(old) = old {
            let (observed_at_ms, sequence) = old.order().max((self.observed_at_ms, self.sequence));
            self.observed_at_ms = observed_at_ms;
            self.sequence = sequence;
        }
        self.validity = match (burst, old.map(|old| old.validity)) {
            (Some(burst), _) => Validity::EndsAt(burst.end_ms),
            // The time of a vote never goes back.
            (None, Some(Validity::EndedAt(at_ms))) if at_ms > self.observed_at_ms => {
                Validity::EndedAt(at_ms)
            }
            (None, _) => Validity::Freshness,
        };
        if burst.is_none() {
            self.vote = normal;
            self.is_trouble = false;
        }
        self.events = Some(Box::new(events));
        Some(self)
    }

    /// Gives the vote `alarm` if this check has had an event around the time of `burst`, which the events of all agents make
    /// together. Otherwise, ends its trouble. Returns by how many bytes the check has grown.
    pub(crate) fn follow_burst(
        &mut self,
        burst: Option<Burst>,
        [normal, alarm]: [StoredValue; 2],
        now_ms: i64,
    ) -> isize {
        let Some(events) = &mut self.events else {
            return 0;
        };
        let mut grown = 0;
        if let Some(burst) = burst.filter(|burst| takes_part(events, burst)) {
            if let Some(window) = &mut events.window {
                let before = window.bytes();
                window.join(burst);
                grown = window.bytes().cast_signed() - before.cast_signed();
            }
            self.vote = alarm;
            self.is_trouble = true;
            self.validity = Validity::EndsAt(burst.end_ms);
        } else if self.is_trouble {
            self.vote = normal;
            self.is_trouble = false;
            self.validity = Validity::EndedAt(now_ms);
        }
        grown
    }
}

/// Is one of these events recent enough to belong to the burst?
fn takes_part(events: &Events, burst: &Burst) -> bool {
    events.newest.iter().any(|event| {
        let reach_ms = events.window_ms().unwrap_or(event.lifetime_ms());
        burst.first_ms.saturating_sub(event.observed_at_ms) < reach_ms
    })
}

/// Says what has happened and who has caused it, such as `SQL injection from 192.0.2.1, 192.0.2.7; 3 × XSS`.
pub(crate) fn describe<'e>(events: impl Iterator<Item = &'e Event>) -> Option<String> {
    let mut by_kind = BTreeMap::<_, Vec<_>>::new();
    for event in events {
        by_kind
            .entry(event.kind.as_deref().unwrap_or("events"))
            .or_default()
            .push(event.key.as_deref());
    }
    let most_frequent = by_kind
        .into_iter()
        .sorted_by_key(|(_, keys)| std::cmp::Reverse(keys.len()));
    let kinds = most_frequent.take(3).collect_vec();
    let bytes_for_each = DESCRIPTION_BYTES.checked_div(kinds.len())?;
    Some(
        kinds
            .into_iter()
            .map(|(kind, keys)| describe_kind(kind, &keys, bytes_for_each))
            .join("; "),
    )
}

/// Describes the events of one kind by their keys. Stops naming keys when the text has `max_bytes`.
fn describe_kind(kind: &str, all: &[Option<&str>], max_bytes: usize) -> String {
    let keys = all.iter().flatten().sorted().dedup().collect_vec();
    let Some((first, others)) = keys.split_first() else {
        return format!("{} × {kind}", all.len());
    };
    let mut text = format!("{kind} from {first}");
    let mut others = others.iter();
    while text.len() < max_bytes
        && let Some(key) = others.next()
    {
        text.extend([", ", key]);
    }
    match others.len() {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With other sizes, a replay would accept reports that the service has rejected, or the other way round.
    #[test]
    fn the_size_that_counts_towards_the_limit_is_that_of_release_0_8() {
        let summary =
            r#"{"events":[7],"keys":[9],"paths":[["/a",1]],"rules":[],"has_client":true}"#;
        let event = Event {
            key: Some("192.0.2.7".to_owned()),
            kind: None,
            observed_at_ms: 0,
            sequence: 0,
            valid_until_ms: 0,
        };
        let window = Window::new(
            1,
            common::schema::events::EventSummary::decode(summary),
            0,
            0,
        );
        assert_eq!(Events::one(1, event, Some(window)).bytes(), 453);
    }

    #[test]
    fn a_description_is_short_and_begins_with_the_most_frequent_kind() {
        let text = |events: &[(Option<&str>, Option<&str>)]| {
            let event = |(kind, key): &(Option<&str>, Option<&str>)| Event {
                key: key.map(str::to_owned),
                kind: kind.map(str::to_owned),
                observed_at_ms: 0,
                sequence: 0,
                valid_until_ms: 0,
            };
            describe(events.iter().map(event).collect_vec().iter())
        };
        let sql = Some("SQL");
        let xss = Some("XSS");
        assert_eq!(text(&[]), None);
        assert_eq!(
            text(&[
                (sql, Some("c")),
                (xss, Some("b")),
                (xss, Some("a")),
                (xss, Some("b"))
            ])
            .unwrap(),
            "XSS from a, b; SQL from c"
        );
        assert_eq!(
            text(&[(sql, None), (sql, None), (None, Some("a"))]).unwrap(),
            "2 × SQL; events from a"
        );
        let keys = (0..100).map(|n| format!("192.0.2.{n}")).collect_vec();
        let long = text(&keys.iter().map(|key| (sql, Some(&**key))).collect_vec()).unwrap();
        assert!(long.len() < 330 && long.ends_with(" and 75 more"), "{long}");
    }
}
