//! Tests the restorer of the engine with a real changelog, but without the rest of the service.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use common::kafka::{
    self,
    topics::{self, TopicSpec},
};
use e2e::{Application, TIMEOUT, run_test, until};
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use streams::{
    restore::{
        self, RestoreJob, RestorePhase, RestoreProgress, RestoreResult, RestorerSettings,
        StoresProgress,
    },
    store::{Store, StoreResources, memory::MemoryPool},
    worker::watchdog::Pulse,
};

const CALL: Duration = Duration::from_secs(20);
type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A changelog to which the test writes rows, and a producer for it.
struct Log {
    producer: BaseProducer,
    topic: String,
    /// The rows that the changelog has after the last commit.
    rows: Rows,
}

impl Log {
    async fn new(app: &Application) -> Result<Self> {
        Self::with_policy(app, true).await
    }

    async fn with_policy(app: &Application, compact: bool) -> Result<Self> {
        let names = app.names();
        let spec = |name: &str, compact| TopicSpec {
            name: name.to_owned(),
            partitions: 1,
            exact: true,
            compact,
            config: Vec::new(),
        };
        let specs = [spec(&names.changelog, compact), spec(&names.reports, false)];
        topics::ensure(&kafka(app).client("e2e"), &specs, 1, CALL).await?;
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", app.bootstrap())
            .set("transactional.id", app.id())
            .set("queue.buffering.max.messages", "2000000")
            .create()?;
        producer.init_transactions(CALL)?;
        Ok(Self {
            producer,
            topic: names.changelog,
            rows: Rows::new(),
        })
    }

    /// Writes a row for each of `numbers` in a new transaction, which stays open. Every seventh record is a tombstone
    /// instead. Returns the rows that the changelog will have after a commit.
    fn write(&mut self, numbers: std::ops::Range<u32>) -> Result<Rows> {
        let mut rows = self.rows.clone();
        self.producer.begin_transaction()?;
        for number in numbers {
            let key = format!("o{:06}", number % 50_021).into_bytes();
            let value = format!("value {number}").into_bytes();
            let record = BaseRecord::to(&self.topic).partition(0).key(&key);
            let sent = if number % 7 == 0 {
                rows.remove(&key);
                self.producer.send::<_, Vec<u8>>(record)
            } else {
                let sent = self.producer.send(record.payload(&value));
                rows.insert(key.clone(), value.clone());
                sent
            };
            sent.map_err(|(error, _)| error)?;
        }
        self.producer.flush(CALL)?;
        Ok(rows)
    }

    fn commit(&mut self, numbers: std::ops::Range<u32>) -> Result<()> {
        let rows = self.write(numbers)?;
        self.producer.commit_transaction(CALL)?;
        self.rows = rows;
        Ok(())
    }

    fn abort(&mut self, numbers: std::ops::Range<u32>) -> Result<()> {
        self.write(numbers)?;
        Ok(self.producer.abort_transaction(CALL)?)
    }
}

fn kafka(app: &Application) -> kafka::KafkaArgs {
    kafka::KafkaArgs {
        bootstrap_servers: app.bootstrap().to_owned(),
        kafka: Vec::new(),
    }
}

struct Restorer {
    jobs: mpsc::Sender<RestoreJob>,
    stores: Arc<StoresProgress>,
    done: mpsc::Receiver<RestoreResult>,
}

impl Restorer {
    fn start(app: &Application) -> Result<Self> {
        let (done, heard) = mpsc::channel();
        let settings = RestorerSettings {
            kafka: kafka(app),
            application_id: app.id().to_owned(),
            names: Arc::new(app.names()),
            stores: app.folder().join("stores"),
            shared: StoreResources::on_disk(1 << 20),
            timer_of: |_| None,
            pools: vec![MemoryPool::of(64 << 20)],
            queue_bytes: 16 << 20,
            // Close idle Kafka clients at once, so that each restore begins with new ones.
            rests_after: Duration::ZERO,
            pulse: Pulse::default(),
        };
        let (jobs, stores) = restore::start(settings, move |news| drop(done.send(news)))?;
        Ok(Self {
            jobs,
            stores,
            done: heard,
        })
    }

