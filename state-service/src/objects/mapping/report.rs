//! Applies a mapping to one item of a request.

use common::schema::{Severity, pattern::host_of};
use serde_json::Value;

use super::{
    HookOptions, Mapping, Mappings, NORMAL, Rank, ReportFields,
    events::{Event, EventRule, EventTiming, USUAL_DELAY_MS},
    expiry::{AlertMessage, AlertStatus, END_MARGIN_MS},
    selectors::{BodyItem, as_text, fingerprint},
    warning::WarningCause,
};
use crate::objects::login::Login;

/// The longest name in DNS, with a port.
const MAX_HOST_BYTES: usize = 260;

/// Longer texts are cut off, in bytes. Tools put whole answers of servers into their messages.
const MAX_TEXT_BYTES: usize = 1_000;
/// Maximum length of a report's `check_id`, in bytes.
const MAX_CHECK_ID_BYTES: usize = 200;

/// The circumstances of a request.
#[derive(Debug)]
pub(crate) struct HookRequest<'r> {
    pub(crate) given: &'r HookOptions,
    pub(crate) login: Option<&'r Login>,
    /// The name of the service's scenario.
    pub(crate) scenario: &'r str,
    pub(crate) arrived_ms: i64,
    pub(crate) timing: EventTiming,
}

/// The place of a vote: an agent has one for each object and check.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Slot {
    object: String,
    agent: String,
    check: Option<String>,
}

pub(crate) struct Vote {
    pub(super) slot: Slot,
    pub(super) rank: Rank,
    /// The item's `time`, or else its arrival, in ms since 1970.
    pub(crate) observed_ms: i64,
    pub(super) valid_until_ms: Option<i64>,
    pub(crate) event: Option<Event>,
    pub(crate) fields: ReportFields,
}

impl Vote {
    pub(crate) fn object(&self) -> &str {
        &self.slot.object
    }
}

/// Why an item does not become a vote.
#[derive(Debug)]
pub(crate) enum NoVote {
    /// The mapping has understood it, and skips it.
    Harmless,
    /// It is about this site, which is not ours.
    OtherSite(String),
    TooLate,
    Refused(String),
}

impl From<String> for NoVote {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl Mappings {
    /// Notes which server an item comes from. Returns the agent's previous server and this one if they differ.
    pub(super) fn change_of_server(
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

    pub(super) fn vote(
        &self,
        mapping: &Mapping,
        item: &BodyItem<'_>,
        agent: &Result<String, String>,
        request: &HookRequest<'_>,
        warn: &mut impl FnMut(&str, WarningCause),
    ) -> Result<Vote, NoVote> {
        let has_null = mapping.skip_if_null.first(item, Value::is_null)?.is_some();
        if has_null || mapping.skip_if.holds(item)? {
            return Err(NoVote::Harmless);
        }
        let arrived_ms = request.arrived_ms;
        let mut word = mapping.word(item, arrived_ms)?;
        if self.verdict(word).is_none() {
            return Err(NoVote::Harmless);
        }
        let slot = mapping.slot(item, agent, &self.object(mapping, item, request.given)?)?;
        let time = mapping.time.as_ref().map(|places| {
            let time = places.time(item)?;
            time.ok_or_else(|| format!("no time at {places}"))
        });
        let observed_ms = time.transpose()?;
        let arrived_ms = observed_ms
            .filter(|_| request.timing == EventTiming::Recorded)
            .unwrap_or(arrived_ms);
        let began_ms = mapping.began.time_if_set(item)?;
        let mut valid_until_ms = mapping.valid_until_ms(item, observed_ms, arrived_ms)?;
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
                AlertStatus::Unknown => return Err(NoVote::Harmless),
            }
        }
        let Some((verdict, rank)) = self.verdict(word) else {
            return Err(NoVote::Harmless);
        };
        // Only alarms count from their arrival. A late ban would block a client after the ban has expired.
        let windowed = mapping
            .events
            .as_ref()
            .filter(|_| rank.0 != Severity::Normal && request.timing != EventTiming::Plain);
        if let Some((rule, observed_ms)) = windowed.zip(observed_ms) {
            valid_until_ms = Some(rule.valid_until_ms(observed_ms, arrived_ms));
            let delay_ms = arrived_ms.saturating_sub(observed_ms);
            if delay_ms > USUAL_DELAY_MS && valid_until_ms >= Some(arrived_ms) {
                warn(&slot.agent, WarningCause::Delayed(delay_ms));
            }
        }
        let is_trouble = rank != NORMAL;
        let began_ms = began_ms.filter(|_| is_trouble);
        let valid_until_ms = valid_until_ms.filter(|_| is_trouble);
        // Of an alarm with a `time`, the service itself knows how late it is.
        if let Some(until_ms) = valid_until_ms
            .filter(|ms| *ms < arrived_ms && (observed_ms.is_none() || mapping.events.is_some()))
        {
            warn(
                &slot.agent,
                WarningCause::Late(
                    slot.object.chars().take(MAX_TEXT_BYTES).collect(),
                    arrived_ms.saturating_sub(until_ms),
                ),
            );
            return Err(NoVote::TooLate);
        }
        let rule = mapping.events.as_ref().filter(|_| rank != NORMAL);
        let event = rule
            .map(|rule| rule.read(item, request.given, windowed.is_some()))
            .transpose()?;
        let known = [
            ("object_id", Value::from(&*slot.object)),
            ("agent_id", slot.agent.as_str().into()),
            ("verdict", verdict.into()),
            ("observed_at_ms", observed_ms.into()),
            ("check_id", slot.check.as_deref().into()),
            ("began_at_ms", began_ms.into()),
            ("valid_until_ms", valid_until_ms.into()),
            (
                "events_needed",
                event.as_ref().map(|event| event.needed).into(),
            ),
            (
                "event_key",
                event
                    .as_ref()
                    .and_then(|event| event.details.key.as_deref())
                    .into(),
            ),
            ("event_window_ms", windowed.map(EventRule::within_ms).into()),
        ];
        let known = known.into_iter().filter(|(_, value)| !value.is_null());
        let mut fields: ReportFields = known.map(|(name, value)| (name.into(), value)).collect();
        if let Some(rule) = event
            .as_ref()
            .and_then(|event| event.details.rule.as_deref())
        {
            let names = ["attack_kind", "reason"].into_iter();
            let names =
                names.filter(|name| self.types.get(*name).is_some_and(|kind| kind == "string"));
            fields.extend(names.map(|name| (name.to_owned(), rule.into())));
        }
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
        Ok(Vote {
            observed_ms: observed_ms.unwrap_or(arrived_ms),
            slot,
            rank,
            valid_until_ms,
            event,
            fields,
        })
    }

