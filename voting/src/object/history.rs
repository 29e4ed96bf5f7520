//! The last transitions of an object, as its stored row keeps them.
//!
//! Most objects have no history: it begins with the transition after the first verdict.

use common::schema::{Action, Basis, Cause};
use serde::{Deserialize, Serialize};

use super::CurrentState;
use crate::votes::{packed, row_part::append};

/// Maximum number of transitions that a history keeps.
const MAX_TRANSITIONS: usize = 20;
/// Initial size of the buffer for a transition, in bytes. Transitions without a command are shorter.
const USUAL_BYTES: usize = 32;
/// Maximum length of an operator's name and of a note, in bytes. Longer texts are cut.
const MAX_TEXT_BYTES: usize = 200;

/// A transition of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// Number of the transition: the object's first one is 1.
    pub version: i64,
    /// When it happened, in ms since 1970.
    pub at_ms: i64,
    /// Index of the new verdict in [`Verdict::ALL`](common::schema::Verdict::ALL); `None` means undetermined.
    pub verdict: Option<u8>,
    /// What the new verdict is based on.
    pub basis: Basis,
    /// What caused the transition.
    pub cause: Cause,
    /// The operator's command that caused it, if any.
    pub command: Option<HistoryCommand>,
}

/// A command of an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryCommand {
    /// What the operator did.
    pub action: Action,
    /// Name of the operator.
    pub operator: Option<String>,
    /// The operator's reason.
    pub note: Option<String>,
}

impl HistoryCommand {
    /// Creates a command. Long texts are cut.
    pub(crate) fn new(action: Action, operator: Option<&str>, note: Option<&str>) -> Self {
        Self {
            action,
            operator: operator.map(truncated),
            note: note.map(truncated),
        }
    }
}

fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}

impl HistoryEntry {
    pub(crate) fn to(current: &CurrentState, command: Option<HistoryCommand>) -> Self {
        Self {
            version: current.version,
            at_ms: current.since_ms,
            verdict: current.verdict,
            basis: current.basis,
            cause: current.cause,
            command,
        }
    }
}

/// The last transitions of an object, and since when it has had its verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransitionHistory {
    /// Since when the object has had its verdict, in ms since 1970.
    pub(crate) verdict_since_ms: i64,
    /// Number of transitions in `packed`.
    count: usize,
    /// The transitions, the oldest first. Each has its length before it. They are decoded only for queries.
    packed: Vec<u8>,
}

impl TransitionHistory {
    /// The transitions of an object, the newest first. Without a history, that is only the one to its state.
    pub(crate) fn entries(
        history: Option<&Self>,
        current: Option<&CurrentState>,
    ) -> Result<Vec<HistoryEntry>, String> {
        match history {
            Some(history) => history.transitions(),
            None => Ok(Vec::from_iter(
                current.map(|current| HistoryEntry::to(current, None)),
            )),
        }
    }

    /// Adds the transition from `before` to `now` to the history of an object. `history` is `None` if the object has no
    /// history yet.
    pub(crate) fn add(
        history: &mut Option<Box<Self>>,
        before: Option<&CurrentState>,
        now: &CurrentState,
        command: Option<HistoryCommand>,
    ) {
        let Some(before) = before else {
            // The object's row has its first state anyway.
            if command.is_some() {
                Self::begin(history, now.since_ms).push(&HistoryEntry::to(now, command));
            }
            return;
        };
        let is_changed = before.verdict != now.verdict;
        let is_first_verdict = before.version == 1 && before.basis == Basis::NoQuorum;
        if history.is_none() && is_first_verdict && is_changed && command.is_none() {
            return;
        }
        let known = match history {
            Some(known) => known,
            None => {
                let begun = Self::begin(history, before.since_ms);
                begun.push(&HistoryEntry::to(before, None));
                begun
            }
        };
        if is_changed {
            known.verdict_since_ms = now.since_ms;
        }
        known.push(&HistoryEntry::to(now, command));
    }

    /// A history with one transition.
    pub(crate) fn only(current: &CurrentState, verdict_since_ms: i64) -> Box<Self> {
        let mut history = Box::new(Self {
            verdict_since_ms,
            count: 0,
            packed: Vec::new(),
        });
        history.push(&HistoryEntry::to(current, None));
        history
    }

    pub(crate) fn begin(history: &mut Option<Box<Self>>, verdict_since_ms: i64) -> &mut Self {
        history.insert(Box::new(Self {
            verdict_since_ms,
            count: 0,
            packed: Vec::new(),
        }))
    }

    pub(crate) fn push(&mut self, transition: &HistoryEntry) {
        if self.count == MAX_TRANSITIONS {
            let mut rest = &self.packed[..];
            // These bytes were written by this code, or checked when the row was read.
            let oldest = packed::bytes(&mut rest).map_or(0, <[u8]>::len);
            let end = self.packed.len() - rest.len();
            debug_assert!(oldest < end);
            self.packed.drain(..end);
            self.count -= 1;
        }
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        append(&mut bytes, transition);
        packed::put_bytes(&mut self.packed, &bytes);
        self.count += 1;
    }

