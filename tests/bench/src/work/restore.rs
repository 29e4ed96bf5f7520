//! Measures how long an instance takes from its start until it processes all partitions. It starts without a store,
//! with an outdated store, or with the store that it has left.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use e2e::Application;

use super::waiting::{all_committed, disk_is_quiet};
use crate::input::{Sender, Shape};
use crate::lab::Lab;
use crate::load::Load;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{self, Instance, Variant};
use crate::topic;

/// Time limit for preparing a store, and for a start.
const TIMEOUT: Duration = Duration::from_mins(10);
/// Pause between two checks whether the instance is ready. After a second, the pause is longer: the elapsed time
/// divided by `LOOK_PART`. Each check takes CPU time from the instance.
const LOOK: Duration = Duration::from_millis(5);
const LOOK_PART: u32 = 200;
/// Number of objects that are read after each start, to check that the store is complete.
const ASKED: usize = 50;

/// Number of objects in each case, with the case's name.
pub const SIZES: [(u64, &str); 2] = [
    (100_000, "100,000 objects"),
    (2_000_000, "2,000,000 objects"),
];

/// The store with which an instance starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    /// The instance has no store, and must restore everything.
    None,
    /// The store lacks the last reports, and the instance must restore only these.
    Older,
    /// The store is the one that the instance left when it was stopped. Nothing must be restored.
    Own,
}

impl Store {
    const ALL: [Self; 3] = [Self::None, Self::Older, Self::Own];

    /// Name of the case in results. `size` is the part that names the number of objects.
    #[must_use]
    pub fn case(self, size: &str) -> String {
        let store = match self {
            Self::None => "from nothing",
            Self::Older => "delta of a tenth",
            Self::Own => "own store",
        };
        format!("{size}, {store}")
    }
}

/// Expected duration in seconds: first of the preparation, then of each round.
pub(crate) const SECONDS: (f64, f64) = (130.0, 150.0);

/// Measures both systems in all cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for (objects, size) in SIZES {
        let objects = run.objects(objects);
        let mut prepared = Vec::new();
        // By default, Kafka Streams does not leave its group when it stops. The next instance would then wait until the
        // old session has expired.
        let streams = Variant::streams().with("on.close", "leave");
        let ours = run.with_before(&Variant::ours());
        for variant in ours.into_iter().chain([streams]) {
            run.now(&format!("restore, {size}, {}: filling", variant.name));
            prepared.push(Prepared::new(run.lab, variant, objects).await?);
            run.passed(SECONDS.0 / 4.0);
        }
        for round in 1..=run.rounds {
            for store in Store::ALL {
                for one in &prepared {
                    let (case, lab) = (store.case(size), run.lab);
                    let at = ("restore", case.as_str(), round);
                    let measuring = one.start(lab, store);
                    run.step(at, &one.variant, SECONDS.1 / 12.0, measuring)
                        .await?;
                }
            }
            // The first one meets a broker that is still busy with the peer, so our releases take turns.
            if let [ours @ .., _peer] = &mut prepared[..] {
                ours.reverse();
            }
        }
        for one in &prepared {
            topic::delete_all(&one.app).await?;
        }
    }
    Ok(())
}

/// An application whose changelog is filled, with two versions of the instance's store.
pub(super) struct Prepared {
    pub(super) app: Application,
    variant: Variant,
    objects: usize,
    /// A copy of the state folder from before the last reports.
    older: PathBuf,
}

impl Prepared {
    /// Sends a report about each object, and then the same number of reports about random objects. Then copies the
    /// state folder, and sends further reports, a tenth of the number of objects.
    pub(super) async fn new(lab: &Lab, variant: Variant, objects: usize) -> Result<Self> {
        let app = lab.application("restore")?;
        lab.reports_topic(&app).await?;
        let count = objects as u64;
        let every = Load::sweep(objects);
        let more = Load::uniform(count, objects, 10).after(&every);
        let last = Load::uniform(count.div_ceil(10), objects, 10).after(&more);
        let older = app.folder().join("older");
        let one = Self {
            app,
            variant,
            objects,
            older,
        };
        one.process(lab, &[every, more]).await?;
        copy(&one.folder(), &one.older)?;
        one.process(lab, &[last]).await?;
        Ok(one)
    }

