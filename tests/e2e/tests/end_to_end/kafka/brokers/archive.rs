//! Tests a notifier that cannot write to the archive of incidents.

use anyhow::{Result, ensure};
use e2e::{TIMEOUT, run_test_with, until};
use test_servers::{MailCatcher, MailOptions};

use super::{ROUTES, allow, own_kafka};
use crate::notifications::notifiers::publish_attack;

#[tokio::test(flavor = "multi_thread")]
async fn mails_are_sent_without_the_topic_and_the_permission_for_the_archive() -> Result<()> {
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let properties = [
        ("authorizer.class.name", authorizer),
        ("allow.everyone.if.no.acl.found", "true"),
        ("auto.create.topics.enable", "true"),
    ];
    let (kafka, app) = own_kafka("archive-acls", 1, &properties).await?;
    run_test_with(app, async |app| {
        let (topics, archive) = (app.topics()?, app.names().incidents);
        topics.create(&app.names().states, 1).await?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let url = format!("smtp://{}", catcher.address());
        let mut notifier = app.notifier("n", &url, ROUTES, &[])?;
        let permission = format!("--operation Write --topic {archive}");
        let warns_once = async |notifier: &e2e::Service, name: &str, advice: &str| {
            for site in [
                format!("{name}-1.example.com"),
                format!("{name}-2.example.com"),
            ] {
                publish_attack(app, &site).await?;
                catcher
                    .wait_for(|mail| mail.text().contains(&site), TIMEOUT)
                    .await?;
            }
            let look = async || Ok(notifier.log().text().matches(advice).count());
            until(advice, TIMEOUT, look, |lines| *lines == 1).await?;
            notifier.ready().await
        };
        warns_once(
            &notifier,
            "absent",
            "a state service of this release creates it",
        )
        .await?;
        ensure!(
            topics.ends(&archive).await.is_err(),
            "the topic was created"
        );

        ensure!(notifier.terminate().await? == 0);
        topics.create(&archive, 1).await?;
        allow(&kafka, "User:somebody-else", &permission).await?;
        notifier.restart().await?;
        warns_once(&notifier, "refused", &permission).await?;

        // The records have waited for the permission.
        allow(
            &kafka,
            "User:ANONYMOUS",
            &format!("--operation Read {permission}"),
        )
        .await?;
        let look = async || Ok(topics.read(&archive).await?.len());
        until("the archive", 2 * TIMEOUT, look, |records| *records == 2).await?;
        ensure!(catcher.messages().len() == 4);
        Ok(())
    })
    .await
}