    fn ask(&self, job: RestoreJob) -> Result<()> {
        self.jobs.send(job).ok().context("the restorer has ended")
    }

    /// Waits until `wanted` accepts the progress of the store of partition 0.
    async fn stands(
        &self,
        what: &str,
        wanted: impl Fn(&RestoreProgress) -> bool,
    ) -> Result<Option<RestoreProgress>> {
        let look = async || Ok(self.stores.get(0));
        until(what, TIMEOUT, look, |standing: &Option<RestoreProgress>| {
            standing.as_ref().is_some_and(&wanted)
        })
        .await
    }

    fn restored(&self) -> Result<(Arc<Store>, i64)> {
        match self.done.recv_timeout(TIMEOUT)? {
            RestoreResult::Restored { store, offset, .. } => Ok((store, offset)),
            RestoreResult::Cancelled(_) => bail!("cancelled"),
            RestoreResult::LeftOpen(_) => bail!("a transaction is open"),
            RestoreResult::Failed(_, error) => Err(error.into()),
        }
    }

    fn cancelled(&self) -> Result<()> {
        let done = self.done.recv_timeout(TIMEOUT)?;
        ensure!(matches!(done, RestoreResult::Cancelled(0)), "not cancelled");
        Ok(())
    }

    /// Ends the restorer, and waits until its stores are closed.
    async fn end(self, folder: &Path, app: &Application) -> Result<()> {
        drop(self.jobs);
        let shared = StoreResources::on_disk(1 << 20);
        let open = async || Ok(Store::open(&shared, folder, app.id(), 0)?);
        e2e::eventually("the store is closed", TIMEOUT, open).await?;
        Ok(())
    }
}

