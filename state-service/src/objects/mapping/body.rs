//! Applies a mapping to all items in the body of a request.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap},
};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    HookRequest, Mapping, Mappings, MonitorWarning, NoVote, Vote,
    selectors::BodyItem,
    unpacker::{Unpacked, unpack},
    warning::WarningCause,
};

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
    /// Identifies the body, if requests are counted.
    batch: Option<u64>,
    /// The position of the last JSON value with a vote, and the agent of its first vote.
    first_voter: Option<(usize, String)>,
    /// By [`MonitorWarning::topic`].
    warnings: HashMap<String, (usize, MonitorWarning)>,
    speakers: Speakers,
}

impl Mappings {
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
            batch: request
                .given
                .requests
                .map(|threshold| threshold.batch_id(body, request.arrived_ms)),
            first_voter: None,
            warnings: HashMap::new(),
            speakers: Speakers::default(),
        };
        if body.trim().is_empty() {
            reader.refuse("the body is empty".to_owned());
        }
        unpack(
            self,
            Some(mapping),
            body,
            request,
            &mut |position, unpacked| match unpacked {
                Unpacked::Item { item, hash, .. } => reader.read_item(position, item, hash),
                Unpacked::Refused(why) => reader.refuse(why),
                Unpacked::Truncated(count) => reader.note_truncated(position, count),
            },
        );
        let mut warnings = Vec::from_iter(reader.warnings.into_values());
        warnings.sort_by_key(|(index, _)| *index);
        MappedBody {
            warnings,
            speakers: reader.speakers,
        }
    }
}

impl BodyReader<'_> {
    /// `hash` is equal for equal items.
    fn read_item(&mut self, position: usize, item: &BodyItem<'_>, hash: u64) {
        let all = self.all;
        let mapping = self.mapping;
        let request = self.request;
        let sender = mapping
            .agent
            .text(item)
            .map(|name| name.map(Cow::into_owned));
        let agent = mapping.agent_of(&sender, request);
        let mut vote = all.vote(mapping, item, &agent, request, &mut |agent, cause| {
            self.warn(agent, cause);
        });
        if let Ok(vote) = &mut vote {
            self.identify(vote, hash);
            if self
                .first_voter
                .as_ref()
                .is_none_or(|(known, _)| *known != position)
            {
                self.first_voter = Some((position, vote.agent().to_owned()));
            }
        }
        if let Ok(agent) = &agent
            && !matches!(vote, Err(NoVote::Refused(_)))
        {
            self.note_doubts(agent, item, &vote);
            self.speakers
                .add(agent, sender.ok().flatten().filter(|_| vote.is_ok()));
        }
        self.add(vote);
    }

    /// Gives an id to an event whose line has none.
    fn identify(&self, vote: &mut Vote, hash: u64) {
        let Some(event) = vote.event.as_mut().filter(|event| !event.has_unique_id) else {
            return;
        };
        let Some(batch) = self.batch else {
            event.details.id = hash;
            return;
        };
        // A flood consists of equal lines, in many batches and at many edges. Only a whole batch that comes again is a repeat.
        let seed = xxh3_64_with_seed(vote.slot.agent.as_bytes(), batch);
        event.details.id = xxh3_64_with_seed(&(self.count as u64).to_le_bytes(), seed);
        event.has_unique_id = true;
    }

    /// Warns of mistakes in the set-up of an agent.
    fn note_doubts(&mut self, agent: &str, item: &BodyItem<'_>, vote: &Result<Vote, NoVote>) {
        let all = self.all;
        match vote {
            // A refusal would be too much: an application's own 403 is unclear, and is no lost report.
            Err(NoVote::Unclear(why)) => self.warn(agent, WarningCause::Unclear(why.clone())),
            Ok(_) | Err(NoVote::OtherSite(_)) if self.mapping.has_events() => {
                let mut logs = all.logs.lock();
                let log = logs.entry(agent, self.request.arrived_ms);
                if let Some(cause) = log.and_then(|log| log.note(vote)) {
                    self.warn(agent, cause);
                }
            }
            _ => {}
        }
        // Items without a vote count too, so that a heartbeat shows the mistake before the first outage.
        if let Some(servers) = all.change_of_server(self.mapping, item, agent, self.request) {
            self.warn(agent, WarningCause::SharedName(servers));
        }
    }

    /// The sender has left `count` items out of the value at `position`.
    fn note_truncated(&mut self, position: usize, count: u64) {
        let voter = self
            .first_voter
            .take()
            .filter(|(known, _)| *known == position);
        let agent = voter.map(|(_, agent)| agent);
        let agent = agent.or(self.mapping.agent_of(&Ok(None), self.request).ok());
        self.warn(&agent.unwrap_or_default(), WarningCause::Truncated(count));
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
