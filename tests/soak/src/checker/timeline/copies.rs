//! When a copied report takes effect. Times are in ms since 1970.

use super::{Place, World};
use crate::model::{Effect, Object};

impl Place {
    /// The times at which a copy from `copy_ms` can have the `wanted` effect, the most likely first.
    ///
    /// If other records have overtaken it, the object's incident can have moved its time. The model has no incidents, so it
    /// allows any time until the copy's arrival in that case.
    pub(super) fn times_of_copy(
        &self,
        world: &World<'_>,
        copy_ms: i64,
        arrived_ms: i64,
        wanted: &Effect,
    ) -> impl Iterator<Item = i64> + use<> {
        let object = self.object.as_ref();
        let changed_ms = object.and_then(Object::published).map(|one| one.since_ms);
        let earliest_ms = copy_ms.max(changed_ms.unwrap_or(0)).min(arrived_ms);
        let newest_ms = object.and_then(Object::newest_ms).unwrap_or(0);
        let is_overtaken = self.now_ms.max(newest_ms) > earliest_ms;
        let latest_ms = match is_overtaken {
            true => arrived_ms,
            false => earliest_ms,
        };
        let mut times = Vec::new();
        if let Effect::Transition(state) = wanted {
            times.push(state.since_ms);
        } else {
            let likely_ms = earliest_ms.max(newest_ms - world.rules.max_skew_ms);
            times.extend([likely_ms, earliest_ms, latest_ms]);
            times.extend(object.into_iter().flat_map(Object::expiries));
        }
        let allowed = earliest_ms..=latest_ms;
        times.into_iter().filter(move |one| allowed.contains(one))
    }

    /// This place as a copy finds it at `at_ms`. Votes that have expired since then do not come back.
    pub(super) fn set_back_to(&self, at_ms: i64) -> Self {
        let mut place = self.clone();
        if at_ms < self.now_ms {
            place.now_ms = at_ms;
            if let Some(object) = &mut place.object {
                object.expire_early(at_ms..=self.now_ms);
            }
        }
        place
    }
}
