//! Searches for the times at which the records of an object were processed.
//!
//! Between two published states, no record may publish anything. Each is therefore processed at the earliest time at which
//! it does not, which leaves all later times to the next one. Then a record or the timer must publish the next state, at
//! the time that this state has. Several records can fit, so the search follows several nodes at once.
//!
//! A report about a check can publish nothing at two times, and yet leave different rows. So the search is repeated with
//! another [`Timing`] if it fails.

use common::schema::{Cause, State};

use super::{
    InputRecord, ObjectTimeline, PartitionFacts, PublishedState, Tolerance, Verifier, compare,
    machine::{EventOutput, SearchNode, Simulator},
    mutes::MuteTimeline,
};
use crate::{
    runtime::task::processor::Failure,
    voting::{object::has_exclusions, scenario::general::Scenario},
};

mod starts;

/// What the search for one state has found.
#[derive(Debug, Default)]
pub(super) struct SearchResult {
    /// The nodes right after the state; empty if nothing explains it.
    pub(super) right: Vec<SearchNode>,
    /// The nodes after the most similar state that could have been published at its time.
    pub(super) nearest: Vec<SearchNode>,
    /// How that state differs.
    pub(super) fields: Vec<String>,
    /// When the search could not go on, and why.
    pub(super) stuck: Option<(i64, String)>,
    /// Can a record that is older than all inputs have caused the state? A service that is behind processes such records,
    /// and until it reaches the fresh ones, its states have no votes.
    pub(super) may_be_of_backlog: bool,
}

/// The node after an event that publishes nothing. An error has the time and a sentence about what is published instead.
type Quiet = Result<SearchNode, (i64, String)>;

/// Adds a node. Of two that go on alike, the earlier one stays, because it allows all steps of the other.
fn add(nodes: &mut Vec<SearchNode>, node: SearchNode) {
    let is_alike =
        |known: &&mut SearchNode| known.position == node.position && known.key == node.key;
    match nodes
        .iter_mut()
        .rev()
        .take_while(|known| known.position + 1 >= node.position)
        .find(is_alike)
    {
        Some(known) if known.now_ms > node.now_ms => *known = node,
        Some(_) => {}
        None => nodes.push(node),
    }
}

/// Hands out the nodes of a search by their positions.
struct Sweep {
    /// The highest position first.
    starts: Vec<SearchNode>,
}

impl Sweep {
    fn new(mut starts: Vec<SearchNode>) -> Self {
        starts.sort_by_key(|node| std::cmp::Reverse(node.position));
        Self { starts }
    }

    /// The nodes at the next position: those that the search has `reached`, and those that start there.
    fn next(&mut self, mut reached: Vec<SearchNode>) -> Option<Vec<SearchNode>> {
        let position = reached.first().or(self.starts.last())?.position;
        while let Some(start) = self.starts.pop_if(|start| start.position == position) {
            add(&mut reached, start);
        }
        Some(reached)
    }
}

/// Which times a search tries for a record.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Timing {
    /// If set, the search tries no time before a record's timestamp. If not, it allows for an instance with a slow clock.
    pub(super) trusts_clock: bool,
}

/// A search in the timeline of one object.
pub(super) struct Search<'a, S: Scenario> {
    machine: &'a mut Simulator<S>,
    tolerance: &'a Tolerance,
    mutes: &'a MuteTimeline,
    /// See [`Verifier::earlier_ms`].
    earlier_ms: i64,
    timing: Timing,
    past: &'a ObjectTimeline<'a>,
    partition: &'a PartitionFacts,
}

impl<'a, S: Scenario> Search<'a, S> {
    pub(super) fn new(
        verifier: &'a mut Verifier<S>,
        past: &'a ObjectTimeline<'a>,
        partition: &'a PartitionFacts,
        timing: Timing,
    ) -> Self {
        Self {
            earlier_ms: verifier.earlier_ms(),
            timing,
            machine: &mut verifier.machine,
            tolerance: &verifier.tolerance,
            mutes: &verifier.mutes,
            past,
            partition,
        }
    }

