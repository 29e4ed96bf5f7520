//! The table `[events]` of a mapping: its items are events, of which several make a vote.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use common::schema::CheckFields;
use serde::{Deserialize, Deserializer, de::Error as _};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    HookOptions, Mapping,
    body::Mapped,
    report::{Vote, check_id},
    selectors::{BodyItem, Selectors},
};

/// `docs/reference/mappings.md` explains the fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventRule {
    threshold: u8,
    #[serde(deserialize_with = "duration")]
    within: Duration,
    distinct: Option<Selectors>,
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    common::process::time::parse_duration(&String::deserialize(from)?).map_err(D::Error::custom)
}

/// What makes a report an event.
pub(super) struct Event {
    pub(super) needed: u8,
    pub(super) key: Option<String>,
    /// Equal for events that count as one. It is the sequence number of the report.
    pub(super) identity: u64,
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

    pub(super) fn read(&self, item: &BodyItem<'_>, given: &HookOptions) -> Result<Event, String> {
        let key = self.distinct.as_ref().map(|places| {
            let key = places
                .text(item)?
                .ok_or_else(|| format!("nothing at {places}"))?;
            Ok::<_, String>(client(&key).unwrap_or_else(|| check_id(&key)))
        });
        let key = key.transpose()?;
        let hash = xxh3_64(
            key.clone()
                .unwrap_or_else(|| item.json.to_string())
                .as_bytes(),
        );
        // JavaScript reads only 53 bits of a number.
        Ok(Event {
            needed: given.threshold.unwrap_or(self.threshold),
            key,
            identity: hash >> 11,
        })
    }
}

/// The client with this address. One IPv6 client usually has a whole /64, and must not pass for many attackers.
fn client(address: &str) -> Option<String> {
    Some(match address.parse::<IpAddr>().ok()?.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{}/64", Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
    })
}

/// Skips all events but the newest distinct ones of each slot, of which the service keeps as many as the threshold.
pub(super) fn keep_the_newest(votes: &mut [Mapped<Vote>]) {
    let mut events = Vec::from_iter(votes.iter().enumerate().filter_map(|(index, vote)| {
        let vote = vote.as_ref().ok()?.as_ref()?;
        Some((index, vote, vote.event.as_ref()?))
    }));
    events.sort_by_key(|(_, vote, event)| Reverse((vote.valid_until_ms, event.identity)));
    let mut kept = HashMap::<_, HashSet<_>>::new();
    events.retain(|(_, vote, event)| {
        let known = kept.entry(&vote.slot).or_default();
        known.len() >= event.needed.into() || !known.insert(event.identity)
    });
    for index in Vec::from_iter(events.into_iter().map(|(index, ..)| index)) {
        votes[index] = Ok(None);
    }
}
