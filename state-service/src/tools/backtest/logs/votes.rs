//! The votes of all lines, in an order that does not depend on how the lines were dealt to files.

use anyhow::Result;
use mappings::{LoggedEvent, LoggedVote, RequestThreshold, Vote};
use serde::{Deserialize, Serialize};
use streams::store::sorted_runs::SortedRuns;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::sorted_file::{Records, Sorter};

/// This many bytes of votes are sorted in memory.
const RUN_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct VoteKey {
    observed_ms: i64,
    /// A hash of the request's id, or else of the whole vote. As bytes, hashes are read faster.
    request: [u8; 8],
    /// A part of the hash of the whole vote. It orders the lines about one request.
    content: u16,
    file: u32,
    /// These two are here so that a vote can be skipped without being decoded.
    is_attack: bool,
    has_unique_id: bool,
}

/// Which votes to decode. Most lines of an access log are harmless, so skipping them saves time.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    All,
    /// Attacks, and votes without an event.
    Attacks,
    AttacksAndSample(RequestThreshold),
}

impl Wanted {
    fn includes(self, is_attack: bool, id: u64) -> bool {
        match self {
            Self::All => true,
            Self::Attacks => is_attack,
            Self::AttacksAndSample(requests) => is_attack || requests.samples(id),
        }
    }
}

/// The votes of one chunk.
#[derive(Default)]
pub(super) struct VoteBatch {
    records: Records<VoteKey>,
    scratch: Vec<u8>,
}

impl VoteBatch {
    /// `site` is the canonical spelling of the vote's object.
    pub(super) fn push(&mut self, vote: &Vote, site: &str, file: usize) {
        self.scratch.clear();
        let content = vote.write_logged(site, &mut self.scratch);
        let request = match &vote.event {
            Some(event) if event.has_unique_id => {
                xxh3_64_with_seed(site.as_bytes(), event.details.id)
            }
            _ => content,
        };
        let event = vote.event.as_ref();
        let key = VoteKey {
            observed_ms: vote.observed_ms,
            request: request.to_le_bytes(),
            content: (content >> 48) as u16,
            file: file.try_into().unwrap_or(u32::MAX),
            is_attack: event.is_none_or(|event| event.is_attack),
            has_unique_id: event.is_some_and(|event| event.has_unique_id),
        };
        self.records.push(key, &self.scratch);
    }
}

pub(super) struct VoteSorter {
    sorter: Sorter<VoteKey>,
    time: Option<(i64, i64)>,
}

impl VoteSorter {
    pub(super) fn new() -> Self {
        Self {
            sorter: Sorter::new(RUN_BYTES),
            time: None,
        }
    }

    pub(super) fn add(&mut self, batch: &VoteBatch) -> Result<()> {
        for at_ms in batch.records.keys().map(|key| key.observed_ms) {
            let (first_ms, last_ms) = self.time.unwrap_or((at_ms, at_ms));
            self.time = Some((first_ms.min(at_ms), last_ms.max(at_ms)));
        }
        self.sorter.add(&batch.records)
    }

    pub(super) fn finish(self) -> Result<SortedVotes> {
        Ok(SortedVotes {
            file: self.sorter.finish()?,
            time: self.time,
        })
    }
}

pub(super) struct SortedVotes {
    file: SortedRuns<VoteKey>,
    /// The times of the first vote and of the last, in ms since 1970.
    pub(super) time: Option<(i64, i64)>,
}

pub(super) struct SortedVote<'v> {
    pub(super) logged: LoggedVote<'v>,
    /// The index of its file.
    pub(super) file: usize,
    /// The file of the previous vote, if both have the same content and no id.
    pub(super) equal_in: Option<usize>,
    /// Equal only for the lines about one request.
    pub(super) id: u64,
    /// Was an earlier line about the same request?
    is_repeat: bool,
}

impl SortedVote<'_> {
    /// The event, unless its request has been counted.
    pub(super) fn new_event(&self) -> Option<&LoggedEvent<'_>> {
        self.logged.event.as_ref().filter(|_| !self.is_repeat)
    }

    /// Equal for the events of one client. Without a client, each request is its own.
    pub(super) fn sender(&self) -> u64 {
        let client = self.logged.event.as_ref().and_then(|event| event.client);
        client.map_or(self.id, |client| xxh3_64(client.as_bytes()))
    }
}

impl SortedVotes {
    /// Passes the `wanted` votes to `visit`, the oldest first. Equal lines without an id are different requests, because a flood
    /// consists of them.
    pub(super) fn for_each(
        &self,
        wanted: Wanted,
        mut visit: impl FnMut(&SortedVote<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut previous = None;
        let mut previous_file = 0;
        let mut copies = 0;
        self.file.for_each(|key, bytes| {
            let request = Some((key.observed_ms, key.request));
            copies = if std::mem::replace(&mut previous, request) == request {
                copies + 1
            } else {
                0
            };
            let id = xxh3_64_with_seed(&key.request, if key.has_unique_id { 0 } else { copies });
            let earlier_file = std::mem::replace(&mut previous_file, key.file as usize);
            if !wanted.includes(key.is_attack, id) {
                return Ok(());
            }
            visit(&SortedVote {
                logged: postcard::from_bytes(bytes)?,
                file: key.file as usize,
                equal_in: (copies > 0 && !key.has_unique_id).then_some(earlier_file),
                id,
                is_repeat: key.has_unique_id && copies > 0,
            })
        })
    }
}
