//! Explains why an admitted report will not count as its agent expects. This code is pure, and times are in ms.

use std::time::Duration;

use common::schema::CheckFields;

use super::admission::AdmittedReport;

/// The settings that decide for how long a report counts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeRules {
    /// How far the clock of an agent may be ahead.
    pub(crate) max_skew_ms: i64,
    pub(crate) freshness_ms: i64,
    /// Otherwise, the status of a steady agent can count although it is older than the freshness.
    pub(crate) is_freshness_a_limit: bool,
    /// The longest time for which a report counts.
    pub(crate) max_validity_ms: i64,
}

impl TimeRules {
    /// A sentence for the agent; `None` if the report counts as it says.
    pub(super) fn doubt(&self, report: &AdmittedReport, now_ms: i64) -> Option<String> {
        let age_ms = now_ms.saturating_sub(report.observed_at_ms);
        if age_ms < -self.max_skew_ms {
            return Some(format!(
                "the report is dated {} in the future, and counts from its arrival: check the agent's clock and time zone",
                shown(age_ms)
            ));
        }
        match report.check.valid_until_ms {
            None if report.counts_by_own_time(now_ms) => None,
            None => self.too_old(age_ms),
            // Such a report only withdraws its check.
            Some(until_ms) if until_ms == report.observed_at_ms => None,
            Some(CheckFields::UNTIL_NEXT_CHANGE_MS..) => None,
            Some(until_ms) => {
                let validity_ms = until_ms.saturating_sub(report.observed_at_ms);
                doubtful_validity(age_ms, validity_ms, self.max_validity_ms)
            }
        }
    }

    /// Says that a report of this age does not count; `None` if it does.
    fn too_old(&self, age_ms: i64) -> Option<String> {
        let unless = if self.is_freshness_a_limit {
            ""
        } else {
            ", unless its agent is steady"
        };
        (age_ms >= self.freshness_ms).then(|| {
            format!(
                "the report does not count{unless}: it was observed {} ago, and votes count for {} (--freshness). Check the \
                 agent's clock and time zone, or leave the time out",
                shown(age_ms),
                shown(self.freshness_ms)
            )
        })
    }
}

/// Says that a report of this age and validity does not count for as long as it says; `None` if it does.
fn doubtful_validity(age_ms: i64, validity_ms: i64, max_validity_ms: i64) -> Option<String> {
    if validity_ms > max_validity_ms {
        let limit = shown(max_validity_ms);
        return Some(format!(
            "the report counts for only {limit} (--max-validity), and its trouble does not end then"
        ));
    }
    (age_ms > validity_ms).then(|| {
        let ago = shown(age_ms - validity_ms);
        format!("valid_until_ms passed {ago} ago: check the agent's clock and time zone")
    })
}

fn shown(ms: i64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(ms.unsigned_abs() / 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_validity_that_is_too_long_or_over_gets_a_warning() {
        let warning = |age_ms, validity_ms| doubtful_validity(age_ms, validity_ms, 60_000);
        assert_eq!(warning(1_000, 60_000), None);
        assert!(
            warning(0, 60_001)
                .unwrap()
                .contains("only 1m (--max-validity)")
        );
        assert!(warning(9_000, 4_000).unwrap().contains("passed 5s ago"));
    }
}
