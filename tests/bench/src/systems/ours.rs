//! Starts the state service, and reads its metrics.

use anyhow::{Result, ensure};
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
pub(crate) async fn processed(service: &Service) -> Result<u64> {
    let metrics = service.metrics().await?;
    // The conversion is safe, because the metric is a counter.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    Ok(metrics.sum("shared_state_records_consumed_total", &[]) as u64)
}

/// See [`super::Instance::standby_lag`].
pub(super) async fn standby_lag(service: &Service, share: usize) -> Result<i64> {
    let (cluster, name) = (service.api().await?.cluster().await?, service.name());
    let tasks = || cluster.tasks.iter();
    let active = tasks().filter(|task| task.running && task.owner.as_deref() == Some(name));
    let standbys = tasks().flat_map(|task| &task.standbys);
    let own = Vec::from_iter(standbys.filter(|standby| standby.instance == name));
    ensure!(active.count() == share && own.len() == share, "{cluster:?}");
    Ok(own.iter().filter_map(|standby| standby.lag).sum())
}

/// Number of changelog records that the service has read, for its own partitions and as a standby.
pub(super) async fn restored(service: &Service) -> Result<u64> {
    let read = service.metrics().await?.changelog_records_read();
    // The conversion is safe, because the metrics are counters.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    Ok(read as u64)
}
