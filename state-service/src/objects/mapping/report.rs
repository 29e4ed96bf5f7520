//! Applies a mapping to one item of a request.

use std::borrow::Cow;

use common::schema::{
    Severity,
    events::{EventDetails, EventSummary},
    pattern::host_of,
};
use serde_json::Value;

use super::{
    HookOptions, Mapping, Mappings, NORMAL, Rank,
    events::{Event, EventRule, EventTiming, USUAL_DELAY_MS},
    expiry::{AlertMessage, AlertStatus, END_MARGIN_MS},
    selectors::{BodyItem, as_text, fingerprint},
    warning::WarningCause,
};
use crate::objects::{fields::Fields, login::Login};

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

impl HookRequest<'_> {
    /// Do requests count that are no attacks? A backtest always counts them, so that it can suggest a threshold.
    fn counts_requests(&self) -> bool {
        self.given.requests.is_some() || self.timing == EventTiming::Recorded
    }
}

/// The place of a vote: an agent has one for each object and check.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Slot {
    pub(super) object: String,
    pub(super) agent: String,
    pub(super) check: Option<String>,
}

/// What an item says. Most events of a log are never sent, so only [`Mappings::report_of`] makes the fields of a report.
pub(crate) struct Vote {
    pub(super) slot: Slot,
    pub(super) verdict: &'static str,
    pub(super) rank: Rank,
    /// The item's `time` if it `has_time`, or else its arrival, in ms since 1970.
    pub(crate) observed_ms: i64,
    pub(super) has_time: bool,
    pub(super) began_ms: Option<i64>,
    pub(super) valid_until_ms: Option<i64>,
    pub(crate) event: Option<Event>,
    /// The report's other fields, such as those of the table `[fields]`.
    pub(super) more_fields: Fields<'static>,
}

impl Vote {
    pub(crate) fn object(&self) -> &str {
        &self.slot.object
    }

    pub(crate) fn agent(&self) -> &str {
        &self.slot.agent
    }

    pub(crate) fn check(&self) -> Option<&str> {
        self.slot.check.as_deref()
    }

    /// The second in which it was observed, since 1970.
    pub(crate) fn second(&self) -> i64 {
        self.observed_ms.div_euclid(1_000)
    }

    pub(crate) fn details(&self) -> Option<&EventDetails> {
        Some(&self.event.as_ref()?.details)
    }

    /// Lets the report carry a summary, if it has a window.
    pub(super) fn set_summary(&mut self, summary: &EventSummary) {
        if self.event.as_ref().is_some_and(|event| event.has_window) {
            self.more_fields.set("event_summary", summary.encode());
        }
    }
}

/// Why an item does not become a vote.
#[derive(Debug)]
pub(crate) enum NoVote {
    /// The mapping has understood it, and skips it.
    Harmless,
    /// It shows no attack, but lacks the evidence that it is harmless. Has the value of the key `unclear`.
    Unclear(String),
    /// It has matched this rule, which is one of `--ignore-rule`.
    Ignored(String),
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
        mapping.skip(item)?;
        let is_attack = mapping
            .events
            .as_ref()
            .map_or(Ok(true), |rule| rule.is_attack(item))?;
        if !is_attack && !request.counts_requests() {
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
        let has_time = observed_ms.is_some();
        let observed_ms = observed_ms.unwrap_or(arrived_ms);
        let mut event = None;
        if let Some(rule) = mapping.events.as_ref().filter(|_| is_trouble) {
            let read = rule.read(
                item,
                request.given,
                observed_ms,
                is_attack,
                windowed.is_some(),
            )?;
            event = Some(self.unless_ignored(read, rule, request)?);
        }
        let more_fields = self.more_fields(mapping, item, &mut |cause| warn(&slot.agent, cause));
        Ok(Vote {
            slot,
            verdict,
            rank,
            observed_ms,
            has_time,
            began_ms,
            valid_until_ms,
            event,
            more_fields,
        })
    }

    /// Treats the event of an ignored rule as if no rule had matched.
    fn unless_ignored(
        &self,
        mut event: Event,
        rule: &EventRule,
        request: &HookRequest<'_>,
    ) -> Result<Event, NoVote> {
        let is_ignored = |matched: &mut String| {
            self.ignored_rules
                .iter()
                .any(|name| is_rule_named(matched, name))
        };
        let Some(matched) = event.details.rule.take_if(is_ignored) else {
            return Ok(event);
        };
        if !(rule.has_ordinary_requests() && request.counts_requests()) {
            return Err(NoVote::Ignored(matched));
        }
        event.is_attack = false;
        Ok(event)
    }

