//! An outage of the whole service, or of Kafka. The agents go on writing meanwhile.

use std::time::Duration;

use anyhow::Result;
use e2e::{TIMEOUT, eventually};
use tokio::time::sleep;

use super::{brokers::in_sync, coordinator::BrokerLogs, inject::served};
use crate::{now_ms, world::World};

/// Stops all instances, or else all brokers. Returns when all partitions have caught up again.
pub(crate) async fn act(world: &World, of_service: bool, lasts: Duration) -> Result<()> {
    println!(
        "outage of {} for {lasts:?}",
        if of_service { "the service" } else { "Kafka" }
    );
    let trouble = world.begin_trouble(None, now_ms());
    if of_service {
        for instance in &world.instances {
            instance.hide();
            instance.service.lock().await.kill().await?;
        }
        sleep(lasts).await;
        for instance in &world.instances {
            instance.service.lock().await.restart().await?;
        }
        for instance in &world.instances {
            instance
                .show(world, &mut *instance.service.lock().await)
                .await?;
        }
    } else {
        let kafka = world.kafka.lock().await;
        let logs = BrokerLogs::follow(&kafka)?;
        for broker in 0..world.brokers() {
            kafka.pause_broker(broker).await?;
        }
        sleep(lasts).await;
        for broker in 0..world.brokers() {
            kafka.resume_broker(broker).await?;
        }
        in_sync(world).await?;
        logs.restart_affected(&kafka).await?;
    }
    let (all, since_ms) = (
        Vec::from_iter(0..u32::try_from(world.probes.ids().len())?),
        now_ms(),
    );
    let look = async || served(world, &all, since_ms);
    eventually("all partitions have caught up", TIMEOUT * 3 + lasts, look).await?;
    world.end_trouble(trouble, now_ms());
    Ok(())
}
