//! Tests standbys: they follow the changelog, warm up a new instance, and are restored if their rows are wrong.

use anyhow::{Context as _, Result, ensure};
use common::{
    kafka::partitioner::partition_of,
    schema::SiteAttackVerdict::{Clear, UnderAttack},
};
use e2e::{Api, Application, Service, TIMEOUT, api::Cluster, run_test, until};
use streams::store::{OBJECT, Store, StoreResources, row_key};

use crate::report;

const FLAGS: [(&str, &str); 2] = [("quorum", "1"), ("freshness", "1h")];

fn site(number: usize) -> String {
    format!("site-{number:04}.example.com")
}

async fn fill(app: &Application, sites: usize, sequence: i64) -> Result<()> {
    let topics = app.topics()?;
    for number in 0..sites {
        let verdict = if sequence % 2 == 0 {
            Clear
        } else {
            UnderAttack
        };
        let report = report(&site(number), "waf-1", verdict, sequence);
        topics.report(&report).await?;
    }
    Ok(())
}

async fn applied(api: &Api, sites: usize, version: i64) -> Result<()> {
    let look = async || {
        let objects = api.list("").await?.objects;
        Ok(objects.iter().filter(|o| o.version == version).count())
    };
    let what = format!("version {version} of every object");
    until(&what, TIMEOUT * 2, look, |n| *n == sites).await?;
    Ok(())
}

/// Waits until each partition is processed, and has a standby that has read the whole changelog.
pub(crate) async fn followed(api: &Api) -> Result<Cluster> {
    let look = async || api.cluster().await;
    let is_followed = |cluster: &Cluster| {
        !cluster.tasks.is_empty()
            && cluster
                .tasks
                .iter()
                .all(|task| task.running && task.standbys.iter().any(|s| s.lag == Some(0)))
    };
    until(
        "every partition has a standby at its end",
        TIMEOUT * 2,
        look,
        is_followed,
    )
    .await
}

pub(crate) async fn count(service: &Service, metric: &str) -> Result<f64> {
    Ok(service.metrics().await?.sum(metric, &[]))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_instance_warms_up_before_partitions_move_to_it() -> Result<()> {
    run_test("warm-up", async |app| {
        let flags = [FLAGS[0], FLAGS[1], ("acceptable-recovery-lag", "5")];
        let a = app.state_service("a", &flags)?;
        a.ready().await?;
        fill(app, 400, 1).await?;
        applied(&a.api().await?, 400, 1).await?;
        let b = app.state_service("b", &flags)?;
        let api = b.api().await?;
        let look = async || api.cluster().await;
        until(
            "the partitions are shared",
            TIMEOUT * 2,
            look,
            |c: &Cluster| (c.running_at("a"), c.running_at("b")) == (4, 4),
        )
        .await?;
        let restored = count(&b, "shared_state_restored_records_total").await?;
        let followed = count(&b, "shared_state_standby_records_total").await?;
        // Instance b must have read the rows of its partitions as a standby, before it got them. These are about half
        // of the 400 objects.
        ensure!(followed > 150.0, "{followed} records were followed");
        ensure!(
            restored <= 20.0,
            "{restored} records were left to restore when partitions moved"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_differs_from_its_active_is_rebuilt() -> Result<()> {
    run_test("differs", async |app| {
        let a = app.state_service("a", &FLAGS)?;
        let mut b = app.state_service("b", &FLAGS)?;
        a.ready().await?;
        b.ready().await?;
        fill(app, 60, 1).await?;
        let api = a.api().await?;
        applied(&api, 60, 1).await?;
        followed(&api).await?;
        // Damage the store that b has of this partition. When b is restarted, it processes the lower half of the
        // partitions, and is a standby of the others, including this one.
        let partition = 7;
        ensure!(b.terminate().await? == 0, "{}", b.end_of_log());

        // Add a row to the store that is not in the changelog, as a memory error or a bug could.
        let stores = app.folder().join("b.state").join(app.id()).join("b/stores");
        let intruder = row_key(OBJECT, b"intruder");
        {
            let store = Store::open(
                &StoreResources::on_disk(1 << 20),
                &stores,
                app.id(),
                partition,
            )?;
            let position = store.position()?;
            // Change the digest too, so that the store itself looks consistent.
            let digest = store.known_digest()?.context("a digest")?;
            let row = b"nobody wrote this";
            let with = digest.wrapping_add(streams::store::digest::of_row(&intruder, row));
            store.apply([(&*intruder, Some(&row[..]))], position, Some(with))?;
            store.flush()?;
        }
        b.restart().await?;
        b.ready().await?;
        let id = (0..)
            .map(site)
            .find(|id| partition_of(id.as_bytes(), 8) == partition);
        let id = id.context("an object on that partition")?;
        let topics = app.topics()?;
        let mut sequence = 1;
        let look = async || {
            // The owner writes a digest to the changelog only after a change. So change an object.
            sequence += 1;
            let verdict = if sequence % 2 == 0 {
                Clear
            } else {
                UnderAttack
            };
            topics
                .report(&report(&id, "waf-1", verdict, sequence))
                .await?;
            Ok(b.metrics().await?.sum(
                "shared_state_stores_discarded_total",
                &[("reason", "different")],
            ))
        };
        until("the standby is rebuilt", TIMEOUT * 2, look, |n| *n > 0.5).await?;
        let mismatches = count(&b, "shared_state_digest_mismatches_total").await?;
        ensure!((mismatches - 1.0).abs() < 0.5, "{mismatches} differences");
        // Afterwards, the standby must have the same rows as the owner.
        followed(&api).await?;
        ensure!(b.terminate().await? == 0, "{}", b.end_of_log());
        let store = Store::open(
            &StoreResources::on_disk(1 << 20),
            &stores,
            app.id(),
            partition,
        )?;
        ensure!(
            store.get(&intruder)?.is_none(),
            "the intruder is still there"
        );
        Ok(())
    })
    .await
}
