//! Tests what the API and the notifier say when reports wait, and what is known of expected agents after an outage.

use anyhow::{Result, ensure};
use common::{
    kafka::partitioner::partition_of,
    schema::SiteAttackVerdict::{Clear, UnderAttack},
};
use e2e::{Application, TIMEOUT, api::Api, eventually, run_test};
use rdkafka::producer::Producer as _;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions};

use crate::{failover::changelog::transaction, failover::stores::CALL, report};

async fn get(api: &Api, path: &str) -> Result<Value> {
    api.request(Method::GET, path, None).await?.json()
}

/// Waits until the answer at `path` is as wanted, and returns it.
async fn wait_for(api: &Api, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    eventually(path, TIMEOUT, async || {
        let answer = get(api, path).await?;
        ensure!(is_wanted(&answer), "{answer}");
        Ok(answer)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_reports_are_shown_stop_the_list_and_make_no_agent_silent() -> Result<()> {
    run_test("behind", async |app| {
        let flags = [
            ("partitions", "1"),
            ("freshness", "1h"),
            ("expect-agent", "x=10s"),
        ];
        let owner = app.state_service("a", &flags)?;
        owner.ready().await?;
        let other = app.state_service("b", &flags)?;
        other.ready().await?;
        let (apis, topics) = ([owner.api().await?, other.api().await?], app.topics()?);
        for agent in ["x", "y"] {
            topics
                .report(&report("shop.example", agent, UnderAttack, 1))
                .await?;
        }
        wait_for(&apis[1], "/v1/list", |list| list == "shop.example\n").await?;

        let open = transaction(app, &app.names().reports, 1)?;
        for agent in ["x", "y"] {
            topics
                .report(&report("blog.example", agent, UnderAttack, 1))
                .await?;
        }
        for api in &apis {
            wait_for(api, "/v1/summary", |summary| summary["behind_ms"].is_i64()).await?;
            let list = api.request(Method::GET, "/v1/list", None).await?;
            ensure!(list.status == StatusCode::SERVICE_UNAVAILABLE, "{list:?}");
            ensure!(get(api, "/v1/list?stale=1h").await? == "shop.example\n");
            let agents = get(api, "/v1/agents?expected=true").await?;
            ensure!(agents["behind_ms"].as_i64() > Some(10_000), "{agents}");
            ensure!(agents["agents"][0]["silent"].is_null(), "{agents}");
        }
        let cluster = get(&apis[0], "/v1/cluster").await?;
        ensure!(
            cluster["behind_ms"]["0"].as_i64() > Some(10_000),
            "{cluster}"
        );
        ensure!(
            owner
                .metrics()
                .await?
                .sum("shared_state_behind_seconds", &[])
                > 10.0
        );

        open.abort_transaction(CALL)?;
        for api in &apis {
            wait_for(api, "/v1/list", |list| {
                list == "blog.example\nshop.example\n"
            })
            .await?;
            wait_for(api, "/v1/summary", |summary| summary["behind_ms"].is_null()).await?;
            wait_for(api, "/v1/agents", |list| {
                list["agents"][0]["silent"] == true
            })
            .await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heartbeat_survives_the_loss_of_all_instances_and_disks() -> Result<()> {
    run_test("last-heard", async |app| {
        let flags = [("partitions", "1"), ("expect-agent", "cron=1d")];
        let mut first = app.state_service("a", &flags)?;
        first.ready().await?;
        let (api, topics) = (first.api().await?, app.topics()?);
        api.request(Method::POST, "/v1/reports?agent=cron", Some(&json!([])))
            .await?;
        let heard = get(&api, "/v1/agents").await?["agents"][0]["last_heard_ms"].take();
        ensure!(heard.is_i64());
        eventually("the heartbeat is stored", TIMEOUT, async || {
            let records = topics.read(&app.names().instances).await?;
            let values = records.iter().filter_map(|record| record.value.as_deref());
            let mut rows = values.flat_map(serde_json::from_slice::<Value>);
            ensure!(rows.any(|row| row["expected_agents"]["cron"]["last_heard_ms"] == heard));
            Ok(())
        })
        .await?;
        first.kill().await?;
        std::fs::remove_dir_all(app.state_dir("a"))?;

        first.restart().await?;
        first.ready().await?;
        let api = first.api().await?;
        let list = wait_for(&api, "/v1/agents", |list| {
            list["agents"][0]["last_heard_ms"] == heard
        })
        .await?;
        ensure!(list["agents"][0]["silent"] == false, "{list}");
        ensure!(api.cluster().await?.instances.len() == 1);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn attacks_that_have_waited_in_kafka_are_one_mail() -> Result<()> {
    run_test("late-mail", async |app| {
        let service = app.state_service("a", &[("partitions", "1"), ("freshness", "1h")])?;
        service.ready().await?;
        let (api, topics) = (service.api().await?, app.topics()?);
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let smtp = format!("smtp://{}", catcher.address());
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
        let _notifier = app.notifier("notifier", &smtp, routes, &[("service-url", api.url())])?;
        let vote = async |sites: &[&str], verdict, sequence| {
            for site in sites {
                for agent in ["x", "y"] {
                    topics
                        .report(&report(site, agent, verdict, sequence))
                        .await?;
                }
            }
            anyhow::Ok(())
        };
        // This mail shows that the notifier has started.
        vote(&["wiki.example"], UnderAttack, 1).await?;
        catcher.wait_for_count(1, TIMEOUT).await?;

        let open = transaction(app, &app.names().reports, 1)?;
        let sites = ["shop.example", "blog.example"];
        vote(&sites, UnderAttack, 1).await?;
        wait_for(&api, "/v1/summary", |summary| summary["behind_ms"].is_i64()).await?;
        vote(&sites, Clear, 2).await?;
        open.abort_transaction(CALL)?;
        let mails = catcher.wait_for_count(2, TIMEOUT).await?;
        let (subject, text) = (mails[1].subject(), mails[1].text());
        ensure!(subject.starts_with("CLEAR 2 objects"), "{subject}");
        ensure!(text.starts_with("Reported late"), "{text}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attack_that_has_waited_in_a_topic_without_append_times_is_mailed() -> Result<()> {
    run_test("create-time", async |app| {
        let mut service = app.state_service("a", &[("partitions", "1"), ("freshness", "1h")])?;
        service.ready().await?;
        let topics = app.topics()?;
        topics.use_producer_timestamps(&[]).await?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let smtp = format!("smtp://{}", catcher.address());
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
        let _notifier = app.notifier("notifier", &smtp, routes, &[("group-wait", "3s")])?;
        // This mail shows that the notifier has started.
        for agent in ["x", "y"] {
            topics
                .report(&report("wiki.example", agent, UnderAttack, 1))
                .await?;
        }
        catcher.wait_for_count(1, TIMEOUT).await?;

        service.terminate().await?;
        for (verdict, age_ms) in [(UnderAttack, 150_000), (Clear, 20_000)] {
            for agent in ["x", "y"] {
                let mut waiting = report("shop.example", agent, verdict, 1);
                waiting.observed_at_ms -= age_ms;
                topics.report(&waiting).await?;
            }
        }
        service.restart().await?;
        let mails = catcher.wait_for_count(2, TIMEOUT).await?;
        let subject = mails[1].subject();
        ensure!(subject == "CLEAR shop.example after 2 min", "{subject}");
        ensure!(mails[1].text().starts_with("Reported late"));
        Ok(())
    })
    .await
}

/// Writes an attack on `site` that began 150 s ago, and ended 60 s ago. Each record has the time of its report.
async fn write_past_attack(app: &Application, site: &str, partition: u32) -> Result<()> {
    let topics = app.topics()?;
    for age_s in (60..=150).rev().step_by(10) {
        for agent in ["x", "y"] {
            let verdict = if age_s > 60 { UnderAttack } else { Clear };
            let mut waiting = report(site, agent, verdict, 1);
            waiting.observed_at_ms -= age_s * 1_000;
            topics.report_in_the_past(&waiting, partition).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_append_times_a_backlog_counts_at_its_own_times() -> Result<()> {
    run_test("old-backlog", async |app| {
        let mut service = app.state_service("a", &[("partitions", "1"), ("freshness", "30s")])?;
        service.ready().await?;
        let topics = app.topics()?;
        topics.use_producer_timestamps(&[]).await?;
        service.terminate().await?;
        write_past_attack(app, "shop.example", 0).await?;
        service.restart().await?;
        service.ready().await?;
        let api = service.api().await?;
        let has_ended = |all: &Value| all["incidents"][0]["ended_ms"].is_i64();
        let incident = wait_for(&api, "/v1/incidents", has_ended).await?["incidents"][0].take();
        let [began_ms, ended_ms] = ["began_ms", "ended_ms"].map(|field| incident[field].as_i64());
        let lasted_ms = ended_ms.zip(began_ms).map(|(end, start)| end - start);
        ensure!(lasted_ms.is_some_and(|ms| ms >= 90_000), "{incident}");

        // A timestamp in the past does not make a report count once the service has caught up.
        topics.use_producer_timestamps(&[]).await?;
        let mut late = report("late.example", "x", UnderAttack, 1);
        late.observed_at_ms -= 40_000;
        topics.report_in_the_past(&late, 0).await?;
        let is_late = |summary: &Value| summary["late"][0]["object_id"] == "late.example";
        wait_for(&api, "/v1/summary", is_late).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn trouble_that_another_report_has_overtaken_is_mailed_with_its_object() -> Result<()> {
    run_test("forwarded-late", async |app| {
        let mut service = app.state_service("a", &[("partitions", "2"), ("freshness", "30s")])?;
        service.ready().await?;
        let topics = app.topics()?;
        topics.use_producer_timestamps(&[]).await?;
        service.terminate().await?;
        let wrong_partition = 1 - partition_of(b"shop.example", 2);
        write_past_attack(app, "shop.example", wrong_partition).await?;
        topics
            .report(&report("shop.example", "z", Clear, 1))
            .await?;
        service.restart().await?;
        service.ready().await?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let smtp = format!("smtp://{}", catcher.address());
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";
        let url = service.url().await?;
        let flags = [("service-url", url.as_str()), ("outage-after", "15s")];
        let _notifier = app.notifier("notifier", &smtp, routes, &flags)?;
        eventually("the warning", TIMEOUT, async || {
            let mails = catcher.wait_for_count(1, TIMEOUT).await?;
            let texts = Vec::from_iter(
                mails
                    .iter()
                    .map(|mail| mail.text().replace(['\r', '\n'], " ")),
            );
            ensure!(texts.concat().contains("shop.example"), "{texts:?}");
            Ok(())
        })
        .await
    })
    .await
}
