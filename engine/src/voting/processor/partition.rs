//! The state of a processor that belongs to no single object: the mutes, the silences for patterns, and the guard against copied
//! records.
//!
//! A change of the mutes or silences takes effect for all objects at the time of its record. It reaches an object before the
//! object's next event, and the task [reads all rows](crate::runtime::task::processor::Processor::revisits) to find the others.
//! Until that is done, the next change waits, so an object never lags behind by more than one.

use std::ops::Range;

use common::{
    avro::Encoder,
    schema::{AnyCommand, MutesInForce, RULES_KEY, SetPatternSilence},
};

use crate::{
    runtime::task::{
        epoch::{Destination, Outputs},
        processor::{ProcessorRow, Reason, Rejected, Value as _},
    },
    voting::{
        agents::{
            ChangeProgress, PartitionRow,
            mutes::{Mutes, end_ms},
            signatures::ReplayGuard,
        },
        object::{Object, has_exclusions, row::has_sections},
        scenario::general::Scenario,
        silences::PatternSilences,
    },
};

/// Mutes are archived again after this time, in ms, so that the retention of the incidents topic never removes them.
const ARCHIVE_INTERVAL_MS: i64 = 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct PartitionState {
    row: PartitionRow,
    has_changed: bool,
    /// Has a command changed the mutes since the row was last saved?
    has_new_mutes: bool,
    /// When the mutes were last archived, in ms since 1970.
    archived_ms: i64,
}

impl PartitionState {
    pub(super) fn load(row: Option<&[u8]>) -> Result<Self, String> {
        Ok(Self {
            row: PartitionRow::decode(row)?,
            ..Self::default()
        })
    }

    #[inline(always)]
    pub(super) fn mutes(&self) -> &Mutes {
        &self.row.mutes
    }

    #[inline(always)]
    pub(super) fn silences(&self) -> &PatternSilences {
        &self.row.silences
    }

    /// For a replay that begins in the middle of the reports topic.
    pub(crate) fn set_mutes(&mut self, mutes: &Mutes) {
        if self.row.mutes != *mutes {
            self.row.mutes.clone_from(mutes);
        }
    }

    /// See [`ChangeProgress::Pending`].
    #[inline(always)]
    pub(super) fn pending(&self) -> Option<&Range<i64>> {
        match &self.row.progress {
            ChangeProgress::Pending(change) => Some(change),
            _ => None,
        }
    }

    /// Have the mutes and silences reached all objects?
    pub(super) fn is_done(&self) -> bool {
        self.row.progress == ChangeProgress::Done
    }

    pub(super) fn set_done(&mut self) {
        self.has_changed |= std::mem::take(&mut self.row.progress) != ChangeProgress::Done;
    }

    /// Applies a command that begins or ends a mute.
    pub(super) fn apply(&mut self, command: &AnyCommand, now_ms: i64) -> Result<(), Rejected> {
        self.remove_expired(now_ms);
        self.has_new_mutes |= self.row.mutes.apply(command)?;
        self.begin_change(now_ms);
        Ok(())
    }

    pub(super) fn set_silence(
        &mut self,
        command: &SetPatternSilence,
        now_ms: i64,
    ) -> Result<(), Rejected> {
        self.remove_expired(now_ms);
        let applied = self.row.silences.apply(command);
        applied.map_err(|why| Rejected::new(Reason::Refused, why.to_string()))?;
        self.begin_change(now_ms);
        Ok(())
    }

    fn begin_change(&mut self, now_ms: i64) {
        let ends = self.mutes().active(now_ms).map(end_ms);
        let next_ms = ends.chain(self.silences().next_change_ms(now_ms)).min();
        self.row.progress = ChangeProgress::Pending(now_ms..next_ms.unwrap_or(i64::MAX));
        self.has_changed = true;
    }

    /// No event before `at_ms` may follow.
    pub(super) fn remove_expired(&mut self, at_ms: i64) {
        let before = self.mutes().len();
        self.row.mutes.remove_expired(at_ms);
        self.has_changed |= self.mutes().len() < before;
        self.has_changed |= self.row.silences.retain(|one| one.expires_at_ms > at_ms);
    }

    pub(super) fn replays(&self) -> &ReplayGuard {
        &self.row.replays
    }

    pub(super) fn replays_mut(&mut self) -> &mut ReplayGuard {
        self.has_changed = true;
        &mut self.row.replays
    }

    /// Have the mutes or the silences not reached this object yet?
    pub(super) fn is_ahead_of<S: Scenario>(
        &self,
        key: &[u8],
        object: &Object<S>,
        now_ms: i64,
    ) -> bool {
        object.lags_behind(self.mutes(), now_ms)
            || object.current.is_some()
                && object.schedule.as_deref() != self.silences().schedule(key, now_ms).as_ref()
    }

    /// Like [`Self::is_ahead_of`]. Most rows need not be decoded.
    pub(super) fn is_ahead_of_row<S: Scenario>(&self, key: &[u8], row: &[u8], now_ms: i64) -> bool {
        let now_ms = self.pending().map_or(now_ms, |change| change.start);
        // A damaged row counts, so that the task reads it and finds the error.
        !self.is_done()
            && (self.mutes().len() > 0
                || has_exclusions(row)
                || has_sections(row)
                || self.silences().schedule(key, now_ms).is_some())
            && Object::<S>::decode(row).map_or(true, |one| self.is_ahead_of(key, &one, now_ms))
    }

    /// Returns the row if it has changed, and archives the mutes if that is due.
    pub(super) fn save(
        &mut self,
        archive: Option<&Encoder<MutesInForce>>,
        outputs: &mut Outputs,
        now_ms: i64,
    ) -> Option<ProcessorRow> {
        let has_new_mutes = std::mem::take(&mut self.has_new_mutes);
        let is_due = self.mutes().active(now_ms).next().is_some()
            && now_ms - self.archived_ms >= ARCHIVE_INTERVAL_MS;
        if let Some(archive) = archive.filter(|_| has_new_mutes || is_due) {
            self.archived_ms = now_ms;
            let value = archive.encode(&self.row.mutes.0);
            let value =
                value.unwrap_or_else(|error| unreachable!("mutes fit their schema: {error}"));
            outputs.push_with(Destination::ARCHIVE, RULES_KEY.as_bytes(), |out| {
                out.extend(value);
            });
        }
        (std::mem::take(&mut self.has_changed) || has_new_mutes).then(|| ProcessorRow {
            bytes: self.row.encode(),
        })
    }
}
