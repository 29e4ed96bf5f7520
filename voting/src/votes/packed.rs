//! The binary format of a vote's head, and of lengths in a row.
//!
//! A head consists of:
//!
//! 1. one byte each for the flags and the index of the verdict
//! 2. one byte with the lengths of the time and of the sequence number, four bits each
//! 3. the position of the agent id, its length, and the length of the body: one byte each, or four bytes each if one of
//!    them needs more
//! 4. the weight in four bytes, unless it is 1
//! 5. the vote as a double, if it is a number that the index does not stand for
//! 6. the [`Pace`] if one is known: in two bytes, or in six if it needs more
//! 7. the time and the sequence number, in as few bytes as possible
//!
//! All numbers are little-endian.

use super::{Pace, StoredValue};

/// Flag: the vote is in the tally.
pub(super) const COUNTED: u8 = 1;
const HAS_PREFIX: u8 = 1 << 1;
const AGENT_IN_REPORT: u8 = 1 << 2;
const WEIGHTED: u8 = 1 << 3;
const LONG: u8 = 1 << 4;
const NUMBER: u8 = 1 << 5;
const PACED: u8 = 1 << 6;
const LONG_PACE: u8 = 1 << 7;
/// Size of the first part of a head, in bytes: the flags, the verdict, and the lengths of the time and the sequence
/// number.
const FIXED: usize = 3;
/// Maximum length of a head, in bytes.
pub(super) const MAX_HEAD_BYTES: usize = FIXED + 3 * 4 + 4 + 6 + 3 * 8;

/// The numbers of a vote, and the structure of its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VoteHead {
    pub(crate) observed_at_ms: i64,
    pub(crate) sequence: i64,
    pub(crate) weight: u32,
    pub(crate) verdict: StoredValue,
    pub(crate) counted: bool,
    pub(crate) pace: Pace,
    /// Does the report start with the common prefix, which is not in the body?
    pub(super) has_prefix: bool,
    /// Is the agent id part of the report? Otherwise, the body starts with it.
    pub(super) agent_in_report: bool,
    /// Position of the agent id in the body.
    pub(super) agent_at: u32,
    pub(super) agent_len: u32,
    /// Length of the body, in bytes.
    pub(super) len: u32,
}

impl VoteHead {
    /// Writes the head to the start of `out` and returns its length.
    pub(super) fn write(&self, out: &mut [u8; MAX_HEAD_BYTES]) -> usize {
        let numbers = [self.agent_at, self.agent_len, self.len];
        let time_len = signed_len(self.observed_at_ms);
        let sequence_len = signed_len(self.sequence);
        let long = numbers.iter().any(|number| *number > u8::MAX.into());
        out[0] = flag_if(self.counted, COUNTED)
            | flag_if(self.has_prefix, HAS_PREFIX)
            | flag_if(self.agent_in_report, AGENT_IN_REPORT)
            | flag_if(self.weight != 1, WEIGHTED)
            | flag_if(self.verdict.number_bits.is_some(), NUMBER)
            | flag_if(!self.pace.is_none(), PACED)
            | flag_if(long, LONG);
        out[1] = self.verdict.index;
        out[2] = time_len | sequence_len << 4;
        let mut at = FIXED;
        let size = if long { 4 } else { 1 };
        for number in numbers {
            out[at..at + 4].copy_from_slice(&number.to_le_bytes());
            at += size;
        }
        if self.weight != 1 {
            out[at..at + 4].copy_from_slice(&self.weight.to_le_bytes());
            at += 4;
        }
        if let Some(bits) = self.verdict.number_bits {
            out[at..at + 8].copy_from_slice(&bits.to_le_bytes());
            at += 8;
        }
        if !self.pace.is_none() {
            out[at..at + 8].copy_from_slice(&self.pace.0.to_le_bytes());
            at += 2;
            if self.pace.0 > u16::MAX.into() {
                out[0] |= LONG_PACE;
                at += 4;
            }
        }
        for (number, len) in [
            (self.observed_at_ms, time_len),
            (self.sequence, sequence_len),
        ] {
            out[at..at + 8].copy_from_slice(&number.to_le_bytes());
            at += usize::from(len);
        }
        at
    }

    /// Reads a head from the start of `bytes`. Also returns its length.
    #[inline(always)]
    pub(super) fn read(bytes: &[u8]) -> Option<(Self, usize)> {
        let [flags, index, lens] = *bytes.first_chunk::<FIXED>()?;
        let (mut at, numbers) = if has_flag(flags, LONG) {
            let long = bytes.get(FIXED..)?.first_chunk::<12>()?;
            (
                FIXED + 12,
                [number_at(long, 0), number_at(long, 4), number_at(long, 8)],
            )
        } else {
            let short = bytes.get(FIXED..)?.first_chunk::<3>()?;
            (FIXED + 3, short.map(u32::from))
        };
        let [agent_at, agent_len, len] = numbers;
        let mut weight = 1;
        let mut verdict = StoredValue::from(index);
        // Most votes have neither, and so need only one test.
        if has_flag(flags, WEIGHTED | NUMBER) {
            if has_flag(flags, WEIGHTED) {
                weight = u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?);
                at += 4;
            }
            if has_flag(flags, NUMBER) {
                verdict.number_bits = Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
                at += 8;
            }
        }
        let mut pace = Pace::NONE;
        if has_flag(flags, PACED) {
            pace = Pace(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?).into());
            at += 2;
            if has_flag(flags, LONG_PACE) {
                pace.0 |= i64::from(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?)) << 16;
                at += 4;
            }
        }
        let observed_at_ms = signed(bytes.get(at..)?, lens & 15)?;
        at += usize::from(lens & 15);
        let sequence = signed(bytes.get(at..)?, lens >> 4)?;
        at += usize::from(lens >> 4);
        let head = Self {
            observed_at_ms,
            sequence,
            weight,
            verdict,
            counted: has_flag(flags, COUNTED),
            pace,
            has_prefix: has_flag(flags, HAS_PREFIX),
            agent_in_report: has_flag(flags, AGENT_IN_REPORT),
            agent_at,
            agent_len,
            len,
        };
        Some((head, at))
    }
}

