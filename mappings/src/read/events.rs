//! Reads an item that is an event, such as a line of an access log. Several events make a vote.

use common::schema::events::EventDetails;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    Reading, clients,
    request::EventTiming,
    sites,
    texts::{MAX_TEXT_BYTES, one_short_line, path_of, shortened},
    vote::{Event, NoVote, Vote},
    warning::{USUAL_DELAY_MS, WarningCause},
};
use crate::{
    fields::Fields,
    mapping::{EventRule, expression::Gap, selectors::BodyItem, terms::RankedVerdict},
};

/// An event that is older than this when it arrives does not count; in ms.
const MAX_DELAY_MS: i64 = 24 * 3_600_000;
/// The statuses with which a server refuses a request: by a rule, a firewall or a rate limit.
const REFUSALS: [u16; 4] = [403, 406, 429, 444];

/// What the server has made of a request.
#[derive(Clone, Copy)]
struct Outcome<'r> {
    status: Option<u16>,
    is_attack: bool,
    /// Set if it is no attack only because a value is missing.
    gap: Option<Gap<'r>>,
}

pub(super) fn read(reading: &mut Reading<'_>, rule: &EventRule) -> Result<Vote, NoVote> {
    let outcome = outcome(rule, reading.item)?;
    sites::check_first_field(reading);
    if outcome.is_attack || reading.request.counts_requests() {
        return vote(reading, rule, outcome);
    }
    if !counts_busy_clients(reading) {
        return Err(NoVote::skipped(outcome.gap.map(Gap::cause)));
    }
    // The URL has not asked for this request to be counted, so a mistake in it is no lost report.
    vote(reading, rule, outcome).map_err(|why| match why {
        NoVote::Refused(why) => NoVote::Unclear(shortened(&why, MAX_TEXT_BYTES).to_owned()),
        other => other,
    })
}

/// A flood is an alarm, so a mapping that bans has none.
fn counts_busy_clients(reading: &Reading<'_>) -> bool {
    reading.request.counts_busy_clients(reading.mapping)
        && reading.verdict().is_ok_and(RankedVerdict::is_alarm)
}

fn vote(reading: &mut Reading<'_>, rule: &EventRule, outcome: Outcome<'_>) -> Result<Vote, NoVote> {
    let verdict = reading.verdict()?;
    let site = sites::of_event(reading)?;
    let check = reading.check()?;
    let slot = reading.slot(&site, check.as_deref())?;
    let mut vote = Vote {
        slot,
        verdict,
        observed_ms: reading.time(&rule.time)?,
        has_time: true,
        began_ms: None,
        valid_until_ms: None,
        event: None,
        more_fields: Fields::default(),
    };
    if verdict.is_trouble() {
        // Only alarms count from their arrival. A late ban would block a client after the ban has expired.
        let has_window = verdict.is_alarm() && reading.request.timing != EventTiming::Plain;
        vote.valid_until_ms = Some(valid_until_ms(reading, rule, &vote, outcome, has_window)?);
        let event = event(reading, rule, outcome, &vote, has_window)?;
        vote.event = Some(unless_ignored(reading, rule, event)?);
    }
    vote.more_fields = reading.more_fields();
    Ok(vote)
}

fn outcome<'r>(rule: &'r EventRule, item: &BodyItem<'_>) -> Result<Outcome<'r>, String> {
    let status = status(rule, item)?;
    let (is_attack, gap) = match &rule.attack_if {
        Some(places) => places
            .condition(item)
            .map(|found| (found.value, found.gap.filter(|_| !found.value)))?,
        None if rule.status.is_some() => (
            status.is_some_and(|status| REFUSALS.contains(&status)),
            None,
        ),
        None => (true, None),
    };
    Ok(Outcome {
        status,
        is_attack,
        gap,
    })
}

/// Shippers can turn a status into a text or a fraction. Servers write `-` or `-1` if they have sent none.
fn status(rule: &EventRule, item: &BodyItem<'_>) -> Result<Option<u16>, String> {
    let Some(places) = &rule.status else {
        return Ok(None);
    };
    let text = places.text(item)?;
    let text = text.ok_or_else(|| format!("no status at {places}"))?;
    match text.strip_suffix(".0").unwrap_or(&text).parse() {
        Ok(status) => Ok(Some(status)),
        Err(_) if text.starts_with('-') => Ok(None),
        Err(_) => Err(format!("{text:?} at {places} is not a status")),
    }
}

