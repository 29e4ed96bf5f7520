//! Tests readers that start while states change all the time. Kafka then never tells them that they are at the end of the topic.

use anyhow::{Result, ensure};
use e2e::api::Set;
use e2e::{Application, TIMEOUT, run_test};
use test_servers::{MailCatcher, MailOptions};
use tokio::time::timeout;

use crate::failover::watch::Events;
use crate::notifications::notifiers::publish_attack;

const ROUTES: &str = "[[routes]]\nname = \"all\"\nrecipients = [\"ops@example.com\"]";

/// Runs `reader` with the URL of a service that publishes a state in each of its transactions.
async fn while_busy(app: &Application, reader: impl AsyncFnOnce(&str) -> Result<()>) -> Result<()> {
    let service = app.state_service("a", &[("partitions", "1")])?;
    service.ready().await?;
    let api = service.api().await?;
    let set = Set {
        verdict: "CLEAR",
        ..Set::default()
    };
    api.set("first.example.com", &set).await?;
    let write = async {
        for number in 0_u32.. {
            api.set(&format!("site-{number}.example.com"), &set).await?;
        }
        Ok(())
    };
    tokio::select! {
        written = write => written,
        read = timeout(TIMEOUT, reader(api.url())) => read?,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_gets_transitions_from_a_busy_topic() -> Result<()> {
    run_test("busy-watch", async |app| {
        while_busy(app, async |url| {
            let mut events = Events::open(url, "", None).await?;
            while events.news().await?.name != "live" {}
            ensure!(events.news().await?.name == "state");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notifier_mails_an_alarm_from_a_busy_topic() -> Result<()> {
    run_test("busy-mail", async |app| {
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        while_busy(app, async |_| {
            let site = "shop.example.com";
            publish_attack(app, site).await?;
            let _notifier =
                app.notifier("n", &format!("smtp://{}", catcher.address()), ROUTES, &[])?;
            let mail = catcher.wait_for(|mail| mail.text().contains(site), TIMEOUT);
            mail.await.map(drop)
        })
        .await
    })
    .await
}
