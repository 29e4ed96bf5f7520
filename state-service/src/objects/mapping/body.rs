//! Applies a mapping to all items in the body of a request, a few thousand at a time.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::BuildHasher as _,
};

use serde_json::Value;

use super::{
    HookRequest, Mapping, Mappings, MonitorWarning, Rank, ReportFields, events,
    report::Vote,
    selectors::{BodyItem, as_list},
    warning::WarningCause,
};
use crate::objects::{batch::BatchValues, ingest::CHUNK_ITEMS};

/// Maximum number of JSON values in one item. Expressions work on a copy of their item.
const MAX_ITEM_VALUES: usize = 50_000;
/// Maximum number of warnings about one body.
const MAX_WARNINGS: usize = 1_000;

/// What an item means: `None` if it is skipped, or what is wrong with it.
pub(super) type Mapped<T> = Result<Option<T>, String>;

/// What a body says about its sender.
#[derive(Debug, Default)]
pub(crate) struct MappedBody {
    /// The first warning of each kind for each agent, with the index of its item.
    pub(crate) warnings: Vec<(usize, MonitorWarning)>,
    pub(crate) speakers: Speakers,
}

/// The agents for which a request speaks, even without a vote. Each has the senders that the body names for its votes.
#[derive(Debug, Default)]
pub(crate) struct Speakers(pub(crate) BTreeMap<String, BTreeSet<String>>);

impl Speakers {
    pub(crate) fn add(&mut self, agent: &str, sender: Option<String>) {
        /// Maximum number of agents, and of senders for each.
        const MAX_NAMES: usize = 100;
        if self.0.len() < MAX_NAMES && !self.0.contains_key(agent) {
            self.0.insert(agent.to_owned(), BTreeSet::new());
        }
        if let Some(senders) = self.0.get_mut(agent).filter(|all| all.len() < MAX_NAMES) {
            senders.extend(sender);
        }
    }
}

struct BodyReader<'r> {
    all: &'r Mappings,
    mapping: &'r Mapping,
    request: &'r HookRequest<'r>,
    on_report: &'r mut dyn FnMut(Mapped<ReportFields>),
    /// The number of items so far.
    count: usize,
    /// The items that have not been passed on yet.
    chunk: Vec<Mapped<Vote>>,
    /// For the hash of each slot: the rank and the validity of its most serious vote so far, and the number of its item.
    most_serious: HashMap<u64, (Rank, Option<i64>, Reverse<usize>)>,
    /// By [`MonitorWarning::topic`].
    warnings: HashMap<String, (usize, MonitorWarning)>,
    speakers: Speakers,
}

impl Mappings {
    /// Passes what each item of a body means to `on_report`, in their order.
    pub(crate) fn reports(
        &self,
        mapping: &Mapping,
        body: &str,
        request: &HookRequest<'_>,
        on_report: &mut dyn FnMut(Mapped<ReportFields>),
    ) -> MappedBody {
        let mut reader = BodyReader {
            all: self,
            mapping,
            request,
            on_report,
            count: 0,
            chunk: Vec::new(),
            most_serious: HashMap::new(),
            warnings: HashMap::new(),
            speakers: Speakers::default(),
        };
        if body.trim().is_empty() {
            reader.add(Err("the body is empty".to_owned()));
        }
        for place in BatchValues::new(body.as_bytes(), mapping.splits_arrays()) {
            match serde_json::from_str(&body[place]) {
                Ok(value) => reader.read_value(&value),
                Err(error) => reader.add(Err(format!("not JSON: {error}"))),
            }
        }
        reader.pass_on();
        let mut warnings = Vec::from_iter(reader.warnings.into_values());
        warnings.sort_by_key(|(index, _)| *index);
        MappedBody {
            warnings,
            speakers: reader.speakers,
        }
    }
}

