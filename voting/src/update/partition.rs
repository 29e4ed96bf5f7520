//! The state of a processor that belongs to no single object: the mutes, the silences for patterns, and the guard against copied
//! records.
//!
//! Changes of the mutes or silences wait in [a queue](crate::agents::changes).

use common::{
    avro::Encoder,
    schema::{MutesInForce, RULES_KEY, SetPatternSilence},
};
use streams::task::{
    epoch::{Destination, Outputs},
    hooks::ProcessorRow,
    processor::{Context, Reason, Rejected, TaskRequest, Value as _},
};

use super::changes::ObjectKey;
use crate::{
    agents::{
        ChangeProgress, PartitionRow,
        changes::{Change, ChangeId, ChangeScope, Suppressions},
        mutes::Mutes,
        signatures::ReplayGuard,
    },
    object::Object,
    scenario::Scenario,
};

/// Mutes are archived again after this time, in ms, so that the retention of the incidents topic never removes them.
const ARCHIVE_INTERVAL_MS: i64 = 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct PartitionState {
    row: PartitionRow,
    /// The number of changes that were in the queue when the present sweep began.
    swept: usize,
    has_changed: bool,
    /// Has a command changed the mutes since the row was last saved?
    has_new_mutes: bool,
    /// When the mutes were last archived, in ms since 1970.
    archived_ms: i64,
}

impl PartitionState {
    pub(crate) fn load(row: Option<&[u8]>) -> Result<Self, String> {
        let row = PartitionRow::decode(row)?;
        Ok(Self {
            swept: row.queue.len(),
            row,
            ..Self::default()
        })
    }

    #[inline(always)]
    pub(crate) fn mutes(&self) -> &Mutes {
        &self.row.present.mutes
    }

    /// For a replay that begins in the middle of the reports topic.
    pub(crate) fn set_mutes(&mut self, mutes: &Mutes) {
        if self.row.present.mutes != *mutes {
            self.row.present.mutes.clone_from(mutes);
        }
    }

    #[inline(always)]
    pub(crate) fn present(&self) -> &Suppressions {
        &self.row.present
    }

    /// Is there a change that has not reached all objects?
    #[inline(always)]
    pub(crate) fn has_changes(&self) -> bool {
        self.row.queue.len() > 0
    }

    /// May there be such a change outside of the queue?
    pub(crate) fn has_unknown_change(&self) -> bool {
        self.row.progress == ChangeProgress::Unknown
    }

    /// The time of the oldest such change.
    pub(crate) fn pending_change_ms(&self) -> Option<i64> {
        self.row.queue.first_ms()
    }

    pub(crate) fn last_change_ms(&self) -> i64 {
        self.row.queue.last_ms()
    }

    /// The changes that an object has yet to take if its last one has this id.
    pub(crate) fn changes_after(&self, id: ChangeId) -> impl Iterator<Item = Change<'_>> {
        self.row.queue.after(id, self.present())
    }

    /// Have the mutes and silences reached all objects?
    pub(crate) fn is_done(&self) -> bool {
        self.row.progress == ChangeProgress::Done && !self.has_changes()
    }

    /// Call this at the end of a sweep. The changes that have come since its beginning need another one.
    pub(crate) fn end_sweep(&mut self) {
        self.has_changed |= !self.is_done();
        self.row.progress = ChangeProgress::Done;
        self.row.queue.remove(self.swept, &mut self.row.present);
        self.swept = self.row.queue.len();
    }

    /// Must a command wait before it changes the mutes or silences?
    pub(crate) fn is_queue_full(&self) -> bool {
        self.row.queue.is_full()
    }

    pub(crate) fn change_mutes<S: Scenario>(
        &mut self,
        operator: Option<&str>,
        change: impl FnOnce(&mut Mutes) -> Result<(), Rejected>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Rejected> {
        let mut next = self.unexpired(context.now_ms);
        change(&mut next.mutes)?;
        self.has_new_mutes = true;
        context.request = self.change_to(next, ChangeScope::Mutes, operator, context.now_ms);
        Ok(())
    }

    pub(crate) fn set_silence<S: Scenario>(
        &mut self,
        command: &SetPatternSilence,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Rejected> {
        let mut next = self.unexpired(context.now_ms);
        let applied = next.silences.apply(command);
        applied.map_err(|why| Rejected::new(Reason::Refused, why.to_string()))?;
        let scope = ChangeScope::Silence(command.id.clone());
        context.request = self.change_to(next, scope, command.operator.as_deref(), context.now_ms);
        Ok(())
    }

    fn unexpired(&self, now_ms: i64) -> Suppressions {
        let mut all = self.present().clone();
        all.remove_expired(now_ms);
        all
    }

    /// Returns the request for a sweep, unless one is running for earlier changes.
    fn change_to(
        &mut self,
        next: Suppressions,
        mut scope: ChangeScope,
        operator: Option<&str>,
        now_ms: i64,
    ) -> Option<TaskRequest> {
        let before = std::mem::replace(&mut self.row.present, next);
        let is_sweeping = self.has_changes();
        self.has_changed = true;
        if std::mem::take(&mut self.row.progress) == ChangeProgress::Unknown {
            scope = ChangeScope::Unknown;
        }
        self.row
            .queue
            .push(before, &mut self.row.present, scope, operator, now_ms);
        self.swept = self.swept.max(1);
        (!is_sweeping).then_some(TaskRequest::Revisit)
    }

    /// No event before `at_ms` may follow.
    pub(crate) fn remove_expired(&mut self, at_ms: i64) {
        self.has_changed |= self.row.present.remove_expired(at_ms);
    }

    pub(crate) fn replays(&self) -> &ReplayGuard {
        &self.row.replays
    }

    pub(crate) fn replays_mut(&mut self) -> &mut ReplayGuard {
        self.has_changed = true;
        &mut self.row.replays
    }

    /// Must the sweep update the object in this row? Most rows need not be decoded.
    pub(crate) fn is_ahead_of_row<S: Scenario>(&self, key: &[u8], row: &[u8], now_ms: i64) -> bool {
        let unknown = self
            .has_unknown_change()
            .then(|| Change::to(self.present(), now_ms));
        let key = &ObjectKey::new(key);
        // A damaged row counts, so that the task reads it and finds the error.
        self.changes_after(ChangeId::NONE)
            .chain(unknown)
            .any(|change| change.may_affect(key, row))
            && Object::<S>::decode(row).map_or(true, |one| {
                self.changes_after(one.last_change)
                    .chain(unknown)
                    .any(|change| change.affects(key, &one))
            })
    }

    /// Returns the row if it has changed, and archives the mutes if that is due.
    pub(crate) fn save(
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
            let value = archive.encode(&self.row.present.mutes.0);
            let value =
                value.unwrap_or_else(|error| unreachable!("mutes fit their schema: {error}"));
            outputs.push_with(Destination::Archive, RULES_KEY.as_bytes(), |out| {
                out.extend(value);
            });
        }
        (std::mem::take(&mut self.has_changed) || has_new_mutes).then(|| ProcessorRow {
            bytes: self.row.encode(),
        })
    }
}
