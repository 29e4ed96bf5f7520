//! Gives a state the [fields](Scenario::report_fields) that a rule file declares, with values from the stored reports.
//!
//! A report can be replaced by one without a field, and its schema can be unknown after a restart. So while an incident is
//! open, a missing value is taken from the incident.

use std::cmp::Reverse;

use common::{
    avro::wire,
    schema::{FieldRoles, FieldValue, Fields, Phase, urls::without_secrets},
};

use super::evidence::USUAL_REPORT_BYTES;
use crate::{
    object::Object,
    scenario::{Scenario, VoteOf, is_kept_field},
    update::{Codecs, ObjectUpdate},
    verdict::explanation::Explanation,
    votes::{StoredVote, first_report::TroubleThreshold},
};

/// Maximum number of reports that are decoded for one state. Without it, a field that no agent sends would cost all of them.
const MAX_REPORTS: usize = 32;

/// The fields that an object's reports give.
pub(crate) struct FoundFields {
    pub(crate) fields: Fields,
    /// Is a field missing that a report with an unknown schema may have?
    is_incomplete: bool,
    /// See [`FieldRoles::outvoted`].
    outvoted: Vec<String>,
}

/// The process has not looked up the schema of a report.
struct UnknownSchema;

impl<S: Scenario> Codecs<S> {
    /// Like [`Object::explain`], with the fields from reports.
    #[inline]
    pub(crate) fn explain(
        &self,
        scenario: &S,
        object_id: &str,
        object: &Object<S>,
        now_ms: i64,
    ) -> Explanation {
        let mut explanation = object.explain(self.judge(scenario), object_id, now_ms);
        if !scenario.report_fields().is_empty() {
            let found = self.find_fields(scenario, object, scenario.report_fields());
            explanation.field_roles = FieldRoles::new(scenario.link_fields(), found.outvoted);
            explanation.lacks_fields = found.is_incomplete;
            explanation.fields = Some(found.fields).filter(|fields| !fields.is_empty());
        }
        explanation
    }

    /// Takes each of these fields from the first report that has it, or else from the open incident.
    #[inline(never)]
    pub(crate) fn find_fields(
        &self,
        scenario: &S,
        object: &Object<S>,
        names: &[&str],
    ) -> FoundFields {
        let mut values: Vec<Option<FieldValue>> = vec![None; names.len()];
        let mut has_unknown_schema = false;
        let mut report = Vec::with_capacity(USUAL_REPORT_BYTES);
        let mut outvoted = Vec::new();
        for vote in votes_by_relevance(scenario, object) {
            vote.copy_report_to(&mut report);
            let before =
                (!object.is_normal() && !is_trouble(scenario, &vote)).then(|| values.clone());
            has_unknown_schema |= self.fill_from_report(&report, names, &mut values).is_err();
            let changes = before.iter().flatten().zip(&values).zip(names);
            outvoted.extend(
                changes
                    .filter(|((old, new), _)| old != new)
                    .map(|(_, name)| name.to_string()),
            );
            if values.iter().all(Option::is_some) {
                break;
            }
        }
        if let Some(published) = object
            .incident_details()
            .and_then(|all| all.fields.as_ref())
        {
            fill(names, &mut values, |name| published.get(name).cloned());
        }
        let is_incomplete = has_unknown_schema && values.contains(&None);
        let mut fields = Fields::new();
        for (name, value) in names.iter().zip(values) {
            if let Some(value) = value {
                fields = fields.with(name, value);
            }
        }
        FoundFields {
            fields: fields.published(|name| is_kept_field(scenario, name)),
            outvoted,
            is_incomplete,
        }
    }

