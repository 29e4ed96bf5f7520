//! Real numbers in votes and measurements.

/// The significant digits of a sum or a mean. The further digits of a double hold the errors of binary fractions.
const COMPUTED_DIGITS: i32 = 12;
/// The significant digits of a measurement in a text for people.
const SHOWN_DIGITS: i32 = 5;

/// Removes the errors of binary fractions from a computed number, so that 0.1 + 0.2 is 0.3.
#[must_use]
#[inline]
pub fn without_noise(number: f64) -> f64 {
    without_noise_beside(number, number)
}

/// Like [`without_noise`], for a number whose errors are as large as those of `magnitude`. So 0.3 - 0.2 - 0.1 is 0.
#[must_use]
#[inline]
pub fn without_noise_beside(number: f64, magnitude: f64) -> f64 {
    significant(number, magnitude, COMPUTED_DIGITS)
}

/// Rounds a measurement for people: 0.85, 99.995, 217.43 or 48001.
#[must_use]
pub fn readable(number: f64) -> f64 {
    match number.abs() {
        1_000.0.. => number.round(),
        _ => significant(number, number, SHOWN_DIGITS),
    }
}

/// Rounds a number where `magnitude` has so many significant digits, but keeps all digits before the point.
#[inline]
#[allow(
    clippy::cast_possible_truncation,
    reason = "a double has a small exponent"
)]
fn significant(number: f64, magnitude: f64, digits: i32) -> f64 {
    if number.fract() == 0.0 || !magnitude.is_finite() {
        return number + 0.0;
    }
    match digits - 1 - magnitude.abs().log10().floor() as i32 {
        ..=0 => number.round() + 0.0,
        // Higher powers of ten are not exact.
        decimals @ 1..=22 => {
            let factor = 10_f64.powi(decimals);
            (number * factor).round() / factor + 0.0
        }
        _ => number,
    }
}

/// A number as text, with all its digits and in at most 25 bytes.
#[must_use]
pub fn label(number: f64) -> String {
    if number == 0.0 || (1e-6..1e16).contains(&number.abs()) {
        number.to_string()
    } else {
        format!("{number:e}")
    }
}

/// A rate as states have it: rounded to a whole number, and exact if that differs. A rate that is not finite has neither.
#[must_use]
#[inline]
#[allow(
    clippy::cast_possible_truncation,
    reason = "a float that is too large becomes the largest integer"
)]
pub fn split_rate(rate: Option<f64>) -> (Option<i64>, Option<f64>) {
    let rate = rate.filter(|rate| rate.is_finite());
    let whole = rate.map(|rate| rate.round() as i64);
    (
        whole,
        rate.filter(|_| whole.map(|whole| whole as f64) != rate),
    )
}

/// Undoes [`split_rate`].
#[must_use]
#[inline]
pub fn join_rate(whole: Option<i64>, exact: Option<f64>) -> Option<f64> {
    exact.or(whole.map(|whole| whole as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_by_their_size() {
        for (number, computed, shown, text) in [
            (0.1 + 0.2, 0.3, 0.3, "0.30000000000000004"),
            (-0.85, -0.85, -0.85, "-0.85"),
            (99.995_04, 99.995_04, 99.995, "99.99504"),
            (48_000.6, 48_000.6, 48_001.0, "48000.6"),
            (1e15 + 1.0, 1e15 + 1.0, 1e15 + 1.0, "1000000000000001"),
            (1e-300, 1e-300, 1e-300, "1e-300"),
            (f64::INFINITY, f64::INFINITY, f64::INFINITY, "inf"),
        ] {
            let found = (without_noise(number), readable(number), label(number));
            assert_eq!(found, (computed, shown, text.to_owned()));
            assert_eq!(text.parse(), Ok(number));
        }
    }

    #[test]
    fn only_a_rate_that_is_not_whole_has_an_exact_form() {
        for (rate, parts) in [
            (900.0, (Some(900), None)),
            (0.85, (Some(1), Some(0.85))),
            (1e99, (Some(i64::MAX), Some(1e99))),
        ] {
            assert_eq!(split_rate(Some(rate)), parts);
            assert_eq!(join_rate(parts.0, parts.1), Some(rate));
        }
        assert_eq!(split_rate(Some(f64::NAN)), (None, None));
    }
}
