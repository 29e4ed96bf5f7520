//! Times in milliseconds since 1970.

/// The current time, in ms since 1970.
#[must_use]
pub fn now_ms() -> i64 {
    let since_1970 = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since_1970.as_millis()).unwrap_or(i64::MAX)
}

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

/// Parses a duration, such as `90s` or `1h 30m`, for a setting where minutes are more likely than months.
///
/// # Errors
/// The text is not a duration, or has the unit `M`, which `humantime` would read as months.
pub fn parse_duration(text: &str) -> anyhow::Result<std::time::Duration> {
    let mut units = text.split(|c: char| !c.is_alphabetic());
    anyhow::ensure!(
        units.all(|unit| unit != "M"),
        "the unit M is ambiguous: write m for minutes, or months"
    );
    Ok(humantime::parse_duration(text)?)
}

/// A smaller number is a duration without its unit, and not a time in ms since 1970.
const FIRST_DATE_MS: i64 = 1_000_000_000;

/// Reads a time as people write it: how long before `now_ms`, a date with its zone, or ms since 1970.
///
/// # Errors
/// Says how to write it.
pub fn moment(text: &str, now_ms: i64) -> Result<i64, String> {
    if let Ok(ms) = text.parse::<i64>() {
        return match other_unit(ms) {
            None if ms != 0 && ms < FIRST_DATE_MS => {
                Err(format!("it has no unit: write {ms}d or {ms}h"))
            }
            None => Ok(ms),
            Some(unit) => Err(format!(
                "it seems to be in {unit}: write it in milliseconds since 1970"
            )),
        };
    }
    if let Ok(ago) = parse_duration(text) {
        return Ok(now_ms.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)));
    }
    // In a query, a plus that is not percent-encoded arrives as a space.
    let with_plus = text
        .rsplit_once(' ')
        .map(|(time, offset)| format!("{time}+{offset}"));
    let mut spellings = [Some(text), with_plus.as_deref()].into_iter().flatten();
    let time = spellings.find_map(|text| text.parse::<jiff::Timestamp>().ok());
    time.map(jiff::Timestamp::as_millisecond).ok_or_else(|| {
        "write how long ago, such as 24h, or a time with its zone, such as 2026-03-01T22:00:00Z"
            .to_owned()
    })
}

/// [`moment`] at the present time, for a flag.
///
/// # Errors
/// Says how to write it.
pub fn moment_from_now(text: &str) -> Result<i64, String> {
    moment(text, now_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let now_ms = 1_772_402_400_000;
        let cases = [
            ("24h", Ok(now_ms - 86_400_000)),
            ("1h 30m", Ok(now_ms - 5_400_000)),
            ("1772402400000", Ok(now_ms)),
            ("2026-03-01T22:00:00Z", Ok(now_ms)),
            ("2026-03-01T23:00+01:00", Ok(now_ms)),
            ("2026-03-01T23:00:00 01:00", Ok(now_ms)),
            ("2026-03-01 17:00:00-05:00", Ok(now_ms)),
            ("1772402400", Err("seems to be in seconds")),
            ("2026-03-01T22:00:00", Err("with its zone")),
            ("0", Ok(0)),
            ("7", Err("write 7d or 7h")),
            ("5M", Err("such as 24h")),
            ("yesterday", Err("such as 24h")),
        ];
        for (text, expected) in cases {
            match (moment(text, now_ms), expected) {
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{found}"),
                (found, expected) => assert_eq!(found, expected.map_err(str::to_owned), "{text}"),
            }
        }
    }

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

    #[test]
    fn a_capital_m_is_neither_minutes_nor_months() {
        for (text, seconds) in [
            ("5m", Some(300)),
            ("1month", Some(2_630_016)),
            ("5M", None),
            ("1h 5 M", None),
            ("5M30s", None),
        ] {
            assert_eq!(
                parse_duration(text).ok().map(|time| time.as_secs()),
                seconds,
                "{text}"
            );
        }
    }
}
