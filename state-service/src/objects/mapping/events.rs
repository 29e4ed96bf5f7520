//! The table `[events]` of a mapping: its items are events, of which several make a vote.

use std::time::Duration;

use common::schema::{CheckFields, events::EventDetails};
use serde::{Deserialize, Deserializer, de::Error as _};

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
    distinct: Option<Selectors>,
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

    pub(super) fn read(
        &self,
        item: &BodyItem<'_>,
        given: &HookOptions,
        has_window: bool,
    ) -> Result<Event, String> {
        let mut details = EventDetails::default();
        if let Some(places) = &self.distinct {
            let key = places
                .text(item)?
                .ok_or_else(|| format!("nothing at {places}"))?;
            let client = Client::parse(&key);
            details.key = Some(client.map_or_else(|| check_id(&key), Client::key));
            details.is_proxy = client.is_some_and(Client::is_proxy);
        }
        // An event counts without these.
        details.path = self
            .path
            .text(item)
            .ok()
            .flatten()
            .map(|target| one_short_line(path_of(&target)));
        details.rule = self
            .rule
            .text(item)
            .ok()
            .flatten()
            .as_deref()
            .map(one_short_line);
        Ok(Event {
            needed: given.threshold.unwrap_or(self.threshold),
            within_ms: self.within_ms(),
            has_window,
            details,
        })
    }
}

fn one_short_line(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].replace(char::is_control, " ")
}

/// The path in the target of a request. Its query and its parameters can have secrets.
fn path_of(target: &str) -> &str {
    let target = target.split(['?', '#', ';']).next().unwrap_or_default();
    match target
        .split_once("://")
        .filter(|_| !target.starts_with('/'))
    {
        Some((_, rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    }
}