    /// All transitions, the newest first.
    pub(crate) fn transitions(&self) -> Result<Vec<HistoryEntry>, String> {
        let mut rest = &self.packed[..];
        let mut transitions = Vec::with_capacity(self.count);
        while !rest.is_empty() {
            let bytes = packed::bytes(&mut rest)?;
            transitions.push(postcard::from_bytes(bytes).map_err(|e| e.to_string())?);
        }
        transitions.reverse();
        Ok(transitions)
    }

    /// Allocated memory, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.packed.capacity()
    }

    /// Appends the stored form.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.verdict_since_ms.to_le_bytes());
        packed::put(out, self.count);
        packed::put_bytes(out, &self.packed);
    }

    /// Reads the stored form, and advances `row`.
    pub(crate) fn decode(row: &mut &[u8]) -> Result<Self, String> {
        let (since, rest) = row.split_first_chunk().ok_or(packed::CUT_OFF)?;
        *row = rest;
        let count = packed::length(row)?;
        let packed = packed::bytes(row)?.to_vec();
        let mut rest = &packed[..];
        let mut found = 0;
        while !rest.is_empty() {
            packed::bytes(&mut rest)?;
            found += 1;
        }
        if found != count {
            return Err(format!("the history has {found} transitions, not {count}"));
        }
        Ok(Self {
            verdict_since_ms: i64::from_le_bytes(*since),
            count,
            packed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(version: i64, verdict: Option<u8>, basis: Basis) -> CurrentState {
        CurrentState {
            verdict,
            previous: None,
            basis,
            cause: Cause::Vote,
            since_ms: version * 100,
            version,
        }
    }

    /// The history after these states, and the versions in it.
    fn after(states: &[CurrentState]) -> (Option<Box<TransitionHistory>>, Vec<i64>) {
        let mut history = None;
        let mut before = None;
        for now in states {
            TransitionHistory::add(&mut history, before, now, None);
            before = Some(now);
        }
        let transitions = history.as_ref().map(|h| h.transitions().unwrap());
        let versions = transitions
            .unwrap_or_default()
            .into_iter()
            .map(|t| t.version);
        (history, versions.collect())
    }

    #[test]
    fn a_history_begins_after_the_first_verdict() {
        let start = state(1, None, Basis::NoQuorum);
        let calm = state(2, Some(0), Basis::Votes);
        let attacked = state(3, Some(1), Basis::Votes);
        let tied = state(2, None, Basis::Tie);
        let states = |all: &[&CurrentState]| all.iter().copied().cloned().collect::<Vec<_>>();
        let cases: [(&Vec<CurrentState>, &[i64], Option<i64>); 5] = [
            (&states(&[&start]), &[], None),
            (&states(&[&start, &calm]), &[], None),
            (&states(&[&start, &calm, &attacked]), &[3, 2], Some(300)),
            (&states(&[&start, &tied]), &[2, 1], Some(100)),
            (&states(&[&start, &tied, &attacked]), &[3, 2, 1], Some(300)),
        ];
        for (states, versions, since) in cases {
            let (history, found) = after(states);
            assert_eq!(found, versions, "{states:?}");
            assert_eq!(history.map(|h| h.verdict_since_ms), since, "{states:?}");
        }
    }

    #[test]
    fn only_the_last_transitions_are_kept() {
        let states: Vec<_> = (1..100)
            .map(|version| state(version, Some(1), Basis::Votes))
            .collect();
        let (history, versions) = after(&states);
        assert_eq!(versions, (80..100).rev().collect::<Vec<_>>());
        let history = *history.unwrap();
        assert_eq!(history.verdict_since_ms, 100, "the verdict never changed");
        let mut row = Vec::new();
        history.encode(&mut row);
        for cut in 0..row.len() {
            assert!(
                TransitionHistory::decode(&mut &row[..cut]).is_err(),
                "cut at {cut}"
            );
        }
        assert_eq!(TransitionHistory::decode(&mut &row[..]), Ok(history));
    }

    /// Stores have histories in this form. It must never change.
    #[test]
    fn the_stored_form_stays_the_same() {
        let mut history = None;
        let calm = state(2, Some(0), Basis::Votes);
        let attacked = state(3, Some(1), Basis::Override);
        let command = HistoryCommand::new(Action::SetState, Some("ann"), None);
        TransitionHistory::add(&mut history, Some(&calm), &attacked, Some(command));
        let mut row = Vec::new();
        history.unwrap().encode(&mut row);
        let expected = r",\x01\x00\x00\x00\x00\x00\x00\x02\x19\x08\x04\x90\x03\x01\x00\x00\x00\x00\x0f\x06\xd8\x04\x01\x01\x03\x00\x01\x00\x01\x03ann\x00";
        assert_eq!(row.escape_ascii().to_string(), expected);
    }

    #[test]
    fn long_texts_are_cut() {
        let long = "ä".repeat(MAX_TEXT_BYTES);
        let command = HistoryCommand::new(Action::SetState, Some(&long), Some("short"));
        assert_eq!(command.operator.unwrap().len(), MAX_TEXT_BYTES);
        assert_eq!(command.note.unwrap(), "short");
    }
}
