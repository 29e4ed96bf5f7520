//! Deletes an object.

use common::schema::{DeleteObject, Event};
use streams::task::processor::Failure;

use super::{Apply, Target};
use crate::{object::early::EarlyReports, scenario::Scenario};

impl Apply for DeleteObject {
    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        let processor = &mut *target.processor;
        if processor.keys.is_some() {
            let longest_ms = processor.lifetimes.longest_ms();
            let replays = processor.partition.replays_mut();
            replays.note_deletion(target.key, self.issued_at_ms, longest_ms);
            let object = target.context.objects.entry(target.key)?.get();
            let early = object.and_then(|object| object.early_reports.as_deref());
            for (agent_hash, dated_ms) in early.into_iter().flat_map(EarlyReports::latest_times) {
                replays.note_deleted_early_report(target.key, agent_hash, dated_ms);
            }
        }
        let (mut update, objects) = target.begin_update();
        let Some(mut object) = objects.entry(update.key)?.remove() else {
            return Ok(());
        };
        update.cancel_timer(&object);
        if let Some(incident) = object.incident.take() {
            update.end_incident(*incident, Event::Deleted, self.operator.as_deref());
        }
        // If the object has no state, nothing was published, and no tombstone is needed.
        if object.current.is_some() {
            update.outputs.emit(update.key, None);
        }
        Ok(())
    }
}
