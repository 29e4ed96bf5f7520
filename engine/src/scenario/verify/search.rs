//! Searches for the times at which the records of an object were processed.
//!
//! Between two published states, no record may publish anything. Each is therefore processed at the earliest time at which
//! it does not, which leaves all later times to the next one. Then a record or the timer must publish the next state, at
//! the time that this state has. Several records can fit, so the search follows several places at once.

use common::schema::{Cause, State};

use super::{
    Input, Partition, Past, Published, Verifier, compare,
    machine::{Effect, Place},
};
use crate::{scenario::general::Scenario, task::processor::Failure};

/// Maximum number of positions at which the search begins.
const MOST_STARTS: usize = 10_000;

/// What the search for one state has found.
#[derive(Debug, Default)]
pub(super) struct Followed {
    /// The places right after the state; empty if nothing explains it.
    pub(super) right: Vec<Place>,
    /// The places after the most similar state that could have been published at its time.
    pub(super) nearest: Vec<Place>,
    /// How that state differs.
    pub(super) fields: Vec<String>,
    /// When the search could not go on, and why.
    pub(super) stuck: Option<(i64, String)>,
    /// Can a record that is older than all inputs have caused the state? A service that is behind processes such records,
    /// and until it reaches the fresh ones, its states have no votes.
    pub(super) may_be_of_backlog: bool,
}

/// The place after an event that publishes nothing. An error has the time and a sentence about what is published instead.
type Quiet = Result<Place, (i64, String)>;

/// Adds a place. Of two that go on alike, the earlier one stays, because it allows all steps of the other.
fn add(places: &mut Vec<Place>, place: Place) {
    let is_alike = |known: &&mut Place| known.position == place.position && known.key == place.key;
    match places
        .iter_mut()
        .rev()
        .take_while(|known| known.position + 1 >= place.position)
        .find(is_alike)
    {
        Some(known) if known.now_ms > place.now_ms => *known = place,
        Some(_) => {}
        None => places.push(place),
    }
}

/// Hands out the places of a search by their positions.
struct Sweep {
    /// The highest position first.
    starts: Vec<Place>,
}

impl Sweep {
    fn new(mut starts: Vec<Place>) -> Self {
        starts.sort_by_key(|place| std::cmp::Reverse(place.position));
        Self { starts }
    }

    /// The places at the next position: those that the search has `reached`, and those that start there.
    fn next(&mut self, mut reached: Vec<Place>) -> Option<Vec<Place>> {
        let position = reached.first().or(self.starts.last())?.position;
        while let Some(start) = self.starts.pop_if(|start| start.position == position) {
            add(&mut reached, start);
        }
        Some(reached)
    }
}

impl<S: Scenario> Verifier<S> {
    /// The places at which the object can have been when the check begins.
    pub(super) fn beginning(
        &mut self,
        past: &Past<'_>,
        partition: &Partition,
    ) -> Result<Vec<Place>, Failure> {
        self.machine.clear();
        let first_ms = past.states.first().map_or(i64::MAX, Published::at_ms);
        let state = past.before.and_then(Published::state);
        let now_ms = state.map_or(0, |_| partition.since_ms.min(first_ms));
        // Without a record before, Kafka can have removed an earlier life of the object.
        let until_ms = past.before.map_or(first_ms, |_| partition.since_ms);
        self.starts(past, Place::default(), past.before, now_ms, until_ms)
    }

    /// The places at which the object can have been after `published`, which nothing explains. `places` are those before
    /// it. If the state before was not explained either (`is_lost`), only recent records are tried.
    pub(super) fn resume(
        &mut self,
        past: &Past<'_>,
        places: &[Place],
        published: &Published,
        is_lost: bool,
    ) -> Result<Vec<Place>, Failure> {
        let first = places.iter().min_by_key(|place| place.position);
        let mut place = first.cloned().unwrap_or_default();
        let now_ms = published
            .at_ms()
            .min(published.written_ms)
            .max(place.now_ms);
        let is_old =
            |input: &&Input| is_lost && input.written_ms < now_ms.saturating_sub(self.earlier_ms());
        let old: Vec<_> = past.inputs[place.position..]
            .iter()
            .take_while(is_old)
            .collect();
        for input in old {
            place = self
                .machine
                .step(past.object_id, &place, Some(input), now_ms)?
                .0;
        }
        place.now_ms = now_ms;
        let mut starts = self.starts(
            past,
            place.clone(),
            Some(published),
            now_ms,
            published.written_ms,
        )?;
        // A deletion without a command.
        if starts.is_empty() {
            starts.push(Place {
                position: place.position,
                now_ms,
                ..Place::default()
            });
        }
        Ok(starts)
    }

