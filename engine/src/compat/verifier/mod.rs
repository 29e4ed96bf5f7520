//! Checks the published states of one object, for programs that were written against releases 0.3 and 0.4. The command `verify`
//! does not use this module: it replays whole partitions exactly.
//!
//! The records of one object do not show the clock of its partition. So this module searches for times with which the scenario
//! publishes the same states (see `search`), and a state that no such times explain is a difference. Nor do they show
//! outages, so a verdict that was kept after an outage can be reported as a difference.

use std::{borrow::Cow, ops::Range, sync::Arc};

use common::{avro::Schema, schema::State};

use self::{
    machine::{SearchNode, Simulator},
    mutes::MuteTimeline,
    search::{Search, SearchResult, Timing},
};
use crate::{
    runtime::task::processor::Failure,
    voting::{agents::mutes::Mutes, processor::ScenarioProcessor, scenario::general::Scenario},
};

mod compare;
mod machine;
mod mutes;
mod search;
#[cfg(test)]
mod tests;
mod times;

pub use times::{Anchor, Times};

/// After a change of the rules, instances with the old ones may run for this time, in ms.
const RESTARTS_TAKE_MS: i64 = 15 * 60_000;

/// A record of the reports topic that has not become a dead letter.
#[derive(Debug, Clone)]
pub struct InputRecord {
    /// Offset of the record.
    pub offset: i64,
    /// Timestamp of the record, in ms since 1970.
    pub written_ms: i64,
    /// The schema with which the value was written.
    pub schema: Arc<Schema>,
    /// The value, with its frame.
    pub value: Box<[u8]>,
}

/// A record of the states topic.
#[derive(Debug, Clone)]
pub struct PublishedState {
    /// Offset of the record.
    pub offset: i64,
    /// Timestamp of the record, in ms since 1970.
    pub written_ms: i64,
    /// The state; `None` if the object was deleted. An error says why the value cannot be read.
    pub state: Result<Option<State>, String>,
}

impl PublishedState {
    fn state(&self) -> Option<&State> {
        self.state.as_ref().ok()?.as_ref()
    }

    /// When the transition was made, in ms since 1970. A deletion only has the time of its record.
    fn at_ms(&self) -> i64 {
        self.state().map_or(self.written_ms, |state| state.since_ms)
    }
}

/// What the topics have about one object, each in the order of its offsets.
#[derive(Debug)]
pub struct ObjectTimeline<'p> {
    /// Id of the object.
    pub object_id: &'p str,
    /// Its reports and commands.
    pub inputs: &'p [InputRecord],
    /// Its last record before [`PartitionFacts::since_ms`].
    pub before: Option<&'p PublishedState>,
    /// The records to check.
    pub states: &'p [PublishedState],
}

/// What is known about the partition of an object.
#[derive(Debug, Default)]
pub struct PartitionFacts {
    /// States are checked from this time on, in ms since 1970.
    pub since_ms: i64,
    /// Has the reports topic had records before those that were read?
    pub has_earlier_records: bool,
    /// An object's first record is known to be its first state only from this offset on. Before it, Kafka may have
    /// compacted the states topic.
    pub whole_from: i64,
    /// When the partition was at work.
    pub times: Times,
}

/// Why a state cannot be checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unchecked {
    /// The state before it is not in the topic any more, or cannot be read.
    NoStateBefore,
    /// The record that has caused it is older than those that were read.
    EarlierRecord,
    /// Instances with different rules may have been running.
    RulesChanged,
}

/// The result for one state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateCheck {
    /// The scenario publishes the same.
    Right,
    /// Nothing is known against it.
    Unchecked(Unchecked),
    /// It is wrong, or a state before it is missing. The text says what differs.
    Differs(String),
}

/// The results for the states of an object.
#[derive(Debug, Default)]
pub struct Checked {
    /// One for each of [`ObjectTimeline::states`].
    pub outcomes: Vec<StateCheck>,
    /// What the states show about the times at which records were processed.
    pub anchors: Vec<Anchor>,
    /// Where the last state leaves the object; empty if that state is not right.
    ends: Vec<SearchNode>,
}

impl Checked {
    fn differences(&self) -> usize {
        let differs = |outcome: &&StateCheck| matches!(outcome, StateCheck::Differs(_));
        self.outcomes.iter().filter(differs).count()
    }
}

/// The limits within which times count as right, in ms.
#[derive(Debug, Clone, Copy)]
pub struct Tolerance {
    /// How far the clocks of agents and instances may differ.
    pub skew_ms: i64,
    /// How long a partition may go on working while an expiry is due.
    pub late_ms: i64,
}

/// A search that is made only after a difference was found.
struct Retry<'i> {
    inputs: Cow<'i, [InputRecord]>,
    timing: Timing,
}

/// Checks objects, one after the other.
#[deprecated(note = "use the command `verify`, which also knows about outages")]
pub struct Verifier<S: Scenario> {
    machine: Simulator<S>,
    tolerance: Tolerance,
    /// The times in which the rules were being changed.
    changes: Vec<Range<i64>>,
    mutes: MuteTimeline,
}

