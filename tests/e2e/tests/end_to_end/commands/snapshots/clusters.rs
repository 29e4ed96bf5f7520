//! Runs the commands that replace the state on clusters with other settings than ours, and kills them.

use std::{collections::BTreeSet, fs, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, eventually, run_test, run_test_with};
use rdkafka::admin::{AdminOptions, ResourceSpecifier};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{Pager, command, fill, put, regains_states, run, sites, states, vote};
use crate::{
    kafka::brokers::{admin, own_kafka, settings::kafka_with_policy},
    kafka::misconfiguration::ends_saying,
};

const FLAGS: [(&str, &str); 3] = [("partitions", "2"), ("quorum", "1"), ("freshness", "1h")];
const RESET: &str = "reset --execute";
const IMPORT: &str = "import backup.jsonl --replace --quorum 1 --freshness 1h";
const GROW: &str = "repartition --to 3 --execute --quorum 1 --freshness 1h";
const TRY_GROWING: &str = "repartition --to 3 --quorum 1 --freshness 1h";
const OWN_SETTINGS: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("max.message.bytes", "8388608"),
    ("retention.ms", "123456789"),
];

/// Kills a command after the first step that is not among the `finished` ones. Returns `false` if it has ended without one.
pub(super) async fn kill_after_next_step(
    app: &Application,
    line: &str,
    finished: &mut BTreeSet<String>,
) -> Result<bool> {
    let mut child = command(app, line)?.stdout(Stdio::piped()).spawn()?;
    let mut said = BufReader::new(child.stdout.take().context("no output")?).lines();
    while let Some(step) = said.next_line().await? {
        if step.starts_with("finished: ") && finished.insert(step) {
            child.kill().await?;
            return Ok(true);
        }
    }
    ensure!(child.wait().await?.success(), "{line}, after {finished:?}");
    Ok(false)
}

