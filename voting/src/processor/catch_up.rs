//! Brings an object up to date: applies new mutes, silences or rules, and fires its due timers, each at its own time.
//!
//! This is done before each event of the object. So the result does not depend on when the task gets to the object in the
//! background, and a record need not wait for other objects.

use std::cell::LazyCell;

use common::{process::panics, schema::Cause};
use streams::{
    metrics::TIMER_PANICS,
    task::processor::{Context, Failure, TaskRequest, Value as _},
};

use super::new_rules::is_outdated;
use crate::{
    agents::changes::{Change, Suppressions},
    object::Object,
    scenario::Scenario,
    update::{Effects, ObjectUpdate, ScenarioProcessor, changes::ObjectKey},
    verdict::explanation::Explanation,
};

impl<S: Scenario> ScenarioProcessor<S> {
    /// Applies all changes to the object `key`, and does all that is due by the time of `context`. `fired_ms` is the time of a timer
    /// that the task has already removed.
    #[inline(never)]
    pub(super) fn catch_up(
        &self,
        key: &[u8],
        mut fired_ms: Option<i64>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        if self.threshold.is_set()
            && let Some(object) = context.objects.entry(key)?.get_mut()
        {
            object.set_threshold(self.threshold);
        }
        let mut rules_ms = self.new_rules_ms;
        let mut changes = None;
        let parsed = LazyCell::new(|| ObjectKey::new(key));
        while let Some(object) = context.objects.entry(key)?.get() {
            let changes = changes
                .get_or_insert_with(|| self.partition.changes_after(object.last_change).peekable());
            let (until_ms, in_force) = match changes.peek() {
                Some(next) => (next.at_ms, next.before),
                None => (context.now_ms, self.partition.present()),
            };
            // Within one ms, timers come first, then new rules, and then the changes.
            let due_ms = object.timer_ms.filter(|due_ms| *due_ms <= until_ms);
            let outdated_ms = rules_ms
                .take_if(|at_ms| {
                    *at_ms <= until_ms && due_ms.is_none_or(|next_ms| next_ms > *at_ms)
                })
                .filter(|at_ms| is_outdated(self, object, *at_ms));
            let (at_ms, in_force, change) = match outdated_ms.or(due_ms) {
                Some(at_ms) => (at_ms, in_force, None),
                None => match changes.next() {
                    Some(change) if change.affects(&parsed, object) => {
                        (change.at_ms, change.after, Some(change))
                    }
                    Some(_) => continue,
                    None => break,
                },
            };
            let removed_ms = fired_ms.take();
            if let Some(timer_ms) = object.timer_ms.filter(|at_ms| Some(*at_ms) != removed_ms) {
                context.timers.cancel(key, timer_ms);
            }
            self.wake(key, at_ms, in_force, change.as_ref(), context)?;
        }
        Ok(())
    }

    /// Like [`Self::catch_up`]. Also decides again about an object that was stored under other settings, or that a mute or
    /// silence outside of the queue has not reached.
    pub(super) fn catch_up_with_settings(
        &self,
        key: &[u8],
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        self.catch_up(key, None, context)?;
        let now_ms = context.now_ms;
        let Some(object) = context.objects.entry(key)?.get() else {
            return Ok(());
        };
        // While timers wait for copies, the object can be ahead of them.
        let now_ms = now_ms.max(object.changed_ms()).min(context.clock.now_ms);
        let times = object.timer_ms.zip(self.forgets_at_ms(object, now_ms));
        let is_neglected = self.watches_idle_objects()
            && times.is_none_or(|(timer_ms, forgets_ms)| timer_ms > forgets_ms)
            && object.idle_since_ms(&self.lifetimes).is_some()
            && self.is_neglected(&row_of(object), context.clock.now_ms);
        // An object that is ahead of the timers would seem to lack the mutes that have expired in between.
        let may_lack_change = !context.clock.awaits_copies() || self.partition.has_unknown_change();
        if is_neglected
            || may_lack_change && self.partition.present().is_ahead_of(key, object, now_ms)
        {
            let before = (object.timer_ms, object.current.clone());
            if let Some(timer_ms) = object.timer_ms {
                context.timers.cancel(key, timer_ms);
            }
            self.wake(key, now_ms, self.partition.present(), None, context)?;
            let after = context.objects.entry(key)?.get();
            if !is_neglected || after.map(|one| (one.timer_ms, one.current.clone())) != Some(before)
            {
                context.request = Some(TaskRequest::NoteNewRules);
            }
        }
        Ok(())
    }

    /// Removes an object that has been idle for too long at `at_ms`. Otherwise, handles what has expired in it. The object's
    /// timer must have fired, or have been cancelled.
    fn wake(
        &self,
        key: &[u8],
        at_ms: i64,
        in_force: &Suppressions,
        change: Option<&Change<'_>>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let (mut update, objects) = ObjectUpdate::begin(self, key, context);
        update.now_ms = at_ms;
        update.suppressions = in_force;
        update.change = change;
        let entry = objects.entry(key)?;
        let Some(object) = entry.get_mut() else {
            return Ok(());
        };
        if self
            .forgets_at_ms(object, i64::MIN)
            .is_some_and(|forgets_ms| forgets_ms <= at_ms)
        {
            update.outputs.counts.forgotten_objects += 1;
            entry.remove();
            update.outputs.emit(key, None);
            return Ok(());
        }
        object.timer_ms = None;
        // The cause of a panic may be temporary, so there is a second attempt.
        let mut found = Effects::default();
        if !update.try_finish(object, &mut found)? && !update.try_finish(object, &mut found)? {
            update.skip_timer(object);
        }
        if object.is_empty() {
            entry.remove();
        }
        Ok(())
    }
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Handles what has expired. Returns `false` if the scenario has panicked.
    fn try_finish(&mut self, object: &mut Object<S>, found: &mut Effects) -> Result<bool, Failure> {
        let version = object.current.as_ref().map(|current| current.version);
        if panics::catch(|| self.finish(object, Cause::Expiry, found)).is_ok() {
            return Ok(true);
        }
        metrics::counter!(TIMER_PANICS).increment(1);
        *found = found.for_retry();
        // The panic may have interrupted a change of the tally, so count the votes again.
        *object = Object::decode(&row_of(object)).map_err(Failure::Broken)?;
        object.set_threshold(self.processor.threshold);
        if object.current.as_ref().map(|current| current.version) != version {
            self.emit(object, &Explanation::default());
        }
        Ok(false)
    }

    /// Leaves the object as it is until its next expiry.
    #[cold]
    fn skip_timer(&mut self, object: &mut Object<S>) {
        tracing::error!(
            object_id = self.object_id(),
            "the scenario has panicked at a timer; the object keeps its verdict until its next report or expiry"
        );
        let expiry_ms = object.first_expiry_ms(&self.processor.lifetimes);
        let over_ms = object.incident.as_ref().and_then(|open| open.over_ms);
        let times = [
            expiry_ms,
            over_ms,
            object.schedule.as_ref().map(|schedule| schedule.next_ms),
            self.processor.forgets_at_ms(object, self.now_ms),
        ];
        if let Some(next_ms) = times
            .into_iter()
            .flatten()
            .filter(|at| *at > self.now_ms)
            .min()
        {
            self.set_timer(object, next_ms);
        }
    }
}

fn row_of<S: Scenario>(object: &Object<S>) -> Vec<u8> {
    let mut row = Vec::new();
    object.encode(&mut row);
    row
}
