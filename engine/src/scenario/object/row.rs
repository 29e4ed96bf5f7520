//! The stored form of an object: its row.
//!
//! A row has the oldest layout that can hold the object, so that earlier releases can read as many rows as possible. The
//! tally is not stored, but computed when a row is read.

use common::{
    avro::put,
    schema::{Acknowledgement, Evidence, Incident, Silence},
};
use serde::de::DeserializeOwned;

use super::{Current, Object, OverrideRow};
use crate::{
    scenario::{
        Tally as _,
        general::{Scenario, VoteValue as _},
        history::History,
        trouble::{First, Trouble},
        votes::{Votes, packed},
    },
    store::{FIRST_OBJECT_LAYOUT, OBJECT_LAYOUT, UPGRADED_OBJECT_LAYOUT},
    task::processor::Value,
};

/// First byte of a row without an acknowledgement, a silence, evidence or a history. All releases can read such rows.
const LAYOUT: u8 = FIRST_OBJECT_LAYOUT;
/// First byte of a row with an acknowledgement, a silence or evidence. The first release cannot read such rows.
const LAYOUT_WITH_EXTRAS: u8 = 4;
/// First byte of a row with a history, and with the parts of [`LAYOUT_WITH_EXTRAS`].
const LAYOUT_WITH_HISTORY: u8 = UPGRADED_OBJECT_LAYOUT;
/// First byte of a row with an incident or a first report of trouble. It has the parts of [`LAYOUT_WITH_EXTRAS`], and may
/// have a history.
const LAYOUT_WITH_INCIDENT: u8 = OBJECT_LAYOUT;
/// The bits of the byte that says which further parts a row with [`LAYOUT_WITH_INCIDENT`] has.
const HAS_FIRST: u8 = 1;
const HAS_INCIDENT: u8 = 2;
const HAS_HISTORY: u8 = 4;
/// Typical length of the head of a row, in bytes.
const USUAL_HEAD_BYTES: usize = 32;

/// The head of a row: timer, state, and whether an override follows.
type Head = (Option<i64>, Option<Current>, bool);

/// The part of a row that follows the override. Rows with [`LAYOUT`] do not have it. Published states contain
/// the same types: a new field in one of them also changes the row, and needs a new layout.
type Extras = (
    Option<Box<Acknowledgement>>,
    Option<Box<Silence>>,
    Option<Box<Evidence>>,
);

impl<S: Scenario> Value for Object<S> {
    fn encode(&self, out: &mut Vec<u8>) {
        /// Serialising plain data cannot fail.
        fn cannot<T>(error: postcard::Error) -> T {
            unreachable!("a row serialises: {error}")
        }
        let extras = (&self.acknowledgement, &self.silence, &self.evidence);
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
            let bytes = postcard::to_allocvec(override_).unwrap_or_else(cannot);
            packed::put_bytes(out, &bytes);
        }
        if has_extras {
            *out = postcard::to_extend(&extras, std::mem::take(out)).unwrap_or_else(cannot);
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
            if let Some(incident) = &self.incident {
                *out = postcard::to_extend(incident, std::mem::take(out)).unwrap_or_else(cannot);
            }
        }
        if let Some(history) = &self.history {
            history.encode(out);
        }
        self.votes.encode(out);
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let Row {
            head: (timer_ms, current, _),
            override_,
            extras: (acknowledgement, silence, evidence),
            first,
            incident,
            history,
            votes,
        } = read(bytes)?;
        let (mut tally, mut trouble) = (S::Tally::default(), Trouble::default());
        for vote in votes.iter().filter(|vote| vote.counted) {
            // A vote that another release has stored can have a verdict that this release does not know. It does not
            // count until the agent reports again.
            if let Some(verdict) = S::Vote::from_index(vote.verdict) {
                tally.add(verdict, vote.weight);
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
        self.votes.heap_bytes() + self.tally.heap_bytes() + history + self.incident_bytes()
    }

    fn stored_bytes(&self) -> usize {
        USUAL_HEAD_BYTES + self.votes.stored_bytes() + self.incident_bytes()
    }

    fn class(&self) -> Option<u8> {
        Some(class(self.current.as_ref()?.verdict))
    }

    fn glance(&self) -> usize {
        self.votes.glance()
    }
}

impl<S: Scenario> Object<S> {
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
        incident.map_or(0, |i| FIXED + LISTED * (i.agents.len() + i.pauses.len()))
    }
}

