//! Lets a copied or forwarded report take effect at the time of its original. Times are in ms since 1970.
//!
//! Each object has its own time for that, which never goes back. If the object's reports have taken several ways, some can have
//! overtaken others. These then take effect at the object's time, and may be too late to count.

use common::schema::urls::hide_queries;
use streams::task::{
    Original,
    clock::MAX_GAP_MS,
    processor::{Context, Failure, Record, TaskRequest},
};

use super::{ScenarioProcessor, update::ObjectUpdate};
use crate::{
    object::Object,
    scenario::{Scenario, VoteOf},
    votes::Opinion,
};

impl<S: Scenario> ScenarioProcessor<S> {
    /// Sets the time of `context` back for a copy. A command keeps the time of the partition, because it can affect all objects.
    #[inline(never)]
    pub(super) fn date_copy(
        &self,
        record: &Record<'_>,
        original: Original,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        if record.schema.branch(record.datum).0.name != self.codecs.report.name() {
            context.original = None;
            return Ok(());
        }
        let arrived_ms = context.now_ms;
        // A mute or a pattern silence has brought all objects to its time.
        let changed_ms = self.partition.last_change_ms();
        let mut at_ms = context.clock.time_of_copy(original.at_ms).max(changed_ms);
        if let Some(object) = context.objects.entry(record.key)?.get() {
            at_ms = at_ms.max(object.changed_ms());
            // A report that changes no state also moves the object's time. Its own time can be ahead of its arrival.
            if arrived_ms - at_ms > self.max_skew_ms {
                at_ms = at_ms.max(object.newest_report_ms().saturating_sub(self.max_skew_ms));
            }
        }
        context.now_ms = at_ms.min(arrived_ms);
        Ok(())
    }

    /// Call this after a copy has taken effect. Timers then wait for further copies until its vote and its incident can have ended.
    #[inline(never)]
    pub(super) fn await_copies(
        &self,
        key: &[u8],
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let object = context.objects.entry(key)?.get();
        if let Some(copies) = object.and_then(|object| object.copies.as_ref()) {
            let usual_ms = context.now_ms.saturating_add(self.scenario.freshness_ms());
            let until_ms = copies
                .expiry_ms
                .get()
                .max(usual_ms)
                .saturating_add(self.calm_for_ms);
            context.request = Some(TaskRequest::AwaitCopies(until_ms));
        }
        Ok(())
    }
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Was the report fresh when it was written, and have other reports overtaken it since?
    pub(super) fn is_overtaken(&self, opinion: &Opinion<'_, VoteOf<S>>) -> bool {
        let expiry_ms = opinion
            .observed_at_ms
            .saturating_add(self.processor.scenario.freshness_ms());
        self.original
            .is_some_and(|original| original.at_ms < expiry_ms.min(self.now_ms))
    }

    /// Notes overtaken trouble that is too late to count.
    #[cold]
    pub(super) fn note_late_trouble(
        &self,
        object: Option<&Object<S>>,
        opinion: &Opinion<'_, VoteOf<S>>,
    ) {
        if self.processor.threshold.is_reached_by(opinion.verdict)
            && !object.is_some_and(|object| object.had_alarm_at(opinion.observed_at_ms))
        {
            self.note_missed(opinion);
        }
    }

    /// Notes overtaken trouble whose end this report tells. Both reports may still be fresh, but they take effect at the same
    /// time. So the incident seems to have had no length, or a rule that needs time misses it.
    #[inline(never)]
    pub(super) fn note_shortened_trouble(
        &self,
        object: &Object<S>,
        opinion: &Opinion<'_, VoteOf<S>>,
    ) {
        let delay_ms = self
            .original
            .map_or(0, |original| self.now_ms.saturating_sub(original.at_ms));
        if delay_ms > MAX_GAP_MS
            && !self.processor.threshold.is_reached_by(opinion.verdict)
            && let Some(trouble_ms) = object.trouble_observed_ms(opinion.agent_id)
            && opinion.observed_at_ms > trouble_ms
            && !object.had_alarm_at(trouble_ms)
        {
            self.note_missed(opinion);
        }
    }

    fn note_missed(&self, opinion: &Opinion<'_, VoteOf<S>>) {
        if let Some(activity) = &self.processor.activity {
            activity.missed(&hide_queries(opinion.object_id), self.clock.now_ms);
        }
    }
}
