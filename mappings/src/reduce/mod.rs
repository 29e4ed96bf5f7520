//! The last stage: leaves out the votes that would change nothing, a few thousand at a time.

use std::collections::VecDeque;

use self::{alerts::MostSerious, requests::RequestRule};
use super::{
    mapping::{AlertRule, Kind, Mapping},
    read::{
        request::HookRequest,
        vote::{NoVote, Vote},
    },
};

mod alerts;
pub(super) mod events;
pub(super) mod requests;

/// The items of a webhook are reduced and written in chunks of this many, so that their number needs no limit.
pub const CHUNK_ITEMS: usize = 2_000;

/// What is left of an item: `None` if it is skipped, or what is wrong with it.
pub(super) type Reduced = Result<Option<Vote>, String>;

enum Reduction {
    /// Alerts with a time all count.
    None,
    MostSerious(MostSerious),
    Events(Option<RequestRule>),
}

/// Reduces the votes of one body, and passes them on in their order. The votes that count requests take the places of skipped
/// items, or else follow the items.
pub(super) struct Reducer<'r> {
    reduction: Reduction,
    arrived_ms: i64,
    on_reduced: &'r mut dyn FnMut(Reduced),
    /// The items that have not been passed on yet.
    chunk: Vec<Reduced>,
    /// The votes in the check for requests that have not been passed on yet.
    requests: VecDeque<Vote>,
}

impl<'r> Reducer<'r> {
    pub(super) fn new(
        mapping: &Mapping,
        request: &HookRequest<'_>,
        on_reduced: &'r mut dyn FnMut(Reduced),
    ) -> Self {
        let reduction = match mapping.kind {
            Kind::Events(_) => Reduction::Events(RequestRule::of_hook(mapping, request)),
            Kind::Alerts(AlertRule { time: None, .. }) => {
                Reduction::MostSerious(MostSerious::default())
            }
            Kind::Alerts(_) => Reduction::None,
        };
        Self {
            reduction,
            arrived_ms: request.arrived_ms,
            on_reduced,
            chunk: Vec::new(),
            requests: VecDeque::new(),
        }
    }

    pub(super) fn add(&mut self, vote: Result<Vote, NoVote>) {
        self.chunk.push(match vote {
            Err(NoVote::Refused(why)) => Err(why),
            other => Ok(other.ok()),
        });
        if self.chunk.len() == CHUNK_ITEMS {
            self.pass_on_chunk();
        }
    }

    pub(super) fn finish(mut self) {
        self.pass_on_chunk();
        self.pass_on_requests();
    }

    fn pass_on_chunk(&mut self) {
        match &mut self.reduction {
            Reduction::None => {}
            Reduction::MostSerious(known) => known.reduce(&mut self.chunk),
            Reduction::Events(rule) => {
                if let Some(rule) = rule {
                    self.requests.extend(rule.take_sample(&mut self.chunk));
                }
                events::reduce_in_place(&mut self.chunk, self.arrived_ms);
            }
        }
        for vote in self.chunk.drain(..) {
            (self.on_reduced)(vote.map(|vote| vote.or_else(|| self.requests.pop_front())));
        }
        if self.requests.len() >= CHUNK_ITEMS {
            self.pass_on_requests();
        }
    }

    fn pass_on_requests(&mut self) {
        for vote in self.requests.drain(..) {
            (self.on_reduced)(Ok(Some(vote)));
        }
    }
}
