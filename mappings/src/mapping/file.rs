//! Parses the file of a mapping, and refuses keys that contradict each other.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    path::Path,
};

use common::{process::config::parse_toml, schema::CheckFields};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    AlertRule, EventRule, FieldRule, ItemFormat, ItemShape, Kind, Mapping, ServerMessages,
    SkipRule, SlotRule, VerdictRule,
    expression::{TableUse, fingerprint},
    line::LinePatterns,
    selectors::{Selectors, as_list},
    tables::{self, TableFiles},
};
use crate::{skips::DecidingFields, split::paths::ReadPaths};

/// The keys whose names no scenario would give to a field.
const KEYS_OF_NO_FIELD: [&str; 9] = [
    "skip_if",
    "skip_if_null",
    "require",
    "withdraw_if",
    "valid_for",
    "sends_changes",
    "repeat_interval",
    "alarm_until",
    "optional_fields",
];
/// The other keys, apart from the tables.
pub(super) const KEYS_OF_SOME_FIELDS: [&str; 15] = [
    "line",
    "items",
    "truncated",
    "unclear",
    "object",
    "host",
    "agent",
    "server",
    "check",
    "time",
    "began",
    "valid_from",
    "verdict",
    "expires",
    "tables",
];

/// The keys as they are written.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MappingFile {
    line: Option<LinePatterns>,
    items: Option<Selectors>,
    truncated: Selectors,
    require: Selectors,
    messages: ServerMessages,
    skip_if: Selectors,
    skip_if_null: Selectors,
    unclear: Selectors,
    object: Selectors,
    host: Selectors,
    agent: Selectors,
    server: Selectors,
    check: Selectors,
    time: Option<Selectors>,
    began: Selectors,
    withdraw_if: Selectors,
    /// Stored mappings can have these two keys, which have no effect.
    #[serde(rename = "last_seen")]
    _last_seen: Selectors,
    #[serde(rename = "ended")]
    _ended: Selectors,
    valid_for: Selectors,
    valid_from: Selectors,
    sends_changes: bool,
    #[serde(rename = "repeat_interval", deserialize_with = "super::duration_ms")]
    repeat_interval_ms: i64,
    events: Option<EventRule>,
    verdict: Option<Selectors>,
    verdicts: BTreeMap<String, String>,
    alarm_until: Selectors,
    expires: Selectors,
    fields: BTreeMap<String, Selectors>,
    optional_fields: BTreeMap<String, Selectors>,
    tables: Value,
}

/// A file that the mapping names is relative to `folder`.
pub(super) fn parse(
    name: &str,
    text: &str,
    folder: &Path,
    files: &TableFiles,
) -> Result<Mapping, String> {
    let mut file = MappingFile::checked(text)?;
    let table_uses = file.table_uses();
    Ok(Mapping {
        name: name.to_owned(),
        fingerprint: fingerprint(text),
        tables: tables::read(file.tables.take(), folder, &table_uses, files)?,
        deciding_fields: file.mark_deciding_fields(),
        field_names: file.field_names(),
        paths: file.paths_of(file.selectors()),
        skip_paths: file.skip_paths(),
        kind: file.take_kind()?,
        format: ItemFormat {
            shape: shape_of(file.line, file.items),
            require: file.require,
            truncated: file.truncated,
            messages: file.messages,
        },
        skip: SkipRule {
            if_true: file.skip_if,
            if_null: file.skip_if_null,
            unclear: file.unclear,
        },
        slot: SlotRule {
            object: file.object,
            host: file.host,
            agent: file.agent,
            server: file.server,
            check: file.check,
        },
        verdict: verdict_rule(file.verdict, file.verdicts, file.alarm_until),
        fields: field_rules(file.optional_fields, file.fields),
    })
}

impl MappingFile {
    fn checked(text: &str) -> Result<Self, String> {
        check_misplaced_keys(text)?;
        let file: Self = parse_toml(text)?;
        file.check_rivals()?;
        file.check_variables()?;
        Ok(file)
    }

    fn table_uses(&self) -> Vec<TableUse> {
        let inputs = self.selectors().flat_map(Selectors::inputs);
        inputs.flat_map(|inputs| inputs.tables.clone()).collect()
    }

