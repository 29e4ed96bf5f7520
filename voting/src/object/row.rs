//! The stored form of an object: its row.
//!
//! A row has the lowest layout that can hold the object, because that is the smallest. The
//! tally is not stored, but computed when a row is read. A row with [`CHECKS_LAYOUT`] has the checks, and then a whole
//! row of an older layout. A row with [`EXCLUSIONS_LAYOUT`] has the exclusions in the same way, and one with
//! [`SECTIONS_LAYOUT`] has sections, each with a tag and a length.

use common::{
    avro::put,
    schema::{Acknowledgement, Evidence, Incident, IncidentDetails, Silence, Verdict as _},
};
use serde::de::DeserializeOwned;
use streams::{store::OBJECT_LAYOUT, task::processor::Value};

use super::{
    CurrentState, Object, OverrideRow, details,
    early::EarlyReports,
    history::TransitionHistory,
    numbers::{ExactNumbers, InRow},
    parts::{AlarmHold, CopiedVotes, EventAlarm, Exclusions, GracePeriod},
};
use crate::{
    agents::changes::ChangeId,
    scenario::{Scenario, VoteOf},
    silences::SilenceSchedule,
    votes::{
        AnyTally as _, Votes,
        checks::Checks,
        first_report::{AlarmVotes, FirstAlarmReport},
        packed,
        past::PastFindings,
        row_part::{append, append_with_length},
    },
};

/// First byte of a row without an acknowledgement, a silence, evidence or a history.
const LAYOUT: u8 = 3;
/// First byte of a row with an acknowledgement, a silence or evidence.
const LAYOUT_WITH_EXTRAS: u8 = 4;
/// First byte of a row with a history, and with the parts of [`LAYOUT_WITH_EXTRAS`].
const LAYOUT_WITH_HISTORY: u8 = 5;
/// First byte of a row with an incident or a first report of trouble. It has the parts of [`LAYOUT_WITH_EXTRAS`], and may
/// have a history.
const LAYOUT_WITH_INCIDENT: u8 = 6;
const CHECKS_LAYOUT: u8 = 7;
const EXCLUSIONS_LAYOUT: u8 = 8;
const SECTIONS_LAYOUT: u8 = 9;
/// The bits of the byte that says which further parts a row with [`LAYOUT_WITH_INCIDENT`] has.
const HAS_FIRST: u8 = 1;
const HAS_INCIDENT: u8 = 2;
const HAS_HISTORY: u8 = 4;
/// The tag of the section with the [`GracePeriod`]. [`Object::copies`] may follow it there.
const GRACE_SECTION: u8 = 1;
/// The tag of the section with the [events](Checks::events) of the checks.
const EVENTS_SECTION: u8 = 2;
/// The tag of the section with the [`SilenceSchedule`].
const SCHEDULE_SECTION: u8 = 3;
/// The tag of the section with the [`ChangeId`].
const CHANGE_SECTION: u8 = 4;
/// The tag of the section with the [windows](Checks::windows) of the checks.
const WINDOWS_SECTION: u8 = 5;
/// The tag of the section with the [`EventAlarm`].
const EVENT_ALARM_SECTION: u8 = 6;
/// The tag of the section with the [`ExactNumbers`].
const NUMBERS_SECTION: u8 = 7;
/// The tag of the empty section that stands for [`OverrideRow::ends_with_incident`].
const DISMISSAL_SECTION: u8 = 8;
/// The tag of the section with the [`EarlyReports`].
const EARLY_SECTION: u8 = 9;
/// The tag of the section with the [`AlarmHold`].
const HOLD_SECTION: u8 = 10;
/// The tag of the section with the [`IncidentDetails`].
const DETAILS_SECTION: u8 = 11;
/// The tag of the section with the [paces](Checks::paces) of the checks.
const PACES_SECTION: u8 = 12;
/// The tag of the section with [`Exclusions::from_before_mute`].
const BEFORE_MUTE_SECTION: u8 = 13;
/// The tag of the section with the [later part](details::later_part) of the [`IncidentDetails`].
const LATER_DETAILS_SECTION: u8 = 14;
/// The tag of the section with the [`PastFindings`].
const PAST_SECTION: u8 = 15;
/// Typical length of the head of a row, in bytes.
const USUAL_HEAD_BYTES: usize = 32;

