//! Applies a mapping to the body of a request.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    time::Duration,
};

use serde_json::Value;

use super::{
    HookOptions, Mapping, Mappings, NORMAL, Rank, ReportFields,
    expiry::{AlertMessage, AlertStatus, END_MARGIN_MS},
    selectors::{BodyItem, as_list, as_text, fingerprint},
};
use crate::objects::login::Login;

/// Longer texts are cut off, in bytes. Tools put whole answers of servers into their messages.
const MAX_TEXT_BYTES: usize = 1_000;
/// Maximum length of a report's `check_id`, in bytes.
const MAX_CHECK_ID_BYTES: usize = 200;

/// Maximum number of JSON values in one item. Expressions work on a copy of their item.
const MAX_ITEM_VALUES: usize = 50_000;

/// The circumstances of a request.
#[derive(Debug)]
pub(crate) struct HookRequest<'r> {
    pub(crate) given: &'r HookOptions,
    pub(crate) login: Option<&'r Login>,
    /// The name of the service's scenario.
    pub(crate) scenario: &'r str,
    pub(crate) arrived_ms: i64,
}

/// What a body says.
#[derive(Debug, Default)]
pub(crate) struct MappedBody {
    /// For each item: its report, `None` if it is skipped, or what is wrong with it.
    pub(crate) reports: Vec<Result<Option<ReportFields>, String>>,
    /// The first warning of each kind for each agent, with the index of its item.
    pub(crate) warnings: Vec<(usize, MonitorWarning)>,
    pub(crate) speakers: Speakers,
}

/// The agents for which a request speaks, even without a vote. Each has the senders that the body names for its votes.
#[derive(Debug, Default)]
pub(crate) struct Speakers(pub(crate) BTreeMap<String, BTreeSet<String>>);

impl Speakers {
    pub(crate) fn add(&mut self, agent: &str, sender: Option<String>) {
        /// Maximum number of agents, and of senders for each.
        const MAX_NAMES: usize = 100;
        if self.0.len() < MAX_NAMES && !self.0.contains_key(agent) {
            self.0.insert(agent.to_owned(), BTreeSet::new());
        }
        if let Some(senders) = self.0.get_mut(agent).filter(|all| all.len() < MAX_NAMES) {
            senders.extend(sender);
        }
    }
}

/// Something that the operator of a monitor should mend, although no report was refused.
#[derive(Debug, Clone)]
pub(crate) struct MonitorWarning {
    pub(crate) agent: String,
    cause: WarningCause,
}

#[derive(Debug, Clone)]
enum WarningCause {
    /// The sender has left out this many items.
    Truncated(u64),
    /// The agent's clock is ahead by at least this many ms; behind if negative.
    Clock(i64),
    /// The expression of a field has failed.
    Field(String),
    /// These two servers have voted under the agent's name.
    SharedName([String; 2]),
}

impl MonitorWarning {
    /// Equal for warnings that differ only in their details.
    pub(crate) fn topic(&self) -> String {
        format!("{:?} {}", std::mem::discriminant(&self.cause), self.agent)
    }
}

impl fmt::Display for MonitorWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let agent = &self.agent;
        match &self.cause {
            WarningCause::Truncated(count) => write!(
                f,
                "{agent:?} has truncated its list, so {count} alerts do not vote: set its maximum number of alerts to 0"
            ),
            WarningCause::Clock(ms) => write!(
                f,
                "the clock of {agent:?} is at least {} {}: synchronise it",
                humantime::format_duration(Duration::from_secs(ms.unsigned_abs() / 1_000)),
                if *ms > 0 { "ahead" } else { "behind" }
            ),
            WarningCause::SharedName([one, other]) => write!(
                f,
                "the servers {one:?} and {other:?} both report as agent {agent:?}, so they are one vote: unless they are \
                 replicas, give each its own login or label `agent`"
            ),
            WarningCause::Field(why) => write!(f, "a report of {agent:?} lacks a field: {why}"),
        }
    }
}

/// The place of a vote: an agent has one for each object and check.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Slot {
    object: String,
    agent: String,
    check: Option<String>,
}

