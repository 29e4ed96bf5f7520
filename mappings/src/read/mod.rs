//! The fourth stage: turns an item into a vote. [`alerts`] and [`events`] have the steps for each kind of mapping.

use std::borrow::Cow;

use common::schema::urls::without_logins;

use self::{
    expiry::AlertMemory,
    repeats::RepeatMemory,
    request::{HookRequest, LogSettings},
    senders::SenderMemory,
    texts::{MAX_TEXT_BYTES, check_id, convert, shortened},
    vote::{NoVote, Slot, Vote},
    warning::WarningCause,
};
use super::mapping::{
    Kind, Mapping, SkipRule, VerdictRule,
    expression::{Effect, Gap},
    selectors::{BodyItem, Selectors},
    terms::{RankedVerdict, ScenarioTerms},
};
use crate::{fields::Fields, skips::SkipCause};

mod alerts;
pub(super) mod busy_clients;
pub(super) mod clients;
mod events;
pub(super) mod expiry;
mod harm;
mod hidden_clients;
pub(super) mod pages;
pub(super) mod per_site;
pub(super) mod repeats;
pub(super) mod request;
pub(super) mod senders;
mod sites;
mod texts;
pub(super) mod vote;
pub(super) mod warning;

/// An object that an item names in the key `object`. The error counts only if the item is a vote.
pub(super) type NamedObject<'i> = Result<Option<Cow<'i, str>>, String>;

/// The objects of an item, each of which gets a [`Reading`].
pub(super) struct ItemObjects<'i> {
    pub(super) all: Vec<NamedObject<'i>>,
    /// Set if the item lacks the field with a further object.
    pub(super) warning: Option<WarningCause>,
}

/// Fails if the mapping skips the item.
pub(super) fn objects_of<'i>(
    mapping: &'i Mapping,
    item: &BodyItem<'i>,
    request: &HookRequest<'_>,
) -> Result<ItemObjects<'i>, NoVote> {
    check_not_skipped(&mapping.skip, item)?;
    let (mut all, gap) = match mapping.slot.object.ids(item) {
        Ok(found) => match (found.value, found.gap) {
            (Some(names), gap) => (
                Vec::from_iter(names.into_iter().map(|name| Ok(Some(name)))),
                gap,
            ),
            (None, Some(unknown)) if request.given.object.is_none() => (Vec::new(), Some(unknown)),
            (None, _) => (vec![Ok(None)], None),
        },
        Err(why) => (vec![Err(why)], None),
    };
    if request.given.object.is_some() {
        all.truncate(1);
    }
    let warning = match gap.map(Gap::cause) {
        cause if all.is_empty() => return Err(NoVote::skipped(cause)),
        Some(cause @ SkipCause::FieldAbsent(_)) => Some(WarningCause::Incomplete(cause)),
        _ => None,
    };
    Ok(ItemObjects { all, warning })
}

/// A condition that is false because a field is missing does not apply, so that a mapping can skip by an optional field.
pub(super) fn check_not_skipped(rule: &SkipRule, item: &BodyItem<'_>) -> Result<(), NoVote> {
    let mut gap = None;
    if !rule.if_null.has_null(item)? {
        let skips = rule.if_true.condition(item)?;
        if !skips.value && skips.has(Effect::Unknown).is_none() {
            return Ok(());
        }
        gap = skips.gap;
    }
    Err(match rule.unclear.text(item)? {
        Some(why) => NoVote::Unclear(shortened(&why, MAX_TEXT_BYTES).to_owned()),
        None => NoVote::skipped(gap.map(Gap::cause)),
    })
}

/// One object of an item, with all that is needed to read it.
pub(super) struct Reading<'r> {
    pub(super) terms: &'r ScenarioTerms,
    pub(super) settings: &'r LogSettings,
    pub(super) alerts: &'r AlertMemory,
    pub(super) repeats: &'r RepeatMemory,
    pub(super) senders: &'r SenderMemory,
    pub(super) request: &'r HookRequest<'r>,
    pub(super) mapping: &'r Mapping,
    pub(super) item: &'r BodyItem<'r>,
    pub(super) object: &'r NamedObject<'r>,
    /// The error counts only if the item is a vote.
    pub(super) agent: &'r Result<String, String>,
    pub(super) warn: &'r mut dyn FnMut(WarningCause),
}

