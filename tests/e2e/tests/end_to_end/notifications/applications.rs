//! Tests one notifier for two applications.

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::UnderAttack;
use e2e::{Application, TIMEOUT, run_test, run_test_with, until};
use test_servers::{MailCatcher, MailOptions};

use crate::report;

/// Votes that expire during a test would cause further mails.
const LASTING_VOTES: (&str, &str) = ("freshness", "1h");
const ROUTES: &str = r#"
[[routes]]
name = "all"
recipients = ["ops@example.com"]

[[routes]]
name = "desk"
recipients = ["desk@example.com"]
applications = ["SECOND"]
transitions = ["* -> DOWN", "* -> UNDER_ATTACK"]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn one_notifier_serves_two_applications() -> Result<()> {
    run_test("first", async |first| {
        let second = Application::at("second", first.bootstrap(), first.registry_url())?;
        run_test_with(second, async |second| notify_of_both(first, second).await).await
    })
    .await
}

async fn notify_of_both(first: &Application, second: &Application) -> Result<()> {
    let (a, b) = (
        first.state_service("a", &[LASTING_VOTES])?,
        second.state_service("b", &[LASTING_VOTES])?,
    );
    tokio::try_join!(a.ready(), b.ready())?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    catcher.refuse("desk@example.com");
    let (smtp, id) = (format!("smtp://{}", catcher.address()), second.id());
    let list = format!("{}={},{id}={}", first.id(), a.url().await?, b.url().await?);
    let flags = [
        ("applications", &*list),
        ("api-url", "https://page.example"),
    ];
    let mut notifier = first.notifier("notifier", &smtp, &ROUTES.replace("SECOND", id), &flags)?;
    notifier.ready().await?;

    for (count, app, site) in [(1, first, "shop.example"), (2, second, "shop.example:8443")] {
        for agent in ["waf-1", "waf-2"] {
            app.topics()?
                .report(&report(site, agent, UnderAttack, 1))
                .await?;
        }
        catcher.wait_for_count(count, TIMEOUT).await?;
        let labels = [("application", app.id())];
        let sent = async || {
            Ok(notifier
                .metrics()
                .await?
                .sum("notifier_mails_sent_total", &labels))
        };
        until("the counter", TIMEOUT, sent, |sent| *sent == 1.0).await?;
    }
    let texts = Vec::from_iter(
        catcher
            .messages()
            .iter()
            .map(test_servers::mail::Message::text),
    );
    let first_link = "https://page.example/#/objects/shop.example";
    let second_link = format!("https://page.example/scenarios/{id}/#/objects/shop.example%3A8443");
    ensure!(
        texts[0].contains(first_link) && texts[1].contains(&second_link),
        "{texts:?}"
    );
    let related = format!("UNDER ATTACK shop.example ({})", first.id());
    ensure!(
        texts[1].contains(&related) && texts[1].contains(first_link),
        "{texts:?}"
    );
    ensure!(!texts[0].contains("Also open"), "{texts:?}");

    // A state service keeps the path in the URL of its notifier.
    let root = notifier.url().await?;
    let c = second.state_service(
        "c",
        &[
            LASTING_VOTES,
            ("notifier-url", &format!("{root}/applications/{id}")),
        ],
    )?;
    c.ready().await?;
    let client = reqwest::Client::builder().no_proxy().build()?;
    for (base, has_desk) in [(root, false), (c.url().await?, true)] {
        let answer = client
            .get(format!("{base}/v1/notices/routes?object=x"))
            .send()
            .await?;
        let text = answer.error_for_status()?.text().await?;
        ensure!(text.contains("desk") == has_desk, "{text}");
    }

    let settings = [
        "--applications",
        &list,
        "--smtp-url",
        &smtp,
        "--routes=notifier.routes.toml",
    ];
    let command = async |words: &[&str]| {
        let (code, said) = first
            .command("notifier", &[words, &settings].concat())
            .await?;
        ensure!(code == Some(0), "{said}");
        Ok(said)
    };
    let said = command(&["routes", "x", "CLEAR -> DOWN"]).await?;
    ensure!(
        said.contains(&format!("{id}: desk@")) && said.matches("desk@").count() == 1,
        "{said}"
    );
    let refused = async || command(&["refused"]).await;
    let said = until("the dead letter", TIMEOUT, refused, |said| {
        said.contains("desk@")
    })
    .await?;
    let place = said.split(' ').next().context("no place")?;
    ensure!(place == format!("{id}:0:0"), "{said}");
    catcher.behave();
    command(&["resend", place]).await?;
    command(&["test"]).await?;
    ensure!(
        catcher.messages().len() == 5,
        "two alarms, one sent again, and two tests"
    );
    ensure!(notifier.terminate().await? == 0);
    Ok(())
}