fn content(store: &Store) -> Result<Rows> {
    let mut rows = Rows::new();
    store.scan(b"o", |key, value| {
        rows.insert(key.to_vec(), value.to_vec());
        true
    })?;
    Ok(rows)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_keeps_up_becomes_active_and_comes_back() -> Result<()> {
    run_test("standby", async |app| {
        let mut log = Log::new(app).await?;
        log.commit(0..60_000)?;
        log.abort(60_000..60_100)?;
        let restorer = Restorer::start(app)?;
        let surveyed = async || Ok(restorer.stores.surveyed());
        until("the folder is looked through", TIMEOUT, surveyed, |yes| {
            *yes
        })
        .await?;
        ensure!(restorer.stores.all().is_empty());

        // A standby reads many rows at once at first, and single rows later. It must reach a lag of 0, although
        // transaction markers take offsets and the last transaction was aborted.
        restorer.ask(RestoreJob::Follow(0))?;
        let no_lag = |s: &RestoreProgress| s.phase == RestorePhase::Following && s.lag() == Some(0);
        let first = restorer.stands("it keeps up", no_lag).await?;
        log.commit(60_100..60_200)?;
        let end = first.context("a standing")?.position + 101;
        let further = |s: &RestoreProgress| no_lag(s) && s.position == end;
        restorer.stands("it keeps up still", further).await?;

        // A standby can become active only when no transaction on the changelog is open.
        let pending = log.write(60_200..60_300)?;
        restorer.ask(RestoreJob::Restore(0))?;
        let waits = |s: &RestoreProgress| s.phase == RestorePhase::Restoring;
        restorer.stands("it is being restored", waits).await?;
        let early = restorer.done.recv_timeout(TIMEOUT)?;
        ensure!(matches!(early, RestoreResult::LeftOpen(0)), "with one open");
        log.producer.commit_transaction(CALL)?;
        log.rows = pending;
        let (store, offset) = restorer.restored()?;
        ensure!(offset == 0, "nothing of the input was committed");
        ensure!(store.position()? == end + 101);
        ensure!(content(&store)? == log.rows);
        ensure!(restorer.stores.get(0).is_none(), "a task has it");

        // The partition becomes a standby again while the task's store is still open. The standby must use the same
        // store.
        log.commit(60_300..60_400)?;
        restorer.ask(RestoreJob::Follow(0))?;
        restorer.stands("it keeps up again", no_lag).await?;
        // A standby writes rows to its store shortly after it has read them.
        let look = async || Ok(content(&store)? == log.rows);
        until("the rows are there", TIMEOUT, look, |same| *same).await?;
        drop(store);

        restorer.ask(RestoreJob::Cancel(0))?;
        restorer.cancelled()?;
        let idle = |s: &RestoreProgress| s.phase == RestorePhase::Idle && s.position == end + 202;
        restorer.stands("it is on disk", idle).await?;
        restorer.ask(RestoreJob::Cancel(0))?;
        restorer.cancelled()?;

        // After a restart, the restorer finds the store complete.
        let folder = app.folder().join("stores");
        restorer.end(&folder, app).await?;
        let restorer = Restorer::start(app)?;
        restorer.stands("it is found", idle).await?;
        restorer.ask(RestoreJob::Restore(0))?;
        let (store, _) = restorer.restored()?;
        ensure!(content(&store)? == log.rows);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_another_changelog_is_set_aside() -> Result<()> {
    run_test("beyond", async |app| {
        let mut log = Log::new(app).await?;
        log.commit(1..100)?;
        let folder = app.folder().join("stores");
        let shared = StoreResources::on_disk(1 << 20);
        let store = Store::open(&shared, &folder, app.id(), 0)?;
        store.apply([(&b"ostranger"[..], Some(&b"?"[..]))], 5000, None)?;
        store.complete_at(streams::worker::now_ms());
        store.flush()?;
        drop(store);
        let restorer = Restorer::start(app)?;
        let stands = |s: &RestoreProgress| s.position == 5000;
        restorer.stands("the store is found", stands).await?;
        restorer.ask(RestoreJob::Restore(0))?;
        let (store, _) = restorer.restored()?;
        ensure!(content(&store)? == log.rows);
        ensure!(folder.join("aside/0-1").exists());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_deleted_from_the_changelog_are_missed_by_no_standby() -> Result<()> {
    run_test("deleted", async |app| {
        // Brokers delete records on request only if `cleanup.policy` includes `delete`.
        let mut log = Log::with_policy(app, false).await?;
        log.commit(0..100)?;
        let restorer = Restorer::start(app)?;
        restorer.ask(RestoreJob::Follow(0))?;
        let no_lag = |s: &RestoreProgress| s.lag() == Some(0);
        restorer.stands("it keeps up", no_lag).await?;
        // The standby waits because a transaction is open. Now delete records that it has not read yet.
        log.write(100..200)?;
        let mut to = TopicPartitionList::new();
        to.add_partition_offset(&log.topic, 0, Offset::Offset(150))?;
        let admin: AdminClient<_> = kafka(app).client("e2e").create()?;
        let deleted = admin.delete_records(&to, &AdminOptions::new()).await?;
        deleted.elements()[0].error()?;
        let aside = app.folder().join("stores/aside/0-1");
        let look = async || Ok(aside.exists());
        until("the store is set aside", TIMEOUT, look, |gone| *gone).await?;
        log.producer.abort_transaction(CALL)?;
        log.rows.clear();
        log.commit(200..300)?;
        restorer.ask(RestoreJob::Restore(0))?;
        let (store, _) = restorer.restored()?;
        ensure!(content(&store)? == log.rows, "what the changelog still has");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_on_a_full_disk_says_so() -> Result<()> {
    run_test("full", async |app| {
        let mut log = Log::new(app).await?;
        log.commit(0..100)?;
        let restorer = Restorer::start(app)?;
        restorer.ask(RestoreJob::Follow(0))?;
        let no_lag = |s: &RestoreProgress| s.lag() == Some(0);
        restorer.stands("it keeps up", no_lag).await?;
        // Writes to `/dev/full` fail with "no space left on device". So the standby cannot write its next SST file.
        let store = app.folder().join("stores/0");
        for number in 0..500 {
            let table = store.join(format!("{number:06}.sst"));
            if !table.exists() {
                symlink("/dev/full", table)?;
            }
        }
        restorer.ask(RestoreJob::Cancel(0))?;
        match restorer.done.recv_timeout(TIMEOUT)? {
            RestoreResult::Failed(0, error) => ensure!(error.ends_the_instance(), "{error}"),
            _ => bail!("the disk is full, and nobody says so"),
        }
        restorer.cancelled()
    })
    .await
}