impl<'r> Reading<'r> {
    pub(super) fn vote(self) -> Result<Vote, NoVote> {
        let given = self.request.given.object.as_deref();
        let named = self.object.as_ref().ok().and_then(Option::as_deref);
        let about = given.or(named).map(|object| self.item.about(object));
        let mut reading = Reading {
            item: about.as_ref().unwrap_or(self.item),
            warn: &mut *self.warn,
            ..self
        };
        let vote = match &self.mapping.kind {
            Kind::Alerts(rule) => alerts::read(&mut reading, rule),
            Kind::Events(rule) => events::read(&mut reading, rule),
        };
        self.item.present.set(reading.item.present.get());
        vote
    }

    /// Fails if the item's word is `skip`, or if the scenario has no such verdict.
    fn verdict(&self) -> Result<RankedVerdict, NoVote> {
        self.terms.verdict(self.word()?).ok_or(NoVote::Harmless)
    }

    /// What the item means: `normal`, `alarm`, `skip`, or the name of a verdict.
    fn word(&self) -> Result<&str, NoVote> {
        match &self.mapping.verdict {
            VerdictRule::AlarmUntil(places) => Ok(match places.time_if_set(self.item)? {
                Some(ms) if ms <= self.request.arrived_ms + expiry::END_MARGIN_MS => "normal",
                _ => "alarm",
            }),
            VerdictRule::Table { places, words } => {
                let found = places.text_with_gap(self.item)?;
                if let Some(gap) = found.has(Effect::Compared) {
                    return Err(NoVote::Unjudged(gap.cause()));
                }
                let value = found
                    .value
                    .ok_or_else(|| format!("no verdict at {places}"))?;
                let word = words.get(&*value).map(String::as_str);
                Ok(word.ok_or_else(|| format!("the mapping has no verdict for {value:?}"))?)
            }
        }
    }

    /// A name with a hole still counts, because the missing part may be optional.
    fn check(&mut self) -> Result<Option<Cow<'r, str>>, NoVote> {
        let found = self.mapping.slot.check.text_with_gap(self.item)?;
        match found.has(Effect::Hole) {
            Some(gap) if gap.effect == Effect::Unknown => {
                return Err(NoVote::Refused(gap.cause().to_string()));
            }
            Some(gap) => (self.warn)(WarningCause::Incomplete(gap.cause())),
            None => {}
        }
        Ok(found.value)
    }

    fn slot(&self, object: &str, check: Option<&str>) -> Result<Slot, String> {
        Ok(Slot {
            object: without_logins(object).into_owned(),
            agent: self.agent.clone()?,
            check: check.map(check_id),
        })
    }

    fn time(&self, places: &Selectors) -> Result<i64, String> {
        let time = places.time(self.item)?;
        time.ok_or_else(|| format!("no time at {places}"))
    }

    /// Warns that trouble about `object` had ended this many ms before it arrived.
    fn too_late(&mut self, object: &str, late_ms: i64) -> NoVote {
        let object = object.chars().take(MAX_TEXT_BYTES).collect();
        (self.warn)(WarningCause::Late(object, late_ms));
        NoVote::TooLate
    }

    /// The values of the tables `[optional_fields]` and `[fields]`.
    fn more_fields(&mut self) -> Fields<'static> {
        let mut fields = Fields::default();
        for rule in &self.mapping.fields {
            let Some(kind) = self.terms.type_of(&rule.name) else {
                continue;
            };
            let found = rule.places.find(self.item);
            let converted = |value| match convert(value, kind) {
                // Grafana, for one, writes `[no value]` in the place of a number.
                Err(_) if rule.is_optional => Ok(None),
                other => other,
            };
            match found.and_then(|value| value.map_or(Ok(None), converted)) {
                Ok(Some(value)) => fields.set(rule.name.clone(), value),
                Ok(None) => {}
                Err(why) => (self.warn)(WarningCause::Field(format!("{}: {why}", rule.name))),
            }
        }
        fields
    }
}