    /// Goes on from `place` through the inputs that were written until `until_ms`. Returns a place for each position at
    /// which the object can be as `published` says. Without a state there, the object must not exist.
    fn starts(
        &mut self,
        past: &Past<'_>,
        mut place: Place,
        published: Option<&Published>,
        now_ms: i64,
        until_ms: i64,
    ) -> Result<Vec<Place>, Failure> {
        let until_ms = until_ms.saturating_add(self.tolerance.skew_ms);
        let inputs = &past.inputs[place.position..];
        let mut left = inputs
            .iter()
            .take_while(|input| input.written_ms <= until_ms)
            .count();
        let mut starts = Vec::new();
        // What a report about a check does depends on its age. So these records are processed when they were written.
        let mut earlier = inputs.iter().take(left);
        let has_checks = earlier.any(|input| self.machine.is_about_check(input));
        let at = |place: &Place| Place {
            now_ms,
            ..place.clone()
        };
        loop {
            match published.map_or(&Ok(None), |published| &published.state) {
                Ok(Some(state)) if left < MOST_STARTS || starts.is_empty() => {
                    starts.push(match has_checks {
                        true => at(&self.quiet_since(past, &place, state, now_ms)?),
                        false => at(&place).with_state::<S>(state)?,
                    });
                }
                Ok(None) if place.row.is_none() => starts.push(at(&place)),
                // The object may have been forgotten, so its earlier records do not matter.
                Ok(None) if self.machine.forgets() && published.is_some() => starts.push(Place {
                    position: place.position,
                    now_ms,
                    ..Place::default()
                }),
                Err(_) if starts.is_empty() => starts.push(at(&place)),
                _ => {}
            }
            if left == 0 {
                return Ok(starts);
            }
            left -= 1;
            let input = past.inputs.get(place.position);
            let mut at_ms = now_ms;
            if let Some(input) = input.filter(|input| has_checks && input.written_ms < now_ms) {
                at_ms = input.written_ms;
                place = self.fire_until(past, place, at_ms)?;
            }
            place = self.machine.step(past.object_id, &place, input, at_ms)?.0;
        }
    }

    /// `place` as `state` says it was, with the timer fired until `now_ms` for as long as it publishes nothing.
    fn quiet_since(
        &mut self,
        past: &Past<'_>,
        place: &Place,
        state: &State,
        now_ms: i64,
    ) -> Result<Place, Failure> {
        let since_ms = state.since_ms.min(now_ms);
        let mut place = self.fire_until(past, place.clone(), since_ms)?;
        place.now_ms = place.now_ms.max(since_ms).min(now_ms);
        place = place.with_state::<S>(state)?;
        while let Some(due_ms) = place.timer_ms.filter(|due_ms| *due_ms <= now_ms) {
            match self.machine.step(past.object_id, &place, None, due_ms)? {
                (after, Effect::Nothing) => place = after,
                _ => break,
            }
        }
        Ok(place)
    }

    /// Fires the timer until `until_ms`, whatever it publishes.
    fn fire_until(
        &mut self,
        past: &Past<'_>,
        mut place: Place,
        until_ms: i64,
    ) -> Result<Place, Failure> {
        while let Some(due_ms) = place.timer_ms.filter(|due_ms| *due_ms <= until_ms) {
            place = self.machine.step(past.object_id, &place, None, due_ms)?.0;
        }
        Ok(place)
    }

    /// Searches from `starts` for the event that has published a record.
    pub(super) fn follow(
        &mut self,
        past: &Past<'_>,
        partition: &Partition,
        starts: &[Place],
        published: &Published,
    ) -> Result<Followed, Failure> {
        let followed = self.sweep(past, partition, starts, published, true)?;
        match followed.right.is_empty() {
            true => self.sweep(past, partition, starts, published, false),
            false => Ok(followed),
        }
    }

