//! Applies a mapping to all items in the body of a request.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    HookRequest, Mapping, Mappings, MonitorWarning, NoVote, Vote,
    selectors::{BodyItem, as_list},
    warning::WarningCause,
};
use crate::objects::batch::BatchValues;

/// Where log shippers put a line: Vector and Filebeat, Fluent Bit and Docker, journald and syslog-ng, and Elastic's modules.
const SHIPPER_FIELDS: [&str; 4] = ["/message", "/log", "/MESSAGE", "/event/original"];
/// Maximum number of JSON values in one item. Expressions work on a copy of their item.
const MAX_ITEM_VALUES: usize = 50_000;
/// Maximum number of warnings about one body.
const MAX_WARNINGS: usize = 1_000;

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
    on_vote: &'r mut dyn FnMut(Result<Vote, NoVote>),
    /// The number of items so far.
    count: usize,
    /// By [`MonitorWarning::topic`].
    warnings: HashMap<String, (usize, MonitorWarning)>,
    speakers: Speakers,
}

impl Mappings {
    /// The first mapping for events that has the key `require`, and understands this line.
    pub(crate) fn recognise(
        &self,
        line: &Value,
        request: &HookRequest<'_>,
    ) -> Option<(&str, &Mapping)> {
        let inner = unwrapped(line);
        let items = Vec::from_iter(
            inner
                .iter()
                .chain([line])
                .map(|json| BodyItem::new(json, request)),
        );
        let mut all = self
            .by_name
            .iter()
            .map(|(name, mapping)| (name.as_str(), mapping));
        all.find(|(_, mapping)| {
            mapping.has_events()
                && !mapping.require.is_empty()
                && items
                    .iter()
                    .any(|item| mapping.require.missing(item).is_none())
        })
    }

    /// Passes what each item of a body means to `on_vote`, in their order.
    pub(crate) fn votes(
        &self,
        mapping: &Mapping,
        body: &str,
        request: &HookRequest<'_>,
        on_vote: &mut dyn FnMut(Result<Vote, NoVote>),
    ) -> MappedBody {
        let mut reader = BodyReader {
            all: self,
            mapping,
            request,
            on_vote,
            count: 0,
            warnings: HashMap::new(),
            speakers: Speakers::default(),
        };
        if body.trim().is_empty() {
            reader.refuse("the body is empty".to_owned());
        }
        for place in BatchValues::new(body.as_bytes(), mapping.splits_arrays()) {
            let text = &body[place];
            match serde_json::from_str(text) {
                Ok(value) => reader.read_value(&value, xxh3_64(text.as_bytes())),
                Err(error) => reader.refuse(format!("not JSON: {error}")),
            }
        }
        let mut warnings = Vec::from_iter(reader.warnings.into_values());
        warnings.sort_by_key(|(index, _)| *index);
        MappedBody {
            warnings,
            speakers: reader.speakers,
        }
    }
}

impl BodyReader<'_> {
    fn read_value(&mut self, value: &Value, id: u64) {
        let mapping = self.mapping;
        let whole = BodyItem::new(value, self.request);
        let mut agent = None;
        match mapping
            .items
            .as_ref()
            .map(|places| (places, places.find(&whole)))
        {
            None => agent = self.read_item(value, id),
            Some((_, Ok(Some(items)))) => {
                for item in as_list(&items) {
                    let id = mapping
                        .has_events()
                        .then(|| xxh3_64(item.to_string().as_bytes()));
                    let voter = self.read_item(item, id.unwrap_or_default());
                    agent = agent.or(voter);
                }
            }
            Some((places, Ok(None))) => self.refuse(format!("the body has nothing at {places}")),
            Some((_, Err(why))) => self.refuse(why),
        }
        let truncated = mapping.truncated.find(&whole).ok().flatten();
        if let Some(count @ 1..) = truncated.and_then(|count| count.as_u64()) {
            let agent = agent.or(mapping.agent_of(&Ok(None), self.request).ok());
            self.warn(&agent.unwrap_or_default(), WarningCause::Truncated(count));
        }
    }

    /// Returns the agent, if the item is a vote. `id` is equal for equal items.
    fn read_item(&mut self, json: &Value, id: u64) -> Option<String> {
        if count_values(json) > MAX_ITEM_VALUES {
            self.refuse(format!("the item has more than {MAX_ITEM_VALUES} values"));
            return None;
        }
        let all = self.all;
        let mapping = self.mapping;
        let request = self.request;
        let outer = BodyItem::new(json, request);
        let inner = mapping
            .require
            .missing(&outer)
            .and_then(|_| unwrapped(json));
        let item = inner
            .as_ref()
            .map_or(outer, |inner| BodyItem::new(inner, request));
        if let Some(place) = mapping.require.missing(&item) {
            self.refuse(match all.recognise(json, request) {
                Some((name, _)) => format!("not understood: this line needs the mapping {name}"),
                None => format!("not understood: nothing at {place}"),
            });
            return None;
        }
        let sender = mapping.agent.text(&item);
        let agent = mapping.agent_of(&sender, request);
        let mut vote = all.vote(mapping, &item, &agent, request, &mut |agent, cause| {
            self.warn(agent, cause);
        });
        if let Ok(Vote {
            event: Some(event), ..
        }) = &mut vote
        {
            event.details.id = id;
        }
        let is_vote = vote.is_ok();
        if let Ok(agent) = &agent
            && !matches!(vote, Err(NoVote::Refused(_)))
        {
            if mapping.has_events()
                && let Some(log) = all.logs.lock().entry(agent, request.arrived_ms)
                && let Some(cause) = log.note(&vote)
            {
                self.warn(agent, cause);
            }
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

    fn add(&mut self, vote: Result<Vote, NoVote>) {
        (self.on_vote)(vote);
        self.count += 1;
    }

    fn refuse(&mut self, why: String) {
        self.add(Err(NoVote::Refused(why)));
    }
}

/// The line that a log shipper has put into a field of its own, as text or parsed.
fn unwrapped(item: &Value) -> Option<Value> {
    SHIPPER_FIELDS
        .iter()
        .find_map(|place| match item.pointer(place)? {
            // Each value but the first follows a comma or a bracket. So a small text cannot become a huge item.
            Value::String(line) if line.matches([',', '[', '{']).count() < MAX_ITEM_VALUES => {
                serde_json::from_str(line).ok()
            }
            parsed => parsed.is_object().then(|| parsed.clone()),
        })
}

fn count_values(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(count_values).sum(),
        Value::Object(fields) => fields.values().map(count_values).sum(),
        _ => 0,
    }
}
