//! Counts the results of an epoch for the metrics.
//!
//! The counts belong to the epoch's outputs. So they reach the metrics with its commit, and are dropped with the outputs of
//! an abort or a replay.

use crate::metrics::{
    MISROUTED_RECORDS, OBJECTS_FORGOTTEN, REPORTS_IGNORED, SIGNATURE_FAILURES, TRANSITIONS,
    VOTES_EXPIRED,
};

/// What an epoch adds to each counter.
#[derive(Debug, Default)]
pub(crate) struct ResultCounts {
    pub(crate) transitions: u64,
    pub(crate) expired_votes: u64,
    pub(crate) forgotten_objects: u64,
    pub(crate) repeated_reports: u64,
    pub(crate) outdated_reports: u64,
    pub(crate) late_reports: u64,
    pub(crate) signature_failures: u64,
    pub(crate) misrouted_records: u64,
}

impl ResultCounts {
    /// Adds the counts to the metrics. A counter that does not exist yet is created, even for a count of 0.
    pub(crate) fn add_to_metrics(&self) {
        metrics::counter!(TRANSITIONS).increment(self.transitions);
        metrics::counter!(VOTES_EXPIRED).increment(self.expired_votes);
        metrics::counter!(OBJECTS_FORGOTTEN).increment(self.forgotten_objects);
        metrics::counter!(REPORTS_IGNORED, "reason" => "repeated").increment(self.repeated_reports);
        metrics::counter!(REPORTS_IGNORED, "reason" => "outdated").increment(self.outdated_reports);
        metrics::counter!(REPORTS_IGNORED, "reason" => "late").increment(self.late_reports);
        metrics::counter!(SIGNATURE_FAILURES).increment(self.signature_failures);
        metrics::counter!(MISROUTED_RECORDS).increment(self.misrouted_records);
    }
}
