//! Tests the mails about an expected agent.

use std::time::Duration;

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{TIMEOUT, run_test};
use test_servers::{MailCatcher, MailOptions};

use crate::report;

const ROUTES: &str = r#"
[[routes]]
name = "attacks"
recipients = ["ops@example.com"]
transitions = ["* -> UNDER_ATTACK"]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_agent_is_mailed_once_and_so_is_its_return() -> Result<()> {
    run_test("expected-agents", async |app| {
        let flags = [("expect-agent", "x=2s"), ("freshness", "1h")];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let (smtp, url) = (
            format!("smtp://{}", catcher.address()),
            service.url().await?,
        );
        // Too few agents are left, so the watchdog would report this as an outage instead.
        let flags = [
            ("service-url", &*url),
            ("api-url", &*url),
            ("outage-after", "0s"),
        ];
        let mut notifier = app.notifier("notifier", &smtp, ROUTES, &flags)?;

        let mails = catcher.wait_for_count(1, TIMEOUT).await?;
        let (subject, text) = (mails[0].subject(), mails[0].text());
        ensure!(subject == "AGENT SILENT x", "{subject}");
        ensure!(
            text.contains("x has been silent for more than 2 s"),
            "{text}"
        );
        ensure!(text.contains(&format!("{url}/#/agents")), "{text}");

        // The mail about an attack shows that the new notifier works while the agent is still silent.
        notifier.terminate().await?;
        notifier.restart().await?;
        let topics = app.topics()?;
        for agent in ["waf-1", "waf-2"] {
            topics
                .report(&report("shop.example", agent, UnderAttack, 1))
                .await?;
        }
        catcher.wait_for_count(2, TIMEOUT).await?;

        let reporting = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(200));
            for sequence in 1..i64::MAX {
                ticks.tick().await;
                topics
                    .report(&report("blog.example", "x", Clear, sequence))
                    .await?;
            }
            anyhow::Ok(Vec::new())
        };
        let mails = tokio::select! {
            failed = reporting => failed?,
            mails = catcher.wait_for_count(3, TIMEOUT) => mails?,
        };
        let subjects = Vec::from_iter(mails.iter().map(test_servers::mail::Message::subject));
        ensure!(
            subjects[1].starts_with("UNDER ATTACK shop.example") && !subjects[1].contains("AGENT"),
            "{subjects:?}"
        );
        ensure!(subjects[2].starts_with("AGENT OK x after "), "{subjects:?}");
        Ok(())
    })
    .await
}