impl<S: Scenario> Verifier<S> {
    /// `known` has the rules that the service has archived, each with the time from which it was in force (in ms since
    /// 1970), the oldest first. `assumed` has the rules before that.
    ///
    /// # Errors
    /// The store in memory cannot be created.
    pub fn new(
        assumed: ScenarioProcessor<S>,
        known: Vec<(i64, ScenarioProcessor<S>)>,
        tolerance: Tolerance,
    ) -> Result<Self, Failure> {
        let times: Vec<i64> = known.iter().skip(1).map(|(at_ms, _)| *at_ms).collect();
        let machine = Simulator::new(assumed, known)?;
        let takes_ms = machine
            .longest_freshness_ms()
            .saturating_add(RESTARTS_TAKE_MS);
        let change = |at_ms: i64| at_ms - tolerance.skew_ms..at_ms.saturating_add(takes_ms);
        Ok(Self {
            changes: times.into_iter().map(change).collect(),
            machine,
            tolerance,
            mutes: MuteTimeline::default(),
        })
    }

    /// Call this before the records of a partition are read, with the mutes that were in force before them.
    #[doc(hidden)]
    pub fn begin_partition(&mut self, mutes: Mutes) {
        self.mutes = MuteTimeline::new(mutes);
    }

    /// Call this for each record of the partition. Returns `true` if it is a command about an agent. Such a record must not
    /// be among the inputs of an object.
    #[doc(hidden)]
    pub fn take_agent_command(&mut self, input: &InputRecord) -> bool {
        self.mutes.add(input, self.machine.commands())
    }

    /// The records from this long before [`PartitionFacts::since_ms`] on are needed, in ms.
    #[must_use]
    pub fn earlier_ms(&self) -> i64 {
        // A state is written some time after it was made.
        let margin_ms = self.tolerance.skew_ms * 2 + self.tolerance.late_ms;
        self.machine
            .longest_freshness_ms()
            .saturating_add(margin_ms)
    }

    /// Like [`Self::earlier_ms`], if reports say how long they hold.
    #[must_use]
    pub fn earlier_with_validity_ms(&self) -> i64 {
        self.earlier_ms()
            .saturating_add(self.machine.longest_validity_ms())
    }

    /// When the report in `value` was observed, in ms since 1970; `None` if the value is not a report.
    #[must_use]
    pub fn observed_at_ms(&self, schema: &Schema, value: &[u8]) -> Option<i64> {
        self.machine.observed_at_ms(schema, value)
    }

    /// The inputs, with the time of observation in place of each timestamp that is far from it; `None` if there is no such
    /// timestamp. Producers can set any timestamp, but a report can also really be late. So both are tried.
    fn redated(&self, inputs: &[InputRecord]) -> Option<Vec<InputRecord>> {
        let (mut inputs, mut has_changed) = (inputs.to_vec(), false);
        for input in &mut inputs {
            let observed_ms = self.observed_at_ms(&input.schema, &input.value);
            let skew_ms = self.tolerance.skew_ms.unsigned_abs();
            if let Some(at_ms) = observed_ms.filter(|at| at.abs_diff(input.written_ms) > skew_ms) {
                (input.written_ms, has_changed) = (at_ms, true);
            }
        }
        has_changed.then_some(inputs)
    }

