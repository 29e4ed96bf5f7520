//! Finds what makes up a large part of the whole log, even if it never reaches a threshold.

use common::schema::events::with_share;
use mappings::LoggedEvent;

use super::{counters::Frequent, player::FoundIncident};

/// Something stands out with this many requests, if they are at least this part of those outside of incidents.
const MIN_REQUESTS: u64 = 500;
const MIN_PERCENT: u64 = 10;
/// The number of paths, and of clients, that can be named.
const NAMED: usize = 3;

/// Served or missing static files are left out.
#[derive(Default)]
pub(super) struct WholeLog {
    requests: u64,
    paths: Frequent,
    clients: Frequent,
}

impl WholeLog {
    pub(super) fn add(&mut self, event: &LoggedEvent<'_>) {
        self.requests += 1;
        // The front page is frequent on each site, so it is left out.
        if let Some(path) = event.path.filter(|path| *path != "/") {
            self.paths.add(path);
        }
        if let Some(client) = event.client.filter(|_| !event.is_proxy && !event.forwards) {
            self.clients.add(client);
        }
    }

    /// One line for each path and each client that stands out. The `incidents` do not raise the bar, so a flood hides nothing.
    pub(super) fn standouts(&self, incidents: &[FoundIncident]) -> Vec<String> {
        let in_incidents: u64 = incidents.iter().map(|found| found.traffic.requests).sum();
        let needed =
            MIN_REQUESTS.max(MIN_PERCENT * self.requests.saturating_sub(in_incidents) / 100);
        let mut lines = Vec::new();
        for (direction, counts) in [("to", &self.paths), ("from", &self.clients)] {
            for (text, count) in counts.sorted().into_iter().take(NAMED) {
                let line = format!("{count} requests {direction} {text}");
                let share = with_share(&line, count.into(), self.requests).unwrap_or(line);
                lines.extend((u64::from(count) >= needed).then_some(share));
            }
        }
        lines
    }
}
