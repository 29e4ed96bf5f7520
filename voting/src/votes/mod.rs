//! The latest report of each agent of one object, in a single buffer.
//!
//! Layout: an index of the votes, then the votes sorted by agent id, in the same format as in the stored row. Each vote
//! has a head with its numbers (`VoteHead`) and the original report. Reports of one object usually start with the same
//! bytes (frame and object id), so this common prefix is stored only once. The agent id is not stored separately if it
//! is part of the report.

use std::cmp::Ordering;

use common::kafka::LARGEST_RECORD_BYTES;
use packed::{COUNTED, MAX_HEAD_BYTES, VoteHead};
use streams::store::hash_index::to_u32;

pub(crate) mod checks;
pub mod first_report;
mod opinion;
pub(crate) mod pace;
pub(crate) mod packed;
pub(crate) mod past;
pub(crate) mod row_part;
pub(crate) mod validity;
mod value;

pub use opinion::{AnyTally, Decision, Measurement, Opinion, Tally};
pub(crate) use pace::Pace;
pub use past::MAX_LATENESS_MS;
pub(crate) use validity::{Lifetimes, Validity};
pub(crate) use value::StoredValue;

/// Maximum size of all fresh reports about an object, in bytes. It ensures that the object's row and its published state,
/// which has the votes too, fit into a Kafka record.
pub(crate) const MAX_VOTES_BYTES: usize = LARGEST_RECORD_BYTES / 2;

/// Maximum length of the common prefix, in bytes.
const MAX_PREFIX_BYTES: usize = 1_000;
/// Upper limit for the size of a vote in a row, in bytes, without the report and the agent id. In a published state, a
/// vote without the agent id takes less than twice this size.
const VOTE_BYTES: usize = 64;
/// Up to this number of votes, a linear scan of the fingerprints is faster than a binary search.
const MAX_SCANNED: usize = 32;

/// Panic message; votes in memory are always valid, because they were written by this code or checked when the row was
/// read.
const VALID: &str = "a vote that was written here, or read before";

/// The latest report of one agent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredVote<'v> {
    /// Id of the agent.
    pub(crate) agent: &'v [u8],
    /// When the agent made the observation, in ms since 1970.
    pub(crate) observed_at_ms: i64,
    /// Sequence number of the report.
    pub(crate) sequence: i64,
    /// What the agent has voted for.
    pub(crate) verdict: StoredValue,
    /// Weight of the vote.
    pub(crate) weight: u32,
    /// Is the vote in the tally?
    pub(crate) counted: bool,
    /// The pace at which the agent repeats it.
    pub(crate) pace: Pace,
    /// The original report in two parts: the common prefix and the rest.
    pub(crate) report: [&'v [u8]; 2],
}

impl<'v> StoredVote<'v> {
    /// Rows with other ids than UTF-8 are refused.
    pub(crate) fn agent_id(&self) -> &'v str {
        str::from_utf8(self.agent).unwrap_or_default()
    }

    /// See [`VoteHead::expiry_ms`].
    #[inline(always)]
    pub(crate) fn expiry_ms(&self, lifetimes: &Lifetimes) -> i64 {
        lifetimes.expiry_ms(Validity::Freshness, self.pace, self.observed_at_ms)
    }

    /// Replaces the content of `out` by the original report.
    #[inline]
    pub(crate) fn copy_report_to(&self, out: &mut Vec<u8>) {
        out.clear();
        for part in self.report {
            out.extend_from_slice(part);
        }
    }

    /// Upper limit for the size of a vote with this report in a row, in bytes.
    pub(crate) fn estimate(agent_id: &str, report: &[u8]) -> usize {
        agent_id.len() + report.len() + VOTE_BYTES
    }

    /// Upper limit for the size of this vote in a row, in bytes.
    pub(crate) fn estimated_bytes(&self) -> usize {
        self.agent.len() + self.report.map(<[u8]>::len).iter().sum::<usize>() + 2 * VOTE_BYTES
    }
}

impl VoteHead {
    /// When the vote expires, in ms since 1970, unless its agent has checks.
    #[inline(always)]
    pub(crate) fn expiry_ms(&self, lifetimes: &Lifetimes) -> i64 {
        lifetimes.expiry_ms(Validity::Freshness, self.pace, self.observed_at_ms)
    }

