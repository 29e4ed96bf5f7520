//! Reads records and rows in formats that are not written any more. Times are in ms since 1970.

use common::kafka::bookmark::Bookmark;

use super::clock::{MAX_GAP_MS, Tick};

/// Reads a tick that is an Avro datum instead of a header.
pub(super) fn tick_in_datum(datum: &[u8]) -> Option<Tick> {
    // Postcard encodes signed numbers and booleans as Avro does.
    let ((partition, issued_at_ms, repeats), rest) = postcard::take_from_bytes(datum).ok()?;
    rest.is_empty().then_some(Tick {
        partition,
        issued_at_ms,
        repeats,
        copied_until_ms: None,
        missing_since_ms: None,
    })
}

/// The time at which a partition goes on if its last commit has not written the row of the clock. Such a commit went by the wall
/// clock, and the bookmark of its `last` record has that time.
pub(super) fn time_without_clock_row(last: Option<Bookmark>, wall_ms: i64) -> i64 {
    let read_ms = last.map_or(wall_ms, |last| last.read_at_ms);
    // Timers may have fired while the next record was on its way. The record must not get an earlier time than these timers.
    let fired_ms = read_ms.saturating_add(MAX_GAP_MS).min(wall_ms);
    fired_ms.max(read_ms)
}