/// The head of a row: timer, state, and whether an override follows.
type Head = (Option<i64>, Option<CurrentState>, bool);

/// The part of a row that follows the override. Rows with [`LAYOUT`] do not have it. Published states contain
/// the same types: a new field in one of them also changes the row, and needs a new layout.
type Extras = (
    Option<Box<Acknowledgement>>,
    Option<Box<Silence>>,
    Option<Box<Evidence>>,
);

impl<S: Scenario> Value for Object<S> {
    fn encode(&self, out: &mut Vec<u8>) {
        if self.grace.is_some()
            || self.checks.is_some()
            || self.schedule.is_some()
            || self.event_alarm.is_some()
            || self.copies.is_some()
            || self.last_change != ChangeId::NONE
            || self.has_exact_rate()
            || self.override_.is_some()
            || self.early_reports.is_some()
            || self.hold.is_some()
            || self.past.is_some()
            || self.exclusions.is_some()
            || self.incident_details().is_some()
        {
            self.put_sections(out);
        }
        if let Some(exclusions) = &self.exclusions {
            out.push(EXCLUSIONS_LAYOUT);
            append_with_length(out, exclusions);
        }
        if let Some(checks) = &self.checks {
            out.push(CHECKS_LAYOUT);
            append_with_length(out, checks);
        }
        let extras = (
            &self.acknowledgement,
            &self.silence,
            self.evidence.as_deref().map(InRow),
        );
        let has_extras = !matches!(extras, (None, None, None));
        let first = self.trouble.first();
        let layout = match (
            first.is_some() || self.incident.is_some(),
            &self.history,
            has_extras,
        ) {
            (true, _, _) => LAYOUT_WITH_INCIDENT,
            (false, Some(_), _) => LAYOUT_WITH_HISTORY,
            (false, None, true) => LAYOUT_WITH_EXTRAS,
            (false, None, false) => LAYOUT,
        };
        out.push(layout);
        self.put_head(out);
        if let Some(override_) = &self.override_ {
            append_with_length(out, override_);
        }
        if has_extras {
            append(out, &extras);
        } else if layout != LAYOUT {
            // Three times `None`.
            out.extend_from_slice(&[0; 3]);
        }
        if layout == LAYOUT_WITH_INCIDENT {
            let has_incident = u8::from(self.incident.is_some()) * HAS_INCIDENT;
            let has_history = u8::from(self.history.is_some()) * HAS_HISTORY;
            out.push(has_incident | has_history | (u8::from(first.is_some()) * HAS_FIRST));
            if let Some(first) = first {
                out.extend_from_slice(&first.at_ms.to_le_bytes());
                packed::put(out, first.vote as usize);
            }
            if let Some(incident) = self.incident.as_deref() {
                append(out, &InRow(incident));
            }
        }
        if let Some(history) = &self.history {
            history.encode(out);
        }
        self.votes.encode(out);
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let ObjectRow {
            head: (timer_ms, current, _),
            override_,
            extras: (acknowledgement, silence, evidence),
            first,
            incident,
            history,
            votes,
            checks,
            exclusions,
            grace,
            schedule,
            last_change,
            copies,
            event_alarm,
            early_reports,
            hold,
            past,
        } = read(bytes)?;
        let mut tally = S::Tally::empty();
        let mut trouble = AlarmVotes::default();
        for vote in votes.iter().filter(|vote| vote.counted) {
            // A vote that another release has stored can have a verdict that this release does not know. It does not
            // count until the agent reports again.
            if let Some(verdict) = vote.verdict.read::<VoteOf<S>>() {
                tally.count(verdict, vote.weight);
                trouble.add(verdict);
            }
        }
        if let Some(first) = first {
            trouble.begin(first);
        }
        Ok(Self {
            timer_ms,
            current,
            override_,
            acknowledgement,
            silence,
            evidence,
            incident,
            trouble,
            history: history.map(Box::new),
            votes,
            checks,
            exclusions,
            grace,
            schedule,
            last_change,
            copies,
            event_alarm,
            early_reports,
            hold,
            past,
            tally,
        })
    }