    /// The keys that are read before the object is known.
    fn selectors_before_object(&self) -> impl Iterator<Item = &Selectors> {
        let keys = [
            &self.truncated,
            &self.require,
            &self.messages.json,
            &self.skip_if,
            &self.skip_if_null,
            &self.unclear,
            &self.object,
            &self.host,
            &self.agent,
            &self.server,
        ];
        self.items.iter().chain(keys)
    }

    /// All keys with pointers or expressions. A value that none of them reads is not parsed.
    fn selectors(&self) -> impl Iterator<Item = &Selectors> {
        let keys = [
            &self.check,
            &self.began,
            &self.withdraw_if,
            &self.valid_for,
            &self.valid_from,
            &self.alarm_until,
            &self.expires,
        ];
        self.selectors_before_object()
            .chain(keys)
            .chain(&self.time)
            .chain(&self.verdict)
            .chain(self.events.iter().flat_map(EventRule::selectors))
            .chain(self.fields.values())
            .chain(self.optional_fields.values())
    }

    /// With `items` or `line`, the paths do not begin at the JSON value that is parsed.
    fn paths_of<'s>(&self, keys: impl Iterator<Item = &'s Selectors>) -> ReadPaths {
        if self.items.is_some() || self.line.is_some() {
            return ReadPaths::All;
        }
        let mut paths = ReadPaths::NONE;
        for path in keys
            .flat_map(Selectors::inputs)
            .flat_map(|inputs| &inputs.paths)
        {
            paths.add(path);
        }
        paths
    }

    /// With `[events]`, `server` or `truncated`, skipped values can cause warnings.
    fn skip_paths(&self) -> Option<ReadPaths> {
        let keys = [
            &self.require,
            &self.skip_if,
            &self.skip_if_null,
            &self.unclear,
            &self.agent,
        ];
        let paths = self.paths_of(keys.into_iter());
        let can_skip = !self.skip_if.is_empty() || !self.skip_if_null.is_empty();
        let can_warn =
            self.events.is_some() || !self.server.is_empty() || !self.truncated.is_empty();
        (can_skip && !can_warn && paths != ReadPaths::All).then_some(paths)
    }

    fn mark_deciding_fields(&mut self) -> DecidingFields {
        let mut fields = DecidingFields::default();
        let attack_if = self
            .events
            .as_mut()
            .and_then(|rule| rule.attack_if.as_mut());
        let keys = [&mut self.skip_if, &mut self.object].into_iter();
        for key in keys.chain(&mut self.verdict).chain(attack_if) {
            key.mark_as_deciding(&mut fields);
        }
        fields
    }

    /// Without the numbers, which can be indexes of lists.
    fn field_names(&self) -> BTreeSet<String> {
        let keys = self.selectors().filter(|_| self.line.is_none());
        let names = keys
            .flat_map(Selectors::inputs)
            .flat_map(|inputs| &inputs.names);
        names
            .filter(|name| name.parse::<usize>().is_err())
            .cloned()
            .collect()
    }

    /// A variable without a value would not fail, but let each record be skipped.
    fn check_variables(&self) -> Result<(), String> {
        let mut early = self.selectors_before_object();
        match early.find(|key| key.inputs().any(|inputs| inputs.has_object)) {
            Some(key) => Err(format!(
                "{key}: the variable object is not known yet here; use it in [fields], check or verdict"
            )),
            None => Ok(()),
        }
    }

    fn check_rivals(&self) -> Result<(), &'static str> {
        let rivals_expires =
            self.verdict.is_some() || !self.alarm_until.is_empty() || !self.valid_for.is_empty();
        if self.object.is_empty() && self.host.is_empty() {
            Err("missing field `object`")
        } else if self.line.is_some() && self.items.is_some() {
            Err("line replaces items: remove one of them")
        } else if self.verdict.is_some() == self.verdicts.is_empty() {
            Err("verdict and the table [verdicts] need each other")
        } else if rivals_expires && !self.expires.is_empty() {
            Err("expires replaces verdict, alarm_until and valid_for: remove them")
        } else if self.repeat_interval_ms > 0
            && !(self.expires.is_empty() && self.valid_for.is_empty())
        {
            Err("repeat_interval replaces expires and valid_for: remove them")
        } else if self.events.is_some() && (self.sends_changes || self.repeat_interval_ms > 0) {
            Err("[events] replaces sends_changes and repeat_interval: remove them")
        } else {
            Ok(())
        }
    }

    fn take_kind(&mut self) -> Result<Kind, String> {
        let Some(mut rule) = self.events.take() else {
            return Ok(Kind::Alerts(AlertRule {
                time: self.time.take(),
                began: take(&mut self.began),
                withdraw_if: take(&mut self.withdraw_if),
                valid_for: take(&mut self.valid_for),
                valid_from: take(&mut self.valid_from),
                expires: take(&mut self.expires),
                sends_changes: self.sends_changes,
                repeat_interval_ms: Some(self.repeat_interval_ms).filter(|ms| *ms > 0),
            }));
        };
        self.check_events(&rule)?;
        rule.time = self.time.take().unwrap_or_default();
        Ok(Kind::Events(Box::new(rule)))
    }

    fn check_events(&self, rule: &EventRule) -> Result<(), String> {
        const MAX_EVENTS: u8 = CheckFields::MAX_EVENTS;
        let rivals = [
            &self.valid_for,
            &self.valid_from,
            &self.expires,
            &self.alarm_until,
            &self.began,
            &self.withdraw_if,
        ];
        if !(1..=MAX_EVENTS).contains(&rule.threshold) {
            Err(format!("threshold must be from 1 to {MAX_EVENTS}"))
        } else if rule.within_ms == 0 {
            Err("within must be more than 0".to_owned())
        } else if self.time.is_none() {
            Err("[events] needs the key time, because a repeated or late event would count as a new one".to_owned())
        } else if rivals.iter().any(|rival| !rival.is_empty()) {
            Err("[events] replaces valid_for, valid_from, expires, alarm_until and began: remove them".to_owned())
        } else if rule.forwarded.is_some() && rule.distinct.is_none() {
            Err("forwarded needs the key distinct, which has the address of the proxy".to_owned())
        } else {
            Ok(())
        }
    }
}

