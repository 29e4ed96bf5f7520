//! Tests `backtest` and `agent-sim record` on what a running service has processed.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use common::{
    now_ms,
    schema::{
        SITE_ATTACK_REPORT,
        SiteAttackVerdict::{Clear, UnderAttack},
    },
};
use e2e::{Application, PATIENCE, story, until};
use rdkafka::producer::FutureRecord;
use reqwest::Method;
use serde_json::{Value, json};

use crate::report;

/// Runs the command, and returns what it prints.
async fn backtest(app: &Application, args: &[&str]) -> Result<String> {
    let (code, said) = app
        .command("state-service", &[&["backtest"], args].concat())
        .await?;
    ensure!(code == Some(0), "{said}");
    Ok(said)
}

/// For each object, its numbers of incidents with today's rules and with the new ones.
fn counts(printed: &str) -> Result<Value> {
    let comparison: Value = serde_json::from_str(printed)?;
    let length = |list: &Value| list.as_array().map_or(0, Vec::len);
    let troubles = comparison["troubles"].as_array().into_iter().flatten();
    let count = |one: &Value| {
        (
            one["object_id"].as_str().unwrap_or_default().to_owned(),
            [length(&one["today"]), length(&one["new"])],
        )
    };
    Ok(json!(troubles.map(count).collect::<BTreeMap<_, _>>()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_higher_quorum_would_have_spared_a_false_alarm() -> Result<()> {
    story("backtest", async |app| {
        let service = app.state_service("a", &[("partitions", "3"), ("freshness", "10m")])?;
        service.ready().await?;
        let (api, topics) = (service.api().await?, app.topics()?);
        let topic = &topics.names().reports;

        // This agent's clock is an hour ahead. That must not move the clock of the replay.
        let mut ahead = report("real.example.com", "ahead", Clear, 1);
        ahead.observed_at_ms = now_ms() + 3_600_000;
        let value = topics
            .registry()
            .encoder(topic, SITE_ATTACK_REPORT)
            .await
            .encode(&ahead)?;
        let kafka = common::kafka::Args {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let record = FutureRecord::to(topic)
            .key("real.example.com")
            .payload(&value)
            .timestamp(ahead.observed_at_ms);
        common::kafka::Writer::new(&kafka.producer("ahead"))?
            .write(record)
            .await?;

        let votes = [
            ("real.example.com", "a", UnderAttack),
            ("https://Real.example.com/", "b", UnderAttack),
            ("real.example.com", "c", UnderAttack),
            ("false.example.com", "a", UnderAttack),
            ("false.example.com", "b", UnderAttack),
            ("calm.example.com", "a", Clear),
            ("calm.example.com", "b", Clear),
        ];
        for (site, agent, verdict) in votes {
            topics.report(&report(site, agent, verdict, 1)).await?;
        }
        api.delete("calm.example.com").await?;
        let look = async || Ok(api.state("real.example.com").await?.votes.len());
        until("all votes count", PATIENCE, look, |votes| *votes == 3).await?;
        let look = async || {
            Ok(
                api.request(Method::GET, "/v1/incidents", None).await?.body["incidents"]
                    .as_array()
                    .map(Vec::len),
            )
        };
        until("both incidents have begun", PATIENCE, look, |found| {
            *found == Some(2)
        })
        .await?;
        let ends = topics.ends(&topics.names().states).await?;

        let same = backtest(app, &["--today", "freshness=10m", "--json"]).await?;
        ensure!(
            counts(&same)? == json!({"false.example.com": [1, 1], "real.example.com": [1, 1]}),
            "{same}"
        );
        let text = backtest(
            app,
            &["--since", "1h", "--quorum", "3", "--picture", "both.svg"],
        )
        .await?;
        ensure!(
            text.contains("Incidents: 2 with today's rules, 1 with the new ones"),
            "{text}"
        );
        ensure!(
            text.contains("false.example.com  UNDER_ATTACK for")
                && text.contains("seen by 2 agents"),
            "{text}"
        );
        ensure!(
            std::fs::read_to_string(app.folder().join("both.svg"))?.contains("real.example.com")
        );
        ensure!(
            topics.ends(&topics.names().states).await? == ends,
            "the backtest has published states"
        );

        app.agents("record", &["record", "night.ndjson.gz"])?
            .finished()
            .await?;
        let recorded = backtest(
            app,
            &["--recording", "night.ndjson.gz", "--quorum", "3", "--json"],
        )
        .await?;
        ensure!(
            counts(&recorded)? == json!({"false.example.com": [1, 0], "real.example.com": [1, 1]}),
            "{recorded}"
        );
        app.agents(
            "replay",
            &["replay", "night.ndjson.gz", "--strict", "--speed", "max"],
        )?
        .finished()
        .await?;

        std::fs::write(app.folder().join("bad.ndjson"), "\n{\"object_id\": 7}")?;
        for (args, why) in [
            (["--recording", "bad.ndjson"], "bad.ndjson: line 2"),
            (["--application-id", "none"], "none.reports"),
        ] {
            let said = format!("{:?}", backtest(app, &args).await);
            ensure!(said.starts_with("Err") && said.contains(why), "{said}");
        }
        Ok(())
    })
    .await
}