    /// The object of an item, if it is ours.
    fn object(
        &self,
        mapping: &Mapping,
        item: &BodyItem<'_>,
        given: &HookOptions,
    ) -> Result<String, NoVote> {
        /// The name of nginx's default server, which gets the scanners that try each address of the internet.
        const NO_SITE: &str = "_";
        if let Some(object) = &given.object {
            // Requests to the default server do not count for the given object.
            return match mapping.object.text(item) {
                Ok(Some(site)) if site == NO_SITE && mapping.has_events() => {
                    Err(NoVote::OtherSite(site))
                }
                _ => Ok(object.clone()),
            };
        }
        let site = match mapping.object.text(item)? {
            Some(object) if !mapping.has_events() => return Ok(object),
            Some(site) => site,
            None => {
                let host = mapping
                    .host
                    .text(item)?
                    .ok_or_else(|| mapping.no_object())?;
                if self.sites.is_none() {
                    let why = "only the Host header names the site, and attackers choose it: list your sites in --sites";
                    return Err(why.to_owned().into());
                }
                // With other ports, attackers could spread over many objects.
                (host.len() <= MAX_HOST_BYTES)
                    .then(|| host_of(host.trim()))
                    .flatten()
                    .ok_or_else(|| other_site(&host))?
            }
        };
        let is_ours = site != NO_SITE
            && self
                .sites
                .iter()
                .all(|ours| site.len() <= MAX_TEXT_BYTES && ours.matches(&site));
        if is_ours {
            Ok(site)
        } else {
            Err(other_site(&site))
        }
    }
}

fn other_site(site: &str) -> NoVote {
    NoVote::OtherSite(site[..site.floor_char_boundary(MAX_HOST_BYTES)].to_owned())
}

impl Mapping {
    fn no_object(&self) -> String {
        if self.require.is_empty() && self.host.is_empty() {
            format!("no object at {}", self.object)
        } else {
            "the log names no site: let it have the host, or name the site by ?object= in the URL, or by --object in a backtest".to_owned()
        }
    }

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

    /// Until when an item counts if it is an alarm, in ms since 1970. `observed_ms` is its `time`.
    fn valid_until_ms(
        &self,
        item: &BodyItem<'_>,
        observed_ms: Option<i64>,
        arrived_ms: i64,
    ) -> Result<Option<i64>, String> {
        let Some(valid_ms) = self
            .events
            .as_ref()
            .map(EventRule::within_ms)
            .or(self.valid_for.duration(item)?)
        else {
            return Ok(None);
        };
        // A clock that is ahead must not prolong an alarm.
        let from_ms = self
            .valid_from
            .time_if_set(item)?
            .map(|ms| ms.min(arrived_ms));
        Ok(Some(
            from_ms
                .or(observed_ms)
                .unwrap_or(arrived_ms)
                .saturating_add(valid_ms),
        ))
    }

    /// The agent of an item whose body names `sender`. A login that may not report as that sender votes under its own name.
    pub(super) fn agent_of(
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
        object: &str,
    ) -> Result<Slot, String> {
        let mut check = self.check.text(item)?;
        // Replicas repeat the same alert, each with its own beginning and end. As one check, they would undo each other.
        if !self.expires.is_empty()
            && let Some((check, server)) = check.as_mut().zip(self.server_of(item))
        {
            check.extend([" at ", &server]);
        }
        Ok(Slot {
            object: without_logins(object),
            agent: agent.clone()?,
            check: check.as_deref().map(check_id),
        })
    }
}

/// The id of the check with this name. The end of a long name becomes a fingerprint, so that names stay different.
pub(super) fn check_id(name: &str) -> String {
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
