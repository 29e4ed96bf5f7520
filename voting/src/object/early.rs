//! Recognises copies of signed reports that came from a fast clock. This code is pure, and times are in ms since 1970.
//!
//! Such a report counts from its arrival, so the stored vote does not have its time, and a copy would look like a new report.
//! The object therefore remembers which times and sequence numbers these reports had.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of checks of one object that can come from fast clocks.
const MAX_SERIES: usize = 1_000;

/// A signed report, with the time that its agent gave it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SignedReport {
    /// The hashes of the agent id and of the check id.
    sender: (u64, u64),
    dated_ms: i64,
    sequence: i64,
    /// Is it dated in the future?
    pub(crate) is_early: bool,
}

impl SignedReport {
    pub(crate) fn new(agent_id: &str, check_id: &str, order: (i64, i64), is_early: bool) -> Self {
        Self {
            sender: (xxh3_64(agent_id.as_bytes()), xxh3_64(check_id.as_bytes())),
            dated_ms: order.0,
            sequence: order.1,
            is_early,
        }
    }
}

/// What a signed report may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Novelty {
    New,
    /// It is the last early report again, as after a retry.
    Repeated,
    /// It cannot be told from an earlier one, or there is no room to remember it.
    MayBeCopy,
}

/// The early reports about one object. Stored rows and exports contain this type, so a change needs a new section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EarlyReports(Vec<Series>);

/// The early reports about one check of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Series {
    #[serde(rename = "source")]
    sender: (u64, u64),
    first_ms: i64,
    last_ms: i64,
    highest_sequence: i64,
}

impl EarlyReports {
    /// A report with an earlier time than the whole series is new if its agent's clock was set right. If it is still early, it
    /// would extend the series into the present.
    pub(crate) fn judge(&self, report: SignedReport) -> Novelty {
        let Some(series) = self.0.iter().find(|one| one.sender == report.sender) else {
            let is_full = report.is_early && self.0.len() >= MAX_SERIES;
            return if is_full {
                Novelty::MayBeCopy
            } else {
                Novelty::New
            };
        };
        let is_later =
            report.dated_ms > series.last_ms || report.sequence > series.highest_sequence;
        if is_later || !report.is_early && report.dated_ms < series.first_ms {
            Novelty::New
        } else if (report.dated_ms, report.sequence) == (series.last_ms, series.highest_sequence) {
            Novelty::Repeated
        } else {
            Novelty::MayBeCopy
        }
    }

    /// Remembers an early report that has counted.
    pub(crate) fn add(&mut self, report: SignedReport) {
        match self.0.iter_mut().find(|one| one.sender == report.sender) {
            Some(series) => {
                series.first_ms = series.first_ms.min(report.dated_ms);
                series.last_ms = series.last_ms.max(report.dated_ms);
                series.highest_sequence = series.highest_sequence.max(report.sequence);
            }
            None => self.0.push(Series {
                sender: report.sender,
                first_ms: report.dated_ms,
                last_ms: report.dated_ms,
                highest_sequence: report.sequence,
            }),
        }
    }

    /// Forgets the series that are wholly before `at_ms`. Returns `true` if none is left.
    pub(crate) fn forget_before(&mut self, at_ms: i64) -> bool {
        self.0.retain(|series| series.last_ms >= at_ms);
        self.0.is_empty()
    }

    /// For each series: the hash of the agent id, and the latest time.
    pub(crate) fn latest_times(&self) -> impl Iterator<Item = (u64, i64)> {
        self.0
            .iter()
            .map(|series| (series.sender.0, series.last_ms))
    }

    /// Size in memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.len() * size_of::<Series>()
    }
}