    /// Sends these reports, and starts an instance that processes them. Then stops the instance.
    async fn process(&self, lab: &Lab, loads: &[Load]) -> Result<()> {
        let sender = Sender::to(&self.app).await?;
        let now_ms = jiff::Timestamp::now().as_millisecond();
        tokio::task::block_in_place(|| {
            let mut all = loads.iter();
            all.try_for_each(|load| sender.send_all(load.reports(now_ms)).map(|_| ()))
        })?;
        drop(sender);
        let mut instance = self.variant.start(lab, &self.app, "a")?;
        instance.ready().await?;
        all_committed(&self.app, TIMEOUT).await?;
        instance.terminate().await
    }

    fn folder(&self) -> PathBuf {
        self.app.state_dir("a")
    }

    /// Starts an instance with this store, and measures how long it takes until it is ready.
    async fn start(&self, lab: &Lab, store: Store) -> Result<Values> {
        let folder = self.folder();
        if store != Store::Own {
            fs::remove_dir_all(&folder).context("removing the store")?;
        }
        if store == Store::Older {
            copy(&self.older, &folder)?;
        }
        disk_is_quiet();
        let (began, broker) = (Instant::now(), lab.broker().await?);
        let mut instance = self.variant.start(lab, &self.app, "a")?;
        serves(&instance).await?;
        let (took, usage) = (began.elapsed(), instance.usage()?);
        let broker = broker.zip(lab.broker().await?);
        let records = instance.restored().await? as f64;
        self.complete(&instance).await?;
        instance.terminate().await?;
        let mut values = vec![
            ("serving_ms", took.as_secs_f64() * 1e3),
            ("records", records),
            ("cpu_s", usage.cpu_s),
            ("peak_rss_mib", usage.peak_rss_mib as f64),
        ];
        if let Some((before, after)) = broker {
            values.push(("broker_cpu_s", after.cpu_s - before.cpu_s));
        }
        if store != Store::Own {
            values.push(("records_per_s", records / took.as_secs_f64()));
            values.push(("records_per_cpu_s", records / usage.cpu_s));
        }
        Ok(values
            .into_iter()
            .map(|(id, v)| (id.to_owned(), v))
            .collect())
    }

    /// Reads some objects, to check that the store is complete.
    async fn complete(&self, instance: &Instance) -> Result<()> {
        let client = systems::client(Duration::from_secs(10))?;
        for number in 0..ASKED {
            let object = Shape::object(number * self.objects / ASKED);
            let url = instance.state_url(&object).await?;
            let state = systems::read(&client, &url).await?;
            ensure!(
                state.is_some(),
                "{} does not know {object}",
                instance.name()
            );
        }
        Ok(())
    }
}

/// Starts the killed instance `a` with its store, and then without one. Measures how long it takes until it is ready.
pub(super) async fn after_kill(lab: &Lab, app: &Application, variant: &Variant) -> Result<Values> {
    let mut values = Values::new();
    for metric in ["after_kill_s", "from_nothing_s"] {
        disk_is_quiet();
        let began = Instant::now();
        let mut instance = variant.start(lab, app, "a")?;
        serves(&instance).await?;
        values.insert(metric.to_owned(), began.elapsed().as_secs_f64());
        instance.kill().await?;
        fs::remove_dir_all(app.state_dir("a")).context("removing the store")?;
    }
    Ok(values)
}

/// Waits until the instance is ready.
async fn serves(instance: &Instance) -> Result<()> {
    let url = instance.ready_url().await?;
    let client = systems::client(Duration::from_secs(5))?;
    let began = Instant::now();
    loop {
        if let Ok(answer) = client.get(&url).send().await
            && answer.status().is_success()
        {
            return Ok(());
        }
        ensure!(
            began.elapsed() < TIMEOUT,
            "not ready after {TIMEOUT:?}:\n{}",
            test_servers::process::tail(instance.log())
        );
        tokio::time::sleep(LOOK.max(began.elapsed() / LOOK_PART)).await;
    }
}

/// Copies a folder with all files and subfolders.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let what = || format!("cannot copy {}", from.display());
    fs::create_dir_all(to).with_context(what)?;
    for entry in fs::read_dir(from).with_context(what)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target).with_context(what)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_copied_whole() {
        let folder = tempfile::tempdir().unwrap();
        let (from, to) = (folder.path().join("from"), folder.path().join("to"));
        fs::create_dir_all(from.join("deep/er")).unwrap();
        fs::write(from.join("deep/er/file"), "text").unwrap();
        copy(&from, &to).unwrap();
        assert_eq!(fs::read_to_string(to.join("deep/er/file")).unwrap(), "text");
        assert!(copy(&folder.path().join("missing"), &to).is_err());
    }
}