/// In TOML, a key belongs to the last table above it. Other checks would not notice such a key, or would not name the cause.
fn check_misplaced_keys(text: &str) -> Result<(), String> {
    let file: Map<String, Value> = parse_toml(text)?;
    let inner_tables = file
        .get("tables")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let inner_tables = inner_tables.map(|(name, table)| (format!("tables.{name}"), table));
    let tables = file
        .iter()
        .map(|(name, table)| (name.clone(), table))
        .chain(inner_tables);
    for (table, entries) in tables {
        let mut entries = entries.as_object().into_iter().flatten();
        if let Some((key, _)) = entries.find(|(key, value)| is_misplaced(key, value, &table, &file))
        {
            return Err(format!(
                "the key {key} stands below [{table}], so TOML has put it into that table: move it above the first table"
            ));
        }
    }
    Ok(())
}

fn is_misplaced(key: &str, value: &Value, table: &str, file: &Map<String, Value>) -> bool {
    let is_selector = as_list(value)
        .first()
        .and_then(Value::as_str)
        .is_some_and(|text| text.starts_with(['/', '{']));
    let has_object = file.contains_key("object") || file.contains_key("host");
    match key {
        "line" if table == "messages" => false,
        "object" | "host" if !has_object => true,
        _ if KEYS_OF_NO_FIELD.contains(&key) => true,
        // A report can have a field with such a name, and a table can have such a key.
        _ if table.ends_with("fields") => false,
        _ => {
            KEYS_OF_SOME_FIELDS.contains(&key)
                && (is_selector || ["events", "messages"].contains(&table))
        }
    }
}

fn shape_of(line: Option<LinePatterns>, items: Option<Selectors>) -> ItemShape {
    match (line, items) {
        (Some(patterns), _) => ItemShape::Line(patterns),
        (None, Some(places)) => ItemShape::List(places),
        (None, None) => ItemShape::Json,
    }
}

fn verdict_rule(
    verdict: Option<Selectors>,
    words: BTreeMap<String, String>,
    alarm_until: Selectors,
) -> VerdictRule {
    match verdict {
        Some(places) => VerdictRule::Table { places, words },
        None => VerdictRule::AlarmUntil(alarm_until),
    }
}

fn field_rules(
    optional: BTreeMap<String, Selectors>,
    required: BTreeMap<String, Selectors>,
) -> Vec<FieldRule> {
    let mut rules = Vec::new();
    for (fields, is_optional) in [(optional, true), (required, false)] {
        rules.extend(fields.into_iter().map(|(name, places)| FieldRule {
            name,
            places,
            is_optional,
        }));
    }
    rules
}
