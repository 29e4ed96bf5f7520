//! Turns the JSON body of a tool's webhook into reports. A mapping says where each field of a report is in the body.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher as _, RandomState},
    path::{Path, PathBuf},
};

use common::{
    process::recent::RecentNames,
    schema::{Severity, Verdict, pattern::ObjectPatterns},
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::ObjectError;

mod body;
mod clients;
mod document;
mod events;
mod expiry;
mod filters;
mod fit;
mod line;
mod logged;
mod providers;
mod reduction;
mod report;
mod requests;
mod selectors;
mod unpacker;
mod unread_formats;
mod warning;
mod wrappers;

pub(crate) use body::{MappedBody, Speakers};
pub(crate) use events::EventTiming;
use expiry::{AlertMemory, AlertMessage, AlertStatus};
pub(crate) use logged::{LogLine, LoggedEvent, LoggedVote};
pub(crate) use reduction::keep_newest;
pub(crate) use report::{HookRequest, NoVote, Vote};
pub(crate) use requests::{FLOOD, REQUEST_WINDOW_MS, RequestThreshold};
use selectors::{Selectors, as_text};
pub(crate) use warning::MonitorWarning;

/// The mappings that need no file.
#[rustfmt::skip]
const SHIPPED: [(&str, &str); 16] = [
    ("access-log", include_str!("../../../mappings/access-log.toml")),
    ("alertmanager", include_str!("../../../mappings/alertmanager.toml")),
    ("aws-waf", include_str!("../../../mappings/aws-waf.toml")),
    ("bans", include_str!("../../../mappings/bans.toml")),
    ("caddy", include_str!("../../../mappings/caddy.toml")),
    ("cloudflare", include_str!("../../../mappings/cloudflare.toml")),
    ("coraza", include_str!("../../../mappings/coraza.toml")),
    ("crowdsec", include_str!("../../../mappings/crowdsec.toml")),
    ("crowdsec-sites", include_str!("../../../mappings/crowdsec-sites.toml")),
    ("fail2ban", include_str!("../../../mappings/fail2ban.toml")),
    ("grafana", include_str!("../../../mappings/alertmanager.toml")),
    ("modsecurity", include_str!("../../../mappings/modsecurity.toml")),
    ("modsecurity2", include_str!("../../../mappings/modsecurity2.toml")),
    ("prometheus", include_str!("../../../mappings/prometheus.toml")),
    ("traefik", include_str!("../../../mappings/traefik.toml")),
    ("uptime-kuma", include_str!("../../../mappings/uptime-kuma.toml")),
];

/// Orders verdicts: by their severity, and then by whether they are routine.
type Rank = (Severity, bool);
/// The rank of a verdict that reports nothing.
const NORMAL: Rank = (Severity::Normal, false);

/// The fields of a report, as JSON.
pub(crate) type ReportFields = Map<String, Value>;

/// The content of a mapping's file. `docs/reference/mappings.md` explains the fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mapping {
    #[serde(skip)]
    name: String,
    line: Option<line::LinePatterns>,
    items: Option<Selectors>,
    #[serde(default)]
    truncated: Selectors,
    #[serde(default)]
    require: Selectors,
    #[serde(default)]
    skip_if: Selectors,
    #[serde(default)]
    skip_if_null: Selectors,
    #[serde(default)]
    unclear: Selectors,
    #[serde(default)]
    object: Selectors,
    #[serde(default)]
    host: Selectors,
    #[serde(default)]
    agent: Selectors,
    #[serde(default)]
    server: Selectors,
    #[serde(default)]
    check: Selectors,
    time: Option<Selectors>,
    #[serde(default)]
    began: Selectors,
    #[serde(default)]
    valid_for: Selectors,
    #[serde(default)]
    valid_from: Selectors,
    events: Option<events::EventRule>,
    verdict: Option<Selectors>,
    #[serde(default)]
    verdicts: BTreeMap<String, String>,
    #[serde(default)]
    alarm_until: Selectors,
    #[serde(default)]
    expires: Selectors,
    #[serde(default)]
    fields: BTreeMap<String, Selectors>,
    #[serde(default)]
    optional_fields: BTreeMap<String, Selectors>,
}

impl Mapping {
    /// Is each element of an array in the body one item? If not, `items` says where the items are.
    pub(crate) fn splits_arrays(&self) -> bool {
        self.items.is_none()
    }

    pub(crate) fn has_events(&self) -> bool {
        self.events.is_some()
    }

