//! Reads a time in the spellings that tools and logs use.

use std::ops::RangeInclusive;

use jiff::{
    Timestamp,
    civil::DateTime,
    fmt::{rfc2822, strtime},
    tz::{Offset, TimeZone},
};

/// The years from 1980 to 2200, in ms since 1970. Another year shows a wrong unit or format, or a clock that was never set.
pub(crate) const PLAUSIBLE_MS: RangeInclusive<i64> = 315_532_800_000..=7_289_654_400_000;

/// Formats beside ISO 8601 and RFC 2822. A number can lack its leading zero, and a space can be left out.
const FORMATS: [&str; 12] = [
    // Access logs, and HAProxy.
    "%d/%b/%Y:%H:%M:%S%.f %z",
    "%d/%b/%Y:%H:%M:%S%.f",
    // Go, databases and appliances.
    "%Y-%m-%d %H:%M:%S%.f %z",
    "%Y-%m-%d %H:%M:%S%.f %:z",
    "%Y-%m-%dT%H:%M:%S%.f %z",
    "%Y-%m-%dT%H:%M:%S%.f %:z",
    "%Y-%m-%d %H:%M:%S%.f",
    // `ctime`, nginx's error log, and Suricata's fast.log.
    "%a %b %d %H:%M:%S%.f %Y",
    "%Y/%m/%d %H:%M:%S%.f",
    "%m/%d/%Y-%H:%M:%S%.f",
    // American ones. Without AM or PM, the day could be first.
    "%m/%d/%Y %I:%M:%S%.f %p",
    "%b %d, %Y %I:%M:%S%.f %p",
];

/// Formats with a short year. Snort 2 writes it last, and Snort 3 first.
const SHORT_YEAR_FORMATS: [&str; 4] = [
    "%m/%d/%y-%H:%M:%S%.f",
    "%y/%m/%d-%H:%M:%S%.f",
    "%m/%d/%y %I:%M:%S%.f %p",
    "%m/%d/%y, %I:%M:%S%.f %p",
];

/// The formats of syslog and of Snort, which have no year. We put one before them.
const YEARLESS_FORMATS: [&str; 2] = ["%Y %b %d %H:%M:%S%.f", "%Y %m/%d-%H:%M:%S%.f"];

/// Is this 1970 or the beginning of the year 1, in any zone? Programs write them for a time that is not set.
pub(crate) fn is_unset(at_ms: i64) -> bool {
    const YEAR_ONE_MS: i64 = -62_135_596_800_000;
    const DAY_MS: i64 = 86_400_000;
    (-DAY_MS..=0).contains(&at_ms) || at_ms.abs_diff(YEAR_ONE_MS) <= DAY_MS.unsigned_abs()
}

/// A time in ms since 1970. Without a zone, it is in UTC. If the year is missing or ambiguous, it is the one that is nearest to `now_ms`.
pub fn parse(text: &str, now_ms: i64) -> Option<i64> {
    let text = text.trim().trim_matches(['[', ']']);
    if let Ok(number) = text.parse::<f64>() {
        return of_number(number);
    }
    // Trying another format first would double the cost of a line of an access log.
    let is_of_access_log = text.as_bytes().get(2) == Some(&b'/');
    let time = is_of_access_log
        .then(|| parse_format(text, FORMATS[0]))
        .flatten()
        .or_else(|| text.parse().ok())
        .or_else(|| {
            nearest(
                SHORT_YEAR_FORMATS.map(|format| parse_format(text, format)),
                now_ms,
            )
        })
        .or_else(|| {
            FORMATS
                .into_iter()
                .find_map(|format| parse_format(text, format))
        })
        .or_else(|| in_utc(text.strip_suffix(" UTC").unwrap_or(text).parse().ok()?))
        .or_else(|| rfc2822::DateTimeParser::new().parse_timestamp(text).ok())
        .or_else(|| parse_without_year(text, now_ms));
    time.map(Timestamp::as_millisecond)
}

