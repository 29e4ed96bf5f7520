//! Finds the periods in which objects have had a [routine](Verdict::is_routine) verdict, such as a ban. The service keeps no
//! incident for them, so a replay derives one from the states.

use std::collections::BTreeMap;

use common::schema::{Incident, ObjectState, Severity, Verdict};

#[derive(Default)]
pub(super) struct RoutinePeriods {
    /// By the id of the object.
    open: BTreeMap<String, Incident>,
    ended: Vec<(String, Incident)>,
}

impl RoutinePeriods {
    /// Follows a published state.
    pub(super) fn add<V: Verdict>(&mut self, state: ObjectState) {
        let ObjectState {
            object_id,
            verdict,
            since_ms,
            votes,
            ..
        } = state;
        if (self.open.get(&object_id)).is_some_and(|period| period.verdict != verdict) {
            self.end(&object_id, since_ms);
        }
        if V::named(&verdict).is_some_and(V::is_routine) {
            let begin =
                |id: &String| Incident::begin(id.as_bytes(), &verdict, Severity::Normal, since_ms);
            let period = self.open.entry(object_id).or_insert_with_key(begin);
            // If agents report numbers, all of them have a part in the verdict.
            let agreeing = votes
                .iter()
                .filter(|vote| vote.verdict == verdict || V::named(&vote.verdict).is_none());
            agreeing.for_each(|vote| period.agree(&vote.agent_id));
        }
    }

    /// Ends the period of an object, if it has one.
    pub(super) fn end(&mut self, object_id: &str, at_ms: i64) {
        if let Some((object_id, mut period)) = self.open.remove_entry(object_id) {
            period.close(at_ms);
            self.ended.push((object_id, period));
        }
    }

    /// All periods with their objects, including the open ones.
    pub(super) fn into_incidents(self) -> impl Iterator<Item = (String, Incident)> {
        self.ended.into_iter().chain(self.open)
    }
}
