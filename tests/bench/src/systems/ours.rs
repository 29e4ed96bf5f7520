//! Starts the state service, and reads its metrics.

use anyhow::Result;
use e2e::{Application, Service};

use super::Variant;

/// Starts a state service with the settings of `variant` and these further flags.
///
/// # Errors
/// The program is not built, or cannot be started.
pub(crate) fn start(
    app: &Application,
    name: &str,
    variant: &Variant,
    more: &[(&str, &str)],
) -> Result<Service> {
    let flags = variant.settings.iter();
    let flags = flags.map(|(name, value)| (name.as_str(), value.as_str()));
    let flags = Vec::from_iter(flags.chain(more.iter().copied()));
    app.scenario(variant.program, name, &flags)
}

/// Number of records that the service has processed so far. The last ones may not be committed yet.
pub(super) async fn processed(service: &Service) -> Result<u64> {
    let metrics = service.metrics().await?;
    // The conversion is safe, because the metric is a counter.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    Ok(metrics.sum("records_consumed_total", &[]) as u64)
}

/// Number of changelog records that the service has read, for its own partitions and as a standby.
pub(super) async fn restored(service: &Service) -> Result<u64> {
    let read = service.metrics().await?.changelog_records_read();
    // The conversion is safe, because the metrics are counters.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    Ok(read as u64)
}
