//! Finds the nodes at which a search begins: before the first state, and after one that nothing explains.

use common::schema::State;

use super::{EventOutput, InputRecord, PublishedState, Search, SearchNode};
use crate::{runtime::task::processor::Failure, voting::scenario::general::Scenario};

/// Maximum number of positions at which the search begins.
const MAX_STARTS: usize = 10_000;

impl<S: Scenario> Search<'_, S> {
    /// The nodes at which the object can have been when the check begins.
    pub(in super::super) fn beginning(&mut self) -> Result<Vec<SearchNode>, Failure> {
        self.machine.clear();
        let first_ms = self
            .past
            .states
            .first()
            .map_or(i64::MAX, PublishedState::at_ms);
        let state = self.past.before.and_then(PublishedState::state);
        let now_ms = state.map_or(0, |_| self.partition.since_ms.min(first_ms));
        // Without a record before, Kafka can have removed an earlier life of the object.
        let until_ms = self
            .past
            .before
            .map_or(first_ms, |_| self.partition.since_ms);
        self.starts(SearchNode::default(), self.past.before, now_ms, until_ms)
    }

    /// The nodes at which the object can have been after `published`, which nothing explains. `nodes` are those before
    /// it. If the state before was not explained either (`is_lost`), only recent records are tried.
    pub(in super::super) fn resume(
        &mut self,
        nodes: &[SearchNode],
        published: &PublishedState,
        is_lost: bool,
    ) -> Result<Vec<SearchNode>, Failure> {
        let first = nodes.iter().min_by_key(|node| node.position);
        let mut node = first.cloned().unwrap_or_default();
        let now_ms = published.at_ms().min(published.written_ms).max(node.now_ms);
        let is_old = |input: &&InputRecord| {
            is_lost && input.written_ms < now_ms.saturating_sub(self.earlier_ms)
        };
        let old: Vec<_> = self.past.inputs[node.position..]
            .iter()
            .take_while(is_old)
            .collect();
        for input in old {
            node = self.step(&node, Some(input), now_ms)?.0;
        }
        node.now_ms = now_ms;
        let mut starts =
            self.starts(node.clone(), Some(published), now_ms, published.written_ms)?;
        // A deletion without a command.
        if starts.is_empty() {
            starts.push(SearchNode {
                position: node.position,
                now_ms,
                ..SearchNode::default()
            });
        }
        Ok(starts)
    }

    /// Goes on from `node` through the inputs that were written until `until_ms`. Returns a node for each position at
    /// which the object can be as `published` says. Without a state there, the object must not exist.
    fn starts(
        &mut self,
        mut node: SearchNode,
        published: Option<&PublishedState>,
        now_ms: i64,
        until_ms: i64,
    ) -> Result<Vec<SearchNode>, Failure> {
        let until_ms = until_ms.saturating_add(self.tolerance.skew_ms);
        let inputs = &self.past.inputs[node.position..];
        let mut left = inputs
            .iter()
            .take_while(|input| input.written_ms <= until_ms)
            .count();
        let mut starts = Vec::new();
        // What a report about a check does depends on its age. So these records are processed when they were written.
        let mut earlier = inputs.iter().take(left);
        let has_checks = earlier.any(|input| self.machine.is_about_check(input));
        let at = |node: &SearchNode| SearchNode {
            now_ms,
            ..node.clone()
        };
        if has_checks {
            node.now_ms = i64::MIN;
        }
        loop {
            match published.map_or(&Ok(None), |published| &published.state) {
                Ok(Some(state)) if left < MAX_STARTS || starts.is_empty() => {
                    starts.push(if has_checks {
                        at(&self.quiet_since(&node, state, now_ms)?)
                    } else {
                        at(&node).with_state::<S>(state)?
                    });
                }
                Ok(None) if node.row.is_none() => starts.push(at(&node)),
                // The object may have been forgotten, so its earlier records do not matter.
                Ok(None) if self.machine.forgets() && published.is_some() => {
                    starts.push(SearchNode {
                        position: node.position,
                        now_ms,
                        ..SearchNode::default()
                    });
                }
                Err(_) if starts.is_empty() => starts.push(at(&node)),
                _ => {}
            }
            if left == 0 {
                return Ok(starts);
            }
            let input = &self.past.inputs[node.position];
            let mut at_ms = now_ms;
            if has_checks && input.written_ms < now_ms {
                at_ms = input.written_ms.max(node.now_ms);
                node = self.fire_until(node, at_ms)?;
            }
            node = self.step(&node, Some(input), at_ms)?.0;
            left -= 1;
        }
    }

    /// `node` as `state` says it was, with the timer fired until `now_ms` for as long as it publishes nothing.
    fn quiet_since(
        &mut self,
        node: &SearchNode,
        state: &State,
        now_ms: i64,
    ) -> Result<SearchNode, Failure> {
        let since_ms = state.since_ms.min(now_ms);
        let mut node = self.fire_until(node.clone(), since_ms)?;
        node.now_ms = node.now_ms.max(since_ms).min(now_ms);
        node = node.with_state::<S>(state)?;
        while let Some(due_ms) = node.timer_ms.filter(|due_ms| *due_ms <= now_ms) {
            match self.step(&node, None, due_ms)? {
                (after, EventOutput::Nothing) => node = after,
                _ => break,
            }
        }
        Ok(node)
    }

    /// Fires the timer until `until_ms`, whatever it publishes.
    fn fire_until(&mut self, mut node: SearchNode, until_ms: i64) -> Result<SearchNode, Failure> {
        while let Some(due_ms) = node.timer_ms.filter(|due_ms| *due_ms <= until_ms) {
            node = self.step(&node, None, due_ms)?.0;
        }
        Ok(node)
    }
}
