//! Tests the command `dead-letters`.

use std::fs;

use anyhow::{Result, ensure};
use common::{
    kafka::signature::{HEADER, SigningKey},
    now_ms,
    schema::{SET_STATE, SITE_ATTACK_REPORT, SetState, SiteAttackVerdict::UnderAttack},
};
use e2e::{TIMEOUT, run_test, until};
use rdkafka::{
    ClientConfig,
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};
use serde_json::Value;

use crate::report;

const KEY: &str = "the key of a new agent";
const SITE: &str = "shop.example";

#[tokio::test(flavor = "multi_thread")]
async fn the_reports_of_an_agent_count_after_its_key_was_added() -> Result<()> {
    run_test("resend", async |app| {
        let [access, keys, token] =
            ["access.toml", "keys.toml", "token"].map(|name| app.folder().join(name));
        fs::write(&access, "[instances]\ntoken_file = 'token'")?;
        fs::write(&token, "the token of the instances")?;
        fs::write(&keys, "old = 'the key of an old agent'")?;
        let [access_file, keys_file] = [&access, &keys].map(|path| path.to_string_lossy());
        let flags = [
            ("access-file", &*access_file),
            ("signing-keys", &*keys_file),
            ("quorum", "1"),
            ("freshness", "1h"),
            ("partitions", "1"),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let (topics, topic) = (app.topics()?, app.names().reports);
        let run = async |args: &[&str], code, lines: &[&str]| {
            let (found, said) = app
                .command("state-service", &[&["dead-letters"], args].concat())
                .await?;
            ensure!(
                found == Some(code) && lines.iter().all(|line| said.contains(line)),
                "{args:?}: {found:?} {said}"
            );
            Ok(said)
        };
        let letters = async |count| {
            until(
                "dead letters",
                TIMEOUT,
                async || topics.dead_letters().await,
                |all| all.len() == count,
            )
            .await
        };
        run(&[], 0, &["Dead letters: 0"]).await?;

        let reports = topics.registry().encoder(&topic, SITE_ATTACK_REPORT).await;
        let value = reports.encode(&report(SITE, "new", UnderAttack, 1))?;
        let signature = SigningKey::new(&KEY.parse()?, app.id()).sign(&value);
        let headers = OwnedHeaders::new().insert(Header {
            key: HEADER,
            value: Some(&signature[..]),
        });
        let producer: FutureProducer = ClientConfig::new()
            .set("bootstrap.servers", app.bootstrap())
            .create()?;
        let record = FutureRecord::to(&topic)
            .key(SITE)
            .payload(&value)
            .headers(headers);
        producer.send(record, TIMEOUT).await.map_err(|(e, _)| e)?;
        let commands = topics.registry().encoder(&topic, SET_STATE).await;
        let command = commands.encode(&SetState::new(SITE, "CLEAR", now_ms()))?;
        let site = Some(SITE.as_bytes());
        for (key, value) in [(site, &command[..]), (site, b"plain text"), (None, &value)] {
            topics.produce(&topic, Some(0), key, Some(value)).await?;
        }
        letters(4).await?;

        run(
            &[],
            0,
            &[
                "shop.example  refused: signature:",
                "Dead letters: 4",
                "refused: 2",
            ],
        )
        .await?;
        run(
            &["--reason=wrong-magic-byte", "--since=1h"],
            0,
            &["Dead letters: 1"],
        )
        .await?;
        let first: Value = serde_json::from_str(&run(&["--json", "0:0"], 0, &[]).await?)?;
        ensure!(
            first["record"]["agent_id"] == "new" && first["key"] == SITE,
            "{first}"
        );
        run(&["--resend", "0:0", "0:99"], 2, &["no dead letter at 0:99"]).await?;
        run(&["--resend", "0:0"], 0, &["Sent: 1"]).await?;
        letters(5).await?;

        service.terminate().await?;
        fs::write(&keys, format!("new = '{KEY}'"))?;
        let lines = [
            "Sent: 1",
            "Duplicates of these: 1",
            "not a report",
            "no schema",
            "key is missing",
        ];
        for _ in 0..2 {
            run(&["--resend"], 1, &lines).await?;
        }
        service.restart().await?;
        let ends = topics.ends(&topic).await?;
        until(
            "no lag",
            TIMEOUT,
            async || topics.committed(app.id(), &topic).await,
            |at| *at >= ends,
        )
        .await?;
        let states = until(
            "a state",
            TIMEOUT,
            async || topics.states_of(SITE).await,
            |all| !all.is_empty(),
        )
        .await?;
        ensure!(
            matches!(&states[..], [Some(state)] if state.verdict == "UNDER_ATTACK"),
            "{states:?}"
        );
        letters(5).await?;

        service.terminate().await?;
        topics
            .produce(&app.names().dead_letters, Some(0), site, Some(b"garbage"))
            .await?;
        run(
            &[],
            0,
            &["cannot be read as a dead letter", "Dead letters: 5"],
        )
        .await?;
        topics
            .configure(&topic, &[("max.message.bytes", "70")])
            .await?;
        let refused = async || run(&["--resend", "0:0"], 2, &["too large"]).await;
        e2e::eventually("the brokers refuse the report", TIMEOUT, refused)
            .await
            .map(drop)
    })
    .await
}
