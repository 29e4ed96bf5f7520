//! Chooses where an instance begins to read the states topic for its watchers.
//!
//! It begins in the past, so that a watcher whose instance has ended can continue at this one. The first watcher waits until
//! these records are read, so their number is limited too.

use common::kafka::reader::{Positions, TopicReader};
use rdkafka::ClientConfig;

/// How far back the reading begins.
pub(super) const MAX_AGE_MS: i64 = 5 * 60 * 1_000;
/// The limit for all partitions together. It is more than twice the number of states that stay in memory, because the end of
/// each transaction also takes an offset.
const MAX_OFFSETS: i64 = 40_000;

/// Begins to read `topic` at `since_ms`, or later if too many records follow. Also returns the positions at which it begins.
pub(super) fn open(
    settings: &ClientConfig,
    topic: &str,
    since_ms: i64,
) -> anyhow::Result<(TopicReader, Positions)> {
    let reader = TopicReader::connect(settings, topic)?;
    let mut positions = reader.positions_since(since_ms)?;
    skip_oldest(&mut positions, &reader.stable_ends()?, MAX_OFFSETS);
    Ok((reader.follow(&positions)?, positions))
}

/// Moves `positions` forward, until at most `limit` offsets lie between them and their `ends`. Each partition gets an equal
/// share of the limit, and leaves what it does not need to the busier ones.
fn skip_oldest(positions: &mut Positions, ends: &[i64], limit: i64) {
    let mut partitions = Vec::from_iter(positions.values_mut().zip(ends));
    partitions.sort_by_key(|(position, end)| **end - **position);
    let mut offsets_left = limit;
    let mut partitions_left = i64::try_from(partitions.len()).unwrap_or(i64::MAX);
    for (position, end) in partitions {
        let share = offsets_left / partitions_left;
        *position = (*position).max(end - share);
        offsets_left -= (end - *position).max(0);
        partitions_left -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_busy_partitions_lose_their_oldest_records() {
        for (starts, ends, expected) in [
            ([0, 10, 20], [30, 40, 50], [0, 10, 20]),
            ([0, 0, 0], [1_000, 2_000, 3_000], [970, 1_970, 2_970]),
            ([0, 5, 7], [1_000, 15, 7], [920, 5, 7]),
            // An open transaction keeps the end before the start.
            ([0, 50, 0], [1_000, 10, 1_000], [955, 50, 955]),
        ] {
            let mut positions = Positions::from_iter((0..).zip(starts));
            skip_oldest(&mut positions, &ends, 90);
            assert_eq!(Vec::from_iter(positions.into_values()), expected);
        }
    }
}
