//! Reads an item that is a vote by itself, such as the alert of a monitor.

use common::schema::CheckFields;

use super::{
    Reading,
    expiry::{AlertMessage, AlertStatus},
    senders::server_of,
    sites,
    vote::{NoVote, Slot, Vote},
    warning::WarningCause,
};
use crate::mapping::{AlertRule, terms::RankedVerdict};

pub(super) fn read(reading: &mut Reading<'_>, rule: &AlertRule) -> Result<Vote, NoVote> {
    let verdict = reading.verdict()?;
    let slot = slot(reading, rule)?;
    let time = rule.time.as_ref().map(|places| reading.time(places));
    let observed_ms = time.transpose()?;
    let arrived_ms = reading.request.arrived_ms;
    let began_ms = rule.began.time_if_set(reading.item)?;
    let (verdict, valid_until_ms) = match rule.expires.time_if_set(reading.item)? {
        Some(ends_ms) => follow_repeats(reading, &slot, verdict, began_ms, ends_ms)?,
        None => (verdict, valid_until_ms(reading, rule, &slot, observed_ms)?),
    };
    if !verdict.is_trouble() && rule.withdraw_if.holds(reading.item)? {
        return withdrawal(reading, slot, observed_ms.unwrap_or(arrived_ms));
    }
    let valid_until_ms = valid_until_ms.filter(|_| verdict.is_trouble());
    // Of an alarm with a `time`, the service itself knows how late it is.
    if let Some(until_ms) = valid_until_ms.filter(|ms| *ms < arrived_ms && observed_ms.is_none()) {
        return Err(reading.too_late(&slot.object, arrived_ms.saturating_sub(until_ms)));
    }
    let until_next_change_ms = rule
        .sends_changes
        .then_some(CheckFields::UNTIL_NEXT_CHANGE_MS);
    Ok(Vote {
        slot,
        verdict,
        observed_ms: observed_ms.unwrap_or(arrived_ms),
        has_time: observed_ms.is_some(),
        began_ms: beginning_ms(rule, verdict, began_ms, arrived_ms),
        valid_until_ms: valid_until_ms.or(until_next_change_ms),
        event: None,
        more_fields: reading.more_fields(),
    })
}

/// A normal report with a beginning is only the end of that alert. A tool that repeats nothing but alerts sends no other normal ones.
fn beginning_ms(
    rule: &AlertRule,
    verdict: RankedVerdict,
    began_ms: Option<i64>,
    arrived_ms: i64,
) -> Option<i64> {
    if verdict.is_trouble() {
        return began_ms;
    }
    let sends_only_alerts = !rule.expires.is_empty() || rule.repeat_interval_ms.is_some();
    sends_only_alerts.then(|| began_ms.unwrap_or(arrived_ms))
}

/// A problem report that expires at once. It leaves its agent silent about this check.
fn withdrawal(reading: &mut Reading<'_>, slot: Slot, at_ms: i64) -> Result<Vote, NoVote> {
    Ok(Vote {
        slot,
        verdict: reading.terms.verdict("alarm").ok_or(NoVote::Harmless)?,
        observed_ms: at_ms,
        has_time: true,
        began_ms: None,
        valid_until_ms: Some(at_ms),
        event: None,
        more_fields: reading.more_fields(),
    })
}

fn slot(reading: &mut Reading<'_>, rule: &AlertRule) -> Result<Slot, NoVote> {
    let object = sites::of_alert(reading)?;
    let mut check = reading.check()?;
    // Replicas repeat the same alert, each with its own beginning and end. As one check, they would undo each other.
    if !rule.expires.is_empty()
        && let Some(check) = &mut check
        && let Some(server) = server_of(reading.mapping, reading.item)
    {
        check.to_mut().extend([" at ", &server]);
    }
    Ok(reading.slot(&object, check.as_deref())?)
}

/// Until when an alarm counts by the key `valid_for` or `repeat_interval`, in ms since 1970. `observed_ms` is its `time`.
fn valid_until_ms(
    reading: &Reading<'_>,
    rule: &AlertRule,
    slot: &Slot,
    observed_ms: Option<i64>,
) -> Result<Option<i64>, String> {
    let arrived_ms = reading.request.arrived_ms;
    let by_repeats = |default_ms| {
        let default_ms = reading.request.given.repeat_ms.unwrap_or(default_ms);
        reading
            .repeats
            .lifetime_ms(&slot.agent, default_ms, arrived_ms)
    };
    let valid_ms = rule.valid_for.duration(reading.item)?;
    let Some(valid_ms) = valid_ms.or(rule.repeat_interval_ms.map(by_repeats)) else {
        return Ok(None);
    };
    let named_ms = rule.valid_from.time_if_set(reading.item)?;
    // A clock that is ahead must not prolong an alarm.
    let from_ms = named_ms.map(|ms| ms.min(arrived_ms)).or(observed_ms);
    Ok(Some(from_ms.unwrap_or(arrived_ms).saturating_add(valid_ms)))
}

/// The verdict and the end of an alert whose repeats move `ends_ms` forward. While it fires, its verdict is `alarm`.
fn follow_repeats(
    reading: &mut Reading<'_>,
    slot: &Slot,
    alarm: RankedVerdict,
    began_ms: Option<i64>,
    ends_ms: i64,
) -> Result<(RankedVerdict, Option<i64>), NoVote> {
    let message = AlertMessage {
        began_ms,
        ends_ms,
        arrived_ms: reading.request.arrived_ms,
    };
    // The login is part of the identity, because reports under a false name are refused only later.
    let login = reading.request.login.map(|login| &login.name);
    let (status, skew_ms) = reading.alerts.read((login, slot), message);
    if let Some(ms) = skew_ms {
        (reading.warn)(WarningCause::Clock(ms));
    }
    match (status, reading.terms.verdict("normal")) {
        (AlertStatus::Firing { until_ms }, _) => Ok((alarm, Some(until_ms))),
        (AlertStatus::Resolved, Some(normal)) => Ok((normal, None)),
        (AlertStatus::Resolved | AlertStatus::Unknown, _) => Err(NoVote::Harmless),
    }
}