    /// Can its items be lines with a prefix, or other text than JSON?
    fn reads_logs(&self) -> bool {
        self.items.is_none() && (self.has_events() || self.line.is_some())
    }
}

/// What a request says about all items of its body.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HookOptions {
    /// Id of the object, instead of what the body says.
    pub(crate) object: Option<String>,
    /// Id of the agent, instead of what the body says.
    pub(crate) agent: Option<String>,
    /// The number of events that make a vote, instead of what the mapping says.
    pub(crate) threshold: Option<u8>,
    /// The number of requests within a minute that make a vote. Without it, requests are not counted.
    pub(crate) requests: Option<RequestThreshold>,
    /// The object of items that name none. Only a backtest has one.
    #[serde(skip)]
    pub(crate) unnamed_object: Option<String>,
}

/// The mappings of a service, and what they need to know about its scenario.
#[derive(Debug)]
pub(crate) struct Mappings {
    by_name: BTreeMap<String, Mapping>,
    /// The names of those that come from a user's files.
    own: Vec<String>,
    verdicts: Vec<(&'static str, Rank)>,
    /// The Avro type of each field of a report, such as `double`, without null.
    types: HashMap<String, String>,
    /// The fields of a report that get the rule of an event.
    rule_fields: Vec<&'static str>,
    /// The alerts of mappings with `expires`.
    alerts: Mutex<AlertMemory>,
    /// The server that each agent's last vote came from, for mappings with `server`.
    servers: Mutex<RecentNames<String>>,
    /// For each agent that has sent events.
    logs: Mutex<RecentNames<warning::LogDoubts>>,
    /// The value of `--sites`.
    sites: Option<ObjectPatterns>,
    /// The values of `--ignore-rule`.
    ignored_rules: Vec<String>,
    hasher: RandomState,
}

impl Mappings {
    /// Reads the shipped mappings and `files`, for a scenario with the verdicts `V` and this schema of reports.
    ///
    /// # Errors
    /// One sentence for each file with a mistake.
    pub(crate) fn read<V: Verdict>(files: &[PathBuf], schema: &str) -> Result<Self, Vec<String>> {
        let schema: Value = serde_json::from_str(schema).unwrap_or_default();
        let fields = schema["fields"].as_array().into_iter().flatten();
        let types = HashMap::from_iter(fields.map(name_and_type));
        let is_text = |name: &&str| types.get(*name).is_some_and(|kind| kind == "string");
        let mut all = Self {
            by_name: BTreeMap::new(),
            own: files.iter().map(|path| name_of(path)).collect(),
            verdicts: V::all()
                .iter()
                .map(|v| (v.name(), (v.severity(), v.is_routine())))
                .collect(),
            rule_fields: ["attack_kind", "reason"]
                .into_iter()
                .filter(is_text)
                .collect(),
            types,
            alerts: Mutex::default(),
            servers: Mutex::default(),
            logs: Mutex::default(),
            sites: None,
            ignored_rules: Vec::new(),
            hasher: RandomState::new(),
        };
        let shipped = SHIPPED
            .map(|(name, text)| Ok((name.to_owned(), common::process::config::parse_toml(text)?)));
        let own = files.iter().map(|path| {
            let text = common::process::text::read(path).map_err(|error| error.to_string());
            let mapping = text.and_then(|text| all.parse(&text));
            let mapping = mapping.map_err(|why| format!("mapping: {}: {why}", path.display()))?;
            Ok((name_of(path), mapping))
        });
        let read: Vec<Result<_, String>> = shipped.into_iter().chain(own).collect();
        let errors: Vec<String> = read
            .iter()
            .filter_map(|one| one.as_ref().err())
            .cloned()
            .collect();
        all.by_name = read.into_iter().flatten().collect();
        for (name, mapping) in &mut all.by_name {
            mapping.name.clone_from(name);
        }
        if errors.is_empty() {
            Ok(all)
        } else {
            Err(errors)
        }
    }

    /// Lets events count only if their object matches one of `patterns`, unless there are none.
    ///
    /// # Errors
    /// A pattern has a mistake.
    pub(crate) fn with_sites(mut self, patterns: &[String]) -> Result<Self, Vec<String>> {
        self.sites = parse_sites(patterns).map_err(|why| vec![why])?;
        Ok(self)
    }