    fn timer_ms(row: &[u8]) -> Option<i64> {
        let (_, rest) = split_layout(row).ok()?;
        postcard::take_from_bytes::<Option<i64>>(rest).ok()?.0
    }

    fn heap_bytes(&self) -> usize {
        let history = self.history.as_ref();
        let history = history.map_or(0, |history| history.heap_bytes());
        self.votes.heap_bytes()
            + self.tally.allocated_bytes()
            + history
            + self.incident_bytes()
            + self.checks_bytes()
            + self.checks.as_ref().map_or(0, |all| all.expired.bytes())
            + self.exclusions.as_ref().map_or(0, |all| all.bytes())
            + self.grace.as_ref().map_or(0, |grace| grace.bytes())
            + self.schedule.as_ref().map_or(0, |one| one.bytes())
            + self.early_reports.as_ref().map_or(0, |all| all.bytes())
            + self.past.as_ref().map_or(0, |all| all.bytes())
    }

    fn stored_bytes(&self) -> usize {
        USUAL_HEAD_BYTES
            + self.votes.stored_bytes()
            + self.incident_bytes()
            + self.checks_bytes()
            + self.past.as_ref().map_or(0, |all| all.bytes())
    }

    fn class(&self) -> Option<u8> {
        let is_idle = self.timer_ms.is_none() && self.override_.is_none();
        Some(class::<S>(self.current.as_ref()?.verdict, is_idle))
    }

    fn glance(&self) -> usize {
        self.votes.glance()
    }
}

impl<S: Scenario> Object<S> {
    /// Appends the part of a row with [`SECTIONS_LAYOUT`], if the object needs a section.
    fn put_sections(&self, out: &mut Vec<u8>) {
        let mut sections = Vec::new();
        if self.grace.is_some() || self.copies.is_some() {
            let none = GracePeriod::default();
            let mut bytes = Vec::new();
            append(&mut bytes, self.grace.as_deref().unwrap_or(&none));
            if let Some(copies) = &self.copies {
                append(&mut bytes, copies);
            }
            sections.push(GRACE_SECTION);
            packed::put_bytes(&mut sections, &bytes);
        }
        if let Some(events) = self.checks.as_ref().and_then(|checks| checks.events()) {
            sections.push(EVENTS_SECTION);
            append_with_length(&mut sections, &events);
        }
        if let Some(schedule) = &self.schedule {
            sections.push(SCHEDULE_SECTION);
            append_with_length(&mut sections, schedule);
        }
        if self.last_change != ChangeId::NONE {
            sections.push(CHANGE_SECTION);
            append_with_length(&mut sections, &self.last_change);
        }
        if let Some(windows) = self.checks.as_ref().and_then(|checks| checks.windows()) {
            sections.push(WINDOWS_SECTION);
            append_with_length(&mut sections, &windows);
        }
        if let Some(alarm) = &self.event_alarm {
            sections.push(EVENT_ALARM_SECTION);
            append_with_length(&mut sections, alarm);
        }
        if let Some(numbers) = self.exact_numbers() {
            sections.push(NUMBERS_SECTION);
            append_with_length(&mut sections, &numbers);
        }
        if self
            .override_
            .as_ref()
            .is_some_and(|set| set.ends_with_incident)
        {
            sections.push(DISMISSAL_SECTION);
            packed::put_bytes(&mut sections, &[]);
        }
        if let Some(early) = &self.early_reports {
            sections.push(EARLY_SECTION);
            append_with_length(&mut sections, early);
        }
        if let Some(hold) = &self.hold {
            sections.push(HOLD_SECTION);
            append_with_length(&mut sections, hold);
        }
        if let Some(details) = self.incident_details() {
            sections.push(DETAILS_SECTION);
            packed::put_bytes(&mut sections, &details::encode(details));
        }
        if let Some(paces) = self.checks.as_ref().and_then(|checks| checks.paces()) {
            sections.push(PACES_SECTION);
            append_with_length(&mut sections, &paces);
        }
        if let Some(all) = self
            .exclusions
            .as_ref()
            .filter(|all| !all.from_before_mute.is_empty())
        {
            sections.push(BEFORE_MUTE_SECTION);
            append_with_length(&mut sections, &all.from_before_mute);
        }
        if let Some(part) = self.incident_details().and_then(details::later_part) {
            sections.push(LATER_DETAILS_SECTION);
            append_with_length(&mut sections, &part);
        }
        if let Some(past) = &self.past {
            sections.push(PAST_SECTION);
            append_with_length(&mut sections, past);
        }
        if !sections.is_empty() {
            out.push(SECTIONS_LAYOUT);
            packed::put_bytes(out, &sections);
        }
    }

