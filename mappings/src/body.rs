//! Runs all stages on the body of a hook.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap},
};

use common::schema::urls::without_secrets;
use flate2::read::MultiGzDecoder;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    fields::Fields,
    hooks::Hooks,
    mapping::{Mapping, selectors::BodyItem},
    read::{
        NamedObject, Reading, objects_of,
        repeats::MessageDigest,
        request::HookRequest,
        senders::{agent_of, server_of},
        vote::{NoVote, Vote},
        warning::{MonitorWarning, WarningCause},
    },
    recognise::{Unpacked, unpack},
    reduce::{Reduced, Reducer, requests::RequestRule},
    skips::Skips,
    split::chunks::{CHUNK_BYTES, Chunks},
};

/// Maximum number of warnings about one body.
const MAX_WARNINGS: usize = 1_000;

/// The body of a hook's request.
#[derive(Debug, Clone, Copy)]
pub enum HookBody<'b> {
    /// The whole body.
    Text(&'b str),
    /// A log in gzip that is too large to be unpacked at once.
    Packed(&'b [u8]),
}

impl HookBody<'_> {
    /// Maximum size of a line in a packed body, in bytes.
    pub const MAX_LINE_BYTES: usize = 2 << 20;
}

/// What a body says about its sender.
#[derive(Debug, Default)]
pub struct MappedBody {
    /// The first warning of each kind for each agent, with the index of its item.
    pub warnings: Vec<(usize, MonitorWarning)>,
    /// The agents whose items were judged.
    pub speakers: Speakers,
    /// The items that could not be judged.
    pub skips: Skips,
    /// Is each item one of those, or a message of the server? Such a body is no sign of life.
    pub is_inconclusive: bool,
    /// For [`Hooks::note_stored`].
    pub digest: MessageDigest,
}

/// The agents for which a request speaks, even without a vote. Each has the senders that the body names for its votes.
#[derive(Debug, Default)]
pub struct Speakers(pub BTreeMap<String, BTreeSet<String>>);