    /// Processes `input` at `now_ms`, or fires the timer if there is no input.
    fn step(
        &mut self,
        node: &SearchNode,
        input: Option<&InputRecord>,
        now_ms: i64,
    ) -> Result<(SearchNode, EventOutput), Failure> {
        if input.is_some_and(|input| self.mutes.has(input)) {
            // A mute reaches an object a little later, or with its next record. So does a timer that is due.
            let due_ms = node.timer_ms.map(|timer_ms| timer_ms.min(now_ms));
            let after = SearchNode {
                position: node.position + 1,
                now_ms,
                timer_ms: due_ms,
                ..node.clone()
            };
            return Ok((after, EventOutput::Nothing));
        }
        let mutes = self.mutes.after(self.past.inputs[..node.position].last());
        self.machine
            .step(self.past.object_id, node, input, mutes, now_ms)
    }

    /// Searches from `starts` for the event that has published a record.
    pub(super) fn follow(
        &mut self,
        starts: &[SearchNode],
        published: &PublishedState,
    ) -> Result<SearchResult, Failure> {
        let followed = self.sweep(starts, published, true)?;
        if followed.right.is_empty() {
            self.sweep(starts, published, false)
        } else {
            Ok(followed)
        }
    }

    /// A search that `is_quick` does not try events that can at best publish a similar state.
    fn sweep(
        &mut self,
        starts: &[SearchNode],
        published: &PublishedState,
        is_quick: bool,
    ) -> Result<SearchResult, Failure> {
        let (state, skew_ms) = (published.state(), self.tolerance.skew_ms);
        let at_ms = state.map_or(published.written_ms.saturating_add(skew_ms), |state| {
            state.since_ms
        });
        self.machine.head_for(state);
        let mut followed = SearchResult {
            may_be_of_backlog: self.partition.has_earlier_records
                && state.is_none_or(|state| state.votes.is_empty())
                && starts.iter().any(|start| start.position == 0),
            ..SearchResult::default()
        };
        // After a takeover, the clock can be a little behind.
        let in_time = starts
            .iter()
            .filter(|start| start.now_ms <= at_ms.saturating_add(skew_ms));
        let in_time = in_time.map(|start| SearchNode {
            now_ms: start.now_ms.min(at_ms),
            ..start.clone()
        });
        let (mut sweep, mut reached) = (Sweep::new(in_time.collect()), Vec::new());
        while let Some(nodes) = sweep.next(std::mem::take(&mut reached)) {
            for node in &nodes {
                let input = self.past.inputs.get(node.position);
                let input = input.filter(|input| self.earliest_ms(node, input) <= at_ms);
                // The next record can bring only one of the state's votes.
                let is_unknown =
                    |vote: &&common::schema::Vote| vote.observed_at_ms > node.newest_ms;
                match (state, input) {
                    (Some(state), _)
                        if is_quick && state.votes.iter().filter(is_unknown).count() > 1 => {}
                    (Some(state), _) => match self.wait(node, at_ms)? {
                        Ok(ready) => {
                            let timer = (!is_quick || state.cause != Cause::Vote).then_some(None);
                            for event in timer.into_iter().chain(input.map(Some)) {
                                let (after, effect) = self.step(&ready, event, at_ms)?;
                                if let EventOutput::State(computed) = effect {
                                    let fields = self.differences(
                                        state,
                                        &computed,
                                        &after,
                                        event.is_none(),
                                    )?;
                                    followed.note(fields, || after.with_incident_of::<S>(state))?;
                                }
                            }
                        }
                        Err(stuck) => followed.stuck = Some(stuck),
                    },
                    (None, _) => {
                        for after in self.deletions(node, input, at_ms)? {
                            add(&mut followed.right, after);
                        }
                    }
                }
                let Some(input) = input else { continue };
                match self.quietly(node, input, at_ms)? {
                    Ok(after) => add(&mut reached, after),
                    Err(stuck) => followed.stuck = Some(stuck),
                }
            }
        }
        Ok(followed)
    }