async fn has_own_settings(app: &Application, topic: &str, replicas: usize) -> Result<()> {
    let admin = admin(app)?;
    eventually(topic, TIMEOUT, async || {
        let all = admin
            .describe_configs(&[ResourceSpecifier::Topic(topic)], &AdminOptions::new())
            .await?
            .remove(0)?;
        for (key, value) in OWN_SETTINGS {
            ensure!(
                all.get(key).and_then(|one| one.value.as_deref()) == Some(value),
                "{key}"
            );
        }
        let found = admin.inner().fetch_metadata(Some(topic), TIMEOUT)?;
        ensure!(
            found.topics()[0]
                .partitions()
                .iter()
                .all(|one| one.replicas().len() == replicas)
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_survives_a_kill_after_each_step_and_keeps_the_topics() -> Result<()> {
    let settings = [
        ("delete.topic.enable", "false"),
        ("auto.create.topics.enable", "true"),
        ("default.replication.factor", "1"),
        ("min.insync.replicas", "1"),
    ];
    let (_kafka, app) = own_kafka("killed", 3, &settings).await?;
    run_test_with(app, async |app| {
        let mut service =
            app.state_service("a", &[&FLAGS[..], &[("replication-factor", "3")]].concat())?;
        fill(&service, &sites(10)).await?;
        // The notifier consumes the states topic all the time.
        let (pager, topics) = (
            Pager::start(app).await?,
            [app.names().changelog, app.names().states],
        );
        for topic in &topics {
            app.topics()?.configure(topic, &OWN_SETTINGS).await?;
        }
        run(app, "export backup.jsonl", 0, "10 objects").await?;
        for (line, steps) in [(RESET, 4), (IMPORT, 4), (GROW, 9)] {
            let (before, paged) = (states(app, &service).await?, pager.events().len());
            service.terminate().await?;
            let mut finished = BTreeSet::new();
            while kill_after_next_step(app, line, &mut finished).await? {}
            // A step can slip in before the kill, and is then not repeated.
            ensure!(
                (steps / 2..=steps).contains(&finished.len()),
                "{finished:?}"
            );
            service.restart().await?;
            regains_states(app, &service, &before).await.context(line)?;
            let site = format!("after-{paged}.example");
            vote(&service, &[&site], "edge", "UNDER_ATTACK").await?;
            let events = pager.events_until(&site).await?;
            ensure!(events.len() == paged + 1, "{line}: {events:?}");
            for topic in &topics {
                has_own_settings(app, topic, 3).await?;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_the_brokers_refuse_leaves_the_old_state() -> Result<()> {
    let settings = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let (kafka, app) = own_kafka("refused", 1, &settings).await?;
    run_test_with(app, async |app| {
        let (mut service, names) = (app.state_service("a", &FLAGS)?, app.names());
        fill(&service, &sites(5)).await?;
        let before = states(app, &service).await?;
        run(app, "export backup.jsonl", 0, "5 objects").await?;
        app.topics()?
            .configure(&names.states, &OWN_SETTINGS)
            .await?;
        service.terminate().await?;
        // With its first ACL, a topic allows nothing else.
        let both = format!("--topic {} --topic {}", names.changelog, names.states);
        for (granted, lines, why) in [
            ("Read", &[RESET, IMPORT, GROW][..], "--operation Write"),
            (
                "Write --operation DescribeConfigs",
                &[TRY_GROWING, GROW],
                "the brokers refuse cleanup.policy",
            ),
            ("AlterConfigs", &[TRY_GROWING, GROW], "--operation Delete"),
            ("Delete", &[TRY_GROWING, GROW], "refuse to add partitions"),
        ] {
            crate::kafka::brokers::allow(
                &kafka,
                "User:ANONYMOUS",
                &format!("--operation {granted} {both}"),
            )
            .await?;
            for line in lines {
                run(app, line, 1, why).await?;
            }
        }
        has_own_settings(app, &names.states, 1).await?;
        service.restart().await?;
        regains_states(app, &service, &before).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changelog_with_too_many_partitions_is_created_again_with_its_settings() -> Result<()> {
    run_test("too-many", async |app| {
        let (mut service, changelog) = (app.state_service("a", &FLAGS)?, app.names().changelog);
        fill(&service, &sites(5)).await?;
        let (before, topics) = (states(app, &service).await?, app.topics()?);
        service.terminate().await?;
        topics.configure(&changelog, &OWN_SETTINGS).await?;
        topics.grow(&changelog, 3).await?;
        eventually("a third partition", TIMEOUT, async || {
            topics.leader(&changelog, 2)
        })
        .await?;
        run(app, RESET, 0, "again, with 2 partitions").await?;
        service.restart().await?;
        regains_states(app, &service, &before).await?;
        has_own_settings(app, &changelog, 1).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_import_keeps_its_flags_and_can_be_undone() -> Result<()> {
    run_test("undo", async |app| {
        let (mut service, sites) = (app.state_service("a", &FLAGS)?, sites(5));
        fill(&service, &sites).await?;
        let exported = states(app, &service).await?;
        run(app, "export backup.jsonl", 0, "5 objects").await?;
        service.api().await?.delete(&sites[1]).await?;
        let replaced = states(app, &service).await?;
        run(
            app,
            "import backup.jsonl --skip-reports",
            1,
            "alarms that begin: 1 (site-001.example)",
        )
        .await?;
        let undo = format!("import shared-state-data/{}.replaced.jsonl", app.id());
        for (second, expected) in [(&*undo, replaced), (IMPORT, exported)] {
            service.terminate().await?;
            kill_after_next_step(
                app,
                &format!("{IMPORT} --skip-reports"),
                &mut BTreeSet::new(),
            )
            .await?;
            service.restart().await?;
            ends_saying(&mut service, "--replace --skip-reports` has finished").await?;
            run(app, second, 0, "done").await?;
            service.restart().await?;
            regains_states(app, &service, &expected)
                .await
                .with_context(|| second.to_owned())?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn old_states_pass_a_limit_on_timestamps_and_consumers_keep_their_offsets() -> Result<()> {
    run_test("old-states", async |app| {
        // The times in this file of release 0.5 are in the past.
        fs::write(
            app.folder().join("backup.jsonl"),
            include_str!("../../../../../../state-service/golden/export-1.jsonl"),
        )?;
        let (mut service, topics, names) =
            (app.state_service("a", &FLAGS)?, app.topics()?, app.names());
        service.ready().await?;
        for (topic, policy) in [(&names.states, "compact"), (&names.incidents, "delete")] {
            topics
                .configure(
                    topic,
                    &[
                        ("cleanup.policy", policy),
                        ("message.timestamp.before.max.ms", "600000"),
                    ],
                )
                .await?;
        }
        service.terminate().await?;
        run(app, IMPORT, 0, "done").await?;
        service.restart().await?;
        service.ready().await?;
        vote(&service, &sites(5), "edge", "CLEAR").await?;
        service.terminate().await?;
        let last = topics
            .read(&names.states)
            .await?
            .into_iter()
            .max_by_key(|one| one.offset)
            .context("no state")?;
        run(app, GROW, 0, "done").await?;
        let (first, _) =
            admin(app)?
                .inner()
                .fetch_watermarks(&names.states, last.partition, TIMEOUT)?;
        ensure!(first == last.offset + 1, "{first}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_settings_stops_the_dry_run_and_has_a_way_out() -> Result<()> {
    let (kafka, app) = kafka_with_policy("fixed").await?;
    let fickle = Application::at("fickle", kafka.bootstrap(), app.registry_url())?;
    run_test_with(app, async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        fill(&service, &sites(5)).await?;
        let before = states(app, &service).await?;
        let said = run(app, TRY_GROWING, 1, "ask the platform team").await?;
        ensure!(said.contains("delete the topic yourself"), "{said}");
        service.terminate().await?;
        app.topics()?.delete(&app.names().states).await?;
        run(app, GROW, 0, "5 objects on 3 partitions").await?;
        service.restart().await?;
        ensure!(states(app, &service).await? == before);
        ensure!(app.topics()?.states().await?.len() == before.len());
        Ok(())
    })
    .await?;
    // These brokers refuse what they have just allowed.
    run_test_with(fickle, async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        service.ready().await?;
        service.terminate().await?;
        run(app, GROW, 1, "the state is unchanged: failed to check").await?;
        service.restart().await?;
        service.ready().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_of_partitions_leaves_a_whole_state() -> Result<()> {
    let (_kafka, app) = kafka_with_policy("limited").await?;
    run_test_with(app, async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        fill(&service, &sites(5)).await?;
        let (pager, before) = (Pager::start(app).await?, states(app, &service).await?);
        run(app, "export backup.jsonl", 0, "5 objects").await?;
        // Kafka applies the policy only to new topics, so a repartition is refused only if a topic is missing.
        for (line, lacks_topic, text) in [
            (RESET, false, "done"),
            (IMPORT, false, "done"),
            (TRY_GROWING, true, "refuse to create topic"),
            (GROW, true, "refuse to create topic"),
            (GROW, false, "done"),
        ] {
            service.terminate().await?;
            if lacks_topic {
                app.topics()?.delete(&app.names().dead_letters).await?;
            }
            run(app, line, lacks_topic.into(), text).await?;
            service.restart().await?;
            regains_states(app, &service, &before).await.context(line)?;
        }
        vote(&service, &["last.example"], "edge", "UNDER_ATTACK").await?;
        let events = pager.events_until("last.example").await?;
        ensure!(events.len() == 4, "{events:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_fit_a_small_limit_and_a_larger_row_is_refused_first() -> Result<()> {
    run_test("small-records", async |app| {
        let (mut service, topics, changelog) = (
            app.state_service("a", &FLAGS)?,
            app.topics()?,
            app.names().changelog,
        );
        fill(&service, &sites(900)).await?;
        let long = serde_json::json!({"verdict": "CLEAR", "note": "n".repeat(900)});
        put(&service, "objects/long.example", long).await?;
        let before = states(app, &service).await?;
        service.terminate().await?;
        run(app, "export backup.jsonl", 0, "901 objects").await?;
        for (bytes, line, code, text) in [
            ("2500", IMPORT, 1, "has max.message.bytes=2500"),
            ("2500", GROW, 1, "has max.message.bytes=2500"),
            ("2500", "export again.jsonl", 0, "901 objects"),
            ("4000", IMPORT, 0, "done"),
            ("4000", RESET, 0, "done"),
        ] {
            topics
                .configure(&changelog, &[OWN_SETTINGS[0], ("max.message.bytes", bytes)])
                .await?;
            run(app, line, code, text).await?;
        }
        topics.configure(&changelog, &OWN_SETTINGS).await?;
        service.restart().await?;
        regains_states(app, &service, &before).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_that_were_added_to_the_changelog_can_be_used() -> Result<()> {
    run_test("grown-changelog", async |app| {
        let (mut service, changelog) = (app.state_service("a", &FLAGS)?, app.names().changelog);
        fill(&service, &sites(10)).await?;
        let (before, topics) = (states(app, &service).await?, app.topics()?);
        service.terminate().await?;
        topics.grow(&app.names().reports, 3).await?;
        topics.grow(&changelog, 3).await?;
        eventually("a third partition", TIMEOUT, async || {
            topics.leader(&changelog, 2)
        })
        .await?;
        service.restart().await?;
        ends_saying(&mut service, "repartition --to 3").await?;
        run(app, GROW, 0, "done").await?;
        service.restart().await?;
        ensure!(states(app, &service).await? == before);
        // The new partition has the mute too.
        vote(&service, &sites(10), "broken", "UNDER_ATTACK").await?;
        ensure!(
            states(app, &service)
                .await?
                .iter()
                .map(|one| &one.verdict)
                .eq(before.iter().map(|one| &one.verdict))
        );
        Ok(())
    })
    .await
}