impl Speakers {
    /// Notes an agent, and perhaps its sender, up to a limit.
    pub fn add(&mut self, agent: &str, sender: Option<String>) {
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

impl Hooks {
    /// Passes what each item of a body means to `on_report`: `None` if it is skipped, or what is wrong with it.
    pub fn reports(
        &self,
        mapping: &Mapping,
        body: HookBody<'_>,
        request: &HookRequest<'_>,
        on_report: &mut dyn FnMut(Result<Option<Fields<'static>>, String>),
    ) -> MappedBody {
        let mut on_reduced = |reduced: Reduced| {
            on_report(reduced.map(|vote| vote.map(|vote| self.report_of(vote))));
        };
        let mut reducer = Reducer::new(mapping, request, &mut on_reduced);
        let mapped = self.votes(mapping, body, request, &mut |vote| reducer.add(vote));
        reducer.finish();
        mapped
    }

    /// Passes what each item of a body means to `on_vote`, in their order.
    pub(super) fn votes(
        &self,
        mapping: &Mapping,
        body: HookBody<'_>,
        request: &HookRequest<'_>,
        on_vote: &mut dyn FnMut(Result<Vote, NoVote>),
    ) -> MappedBody {
        let mut reader = BodyReader {
            hooks: self,
            mapping,
            request,
            on_vote,
            count: 0,
            inconclusive: 0,
            skips: Skips::default(),
            batch: None,
            first_voter: None,
            warnings: HashMap::new(),
            speakers: Speakers::default(),
            digest: MessageDigest::default(),
        };
        match body {
            HookBody::Text(text) if text.trim().is_empty() => {
                reader.refuse("the body is empty".to_owned());
            }
            HookBody::Text(text) => reader.read_text(text),
            HookBody::Packed(bytes) => reader.read_packed(bytes),
        }
        reader.finish()
    }
}

struct BodyReader<'r> {
    hooks: &'r Hooks,
    mapping: &'r Mapping,
    request: &'r HookRequest<'r>,
    on_vote: &'r mut dyn FnMut(Result<Vote, NoVote>),
    /// The number of items so far.
    count: usize,
    /// The number of those that are no sign of life.
    inconclusive: usize,
    skips: Skips,
    /// Identifies the text that is being read, if requests are counted.
    batch: Option<u64>,
    /// The position of the last JSON value with a vote, and the agent of its first vote.
    first_voter: Option<(usize, String)>,
    /// By [`MonitorWarning::topic`].
    warnings: HashMap<String, (usize, MonitorWarning)>,
    speakers: Speakers,
    digest: MessageDigest,
}

impl BodyReader<'_> {
    fn read_packed(&mut self, bytes: &[u8]) {
        let mut chunks = Chunks::new(MultiGzDecoder::new(bytes), CHUNK_BYTES)
            .with_max_value_bytes(HookBody::MAX_LINE_BYTES);
        loop {
            match chunks.next_chunk() {
                Ok(Some(chunk)) => self.read_text(&String::from_utf8_lossy(&chunk.text)),
                Ok(None) => return,
                Err(error) => self.refuse(format!("the rest of the body cannot be read: {error}")),
            }
        }
    }

    fn read_text(&mut self, text: &str) {
        let request = self.request;
        let threshold =
            RequestRule::of_hook(self.mapping, request).map(|rule| rule.lowest_threshold());
        self.batch = threshold.map(|threshold| threshold.batch_id(text, request.arrived_ms));
        let mappings = &self.hooks.mappings;
        let mapping = self.mapping;
        let mut on_unpacked = |position, unpacked: Unpacked<'_, '_>| match unpacked {
            Unpacked::Item { item, hash, .. } => self.read_item(position, item, hash),
            Unpacked::Message => self.read_message(),
            Unpacked::Refused(why) => self.refuse(why),
            Unpacked::Truncated(count) => self.note_truncated(position, count),
        };
        unpack(
            mappings,
            Some(mapping),
            text,
            request.context(),
            &mut on_unpacked,
        );
    }

    /// `hash` is equal for equal items.
    fn read_item(&mut self, position: usize, item: &BodyItem<'_>, hash: u64) {
        let sender = self.mapping.slot.agent.text(item);
        let sender = sender.map(|name| name.map(Cow::into_owned));
        let agent = agent_of(self.mapping, &sender, self.request);
        let sender = sender.ok().flatten();
        let objects = match objects_of(self.mapping, item, self.request) {
            Ok(objects) => objects,
            // Nobody would see the count of a record whose agent is not known.
            Err(NoVote::Unjudged(cause)) if let Err(why) = &agent => {
                return self.refuse(format!("{cause}, and {why}"));
            }
            Err(why) => return self.add_outcome(item, &agent, None, Err(why)),
        };
        if let (Some(cause), Ok(agent)) = (objects.warning, &agent) {
            self.warn(agent, cause);
        }
        for object in &objects.all {
            let mut vote = self.vote(item, object, &agent);
            if let Ok(vote) = &mut vote {
                self.identify(vote, hash);
                self.note_voter(position, vote.agent());
            }
            self.add_outcome(item, &agent, sender.as_deref(), vote);
        }
    }

    fn note_voter(&mut self, position: usize, agent: &str) {
        let known = self.first_voter.as_ref();
        if known.is_none_or(|(known, _)| *known != position) {
            self.first_voter = Some((position, agent.to_owned()));
        }
    }

    /// `sender` is the agent that the item itself names.
    fn add_outcome(
        &mut self,
        item: &BodyItem<'_>,
        agent: &Result<String, String>,
        sender: Option<&str>,
        vote: Result<Vote, NoVote>,
    ) {
        let agent = agent
            .as_deref()
            .ok()
            .filter(|_| !matches!(vote, Err(NoVote::Refused(_))));
        let sender = sender.filter(|_| vote.is_ok());
        if let Some(agent) = agent {
            self.note_doubts(agent, item, &vote);
        }
        let vote = vote.and_then(|vote| self.unless_visitor(vote));
        let cause = vote.as_ref().err().and_then(NoVote::skip_cause);
        self.inconclusive += usize::from(cause.is_some());
        if let Some(agent) = agent {
            self.skips.note(
                agent,
                &self.mapping.deciding_fields,
                item.present.get(),
                cause,
            );
            if cause.is_none() {
                self.speakers.add(agent, sender.map(str::to_owned));
            }
        }
        self.add(vote);
    }

    /// By default, an ordinary request counts only if its client is busy.
    fn unless_visitor(&mut self, mut vote: Vote) -> Result<Vote, NoVote> {
        if !self.request.counts_busy_clients(self.mapping) {
            return Ok(vote);
        }
        let senders = &self.hooks.senders;
        if let Some(cause) = senders.mark_if_busy(&mut vote, self.request.arrived_ms) {
            self.warn(vote.agent(), cause);
        }
        match &mut vote.event {
            Some(event) if !event.is_attack && !event.is_of_busy_client => {
                Err(NoVote::skipped(event.doubt.take()))
            }
            _ => Ok(vote),
        }
    }

    fn vote(
        &mut self,
        item: &BodyItem<'_>,
        object: &NamedObject<'_>,
        agent: &Result<String, String>,
    ) -> Result<Vote, NoVote> {
        let hooks = self.hooks;
        let reading = Reading {
            terms: &hooks.mappings.terms,
            settings: &hooks.settings,
            alerts: &hooks.alerts,
            repeats: &hooks.repeats,
            senders: &hooks.senders,
            request: self.request,
            mapping: self.mapping,
            item,
            object,
            agent,
            warn: &mut |cause| self.warn(agent.as_deref().unwrap_or_default(), cause),
        };
        reading.vote()
    }

    fn read_message(&mut self) {
        let line = Err(NoVote::Message);
        if let Ok(agent) = agent_of(self.mapping, &Ok(None), self.request) {
            self.note_line(&agent, &line);
        }
        self.inconclusive += 1;
        self.add(line);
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
        // A refusal would be too much: an application's own 403 is unclear, and is no lost report.
        if let Err(NoVote::Unclear(why)) = vote {
            self.warn(agent, WarningCause::Unclear(why.clone()));
        }
        if self.mapping.has_events() {
            self.note_line(agent, vote);
        }
        // Items without a vote count too, so that a heartbeat shows the mistake before the first outage.
        if let Some(server) = server_of(self.mapping, item)
            && let Some(cause) = self.hooks.senders.note_server(agent, server, self.request)
        {
            self.warn(agent, cause);
        }
    }

    fn note_line(&mut self, agent: &str, line: &Result<Vote, NoVote>) {
        let senders = &self.hooks.senders;
        if let Some(cause) = senders.note_line(agent, line, self.request.arrived_ms) {
            self.warn(agent, cause);
        }
    }

    /// The sender has left `count` items out of the value at `position`.
    fn note_truncated(&mut self, position: usize, count: u64) {
        let voter = self
            .first_voter
            .take()
            .filter(|(known, _)| *known == position);
        let agent = voter.map(|(_, agent)| agent);
        let agent = agent.or(agent_of(self.mapping, &Ok(None), self.request).ok());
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

    fn add(&mut self, mut vote: Result<Vote, NoVote>) {
        if let Err(NoVote::Refused(why)) = &mut vote {
            *why = without_secrets(why).into_owned();
        }
        if self.mapping.has_repeats() {
            self.digest.add(&vote);
        }
        (self.on_vote)(vote);
        self.count += 1;
    }

    fn refuse(&mut self, why: String) {
        self.add(Err(NoVote::Refused(why)));
    }

    fn finish(self) -> MappedBody {
        let mut warnings: Vec<_> = self.warnings.into_values().collect();
        warnings.sort_by_key(|(index, _)| *index);
        MappedBody {
            warnings,
            speakers: self.speakers,
            digest: self.digest,
            skips: self.skips,
            is_inconclusive: self.inconclusive > 0 && self.inconclusive == self.count,
        }
    }
}