/// Until when an event is valid, in ms since 1970. With a window, it lasts until the next part of its log is due.
fn valid_until_ms(
    reading: &mut Reading<'_>,
    rule: &EventRule,
    vote: &Vote,
    outcome: Outcome<'_>,
    has_window: bool,
) -> Result<i64, NoVote> {
    let observed_ms = vote.observed_ms;
    let arrived_ms = reading.request.arrival_ms(observed_ms);
    let until_ms = if has_window {
        let from_ms = arrived_ms.clamp(observed_ms, observed_ms.saturating_add(MAX_DELAY_MS));
        from_ms.saturating_add(rule.within_ms.saturating_add(rule.interval_ms))
    } else {
        observed_ms.saturating_add(rule.within_ms)
    };
    if until_ms < arrived_ms && is_long_connection(outcome.status) {
        return Err(NoVote::Harmless);
    }
    if until_ms < arrived_ms {
        return Err(reading.too_late(&vote.slot.object, arrived_ms.saturating_sub(until_ms)));
    }
    // A refusal takes no time. An ordinary request can, so one alone shows no delay.
    let delay_ms = arrived_ms.saturating_sub(observed_ms);
    if has_window && outcome.is_attack && delay_ms > USUAL_DELAY_MS {
        (reading.warn)(WarningCause::Delayed(delay_ms));
    }
    Ok(until_ms)
}

/// Is this the status of a WebSocket? Its line is written at its end, but can have the time of its beginning.
pub(super) fn is_long_connection(status: Option<u16>) -> bool {
    matches!(status, Some(0 | 101))
}

fn event(
    reading: &Reading<'_>,
    rule: &EventRule,
    outcome: Outcome<'_>,
    vote: &Vote,
    has_window: bool,
) -> Result<Event, String> {
    let item = reading.item;
    let mut details = EventDetails::default();
    clients::read(rule, item, &reading.settings.proxies, &mut details)?;
    // An event counts without its path, its rule and its id.
    let target = rule.path.text(item).ok().flatten();
    details.path = target.map(|target| one_short_line(path_of(&target)));
    details.rule = matched_rule(rule, item, outcome);
    let id = rule.id.text(item).ok().flatten();
    if let Some(id) = &id {
        details.id = request_hash(id, details.key.as_deref(), vote.observed_ms);
    }
    details.status = outcome.status;
    let given = reading.request.given.threshold.as_ref();
    Ok(Event {
        needed: given.map_or(rule.threshold, |given| given.of(vote.object())),
        within_ms: rule.within_ms,
        has_window,
        is_attack: outcome.is_attack,
        doubt: outcome.gap.map(Gap::cause),
        has_unique_id: id.is_some(),
        is_of_access_log: rule.has_ordinary_requests(),
        is_of_busy_client: false,
        details,
    })
}

/// The id in a log may be unique only for one client and one time.
fn request_hash(id: &str, client: Option<&str>, observed_ms: i64) -> u64 {
    let seed = xxh3_64_with_seed(
        client.unwrap_or_default().as_bytes(),
        observed_ms.cast_unsigned(),
    );
    xxh3_64_with_seed(id.as_bytes(), seed)
}

/// Why a request is an attack.
fn matched_rule(rule: &EventRule, item: &BodyItem<'_>, outcome: Outcome<'_>) -> Option<String> {
    if !outcome.is_attack {
        return None;
    }
    match rule.rule.text(item) {
        Ok(Some(text)) => Some(one_short_line(&text)),
        _ => Some(format!("status {}", outcome.status?)),
    }
}

/// Treats the event of an ignored rule as if no rule had matched.
fn unless_ignored(
    reading: &Reading<'_>,
    rule: &EventRule,
    mut event: Event,
) -> Result<Event, NoVote> {
    let ignored = &reading.settings.ignored_rules;
    let is_ignored = |matched: &mut String| ignored.iter().any(|name| is_rule_named(matched, name));
    let Some(matched) = event.details.rule.take_if(is_ignored) else {
        return Ok(event);
    };
    let counts_requests = reading.request.counts_requests() || counts_busy_clients(reading);
    if !(rule.has_ordinary_requests() && counts_requests) {
        return Err(NoVote::Ignored(matched));
    }
    event.is_attack = false;
    Ok(event)
}

/// Is `name` the text of this rule, or its first words? The id of a rule of ModSecurity is its first word.
fn is_rule_named(rule: &str, name: &str) -> bool {
    let rest = rule.strip_prefix(name);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', ',']))
}
