//! Tests instances that are far from Kafka.

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::{TIMEOUT, api::Set, run_test};
use faults::{KafkaProxy, proxy::Direction};

use super::{SITE, not_ready_within};
use crate::failover::cluster::{FLAGS, shared};

#[tokio::test(flavor = "multi_thread")]
async fn far_from_kafka_reads_and_writes_are_answered() -> Result<()> {
    run_test("distant", async |app| {
        let proxy = KafkaProxy::start(app.bootstrap()).await?;
        let flags = [FLAGS[0], ("bootstrap-servers", proxy.bootstrap())];
        let mut a = app.state_service("a", &flags)?;
        a.ready().await?;
        let b = app.state_service("b", &flags)?;
        let api = b.api().await?;
        shared(&api, &[("a", 4), ("b", 4)]).await?;

        proxy.delay(Direction::ToClient, Duration::from_millis(250));
        let write_and_read = async || {
            for verdict in ["UNDER_ATTACK", "CLEAR"] {
                api.set(
                    SITE,
                    &Set {
                        verdict,
                        ..Set::default()
                    },
                )
                .await?;
                // A list needs the leases of all owners.
                let listed = api.list("").await?.objects;
                ensure!(
                    listed.len() == 1 && listed[0].verdict == verdict,
                    "{listed:?}"
                );
            }
            Ok(())
        };
        write_and_read().await?;
        a.kill().await?;
        shared(&api, &[("b", 8)]).await?;
        write_and_read().await?;

        // Heartbeats still return, but too late for the longest lease.
        proxy.delay(Direction::ToClient, Duration::from_millis(3_300));
        not_ready_within(
            2 * TIMEOUT,
            &api,
            &["reads are not answered", "heartbeats return after"],
        )
        .await?;
        ensure!(!b.log().lines_with("reads are not answered").is_empty());
        proxy.delay(Direction::ToClient, Duration::ZERO);
        b.ready().await?;
        write_and_read().await
    })
    .await
}
