//! Decides which partition is read if several are far behind. These partitions take turns.
//!
//! Reading all of them together would make their objects evict each other from the caches. With one partition at a
//! time, more objects stay cached. Also, more changes of the same object fall into one epoch, and cost one row. The
//! last partition catches up as early as without turns, and the others catch up earlier.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::{Duration, Instant},
};

/// A partition with at least this many unread records is far behind.
const FAR_BEHIND: i64 = 60_000;
/// A partition whose turn has ended is nearly done when it has fewer unread records than this.
const NEARLY_DONE: i64 = 1_000;
/// Maximum length of a turn, so that no partition is paused for long.
const MAX_TURN: Duration = Duration::from_secs(10);

/// Gives turns to partitions that are far behind.
#[derive(Debug, Default)]
pub(super) struct CatchUpScheduler {
    reading: Option<(u32, Instant)>,
    /// The partition whose turn has just ended. It is read beside the current one until it is nearly done.
    leaving: Option<u32>,
    paused: BTreeSet<u32>,
}

impl CatchUpScheduler {
    /// Chooses the partition whose turn it is, and pauses all others that are far behind. `lags` has the number of
    /// unread records of each partition. Returns `true` when the partition of the previous turn is nearly done, paused
    /// or revoked, so that it delivers few more records for now.
    pub(super) fn choose(&mut self, lags: &BTreeMap<u32, i64>, now: Instant) -> bool {
        let far = lags.iter().filter(|(_, lag)| **lag >= FAR_BEHIND);
        let mut far: BTreeSet<u32> = far.map(|(partition, _)| *partition).collect();
        let before = self.reading;
        let goes_on = before.filter(|(partition, since)| {
            far.contains(partition) && now.saturating_duration_since(*since) < MAX_TURN
        });
        self.reading = goes_on.or_else(|| {
            let last = before.map_or(0, |(partition, _)| partition);
            let behind = far.range((Bound::Excluded(last), Bound::Unbounded));
            let next = behind.chain(&far).next()?;
            Some((*next, now))
        });
        if let Some((partition, _)) = self.reading {
            far.remove(&partition);
        }
        self.paused = far;
        if let Some((partition, _)) = before
            && self.reading != before
        {
            self.leaving = Some(partition);
        }
        self.leaving
            .take_if(|partition| {
                self.paused.contains(partition)
                    || lags.get(partition).is_none_or(|lag| *lag < NEARLY_DONE)
            })
            .is_some()
    }

    /// Must this partition wait for its turn?
    pub(super) fn is_paused(&self, partition: u32) -> bool {
        self.paused.contains(&partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(
        turns: &mut CatchUpScheduler,
        lags: &[(u32, i64)],
        now: Instant,
    ) -> (Option<u32>, Vec<u32>) {
        let _over = turns.choose(&lags.iter().copied().collect(), now);
        let paused = lags.iter().map(|(partition, _)| *partition);
        let paused = paused
            .filter(|partition| turns.is_paused(*partition))
            .collect();
        (turns.reading.map(|(partition, _)| partition), paused)
    }

    #[test]
    fn partitions_that_are_far_behind_take_turns() {
        let mut turns = CatchUpScheduler::default();
        let now = Instant::now();
        let mut choose = |lags: &[(u32, i64)], seconds| {
            let now = now + Duration::from_secs(seconds);
            chosen(&mut turns, lags, now)
        };
        let far = FAR_BEHIND;
        let near = FAR_BEHIND - 1;
        // A single partition that is far behind pauses no other, and partitions that are not far behind are never
        // paused.
        assert_eq!(choose(&[], 0), (None, vec![]));
        assert_eq!(choose(&[(0, near), (3, far), (7, 0)], 0), (Some(3), vec![]));
        // A turn ends when its partition is no longer far behind.
        let lags = [(0, far), (3, far), (7, far), (9, near)];
        assert_eq!(choose(&lags, 1), (Some(3), vec![0, 7]));
        assert_eq!(choose(&lags, 9), (Some(3), vec![0, 7]));
        let lags = [(0, far), (3, near), (7, far), (9, near)];
        assert_eq!(choose(&lags, 9), (Some(7), vec![0]));
        // A turn also ends after its maximum length.
        assert_eq!(choose(&lags, 18), (Some(7), vec![0]));
        assert_eq!(choose(&lags, 19), (Some(0), vec![7]));
        assert_eq!(choose(&lags, 29), (Some(7), vec![0]));
        // One partition was revoked; the other is the last one that is far behind.
        assert_eq!(choose(&[(0, far), (3, near)], 30), (Some(0), vec![]));
        assert_eq!(choose(&[(0, far), (3, near)], 50), (Some(0), vec![]));
        assert_eq!(choose(&[(0, near)], 51), (None, vec![]));
    }
    #[test]
    fn a_turn_ends_when_its_partition_is_nearly_done() {
        let mut turns = CatchUpScheduler::default();
        let now = Instant::now();
        let mut over = |lags: &[(u32, i64)], seconds| {
            let now = now + Duration::from_secs(seconds);
            turns.choose(&lags.iter().copied().collect(), now)
        };
        assert!(!over(
            &[(3, FAR_BEHIND), (7, FAR_BEHIND), (9, FAR_BEHIND)],
            0
        ));
        // Partition 3 is read beside the next partition until it is nearly done. That moment is reported once.
        assert!(!over(
            &[(3, FAR_BEHIND - 1), (7, FAR_BEHIND), (9, FAR_BEHIND)],
            1
        ));
        assert!(!over(
            &[(3, NEARLY_DONE), (7, FAR_BEHIND), (9, FAR_BEHIND)],
            1
        ));
        assert!(over(
            &[(3, NEARLY_DONE - 1), (7, FAR_BEHIND), (9, FAR_BEHIND)],
            1
        ));
        assert!(!over(
            &[(3, NEARLY_DONE - 1), (7, FAR_BEHIND), (9, FAR_BEHIND)],
            1
        ));
        // The maximum length of the turn is reached: the partition is paused with records left.
        assert!(over(&[(3, 0), (7, FAR_BEHIND), (9, FAR_BEHIND)], 11));
        // Partition 9 was revoked during its turn, so it delivers no more records. Only partition 7 is left. The end of
        // its turn is reported when it is nearly done.
        assert!(over(&[(7, FAR_BEHIND)], 12));
        assert!(!over(&[(7, NEARLY_DONE)], 13));
        assert!(over(&[(7, 0)], 13));
        assert!(!over(&[(7, 0)], 14));
    }
}