    /// What the vote has added to the tally; `None` if it does not count.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        self.counted.then_some(Ballot {
            verdict: self.verdict,
            weight: self.weight,
        })
    }
}

/// The arguments with which a vote was added to the tally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ballot {
    /// What the agent has voted for.
    pub(crate) verdict: StoredValue,
    /// Weight of the vote.
    pub(crate) weight: u32,
}

/// The offset of a vote after the index (upper three bytes), and the [`fingerprint`] of its agent id (lowest byte).
/// Little-endian.
type IndexEntry = [u8; ENTRY_BYTES];
const ENTRY_BYTES: usize = 4;
/// Upper limit for the offsets in the index, which have three bytes.
const MAX_BYTES: usize = 1 << 24;
const _: () = assert!(MAX_VOTES_BYTES < MAX_BYTES);
/// Only an object with at least this number of votes gets spare capacity when it grows.
const SPARE_FROM_VOTES: usize = 4;

/// The latest report of each agent, by agent id.
#[derive(Debug, Default)]
pub struct Votes {
    /// The index with spare entries, followed by the stored form: common prefix and votes.
    bytes: Vec<u8>,
    len: u32,
    capacity: u32,
    prefix: u16,
}

impl Votes {
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline(always)]
    fn index(&self) -> &[IndexEntry] {
        self.bytes[..self.len() * ENTRY_BYTES].as_chunks().0
    }

    /// Size of the index in bytes, including spare entries.
    #[inline(always)]
    fn index_bytes(&self) -> usize {
        self.capacity as usize * ENTRY_BYTES
    }

    #[inline(always)]
    fn stored(&self) -> &[u8] {
        &self.bytes[self.index_bytes()..]
    }

    /// All votes, sorted by agent id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = StoredVote<'_>> {
        let prefix = self.prefix();
        let mut votes = &self.stored()[prefix.len()..];
        // Inlined for the same reason as `head`.
        (0..self.len).map(
            #[inline(always)]
            move |_| read(&mut votes, prefix).expect(VALID),
        )
    }

    /// The head of the vote at this position.
    // Inlined, so that the compiler can remove the reads of numbers that the caller does not use.
    #[inline(always)]
    pub(crate) fn head(&self, position: usize) -> VoteHead {
        let at = at(self.index()[position]);
        VoteHead::read(&self.stored()[at..]).expect(VALID).0
    }

    /// Is any vote in the tally?
    #[inline(never)]
    pub(crate) fn has_counted(&self) -> bool {
        let mut index = self.index().iter();
        index.any(|entry| self.stored()[at(*entry)] & COUNTED != 0)
    }

    /// The vote at this position.
    pub(crate) fn get(&self, position: usize) -> StoredVote<'_> {
        read(
            &mut &self.stored()[self.start_of(position)..],
            self.prefix(),
        )
        .expect(VALID)
    }

    /// Removes the votes at these positions, which are sorted, and frees their memory.
    pub(crate) fn remove(&mut self, positions: &[usize]) {
        let kept = (0..self.len()).filter(|at| positions.binary_search(at).is_err());
        let len = self.len() - positions.len();
        if len == 0 {
            *self = Self::default();
            return;
        }
        let removed_bytes: usize = positions.iter().map(|at| self.len_of(*at)).sum();
        let mut bytes = Vec::with_capacity(len * ENTRY_BYTES + self.stored_bytes() - removed_bytes);
        bytes.resize(len * ENTRY_BYTES, 0);
        bytes.extend_from_slice(self.prefix());
        for (position, old) in kept.enumerate() {
            let entry = entry(
                bytes.len() - len * ENTRY_BYTES,
                self.agent_at(self.index()[old]),
            );
            bytes[position * ENTRY_BYTES..][..ENTRY_BYTES].copy_from_slice(&entry);
            bytes.extend_from_slice(&self.stored()[self.start_of(old)..self.start_of(old + 1)]);
        }
        self.bytes = bytes;
        self.len = to_u32(len);
        self.capacity = to_u32(len);
    }

    /// Marks a vote as removed from the tally.
    pub(crate) fn uncount(&mut self, position: usize) {
        let at = self.index_bytes() + at(self.index()[position]);
        self.bytes[at] &= !COUNTED;
    }

    /// Marks a vote as being in the tally again.
    pub(crate) fn recount(&mut self, position: usize) {
        let at = self.index_bytes() + at(self.index()[position]);
        self.bytes[at] |= COUNTED;
    }

    /// The position of an agent's vote: `Ok` if it exists, otherwise `Err` with the position for a new one.
    #[inline(always)]
    pub(crate) fn find(&self, agent_id: &str) -> Result<usize, usize> {
        let agent = agent_id.as_bytes();
        let index = self.index();
        if index.len() <= MAX_SCANNED {
            let fingerprint = fingerprint(agent);
            // A loop, because a program with two scenarios would not inline a closure.
            for (position, entry) in index.iter().enumerate() {
                if entry[0] == fingerprint && self.agent_at(*entry) == agent {
                    return Ok(position);
                }
            }
        }
        // Unlike the search of the standard library, this ends at the first hit.
        let mut low = 0;
        let mut high = index.len();
        while low < high {
            let middle = low.midpoint(high);
            match self.agent_at(index[middle]).cmp(agent) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    #[inline(always)]
    fn agent_at(&self, entry: IndexEntry) -> &[u8] {
        packed::agent(&self.stored()[at(entry)..]).expect(VALID)
    }

    #[inline(always)]
    fn prefix(&self) -> &[u8] {
        &self.stored()[..self.prefix.into()]
    }

    /// Approximate size of the votes in a row, in bytes.
    #[inline]
    pub(crate) fn stored_bytes(&self) -> usize {
        self.stored().len()
    }

    /// Loads the middle of the index into the CPU cache, because a search for an agent begins there (see
    /// [`Value::glance`](streams::task::processor::Value::glance)).
    pub(crate) fn glance(&self) -> usize {
        /// Size of a cache line, in bytes.
        const LINE: usize = 64;
        /// Number of cache lines to prefetch.
        const LINES: usize = 10;
        let begins = (self.len() * ENTRY_BYTES / 2).saturating_sub(LINES * LINE / 2);
        let lines = self.bytes[begins..].chunks(LINE).take(LINES);
        lines.fold(0, |sum, line| sum + usize::from(line[0]))
    }

    /// Allocated memory, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Upper limit for the size of all votes in a row, in bytes. It depends only on the votes.
    #[inline(always)]
    pub(crate) fn estimated_bytes(&self) -> usize {
        self.stored().len() + self.len() * VOTE_BYTES
    }

    /// Is there room for this report? Estimates the size of all votes in the object's stored row, and compares it with
    /// `limit`, in bytes. The estimate may be too high, but it depends only on the votes, so that all instances make
    /// the same decision.
    #[inline(always)]
    pub(crate) fn has_room(
        &self,
        position: Result<usize, usize>,
        agent_id: &str,
        report: &[u8],
        limit: usize,
    ) -> bool {
        let with_new = self.estimated_bytes() + StoredVote::estimate(agent_id, report);
        // Usually, the new vote fits even if the old one is not subtracted. So the size of the old vote is computed
        // only if needed.
        if with_new <= limit {
            return true;
        }
        let old = position.map_or(0, |at| self.len_of(at) + VOTE_BYTES);
        with_new - old <= limit
    }

    /// The offset of the vote at this position, or the end of the votes if there is none.
    #[inline(always)]
    fn start_of(&self, position: usize) -> usize {
        let entry = self.index().get(position);
        entry.map_or(self.stored().len(), |entry| at(*entry))
    }

    #[inline(always)]
    fn len_of(&self, position: usize) -> usize {
        self.start_of(position + 1) - self.start_of(position)
    }

    /// Stores a report as its agent's latest. `position` comes from [`Self::find`].
    pub(crate) fn put<V>(
        &mut self,
        position: Result<usize, usize>,
        opinion: &Opinion<'_, V>,
        verdict: StoredValue,
        counted: bool,
        pace: Pace,
        report: &[u8],
    ) {
        let agent = opinion.agent_id.as_bytes();
        let agent_at = within(report, agent);
        let is_first = self.len == 0;
        let prefix = match agent_at {
            _ if !is_first => self.prefix(),
            Some(at @ ..=MAX_PREFIX_BYTES) => &report[..at],
            _ => &[],
        };
        let has_prefix =
            agent_at.is_some_and(|at| at >= prefix.len()) && report.starts_with(prefix);
        let rest = if has_prefix {
            &report[prefix.len()..]
        } else {
            report
        };
        let agent_in_report = agent_at.is_some();
        let before = if agent_in_report { &[] } else { agent };
        let head = VoteHead {
            observed_at_ms: opinion.observed_at_ms,
            sequence: opinion.sequence,
            weight: opinion.weight,
            verdict,
            counted,
            pace,
            has_prefix,
            agent_in_report,
            agent_at: agent_at.map_or(0, |at| to_u32(at - (report.len() - rest.len()))),
            agent_len: to_u32(agent.len()),
            len: to_u32(before.len() + rest.len()),
        };
        let mut bytes = [0; MAX_HEAD_BYTES];
        let head_len = head.write(&mut bytes);
        let parts = [&bytes[..head_len], before, rest];
        let len = parts.map(<[u8]>::len).iter().sum();
        if is_first {
            let prefix = &report[..prefix.len()];
            self.reserve(prefix.len() + len);
            self.bytes.extend_from_slice(prefix);
            self.prefix = u16::try_from(prefix.len()).unwrap_or(0);
        }
        let at = self.resize_vote(position, len);
        if let Err(position) = position {
            self.insert(position, entry(at, agent));
        }
        let begins = self.index_bytes() + at;
        let mut to = &mut self.bytes[begins..];
        for part in parts {
            let (here, behind) = to.split_at_mut(part.len());
            here.copy_from_slice(part);
            to = behind;
        }
    }

    /// Makes space for exactly `len` bytes at `position`, by moving the votes after it. Returns the offset of this
    /// space.
    #[inline(always)]
    fn resize_vote(&mut self, position: Result<usize, usize>, len: usize) -> usize {
        let (at, old_len, next) = match position {
            Ok(position) => (self.start_of(position), self.len_of(position), position + 1),
            Err(position) => (self.start_of(position), 0, position),
        };
        if len != old_len {
            self.move_votes(position.is_err(), next, at..at + old_len, len);
        }
        at
    }

    /// Gives the bytes in `old` the length `len`, by moving the votes from the position `next` on.
    fn move_votes(&mut self, is_new: bool, next: usize, old: std::ops::Range<usize>, len: usize) {
        let at = old.start;
        let old_len = old.len();
        let more = len.saturating_sub(old_len);
        if self.bytes.capacity() - self.bytes.len() < more || is_new && self.len == self.capacity {
            self.reserve(more);
        }
        let begins = self.index_bytes() + at;
        let end = self.bytes.len();
        self.bytes.resize(end + more, 0);
        self.bytes.copy_within(begins + old_len..end, begins + len);
        self.bytes.truncate(end + len - old_len);
        let (index, _) =
            self.bytes[next * ENTRY_BYTES..self.len as usize * ENTRY_BYTES].as_chunks_mut();
        // Adds to the upper three bytes; the fingerprint in the lowest byte does not change.
        let further = to_u32(len).wrapping_sub(to_u32(old_len)) << 8;
        for entry in index {
            *entry = u32::from_le_bytes(*entry)
                .wrapping_add(further)
                .to_le_bytes();
        }
    }

    fn insert(&mut self, position: usize, entry: IndexEntry) {
        let begins = position * ENTRY_BYTES;
        let end = self.len() * ENTRY_BYTES;
        self.bytes.copy_within(begins..end, begins + ENTRY_BYTES);
        self.bytes[begins..begins + ENTRY_BYTES].copy_from_slice(&entry);
        self.len += 1;
    }

    /// Reallocates the buffer with room for one more vote of `more` bytes, and with spare capacity for half as many
    /// votes as it has now. An object with few votes gets none, because they are cheap to copy.
    fn reserve(&mut self, more: usize) {
        let index = &self.bytes[..self.len() * ENTRY_BYTES];
        let stored = self.stored();
        let half = match self.len() {
            ..SPARE_FROM_VOTES => 0,
            len => len / 2,
        };
        let capacity = self.len() + 1 + half;
        let spare = (half * more).min(stored.len() / 2);
        let mut bytes = Vec::with_capacity(capacity * ENTRY_BYTES + stored.len() + more + spare);
        bytes.extend_from_slice(index);
        bytes.resize(capacity * ENTRY_BYTES, 0);
        bytes.extend_from_slice(stored);
        self.bytes = bytes;
        self.capacity = to_u32(capacity);
    }

    /// Appends the stored form: the common prefix, the number of votes, then the [`VoteHead`] and body of each vote. The
    /// body has the agent id, if it is not part of the report, and the report without the common prefix.
    #[inline(always)]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (prefix, votes) = self.stored().split_at(self.prefix.into());
        packed::put_bytes(out, prefix);
        packed::put(out, self.len());
        out.extend_from_slice(votes);
    }

    /// Decodes the stored form, which is the rest of a row.
    pub(crate) fn decode(mut row: &[u8]) -> Result<Self, String> {
        let prefix = packed::bytes(&mut row)?;
        if prefix.len() > MAX_PREFIX_BYTES {
            return Err("the prefix is too long".into());
        }
        let count = packed::length(&mut row)?;
        if count > row.len() {
            return Err(packed::CUT_OFF.into());
        }
        if prefix.len() + row.len() >= MAX_BYTES {
            return Err("the votes are too long".into());
        }
        let index_bytes = count * ENTRY_BYTES;
        let mut bytes = Vec::with_capacity(index_bytes + prefix.len() + row.len());
        bytes.resize(index_bytes, 0);
        bytes.extend_from_slice(prefix);
        bytes.extend_from_slice(row);
        let mut last: Option<&[u8]> = None;
        for position in 0..count {
            let at = bytes.len() - index_bytes - row.len();
            let agent = read(&mut row, prefix).ok_or(packed::CUT_OFF)?.agent;
            if std::str::from_utf8(agent).is_err() {
                return Err("an agent's id is not UTF-8".into());
            }
            if last.replace(agent).is_some_and(|last| last >= agent) {
                return Err("votes are not in the order of their agents".into());
            }
            bytes[position * ENTRY_BYTES..][..ENTRY_BYTES].copy_from_slice(&entry(at, agent));
        }
        match row.len() {
            0 => Ok(Self {
                bytes,
                len: to_u32(count),
                capacity: to_u32(count),
                prefix: u16::try_from(prefix.len()).unwrap_or(0),
            }),
            left => Err(format!("{left} bytes are left over")),
        }
    }
}