/// Reads a time such as syslog's `Jan 31 22:00:00`, in the year that puts it closest to `now_ms`.
fn parse_without_year(text: &str, now_ms: i64) -> Option<Timestamp> {
    let year = Offset::UTC
        .to_datetime(Timestamp::from_millisecond(now_ms).ok()?)
        .year();
    let with_years = (year - 1..=year + 1).map(|year| format!("{year} {text}"));
    let readings =
        with_years.flat_map(|text| YEARLESS_FORMATS.map(|format| parse_format(&text, format)));
    nearest(readings, now_ms)
}

fn nearest(
    readings: impl IntoIterator<Item = Option<Timestamp>>,
    now_ms: i64,
) -> Option<Timestamp> {
    let all = readings.into_iter().flatten();
    all.min_by_key(|time| time.as_millisecond().abs_diff(now_ms))
}

fn parse_format(text: &str, format: &str) -> Option<Timestamp> {
    let (time, length) = strtime::BrokenDownTime::parse_prefix(format, text).ok()?;
    // Go writes the name of the zone after its offset.
    let is_whole =
        length == text.len() || time.offset().is_some() && text.as_bytes()[length] == b' ';
    time.offset()
        .unwrap_or(Offset::UTC)
        .to_timestamp(time.to_datetime().ok().filter(|_| is_whole)?)
        .ok()
}

fn in_utc(time: DateTime) -> Option<Timestamp> {
    TimeZone::UTC.to_timestamp(time).ok()
}

/// Reads seconds, ms, µs or ns since 1970. 10¹¹ is the year 5138 in one unit, and 1973 in the next.
fn of_number(number: f64) -> Option<i64> {
    let ms = match number {
        ..1e11 => number * 1e3,
        1e11..1e14 => number,
        1e14..1e17 => number / 1e3,
        _ => number / 1e6,
    };
    #[allow(clippy::cast_possible_truncation, reason = "it is whole and in range")]
    (i64::MIN as f64..i64::MAX as f64)
        .contains(&ms)
        .then(|| ms.round_ties_even() as i64)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_usual_spellings_are_read() {
        // 2026-01-01T12:00:00Z
        const NOON_MS: i64 = 1_767_268_800_000;
        let cases = [
            ("1767268800", Some(0)),
            ("1767268800.25", Some(250)),
            ("1767268800250", Some(250)),
            ("1767268800250000", Some(250)),
            ("1767268800250000000", Some(250)),
            ("2026-01-01T12:00:00.250123Z", Some(250)),
            ("2026-01-01T13:00:00.250000+0100", Some(250)),
            ("2026-01-01 12:00:00,250", Some(250)),
            ("2026-01-01 12:00:00 UTC", Some(0)),
            ("2026-01-01 13:00:00.25 +0100 CET", Some(250)),
            ("[01/Jan/2026:07:00:00 -0500]", Some(0)),
            ("Thu Jan  1 12:00:00 2026", Some(0)),
            ("2026/01/01 12:00:00", Some(0)),
            ("01/01/2026-12:00:00.250000", Some(250)),
            ("Thu, 01 Jan 2026 12:00:00 GMT", Some(0)),
            ("Jan  1 12:00:00", Some(0)),
            ("Dec 31 12:00:00", Some(-86_400_000)),
            ("01/01-12:00:00.250000 ", Some(250)),
            ("12/31/25-12:00:00.000000", Some(-86_400_000)),
            ("26/01/01-12:00:00.250000", Some(250)),
            ("2026-01-01 13:00:00.250 +01:00", Some(250)),
            ("2026-01-01T07:00:00 -0500", Some(0)),
            ("2026-01-01 9:00:00", Some(-10_800_000)),
            ("1/2/2026 12:00:00 AM", Some(43_200_000)),
            ("1/1/2026 1:00:00 PM", Some(3_600_000)),
            ("1/1/26, 1:00:00 PM", Some(3_600_000)),
            ("Jan 1, 2026 1:00:00 PM", Some(3_600_000)),
            ("01/02/2026 12:00:00", None),
            ("2026/01/01 12:00:00 CET", None),
            ("NaN", None),
            ("noon", None),
        ];
        for (text, expected) in cases {
            assert_eq!(
                super::parse(text, NOON_MS).map(|ms| ms - NOON_MS),
                expected,
                "{text}"
            );
        }
    }
}
