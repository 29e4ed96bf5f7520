//! The second measure of an attack: the number of requests within a minute. This code is pure.
//!
//! A check keeps at most 100 events. So for a threshold of N requests, only those whose hash falls into a share of 100/N become
//! events, and 100 of them make the vote. That needs no state in the hook, the edges add up, and a repeated batch changes little.
//! The count has a standard error of a tenth.

use std::num::NonZeroU32;

use common::schema::{
    CheckFields,
    events::{EventDetails, EventSummary},
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Reduced, events::keep_newest};
use crate::{
    mapping::Mapping,
    read::{
        per_site::PerSite,
        request::HookRequest,
        vote::{Event, Slot, Vote},
    },
};

/// Requests are counted within this time, in ms.
pub const REQUEST_WINDOW_MS: i64 = 60_000;
/// By default, this many pages of busy clients within a minute make a vote. The usual scanners stay below it.
const BUSY_THRESHOLD: NonZeroU32 = NonZeroU32::new(1_000).expect("it is not 0");
/// A flood of pages lasts until it has paused for this time, in ms. A crowd near a threshold crosses it again and again, and would
/// otherwise be many incidents. With a whole hour, each short flood would cause the notifier's reminder.
const PROLONGED_MS: i64 = 50 * 60_000;
/// What the subject of a mail calls the trouble.
const FLOOD: &str = "flood of requests";
const CHECK: &str = "requests";
/// A batch is small if the threshold is at least this multiple of its lines.
const SMALL_BATCH_PART: u32 = 10;
/// A longer line is taken for a wrapper around many.
const MAX_LINE_BYTES: usize = 4 << 10;

/// The number of requests within [`REQUEST_WINDOW_MS`] that make a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestThreshold(pub NonZeroU32);

impl RequestThreshold {
    /// The number of sampled requests that make a vote.
    pub fn needed(self) -> u8 {
        let threshold = u8::try_from(self.0.get()).unwrap_or(u8::MAX);
        threshold.min(CheckFields::MAX_EVENTS)
    }

    /// Does the sample decide whether this many `requests` make a vote? It does within three standard errors.
    pub fn is_uncertain_for(self, requests: u64) -> bool {
        let threshold = u64::from(self.0.get());
        threshold > self.needed().into() && 10 * requests.abs_diff(threshold) <= 3 * threshold
    }

    /// Bodies with the same id are repeats of each other.
    ///
    /// A flood from one client makes equal batches within each second. Large ones reach the threshold even if only one a second
    /// counts. Small ones do not, so their time of arrival tells them apart.
    pub(crate) fn batch_id(self, body: &str, arrived_ms: i64) -> u64 {
        let max_lines = (self.0.get() / SMALL_BATCH_PART).max(1) as usize;
        let lines = body.lines().take(max_lines + 1).count();
        let is_small = lines <= max_lines && body.len() <= lines * MAX_LINE_BYTES;
        let seed = if is_small { arrived_ms } else { 0 };
        xxh3_64_with_seed(body.as_bytes(), seed.cast_unsigned())
    }

    /// Is the request with this id in the sample? The summary of events counts by the same hash, and needs only the smallest ones. So
    /// its total is right even if most batches have no sampled request, and send nothing.
    pub fn samples(self, id: u64) -> bool {
        let scaled = u64::from(EventSummary::hash_of(id)) * u64::from(self.0.get());
        scaled < u64::from(self.needed()) << u32::BITS
    }
}

/// The requests that count towards a threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountedRequests {
    /// `requests=`
    All,
    /// `pages=`
    Pages,
    /// The default: the pages of [busy clients](crate::BusyClients).
    OfBusyClients,
}

/// Which requests count, and how many of them make a vote at each site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestRule {
    /// The number of requests within a minute that make a vote.
    pub thresholds: PerSite<NonZeroU32>,
    /// The requests that count towards that number.
    pub counted: CountedRequests,
}

impl RequestRule {
    /// Counts all requests.
    pub fn of_requests(threshold: NonZeroU32) -> Self {
        Self {
            thresholds: PerSite::all(threshold),
            counted: CountedRequests::All,
        }
    }

    /// Counts only the requests for pages.
    pub fn of_pages(thresholds: PerSite<NonZeroU32>) -> Self {
        Self {
            thresholds,
            counted: CountedRequests::Pages,
        }
    }

    /// Counts only the requests of busy clients.
    pub fn of_busy_clients() -> Self {
        Self {
            thresholds: PerSite::all(BUSY_THRESHOLD),
            counted: CountedRequests::OfBusyClients,
        }
    }

    /// The rule in the URL, or else the default for this kind of log.
    pub(crate) fn of_hook(mapping: &Mapping, request: &HookRequest<'_>) -> Option<Self> {
        let of_pages = request.given.pages.clone().map(Self::of_pages);
        let given = of_pages.or(request.given.requests.map(Self::of_requests));
        given.or_else(|| {
            request
                .counts_busy_clients(mapping)
                .then(Self::of_busy_clients)
        })
    }

