use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    process::Stdio,
};

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::Clear;
use e2e::{TIMEOUT, run_test, until};
use serde_json::Value;
use tokio::io::AsyncReadExt as _;

use super::{command, fill, run, sites, vote};
use crate::report;

const FLAGS: [(&str, &str); 3] = [("partitions", "2"), ("quorum", "1"), ("freshness", "1h")];

#[tokio::test(flavor = "multi_thread")]
async fn exports_under_load_and_compaction_have_the_state_at_their_positions() -> Result<()> {
    run_test("compacted", async |app| {
        let (service, topics, changelog) = (
            app.state_service("a", &FLAGS)?,
            app.topics()?,
            app.names().changelog,
        );
        service.ready().await?;
        topics
            .configure(
                &changelog,
                &[
                    ("cleanup.policy", "compact"),
                    ("segment.ms", "100"),
                    ("min.cleanable.dirty.ratio", "0"),
                ],
            )
            .await?;
        let (is_done, sent) = (Cell::new(false), RefCell::new(Vec::new()));
        let agents = async {
            for (sequence, site) in (1..)
                .zip(sites(60).into_iter().cycle())
                .take_while(|_| !is_done.get())
            {
                let place = topics
                    .report(&report(&site, "edge", Clear, sequence))
                    .await?;
                sent.borrow_mut().push((place, site, sequence));
            }
            anyhow::Ok(())
        };
        let exports = async {
            let first = async || {
                Ok(topics
                    .read(&changelog)
                    .await?
                    .iter()
                    .map(|one| one.offset)
                    .min())
            };
            until("compaction", 2 * TIMEOUT, first, |offset| *offset > Some(0)).await?;
            let mut files = Vec::new();
            for _ in 0..50 {
                run(app, "export backup.jsonl", 0, "exported").await?;
                files.push(fs::read_to_string(app.folder().join("backup.jsonl"))?);
            }
            is_done.set(true);
            Ok(files)
        };
        for file in tokio::try_join!(agents, exports)?.1 {
            let (mut found, mut positions) = (BTreeMap::new(), BTreeMap::new());
            for line in file.lines() {
                let line: Value = serde_json::from_str(line)?;
                let (object, partition) = (&line["object"], &line["partition"]);
                found.extend(
                    object["id"]
                        .as_str()
                        .map(str::to_owned)
                        .zip(object["votes"][0]["sequence"].as_i64()),
                );
                positions.extend(
                    partition["number"]
                        .as_i64()
                        .zip(partition["positions"][0]["next_offset"].as_i64()),
                );
            }
            let sent = sent.borrow();
            let included = sent
                .iter()
                .filter(|((partition, offset), ..)| *offset < positions[&i64::from(*partition)]);
            ensure!(
                found
                    == included
                        .map(|(_, site, sequence)| (site.clone(), *sequence))
                        .collect(),
                "{file}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_that_is_not_whole_leaves_the_old_file() -> Result<()> {
    run_test("not-whole", async |app| {
        let (mut service, topics, changelog) = (
            app.state_service("a", &FLAGS)?,
            app.topics()?,
            app.names().changelog,
        );
        fill(&service, &sites(5)).await?;
        service.terminate().await?;
        run(app, "export backup.jsonl", 0, "5 objects").await?;
        let path = app.folder().join("backup.jsonl");
        let good = fs::read(&path)?;
        run(
            app,
            "export backup.jsonl --scenario site-down",
            1,
            "belongs to \"site-attack\"",
        )
        .await?;

        // The last commit comes again, after the loss of an object.
        let rows = topics.read(&changelog).await?;
        let lost = rows
            .iter()
            .find(|row| row.key_text() == "osite-000.example")
            .context("no object")?;
        let clock = rows
            .iter()
            .rfind(|row| row.key_text() == "x" && row.partition == lost.partition)
            .context("no clock")?;
        for (key, value) in [(&lost.key, &None), (&clock.key, &clock.value)] {
            topics
                .produce(
                    &changelog,
                    Some(lost.partition),
                    key.as_deref(),
                    value.as_deref(),
                )
                .await?;
        }
        run(app, "export backup.jsonl", 1, "do not match their digest").await?;
        topics.recreate(&changelog).await?;
        run(app, "export backup.jsonl", 1, "its state is lost").await?;
        ensure!(fs::read(path)? == good);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_fails_if_an_import_overtakes_it() -> Result<()> {
    run_test("overtaken", async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        service.ready().await?;
        vote(&service, &sites(4_000), "edge", "CLEAR").await?;
        service.terminate().await?;
        run(app, "export backup.jsonl", 0, "4000 objects").await?;
        // It waits halfway, because its pipe is full.
        let mut slow = command(app, "export -")?
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        slow.stdout.as_mut().context("no output")?.read_u8().await?;
        run(app, "import backup.jsonl --replace", 0, "done").await?;
        let ended = slow.wait_with_output().await?;
        let said = String::from_utf8(ended.stderr)?;
        ensure!(
            !ended.status.success() && said.contains("replaced during the export"),
            "{said}"
        );
        ensure!(!String::from_utf8(ended.stdout)?.contains(r#"{"end""#));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_private_unless_the_previous_one_was_shared_with_a_group() -> Result<()> {
    run_test("private", async |app| {
        let service = app.state_service("a", &FLAGS)?;
        fill(&service, &sites(5)).await?;
        let backup = app.folder().join("backup.jsonl");
        for (previous, expected) in [(None, 0o600), (Some(0o644), 0o600), (Some(0o640), 0o640)] {
            if let Some(mode) = previous {
                fs::set_permissions(&backup, Permissions::from_mode(mode))?;
            }
            run(app, "export backup.jsonl", 0, "exported").await?;
            let mode = backup.metadata()?.permissions().mode() & 0o777;
            ensure!(mode == expected, "{mode:o} after {previous:?}");
        }
        Ok(())
    })
    .await
}
