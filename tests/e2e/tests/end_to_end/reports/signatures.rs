//! Tests `--signing-keys` with records from Kafka and by HTTP.

use std::fs;

use anyhow::{Result, ensure};
use common::{
    kafka::signature::{HEADER, SigningKey},
    now_ms,
    schema::{SET_STATE, SITE_ATTACK_REPORT, SetState, SiteAttackVerdict::UnderAttack},
};
use e2e::{TIMEOUT, api::client_builder, run_test, until};
use rdkafka::{
    ClientConfig,
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};
use serde_json::{Value, json};

use crate::report;

const TOKEN: &str = "the token of the instances";
const SITE: &str = "shop.example";

#[tokio::test(flavor = "multi_thread")]
async fn only_signed_records_count_and_keys_change_without_a_restart() -> Result<()> {
    run_test("signatures", async |app| {
        let [access, keys, token] =
            ["access.toml", "keys.toml", "token"].map(|name| app.folder().join(name));
        fs::write(&access, "[instances]\ntoken_file = 'token'")?;
        fs::write(&token, TOKEN)?;
        fs::write(&keys, "waf-1 = 'the first key of waf-1'")?;
        let [access_file, keys_file] = [&access, &keys].map(|path| path.to_string_lossy());
        let service = app.state_service(
            "a",
            &[
                ("access-file", &*access_file),
                ("signing-keys", &*keys_file),
            ],
        )?;
        service.ready().await?;
        let (topics, url, client) = (
            app.topics()?,
            service.url().await?,
            client_builder().build()?,
        );
        let topic = &topics.names().reports;
        let reports = topics.registry().encoder(topic, SITE_ATTACK_REPORT).await;
        let producer: FutureProducer = ClientConfig::new()
            .set("bootstrap.servers", app.bootstrap())
            .create()?;
        let write = async |id: &str, value: &[u8], key: Option<&str>| {
            let mut record = FutureRecord::to(topic).key(id).payload(value);
            if let Some(key) = key {
                let signature = SigningKey::new(&key.parse()?, app.id()).sign(value);
                record = record.headers(OwnedHeaders::new().insert(Header {
                    key: HEADER,
                    value: Some(&signature[..]),
                }));
            }
            producer
                .send(record, TIMEOUT)
                .await
                .map_err(|(error, _)| error)?;
            anyhow::Ok(())
        };
        // The service forwards a report with this spelling, and must keep its signature.
        let vote = async |agent, key| {
            write(
                "Shop.Example.",
                &reports.encode(&report("Shop.Example.", agent, UnderAttack, 1))?,
                key,
            )
            .await
        };
        let get = async |path: &str| {
            anyhow::Ok(
                client
                    .get(format!("{url}{path}"))
                    .bearer_auth(TOKEN)
                    .send()
                    .await?
                    .json::<Value>()
                    .await?,
            )
        };
        let voters = async |count: usize| {
            let has = |state: &Value| {
                state["votes"]
                    .as_array()
                    .is_some_and(|votes| votes.len() == count)
            };
            until(
                "the votes",
                TIMEOUT,
                async || get(&format!("/v1/objects/{SITE}")).await,
                has,
            )
            .await
        };

        let stolen = Some("the first key of waf-1");
        for (agent, key) in [("waf-1", stolen), ("waf-2", stolen), ("waf-3", None)] {
            vote(agent, key).await?;
        }
        let commands = topics.registry().encoder(topic, SET_STATE).await;
        write(
            SITE,
            &commands.encode(&SetState::new(SITE, "UNDER_ATTACK", now_ms()))?,
            stolen,
        )
        .await?;
        let letters = until(
            "dead letters",
            TIMEOUT,
            async || topics.dead_letters().await,
            |all| all.len() == 3,
        )
        .await?;
        ensure!(
            letters
                .iter()
                .all(|letter| letter.detail.starts_with("signature: ")),
            "{letters:?}"
        );
        ensure!(voters(1).await?["verdict"] == "UNDETERMINED");
        let agents = get("/v1/agents").await?;
        ensure!(
            agents["agents"][2]["last_refusal"]["reason"]
                .to_string()
                .contains("no header"),
            "{agents}"
        );
        let (code, said) = app
            .command("state-service", &["backtest", "--json"])
            .await?;
        ensure!(
            code == Some(0) && serde_json::from_str::<Value>(&said)?["troubles"] == json!([]),
            "{said}"
        );

        fs::write(&keys, "waf-1 = 'the first key of waf-1'\nwaf-2 = oops")?;
        let logged = async |text| {
            until(
                text,
                TIMEOUT,
                async || Ok(service.log().lines_with(text)),
                |lines| !lines.is_empty(),
            )
            .await
        };
        logged("the changed signing keys are ignored").await?;
        fs::write(
            &keys,
            "waf-2 = ['the first key of waf-2', 'the second key of waf-2']",
        )?;
        logged("the signing keys were read again").await?;
        vote("waf-1", stolen).await?;
        vote("waf-2", Some("the second key of waf-2")).await?;
        voters(2).await?;
        until(
            "a dead letter",
            TIMEOUT,
            async || topics.dead_letters().await,
            |all| all.len() == 4,
        )
        .await?;

        let object = format!("{url}/v1/objects/{SITE}");
        for request in [
            client
                .post(format!("{object}/reports?wait=30s"))
                .json(&json!({"agent_id": "waf-4", "verdict": "CLEAR"})),
            client
                .put(format!("{object}?wait=30s"))
                .json(&json!({"verdict": "CLEAR"})),
            client
                .put(format!("{url}/v1/agents/waf-1/mute?wait=30s"))
                .json(&json!({})),
        ] {
            let answer = request.bearer_auth(TOKEN).send().await?;
            ensure!(answer.status() == 200, "{}", answer.text().await?);
        }
        ensure!(
            !service
                .log()
                .lines_with("refused for its signature")
                .is_empty()
        );
        let metrics = client.get(format!("{url}/metrics")).bearer_auth(TOKEN);
        let metrics = metrics.send().await?.text().await?;
        ensure!(
            metrics.contains("signature_failures_total 4\n"),
            "{metrics}"
        );
        let (code, said) = app.command("state-service", &["verify"]).await?;
        ensure!(code == Some(0), "{said}");
        Ok(())
    })
    .await
}