    /// The threshold for this site.
    pub fn threshold_of(&self, site: &str) -> RequestThreshold {
        RequestThreshold(self.thresholds.of(site))
    }

    /// Its sample contains those of all sites.
    pub fn lowest_threshold(&self) -> RequestThreshold {
        RequestThreshold(self.thresholds.lowest())
    }

    /// The shortest time for which a vote lasts, in ms.
    pub fn prolonged_ms(&self) -> i64 {
        match self.counted {
            CountedRequests::All => 0,
            CountedRequests::Pages | CountedRequests::OfBusyClients => PROLONGED_MS,
        }
    }

    /// With `pages=`, attacks are prolonged like floods, so that both are one incident.
    pub fn prolong_attack(&self, attack: &mut Vote) {
        if self.counted == CountedRequests::Pages {
            self.prolong(attack);
        }
    }

    /// Lets an event be valid for the hold time. Without a window, a longer validity would lower the threshold.
    fn prolong(&self, vote: &mut Vote) {
        if let Some(event) = vote.event.as_ref().filter(|event| event.has_window) {
            let longer_ms = self.prolonged_ms().saturating_sub(event.within_ms).max(0);
            vote.valid_until_ms = vote.valid_until_ms.map(|ms| ms.saturating_add(longer_ms));
        }
    }

    fn counts(&self, event: &Event) -> bool {
        match self.counted {
            CountedRequests::All => true,
            CountedRequests::Pages => event.is_page(),
            CountedRequests::OfBusyClients => event.is_of_busy_client,
        }
    }

    /// The vote that a sampled request makes in the check for requests; `None` if `vote` is no event.
    pub fn vote_for(&self, vote: &Vote) -> Option<Vote> {
        let event = vote.event.as_ref()?;
        let mut details = EventDetails::default();
        details.id = event.details.id;
        details.rule = Some(FLOOD.to_owned());
        let shorter_ms = event.within_ms.saturating_sub(REQUEST_WINDOW_MS);
        let mut request = Vote {
            slot: Slot {
                object: vote.slot.object.clone(),
                agent: vote.slot.agent.clone(),
                check: Some(CHECK.to_owned()),
            },
            valid_until_ms: vote.valid_until_ms.map(|ms| ms.saturating_sub(shorter_ms)),
            event: Some(Event {
                needed: self.threshold_of(vote.object()).needed(),
                within_ms: REQUEST_WINDOW_MS,
                details,
                doubt: None,
                ..*event
            }),
            more_fields: vote.more_fields.clone(),
            ..*vote
        };
        self.prolong(&mut request);
        Some(request)
    }

    /// Counts the events of a chunk as requests, and leaves only the attacks in it.
    pub(super) fn take_sample(&self, chunk: &mut [Reduced]) -> Vec<Vote> {
        let sample = self.sample(chunk.iter().flatten().flatten());
        for place in chunk.iter_mut().flatten() {
            place.take_if(|vote| vote.event.as_ref().is_some_and(|event| !event.is_attack));
            place
                .iter_mut()
                .for_each(|attack| self.prolong_attack(attack));
        }
        sample
    }

    /// The votes in the check for requests that the events of a batch make. Those of each site and agent begin with the oldest.
    fn sample<'v>(&self, votes: impl Iterator<Item = &'v Vote>) -> Vec<Vote> {
        let counts = |vote: &&Vote| vote.event.as_ref().is_some_and(|event| self.counts(event));
        let mut requests = Vec::from_iter(votes.filter(counts));
        requests.sort_by_key(|vote| (&vote.slot.object, &vote.slot.agent, vote.observed_ms));
        let sites = requests
            .chunk_by(|a, b| a.slot.object == b.slot.object && a.slot.agent == b.slot.agent);
        sites.flat_map(|site| self.sample_site(site)).collect()
    }

    /// The first sampled request of a second carries the summary of all requests that no earlier one has covered.
    fn sample_site(&self, requests: &[&Vote]) -> Vec<Vote> {
        let threshold = self.threshold_of(requests[0].object());
        let is_sampled = |vote: &&Vote| {
            vote.details()
                .is_some_and(|details| threshold.samples(details.id))
        };
        let Some(last_sampled) = requests.iter().rposition(is_sampled) else {
            return Vec::new();
        };
        let mut votes = Vec::new();
        let mut covered = 0;
        let mut read = 0;
        for second in requests.chunk_by(|a, b| a.second() == b.second()) {
            read += second.len();
            let sampled = second.iter().copied().filter(is_sampled);
            let mut kept = Vec::from_iter(sampled.filter_map(|vote| self.vote_for(vote)));
            keep_newest(&mut kept, |vote| vote);
            if let Some(first) = kept.first_mut() {
                let end = if read > last_sampled {
                    requests.len()
                } else {
                    read
                };
                let details = requests[covered..end]
                    .iter()
                    .filter_map(|vote| vote.details());
                first.set_summary(&EventSummary::of_requests(details));
                covered = end;
            }
            votes.append(&mut kept);
        }
        votes
    }
}
