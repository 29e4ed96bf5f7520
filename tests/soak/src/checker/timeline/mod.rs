//! Checks the published states of one object against the records that were written about it.
//!
//! Each record and each expiry has an exact time. But the model does not know when an object with an incident is forgotten,
//! or how long a verdict is kept after an outage. So the checker searches for a way in which the model publishes exactly the
//! states that were published.
//!
//! The inputs are the records about the object, and the outputs are its published states. The search consumes both in
//! order. From each place in them, there are four possible steps:
//!
//! - consume an input that publishes nothing,
//! - consume an input that publishes the next output,
//! - consume an output that an expiry has published,
//! - consume the tombstone of an object that was forgotten, at the earliest time at which that is allowed.
//!
//! If two searches reach the same place with the same state of the object, only the one with the earlier time is
//! continued, because it allows all steps of the other.
//!
//! Several explanations can remain. For example, the states do not show whether an expired report came before or after
//! its object was forgotten. The timeline keeps all of them.

use std::collections::HashSet;

use common::schema::{Cause, ObjectState};

use super::{Class, clock::Clock};
use crate::model::{Change, Effect, Object, Rules};

mod copies;
mod explain;

/// A record of the reports topic about the object.
#[derive(Clone, Debug)]
pub struct Input {
    /// Offset of the record in its partition.
    pub offset: i64,
    /// What the record changes about the object.
    pub change: Change,
    /// The clock of the partition at this record, in ms since 1970.
    pub at_ms: i64,
    /// If the record is a copied report: the earliest time at which it takes effect.
    pub copy_ms: Option<i64>,
}

/// A record of the states topic about the object.
#[derive(Clone, Debug)]
pub struct Output {
    /// Offset of the record in its partition.
    pub offset: i64,
    /// The published state; `None` if the object was deleted.
    pub state: Option<ObjectState>,
}

/// The first published state that the model cannot explain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unexplained {
    /// Is something missing, repeated or wrong?
    pub class: Class,
    /// What was published, and what the model expected.
    pub what: String,
    /// When the difference arose, in ms since 1970; `None` if unknown.
    pub at_ms: Option<i64>,
}

/// How far a search has come. The module documentation describes the search.
#[derive(Clone, Debug, Default, PartialEq)]
struct Place {
    /// Number of outputs that the search has explained.
    used: usize,
    /// Time of the last step, in ms since 1970. Only a copy can have an earlier time.
    now_ms: i64,
    object: Option<Object>,
}

/// What the search must know about the service.
pub struct World<'w> {
    /// Rules of the vote.
    pub rules: &'w Rules,
    /// The clock of the object's partition.
    pub clock: &'w Clock,
    /// All outputs were published before this time, in ms since 1970.
    pub until_ms: i64,
}

/// The published states of one object that were explained so far.
#[derive(Clone, Debug)]
pub struct Timeline {
    id: String,
    /// Where each explanation ends. There is always at least one.
    ends: Vec<Place>,
    /// Version and time of all published states that the model could explain. An unexpected state that is among them
    /// was published twice.
    seen: HashSet<(i64, i64)>,
}

impl Timeline {
    /// Creates the timeline of an object about which no record was written yet.
    pub fn new(id: &str) -> Self {
        Self {
            id: id.to_owned(),
            ends: vec![Place::default()],
            seen: HashSet::new(),
        }
    }

    /// The timeline that begins when the object was last deleted, if that explains the remaining states.
    pub fn after_deletion(
        id: &str,
        world: &World<'_>,
        inputs: &[Input],
        outputs: &[Output],
    ) -> Option<Self> {
        let is_deletion = |input: &Input| matches!(input.change, Change::Delete);
        let deletion = inputs.iter().rposition(is_deletion)?;
        let tombstone = outputs.iter().rposition(|one| one.state.is_none())?;
        let mut timeline = Self::new(id);
        let advanced = timeline.advance(world, &inputs[deletion + 1..], &outputs[tombstone + 1..]);
        advanced.is_ok().then_some(timeline)
    }

    /// The object after all explained records, by one explanation; `None` if it does not exist.
    pub fn object(&self) -> Option<&Object> {
        self.ends[0].object.as_ref()
    }

    /// The object by each explanation. All have the same published state, but their expired reports can differ.
    pub fn possible_objects(&self) -> impl Iterator<Item = &Object> {
        self.ends.iter().filter_map(|end| end.object.as_ref())
    }

