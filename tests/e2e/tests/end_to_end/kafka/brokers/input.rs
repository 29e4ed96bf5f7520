//! Tests a reports topic that is replaced, or that a broker cannot read.

use anyhow::{Result, ensure};
use e2e::run_test;
use faults::KafkaProxy;

use super::not_ready;
use crate::{
    failover::cluster::FLAGS,
    failover::rounds::{applied, exactly, flip},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_was_created_again_is_read_from_its_beginning() -> Result<()> {
    run_test("created-again", async |app| {
        let mut service = app.state_service("a", &[FLAGS[0], FLAGS[1], ("partitions", "2")])?;
        service.ready().await?;
        let reports = app.names().reports;
        let create_again = async || {
            let topics = app.topics()?;
            topics.recreate(&reports).await?;
            topics
                .configure(&reports, &[("cleanup.policy", "delete")])
                .await?;
            app.topics()
        };
        flip(&app.topics()?, 1).await?;
        applied(&service.api().await?, 1).await?;

        // While the service is down, the new topic gets longer than the old one was.
        service.kill().await?;
        let topics = create_again().await?;
        flip(&topics, 2).await?;
        flip(&topics, 3).await?;
        service.restart().await?;
        let api = service.api().await?;
        applied(&api, 3).await?;
        ensure!(service.log().lines_with("deleted and created again").len() == 2);

        flip(&create_again().await?, 4).await?;
        applied(&api, 4).await?;

        // The next start continues in the same topic.
        service.restart().await?;
        service.ready().await?;
        ensure!(
            service
                .log()
                .lines_with("deleted and created again")
                .is_empty()
        );
        exactly(app, 4).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_cannot_be_read_is_named_until_it_can() -> Result<()> {
    // Kafka's error codes. librdkafka hides the first one from the program.
    const STORAGE_ERROR: i16 = 56;
    const CORRUPT_MESSAGE: i16 = 2;
    run_test("unreadable", async |app| {
        let proxy = KafkaProxy::start(app.bootstrap()).await?;
        let flags = [FLAGS[0], FLAGS[1], ("bootstrap-servers", proxy.bootstrap())];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let api = service.api().await?;
        proxy.fail_fetches(1, Some(STORAGE_ERROR));
        flip(&app.topics()?, 1).await?;
        not_ready(&api, &["do not return those on partition 1 of"]).await?;
        proxy.fail_fetches(1, Some(CORRUPT_MESSAGE));
        not_ready(&api, &["partition 1 of", "Broker: Invalid message"]).await?;
        proxy.fail_fetches(1, None);
        applied(&api, 1).await?;
        service.ready().await?;
        exactly(app, 1).await
    })
    .await
}