    /// Looks up the missing `values` in a stored report. Finds nothing if the report is lost, or does not fit today's rules.
    fn fill_from_report(
        &self,
        report: &[u8],
        names: &[&str],
        values: &mut [Option<FieldValue>],
    ) -> Result<(), UnknownSchema> {
        // An import gives a report the id 0 if its schema is lost.
        let Ok((id @ 1.., datum)) = wire::split(report) else {
            return Ok(());
        };
        let writer = self.registry.as_ref().and_then(|all| all.known(id));
        let writer = writer.ok_or(UnknownSchema)?;
        let mut converted = Vec::new();
        if let Ok(report) = self.report.read(&writer, datum, &mut converted) {
            fill(names, values, |name| S::report_field(&report, name));
        }
        Ok(())
    }
}

/// Fresh votes come before expired ones, then votes for trouble before others, and then the newest first. Muted and withdrawn
/// votes are left out.
fn votes_by_relevance<'o, S: Scenario>(scenario: &S, object: &'o Object<S>) -> Vec<StoredVote<'o>> {
    let mut votes = Vec::from_iter(object.votes.iter());
    votes.retain(|vote| !object.is_set_aside(vote.agent_id()));
    votes.sort_by_cached_key(|vote| {
        Reverse((
            vote.counted,
            is_trouble(scenario, vote),
            vote.observed_at_ms,
        ))
    });
    votes.truncate(MAX_REPORTS);
    votes
}

fn is_trouble<S: Scenario>(scenario: &S, vote: &StoredVote<'_>) -> bool {
    let threshold = TroubleThreshold::new(scenario.trouble_from());
    let value = vote.verdict.read::<VoteOf<S>>();
    value.is_some_and(|value| threshold.is_reached_by(value))
}

/// Looks up the `values` that are still missing.
fn fill(
    names: &[&str],
    values: &mut [Option<FieldValue>],
    value_of: impl Fn(&str) -> Option<FieldValue>,
) {
    for (name, value) in names.iter().zip(values) {
        if value.is_none() {
            *value = value_of(name);
        }
    }
}

impl<S: Scenario> Object<S> {
    /// Can this problem report change the fields of the open incident? Finding them again costs far more than this test.
    #[inline(always)]
    pub(crate) fn may_get_other_fields(&self, scenario: &S, report: &S::Read<'_>) -> bool {
        let Some(details) = self.incident_details() else {
            return false;
        };
        let is_other = |name: &&str| {
            let known = || details.fields.as_ref()?.get(name);
            S::report_field(report, name).is_some_and(|value| Some(&value) != known())
        };
        match scenario.report_fields() {
            [] => details.fields.is_some(),
            names => names.iter().any(is_other),
        }
    }
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Gives the incident the present fields, after a problem report that has published no state.
    #[inline(never)]
    pub(super) fn update_fields(&self, object: &mut Object<S>) {
        let scenario = self.processor.judge();
        let fields = match scenario.report_fields() {
            [] if object.awaits_schema(scenario) => None,
            [] => object.own_fields(scenario, self.object_id(), self.now_ms),
            names => Some(
                self.processor
                    .codecs
                    .find_fields(&scenario, object, names)
                    .fields,
            ),
        };
        let alarm = object
            .incident
            .as_mut()
            .filter(|open| open.phase == Phase::Alarm);
        if let Some(details) = alarm.and_then(|open| open.details.as_mut())
            && let Some(fields) = fields.filter(|fields| !fields.is_empty())
        {
            details.fields = Some(fields);
        }
    }

    /// Gives the incident the fields of a state that is about to be published with an alarm. Warns if some could not be read.
    #[inline]
    pub(crate) fn store_fields(&self, object: &mut Object<S>, published: &Explanation) {
        let Some(incident) = &mut object.incident else {
            return;
        };
        if published.lacks_fields {
            tracing::warn!(
                object_id = &*without_secrets(self.object_id()),
                "the state may be missing fields, so routes that select by them may miss this incident: the schema \
                 registry has not returned the schema of a stored report"
            );
        }
        if incident.phase == Phase::Alarm
            && let Some(details) = &mut incident.details
        {
            details.fields.clone_from(&published.fields);
        }
    }
}
