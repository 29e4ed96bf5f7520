//! The fault in which a partition of the reports topic loses its end, and new records get the offsets of processed ones.
//!
//! The lost records only let time pass, so the model need not know them. It shows whether each new record counts, and whether
//! an old one counts again.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use e2e::{TIMEOUT, Topics, eventually};
use test_servers::Kafka;
use tokio::time::sleep;

use super::inject::Told;
use crate::plan::Step;
use crate::world::World;

pub(super) async fn act(world: &World, kafka: &Kafka, step: &Step) -> Result<Told> {
    if world.brokers() > 1 {
        return Ok(Told::missed("the other replicas would have the records"));
    }
    let told = cut(world, kafka, step).await;
    world.writer.go();
    told
}

async fn cut(world: &World, kafka: &Kafka, step: &Step) -> Result<Told> {
    world.writer.pause()?;
    let (topics, topic) = (world.app.topics()?, world.app.names().reports);
    let partitions = i32::try_from(world.probes.ids().len())?;
    let partition = i32::try_from(step.target)? % partitions;
    // The service writes to the topic when it forwards a record. After the first pass, it has forwarded all. After the second,
    // the markers of those transactions are written, which must not be lost.
    for _ in 0..2 {
        for partition in 0..partitions {
            world.writer.send(world.writer.idle_command(partition));
        }
        world.writer.pause()?;
        processed(world, &topics).await?;
    }
    let folder = format!("broker-1/data/{topic}-{partition}");
    let segment = kafka.folder().join(folder).join("00000000000000000000.log");
    let bytes = fs::metadata(&segment)?.len();
    let count = 1 + step.variant % 100;
    for _ in 0..count {
        let lost = world.writer.idle_command(partition).context("no command")?;
        let (key, value) = (lost.key.as_deref(), lost.value.as_deref());
        topics.produce(&topic, Some(partition), key, value).await?;
    }
    processed(world, &topics).await?;
    kafka.kill_broker(0).await?;
    fs::File::options()
        .write(true)
        .open(segment)?
        .set_len(bytes)?;
    // New records wait for the broker, so that they may arrive before the service reads again.
    world.writer.go();
    sleep(step.lasts).await;
    kafka.start_broker(0).await?;
    Ok(Told::note(format!(
        "{count} records of partition {partition}"
    )))
}

/// Waits until the service has committed the last record of each partition.
async fn processed(world: &World, topics: &Topics) -> Result<()> {
    let topic = world.app.names().reports;
    let look = async || {
        let committed = topics.committed(world.app.id(), &topic).await?;
        let records = topics.read(&topic).await?;
        let is_committed =
            |one: &e2e::topics::Record| committed.get(&one.partition) > Some(&one.offset);
        ensure!(records.iter().all(is_committed), "{committed:?}");
        Ok(())
    };
    eventually("all records are processed", TIMEOUT * 3, look).await
}