    /// Lets the events of these rules be no attacks.
    pub(crate) fn with_ignored_rules(mut self, names: &[String]) -> Self {
        let names = names.iter().map(|name| name.trim());
        self.ignored_rules = names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect();
        self
    }

    /// Reads a user's mapping, which must fit the scenario.
    fn parse(&self, text: &str) -> Result<Mapping, String> {
        let mapping: Mapping = common::process::config::parse_toml(text)?;
        if mapping.object.is_empty() && mapping.host.is_empty() {
            return Err("missing field `object`".to_owned());
        }
        if mapping.line.is_some() && mapping.items.is_some() {
            return Err("line replaces items: remove one of them".to_owned());
        }
        if mapping.verdict.is_some() == mapping.verdicts.is_empty() {
            return Err("verdict and the table [verdicts] need each other".to_owned());
        }
        let has_rival = mapping.verdict.is_some()
            || !mapping.alarm_until.is_empty()
            || !mapping.valid_for.is_empty();
        if has_rival && !mapping.expires.is_empty() {
            return Err(
                "expires replaces verdict, alarm_until and valid_for: remove them".to_owned(),
            );
        }
        if let Some(events) = &mapping.events {
            events.check(&mapping)?;
        }
        let mut words = mapping.verdicts.values();
        if let Some(word) = words.find(|word| *word != "skip" && self.verdict(word).is_none()) {
            let names: Vec<&str> = self.verdicts.iter().map(|(name, _)| *name).collect();
            return Err(format!(
                "{word} is not a verdict: write normal, alarm, skip, {}",
                names.join(", ")
            ));
        }
        match mapping
            .fields
            .keys()
            .find(|name| !self.types.contains_key(*name))
        {
            Some(name) => Err(format!(
                "the reports of this scenario have no field {name}: remove it, or move it to [optional_fields]"
            )),
            None => Ok(mapping),
        }
    }

    /// The verdict with this name. `normal` is the first normal verdict, and `alarm` the first of the most serious ones.
    fn verdict(&self, word: &str) -> Option<(&'static str, Rank)> {
        let mut all = self.verdicts.iter().copied();
        match word {
            "normal" => all.find(|(_, rank)| *rank == NORMAL),
            "alarm" => all.rev().max_by_key(|(_, rank)| *rank),
            name => all.find(|(known, _)| *known == name),
        }
    }

    /// Do the scenario's reports have a field with this name?
    pub(crate) fn has_field(&self, name: &str) -> bool {
        self.types.contains_key(name)
    }

    /// The mapping with this name.
    ///
    /// # Errors
    /// Lists the names.
    pub(crate) fn get(&self, name: &str) -> Result<&Mapping, ObjectError> {
        self.by_name.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.by_name.keys().map(String::as_str).collect();
            ObjectError::UnknownMapping(format!(
                "there is no mapping {name:?}: choose from {}, or add one with --mapping",
                names.join(", ")
            ))
        })
    }

    /// Reads a message about an alert of a mapping with `expires`, as [`AlertMemory::read`] does.
    fn read_alert(
        &self,
        identity: impl std::hash::Hash,
        message: AlertMessage,
    ) -> (AlertStatus, Option<i64>) {
        let alert = self.hasher.hash_one((identity, message.began_ms));
        self.alerts.lock().read(alert, message)
    }
}

/// A mapping has the name of its file.
fn name_of(path: &Path) -> String {
    let name = path.file_stem().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// The name of a field of an Avro schema, and its type without `null`.
fn name_and_type(field: &Value) -> (String, String) {
    let mut kinds = field["type"].as_array().into_iter().flatten();
    let kind = kinds.find(|kind| *kind != "null").unwrap_or(&field["type"]);
    (as_text(&field["name"]), as_text(kind))
}

/// Reads the value of `--sites`.
pub(crate) fn parse_sites(patterns: &[String]) -> Result<Option<ObjectPatterns>, String> {
    let patterns = Vec::from_iter(
        patterns
            .iter()
            .map(|text| text.trim())
            .filter(|text| !text.is_empty()),
    );
    for text in &patterns {
        let has_space = text
            .contains(char::is_whitespace)
            .then_some("put commas between the sites");
        if let Some(why) = has_space.or(common::schema::pattern::likely_mistake(text)) {
            return Err(format!("sites: {text:?}: {why}"));
        }
    }
    let parsed = (!patterns.is_empty()).then(|| ObjectPatterns::new(patterns));
    parsed
        .transpose()
        .map_err(|error| format!("sites: {error}"))
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
