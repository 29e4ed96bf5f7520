//! Finds the objects that a change of the mutes or silences affects.

use common::schema::pattern::ParsedId;

use crate::{
    agents::changes::{Change, ChangeScope, Suppressions},
    object::{Object, has_exclusions, row::has_sections},
    scenario::Scenario,
};

impl Suppressions {
    /// Was the object last updated under other mutes or silences?
    pub(crate) fn is_ahead_of<S: Scenario>(
        &self,
        key: &[u8],
        object: &Object<S>,
        at_ms: i64,
    ) -> bool {
        object.lags_behind(&self.mutes, at_ms)
            || object.current.is_some()
                && object.schedule.as_deref() != self.silences.schedule(key, at_ms).as_ref()
    }
}

/// The key of an object that is compared with several changes.
pub(crate) struct ObjectKey<'k> {
    bytes: &'k [u8],
    id: ParsedId<'k>,
}

impl<'k> ObjectKey<'k> {
    pub(crate) fn new(bytes: &'k [u8]) -> Self {
        let id = ParsedId::new(str::from_utf8(bytes).unwrap_or_default());
        Self { bytes, id }
    }
}

impl Change<'_> {
    /// Must the object be updated? It must have taken all earlier changes and timers.
    pub(crate) fn affects<S: Scenario>(self, key: &ObjectKey<'_>, object: &Object<S>) -> bool {
        match self.scope {
            ChangeScope::Mutes => object.lags_behind(&self.after.mutes, self.at_ms),
            ChangeScope::Silence(id) if !self.covers(id, key) => false,
            _ => self.after.is_ahead_of(key.bytes, object, self.at_ms),
        }
    }

    /// Can [`Self::affects`] be true for this row? The row is not decoded.
    pub(crate) fn may_affect(self, key: &ObjectKey<'_>, row: &[u8]) -> bool {
        match self.scope {
            ChangeScope::Mutes => self.may_affect_by_mutes(row),
            ChangeScope::Silence(id) => self.covers(id, key),
            ChangeScope::Unknown => {
                self.may_affect_by_mutes(row)
                    || has_sections(row)
                    || self
                        .after
                        .silences
                        .schedule(key.bytes, self.at_ms)
                        .is_some()
            }
        }
    }

    fn may_affect_by_mutes(self, row: &[u8]) -> bool {
        self.after.mutes.len() > 0 || has_exclusions(row)
    }

    fn covers(self, id: &str, key: &ObjectKey<'_>) -> bool {
        self.before.silences.covers(id, &key.id) || self.after.silences.covers(id, &key.id)
    }
}
