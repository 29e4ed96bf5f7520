//! Repairs pins that lack their logical types. Manifests can have such pins of schemas with references.

use std::sync::Arc;

use super::Registry;
use crate::avro::Schema;

impl Registry {
    /// Replaces a pinned copy without logical types by its original.
    pub(super) fn restore_logical_types(&self, original: Schema) {
        let id = original.id;
        let mut pins = self.pins.lock();
        let pinned = pins.as_mut().and_then(|pins| pins.schemas.get_mut(&id));
        let Some(pinned) = pinned.filter(|pinned| pinned.subject.is_none()) else {
            return;
        };
        pinned.text = original.text().to_owned();
        drop(pins);
        self.known.write().insert(id, Arc::new(original));
    }
}
