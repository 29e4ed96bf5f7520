//! What has become of the last reports of an agent, or on a partition. This code is pure, and times are in ms since 1970.

/// Reports that are lost within this time count as one loss, so that a single bad batch does not look like a lasting
/// fault; in ms.
const SAME_LOSS_MS: i64 = 1_000;
/// Losses that are less far apart than this are one series, even if reports count between them; in ms.
const SAME_SERIES_MS: i64 = 3_600_000;
/// Maximum length of a reason, in bytes.
const MAX_REASON_BYTES: usize = 300;

/// Whether the latest records have counted, or were lost.
#[derive(Debug, Clone, Default)]
pub struct Fates {
    /// When a report last counted.
    pub counted_ms: Option<i64>,
    /// Why the last lost report did not count.
    pub reason: String,
    last_lost_ms: Option<i64>,
    /// The time of the first loss since a report last counted.
    losing_since_ms: Option<i64>,
    /// The time from the first to the last loss of the latest series, in ms.
    pub series_ms: i64,
}

impl Fates {
    /// Notes a record that has counted, which ends a series of losses.
    pub fn counted(&mut self, now_ms: i64) {
        self.counted_ms = Some(now_ms);
        self.losing_since_ms = None;
    }

    /// Notes a record that was lost.
    pub fn lost(&mut self, reason: &str, now_ms: i64) {
        // The clock may have been set back.
        let is_same_loss = |at_ms: i64| (-SAME_LOSS_MS..SAME_LOSS_MS).contains(&(now_ms - at_ms));
        if !self.last_lost_ms.is_some_and(is_same_loss) {
            self.series_ms = match self.last_lost_ms.map(|at_ms| now_ms - at_ms) {
                Some(gap_ms @ 0..SAME_SERIES_MS) => self.series_ms + gap_ms,
                _ => 0,
            };
            self.last_lost_ms = Some(now_ms);
            self.losing_since_ms.get_or_insert(now_ms);
            reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].clone_into(&mut self.reason);
        }
    }

    /// When a report was last lost.
    #[must_use]
    pub fn last_lost_ms(&self) -> Option<i64> {
        self.last_lost_ms
    }

    /// The times of the first and the last loss since a report last counted.
    #[must_use]
    pub fn losses_in_a_row(&self) -> Option<(i64, i64)> {
        self.losing_since_ms.zip(self.last_lost_ms)
    }
}

#[test]
fn a_row_of_losses_ends_with_a_counted_report() {
    // The ms of the reports, negative for those that count.
    for (reports, expected) in [
        (&[1_i64, 500, 900][..], Some((1, 1))),
        (&[1, 2_000, 3_000], Some((1, 3_000))),
        (&[1, 2_000, -3_000], None),
        (&[1, -2_000, 3_000], Some((3_000, 3_000))),
        (&[9_000, -9_001, 2_000], Some((2_000, 2_000))),
    ] {
        let mut fates = Fates::default();
        for at_ms in reports {
            match at_ms {
                ..0 => fates.counted(-at_ms),
                _ => fates.lost("bad", *at_ms),
            }
        }
        assert_eq!(fates.losses_in_a_row(), expected, "{reports:?}");
    }
}
