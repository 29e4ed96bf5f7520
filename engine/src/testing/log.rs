//! The history of a test driver. It is printed when a test fails.

use std::{collections::VecDeque, fmt::Write as _};

use itertools::Itertools as _;

use super::processor::CommittedOutput;

/// Maximum number of lines.
const MAX_ENTRIES: usize = 200;

/// The last events of a driver, and the states that it has published.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    begun_ms: Option<i64>,
    lines: VecDeque<(i64, LogEntry)>,
}

/// What has happened.
#[derive(Debug)]
pub(super) enum LogEntry {
    /// The driver has processed this record.
    Record(Vec<u8>),
    /// The test has advanced the time until now.
    Advance,
    /// The driver has committed this output.
    Output(CommittedOutput),
    /// The driver has crashed.
    Crash,
}

impl EventLog {
    pub(super) fn add(&mut self, now_ms: i64, line: LogEntry) {
        self.begun_ms.get_or_insert(now_ms);
        self.lines.push_back((now_ms, line));
        if self.lines.len() > MAX_ENTRIES {
            self.lines.pop_front();
        }
    }

    /// The lines as a table. `record` and `output` describe a record and an output.
    pub(super) fn table(
        &self,
        record: impl Fn(&[u8]) -> String,
        output: impl Fn(&CommittedOutput) -> String,
    ) -> String {
        let mut table = format!("{:>12}  event\n", "time (ms)");
        // Sort the lines by time: an output is added when it is committed, but with the time at which it was written.
        for (at_ms, line) in self.lines.iter().sorted_by_key(|(at_ms, _)| *at_ms) {
            let since = at_ms - self.begun_ms.unwrap_or_default();
            let text = match line {
                LogEntry::Record(value) => record(value),
                LogEntry::Output(committed) => format!("    -> {}", output(committed)),
                LogEntry::Advance => "the time advances until here".to_owned(),
                LogEntry::Crash => "crash".to_owned(),
            };
            let _ = writeln!(table, "{since:>+12}  {text}");
        }
        table
    }
}