struct Vote {
    slot: Slot,
    rank: Rank,
    valid_until_ms: Option<i64>,
    fields: ReportFields,
}

impl Mappings {
    /// Turns the first `most` items of a body into reports.
    pub(crate) fn reports(
        &self,
        mapping: &Mapping,
        body: &Value,
        request: &HookRequest<'_>,
        most: usize,
    ) -> MappedBody {
        let whole = BodyItem::new(body, request.scenario);
        let items = mapping.items.as_ref().map(|places| {
            let items = places.find(&whole)?;
            items.ok_or_else(|| format!("the body has nothing at {places}"))
        });
        let items = match items.transpose() {
            Ok(items) => items,
            Err(why) => return vec![Err(why)].into(),
        };
        let items = as_list(items.as_deref().unwrap_or(body)).iter().take(most);
        let (mut votes, mut warnings) = (Vec::new(), HashMap::new());
        let mut speakers = Speakers::default();
        for (index, item) in items.enumerate() {
            if count_values(item) > MAX_ITEM_VALUES {
                let why = format!("the item has more than {MAX_ITEM_VALUES} values");
                votes.push(Err(why));
                continue;
            }
            let item = BodyItem::new(item, request.scenario);
            let mut warn = |agent: &str, cause| {
                let agent = agent.to_owned();
                let warning = MonitorWarning { agent, cause };
                warnings.entry(warning.topic()).or_insert((index, warning));
            };
            let sender = mapping.agent.text(&item);
            let agent = mapping.agent_of(&sender, request);
            let vote = self.vote(mapping, &item, &agent, request, &mut warn);
            if let (Ok(vote), Ok(agent)) = (&vote, &agent) {
                // Items without a vote count too, so that a heartbeat shows the mistake before the first outage.
                if let Some(servers) = self.change_of_server(mapping, &item, agent, request) {
                    warn(agent, WarningCause::SharedName(servers));
                }
                speakers.add(agent, sender.ok().flatten().filter(|_| vote.is_some()));
            }
            votes.push(vote);
        }
        let mut warnings: Vec<_> = warnings.into_values().collect();
        warnings.sort_by_key(|(index, _)| *index);
        let truncated = mapping.truncated.find(&whole).ok().flatten();
        if let Some(count @ 1..) = truncated.and_then(|count| count.as_u64()) {
            let first = votes.iter().flatten().flatten().next();
            let agent = first.map(|vote| &vote.slot.agent);
            let agent = agent.cloned().or(mapping.agent_of(&Ok(None), request).ok());
            let (agent, cause) = (agent.unwrap_or_default(), WarningCause::Truncated(count));
            warnings.push((votes.len(), MonitorWarning { agent, cause }));
        }
        if mapping.time.is_none() {
            keep_the_most_serious(&mut votes);
        }
        let fields = |vote: Result<Option<Vote>, _>| Ok(vote?.map(|vote| vote.fields));
        let reports = votes.into_iter().map(fields).collect();
        MappedBody {
            reports,
            warnings,
            speakers,
        }
    }

    /// Notes which server an item comes from. Returns the agent's previous server and this one if they differ.
    fn change_of_server(
        &self,
        mapping: &Mapping,
        item: &BodyItem<'_>,
        agent: &str,
        request: &HookRequest<'_>,
    ) -> Option<[String; 2]> {
        if request
            .login
            .is_some_and(|login| !login.may_report_as(agent))
        {
            return None;
        }
        let server = mapping.server_of(item)?;
        let mut servers = self.servers.lock();
        let previous = std::mem::replace(servers.entry(agent, request.arrived_ms)?, server.clone());
        (!previous.is_empty() && previous != server).then_some([previous, server])
    }

