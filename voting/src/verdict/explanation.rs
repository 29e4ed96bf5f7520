//! The parts of a state that are not stored, because they depend on the rules and the time: the reason for its verdict, and the
//! same in words.

use std::borrow::Cow;

use common::{
    process::panics,
    schema::{FieldRoles, Fields, Verdict as _, VerdictReason, urls::without_secrets},
};
use itertools::Itertools as _;

use crate::{
    object::{
        CurrentState, MAX_WHY_BYTES, Object, parts::GracePeriod, verdict_at, verdict_index,
        verdict_name,
    },
    scenario::{Scenario, is_kept_field, judge::Judge},
    votes::StoredVote,
};

#[derive(Default)]
pub(crate) struct Explanation {
    pub(crate) reason: Option<VerdictReason>,
    pub(crate) why: Option<String>,
    pub(crate) kept_until_ms: Option<i64>,
    pub(crate) fields: Option<Fields>,
    pub(crate) field_roles: Option<FieldRoles>,
    /// May `fields` be incomplete, because the schema of a stored report is unknown?
    pub(crate) lacks_fields: bool,
}

impl<S: Scenario> Object<S> {
    /// The explanation is empty while the scenario cannot read all fresh reports, because it could be wrong.
    #[inline]
    pub(crate) fn explain(
        &self,
        scenario: Judge<'_, S>,
        object_id: &str,
        now_ms: i64,
    ) -> Explanation {
        if self.awaits_schema(scenario) {
            return Explanation::default();
        }
        let reason = panics::catch(|| self.reason(scenario, now_ms)).ok();
        let kept = self
            .grace
            .as_deref()
            .filter(|_| reason == Some(VerdictReason::KeptAfterOutage));
        Explanation {
            reason,
            why: self
                .current
                .as_ref()
                .and_then(|current| self.describe(reason, current, scenario, now_ms)),
            kept_until_ms: kept.and_then(GracePeriod::last_end_ms),
            fields: self.own_fields(scenario, object_id, now_ms),
            field_roles: FieldRoles::new(scenario.link_fields(), Vec::new()),
            lacks_fields: false,
        }
    }

    /// See [`Scenario::fields`].
    #[inline]
    pub(crate) fn own_fields(
        &self,
        scenario: Judge<'_, S>,
        object_id: &str,
        now_ms: i64,
    ) -> Option<Fields> {
        let fields = panics::catch(|| scenario.fields(object_id, &self.case(scenario, now_ms)));
        let fields = fields.ok().filter(|fields| !fields.is_empty())?;
        Some(fields.published(|name| is_kept_field(&*scenario, name)))
    }

    /// The chain's reason. Whether all normal votes are ends of alerts changes no verdict, so it is not found out for each report.
    fn reason(&self, scenario: Judge<'_, S>, now_ms: i64) -> VerdictReason {
        match self.conclude(scenario, now_ms).2 {
            VerdictReason::Rule if self.is_normal() && self.has_only_ended_alerts() => {
                VerdictReason::AlertsEnded
            }
            reason => reason,
        }
    }

    /// Does the scenario read reports, and is the schema of a fresh one still unknown?
    #[inline(always)]
    pub(crate) fn awaits_schema(&self, scenario: Judge<'_, S>) -> bool {
        scenario.reads_reports()
            && self
                .votes
                .iter()
                .any(|vote| vote.counted && scenario.awaits_schema_of(&vote))
    }

    /// The reason in words. The rule's own words follow only if the rule gives the same verdict.
    #[inline]
    fn describe(
        &self,
        reason: Option<VerdictReason>,
        current: &CurrentState,
        scenario: Judge<'_, S>,
        now_ms: i64,
    ) -> Option<String> {
        let step = match reason {
            Some(VerdictReason::Held) => {
                let held = self.held_alarm(&scenario)?;
                Some(format!(
                    "{} is held until an operator releases it",
                    held.name()
                ))
            }
            _ if self.override_.is_some() => return None,
            Some(VerdictReason::Dismissed) => self.describe_dismissal(&scenario),
            Some(VerdictReason::KeptAfterOutage) => Some(
                "kept after an outage, until the agents have had time to report again".to_owned(),
            ),
            Some(VerdictReason::AlertStillOpen) => name_agents(
                "kept while an agent reports the problem; alert ended",
                self.witnesses_with_ended_alerts(),
            ),
            _ => return self.why(current, scenario, now_ms),
        };
        let words = self.rule_words(scenario, now_ms);
        let is_held = reason == Some(VerdictReason::Held);
        joined(
            step,
            words.or_else(|| self.raised_by(current).filter(|_| is_held)),
        )
    }

    /// The rule's own words, if it gives the verdict of the state.
    pub(crate) fn rule_words(&self, scenario: Judge<'_, S>, now_ms: i64) -> Option<String> {
        let (verdict, basis) = self.apply_rule(scenario, now_ms).decision.parts();
        let current = self.current.as_ref();
        let current = current.filter(|_| self.has_state(verdict.map(verdict_index), basis))?;
        self.why(current, scenario, now_ms)
    }

    /// Why the object got its verdict, according to its incident.
    fn raised_by(&self, current: &CurrentState) -> Option<String> {
        let verdict = verdict_name::<S>(current.verdict);
        let changes = &self.incident_details()?.changes;
        let mut own = changes.iter().filter(|change| change.verdict == verdict);
        let why = own.find_map(|change| change.why.as_deref());
        why.filter(|_| self.override_.is_none())
            .map(|why| format!("raised by {why}"))
    }

    /// Says that findings do not count because of a limit.
    fn describe_left_out(&self) -> Option<String> {
        let count = self.past.as_ref()?.left_out?.count;
        Some(format!("milder or older findings left out: {count}"))
    }

    /// The explanation in a state: the scenario's reason for the verdict, the events behind it, and the votes that are
    /// missing or do not count.
    #[inline]
    fn why(&self, current: &CurrentState, scenario: Judge<'_, S>, now_ms: i64) -> Option<String> {
        let verdict = current.verdict.and_then(verdict_at::<S::Verdict>);
        let why = panics::catch(|| scenario.why(&self.case(scenario, now_ms), verdict));
        let mut why = why.unwrap_or_default().map(cleaned);
        if let Some(why) = &mut why {
            why.truncate(why.floor_char_boundary(MAX_WHY_BYTES));
        }
        let events = self
            .checks
            .as_ref()
            .and_then(|_| self.describe_events().map(cleaned));
        let silent = verdict
            .is_none()
            .then(|| name_agents("no longer reporting", self.silent_witnesses()));
        let why = joined(joined(why, events), silent.flatten());
        let why = joined(why, self.describe_left_out());
        joined(why, self.exclusions.as_ref().and_then(|all| all.describe()))
    }
}

/// The text may quote reports.
fn cleaned(text: String) -> String {
    match without_secrets(&text) {
        Cow::Owned(clean) => clean,
        Cow::Borrowed(_) => text,
    }
}

/// As in `no longer reporting: berlin, paris`; `None` without votes.
fn name_agents<'v>(label: &str, votes: impl Iterator<Item = StoredVote<'v>>) -> Option<String> {
    let list = votes.map(|vote| vote.agent_id()).join(", ");
    let list = &list[..list.floor_char_boundary(MAX_WHY_BYTES)];
    (!list.is_empty()).then(|| format!("{label}: {list}"))
}

#[inline]
fn joined(first: Option<String>, second: Option<String>) -> Option<String> {
    match (first, second) {
        (Some(first), Some(second)) => Some(format!("{first}; {second}")),
        (first, second) => first.or(second),
    }
}
