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
    split::document::Node,
};

/// The cache is emptied when it has this many combinations.
const MAX_ENTRIES: usize = 1_000;
/// A record whose deciding fields have more bytes than this takes the usual way.
const MAX_PART_BYTES: usize = 1_000;

/// What one mapping has decided about earlier records.
#[derive(Default)]
pub struct SkipCache {
    /// By the deciding fields, as JSON.
    is_skipped: HashMap<Vec<u8>, bool>,
    /// The deciding fields of the present record.
    part: Vec<u8>,
    /// The agents that were heard. Each is added only for the first record with a combination.
    pub speakers: Speakers,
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
        if let Some(is_skipped) = self.is_skipped.get(&self.part) {
            return *is_skipped;
        }
        let agent = agent_if_skipped(mapping, &self.part, request);
        if let Some(agent) = &agent {
            self.speakers.add(agent, None);
        }
        if self.is_skipped.len() == MAX_ENTRIES {
            self.is_skipped.clear();
        }
        self.is_skipped.insert(self.part.clone(), agent.is_some());
        agent.is_some()
    }
}

fn agent_if_skipped(mapping: &Mapping, part: &[u8], request: &HookRequest<'_>) -> Option<String> {
    let node = Node::parse(str::from_utf8(part).ok()?).ok()?;
    let item = BodyItem::new(node.get(), mapping, request.context());
    let is_understood = mapping.format.require.missing(&item).is_none();
    let outcome = check_not_skipped(&mapping.skip, &item);
    if !is_understood || !matches!(outcome, Err(NoVote::Harmless)) {
        return None;
    }
    let sender = mapping.slot.agent.text(&item);
    let sender = sender.map(|name| name.map(Cow::into_owned));
    agent_of(mapping, &sender, request).ok()
}
