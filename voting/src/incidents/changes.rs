//! Records in an object's incident each verdict that it gets, with the reason.

use common::schema::VerdictReason;

use crate::{
    object::{Object, verdict_name},
    scenario::Scenario,
    update::ObjectUpdate,
    verdict::explanation::Explanation,
};

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Call this with the explanation of a state that is about to be published.
    #[inline]
    pub(crate) fn note_verdict(&self, object: &mut Object<S>, explanation: &Explanation) {
        let Some((details, current)) = object.incident_details().zip(object.current.as_ref())
        else {
            return;
        };
        let verdict = verdict_name::<S>(current.verdict);
        // An incident of an earlier release has no changes, so its verdict can be older than this state.
        let at_ms = object.verdict_since_ms().unwrap_or(self.now_ms);
        if details
            .changes
            .last()
            .is_some_and(|last| last.verdict == verdict)
        {
            return;
        }
        let why = match explanation.reason {
            // That an alarm is held does not say what has raised it.
            Some(VerdictReason::Held) => {
                let late = || Some(self.late_alarm.as_ref()?.why.clone());
                object
                    .rule_words(self.processor.judge(), self.now_ms)
                    .or_else(late)
            }
            _ => explanation.why.clone(),
        };
        if let Some(details) = object
            .incident
            .as_mut()
            .and_then(|open| open.details.as_mut())
        {
            details.add_change(verdict, at_ms, why.as_deref());
        }
    }
}
