//! Tests a service with `--source-topic`.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use e2e::{Application, TIMEOUT, eventually, run_test, until};
use rdkafka::admin::AdminOptions;
use reqwest::Method;
use serde_json::json;
use test_servers::Registry;

use super::{call, counted, get, published, published_once, round, run, shared, start};
use crate::kafka::brokers::admin;

/// Creates a topic with two partitions that takes large records, and records without a key.
async fn create_source(app: &Application) -> Result<String> {
    let (topics, name) = (app.topics()?, format!("{}.audit", app.id()));
    topics.create(&name, 2).await?;
    let settings = [
        ("cleanup.policy", "delete"),
        ("max.message.bytes", "4000000"),
    ];
    topics.configure(&name, &settings).await?;
    eventually("the settings apply", TIMEOUT, async || {
        call(&topics, &name, &json!({"user": "first"})).await
    })
    .await?;
    Ok(name)
}

async fn delete_group(app: &Application) -> Result<()> {
    let group = format!("{}-source", app.id());
    let deleted = admin(app)?
        .delete_groups(&[&group], &AdminOptions::new())
        .await?;
    ensure!(deleted.iter().all(Result::is_ok), "{deleted:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_count_is_exact_after_kills_a_deleted_group_a_reset_and_a_repartition() -> Result<()> {
    run_test("counter-source", async |app| {
        let (source, topics) = (create_source(app).await?, app.topics()?);
        let flags = [("partitions", "2"), ("source-topic", &source)];
        let mut both = [
            start(app, "a", &flags).await?,
            start(app, "b", &flags).await?,
        ];
        // Each kill comes at another point of the transactions that copy and count the calls before it.
        let (mut calls, mut random) = (0, 7_u64);
        for _ in 0..3 {
            shared(&both[0], 1).await?;
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            for _ in 0..1 + (random >> 61) {
                round(&topics, &source).await?;
                calls += 1;
            }
            tokio::time::sleep(Duration::from_millis(random >> 56)).await;
            let victim = &mut both[usize::from(
                both[0].api().await?.cluster().await?.tasks[0]
                    .owner
                    .as_deref()
                    == Some("b"),
            )];
            victim.restart().await?;
            victim.ready().await?;
        }
        let [mut a, mut b] = both;
        counted(&a, calls).await?;
        b.terminate().await?;
        for commands in [
            &[][..],
            &["reset --execute"],
            &["repartition --to 5 --execute"],
        ] {
            a.terminate().await?;
            delete_group(app).await?;
            published_once(app, calls).await?;
            round(&topics, &source).await?;
            calls += 1;
            for command in commands {
                // An operator has tried it by hand first.
                if command.starts_with("repartition") {
                    topics.grow(&app.names().changelog, 5).await?;
                    topics.grow(&app.names().states, 5).await?;
                }
                run(app, command, 0, "done").await?;
            }
            a.restart().await?;
            counted(&a, calls).await?;
        }
        ensure!(published(app).await?["user-0"] == [calls - 1, calls]);
        ensure!(topics.dead_letters().await?.is_empty());
        a.terminate().await?;
        run(
            app,
            "reset --execute --source-topic audit",
            1,
            "--accept-loss",
        )
        .await?;
        run(app, "reset", 1, "lose the effects of those records: 9").await?;
        run(app, "reset --execute --accept-loss", 0, "done")
            .await
            .map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_has_its_original_time_and_a_large_record_is_a_dead_letter() -> Result<()> {
    run_test("counter-copies", async |app| {
        let (source, topics) = (create_source(app).await?, app.topics()?);
        topics
            .produce(
                &source,
                Some(0),
                Some(b"large"),
                Some(&vec![b' '; 1_500_000]),
            )
            .await?;
        round(&topics, &source).await?;
        let mut service =
            start(app, "a", &[("partitions", "8"), ("source-topic", &source)]).await?;
        counted(&service, 1).await?;
        let api = service.api().await?;
        for record in topics.read(&source).await? {
            if let Ok(call) =
                serde_json::from_slice::<serde_json::Value>(&record.value.unwrap_or_default())
            {
                let user = get(
                    &api,
                    &format!("objects/{}", call["user"].as_str().unwrap_or_default()),
                )
                .await?;
                ensure!(
                    user["last_call_ms"].as_i64() == record.timestamp_ms,
                    "{user}"
                );
            }
        }
        let letters = topics.dead_letters().await?;
        let found = letters
            .iter()
            .map(|one| (&*one.reason, &one.topic, one.key.as_deref()));
        ensure!(found.eq([("too-large", &source, Some(&b"large"[..]))]));
        ensure!(
            api.metrics()
                .await?
                .sum("shared_state_dead_letters_total", &[])
                == 1.0
        );

        admin(app)?
            .delete_topics(&[&source], &AdminOptions::new())
            .await?;
        let ready = async || {
            Ok(api
                .request(Method::GET, "/readyz", None)
                .await?
                .body
                .to_string())
        };
        until("it is not ready", 2 * TIMEOUT, ready, |why| {
            why.contains("cannot copy topic")
        })
        .await?;
        let (source, topics) = (create_source(app).await?, app.topics()?);
        round(&topics, &source).await?;
        counted(&service, 2).await?;
        service.ready().await?;

        service.terminate().await?;
        let before: i64 = topics.ends(&source).await?.values().sum();
        round(&topics, &source).await?;
        let deleted = u32::try_from(topics.ends(&source).await?.values().sum::<i64>() - before)?;
        topics.empty(&source).await?;
        round(&topics, &source).await?;
        service.restart().await?;
        counted(&service, 3).await?;
        let lost = service
            .metrics()
            .await?
            .sum("shared_state_deleted_records_total", &[]);
        ensure!(
            (lost - f64::from(deleted)).abs() < 0.5,
            "{lost} of {deleted}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_restored_without_repeats_and_a_reset_applies_new_code() -> Result<()> {
    run_test("counter-backup", async |app| {
        let (mut service, reports) = (
            start(app, "a", &[("partitions", "3")]).await?,
            app.names().reports,
        );
        let topics = app.topics()?;
        round(&topics, &reports).await?;
        counted(&service, 1).await?;
        run(app, "export state.jsonl", 0, "8 objects").await?;
        round(&topics, &reports).await?;
        counted(&service, 2).await?;
        service.terminate().await?;
        round(&topics, &reports).await?;
        run(
            app,
            "repartition --to 4 --execute",
            1,
            "a record is not processed yet",
        )
        .await?;
        run(
            app,
            "import state.jsonl --replace",
            0,
            "from the time of the export on",
        )
        .await?;
        service.restart().await?;
        counted(&service, 3).await?;
        published_once(app, 3).await?;

        service.terminate().await?;
        run(app, "reset --execute", 0, "nothing is lost").await?;
        run(app, "export half.jsonl", 1, "it is incomplete").await?;
        let mut service = start(app, "a", &[("weight", "10")]).await?;
        counted(&service, 30).await?;
        let look = async || published(app).await;
        until("only the new count", TIMEOUT, look, |all| {
            all.values().all(|counts| *counts == [1, 2, 3, 30])
        })
        .await?;
        let others = (0..9).map(|number| json!({"user": "ann", "also": format!("other-{number}")}));
        for other in others {
            call(&topics, &reports, &other).await?;
        }
        let api = service.api().await?;
        until(
            "all count",
            TIMEOUT,
            async || get(&api, "objects/ann").await,
            |ann| ann["calls"] == 90,
        )
        .await?;
        service.terminate().await?;
        run(
            app,
            "repartition --to 4 --execute",
            1,
            "keep such rows in a named store",
        )
        .await?;

        let registry = Registry::start().await?;
        let new = Application::at("counter-moved", app.bootstrap(), registry.url())?;
        fs::copy(
            app.folder().join("state.jsonl"),
            new.folder().join("state.jsonl"),
        )?;
        run(
            &new,
            "import state.jsonl --partitions 2",
            0,
            "8 objects on 2 partitions",
        )
        .await?;
        let moved = start(&new, "a", &[]).await?;
        round(&new.topics()?, &new.names().reports).await?;
        counted(&moved, 2).await?;
        published_once(&new, 2).await?;
        run(&new, "reset", 1, "lose the effects of those records: 8").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_reads_one_topic_as_it_is_and_another_with_a_mapping() -> Result<()> {
    run_test("counter-mapped", async |app| {
        let plain = create_source(app).await?;
        let topics = app.topics()?;
        let mapped = format!("{}.logins", app.id());
        topics.create(&mapped, 2).await?;
        let mapping = app.folder().join("logins.toml");
        let keys = "object = '/names'\nskip_if = '/is_test'\nfields.user = '{{ object }}'";
        fs::write(&mapping, keys)?;
        for login in [
            json!({"names": ["first", "second"]}),
            json!({"names": "second", "is_test": true}),
            json!({"names": "last"}),
        ] {
            let value = login.to_string();
            topics
                .produce(&mapped, Some(0), Some(b"key"), Some(value.as_bytes()))
                .await?;
        }
        let setting = format!("{plain},{mapped}={}", mapping.display());
        let flags = [("partitions", "1"), ("source-topic", &setting)];
        let service = start(app, "a", &flags).await?;
        for (user, calls) in [("last", 1), ("first", 2), ("second", 1)] {
            let path = format!("objects/{user}");
            let look = async || get(&service.api().await?, &path).await;
            until(user, TIMEOUT, look, |found| found["calls"] == calls).await?;
        }
        ensure!(topics.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}