    fn vote(
        &self,
        mapping: &Mapping,
        item: &BodyItem<'_>,
        agent: &Result<String, String>,
        request: &HookRequest<'_>,
        warn: &mut impl FnMut(&str, WarningCause),
    ) -> Result<Option<Vote>, String> {
        let has_null = mapping.skip_if_null.first(item, Value::is_null)?.is_some();
        if has_null || mapping.skip_if.holds(item)? {
            return Ok(None);
        }
        let arrived_ms = request.arrived_ms;
        let mut word = mapping.word(item, arrived_ms)?;
        if self.verdict(word).is_none() {
            return Ok(None);
        }
        let slot = mapping.slot(item, agent, request.given)?;
        let time = mapping.time.as_ref().map(|places| {
            let time = places.time(item)?;
            time.ok_or_else(|| format!("no time at {places}"))
        });
        let observed_ms = time.transpose()?;
        let began_ms = mapping.began.time_if_set(item)?;
        let valid_for_ms = mapping.valid_for.duration(item)?;
        let mut valid_until_ms = valid_for_ms.map(|ms| arrived_ms.saturating_add(ms));
        if let Some(ends_ms) = mapping.expires.time_if_set(item)? {
            let message = AlertMessage {
                began_ms,
                ends_ms,
                arrived_ms,
            };
            // The login is part of the identity, because reports under a false name are refused only later.
            let login = request.login.map(|login| &login.name);
            let (status, skew_ms) = self.read_alert((login, &slot), message);
            if let Some(ms) = skew_ms {
                warn(&slot.agent, WarningCause::Clock(ms));
            }
            match status {
                AlertStatus::Firing { until_ms } => valid_until_ms = Some(until_ms),
                AlertStatus::Resolved => word = "normal",
                AlertStatus::Unknown => return Ok(None),
            }
        }
        let Some((verdict, rank)) = self.verdict(word) else {
            return Ok(None);
        };
        let is_trouble = |_: &i64| rank != NORMAL;
        let (began_ms, valid_until_ms) = (
            began_ms.filter(is_trouble),
            valid_until_ms.filter(is_trouble),
        );
        let known = [
            ("object_id", Value::from(&*slot.object)),
            ("agent_id", slot.agent.as_str().into()),
            ("verdict", verdict.into()),
            ("observed_at_ms", observed_ms.into()),
            ("check_id", slot.check.as_deref().into()),
            ("began_at_ms", began_ms.into()),
            ("valid_until_ms", valid_until_ms.into()),
        ];
        let known = known.into_iter().filter(|(_, value)| !value.is_null());
        let mut fields: ReportFields = known.map(|(name, value)| (name.into(), value)).collect();
        for (name, places) in mapping.optional_fields.iter().chain(&mapping.fields) {
            let Some(kind) = self.types.get(name) else {
                continue;
            };
            match places.find(item) {
                Ok(value) => {
                    let value = value.and_then(|value| convert(&value, kind));
                    fields.extend(value.map(|value| (name.clone(), value)));
                }
                Err(why) => warn(&slot.agent, WarningCause::Field(why)),
            }
        }
        Ok(Some(Vote {
            slot,
            rank,
            valid_until_ms,
            fields,
        }))
    }
}

impl From<Vec<Result<Option<ReportFields>, String>>> for MappedBody {
    fn from(reports: Vec<Result<Option<ReportFields>, String>>) -> Self {
        Self {
            reports,
            ..Self::default()
        }
    }
}

impl Mapping {
    /// What an item means: `normal`, `alarm`, `skip`, or the name of a verdict.
    fn word(&self, item: &BodyItem<'_>, now_ms: i64) -> Result<&str, String> {
        let Some(places) = &self.verdict else {
            return Ok(match self.alarm_until.time_if_set(item)? {
                Some(ms) if ms <= now_ms + END_MARGIN_MS => "normal",
                _ => "alarm",
            });
        };
        let value = places.text(item)?;
        let value = value.ok_or_else(|| format!("no verdict at {places}"))?;
        let word = self.verdicts.get(&value).map(String::as_str);
        word.ok_or_else(|| format!("the mapping has no verdict for {value:?}"))
    }

    /// The agent of an item whose body names `sender`. A login that may not report as that sender votes under its own name.
    fn agent_of(
        &self,
        sender: &Result<Option<String>, String>,
        request: &HookRequest<'_>,
    ) -> Result<String, String> {
        match (&request.given.agent, sender, request.login) {
            (Some(agent), ..) | (_, Ok(Some(agent)), None) => Ok(agent.clone()),
            (_, Ok(Some(agent)), Some(login)) if login.may_report_as(agent) => Ok(agent.clone()),
            (.., Some(login)) => Ok(login.name.clone()),
            (_, Err(why), _) => Err(why.clone()),
            _ if self.agent.is_empty() => {
                Err("no agent: log in, or add ?agent=NAME to the URL".to_owned())
            }
            _ => Err(format!(
                "no agent: log in, add ?agent=NAME to the URL, or send it at {}",
                self.agent
            )),
        }
    }