    /// Removes what release 0.10 cannot read. During a rolling upgrade, it may take over the partition at any time.
    #[cold]
    pub(crate) fn remove_new_sections(&mut self) {
        if let Some(checks) = &mut self.checks {
            checks.set_paces(Default::default());
        }
        self.checks.take_if(|checks| checks.is_empty());
        if let Some(all) = &mut self.exclusions {
            all.from_before_mute.clear();
        }
        self.exclusions.take_if(|all| all.is_empty());
        if let Some(details) = self
            .incident
            .as_mut()
            .and_then(|open| open.details.as_mut())
        {
            details::remove_later_part(details);
        }
        self.past = None;
    }

    /// Appends the [`Head`] as postcard would, in a third of the time.
    #[inline(always)]
    fn put_head(&self, out: &mut Vec<u8>) {
        fn put_index(out: &mut Vec<u8>, index: Option<u8>) {
            match index {
                Some(index) => out.extend_from_slice(&[1, index]),
                None => out.push(0),
            }
        }
        out.push(self.timer_ms.is_some().into());
        if let Some(timer_ms) = self.timer_ms {
            put::long(out, timer_ms);
        }
        out.push(self.current.is_some().into());
        if let Some(current) = &self.current {
            put_index(out, current.verdict);
            out.push(current.previous.is_some().into());
            if let Some(previous) = current.previous {
                put_index(out, previous);
            }
            out.extend_from_slice(&[current.basis as u8, current.cause as u8]);
            put::long(out, current.since_ms);
            put::long(out, current.version);
        }
        out.push(self.override_.is_some().into());
    }

    /// Estimated size of the incident, in bytes.
    #[inline]
    fn incident_bytes(&self) -> usize {
        /// The struct, its id, its verdict and its kind.
        const FIXED: usize = size_of::<Incident>() + 80;
        /// An agent's id, or a pause.
        const LISTED: usize = 48;
        let incident = self.incident.as_ref();
        incident.map_or(0, |open| {
            let details = open.details.as_ref().map_or(0, IncidentDetails::bytes);
            FIXED + LISTED * (open.agents.len() + open.pauses.len()) + details
        })
    }
}

/// Does the object in this row have an incident? The votes are not decoded.
#[must_use]
pub fn has_incident(row: &[u8]) -> bool {
    let Ok((layout @ LAYOUT_WITH_INCIDENT, mut rest)) = split_layout(row) else {
        return false;
    };
    // A damaged row counts, so that the caller reads it and finds the error.
    read_front(layout, &mut rest).map_or(true, |(.., parts)| parts & HAS_INCIDENT != 0)
}

