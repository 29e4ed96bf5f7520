//! Describes any number of events in bounded space: how many there were, from how many attackers, and what most of them did.

use std::{collections::HashSet, ops::RangeInclusive, time::Duration};

use serde::Deserialize;

use self::{
    frequent::shortened,
    shares::{Shares, WrittenSummary},
};

mod distinct;
mod frequent;
mod shares;

pub use distinct::DistinctCount;
pub use frequent::MostFrequent;
pub use shares::{BEHIND_PROXY, ClientCounts, with_share};

/// Counts below this are exact. Above it, their standard error is 9 %.
const SKETCH_SIZE: usize = 128;
/// The number of paths, of rules and of statuses that are counted, and that are shown.
const COUNTED: usize = 16;
const SHOWN: usize = 3;
/// A description mentions a delay from this length on, in ms.
const NOTABLE_DELAY_MS: i64 = 60_000;

/// Such as `12 attackers` or `about 750 attackers`.
fn amount(estimate: u64, noun: &str) -> String {
    if estimate < SKETCH_SIZE as u64 {
        return format!("{estimate} {noun}{}", if estimate == 1 { "" } else { "s" });
    }
    // Further digits would pretend precision.
    let step = 10_u64.pow(estimate.ilog10() - 1);
    format!("about {} {noun}s", (estimate + step / 2) / step * step)
}

/// Such as `; paths: /a, /b, /c and others`.
fn describe_texts(title: &str, counts: &MostFrequent<COUNTED>) -> Option<String> {
    let all = counts.sorted();
    let shown: Vec<_> = all.iter().take(SHOWN).map(|(text, _)| *text).collect();
    let more = if all.len() > SHOWN { " and others" } else { "" };
    (!shown.is_empty()).then(|| format!("; {title}: {}{more}", shown.join(", ")))
}

/// What a summary needs to know of one event.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct EventDetails {
    /// Equal only for repeats of the same event.
    pub id: u64,
    /// The attacker.
    pub key: Option<String>,
    /// Is the key an address that proxies have?
    pub is_proxy: bool,
    /// Does the sender say that it asks for another client? Then it may be a proxy that we do not know.
    pub forwards: bool,
    pub path: Option<String>,
    pub rule: Option<String>,
    /// The status of the answer.
    pub status: Option<u16>,
}

/// Reports and stored rows contain this type, so a change needs a new field and a new section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "WrittenSummary")]
pub struct EventSummary {
    events: DistinctCount<SKETCH_SIZE>,
    keys: DistinctCount<SKETCH_SIZE>,
    paths: MostFrequent<COUNTED>,
    rules: MostFrequent<COUNTED>,
    /// Has any event not come from a proxy?
    has_client: bool,
    shares: Shares,
}

