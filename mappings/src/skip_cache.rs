//! Skips the irrelevant records of a topic without running the other stages on them.
//!
//! Whether a mapping skips a record depends on a few of its fields, such as a type and a level. Those have few different values,
//! so the mapping's expressions run only once for each combination.

use std::borrow::Cow;

use foldhash::HashMap;

use crate::{
    body::Speakers,
    mapping::{Mapping, selectors::BodyItem},
    read::{check_not_skipped, request::HookRequest, senders::agent_of, vote::NoVote},
    skips::{SkipCause, Skips},
    split::document::Node,
};

/// The cache is emptied when it has this many combinations.
const MAX_ENTRIES: usize = 1_000;
/// A record whose deciding fields have more bytes than this takes the usual way.
const MAX_PART_BYTES: usize = 1_000;

/// What the records of a topic say about their senders.
#[derive(Debug, Default)]
pub struct TopicSenders {
    /// The agents whose records were judged.
    pub speakers: Speakers,
    /// The records that could not be judged.
    pub skips: Skips,
}

/// What one mapping has decided about earlier records. Replace it from time to time, because its tables can change.
#[derive(Default)]
pub struct SkipCache {
    /// By the deciding fields, as JSON.
    decisions: HashMap<Vec<u8>, Decision>,
    /// The deciding fields of the present record.
    part: Vec<u8>,
    /// A speaker is added only for the first record with a combination.
    pub senders: TopicSenders,
}

enum Decision {
    /// The usual stages must read the record.
    Read,
    Harmless,
    /// Has the agent.
    Unjudged(Box<(String, SkipCause)>),
}

impl SkipCache {
    /// Is `json` a single object that the mapping understands and skips? If not, the usual stages must read it.
    pub fn skips(&mut self, mapping: &Mapping, json: &str, request: &HookRequest<'_>) -> bool {
        let Some(paths) = &mapping.skip_paths else {
            return false;
        };
        self.part.clear();
        if paths.extract(json, &mut self.part).is_err() || self.part.len() > MAX_PART_BYTES {
            return false;
        }
        if let Some(decision) = self.decisions.get(&self.part) {
            return decision.apply(mapping, &mut self.senders.skips);
        }
        let decision = self.decide(mapping, request).unwrap_or(Decision::Read);
        let is_skipped = decision.apply(mapping, &mut self.senders.skips);
        if self.decisions.len() == MAX_ENTRIES {
            self.decisions.clear();
        }
        self.decisions.insert(self.part.clone(), decision);
        is_skipped
    }

    /// `None` unless the present record is skipped.
    fn decide(&mut self, mapping: &Mapping, request: &HookRequest<'_>) -> Option<Decision> {
        let node = Node::parse(str::from_utf8(&self.part).ok()?).ok()?;
        let item = BodyItem::new(node.get(), mapping, request.context());
        if mapping.format.require.missing(&item).is_some() {
            return None;
        }
        let cause = match check_not_skipped(&mapping.skip, &item).err()? {
            NoVote::Harmless => None,
            NoVote::Unjudged(cause) => Some(cause),
            _ => return None,
        };
        let sender = mapping.slot.agent.text(&item);
        let sender = sender.map(|name| name.map(Cow::into_owned));
        let agent = agent_of(mapping, &sender, request).ok()?;
        self.senders
            .skips
            .note(&agent, &mapping.deciding_fields, item.present.get(), None);
        if let Some(cause) = cause {
            return Some(Decision::Unjudged((agent, cause).into()));
        }
        self.senders.speakers.add(&agent, None);
        Some(Decision::Harmless)
    }
}

impl Decision {
    /// Counts the record if it is unjudged. Returns whether it is skipped.
    fn apply(&self, mapping: &Mapping, skips: &mut Skips) -> bool {
        if let Self::Unjudged(skip) = self {
            let (agent, cause) = &**skip;
            skips.note(agent, &mapping.deciding_fields, 0, Some(cause));
        }
        !matches!(self, Self::Read)
    }
}