/// Reads the first vote, and advances `votes` to the next one.
#[inline(always)]
fn read<'v>(votes: &mut &'v [u8], prefix: &'v [u8]) -> Option<StoredVote<'v>> {
    let (head, at) = VoteHead::read(votes)?;
    let (body, behind) = votes[at..].split_at_checked(head.len as usize)?;
    *votes = behind;
    let agent_at = head.agent_at as usize;
    let agent_len = head.agent_len as usize;
    let agent = body.get(agent_at..)?.get(..agent_len)?;
    let prefix = if head.has_prefix { prefix } else { &[] };
    let rest = if head.agent_in_report {
        body
    } else {
        &body[agent_len..]
    };
    Some(StoredVote {
        agent,
        observed_at_ms: head.observed_at_ms,
        sequence: head.sequence,
        verdict: head.verdict,
        weight: head.weight,
        counted: head.counted,
        pace: head.pace,
        report: [prefix, rest],
    })
}

fn entry(at: usize, agent: &[u8]) -> IndexEntry {
    assert!(at < MAX_BYTES, "votes are shorter: others are refused");
    (to_u32(at) << 8 | u32::from(fingerprint(agent))).to_le_bytes()
}

fn at(entry: IndexEntry) -> usize {
    (u32::from_le_bytes(entry) >> 8) as usize
}

/// A hash of an agent id, mainly of its end, because ids often start with the same bytes. It is never stored.
#[inline]
fn fingerprint(agent: &[u8]) -> u8 {
    let end = match agent.last_chunk::<8>() {
        Some(end) => u64::from_le_bytes(*end),
        None => agent
            .iter()
            .fold(0, |end, byte| end << 8 | u64::from(*byte)),
    };
    let mixed = (end ^ agent.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 56) as u8
}

/// Finds `part` in `whole`. No search is needed if `part` is borrowed from `whole`, which is nearly always the case.
#[inline]
fn within(whole: &[u8], part: &[u8]) -> Option<usize> {
    let at = (part.as_ptr() as usize).wrapping_sub(whole.as_ptr() as usize);
    if at.saturating_add(part.len()) <= whole.len() {
        return Some(at);
    }
    (0..whole.len()).find(|at| whole[*at..].starts_with(part))
}

#[cfg(test)]
mod tests;
