//! The state of a processor that belongs to no single object: the mutes, and the guard against copied records.
//!
//! A mute reaches an object with its next change. Once the mute is committed, the task also
//! [reads all rows](crate::runtime::task::processor::Processor::revisits) to find the objects that do not change by themselves.
//! It does so again after each start, because the previous owner may not have finished.

use common::{
    avro::Encoder,
    schema::{AnyCommand, MutesInForce, RULES_KEY},
};

use crate::{
    runtime::task::{
        epoch::{Destination, Outputs},
        processor::{ProcessorRow, Rejected, Value as _},
    },
    voting::{
        agents::{PartitionRow, mutes::Mutes, signatures::ReplayGuard},
        object::{Object, has_exclusions},
        scenario::general::Scenario,
    },
};

/// Mutes are archived again after this time, in ms, so that the retention of the incidents topic never removes them.
const ARCHIVE_INTERVAL_MS: i64 = 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct PartitionState {
    row: PartitionRow,
    has_changed: bool,
    /// Has a command changed the mutes since the row was last saved?
    pub(crate) has_new_mutes: bool,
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

    /// For audits, which begin in the middle of the reports topic.
    pub(crate) fn set_mutes(&mut self, mutes: &Mutes) {
        if self.row.mutes != *mutes {
            self.row.mutes.clone_from(mutes);
        }
    }

    pub(super) fn has_had_mutes(&self) -> bool {
        !self.row.mutes.0.key.is_empty()
    }

    /// See [`Mutes::apply`].
    pub(super) fn apply(&mut self, command: &AnyCommand) -> Result<(), Rejected> {
        self.has_new_mutes |= self.row.mutes.apply(command)?;
        Ok(())
    }

    pub(super) fn replays(&self) -> &ReplayGuard {
        &self.row.replays
    }

    pub(super) fn replays_mut(&mut self) -> &mut ReplayGuard {
        self.has_changed = true;
        &mut self.row.replays
    }

    /// Have the mutes not reached the object in this row yet?
    pub(super) fn is_ahead_of<S: Scenario>(&self, row: &[u8], now_ms: i64) -> bool {
        // A damaged row counts, so that the task reads it and finds the error.
        (self.mutes().len() > 0 || has_exclusions(row))
            && Object::<S>::decode(row).map_or(true, |one| one.lags_behind(self.mutes(), now_ms))
    }

    /// Returns the row if it has changed, and archives the mutes if that is due.
    pub(super) fn save(
        &mut self,
        archive: Option<&Encoder<MutesInForce>>,
        outputs: &mut Outputs,
        now_ms: i64,
    ) -> Option<ProcessorRow> {
        let affects_values = std::mem::take(&mut self.has_new_mutes);
        let is_due = self.mutes().len() > 0 && now_ms - self.archived_ms >= ARCHIVE_INTERVAL_MS;
        if let Some(archive) = archive.filter(|_| affects_values || is_due) {
            self.archived_ms = now_ms;
            let value = archive.encode(&self.row.mutes.0);
            let value =
                value.unwrap_or_else(|error| unreachable!("mutes fit their schema: {error}"));
            outputs.push_with(Destination::ARCHIVE, RULES_KEY.as_bytes(), |out| {
                out.extend(value);
            });
        }
        let before = self.mutes().len();
        self.row.mutes.remove_expired(now_ms);
        let has_changed = std::mem::take(&mut self.has_changed) || self.mutes().len() < before;
        (has_changed || affects_values).then(|| ProcessorRow {
            bytes: self.row.encode(),
            affects_values,
        })
    }
}
