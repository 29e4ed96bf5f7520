//! What a mapping says: how its items look, and where each part of a vote is in them. `docs/reference/mappings.md` explains the keys
//! of its file.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Deserializer, de::Error as _};

use self::{
    line::{LinePatterns, Patterns},
    selectors::Selectors,
};
use super::{skips::DecidingFields, split::paths::ReadPaths};

pub(super) mod catalogue;
pub(super) mod expression;
mod file;
mod fit;
mod line;
pub(super) mod selectors;
pub(super) mod tables;
pub(super) mod terms;

/// A parsed and checked mapping.
#[derive(Debug)]
pub struct Mapping {
    /// The name by which hooks and source topics select it.
    pub name: String,
    pub(super) format: ItemFormat,
    pub(super) skip: SkipRule,
    pub(super) slot: SlotRule,
    pub(super) verdict: VerdictRule,
    /// The optional ones come first, so that the others replace them.
    pub(super) fields: Vec<FieldRule>,
    pub(super) kind: Kind,
    /// The value of the variable `tables`.
    tables: minijinja::Value,
    /// The fields that say whether an item is harmless, what its verdict is, and which objects it has.
    pub(super) deciding_fields: DecidingFields,
    /// The names of the fields that it reads of JSON, at any depth.
    pub field_names: BTreeSet<String>,
    /// What its pointers and expressions read of a JSON value.
    pub paths: ReadPaths,
    /// The part of that which decides whether a value is skipped. `None` if the mapping skips nothing, or needs more of skipped values.
    pub(super) skip_paths: Option<ReadPaths>,
    /// Changes with the text of its file.
    pub fingerprint: String,
}

impl Mapping {
    /// Is each element of an array in the body one item? If not, `items` says where the items are.
    pub fn splits_arrays(&self) -> bool {
        !matches!(self.format.shape, ItemShape::List(_))
    }

    pub(crate) fn reads_json(&self) -> bool {
        !matches!(self.format.shape, ItemShape::Line(_))
    }

    /// Does it take the agent from each item?
    pub fn names_agent(&self) -> bool {
        !self.slot.agent.is_empty()
    }

    /// Are its items events, of which several make a vote?
    pub fn has_events(&self) -> bool {
        matches!(self.kind, Kind::Events(_))
    }

    /// Does its tool repeat alerts without saying how often?
    pub fn has_repeats(&self) -> bool {
        matches!(&self.kind, Kind::Alerts(rule) if rule.repeat_interval_ms.is_some())
    }

    /// Do its items include ordinary requests?
    pub fn is_of_access_log(&self) -> bool {
        matches!(&self.kind, Kind::Events(rule) if rule.has_ordinary_requests())
    }

    pub(super) fn tells_clients_apart(&self) -> bool {
        matches!(&self.kind, Kind::Events(rule) if rule.distinct.is_some())
    }
}

/// How to tell the items of a mapping from other things.
#[derive(Debug)]
pub(super) struct ItemFormat {
    pub(super) shape: ItemShape,
    pub(super) require: Selectors,
    pub(super) truncated: Selectors,
    pub(super) messages: ServerMessages,
}

#[derive(Debug)]
pub(super) enum ItemShape {
    /// Each JSON value is an item.
    Json,
    /// The items are in a list at these places.
    List(Selectors),
    Line(LinePatterns),
}

/// What a server writes about itself between the lines of its log.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ServerMessages {
    pub(super) line: Patterns,
    pub(super) json: Selectors,
}

#[derive(Debug)]
pub(super) struct SkipRule {
    pub(super) if_true: Selectors,
    pub(super) if_null: Selectors,
    pub(super) unclear: Selectors,
}

/// Where an item names the place of its vote.
#[derive(Debug)]
pub(super) struct SlotRule {
    pub(super) object: Selectors,
    pub(super) host: Selectors,
    pub(super) agent: Selectors,
    pub(super) server: Selectors,
    pub(super) check: Selectors,
}

#[derive(Debug)]
pub(super) enum VerdictRule {
    /// `words` has `normal`, `alarm`, `skip` or the name of a verdict for each value at `places`.
    Table {
        places: Selectors,
        words: BTreeMap<String, String>,
    },
    /// Each item is an alarm, unless the time at these places has passed.
    AlarmUntil(Selectors),
}

/// A further field of the report.
#[derive(Debug)]
pub(super) struct FieldRule {
    pub(super) name: String,
    pub(super) places: Selectors,
    pub(super) is_optional: bool,
}

#[derive(Debug)]
pub(super) enum Kind {
    /// Each item is a vote.
    Alerts(AlertRule),
    /// Several items make a vote.
    Events(Box<EventRule>),
}

/// The times of an alert.
#[derive(Debug)]
pub(super) struct AlertRule {
    pub(super) time: Option<Selectors>,
    pub(super) began: Selectors,
    /// True if an alert has ended for another reason than a recovery.
    pub(super) withdraw_if: Selectors,
    pub(super) valid_for: Selectors,
    pub(super) valid_from: Selectors,
    pub(super) expires: Selectors,
    pub(super) sends_changes: bool,
    /// The interval at which the tool repeats its alerts by default.
    pub(super) repeat_interval_ms: Option<i64>,
}

/// The table `[events]`, and the key `time`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventRule {
    #[serde(skip)]
    pub(super) time: Selectors,
    pub(super) threshold: u8,
    #[serde(rename = "within", deserialize_with = "duration_ms")]
    pub(super) within_ms: i64,
    #[serde(rename = "interval", default, deserialize_with = "duration_ms")]
    pub(super) interval_ms: i64,
    pub(super) status: Option<Selectors>,
    pub(super) attack_if: Option<Selectors>,
    pub(super) distinct: Option<Selectors>,
    pub(super) forwarded: Option<Selectors>,
    #[serde(default)]
    pub(super) cloudflare_client: Selectors,
    #[serde(default)]
    pub(super) id: Selectors,
    #[serde(default)]
    pub(super) path: Selectors,
    #[serde(default)]
    pub(super) rule: Selectors,
}

impl EventRule {
    fn selectors(&self) -> impl Iterator<Item = &Selectors> {
        let Self {
            time,
            threshold: _,
            within_ms: _,
            interval_ms: _,
            status,
            attack_if,
            distinct,
            forwarded,
            cloudflare_client,
            id,
            path,
            rule,
        } = self;
        let optional = [status, attack_if, distinct, forwarded];
        optional
            .into_iter()
            .flatten()
            .chain([time, cloudflare_client, id, path, rule])
    }

    /// Does the log have ordinary requests, too, which the mapping does not skip?
    pub(super) fn has_ordinary_requests(&self) -> bool {
        self.attack_if.is_some() || self.status.is_some()
    }
}

pub(super) fn duration_ms<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    let text = String::deserialize(from)?;
    let duration: Duration =
        common::process::time::parse_duration(&text).map_err(D::Error::custom)?;
    Ok(duration.as_millis().try_into().unwrap_or(i64::MAX))
}