/// Does the object in this row have a silence of its own? The votes are not decoded.
#[must_use]
pub fn has_silence(row: &[u8]) -> bool {
    let Ok((layout @ LAYOUT_WITH_EXTRAS.., mut rest)) = split_layout(row) else {
        return false;
    };
    read_front(layout, &mut rest).map_or(true, |(_, _, (_, silence, _), _)| silence.is_some())
}

fn head(row: &[u8]) -> Option<Head> {
    let (_, rest) = split_layout(row).ok()?;
    Some(postcard::take_from_bytes(rest).ok()?.0)
}

/// The state in a row. The votes are not decoded.
pub(crate) fn current_of_row(row: &[u8]) -> Option<CurrentState> {
    head(row)?.1
}

/// Has an operator set the verdict of the object in this row? The votes are not decoded.
#[must_use]
pub fn is_overridden(row: &[u8]) -> bool {
    let current = head(row).and_then(|(_, current, _)| current);
    current.is_some_and(|current| current.basis == common::schema::Basis::Override)
}

/// [`CurrentState::verdict`] of the object in a row, without decoding the votes. The outer `None` means that the object has no
/// state yet, or that the row cannot be read.
pub(crate) fn verdict_of_row(row: &[u8]) -> Option<Option<u8>> {
    Some(head(row)?.1?.verdict)
}

/// The bit of a class that marks idle objects: those without a timer or an override. Scenarios with so many verdicts that
/// they need this bit do not count idle objects.
const IDLE: u8 = 0x80;

/// The class by which objects are counted: the index of the verdict, or the next one if the verdict is undetermined or
/// known only to another release.
#[inline]
fn class<S: Scenario>(verdict: Option<u8>, is_idle: bool) -> u8 {
    let undetermined = u8::try_from(S::Verdict::all().len()).unwrap_or(u8::MAX);
    let index = verdict.unwrap_or(u8::MAX).min(undetermined);
    index | (u8::from(is_idle && undetermined < IDLE) * IDLE)
}

/// The index of the verdict in a class, and whether its objects are idle.
pub(crate) fn split_class<S: Scenario>(class: u8) -> (u8, bool) {
    let is_idle = class >= IDLE && S::Verdict::all().len() < IDLE.into();
    (class - u8::from(is_idle) * IDLE, is_idle)
}

/// The class of the object in a row, without decoding the votes. `None` if the object has no state yet, or the row
/// cannot be read.
pub(crate) fn class_of_row<S: Scenario>(row: &[u8]) -> Option<u8> {
    let (timer_ms, current, has_override) = head(row)?;
    Some(class::<S>(
        current?.verdict,
        timer_ms.is_none() && !has_override,
    ))
}

/// The parts of a row.
pub(crate) struct ObjectRow {
    pub(crate) head: Head,
    pub(crate) override_: Option<Box<OverrideRow>>,
    pub(crate) extras: Extras,
    pub(crate) first: Option<FirstAlarmReport>,
    pub(crate) incident: Option<Box<Incident>>,
    pub(crate) history: Option<TransitionHistory>,
    pub(crate) votes: Votes,
    pub(crate) checks: Option<Box<Checks>>,
    pub(crate) exclusions: Option<Box<Exclusions>>,
    pub(crate) grace: Option<Box<GracePeriod>>,
    pub(crate) schedule: Option<Box<SilenceSchedule>>,
    pub(crate) last_change: ChangeId,
    pub(crate) copies: Option<Box<CopiedVotes>>,
    pub(crate) event_alarm: Option<Box<EventAlarm>>,
    pub(crate) early_reports: Option<Box<EarlyReports>>,
    pub(crate) hold: Option<Box<AlarmHold>>,
    pub(crate) past: Option<Box<PastFindings>>,
}

/// Can the object in this row have a part that is stored in a section?
pub(crate) fn has_sections(row: &[u8]) -> bool {
    row.first() == Some(&SECTIONS_LAYOUT)
}