    /// Explains the published states `outputs` by the records `inputs`. `outputs` must contain everything that was
    /// published because of these records, and nothing that was published because of later ones.
    ///
    /// # Errors
    /// The published states cannot be explained. The timeline is then unchanged.
    pub fn advance(
        &mut self,
        world: &World<'_>,
        inputs: &[Input],
        outputs: &[Output],
    ) -> Result<(), Unexplained> {
        let mut frontier = self.ends.clone();
        for place in &mut frontier {
            place.used = 0;
        }
        for input in inputs {
            let mut next = Vec::new();
            let mut i = 0;
            while let Some(place) = frontier.get(i).cloned() {
                i += 1;
                if let Some(later) = self.expiry(world, &place, outputs) {
                    add(&mut frontier, later);
                }
                if let Some(later) = self.silent(world, &place, input) {
                    add(&mut next, later);
                }
                if let Some(later) = self.loud(world, &place, input, outputs) {
                    add(&mut next, later);
                }
            }
            if next.is_empty() {
                return Err(self.explain(world, &frontier, Some(input), outputs));
            }
            frontier = next;
        }
        let mut i = 0;
        while let Some(place) = frontier.get(i).cloned() {
            i += 1;
            if let Some(later) = self.expiry(world, &place, outputs) {
                add(&mut frontier, later);
            }
        }
        let is_end = |place: &Place| place.used == outputs.len();
        if !frontier.iter().any(is_end) {
            return Err(self.explain(world, &frontier, None, outputs));
        }
        frontier.retain(is_end);
        self.ends = frontier;
        let states = outputs.iter().filter_map(|output| output.state.as_ref());
        self.seen.extend(states.map(|s| (s.version, s.since_ms)));
        Ok(())
    }

