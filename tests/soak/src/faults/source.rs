//! Faults of the source topic: its records wait in an open transaction, or behind a quota.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use common::kafka::{self, KafkaArgs};
use e2e::TIMEOUT;
use rdkafka::{
    error::KafkaResult,
    producer::{BaseRecord, Producer as _},
};
use tokio::{task::spawn_blocking, time::sleep};

use crate::generator::foreign_topic;
use crate::plan::Step;
use crate::world::World;

/// The generator writes several times as much at its default rate.
const QUOTA: &str = "consumer_byte_rate=1000";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes reports in a transaction that stays open for the duration of the step. Then commits or aborts it.
pub(super) async fn open_transaction(world: &World, step: &Step) -> Result<String> {
    let client = KafkaArgs {
        bootstrap_servers: world.app.bootstrap().to_owned(),
        kafka: Vec::new(),
    };
    let id = format!("{}-agent-{}", world.app.id(), step.number);
    let mut config = client.producer(&id);
    config.set("transactional.id", &id);
    let claim = async || {
        let producer = Arc::new(kafka::create(&config)?);
        call(&producer, |one| one.init_transactions(REQUEST_TIMEOUT)).await?;
        Ok(producer)
    };
    let producer = world.eventually("a producer", TIMEOUT, claim).await?;
    match keep_open(world, &producer, step).await {
        Ok(note) => Ok(note),
        // Another fault has broken a broker. A new producer ends the transaction.
        Err(error) => {
            world.eventually("a new producer", TIMEOUT, claim).await?;
            Ok(format!("fenced after: {error:#}"))
        }
    }
}

async fn keep_open(world: &World, producer: &Arc<kafka::Producer>, step: &Step) -> Result<String> {
    let topic = foreign_topic(&world.app.names().reports);
    let writes = world.writer.foreign_reports(1 + step.target % 3);
    producer.begin_transaction()?;
    for write in &writes {
        let mut record = BaseRecord::<[u8], [u8]>::to(&topic).partition(write.partition);
        record.key = write.key.as_deref();
        record.payload = write.value.as_deref();
        producer.send(record).map_err(|(error, _)| error)?;
    }
    call(producer, |one| one.flush(REQUEST_TIMEOUT)).await?;
    sleep(step.lasts).await;
    if step.variant.is_multiple_of(2) {
        call(producer, |one| one.commit_transaction(REQUEST_TIMEOUT)).await?;
        Ok(format!("{} reports, committed", writes.len()))
    } else {
        call(producer, |one| one.abort_transaction(REQUEST_TIMEOUT)).await?;
        Ok(format!("{} reports, aborted", writes.len()))
    }
}

/// Runs a call that blocks on another thread.
async fn call(
    producer: &Arc<kafka::Producer>,
    blocking: fn(&kafka::Producer) -> KafkaResult<()>,
) -> Result<()> {
    let producer = Arc::clone(producer);
    Ok(spawn_blocking(move || blocking(&producer)).await??)
}

/// Limits the bytes that the copier may fetch, for the duration of the step.
pub(super) async fn quota(world: &World, step: &Step) -> Result<String> {
    configure_copier(world, ["--add-config", QUOTA]).await?;
    sleep(step.lasts).await;
    // The tool refuses to delete a quota that an overlapping fault has deleted already.
    configure_copier(world, ["--add-config", "consumer_byte_rate=1000000000"]).await?;
    Ok(QUOTA.to_owned())
}

async fn configure_copier(world: &World, change: [&str; 2]) -> Result<()> {
    // While this lock is held, all brokers run.
    let kafka = world.kafka.lock().await;
    let topic = foreign_topic(&world.app.names().reports);
    let client_id = format!("{}-source-{topic}", world.app.id());
    let mut command = kafka.tool("org.apache.kafka.tools.ConfigCommand");
    command
        .args(["--bootstrap-server", kafka.bootstrap(), "--alter"])
        .args(["--entity-type", "clients", "--entity-name", &client_id])
        .args(change);
    let output = tokio::process::Command::from(command).output().await?;
    ensure!(output.status.success(), "kafka-configs: {output:?}");
    Ok(())
}