#[inline(always)]
fn has_flag(flags: u8, flag: u8) -> bool {
    flags & flag != 0
}

#[inline(always)]
fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

/// Reads only the agent id of a vote.
#[inline(always)]
pub(super) fn agent(vote: &[u8]) -> Option<&[u8]> {
    let [flags, _, lens, agent_at, agent_len, _] = *vote.first_chunk::<6>()?;
    if flags & (LONG | WEIGHTED | NUMBER | LONG_PACE) != 0 {
        let (head, at) = VoteHead::read(vote)?;
        let body = vote.get(at..)?;
        return body
            .get(head.agent_at as usize..)?
            .get(..head.agent_len as usize);
    }
    let pace_len = 2 * usize::from(has_flag(flags, PACED));
    let piece_at = 6 + pace_len + usize::from(lens & 15) + usize::from(lens >> 4);
    let at = piece_at + usize::from(agent_at);
    vote.get(at..at + usize::from(agent_len))
}

/// The number of bytes for a signed number.
#[allow(clippy::cast_possible_truncation)]
fn signed_len(number: i64) -> u8 {
    let bits = 65 - (number ^ number >> 63).leading_zeros();
    bits.div_ceil(8) as u8
}

/// Reads a signed number of `len` bytes.
#[inline(always)]
fn signed(bytes: &[u8], len: u8) -> Option<i64> {
    let all = match bytes.first_chunk::<8>() {
        Some(all) => *all,
        // Fewer than eight bytes are left in the row.
        None => {
            let mut all = [0; 8];
            let here = bytes.get(..usize::from(len))?;
            let there = all.get_mut(..len.into())?;
            there.copy_from_slice(here);
            all
        }
    };
    let unused = 64_u32.checked_sub(u32::from(len) * 8)?;
    // `checked_shl` fails for a length of 0.
    let number = i64::from_le_bytes(all).checked_shl(unused)?;
    Some(number >> unused)
}

/// Appends a length in LEB128 format: seven bits per byte, lowest first.
#[allow(clippy::cast_possible_truncation)]
#[inline(always)]
pub(crate) fn put(out: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

/// Appends the length of `bytes`, and then `bytes`.
#[inline(always)]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Reads a length and advances `row`.
pub(crate) fn length(row: &mut &[u8]) -> Result<usize, String> {
    let mut length = 0;
    for shift in (0..usize::BITS).step_by(7) {
        let (byte, rest) = row.split_first().ok_or(CUT_OFF)?;
        *row = rest;
        length |= usize::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Ok(length);
        }
    }
    Err("a length in the row is too long".into())
}

/// Reads a length and the bytes, and advances `row`.
pub(crate) fn bytes<'r>(row: &mut &'r [u8]) -> Result<&'r [u8], String> {
    let len = length(row)?;
    let (bytes, rest) = row.split_at_checked(len).ok_or(CUT_OFF)?;
    *row = rest;
    Ok(bytes)
}

pub(crate) const CUT_OFF: &str = "the row is cut off";

#[inline(always)]
fn number_at(bytes: &[u8; 12], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_head_is_read_as_written(
            (time_shift, observed_at_ms) in (0..64_u32, any::<i64>()),
            (sequence_shift, sequence) in (0..64_u32, any::<i64>()),
            (weight, index, number_bits) in (prop_oneof![Just(1), any::<u32>()], any::<u8>(), any::<Option<u64>>()),
            (counted, has_prefix, agent_in_report) in any::<(bool, bool, bool)>(),
            numbers in prop_oneof![
                any::<[u8; 3]>().prop_map(|short| short.map(u32::from)),
                any::<[u32; 3]>(),
            ],
            (behind, pace) in (0..9_usize, prop_oneof![Just(0), 0..1_i64 << 16, 0..1_i64 << 48]),
        ) {
            let [agent_at, agent_len, len] = numbers;
            let head = VoteHead {
                observed_at_ms: observed_at_ms >> time_shift,
                sequence: sequence >> sequence_shift,
                weight,
                verdict: StoredValue { index, number_bits },
                counted,
                pace: Pace(pace),
                has_prefix,
                agent_in_report,
                agent_at,
                agent_len,
                len,
            };
            let mut written = [0; MAX_HEAD_BYTES];
            let end = head.write(&mut written);
            let mut row = written[..end].to_vec();
            row.resize(end + behind, 0xff);
            prop_assert_eq!(VoteHead::read(&row), Some((head, end)));
            for cut in 0..end {
                prop_assert_eq!(VoteHead::read(&written[..cut]), None, "cut at {}", cut);
            }
            let agent_at = end + agent_at as usize;
            let expected = row.get(agent_at..).and_then(|rest| rest.get(..agent_len as usize));
            prop_assert_eq!(agent(&row), expected);
        }

        #[test]
        fn reading_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            if let Some((_, end)) = VoteHead::read(&bytes) {
                prop_assert!(end <= bytes.len());
            }
        }
    }
}