impl EventSummary {
    /// Only one path and one rule of each attacker count, so that a fast scanner does not hide what the others do.
    pub fn of<'e>(events: impl IntoIterator<Item = &'e EventDetails>) -> Self {
        Self {
            shares: Shares::default(),
            ..Self::of_attacks(events)
        }
    }

    /// Like [`Self::of`], with the share of each client, path and rule.
    pub fn of_attacks<'e>(events: impl IntoIterator<Item = &'e EventDetails>) -> Self {
        let (mut all, mut seen) = (Self::default(), HashSet::new());
        for event in events {
            all.count(event);
            if event.key.as_ref().is_none_or(|key| seen.insert(key)) {
                all.add_texts(event);
            }
        }
        all
    }

    /// Like [`Self::of_attacks`], but the path and the rule of each event count, so that a flood from one client shows.
    pub fn of_requests<'e>(events: impl IntoIterator<Item = &'e EventDetails>) -> Self {
        let mut all = Self::default();
        for event in events {
            all.count(event);
            all.add_texts(event);
        }
        all
    }

    fn count(&mut self, event: &EventDetails) {
        self.events.add(&event.id.to_le_bytes());
        self.has_client |= !event.is_proxy;
        self.shares.add_sender(event);
    }

    fn add_texts(&mut self, event: &EventDetails) {
        self.shares.add_answer(event);
        if let Some(key) = &event.key {
            self.keys.add(key.as_bytes());
        }
        if let Some(path) = &event.path {
            self.paths.add(shortened(path));
        }
        if let Some(rule) = &event.rule {
            self.rules.add(shortened(rule));
        }
    }

    /// The hash by which the event with this id is counted. The estimate needs only the events with the smallest hashes.
    #[must_use]
    pub fn hash_of(id: u64) -> u32 {
        distinct::hash(&id.to_le_bytes())
    }

    /// Has any event had a key?
    #[must_use]
    pub fn has_keys(&self) -> bool {
        self.keys.kept() > 0
    }

    /// The value of a report's `event_summary`.
    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Reads a report's `event_summary`, and applies the limits to it.
    #[must_use]
    pub fn decode(text: &str) -> Option<Self> {
        let mut bounded = Self::default();
        bounded.merge(&serde_json::from_str(text).ok()?);
        Some(bounded)
    }

    /// Adds other events. Adding them a second time changes no total. It can change the shares in a hook's summary, but only if these
    /// events are a very small part of all.
    pub fn merge(&mut self, other: &Self) {
        let had_events = self.events.kept() > 0;
        self.has_client |= other.has_client;
        // Late in a flood, few batches change the sketch. Leaving out the others would hide a client that has begun late.
        let may_be_new = other.shares.is_known() && self.events.is_blind_to(&other.events);
        if self.events.merge(&other.events) | self.keys.merge(&other.keys) | may_be_new {
            self.paths.merge(&other.paths);
            self.rules.merge(&other.rules);
            self.merge_shares(other, had_events);
        }
    }

    /// Shares would be wrong if some events had none.
    fn merge_shares(&mut self, other: &Self, had_events: bool) {
        if other.shares.is_known() && (self.shares.is_known() || !had_events) {
            self.shares.merge(&other.shares);
        } else {
            self.shares = Shares::default();
        }
    }

    /// The size on the heap, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        5 * (self.events.kept() + self.keys.kept())
            + self.paths.bytes()
            + self.rules.bytes()
            + self.shares.bytes()
    }

    /// Describes events that were observed in `time`, in ms since 1970, and have arrived after up to `delay_ms`.
    #[must_use]
    pub fn describe(&self, time: RangeInclusive<i64>, delay_ms: i64) -> String {
        self.describe_as("attacker", time, delay_ms)
    }

    /// Like [`Self::describe`], with another word for an attacker.
    #[must_use]
    pub fn describe_as(&self, sender: &str, time: RangeInclusive<i64>, delay_ms: i64) -> String {
        let attackers = self.keys.estimate();
        let mut text = amount(self.events.estimate().max(attackers), "request");
        if attackers > 0 {
            text = format!("{} sent {text}", amount(attackers, sender));
        }
        let [from, to] = [time.start(), time.end()]
            .map(|ms| jiff::Timestamp::from_millisecond(*ms).unwrap_or_default());
        text += &format!(
            " from {} to {} UTC",
            from.strftime("%F %T"),
            to.strftime("%T")
        );
        if delay_ms >= NOTABLE_DELAY_MS {
            let delay =
                humantime::format_duration(Duration::from_mins(delay_ms.unsigned_abs() / 60_000));
            text += &format!(", reported {delay} late");
        }
        if !self.has_client {
            text += &format!("; all {sender}s have the addresses of proxies");
        }
        if self.shares.is_known() {
            return text + &self.describe_shares();
        }
        text.extend(describe_texts("paths", &self.paths));
        text.extend(describe_texts("rules", &self.rules));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(id: u64, key: u64, path: &str) -> EventDetails {
        EventDetails {
            id,
            key: Some(key.to_string()),
            path: Some(path.to_owned()),
            ..EventDetails::default()
        }
    }

    #[test]
    fn a_scanner_does_not_hide_the_path_of_the_others_and_a_repeat_adds_nothing() {
        let scanner = (0..100).map(|n| event(n, 0, "/.env"));
        let events = Vec::from_iter(scanner.chain((100..112).map(|n| event(n, n, "/checkout"))));
        let mut summary = EventSummary::of(&events);
        let once = summary.clone();
        summary.merge(&EventSummary::decode(&once.encode()).unwrap());
        assert_eq!(summary, once);
        assert_eq!(
            summary.describe(0..=5_000, 310_000),
            "13 attackers sent 112 requests from 1970-01-01 00:00:00 to 00:00:05 UTC, reported 5m late; paths: /checkout, /.env"
        );
    }

    #[test]
    fn many_events_are_estimated_in_bounded_space() {
        for count in [200, 750, 30_000] {
            let mut all = EventSummary::default();
            for n in 0..count {
                let path = if n > 20 && n % 2 == 0 {
                    "/login".to_owned()
                } else {
                    format!("/{n}{:200}", "")
                };
                all.merge(&EventSummary::of([&event(n, n, &path)]));
            }
            let text = all.describe(0..=0, 0);
            let estimate: u64 = text.split(' ').nth(1).unwrap().parse().unwrap();
            assert!(
                estimate.abs_diff(count) < count / 4 && text.contains("paths: /login"),
                "{text}"
            );
            assert!(all.bytes() < 3_200);
        }
    }
}
