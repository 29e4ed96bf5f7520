//! Deletes an object.

use common::schema::{DeleteObject, Event};

use super::{Apply, Target};
use crate::{runtime::task::processor::Failure, voting::scenario::Scenario};

impl Apply for DeleteObject {
    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure> {
        let processor = &mut *target.processor;
        if processor.keys.is_some() {
            let longest_ms = processor
                .max_validity_ms
                .max(processor.scenario.freshness_ms());
            let replays = processor.partition.replays_mut();
            replays.note_deletion(target.key, self.issued_at_ms, longest_ms);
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