    /// A search that `is_quick` does not try events that can at best publish a similar state.
    fn sweep(
        &mut self,
        past: &Past<'_>,
        partition: &Partition,
        starts: &[Place],
        published: &Published,
        is_quick: bool,
    ) -> Result<Followed, Failure> {
        let (state, skew_ms) = (published.state(), self.tolerance.skew_ms);
        let at_ms = state.map_or(published.written_ms.saturating_add(skew_ms), |state| {
            state.since_ms
        });
        self.machine.head_for(state);
        let mut followed = Followed {
            may_be_of_backlog: partition.has_earlier_records
                && state.is_none_or(|state| state.votes.is_empty())
                && starts.iter().any(|start| start.position == 0),
            ..Followed::default()
        };
        // After a takeover, the clock can be a little behind.
        let in_time = starts
            .iter()
            .filter(|start| start.now_ms <= at_ms.saturating_add(skew_ms));
        let in_time = in_time.map(|start| Place {
            now_ms: start.now_ms.min(at_ms),
            ..start.clone()
        });
        let (mut sweep, mut reached) = (Sweep::new(in_time.collect()), Vec::new());
        while let Some(places) = sweep.next(std::mem::take(&mut reached)) {
            for place in places {
                let input = past.inputs.get(place.position);
                let input = input.filter(|input| self.earliest_ms(&place, input) <= at_ms);
                // The next record can bring only one of the state's votes.
                let is_unknown =
                    |vote: &&common::schema::Vote| vote.observed_at_ms > place.newest_ms;
                match (state, input) {
                    (Some(state), _)
                        if is_quick && state.votes.iter().filter(is_unknown).count() > 1 => {}
                    (Some(state), _) => match self.wait(past, partition, &place, at_ms)? {
                        Ok(ready) => {
                            let timer = (!is_quick || state.cause == Cause::Expiry).then_some(None);
                            for event in timer.into_iter().chain(input.map(Some)) {
                                let (after, effect) =
                                    self.machine.step(past.object_id, &ready, event, at_ms)?;
                                if let Effect::State(computed) = effect {
                                    let fields = compare::differences(
                                        state,
                                        &self.machine.read(&computed)?,
                                        partition.since_ms,
                                    );
                                    followed.note(fields, || after.with_story_of::<S>(state))?;
                                }
                            }
                        }
                        Err(stuck) => followed.stuck = Some(stuck),
                    },
                    (None, _) => {
                        for after in self.deletions(past, partition, &place, input, at_ms)? {
                            add(&mut followed.right, after);
                        }
                    }
                }
                let Some(input) = input else { continue };
                match self.quietly(past, partition, &place, input, at_ms)? {
                    Ok(after) => add(&mut reached, after),
                    Err(stuck) => followed.stuck = Some(stuck),
                }
            }
        }
        Ok(followed)
    }

    /// The places after the object was deleted by `input`, or was forgotten by `at_ms`.
    fn deletions(
        &mut self,
        past: &Past<'_>,
        partition: &Partition,
        place: &Place,
        input: Option<&Input>,
        at_ms: i64,
    ) -> Result<Vec<Place>, Failure> {
        let mut steps = Vec::new();
        if let Some(input) = input {
            let now_ms = self.earliest_ms(place, input);
            steps.push(
                self.machine
                    .step(past.object_id, place, Some(input), now_ms)?,
            );
        }
        if self.machine.forgets()
            && let Ok(idle) = self.wait(past, partition, place, at_ms)?
        {
            let (after, effect) = self.machine.step(past.object_id, &idle, None, at_ms)?;
            // `at_ms` is only the latest possible time, and the next record may be earlier.
            steps.push((
                Place {
                    now_ms: idle.now_ms,
                    ..after
                },
                effect,
            ));
        }
        steps.retain(|(_, effect)| matches!(effect, Effect::Deletion));
        Ok(steps.into_iter().map(|(after, _)| after).collect())
    }

    /// Follows the records after the last state. Returns when and why all places would have published another one.
    pub(super) fn follow_to_the_end(
        &mut self,
        past: &Past<'_>,
        partition: &Partition,
        starts: Vec<Place>,
    ) -> Result<Option<(i64, String)>, Failure> {
        self.machine.clear();
        self.machine.head_for(None);
        let (mut sweep, mut reached, mut stuck) = (Sweep::new(starts), Vec::new(), None);
        while let Some(places) = sweep.next(std::mem::take(&mut reached)) {
            for place in places {
                let Some(input) = past.inputs.get(place.position) else {
                    match self.wait(past, partition, &place, i64::MAX)? {
                        Ok(_) => return Ok(None),
                        Err(why) => stuck = Some(why),
                    }
                    continue;
                };
                let Some(by_ms) = partition.times.processed_by(input.offset) else {
                    return Ok(None);
                };
                let by_ms = by_ms.saturating_add(self.tolerance.skew_ms);
                match self.quietly(past, partition, &place, input, by_ms)? {
                    Ok(after) => add(&mut reached, after),
                    Err(why) => stuck = Some(why),
                }
            }
        }
        Ok(stuck)
    }

    fn earliest_ms(&self, place: &Place, input: &Input) -> i64 {
        place
            .now_ms
            .max(input.written_ms.saturating_sub(self.tolerance.skew_ms))
    }

