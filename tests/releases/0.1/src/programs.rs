//! What programs call. The functions are compiled and never run: they need Kafka.

use std::{path::Path, process::ExitCode, sync::Arc, time::Duration};

use common::{kafka, registry::Registry, shutdown::Shutdown, topics::Names};
use engine::{
    identity,
    instance::{self, Instance},
    lookup::Lookup,
    membership::Rules,
    memory::Shares,
    store::Shared,
    task,
};
use tokio::runtime::Handle;

use crate::{links::LinkHealth, visits::Counter};

/// The `main` of a state service with a scenario of one's own.
#[must_use]
fn main() -> ExitCode {
    state_service::main::<LinkHealth>()
}

/// The same within another program, with a notifier beside it.
///
/// # Errors
/// When one of them cannot go on.
async fn both(
    state_service: state_service::Config<LinkHealth>,
    notifier: notifier::Config,
) -> anyhow::Result<()> {
    let shutdown = Shutdown::new();
    tokio::try_join!(
        state_service::run(state_service, shutdown.clone()),
        notifier::run(notifier, shutdown.clone()),
    )?;
    Ok(())
}

/// An instance that runs a processor without any HTTP side.
///
/// # Errors
/// When it cannot start, or ends.
async fn count(kafka: kafka::Args, registry: Registry, task: task::Settings) -> anyhow::Result<()> {
    let shares = Shares::of(256, 1);
    let instance = Instance::start(instance::Settings {
        kafka,
        application_id: "visits".to_owned(),
        names: Names::of("visits"),
        partitions: task.partitions,
        identity: identity::claim(Path::new("state"), "visits", None)?,
        endpoint: "http://localhost:1".to_owned(),
        rack: None,
        rules: Rules {
            standbys: 1,
            acceptable_lag: 10_000,
        },
        restart_grace: Duration::from_secs(10),
        shared: Shared::on_disk(shares.stores),
        shares,
        workers: 1,
        stuck_after: Duration::from_secs(60),
        commit_interval: Duration::from_millis(100),
        task,
        factory: Arc::new(|_| Counter),
        lookup: Lookup::new(registry, Handle::current()),
    })?;
    let _tasks = instance.query().local_tasks();
    instance.ended().await?;
    instance.stop().await
}
