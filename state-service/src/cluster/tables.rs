//! Keeps the lookup tables of this instance up to date.

use std::{sync::OnceLock, time::Duration};

use mappings::{TableFiles, TableStatus};

/// A change is in force after two of these intervals.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The files with the tables of the instance's mappings.
#[derive(Debug, Default)]
pub(crate) struct LookupTables(OnceLock<TableFiles>);

impl LookupTables {
    pub(crate) fn start(&self, files: TableFiles) {
        files.statuses().iter().for_each(log);
        self.0.get_or_init(|| files);
    }

    pub(crate) fn statuses(&self) -> Vec<TableStatus> {
        self.0.get().map_or_default(TableFiles::statuses)
    }

    /// Reads each file again when it has changed. Never returns.
    pub(crate) async fn watch(&self) {
        let Some(files) = self.0.get().filter(|files| !files.statuses().is_empty()) else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let files = files.clone();
            let changed = tokio::task::spawn_blocking(move || files.refresh()).await;
            changed.iter().flatten().for_each(log);
        }
    }
}

fn log(status: &TableStatus) {
    let TableStatus {
        file,
        version,
        rows,
        error,
    } = status;
    match error {
        None => tracing::info!(file, version, rows, "using lookup tables"),
        Some(error) => tracing::error!(
            file,
            version,
            error,
            "the file with lookup tables has a mistake"
        ),
    }
}