    /// The values of the tables `[optional_fields]` and `[fields]`.
    fn more_fields(
        &self,
        mapping: &Mapping,
        item: &BodyItem<'_>,
        warn: &mut impl FnMut(WarningCause),
    ) -> Fields<'static> {
        let mut fields = Fields::default();
        for (name, places) in mapping.optional_fields.iter().chain(&mapping.fields) {
            let Some(kind) = self.types.get(name) else {
                continue;
            };
            match places.find(item).map(|value| convert(value?, kind)) {
                Ok(Some(value)) => fields.set(name.clone(), value),
                Ok(None) => {}
                Err(why) => warn(WarningCause::Field(why)),
            }
        }
        fields
    }

    /// The fields of the report that casts this vote.
    pub(crate) fn report_of(&self, vote: Vote) -> Fields<'static> {
        let event = vote.event.as_ref();
        let details = event.map(|event| &event.details);
        let window_ms = event
            .filter(|event| event.has_window)
            .map(|event| event.within_ms);
        let known = [
            ("object_id", Value::from(vote.slot.object)),
            ("agent_id", vote.slot.agent.into()),
            ("verdict", vote.verdict.into()),
            (
                "observed_at_ms",
                vote.has_time.then_some(vote.observed_ms).into(),
            ),
            ("check_id", vote.slot.check.into()),
            ("began_at_ms", vote.began_ms.into()),
            ("valid_until_ms", vote.valid_until_ms.into()),
            ("events_needed", event.map(|event| event.needed).into()),
            (
                "event_key",
                details.and_then(|details| details.key.as_deref()).into(),
            ),
            ("event_window_ms", window_ms.into()),
        ];
        let mut fields =
            Fields::of_distinct(known.into_iter().filter(|(_, value)| !value.is_null()));
        if let Some(rule) = details.and_then(|details| details.rule.as_deref()) {
            for name in &self.rule_fields {
                fields.set(*name, rule);
            }
        }
        fields.set_all(vote.more_fields);
        fields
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
                    Err(NoVote::OtherSite(site.into_owned()))
                }
                _ => Ok(object.clone()),
            };
        }
        let site = match mapping.object.text(item)? {
            Some(object) if !mapping.has_events() => return Ok(object.into_owned()),
            Some(site) => site.into_owned(),
            None => {
                let Some(host) = mapping.host.text(item)? else {
                    return Ok(given
                        .unnamed_object
                        .clone()
                        .ok_or_else(|| mapping.no_object())?);
                };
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

/// Is `name` the text of this rule, or its first words? The id of a rule of ModSecurity is its first word.
fn is_rule_named(rule: &str, name: &str) -> bool {
    let rest = rule.strip_prefix(name);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', ',']))
}

impl Mapping {
    /// Fails if the mapping skips this item.
    fn skip(&self, item: &BodyItem<'_>) -> Result<(), NoVote> {
        if !self.skip_if_null.has_null(item)? && !self.skip_if.holds(item)? {
            return Ok(());
        }
        Err(match self.unclear.text(item)? {
            Some(why) => NoVote::Unclear(why[..why.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()),
            None => NoVote::Harmless,
        })
    }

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
        let word = self.verdicts.get(&*value).map(String::as_str);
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
        let text = self.server.text(item).ok()??;
        let text = without_logins(&text);
        let server = match text.split_once("://") {
            Some((_, rest)) => rest.split(['/', '?', '#']).next()?,
            None => &*text,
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
            check.to_mut().extend([" at ", &server]);
        }
        Ok(Slot {
            object: without_logins(object).into_owned(),
            agent: agent.clone()?,
            check: check.as_deref().map(check_id),
        })
    }
}

/// The id of the check with this name. The end of a long name becomes a fingerprint, so that names stay different.
pub(super) fn check_id(name: &str) -> String {
    let name = without_logins(name);
    if name.len() <= MAX_CHECK_ID_BYTES {
        return name.into_owned();
    }
    let end = fingerprint(&name);
    name[..name.floor_char_boundary(MAX_CHECK_ID_BYTES - end.len())].to_owned() + &end
}

/// Removes `user:password@` from each URL in a text.
fn without_logins(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return text.into();
    }
    let mut parts = text.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part
            .split(|c: char| "/?#".contains(c) || c.is_whitespace())
            .next();
        let login = authority.and_then(|authority| authority.rfind('@'));
        clean.extend(["://", &part[login.map_or(0, |at| at + 1)..]]);
    }
    clean.into()
}

/// Converts a value for a field of this Avro type. A measurement that is not a number is left out, so that the
/// vote still counts.
fn convert(value: Value, kind: &str) -> Option<Value> {
    let number = || {
        let number = as_text(&value).trim().parse::<f64>().ok();
        number.filter(|number| number.is_finite())
    };
    match kind {
        "double" | "float" => number().map(Value::from),
        "int" | "long" => number().map(|number| number.round().into()),
        "string" => {
            let text = as_text(&value);
            let text = without_logins(&text);
            Some(text[..text.floor_char_boundary(MAX_TEXT_BYTES)].into())
        }
        _ => Some(value),
    }
}