    /// Processes a record at the earliest time until `by_ms` at which it publishes nothing.
    fn quietly(
        &mut self,
        past: &Past<'_>,
        partition: &Partition,
        place: &Place,
        input: &Input,
        by_ms: i64,
    ) -> Result<Quiet, Failure> {
        let (mut now_ms, mut instead) = (self.earliest_ms(place, input), None);
        let mut ready = place.clone();
        loop {
            ready = match self.wait(past, partition, &ready, now_ms)? {
                Ok(ready) => ready,
                Err(stuck) => return Ok(Err(instead.unwrap_or(stuck))),
            };
            let (after, effect) = self
                .machine
                .step(past.object_id, &ready, Some(input), now_ms)?;
            if matches!(effect, Effect::Nothing) {
                return Ok(Ok(after));
            }
            let why = match instead.take() {
                Some(why) => why,
                None => {
                    let (offset, what) = (input.offset, self.describe(&effect)?);
                    let why = format!(
                        "the record at offset {offset} of the reports topic leads to {what}, which was not published"
                    );
                    (now_ms.max(input.written_ms), why)
                }
            };
            // The effect changes only when something expires, unless the scenario looks at the time. Then it is tried in
            // steps, which are small where most records are processed: just after they were written.
            let waited_ms = now_ms.saturating_sub(input.written_ms);
            let every_ms = self
                .machine
                .decides_every_ms()
                .filter(|_| waited_ms < self.tolerance.late_ms);
            let step_ms = every_ms.map(|every_ms| every_ms.min(waited_ms.abs() / 4).max(1));
            let times = [
                self.machine.next_expiry_ms(&ready, now_ms)?,
                self.machine.next_expiry_ms(&after, now_ms)?,
                Some(input.written_ms),
                step_ms.map(|step_ms| now_ms + step_ms),
                Some(by_ms),
            ];
            let later = times
                .into_iter()
                .flatten()
                .filter(|at_ms| *at_ms > now_ms && *at_ms <= by_ms);
            match later.min() {
                Some(at_ms) => (now_ms, instead) = (at_ms, Some(why)),
                None => return Ok(Err(why)),
            }
        }
    }

    /// Fires the timer until `now_ms`, as long as it publishes nothing. A timer that would publish stays due, because a
    /// record can come before it. But it must not be later than the tolerance allows.
    fn wait(
        &mut self,
        past: &Past<'_>,
        partition: &Partition,
        place: &Place,
        now_ms: i64,
    ) -> Result<Quiet, Failure> {
        let settled_ms = partition
            .times
            .settled_before(now_ms, self.tolerance.late_ms);
        // A scenario that looks at the time can set its timer for ever.
        let until_ms = if now_ms == i64::MAX {
            settled_ms.unwrap_or_default()
        } else {
            now_ms
        };
        let mut place = place.clone();
        while let Some(due_ms) = place.timer_ms.filter(|due_ms| *due_ms <= until_ms) {
            let due_ms = due_ms.max(place.now_ms);
            let (mut after, mut effect) =
                self.machine.step(past.object_id, &place, None, due_ms)?;
            // An object may be forgotten late, because an outage or a new setting delays the beginning of its idle time.
            if matches!(effect, Effect::Deletion) {
                break;
            }
            if !matches!(effect, Effect::Nothing) {
                let Some(settled_ms) = settled_ms.filter(|settled_ms| *settled_ms >= due_ms) else {
                    break;
                };
                // Several expiries together can leave the state as it is.
                (after, effect) = self
                    .machine
                    .step(past.object_id, &place, None, settled_ms)?;
            }
            if !matches!(effect, Effect::Nothing) {
                let what = self.describe(&effect)?;
                return Ok(Err((
                    due_ms,
                    format!("an expiry leads to {what}, which was not published in time"),
                )));
            }
            place = after;
        }
        Ok(Ok(place))
    }

    fn describe(&self, effect: &Effect) -> Result<String, Failure> {
        Ok(match effect {
            Effect::State(state) => {
                let state = self.machine.read(state)?;
                format!("version {} with {}", state.version, state.verdict)
            }
            _ => "a deletion".to_owned(),
        })
    }
}

impl Followed {
    /// Notes an event that publishes a state at the right time. `fields` says how that differs from the published one.
    fn note(
        &mut self,
        fields: Vec<String>,
        after: impl FnOnce() -> Result<Place, Failure>,
    ) -> Result<(), Failure> {
        if fields.is_empty() {
            add(&mut self.right, after()?);
            return Ok(());
        }
        if self.fields.is_empty() || fields.len() < self.fields.len() {
            self.nearest.clear();
            self.fields.clone_from(&fields);
        }
        if fields.len() == self.fields.len() {
            add(&mut self.nearest, after()?);
        }
        Ok(())
    }
}
