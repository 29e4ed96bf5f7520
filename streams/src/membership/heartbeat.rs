//! Decides when an instance writes its row, and which of these rows are heartbeats.

use std::{collections::BTreeMap, time::Duration};

use super::{
    InstanceRow, InstanceStatus, MAX_SUSPECTED_AFTER, PlanNumber, SUSPECTED_AFTER, TaskRow,
};

/// Time between two heartbeats.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// An instance that is meant to run alone sends one heartbeat in this many intervals. No standby waits to take over from it.
pub(crate) const LONE_INTERVALS: u32 = 8;

/// The row of this instance, and when it must be written next.
#[derive(Debug)]
pub(crate) struct OwnRow {
    /// A direct change of this row is written with the next heartbeat.
    pub(crate) row: InstanceRow,
    /// The value that [`InstanceRow::suspected_after`] should have.
    pub(crate) suspected_after: u32,
    /// See [`LONE_INTERVALS`].
    pub(crate) is_alone: bool,
    next_beat: Duration,
    has_changed: bool,
}

impl OwnRow {
    pub(crate) fn new(row: InstanceRow) -> Self {
        Self {
            row,
            suspected_after: SUSPECTED_AFTER,
            is_alone: false,
            next_beat: Duration::ZERO,
            has_changed: false,
        }
    }

    /// Changes what other instances wait for. Returns `true` if the row must be written at once.
    pub(crate) fn announce(
        &mut self,
        tasks: BTreeMap<u32, TaskRow>,
        closed_for: Option<PlanNumber>,
    ) -> bool {
        let closed_for = closed_for.unwrap_or(self.row.closed_for);
        let is_new = tasks != self.row.tasks || closed_for != self.row.closed_for;
        (self.row.tasks, self.row.closed_for) = (tasks, closed_for);
        self.has_changed |= is_new;
        is_new
    }

    /// Makes this row the last one of the process.
    pub(crate) fn leave(&mut self) {
        self.row.status = InstanceStatus::Left;
        self.announce(BTreeMap::new(), Some(PlanNumber::MAX));
    }

    /// The time until a row is due.
    pub(crate) fn due_in(&self, now: Duration) -> Duration {
        if self.has_changed {
            Duration::ZERO
        } else {
            self.next_beat.saturating_sub(now)
        }
    }

    /// Returns the row if it is due.
    ///
    /// Call this only while no row is in flight. Otherwise, heartbeats would pile up during an outage. They would then
    /// arrive together, without rows of other instances in between, and all other instances would seem absent.
    pub(crate) fn take_due(&mut self, now: Duration) -> Option<&InstanceRow> {
        if !self.due_in(now).is_zero() {
            return None;
        }
        self.has_changed = false;
        if now >= self.next_beat {
            // An instance that joins must not take the long pause for an absence.
            let (intervals, wanted) = if self.is_alone {
                (LONE_INTERVALS, MAX_SUSPECTED_AFTER)
            } else {
                (1, self.suspected_after)
            };
            self.next_beat = now + HEARTBEAT_INTERVAL * intervals;
            self.row.beat += 1;
            self.row.sent_ms = u64::try_from(now.as_millis()).unwrap_or(0);
            // Other instances go by the last row, while the lease may rest on an earlier one. If the number falls by at
            // most one with each heartbeat, no row allows an earlier takeover than the row before it.
            let least = self.row.suspected_after() - 1;
            self.row.suspected_after = Some(wanted.max(least));
        }
        Some(&self.row)
    }
}

#[test]
fn no_row_allows_an_earlier_takeover_than_the_one_before() {
    let mut own = OwnRow::new(InstanceRow::first("a-1", Vec::new()));
    let mut write = |ms, wanted| {
        own.suspected_after = wanted;
        own.announce(BTreeMap::new(), Some(ms));
        let row = own.take_due(Duration::from_millis(ms)).unwrap();
        (row.beat, row.sent_ms, row.suspected_after())
    };
    assert_eq!(write(1_000, 7), (1, 1_000, 7));
    assert_eq!(write(1_399, 4), (1, 1_000, 7), "not a heartbeat");
    assert_eq!(write(1_400, 4), (2, 1_400, 6));
    assert_eq!(write(1_900, 4), (3, 1_900, 5));
}

#[test]
fn a_lone_instance_beats_rarely_and_asks_for_a_long_lease() {
    let (mut own, mut now) = (
        OwnRow::new(InstanceRow::first("a-1", Vec::new())),
        Duration::ZERO,
    );
    for (is_alone, expected) in [(false, (4, 400)), (true, (16, 3_200)), (false, (15, 400))] {
        own.is_alone = is_alone;
        let suspected_after = own.take_due(now).unwrap().suspected_after();
        assert_eq!((suspected_after, own.due_in(now).as_millis()), expected);
        now += own.due_in(now);
    }
}
