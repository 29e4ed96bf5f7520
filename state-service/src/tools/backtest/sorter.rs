//! Sorts the reports of a recording by their time, in limited memory.

use std::{cmp::Reverse, collections::BinaryHeap};

use anyhow::ensure;

/// A report of a recording. The order of the fields makes the order of the reports independent of that of the lines.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordedReport {
    pub(super) observed_at_ms: i64,
    pub(super) sequence: i64,
    pub(super) value: Box<[u8]>,
    pub(super) object: Box<str>,
}

impl RecordedReport {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.value.len() + self.object.len()
    }
}

/// Holds reports back until it is full. So a small recording can have any order, and a sorted one any size.
pub(super) struct ReportSorter {
    waiting: BinaryHeap<Reverse<RecordedReport>>,
    bytes: usize,
    max_bytes: usize,
    /// Time of the last report that was handed out, in ms since 1970.
    last_ms: i64,
}

impl ReportSorter {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            waiting: BinaryHeap::new(),
            bytes: 0,
            max_bytes,
            last_ms: i64::MIN,
        }
    }

    /// Fails if a later report was already handed out.
    pub(super) fn push(&mut self, report: RecordedReport) -> anyhow::Result<()> {
        ensure!(
            report.observed_at_ms >= self.last_ms,
            "the report is out of order, and the recording is too large to be sorted in memory: sort it by time"
        );
        self.bytes += report.bytes();
        self.waiting.push(Reverse(report));
        Ok(())
    }

    /// The earliest report, if the sorter is full or `is_at_end` says that no more will come.
    pub(super) fn pop(&mut self, is_at_end: bool) -> Option<RecordedReport> {
        if !is_at_end && self.bytes <= self.max_bytes {
            return None;
        }
        let Reverse(report) = self.waiting.pop()?;
        self.bytes -= report.bytes();
        self.last_ms = report.observed_at_ms;
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_sorted_as_far_as_the_memory_reaches() {
        let sorted = |times: &[i64]| {
            let (mut sorter, mut sorted) = (
                ReportSorter::new(2 * size_of::<RecordedReport>()),
                Vec::new(),
            );
            for (observed_at_ms, left) in times.iter().copied().zip((0..times.len()).rev()) {
                let (value, object) = Default::default();
                sorter.push(RecordedReport {
                    observed_at_ms,
                    sequence: 0,
                    value,
                    object,
                })?;
                sorted.extend(std::iter::from_fn(|| {
                    Some(sorter.pop(left == 0)?.observed_at_ms)
                }));
            }
            anyhow::Ok(sorted)
        };
        assert_eq!(sorted(&[3, 2, 1, 9, 4, 4]).unwrap(), [1, 2, 3, 4, 4, 9]);
        let error = sorted(&[2, 3, 4, 1]).unwrap_err();
        assert!(error.to_string().contains("out of order"), "{error}");
    }
}
