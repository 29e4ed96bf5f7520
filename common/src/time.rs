//! Times in milliseconds since 1970.

/// Returns the unit of `time` if it is in seconds, microseconds or nanoseconds instead of milliseconds. Recognises dates
/// from 2001 to 2099.
#[must_use]
#[inline]
pub fn other_unit(time: i64) -> Option<&'static str> {
    let is_date = |seconds: i64| (1_000_000_000..4_102_444_800).contains(&seconds);
    match time {
        // Nearly all times are in milliseconds.
        1_000_000_000_000..4_102_444_800_000 => None,
        seconds if is_date(seconds) => Some("seconds"),
        micros if is_date(micros / 1_000_000) => Some("microseconds"),
        nanos if is_date(nanos / 1_000_000_000) => Some("nanoseconds"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_of_a_date_is_recognised() {
        let cases = [
            (1_769_860_800, Some("seconds")),
            (1_000_000_000, Some("seconds")),
            (1_769_860_800_000, None),
            (1_769_860_800_000_000, Some("microseconds")),
            (1_769_860_800_000_000_000, Some("nanoseconds")),
            (0, None),
            (60_000, None),
            (-1, None),
            (i64::MIN, None),
            (i64::MAX, None),
        ];
        for (time, expected) in cases {
            assert_eq!(other_unit(time), expected, "{time}");
        }
    }
}