impl BodyReader<'_> {
    fn read_value(&mut self, value: &Value) {
        let (mapping, whole) = (self.mapping, BodyItem::new(value, self.request));
        let mut agent = None;
        match mapping
            .items
            .as_ref()
            .map(|places| (places, places.find(&whole)))
        {
            None => agent = self.read_item(value),
            Some((_, Ok(Some(items)))) => {
                for item in as_list(&items) {
                    let voter = self.read_item(item);
                    agent = agent.or(voter);
                }
            }
            Some((places, Ok(None))) => self.add(Err(format!("the body has nothing at {places}"))),
            Some((_, Err(why))) => self.add(Err(why)),
        }
        let truncated = mapping.truncated.find(&whole).ok().flatten();
        if let Some(count @ 1..) = truncated.and_then(|count| count.as_u64()) {
            let agent = agent.or(mapping.agent_of(&Ok(None), self.request).ok());
            self.warn(&agent.unwrap_or_default(), WarningCause::Truncated(count));
        }
    }

    /// Returns the agent, if the item is a vote.
    fn read_item(&mut self, item: &Value) -> Option<String> {
        if count_values(item) > MAX_ITEM_VALUES {
            self.add(Err(format!(
                "the item has more than {MAX_ITEM_VALUES} values"
            )));
            return None;
        }
        let (all, mapping, request) = (self.all, self.mapping, self.request);
        let item = BodyItem::new(item, request);
        let sender = mapping.agent.text(&item);
        let agent = mapping.agent_of(&sender, request);
        let vote = all.vote(mapping, &item, &agent, request, &mut |agent, cause| {
            self.warn(agent, cause);
        });
        let is_vote = matches!(vote, Ok(Some(_)));
        if let (Ok(_), Ok(agent)) = (&vote, &agent) {
            // Items without a vote count too, so that a heartbeat shows the mistake before the first outage.
            if let Some(servers) = all.change_of_server(mapping, &item, agent, request) {
                self.warn(agent, WarningCause::SharedName(servers));
            }
            self.speakers
                .add(agent, sender.ok().flatten().filter(|_| is_vote));
        }
        self.add(vote);
        agent.ok().filter(|_| is_vote)
    }

    fn warn(&mut self, agent: &str, cause: WarningCause) {
        if self.warnings.len() < MAX_WARNINGS {
            let warning = MonitorWarning {
                agent: agent.to_owned(),
                cause,
            };
            self.warnings
                .entry(warning.topic())
                .or_insert((self.count, warning));
        }
    }

    fn add(&mut self, vote: Mapped<Vote>) {
        self.chunk.push(vote);
        self.count += 1;
        if self.chunk.len() == CHUNK_ITEMS {
            self.pass_on();
        }
    }

    /// Passes the chunk on, without the votes that would change nothing.
    fn pass_on(&mut self) {
        if self.mapping.events.is_some() {
            events::keep_the_newest(&mut self.chunk);
        } else if self.mapping.time.is_none() {
            self.keep_the_most_serious();
        }
        for vote in self.chunk.drain(..) {
            (self.on_report)(vote.map(|vote| vote.map(|vote| vote.fields)));
        }
    }

    /// If a body has several votes for one slot, keeps the most serious one. Among equals, it keeps the one that is valid
    /// for the longest time, and then the first. A vote in an earlier chunk is replaced by the later report.
    fn keep_the_most_serious(&mut self) {
        let first = self.count - self.chunk.len();
        let slot_and_rank = |vote: &Mapped<Vote>, number| {
            let vote = vote.as_ref().ok()?.as_ref()?;
            Some((
                self.all.hasher.hash_one(&vote.slot),
                (vote.rank, vote.valid_until_ms, Reverse(number)),
            ))
        };
        for (slot, rank) in self
            .chunk
            .iter()
            .zip(first..)
            .filter_map(|(vote, number)| slot_and_rank(vote, number))
        {
            let known = self.most_serious.entry(slot).or_insert(rank);
            *known = rank.max(*known);
        }
        for (vote, number) in self.chunk.iter_mut().zip(first..) {
            if slot_and_rank(vote, number)
                .is_some_and(|(slot, rank)| self.most_serious[&slot] != rank)
            {
                *vote = Ok(None);
            }
        }
    }
}

fn count_values(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(count_values).sum(),
        Value::Object(fields) => fields.values().map(count_values).sum(),
        _ => 0,
    }
}