/// Does the object in this row have muted or withdrawn votes?
pub(crate) fn has_exclusions(mut row: &[u8]) -> bool {
    take_prefix(&mut row, SECTIONS_LAYOUT).is_ok() && row.first() == Some(&EXCLUSIONS_LAYOUT)
}

/// If `row` has this layout, returns the part that the layout puts in front, and advances `row`.
#[inline]
fn take_prefix<'r>(row: &mut &'r [u8], layout: u8) -> Result<Option<&'r [u8]>, String> {
    match row.strip_prefix(&[layout]) {
        Some(rest) => {
            *row = rest;
            packed::bytes(row).map(Some)
        }
        None => Ok(None),
    }
}

/// Skips the sections, the exclusions and the checks of a row, and splits what follows into its layout and the rest.
fn split_layout(mut row: &[u8]) -> Result<(u8, &[u8]), String> {
    take_prefix(&mut row, SECTIONS_LAYOUT)?;
    take_prefix(&mut row, EXCLUSIONS_LAYOUT)?;
    take_prefix(&mut row, CHECKS_LAYOUT)?;
    match row.split_first() {
        Some((layout @ &(LAYOUT..=LAYOUT_WITH_INCIDENT), rest)) => Ok((*layout, rest)),
        Some((layout, _)) => Err(format!(
            "layout {layout} was written by another version of this service; this one reads {LAYOUT} to \
             {OBJECT_LAYOUT}"
        )),
        None => Err("the row is empty".into()),
    }
}

fn take<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, String> {
    let (part, after) = postcard::take_from_bytes(rest).map_err(|e| e.to_string())?;
    *rest = after;
    Ok(part)
}

/// A row may end before the ways.
fn read_copies(mut bytes: &[u8]) -> Result<Box<CopiedVotes>, String> {
    let expiry_ms = take(&mut bytes)?;
    let ways = (!bytes.is_empty()).then(|| take(&mut bytes)).transpose()?;
    let ways = ways.unwrap_or_default();
    Ok(Box::new(CopiedVotes { expiry_ms, ways }))
}

/// The first parts of a row, and the byte that says which further parts it has.
type Front = (Head, Option<Box<OverrideRow>>, Extras, u8);

#[inline]
fn read_front(layout: u8, rest: &mut &[u8]) -> Result<Front, String> {
    let head: Head = take(rest)?;
    let override_ = if head.2 {
        Some(take(&mut packed::bytes(rest)?)?)
    } else {
        None
    };
    let extras = match layout {
        LAYOUT => Extras::default(),
        _ => {
            let (acknowledgement, silence, evidence): (_, _, Option<InRow<Evidence>>) = take(rest)?;
            (
                acknowledgement,
                silence,
                evidence.map(|one| Box::new(one.0)),
            )
        }
    };
    let parts = match layout {
        LAYOUT_WITH_INCIDENT => take(rest)?,
        LAYOUT_WITH_HISTORY => HAS_HISTORY,
        _ => 0,
    };
    Ok((head, override_, extras, parts))
}