    /// How `published` differs from the state that a record, or the timer, has `computed`.
    fn differences(
        &self,
        published: &State,
        computed: &[u8],
        after: &SearchNode,
        is_by_timer: bool,
    ) -> Result<Vec<String>, Failure> {
        let mut computed = self.machine.read(computed)?;
        // A mute can reach an object together with an expiry, and either can then be the cause.
        if is_by_timer
            && self.mutes.is_used()
            && matches!(published.cause, Cause::Override | Cause::Expiry)
        {
            computed.cause = published.cause;
        }
        Ok(compare::differences(
            published,
            &computed,
            self.partition.since_ms,
            after.row.as_deref().is_some_and(has_exclusions),
        ))
    }

    /// The nodes after the object was deleted by `input`, or was forgotten by `at_ms`.
    fn deletions(
        &mut self,
        node: &SearchNode,
        input: Option<&InputRecord>,
        at_ms: i64,
    ) -> Result<Vec<SearchNode>, Failure> {
        let mut steps = Vec::new();
        if let Some(input) = input {
            let now_ms = self.earliest_ms(node, input);
            steps.push(self.step(node, Some(input), now_ms)?);
        }
        if self.machine.forgets()
            && let Ok(idle) = self.wait(node, at_ms)?
        {
            let (after, effect) = self.step(&idle, None, at_ms)?;
            // `at_ms` is only the latest possible time, and the next record may be earlier.
            steps.push((
                SearchNode {
                    now_ms: idle.now_ms,
                    ..after
                },
                effect,
            ));
        }
        steps.retain(|(_, effect)| matches!(effect, EventOutput::Deletion));
        Ok(steps.into_iter().map(|(after, _)| after).collect())
    }

    /// Follows the records after the last state. Returns when and why all nodes would have published another one.
    pub(super) fn follow_to_the_end(
        &mut self,
        starts: Vec<SearchNode>,
    ) -> Result<Option<(i64, String)>, Failure> {
        self.machine.clear();
        self.machine.head_for(None);
        let (mut sweep, mut reached, mut stuck) = (Sweep::new(starts), Vec::new(), None);
        while let Some(nodes) = sweep.next(std::mem::take(&mut reached)) {
            for node in &nodes {
                let Some(input) = self.past.inputs.get(node.position) else {
                    match self.wait(node, i64::MAX)? {
                        Ok(_) => return Ok(None),
                        Err(why) => stuck = Some(why),
                    }
                    continue;
                };
                let Some(by_ms) = self.partition.times.processed_by(input.offset) else {
                    return Ok(None);
                };
                let latest_ms = by_ms.saturating_add(self.tolerance.skew_ms);
                match self.quietly(node, input, latest_ms)? {
                    Ok(after) => add(&mut reached, after),
                    Err(why) => stuck = Some(why),
                }
            }
        }
        Ok(stuck)
    }

    fn earliest_ms(&self, node: &SearchNode, input: &InputRecord) -> i64 {
        let skew_ms = i64::from(!self.timing.trusts_clock) * self.tolerance.skew_ms;
        node.now_ms.max(input.written_ms.saturating_sub(skew_ms))
    }