    /// The other searches that can explain the states of an object, the fastest first.
    fn retries<'i>(&self, inputs: &'i [InputRecord]) -> Vec<Retry<'i>> {
        let retry = |inputs, timing| Retry { inputs, timing };
        let skewed = Timing::default();
        let exact = Timing { trusts_clock: true };
        let (dated, redated) = (Cow::Borrowed(inputs), self.redated(inputs).map(Cow::Owned));
        let mut retries = Vec::from_iter(redated.map(|inputs| retry(inputs, skewed)));
        if inputs
            .iter()
            .any(|input| self.machine.is_about_check(input))
        {
            retries.push(retry(dated, exact));
        }
        retries
    }

    /// Checks the states of an object.
    ///
    /// # Errors
    /// The scenario fails.
    pub fn check(
        &mut self,
        past: &ObjectTimeline<'_>,
        partition: &PartitionFacts,
    ) -> Result<Checked, Failure> {
        let inputs = &self.mutes.merged(past.inputs);
        let past = &ObjectTimeline { inputs, ..*past };
        let mut best = self.check_once(past, partition, Timing::default())?;
        if best.differences() > 0 {
            for retry in self.retries(inputs) {
                let inputs = &retry.inputs;
                let past = &ObjectTimeline { inputs, ..*past };
                let again = self.check_once(past, partition, retry.timing)?;
                if again.differences() < best.differences() {
                    best = again;
                }
                if best.differences() == 0 {
                    break;
                }
            }
        }
        Ok(best)
    }

    fn check_once(
        &mut self,
        past: &ObjectTimeline<'_>,
        partition: &PartitionFacts,
        timing: Timing,
    ) -> Result<Checked, Failure> {
        let mut checked = Checked::default();
        let mut nodes = Search::new(self, past, partition, timing).beginning()?;
        let (mut before, mut is_lost) = (past.before, false);
        for published in past.states {
            let mut followed =
                Search::new(self, past, partition, timing).follow(&nodes, published)?;
            let outcome = self.judge(partition, before, published, &followed);
            if outcome == StateCheck::Right {
                if followed.may_be_of_backlog {
                    let first = SearchNode {
                        now_ms: published.at_ms(),
                        ..SearchNode::default()
                    };
                    followed.right.push(match published.state() {
                        Some(state) => first.with_state::<S>(state)?,
                        None => first,
                    });
                }
                let first = followed.right.iter().map(|node| node.position).min();
                let last_input =
                    first.and_then(|position| past.inputs.get(position.checked_sub(1)?));
                checked.anchors.extend(last_input.map(|input| Anchor {
                    offset: input.offset,
                    at_ms: published.at_ms(),
                }));
                nodes = followed.right;
            } else {
                // Go on both from what was published and from what should have been, so that one wrong state is one
                // difference.
                nodes = Search::new(self, past, partition, timing)
                    .resume(&nodes, published, is_lost)?;
                nodes.extend(followed.nearest);
            }
            (before, is_lost) = (Some(published), outcome != StateCheck::Right);
            checked.outcomes.push(outcome);
        }
        if !is_lost && before.is_none_or(|last| last.state.is_ok()) {
            checked.ends = nodes;
        }
        Ok(checked)
    }

    /// Looks for a transition that is missing after the last state. Returns its time and a sentence. Call this when
    /// `partition` has the anchors of all objects.
    ///
    /// # Errors
    /// The scenario fails.
    pub fn missing(
        &mut self,
        object_id: &str,
        inputs: &[InputRecord],
        partition: &PartitionFacts,
        checked: Checked,
    ) -> Result<Option<(i64, String)>, Failure> {
        let inputs = &*self.mutes.merged(inputs);
        let past = ObjectTimeline {
            object_id,
            inputs,
            before: None,
            states: &[],
        };
        let stuck = Search::new(self, &past, partition, Timing::default())
            .follow_to_the_end(checked.ends.clone())?;
        if stuck.is_some() {
            for retry in self.retries(inputs) {
                let inputs = &retry.inputs;
                let past = ObjectTimeline { inputs, ..past };
                let mut search = Search::new(self, &past, partition, retry.timing);
                if search.follow_to_the_end(checked.ends.clone())?.is_none() {
                    return Ok(None);
                }
            }
        }
        Ok(stuck.filter(|(at_ms, _)| !self.is_changing(*at_ms)))
    }

    /// Returns `false`: the time for which a report waits in Kafka postpones nothing.
    ///
    /// # Errors
    /// None.
    pub fn is_postponed(
        &mut self,
        _: &ObjectTimeline<'_>,
        _: &PartitionFacts,
    ) -> Result<bool, Failure> {
        Ok(false)
    }

    fn is_changing(&self, at_ms: i64) -> bool {
        self.changes.iter().any(|change| change.contains(&at_ms))
    }

    fn judge(
        &self,
        partition: &PartitionFacts,
        before: Option<&PublishedState>,
        published: &PublishedState,
        followed: &SearchResult,
    ) -> StateCheck {
        if let Err(why) = &published.state {
            return StateCheck::Differs(format!("the record cannot be read: {why}"));
        }
        if !followed.right.is_empty() {
            return StateCheck::Right;
        }
        let state = published.state();
        let version = state.map(|state| state.version);
        let is_compacted = version != Some(1) && published.offset < partition.whole_from;
        if before.map_or(is_compacted, |before| before.state.is_err()) {
            return StateCheck::Unchecked(Unchecked::NoStateBefore);
        }
        let expected = before
            .and_then(PublishedState::state)
            .map_or(0, |state| state.version)
            + 1;
        if let Some(version) = version.filter(|version| *version != expected) {
            return StateCheck::Differs(format!(
                "it has version {version}, not {expected}: a state is missing, or was published twice"
            ));
        }
        if followed.may_be_of_backlog {
            return StateCheck::Unchecked(Unchecked::EarlierRecord);
        }
        let stuck_ms = followed.stuck.as_ref().map(|(at_ms, _)| *at_ms);
        if self.is_changing(published.at_ms()) || stuck_ms.is_some_and(|at| self.is_changing(at)) {
            return StateCheck::Unchecked(Unchecked::RulesChanged);
        }
        StateCheck::Differs(match (&followed.fields[..], &followed.stuck) {
            ([_, ..], _) => followed.fields.join("; "),
            ([], Some((_, why))) => format!("no record and no expiry leads to it; {why}"),
            ([], None) => "no record and no expiry leads to it".to_owned(),
        })
    }
}
