//! Tests that the page is not calm while something is wrong.

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{TIMEOUT, until};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
    sync::watch,
};

use super::{run_page_test, shows};
use crate::report;

/// Starts a server that stands in for a notifier. It answers each request with the present value of `notices`.
async fn notifier(notices: watch::Receiver<Value>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut lines = BufReader::new(stream).lines();
            while matches!(lines.next_line().await, Ok(Some(line)) if !line.is_empty()) {}
            let answer = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}",
                *notices.borrow()
            );
            lines.get_mut().write_all(answer.as_bytes()).await.ok();
        }
    });
    Ok(url)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_is_not_calm_when_nothing_is() -> Result<()> {
    let mails = |problems: &[&str]| json!({"is_active": true, "waiting": 0, "problems": problems});
    let (notices, receiver) = watch::channel(mails(&[]));
    let url = notifier(receiver).await?;
    let flags = [
        ("quorum", "2"),
        ("freshness", "1h"),
        ("partitions", "2"),
        ("notifier-url", &url),
    ];
    run_page_test("calm", &flags, async |app, service, browser| {
        let (api, topics) = (service.api().await?, app.topics()?);
        // A page that is opened later has not seen the transitions. So it is loaded again for each case.
        let says = async |icon: &str, title: &str, headline: &str| {
            browser
                .ask(Method::POST, "/refresh", Some(&json!({})))
                .await?;
            shows(browser, "#headline h1", headline).await?;
            let tab =
                "return [document.getElementById('icon').getAttribute('href'), document.title]";
            let tab = browser.run(tab, json!([])).await?;
            ensure!(tab == json!([format!("page/{icon}.svg"), title]), "{tab}");
            Ok(())
        };
        let vote = async |site: &str, verdict, age_ms: i64| {
            for agent in ["waf-1", "waf-2"] {
                let mut report = report(site, agent, verdict, 1);
                report.observed_at_ms -= age_ms;
                topics.report(&report).await?;
            }
            anyhow::Ok(())
        };
        says("warning", "Nobody reports", "Nobody reports").await?;

        vote("shop.example", Clear, 60_000).await?;
        says("calm", "site-attack", "All is calm").await?;
        shows(browser, "#headline", "Is this site under attack?").await?;

        // One agent is wrong, and the page shows that the others outvote it.
        let wrong = report("shop.example", "waf-3", UnderAttack, 1);
        topics.report(&wrong).await?;
        shows(browser, ".cards .ballot .critical", "waf-3").await?;
        shows(browser, ".cards", "only 1 of 3 says “under attack”").await?;
        says("calm", "site-attack", "All is calm").await?;

        notices.send(mails(&["smtp: connection refused"]))?;
        says("warning", "Emails cannot be sent", "Emails cannot be sent").await?;

        // The override comes before the attack, so there is neither a transition nor an incident.
        let order = json!({
            "objects": ["shop.example"], "action": "SET_STATE", "verdict": "CLEAR", "expires_in": "never",
        });
        let set = api
            .request(Method::PATCH, "/v1/objects?wait=30s", Some(&order))
            .await?;
        ensure!(set.body["results"][0]["status"] == 200, "{set:?}");
        vote("shop.example", UnderAttack, 0).await?;
        let look = async || Ok(api.request(Method::GET, "/v1/alarms", None).await?.body);
        let alarms = until("the override hides an alarm", TIMEOUT, look, |alarms| {
            alarms["objects"][0]["overruled"] == "UNDER_ATTACK"
        })
        .await?;
        ensure!(alarms["objects"][0]["rate"] == 900, "{alarms}");
        let title = "(1) set to clear against the agents";
        says("warning", title, "its agents say “under attack”").await?;

        // These votes expire after 5 s.
        vote("blog.example", UnderAttack, 3_595_000).await?;
        shows(browser, "#headline h1", "fell silent").await?;
        let headline = "blog.example: under attack, and its agents fell silent";
        says("alarm", "(1) under attack, agents silent", headline).await
    })
    .await
}
