//! Replays reports that arrive in any order, each at the time of its observation.

use std::ops::Range;

use engine::scenario::Scenario;
use streams::kafka::fetch::InputRecord;
use voting::audit::replay::Replay;

use super::{
    ReplayFactory,
    inputs::{BlockingLookup, ReplayResult},
    sorter::{RecordedReport, ReportSorter},
};

/// Memory for sorting, in bytes. It holds about four million reports.
const SORT_BYTES: usize = 512 << 20;

pub(super) struct SortedReplay<'f, S: Scenario> {
    factory: &'f ReplayFactory<'f, S>,
    replays: [Replay<S>; 2],
    sorter: ReportSorter,
    /// The number of reports that were replayed.
    reports: u64,
    /// From the first of their times to the last, in ms since 1970.
    time: Option<Range<i64>>,
}

impl<'f, S: Scenario> SortedReplay<'f, S> {
    pub(super) fn new(factory: &'f ReplayFactory<'f, S>) -> anyhow::Result<Self> {
        Ok(Self {
            factory,
            replays: factory.replays(0, 1)?,
            sorter: ReportSorter::new(SORT_BYTES),
            reports: 0,
            time: None,
        })
    }

    /// Fails if the memory for sorting was full, and a later report was already replayed.
    pub(super) fn add(&mut self, report: RecordedReport) -> anyhow::Result<()> {
        self.sorter.push(report)?;
        self.replay(false)
    }

    /// Replays the remaining reports. `period` gets the time of all reports, if there were any, and returns that of the result.
    pub(super) fn finish(
        mut self,
        period: impl FnOnce(Option<Range<i64>>) -> anyhow::Result<Range<i64>>,
    ) -> anyhow::Result<ReplayResult> {
        self.replay(true)?;
        let mut read = ReplayResult {
            time: period(self.time)?,
            records: self.reports,
            ..ReplayResult::default()
        };
        read.finish(self.replays)?;
        Ok(read)
    }

    fn replay(&mut self, is_at_end: bool) -> anyhow::Result<()> {
        let mut schemas = BlockingLookup(&self.factory.application.registry);
        while let Some(report) = self.sorter.pop(is_at_end) {
            let at_ms = report.observed_at_ms;
            let record = InputRecord {
                offset: i64::try_from(self.reports)?,
                timestamp_ms: Some(at_ms),
                key: Some(report.object.as_bytes()),
                value: Some(&report.value),
            };
            for replay in &mut self.replays {
                replay.feed(&record, at_ms, &mut schemas)?;
            }
            self.reports += 1;
            self.time.get_or_insert(at_ms..at_ms).end = at_ms;
        }
        Ok(())
    }
}
