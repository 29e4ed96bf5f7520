//! The table `[events]` of a mapping: its items are events, of which several make a vote.

use std::time::Duration;

use common::schema::{CheckFields, events::EventDetails};
use serde::{Deserialize, Deserializer, de::Error as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    HookOptions, Mapping,
    clients::Client,
    report::check_id,
    selectors::{BodyItem, Selectors},
};

/// An event that is older than this when it arrives does not count; in ms.
const MAX_DELAY_MS: i64 = 24 * 3_600_000;
/// A longer delay causes a warning, because its reason may be a wrong clock; in ms.
pub(super) const USUAL_DELAY_MS: i64 = 15 * 60_000;
/// Longer paths and rules are cut off, in bytes.
const MAX_TEXT_BYTES: usize = 200;
/// The one attacker that all proxies are, if they do not say for whom they ask.
const ALL_PROXIES: &str = "proxies";

/// How events count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventTiming {
    /// Each is valid from its own time, and has no window. Earlier releases know only this.
    Plain,
    /// Each is valid from its arrival, and has a window.
    Live,
    /// As if each had arrived at once.
    Recorded,
}

/// `docs/reference/mappings.md` explains the fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventRule {
    threshold: u8,
    #[serde(deserialize_with = "duration")]
    within: Duration,
    #[serde(default, deserialize_with = "duration")]
    interval: Duration,
    attack_if: Option<Selectors>,
    distinct: Option<Selectors>,
    forwarded: Option<Selectors>,
    #[serde(default)]
    id: Selectors,
    #[serde(default)]
    path: Selectors,
    #[serde(default)]
    rule: Selectors,
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    common::process::time::parse_duration(&String::deserialize(from)?).map_err(D::Error::custom)
}

/// What makes a report an event.
pub(crate) struct Event {
    pub(crate) needed: u8,
    pub(crate) within_ms: i64,
    pub(super) has_window: bool,
    /// If not, it counts only as a request.
    pub(crate) is_attack: bool,
    /// Is an event with the same id in its details a repeat, even within one batch?
    pub(crate) has_unique_id: bool,
    pub(crate) details: EventDetails,
}

impl EventRule {
    pub(super) fn check(&self, mapping: &Mapping) -> Result<(), String> {
        let rivals = [
            &mapping.valid_for,
            &mapping.valid_from,
            &mapping.expires,
            &mapping.alarm_until,
            &mapping.began,
        ];
        if !(1..=CheckFields::MAX_EVENTS).contains(&self.threshold) {
            Err(format!(
                "threshold must be from 1 to {}",
                CheckFields::MAX_EVENTS
            ))
        } else if self.within.is_zero() {
            Err("within must be more than 0".to_owned())
        } else if mapping.time.is_none() {
            Err("[events] needs the key time, because a repeated or late event would count as a new one".to_owned())
        } else if rivals.iter().any(|rival| !rival.is_empty()) {
            Err("[events] replaces valid_for, valid_from, expires, alarm_until and began: remove them".to_owned())
        } else if self.forwarded.is_some() && self.distinct.is_none() {
            Err("forwarded needs the key distinct, which has the address of the proxy".to_owned())
        } else {
            Ok(())
        }
    }

    pub(super) fn within_ms(&self) -> i64 {
        self.within.as_millis().try_into().unwrap_or(i64::MAX)
    }

    /// Until when an event with a window is valid, in ms since 1970. It lasts until the next part of its log is due.
    pub(super) fn valid_until_ms(&self, observed_ms: i64, arrived_ms: i64) -> i64 {
        let from_ms = arrived_ms.clamp(observed_ms, observed_ms.saturating_add(MAX_DELAY_MS));
        let lifetime = self.within.saturating_add(self.interval);
        from_ms.saturating_add(lifetime.as_millis().try_into().unwrap_or(i64::MAX))
    }

    /// Does the log have ordinary requests, too, which the mapping does not skip?
    pub(super) fn has_ordinary_requests(&self) -> bool {
        self.attack_if.is_some()
    }

    pub(super) fn is_attack(&self, item: &BodyItem<'_>) -> Result<bool, String> {
        self.attack_if
            .as_ref()
            .map_or(Ok(true), |places| places.holds(item))
    }

    pub(super) fn read(
        &self,
        item: &BodyItem<'_>,
        given: &HookOptions,
        observed_ms: i64,
        is_attack: bool,
        has_window: bool,
    ) -> Result<Event, String> {
        let mut details = EventDetails::default();
        if let Some(places) = &self.distinct {
            let (key, is_proxy) = self.client(places, item)?;
            details.key = Some(key);
            details.is_proxy = is_proxy;
        }
        // An event counts without these.
        let path = self.path.text(item).ok().flatten();
        details.path = path.map(|target| one_short_line(path_of(&target)));
        let rule = is_attack
            .then(|| self.rule.text(item).ok().flatten())
            .flatten();
        details.rule = rule.as_deref().map(one_short_line);
        let id = self.id.text(item).ok().flatten();
        if let Some(id) = &id {
            let client = details.key.as_deref().unwrap_or_default();
            let seed = xxh3_64_with_seed(client.as_bytes(), observed_ms.cast_unsigned());
            details.id = xxh3_64_with_seed(id.as_bytes(), seed);
        }
        Ok(Event {
            needed: given.threshold.unwrap_or(self.threshold),
            within_ms: self.within_ms(),
            has_window,
            is_attack,
            has_unique_id: id.is_some(),
            details,
        })
    }

    /// The key of an item's client, and whether only a proxy is known.
    fn client(&self, places: &Selectors, item: &BodyItem<'_>) -> Result<(String, bool), String> {
        let text = places
            .text(item)?
            .ok_or_else(|| format!("nothing at {places}"))?;
        let Some(peer) = Client::parse(&text) else {
            return Ok((check_id(&text), false));
        };
        let is_proxy = peer.is_proxy();
        // Only a proxy is believed. Otherwise, one scanner could name as many clients as it likes.
        let Some(forwarded) = self.forwarded.as_ref().filter(|_| is_proxy) else {
            return Ok((peer.key_from(&text), is_proxy));
        };
        let named = forwarded.text(item).ok().flatten();
        Ok(match named.and_then(|text| Client::parse(&text)) {
            Some(client) if !client.is_proxy() => (client.key(), false),
            _ => (ALL_PROXIES.to_owned(), true),
        })
    }
}

fn one_short_line(text: &str) -> String {
    let text = &text[..text.floor_char_boundary(MAX_TEXT_BYTES)];
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text.to_owned();
    }
    text.replace(char::is_control, " ")
}

/// The path in the target of a request. Its query and its parameters can have secrets.
fn path_of(target: &str) -> &str {
    let target = target.split(['?', '#', ';']).next().unwrap_or_default();
    if target.starts_with('/') {
        return target;
    }
    match target.split_once("://") {
        Some((_, rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    }
}
