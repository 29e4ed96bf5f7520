//! Handles the time in a report. A report from a fast clock counts from its arrival. Times are in ms since 1970.

use common::process::time::other_unit;
use streams::task::processor::{Context, Failure, Reason, Rejected, TaskRequest};

use crate::{
    object::Object,
    scenario::{Scenario, VoteOf},
    update::{ObjectUpdate, ScenarioProcessor},
    votes::Opinion,
};

impl<S: Scenario> ScenarioProcessor<S> {
    /// The latest time that a report keeps at `now_ms`.
    pub(crate) fn latest_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_add(self.max_skew_ms)
    }

    /// A stored report with a later time comes from a clock that was ahead. A copy can take effect long before the partition's
    /// time, so its own time would make the reports that have overtaken it look like that.
    pub(crate) fn latest_stored_ms(&self, update: &ObjectUpdate<'_, S>) -> i64 {
        self.latest_ms(update.now_ms.max(update.clock.now_ms))
    }

    /// The time from which a report counts that is dated after [`Self::latest_ms`]. It follows the agent's stored reports, even
    /// if they arrived in the same ms. A report that must be rejected keeps its time.
    #[cold]
    pub(crate) fn corrected_time_ms(
        &self,
        key: &[u8],
        opinion: &Opinion<'_, VoteOf<S>>,
        context: &mut Context<'_, Object<S>>,
    ) -> Result<i64, Failure> {
        let now_ms = context.now_ms;
        let dated_ms = opinion.observed_at_ms;
        let can_remember = dated_ms.saturating_sub(now_ms) <= self.lifetimes.max_validity_ms;
        if other_unit(dated_ms).is_some() || self.keys.is_some() && !can_remember {
            return Ok(dated_ms);
        }
        context.request = Some(TaskRequest::DoubtClock);
        let object = context.objects.entry(key)?.get();
        let stored_ms = object.and_then(|object| object.last_report_ms(opinion.agent_id));
        let latest_ms = self.latest_ms(now_ms);
        let stored_ms = stored_ms.filter(|at_ms| *at_ms <= latest_ms);
        Ok(stored_ms.map_or(now_ms, |at_ms| {
            at_ms.saturating_add(1).clamp(now_ms, latest_ms)
        }))
    }
}

/// Has the API filled in the report's time? It then uses the time of arrival twice: as `observed_at_ms`, and in
/// microseconds as the sequence number, to which it adds the report's index in its request.
pub(crate) fn is_dated_by_the_api<V>(opinion: &Opinion<'_, V>) -> bool {
    (0..1_000).contains(&(opinion.sequence / 1_000).saturating_sub(opinion.observed_at_ms))
}

/// Rejects a time that is not in milliseconds, or is more than `max_ahead_ms` in the future.
///
/// # Errors
/// Says what is wrong with the time.
#[inline]
pub fn check_time(
    agent_id: &str,
    observed_at_ms: i64,
    now_ms: i64,
    max_ahead_ms: i64,
) -> Result<(), Rejected> {
    if let Some(unit) = other_unit(observed_at_ms) {
        return Err(Rejected::new(
            Reason::Malformed,
            format!(
                "agent {agent_id} reported the time {observed_at_ms}, which seems to be in {unit}: \
                     it must be in milliseconds since 1970"
            ),
        ));
    }
    let ahead_ms = observed_at_ms.saturating_sub(now_ms);
    if ahead_ms <= max_ahead_ms {
        return Ok(());
    }
    Err(Rejected::new(
        Reason::FromTheFuture,
        format!(
            "agent {agent_id} reported an observation {ahead_ms} ms in the future: check its clock"
        ),
    ))
}
