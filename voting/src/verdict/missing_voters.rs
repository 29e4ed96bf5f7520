//! The absence of an agent does not end an alarm. An agent may fall silent because of the very trouble that it has reported.
//!
//! Its expired vote never counts, so it raises no alarm. But while another agent still reports the trouble, the remaining votes
//! do not make the object normal either, unless they would have done so beside the expired one.

use common::schema::{
    Severity, Verdict as _,
    incident::{MAX_LISTED, shortened},
};
use itertools::Itertools as _;

use crate::{
    object::{MAX_WHY_BYTES, Object, report_for},
    scenario::{Scenario, VoteOf, VoteValue, judge::Judge},
    votes::{Decision, StoredVote, checks::Check},
};

/// In the explanation of a state, the silent agents follow these words.
pub const SILENT_AGENTS: &str = "no longer reporting";

impl<S: Scenario> Object<S> {
    /// Suppresses a normal verdict that only the absence of agents has caused.
    #[inline(always)]
    pub(crate) fn unless_agents_are_missed(
        &self,
        decision: Decision<S::Verdict>,
        scenario: Judge<'_, S>,
        now_ms: i64,
    ) -> Decision<S::Verdict> {
        match decision {
            Decision::Verdict(verdict)
                if self.incident.is_some()
                    && verdict.severity() == Severity::Normal
                    && self.may_alarm_go_on(scenario, now_ms) =>
            {
                Decision::NoQuorum
            }
            _ => decision,
        }
    }

    /// Would the alarm of the open incident go on if its silent agents had repeated their votes?
    #[cold]
    fn may_alarm_go_on(&self, scenario: Judge<'_, S>, now_ms: i64) -> bool {
        let is_awaited = self
            .grace
            .as_ref()
            .is_some_and(|grace| grace.awaits_trouble());
        if self.trouble.is_empty() && !is_awaited {
            return false;
        }
        let silent = self.silent_witnesses().map(|vote| {
            let check = Check {
                report: report_for::<S>(&vote.report),
                ..self.plain_check(&vote)
            };
            (str::from_utf8(vote.agent).unwrap_or_default(), check)
        });
        let silent = silent.collect_vec();
        if silent.is_empty() || self.is_absence_normal(scenario, now_ms) {
            return false;
        }
        let repeated = silent.iter().map(|(agent_id, check)| (*agent_id, check));
        matches!(
            self.decide_with(scenario, repeated, now_ms),
            Decision::Verdict(verdict) if verdict.severity() != Severity::Normal
        )
    }

    /// Do the rules take absence for an all-clear, as with `--quorum 0`?
    fn is_absence_normal(&self, scenario: Judge<'_, S>, now_ms: i64) -> bool {
        let empty = Self::default();
        matches!(
            scenario.decide_case(&empty.case(scenario, now_ms)),
            Decision::Verdict(_)
        )
    }

    /// The expired votes of the agents that have fallen silent while they reported the trouble of the ongoing incident.
    ///
    /// Numbers are left out. Nearly every number can count as trouble, so the others would seem to report it for ever.
    fn silent_witnesses(&self) -> impl Iterator<Item = StoredVote<'_>> {
        let ongoing = self.incident.iter().filter(|open| open.ended_ms.is_none());
        ongoing.flat_map(move |open| {
            self.votes.iter().filter(move |vote| {
                if vote.counted || !self.is_trouble(vote.verdict) || is_number::<S>(vote) {
                    return false;
                }
                let agent_id = str::from_utf8(vote.agent).unwrap_or_default();
                let took_part = open.agents.iter().any(|one| one == shortened(agent_id))
                    || open.agents.len() == MAX_LISTED && vote.observed_at_ms >= open.began_ms;
                took_part && !self.is_set_aside(agent_id)
            })
        })
    }

    /// Names the [silent witnesses](Self::silent_witnesses), if there are any.
    #[cold]
    pub(crate) fn describe_absence(&self) -> Option<String> {
        let mut agent_ids = self
            .silent_witnesses()
            .map(|vote| String::from_utf8_lossy(vote.agent));
        let list = agent_ids.join(", ");
        let list = &list[..list.floor_char_boundary(MAX_WHY_BYTES)];
        (!list.is_empty()).then(|| format!("{SILENT_AGENTS}: {list}"))
    }
}

fn is_number<S: Scenario>(vote: &StoredVote<'_>) -> bool {
    vote.verdict
        .read::<VoteOf<S>>()
        .and_then(VoteValue::number)
        .is_some()
}