/// Can the object in this row have an incident? Only the first byte is read.
pub(in crate::scenario) fn may_have_incident(row: &[u8]) -> bool {
    row.first() == Some(&LAYOUT_WITH_INCIDENT)
}

/// Has an operator set the verdict of the object in this row? The votes are not decoded.
pub(in crate::scenario) fn is_overridden(row: &[u8]) -> bool {
    let head = split_layout(row).ok();
    let head = head.and_then(|(_, rest)| postcard::take_from_bytes::<Head>(rest).ok());
    let current = head.and_then(|((_, current, _), _)| current);
    current.is_some_and(|current| current.basis == common::schema::Basis::Override)
}

/// The class by which objects are counted: the index of the verdict, or [`u8::MAX`] if the verdict is undetermined.
pub(in crate::scenario) fn class(verdict: Option<u8>) -> u8 {
    verdict.unwrap_or(u8::MAX)
}

/// The class of the object in a row, without decoding the votes. `None` if the object has no state yet, or the row
/// cannot be read.
pub(in crate::scenario) fn class_of_row(row: &[u8]) -> Option<u8> {
    let (_, rest) = split_layout(row).ok()?;
    let ((_, current, _), _) = postcard::take_from_bytes::<Head>(rest).ok()?;
    Some(class(current?.verdict))
}

/// The parts of a row.
pub(super) struct Row {
    pub(super) head: Head,
    pub(super) override_: Option<Box<OverrideRow>>,
    pub(super) extras: Extras,
    first: Option<First>,
    incident: Option<Box<Incident>>,
    pub(super) history: Option<History>,
    pub(super) votes: Votes,
}

/// Splits a row into its layout, which is the first byte, and the rest.
fn split_layout(row: &[u8]) -> Result<(u8, &[u8]), String> {
    match row.split_first() {
        Some((layout @ &(LAYOUT..=OBJECT_LAYOUT), rest)) => Ok((*layout, rest)),
        Some((layout, _)) => Err(format!(
            "layout {layout} was written by another version of this service; this one reads {LAYOUT} to \
             {OBJECT_LAYOUT}"
        )),
        None => Err("the row is empty".into()),
    }
}

pub(super) fn read(row: &[u8]) -> Result<Row, String> {
    fn take<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, String> {
        let (part, after) = postcard::take_from_bytes(rest).map_err(|e| e.to_string())?;
        *rest = after;
        Ok(part)
    }
    let (layout, mut rest) = split_layout(row)?;
    let head: Head = take(&mut rest)?;
    let override_ = match head.2 {
        true => Some(take(&mut packed::bytes(&mut rest)?)?),
        false => None,
    };
    let extras = match layout {
        LAYOUT => Extras::default(),
        _ => take(&mut rest)?,
    };
    let parts: u8 = match layout {
        LAYOUT_WITH_INCIDENT => take(&mut rest)?,
        LAYOUT_WITH_HISTORY => HAS_HISTORY,
        _ => 0,
    };
    let has = |part| parts & part != 0;
    let first = match has(HAS_FIRST) {
        true => Some(First {
            at_ms: i64::from_le_bytes(take(&mut rest)?),
            vote: u32::try_from(packed::length(&mut rest)?).map_err(|e| e.to_string())?,
        }),
        false => None,
    };
    Ok(Row {
        head,
        override_,
        extras,
        first,
        incident: has(HAS_INCIDENT).then(|| take(&mut rest)).transpose()?,
        history: has(HAS_HISTORY)
            .then(|| History::decode(&mut rest))
            .transpose()?,
        votes: Votes::decode(rest)?,
    })
}
