//! The numbers that agents have sent. A vote has only 256 steps and may be capped, so it must not be shown as the measurement.

use common::schema::{ObjectState, Vote};

use super::Codecs;
use crate::{
    runtime::task::processor::Value as _,
    voting::{
        object::Object,
        scenario::general::{Scenario, VoteValue as _},
        votes::Votes,
    },
};

impl<S: Scenario> Codecs<S> {
    /// Replaces the votes in a state by the numbers that the agents have sent. `row` is the object's stored row.
    ///
    /// # Errors
    /// One sentence that says what is wrong with the row.
    pub fn quote_numbers(
        &self,
        scenario: &S,
        row: &[u8],
        mut state: Option<ObjectState>,
    ) -> Result<Option<ObjectState>, String> {
        if let Some(state) = state.as_mut().filter(|_| S::vote_field().is_some()) {
            self.quote(scenario, &Object::<S>::decode(row)?.votes, &mut state.votes);
        }
        Ok(state)
    }

    /// Like [`Self::quote_numbers`], with the object's votes.
    pub(super) fn quote(&self, scenario: &S, votes: &Votes, shown: &mut [Vote]) {
        self.sent_numbers(scenario, votes, |agent, number| {
            if let Ok(at) = shown.binary_search_by(|vote| vote.agent_id.as_bytes().cmp(agent)) {
                shown[at].verdict = number.to_string();
            }
        });
    }

    /// The [total](Scenario::total) of an object, without caps and weights.
    #[inline(always)]
    pub(super) fn total(&self, scenario: &S, object: &Object<S>, now_ms: i64) -> Option<f64> {
        let counted = object.total(self.judge(scenario), now_ms)?;
        let mut sent = None;
        self.sent_numbers(scenario, &object.votes, |_, number| {
            *sent.get_or_insert(0.0) += number;
        });
        sent.or(Some(counted))
    }

    /// Passes each agent whose vote stands for a number to `found`.
    #[cold]
    fn sent_numbers(&self, scenario: &S, votes: &Votes, mut found: impl FnMut(&[u8], f64)) {
        if S::vote_field().is_none() {
            return;
        }
        self.read_votes(
            votes,
            |_| true,
            |report, vote| {
                // After the announced end of its trouble, an agent votes for 0.
                let holds = scenario
                    .opinion(report)
                    .is_ok_and(|sent| sent.verdict.to_index() == vote.verdict);
                if let Some(number) = scenario
                    .sent_number(report)
                    .filter(|number| holds && number.is_finite())
                {
                    found(vote.agent, number);
                }
            },
        );
    }
}