    /// Processes a record at the earliest time until `by_ms` at which it publishes nothing.
    fn quietly(
        &mut self,
        node: &SearchNode,
        input: &InputRecord,
        by_ms: i64,
    ) -> Result<Quiet, Failure> {
        let (mut now_ms, mut instead) = (self.earliest_ms(node, input), None);
        let mut ready = node.clone();
        loop {
            ready = match self.wait(&ready, now_ms)? {
                Ok(ready) => ready,
                Err(stuck) => return Ok(Err(instead.unwrap_or(stuck))),
            };
            let (after, effect) = self.step(&ready, Some(input), now_ms)?;
            if matches!(effect, EventOutput::Nothing) {
                return Ok(Ok(after));
            }
            let why = match instead.take() {
                Some(why) => why,
                None => {
                    let (offset, what) = (input.offset, self.describe(&effect)?);
                    let why = format!(
                        "the record at offset {offset} of the reports topic leads to {what}, which was not published"
                    );
                    (now_ms.max(input.written_ms), why)
                }
            };
            // The effect changes only when something expires, unless the scenario looks at the time. Then it is tried in
            // steps, which are small where most records are processed: just after they were written.
            let waited_ms = now_ms.saturating_sub(input.written_ms);
            let every_ms = self
                .machine
                .decides_every_ms()
                .filter(|_| waited_ms < self.tolerance.late_ms);
            let step_ms = every_ms.map(|every_ms| every_ms.min(waited_ms.abs() / 4).max(1));
            let times = [
                self.machine.next_expiry_ms(&ready, now_ms)?,
                self.machine.next_expiry_ms(&after, now_ms)?,
                Some(input.written_ms),
                step_ms.map(|step_ms| now_ms + step_ms),
                Some(by_ms),
            ];
            let later = times
                .into_iter()
                .flatten()
                .filter(|at_ms| *at_ms > now_ms && *at_ms <= by_ms);
            match later.min() {
                Some(at_ms) => (now_ms, instead) = (at_ms, Some(why)),
                None => return Ok(Err(why)),
            }
        }
    }

    /// Fires the timer until `now_ms`, as long as it publishes nothing. A timer that would publish stays due, because a
    /// record can come before it. But it must not be later than the tolerance allows.
    fn wait(&mut self, node: &SearchNode, now_ms: i64) -> Result<Quiet, Failure> {
        let settled_ms = self
            .partition
            .times
            .settled_before(now_ms, self.tolerance.late_ms);
        // A scenario that looks at the time can set its timer for ever.
        let until_ms = if now_ms == i64::MAX {
            settled_ms.unwrap_or_default()
        } else {
            now_ms
        };
        let mut node = node.clone();
        while let Some(due_ms) = node.timer_ms.filter(|due_ms| *due_ms <= until_ms) {
            let due_ms = due_ms.max(node.now_ms);
            let (mut after, mut effect) = self.step(&node, None, due_ms)?;
            // An object may be forgotten late, because an outage or a new setting delays the beginning of its idle time.
            if matches!(effect, EventOutput::Deletion) {
                break;
            }
            if !matches!(effect, EventOutput::Nothing) {
                let Some(settled_ms) = settled_ms.filter(|settled_ms| *settled_ms >= due_ms) else {
                    break;
                };
                // Several expiries together can leave the state as it is.
                (after, effect) = self.step(&node, None, settled_ms)?;
            }
            if !matches!(effect, EventOutput::Nothing) {
                let what = self.describe(&effect)?;
                return Ok(Err((
                    due_ms,
                    format!("an expiry leads to {what}, which was not published in time"),
                )));
            }
            node = after;
        }
        Ok(Ok(node))
    }

    fn describe(&self, effect: &EventOutput) -> Result<String, Failure> {
        Ok(match effect {
            EventOutput::State(state) => {
                let state = self.machine.read(state)?;
                format!("version {} with {}", state.version, state.verdict)
            }
            _ => "a deletion".to_owned(),
        })
    }
}

impl SearchResult {
    /// Notes an event that publishes a state at the right time. `fields` says how that differs from the published one.
    fn note(
        &mut self,
        fields: Vec<String>,
        after: impl FnOnce() -> Result<SearchNode, Failure>,
    ) -> Result<(), Failure> {
        if fields.is_empty() {
            add(&mut self.right, after()?);
            return Ok(());
        }
        if self.fields.is_empty() || fields.len() < self.fields.len() {
            self.nearest.clear();
            self.fields.clone_from(&fields);
        }
        if fields.len() == self.fields.len() {
            add(&mut self.nearest, after()?);
        }
        Ok(())
    }
}