    /// The server that has made an item; of a URL, only the host and the port.
    fn server_of(&self, item: &BodyItem<'_>) -> Option<String> {
        let text = without_logins(&self.server.text(item).ok()??);
        let server = match text.split_once("://") {
            Some((_, rest)) => rest.split(['/', '?', '#']).next()?,
            None => &text,
        };
        Some(server[..server.floor_char_boundary(MAX_TEXT_BYTES)].to_owned())
    }

    fn slot(
        &self,
        item: &BodyItem<'_>,
        agent: &Result<String, String>,
        given: &HookOptions,
    ) -> Result<Slot, String> {
        let object = match &given.object {
            Some(object) => Some(object.clone()),
            None => self.object.text(item)?,
        };
        let object = object.ok_or_else(|| format!("no object at {}", self.object))?;
        let mut check = self.check.text(item)?;
        // Replicas repeat the same alert, each with its own beginning and end. As one check, they would undo each other.
        if !self.expires.is_empty()
            && let Some((check, server)) = check.as_mut().zip(self.server_of(item))
        {
            check.extend([" at ", &server]);
        }
        Ok(Slot {
            object: without_logins(&object),
            agent: agent.clone()?,
            check: check.as_deref().map(check_id),
        })
    }
}

fn count_values(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(count_values).sum(),
        Value::Object(fields) => fields.values().map(count_values).sum(),
        _ => 0,
    }
}

/// The id of the check with this name. The end of a long name becomes a fingerprint, so that names stay different.
fn check_id(name: &str) -> String {
    let name = without_logins(name);
    if name.len() <= MAX_CHECK_ID_BYTES {
        return name;
    }
    let end = fingerprint(&name);
    name[..name.floor_char_boundary(MAX_CHECK_ID_BYTES - end.len())].to_owned() + &end
}

/// Removes `user:password@` from each URL in a text.
fn without_logins(text: &str) -> String {
    let mut parts = text.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part
            .split(|c: char| "/?#".contains(c) || c.is_whitespace())
            .next();
        let login = authority.and_then(|authority| authority.rfind('@'));
        clean.extend(["://", &part[login.map_or(0, |at| at + 1)..]]);
    }
    clean
}

/// Converts a value for a field of this Avro type. A measurement that is not a number is left out, so that the
/// vote still counts.
fn convert(value: &Value, kind: &str) -> Option<Value> {
    let text = as_text(value);
    let number = text
        .trim()
        .parse::<f64>()
        .ok()
        .filter(|number| number.is_finite());
    match kind {
        "double" | "float" => number.map(Value::from),
        "int" | "long" => number.map(|number| number.round().into()),
        "string" => {
            let text = without_logins(&text);
            Some(text[..text.floor_char_boundary(MAX_TEXT_BYTES)].into())
        }
        _ => Some(value.clone()),
    }
}

/// If a body has several votes for one slot, keeps the most serious one. Among equals, it keeps the one that is valid
/// for the longest time, and then the first.
fn keep_the_most_serious(votes: &mut [Result<Option<Vote>, String>]) {
    let mut best = HashMap::new();
    for (index, vote) in votes.iter().enumerate() {
        if let Ok(Some(vote)) = vote {
            let rank = (vote.rank, vote.valid_until_ms, Reverse(index));
            let known = best.entry(&vote.slot).or_insert(rank);
            *known = rank.max(*known);
        }
    }
    let mut is_kept = vec![false; votes.len()];
    for (_, _, Reverse(index)) in best.into_values() {
        is_kept[index] = true;
    }
    for (vote, is_kept) in votes.iter_mut().zip(is_kept) {
        if vote.is_ok() && !is_kept {
            *vote = Ok(None);
        }
    }
}
