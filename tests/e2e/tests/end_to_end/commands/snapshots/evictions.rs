//! Runs the commands that replace the state where no disk outlasts them, and checks that each old state stays in a file.

use std::{collections::BTreeSet, fs};

use anyhow::{Result, ensure};
use e2e::{Application, run_test};

use super::{clusters::kill_after_next_step, fill, run, sites, states, vote};

const FLAGS: [(&str, &str); 3] = [("partitions", "2"), ("quorum", "1"), ("freshness", "1h")];
const GROW: &str = "repartition --to 3 --execute --quorum 1 --freshness 1h";
const GO_BACK: &str = "import backup.jsonl --replace --skip-reports --quorum 1 --freshness 1h";
/// The commands' default for `--state-dir`.
const DISK: &str = "shared-state-data";

/// Kills the command after each of its first `steps`, and takes its disk away.
async fn evict(app: &Application, line: &str, steps: usize) -> Result<()> {
    let mut finished = BTreeSet::new();
    for _ in 0..steps {
        ensure!(kill_after_next_step(app, line, &mut finished).await?);
        fs::remove_dir_all(app.folder().join(DISK))?;
    }
    Ok(())
}

async fn has_objects(app: &Application, file: &str, count: usize) -> Result<()> {
    let line = format!("import {DISK}/{}.{file} --check", app.id());
    let text = format!(": {count} objects");
    run(app, &line, 0, &text).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_repartition_takes_the_old_state_from_kafka() -> Result<()> {
    run_test("evicted", async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        fill(&service, &sites(10)).await?;
        let before = states(app, &service).await?;
        service.terminate().await?;
        // The third step makes the reports topic grow.
        evict(app, GROW, 3).await?;
        run(app, "export now.jsonl", 0, "10 objects").await?;
        run(app, GROW, 0, "10 objects on 3 partitions").await?;
        service.restart().await?;
        ensure!(states(app, &service).await? == before);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_file_and_the_old_rows_a_repartition_names_the_ways_out() -> Result<()> {
    run_test("evicted-late", async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        fill(&service, &sites(10)).await?;
        let before = states(app, &service).await?;
        run(app, "export backup.jsonl", 0, "10 objects").await?;
        service.terminate().await?;
        evict(app, GROW, 1).await?;
        // The command's first write is such a tombstone.
        let key = b"osite-001.example";
        let changelog = app.names().changelog;
        let topics = app.topics()?;
        topics.produce(&changelog, Some(0), Some(key), None).await?;
        run(app, "export now.jsonl", 1, "is being replaced").await?;
        run(app, GROW, 1, "import BACKUP --replace --skip-reports").await?;
        run(app, GO_BACK, 0, "10 objects").await?;
        service.restart().await?;
        ensure!(states(app, &service).await? == before);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_replaced_state_stays_in_a_file_also_after_an_eviction() -> Result<()> {
    run_test("copies", async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        service.ready().await?;
        vote(&service, &sites(2), "edge", "CLEAR").await?;
        run(app, "export backup.jsonl", 0, "2 objects").await?;
        vote(&service, &sites(7), "edge", "CLEAR").await?;
        service.terminate().await?;
        evict(app, GO_BACK, 1).await?;
        run(app, GO_BACK, 0, "because they are not in the file: 5").await?;
        run(app, GO_BACK, 0, "replaced.1.jsonl").await?;
        has_objects(app, "replaced.1.jsonl", 7).await?;
        has_objects(app, "replaced.jsonl", 2).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_finds_a_folder_that_cannot_keep_the_old_state() -> Result<()> {
    run_test("no-disk", async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        service.ready().await?;
        run(app, "export backup.jsonl", 0, "0 objects").await?;
        vote(&service, &sites(2), "edge", "CLEAR").await?;
        service.terminate().await?;
        for line in ["reset", "repartition --to 3", "import backup.jsonl"] {
            let line = format!("{line} --state-dir /proc/none");
            run(app, &line, 1, "cannot write to --state-dir").await?;
        }
        Ok(())
    })
    .await
}