pub(crate) fn read(row: &[u8]) -> Result<ObjectRow, String> {
    let mut front = row;
    let mut sections = take_prefix(&mut front, SECTIONS_LAYOUT)?.unwrap_or_default();
    let mut grace = None;
    let mut copies = None;
    if let Some(mut bytes) = take_prefix(&mut sections, GRACE_SECTION)? {
        grace = Some(take::<Box<GracePeriod>>(&mut bytes)?).filter(|one| !one.awaited.is_empty());
        copies = (!bytes.is_empty())
            .then(|| read_copies(bytes))
            .transpose()?;
    }
    let events = take_prefix(&mut sections, EVENTS_SECTION)?;
    let schedule = take_prefix(&mut sections, SCHEDULE_SECTION)?;
    let schedule = schedule.map(|mut bytes| take(&mut bytes)).transpose()?;
    let last_change = take_prefix(&mut sections, CHANGE_SECTION)?;
    let last_change = last_change.map_or(Ok(ChangeId::NONE), |mut bytes| take(&mut bytes))?;
    let windows = take_prefix(&mut sections, WINDOWS_SECTION)?;
    let event_alarm = take_prefix(&mut sections, EVENT_ALARM_SECTION)?;
    let event_alarm = event_alarm.map(|mut bytes| take(&mut bytes)).transpose()?;
    let numbers = take_prefix(&mut sections, NUMBERS_SECTION)?;
    let is_dismissal = take_prefix(&mut sections, DISMISSAL_SECTION)?.is_some();
    let early_reports = take_prefix(&mut sections, EARLY_SECTION)?;
    let early_reports = early_reports
        .map(|mut bytes| take(&mut bytes))
        .transpose()?;
    let hold = take_prefix(&mut sections, HOLD_SECTION)?;
    let hold = hold.map(|mut bytes| take(&mut bytes)).transpose()?;
    let details = take_prefix(&mut sections, DETAILS_SECTION)?;
    let paces = take_prefix(&mut sections, PACES_SECTION)?;
    let from_before_mute = take_prefix(&mut sections, BEFORE_MUTE_SECTION)?;
    let later_details = take_prefix(&mut sections, LATER_DETAILS_SECTION)?;
    let past = take_prefix(&mut sections, PAST_SECTION)?;
    if let Some(tag) = sections.first() {
        return Err(format!(
            "section {tag} was written by another version of this service"
        ));
    }
    let exclusions = take_prefix(&mut front, EXCLUSIONS_LAYOUT)?;
    let exclusions = exclusions.map(|mut bytes| take(&mut bytes)).transpose()?;
    let checks = take_prefix(&mut front, CHECKS_LAYOUT)?
        .map(|bytes| Checks::decode(bytes, events, windows))
        .transpose();
    let checks = checks.map_err(|e| e.to_string())?.map(Box::new);
    let (layout, mut rest) = split_layout(row)?;
    let (head, override_, extras, parts) = read_front(layout, &mut rest)?;
    let first = if has_part(parts, HAS_FIRST) {
        Some(FirstAlarmReport {
            at_ms: i64::from_le_bytes(take(&mut rest)?),
            vote: u32::try_from(packed::length(&mut rest)?).map_err(|e| e.to_string())?,
        })
    } else {
        None
    };
    let mut row = ObjectRow {
        head,
        override_,
        extras,
        first,
        incident: has_part(parts, HAS_INCIDENT)
            .then(|| take(&mut rest).map(|InRow::<Incident>(open)| Box::new(open)))
            .transpose()?,
        history: has_part(parts, HAS_HISTORY)
            .then(|| TransitionHistory::decode(&mut rest))
            .transpose()?,
        votes: Votes::decode(rest)?,
        checks,
        exclusions,
        grace,
        schedule,
        last_change,
        copies,
        event_alarm,
        early_reports,
        hold,
        past: past.map(|mut bytes| take(&mut bytes)).transpose()?,
    };
    if let Some(set) = &mut row.override_ {
        set.ends_with_incident = is_dismissal;
    }
    if let Some(open) = &mut row.incident {
        open.details = details
            .map(|bytes| details::decode(bytes, later_details))
            .transpose()?;
    }
    if let Some((checks, mut bytes)) = row.checks.as_mut().zip(paces) {
        checks.set_paces(take(&mut bytes)?);
    }
    if let Some((all, mut bytes)) = row.exclusions.as_mut().zip(from_before_mute) {
        all.from_before_mute = take(&mut bytes)?;
    }
    if let Some(mut bytes) = numbers {
        take::<ExactNumbers>(&mut bytes)?.add_to(&mut row);
    }
    Ok(row)
}

#[inline(always)]
fn has_part(parts: u8, part: u8) -> bool {
    parts & part != 0
}
