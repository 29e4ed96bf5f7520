//! Tests the lag that Kafka's tools show for the consumer groups.

use anyhow::Result;
use common::{
    now_ms,
    schema::{SET_STATE, SetState},
};
use e2e::{TIMEOUT, run_test, until};
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use test_servers::{MailCatcher, MailOptions};

/// An override without an end sets no timer, so no tick follows the end of its transaction.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_transaction_is_no_lag() -> Result<()> {
    run_test("group-lag", async |app| {
        let mut service = app.state_service("a", &[("partitions", "1")])?;
        service.ready().await?;
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
        let _notifier = app.notifier("n", &format!("smtp://{}", mail.address()), routes, &[])?;
        let (topics, names) = (app.topics()?, app.names());
        let has_no_lag = async |group: &str, topic: &str| {
            let look = async || {
                Ok((
                    topics.committed(group, topic).await?,
                    topics.ends(topic).await?,
                ))
            };
            until(group, TIMEOUT, look, |(at, ends)| at == ends).await
        };
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", app.bootstrap())
            .set("transactional.id", format!("agent-of-{}", app.id()))
            .create()?;
        producer.init_transactions(TIMEOUT)?;
        let commands = topics.registry().encoder(&names.reports, SET_STATE).await;
        let value = commands.encode(&SetState::new("shop.example", "CLEAR", now_ms()))?;
        for commits in [true, false] {
            producer.begin_transaction()?;
            let record = BaseRecord::to(&names.reports)
                .key("shop.example")
                .payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
            producer.flush(TIMEOUT)?;
            if commits {
                producer.commit_transaction(TIMEOUT)?;
            } else {
                producer.abort_transaction(TIMEOUT)?;
            }
            has_no_lag(app.id(), &names.reports).await?;
        }
        has_no_lag(&format!("{}.notifier", app.id()), &names.states).await?;

        service.terminate().await?;
        topics.commit(app.id(), &names.reports, 1).await?;
        service.restart().await?;
        has_no_lag(app.id(), &names.reports).await.map(drop)
    })
    .await
}
