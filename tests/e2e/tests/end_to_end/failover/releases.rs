//! Tests that an instance does not start beside a release that could not read its records.

use anyhow::{Result, ensure};
use e2e::{Topics, run_test};

use crate::{failover::cluster::FLAGS, kafka::misconfiguration::ends_saying};

/// Writes a heartbeat of an instance of release 0.9.
async fn write_heartbeat(topics: &Topics, beat: u64) -> Result<()> {
    let row = serde_json::json!({
        "version": 1, "incarnation": "old-1", "beat": beat, "endpoint": "http://127.0.0.1:1", "rack": null,
        "status": "present", "transactional_ids": ["old-0"], "closed_for": 0, "tasks": {}, "stores": {},
        "object_layout": 13, "sent_ms": 0, "suspected_after": 16,
    });
    let value = row.to_string().into_bytes();
    let instances = &topics.names().instances;
    topics
        .produce(instances, Some(0), Some(b"old"), Some(&value))
        .await?;
    Ok(())
}

/// Writes the heartbeats after the first one, until Kafka fails.
async fn beat_as_release_0_9(topics: &Topics) -> Result<()> {
    let mut interval = tokio::time::interval(std::time::Duration::from_millis(200));
    for beat in 2_u64.. {
        write_heartbeat(topics, beat).await?;
        interval.tick().await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_starts_only_after_a_much_older_one_has_ended() -> Result<()> {
    run_test("too-old", async |app| {
        let mut first = app.state_service("a", &FLAGS)?;
        first.ready().await?;
        ensure!(first.terminate().await? == 0);

        let topics = app.topics()?;
        write_heartbeat(&topics, 1).await?;
        let mut refused = app.state_service("b", &FLAGS)?;
        tokio::select! {
            ended = beat_as_release_0_9(&topics) => anyhow::bail!("the heartbeats have ended: {ended:?}"),
            ended = ends_saying(&mut refused, "instance old runs a release before 0.10") => ended?,
        }

        // The old instance has left no last row, as after a kill.
        app.state_service("c", &FLAGS)?.ready().await
    })
    .await
}
