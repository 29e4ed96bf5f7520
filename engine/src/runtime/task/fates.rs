//! What has become of the last reports of an agent, or on a partition. This code is pure, and times are in ms since 1970.

use std::collections::VecDeque;

/// The number of losses that are remembered.
const MAX_LOSSES: usize = 10;
/// Reports that are lost within this time count as one loss, so that a single bad batch does not look like a lasting
/// fault; in ms.
const SAME_LOSS_MS: i64 = 1_000;
/// Losses go on for at least this time after the last one, in ms.
const MIN_PAUSE_MS: i64 = 15_000;
/// Maximum length of a reason, in bytes.
const MAX_REASON_BYTES: usize = 300;

/// This many losses within this time are a pattern. Only programs of earlier releases use this.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct LossRate {
    pub losses: usize,
    pub within_ms: i64,
}

impl LossRate {
    #[must_use]
    pub const fn in_minutes(losses: usize, minutes: i64) -> Self {
        Self {
            losses,
            within_ms: minutes * 60_000,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Fates {
    /// When a report last counted.
    pub counted_ms: Option<i64>,
    /// Why the last lost report did not count.
    pub reason: String,
    /// The times of the last losses, the newest first.
    lost_ms: VecDeque<i64>,
    /// The number of losses since a report last counted.
    in_a_row: usize,
    /// The time of the first of these losses.
    losing_since_ms: Option<i64>,
}

impl Fates {
    pub fn counted(&mut self, now_ms: i64) {
        self.counted_ms = Some(now_ms);
        self.in_a_row = 0;
        self.losing_since_ms = None;
    }

    pub fn lost(&mut self, reason: &str, now_ms: i64) {
        // The clock may have been set back.
        self.lost_ms.retain(|at_ms| *at_ms <= now_ms + SAME_LOSS_MS);
        if self
            .lost_ms
            .front()
            .is_none_or(|at_ms| now_ms - at_ms >= SAME_LOSS_MS)
        {
            self.lost_ms.truncate(MAX_LOSSES - 1);
            self.lost_ms.push_front(now_ms);
            self.in_a_row += 1;
            self.losing_since_ms.get_or_insert(now_ms);
            reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].clone_into(&mut self.reason);
        }
    }

    /// When a report was last lost.
    #[must_use]
    pub fn last_lost_ms(&self) -> Option<i64> {
        self.lost_ms.front().copied()
    }

    /// The times of the first and the last loss since a report last counted.
    #[must_use]
    pub fn losses_in_a_row(&self) -> Option<(i64, i64)> {
        self.losing_since_ms.zip(self.last_lost_ms())
    }

    /// Were reports lost at this rate until `now_ms`? Other reports may have counted.
    #[must_use]
    pub fn loses_some(&self, rate: LossRate, now_ms: i64) -> bool {
        let first_ms = self.lost_ms.get(rate.losses - 1);
        first_ms.is_some_and(|at_ms| (-SAME_LOSS_MS..=rate.within_ms).contains(&(now_ms - at_ms)))
    }

    /// Do reports keep arriving at this rate, and none of them counts? The reports count as having stopped after a
    /// pause of 1.5 times the longest earlier pause.
    #[must_use]
    pub fn loses_all(&self, rate: LossRate, now_ms: i64) -> bool {
        let all = &self.lost_ms;
        if self.in_a_row.min(all.len()) < rate.losses
            || all[0] - all[rate.losses - 1] > rate.within_ms
        {
            return false;
        }
        let pause_ms = (1..rate.losses)
            .map(|at| all[at - 1] - all[at])
            .max()
            .unwrap_or(0);
        (-SAME_LOSS_MS..=MIN_PAUSE_MS.max(pause_ms * 3 / 2)).contains(&(now_ms - all[0]))
    }
}

#[test]
fn only_losses_that_go_on_without_a_counted_report_are_total() {
    let rate = LossRate {
        losses: 3,
        within_ms: 180_000,
    };
    // The seconds of the reports, negative for those that count.
    for (reports, now, expected) in [
        (&[1_i64][..], 2, (false, false)),
        (&[1, 1, 1, 1], 2, (false, false)),
        (&[1, 2, 3], 4, (true, true)),
        (&[1, 2, 3], 19, (true, false)),
        (&[1, 61, 121], 200, (false, true)),
        (&[1, 61, 121], 220, (false, false)),
        (&[1, 301, 601], 602, (false, false)),
        (&[1, 2, -3, 4], 5, (true, false)),
        (&[-1, 2, 3, 4], 5, (true, true)),
        (&[901, 902, 903], 5, (false, false)),
        (&[901, 2, 3, 4], 5, (true, true)),
    ] {
        let mut fates = Fates::default();
        for at in reports {
            match at {
                ..0 => fates.counted(-at * 1_000),
                _ => fates.lost("bad", at * 1_000),
            }
        }
        let found = (
            fates.loses_some(rate, now * 1_000),
            fates.loses_all(rate, now * 1_000),
        );
        assert_eq!(found, expected, "{reports:?} at {now}");
    }
}