    /// Finds an expiry that should have been published. It was due more than `grace_ms` before `until_ms`, by every
    /// explanation.
    pub fn overdue(&self, world: &World<'_>, until_ms: i64, grace_ms: i64) -> Option<Unexplained> {
        let ends = self.ends.iter();
        let all = ends.map(|end| self.overdue_at(world, end, until_ms, grace_ms));
        all.collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    /// Like [`Self::overdue`], for one explanation.
    fn overdue_at(
        &self,
        world: &World<'_>,
        end: &Place,
        until_ms: i64,
        grace_ms: i64,
    ) -> Option<Unexplained> {
        let Some(due_ms) = Self::due_ms(world, end) else {
            return self.unforgotten(world, end, until_ms - grace_ms);
        };
        let late_ms = until_ms - due_ms;
        (late_ms >= grace_ms).then(|| Unexplained {
            class: Class::Lost,
            what: format!(
                "object {}: an expiry was due at {due_ms}, {late_ms} ms ago, and no transition tells of it; {}",
                self.id,
                Self::describe(end, due_ms)
            ),
            at_ms: Some(due_ms),
        })
    }

    /// Complains if an idle object should have been forgotten before `until_ms`.
    fn unforgotten(&self, world: &World<'_>, end: &Place, until_ms: i64) -> Option<Unexplained> {
        let object = end.object.as_ref()?;
        let due_ms = world
            .clock
            .after_grace_ms(object.idle_ms()?.max(end.now_ms))
            + world.rules.forget_after_ms?;
        (due_ms < until_ms).then(|| Unexplained {
            class: Class::Lost,
            what: format!(
                "object {}: it should have been forgotten by {due_ms}; {}",
                self.id,
                Self::describe(end, due_ms)
            ),
            at_ms: Some(due_ms),
        })
    }

    /// Explains the next output, a tombstone, by the object having been idle.
    fn forgetting(world: &World<'_>, place: &Place) -> Option<Place> {
        let object = place.object.as_ref()?;
        let at_ms = object.forgettable_ms(world.rules)?.max(place.now_ms);
        (at_ms <= world.until_ms && object.settled(world.rules, at_ms)).then_some(Place {
            used: place.used + 1,
            now_ms: at_ms,
            object: None,
        })
    }

    /// Explains the next output by a timer: an expiry, or that the object was forgotten.
    fn expiry(&self, world: &World<'_>, place: &Place, outputs: &[Output]) -> Option<Place> {
        let Some(state) = &outputs.get(place.used)?.state else {
            return Self::forgetting(world, place);
        };
        let at_ms = state.since_ms;
        if state.cause != Cause::Expiry || at_ms < place.now_ms {
            return None;
        }
        let mut object = place.object.clone()?;
        object.expect(state);
        let effect = match object.expire(world.rules, &self.id, at_ms) {
            Effect::Silent => object.repeat(world.rules, &self.id, state),
            effect => effect,
        };
        let same =
            matches!(&effect, Effect::Transition(expected) if object.explains(expected, state));
        let is_late = Self::due_ms(world, place).is_some_and(|due_ms| at_ms > due_ms);
        (same && !is_late).then_some(Place {
            used: place.used + 1,
            now_ms: at_ms,
            object: Some(object),
        })
    }

    /// Assumes that nothing was published because of this record.
    fn silent(&self, world: &World<'_>, place: &Place, input: &Input) -> Option<Place> {
        self.at(world, place, input, &Effect::Silent)
    }

    /// Assumes that the next published state was published because of this record.
    fn loud(
        &self,
        world: &World<'_>,
        place: &Place,
        input: &Input,
        outputs: &[Output],
    ) -> Option<Place> {
        let mut later = match &outputs.get(place.used)?.state {
            None => self.at(world, place, input, &Effect::Tombstone)?,
            Some(state) => {
                let wanted = Effect::Transition(Box::new(state.clone()));
                self.at(world, place, input, &wanted)?
            }
        };
        later.used += 1;
        Some(later)
    }

    /// Applies the record at the earliest possible time at which its effect is `wanted`.
    fn at(
        &self,
        world: &World<'_>,
        place: &Place,
        input: &Input,
        wanted: &Effect,
    ) -> Option<Place> {
        if let Some(copy_ms) = input.copy_ms {
            let mut times = place.times_of_copy(world, copy_ms, input.at_ms, wanted);
            return times.find_map(|at_ms| {
                self.apply(world, &place.set_back_to(at_ms), input, wanted, at_ms)
            });
        }
        self.apply(world, place, input, wanted, input.at_ms)
    }

    /// Applies the record at `at_ms`. Returns `None` if the effect is not `wanted`, or if an expiry must be published first.
    fn apply(
        &self,
        world: &World<'_>,
        place: &Place,
        input: &Input,
        wanted: &Effect,
        at_ms: i64,
    ) -> Option<Place> {
        let is_due = Self::due_ms(world, place).is_some_and(|due_ms| due_ms <= at_ms);
        if at_ms < place.now_ms || is_due {
            return None;
        }
        let mut object = place.object.clone();
        if let (Some(object), Effect::Transition(found)) = (&mut object, wanted) {
            object.expect(found);
        }
        let is_kept = *wanted == Effect::Silent && world.clock.after_grace_ms(at_ms) > at_ms;
        let mut effect = match (&mut object, &input.change) {
            (Some(object), Change::Report(report, check, bytes)) if is_kept => {
                object.hear(
                    world
                        .rules
                        .heard((report, check, bytes), Some(object), at_ms),
                );
                Effect::Silent
            }
            (Some(object), Change::Set(command))
                if is_kept
                    && object.override_().is_none()
                    && command.expires_at_ms.is_some_and(|end_ms| end_ms <= at_ms) =>
            {
                Effect::Silent
            }
            (object, change) => world.rules.apply(object, &self.id, change, at_ms),
        };
        if let (Effect::Silent, Effect::Transition(found), Some(object)) =
            (&effect, wanted, &mut object)
            && found.since_ms == at_ms
            && found.cause != Cause::Expiry
        {
            effect = object.repeat(world.rules, &self.id, found);
        }
        let same = match (&effect, wanted, &mut object) {
            (Effect::Transition(expected), Effect::Transition(found), Some(object)) => {
                object.explains(expected, found)
            }
            _ => effect == *wanted,
        };
        same.then_some(Place {
            used: place.used,
            now_ms: at_ms,
            object,
        })
    }

    /// The latest time at which the next expiry must be published.
    fn due_ms(world: &World<'_>, place: &Place) -> Option<i64> {
        let (object, mut from_ms) = (place.object.as_ref()?, place.now_ms);
        while let Some(due_ms) = object.unsettled_from(world.rules, from_ms) {
            from_ms = world.clock.after_grace_ms(due_ms);
            if from_ms == due_ms || object.override_().is_some() {
                return Some(due_ms);
            }
        }
        None
    }
}

/// Adds a place to the search. If the search already has this place with the same object, keeps only the earlier time.
fn add(frontier: &mut Vec<Place>, place: Place) {
    let known = frontier
        .iter_mut()
        .find(|known| known.used == place.used && known.object == place.object);
    match known {
        Some(known) => known.now_ms = known.now_ms.min(place.now_ms),
        None => frontier.push(place),
    }
}

#[cfg(test)]
mod tests;
