//! Lets a copied or forwarded report take effect at the time of its original. Times are in ms since 1970.
//!
//! Each object has its own time for that, which never goes back. If the object's reports have taken several ways, some can have
//! overtaken others. These then take effect at the object's time, and may be too late to count.

use std::num::NonZeroI64;

use common::schema::urls::without_secrets;
use streams::task::{
    Original,
    clock::MAX_GAP_MS,
    processor::{Context, Failure, Record, TaskRequest},
};

use crate::{
    object::{
        Object,
        parts::{CopiedVotes, CopyWays},
    },
    scenario::{Scenario, VoteOf},
    update::{ObjectUpdate, ScenarioProcessor},
    votes::Opinion,
};

impl<S: Scenario> ScenarioProcessor<S> {
    /// Sets the time of `context` back for a copy. A command keeps the time of the partition, because it can affect all objects.
    #[inline(never)]
    pub(crate) fn date_copy(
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
    pub(crate) fn await_copies(
        &self,
        key: &[u8],
        context: &mut Context<'_, Object<S>>,
    ) -> Result<(), Failure> {
        let object = context.objects.entry(key)?.get();
        if let Some(copies) = object.and_then(|object| object.copies.as_ref()) {
            let usual_ms = self.lifetimes.stale_ms(context.now_ms);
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
    pub(crate) fn is_overtaken(&self, opinion: &Opinion<'_, VoteOf<S>>) -> bool {
        let expiry_ms = self.processor.lifetimes.stale_ms(opinion.observed_at_ms);
        self.original
            .is_some_and(|original| original.at_ms < expiry_ms.min(self.now_ms))
    }

    /// Notes overtaken trouble that is too late to count.
    #[cold]
    pub(crate) fn note_late_trouble(
        &self,
        object: Option<&Object<S>>,
        opinion: &Opinion<'_, VoteOf<S>>,
    ) {
        if self.processor.threshold.is_reached_by(opinion.verdict)
            && !object.is_some_and(|object| object.had_alarm_at(opinion.observed_at_ms))
        {
            self.note_missed(opinion.object_id);
        }
    }

    /// Notes trouble that a copy may hide, because it takes effect at another time than its original was written.
    #[inline(never)]
    pub(crate) fn note_doubtful_trouble(
        &self,
        original: Original,
        object: Option<&Object<S>>,
        opinion: &Opinion<'_, VoteOf<S>>,
    ) {
        if original.is_estimated {
            self.note_late_trouble(object, opinion);
        }
        if let Some(object) = object {
            self.note_shortened_trouble(object, opinion);
        }
    }

    /// Notes overtaken trouble whose end this report tells. Both reports may still be fresh, but they take effect at the same
    /// time. So the incident seems to have had no length, or a rule that needs time misses it.
    fn note_shortened_trouble(&self, object: &Object<S>, opinion: &Opinion<'_, VoteOf<S>>) {
        let delay_ms = self
            .original
            .map_or(0, |original| self.now_ms.saturating_sub(original.at_ms));
        if delay_ms > MAX_GAP_MS
            && !self.processor.threshold.is_reached_by(opinion.verdict)
            && let Some(trouble_ms) = object.trouble_observed_ms(opinion.agent_id)
            && opinion.observed_at_ms > trouble_ms
            && !object.had_alarm_at(trouble_ms)
        {
            self.note_missed(opinion.object_id);
        }
    }

    /// Lets the watchdog name an object whose reports have come too late for their alarm.
    pub(crate) fn note_missed(&self, object_id: &str) {
        if let Some(activity) = &self.processor.activity {
            activity.missed(&without_secrets(object_id), self.clock.now_ms);
        }
    }
}

impl<S: Scenario> Object<S> {
    /// Call this when a copy was stored, with the expiry of its vote.
    #[inline(never)]
    pub(crate) fn note_copy(&mut self, original: Original, expiry_ms: Option<i64>) {
        let Some(expiry_ms) = expiry_ms.and_then(NonZeroI64::new) else {
            return;
        };
        let ways = CopyWays {
            last: original.partition,
            others_expiry_ms: None,
        };
        let known = self
            .copies
            .get_or_insert_with(|| Box::new(CopiedVotes { expiry_ms, ways }));
        if known.ways.last != ways.last {
            known.ways.last = ways.last;
            known.ways.others_expiry_ms = Some(known.expiry_ms);
        }
        known.expiry_ms = known.expiry_ms.max(expiry_ms);
    }

    /// Call this after expired votes were removed.
    pub(crate) fn forget_expired_copies(&mut self, now_ms: i64) {
        if self.grace.is_some() {
            return;
        }
        self.copies.take_if(|known| known.expiry_ms.get() <= now_ms);
        if let Some(known) = &mut self.copies {
            let others = &mut known.ways.others_expiry_ms;
            others.take_if(|at_ms| at_ms.get() <= now_ms);
        }
    }

    /// May the present event have overtaken copies for this object? It is the copy of `original`, if that is set.
    pub(crate) fn may_lack_copies(&self, original: Option<Original>) -> bool {
        self.copies.as_ref().is_some_and(|known| {
            let is_usual_way = original.is_some_and(|one| one.partition == known.ways.last);
            !is_usual_way || known.ways.others_expiry_ms.is_some()
        })
    }

    /// When the state or the incident last changed. No later event may take effect before that.
    pub(crate) fn changed_ms(&self) -> i64 {
        let state_ms = self.current.as_ref().map(|current| current.since_ms);
        let incident_ms = self.incident.as_ref().map(|open| open.phase_since_ms);
        state_ms.max(incident_ms).unwrap_or(i64::MIN)
    }

    /// The latest time that a stored report has.
    pub(crate) fn newest_report_ms(&self) -> i64 {
        let times = self.votes.iter().map(|vote| vote.observed_at_ms);
        times.max().unwrap_or(i64::MIN)
    }
}
