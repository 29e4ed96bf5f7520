//! The committer: one thread with one transactional producer for each worker.
//!
//! The committer writes the changelog rows, outputs and input offsets of an epoch in one transaction. After the
//! commit, it writes the rows to the stores. At the same time, the worker fills the next epoch.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use common::kafka::{
    self, KafkaArgs,
    permissions::{MissingAcls, Need},
    topics::TopicNames,
};
use parking_lot::{Mutex, MutexGuard};
use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::ConsumerGroupMetadata,
    error::{KafkaError, RDKafkaErrorCode},
    producer::Producer as _,
};

use super::watchdog::Pulse;
use crate::{
    kafka::{
        offsets::kafka_partition,
        produce::{BatchProducer, TopicIndex},
        transactional::abort_hanging,
    },
    metrics::{COMMIT_SECONDS, COMMITS},
    store::StoreError,
    task::epoch::{Epoch, TaskEpoch},
};

mod barrier;
mod errors;
mod lost_commits;
mod output_offsets;
mod rounds;

pub use crate::kafka::transactional::{claim_id, is_refused, transactional};
pub use barrier::{CommitBarrier, CommitSignal};
pub use errors::{ErrorAction, classify, classify_flags, undelivered};
use errors::{RefusedEpochs, describe};
pub use lost_commits::{LastOutputs, MissingRecord, missing};
use rounds::Rounds;

/// The name of the call that commits. After some of its errors, the transaction may have succeeded.
const COMMIT_CALL: &str = "commit";
/// Timeout of one call to a broker; the call is then repeated.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// While the committer waits for brokers, it checks at this interval whether to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A committer whose call has not returned after this time is given up, if brokers answer. librdkafka's calls time out, except one:
/// `send_offsets_to_transaction` may never return if the group's coordinator has left the cluster (librdkafka issues
/// 5456 and 5511, open as of 2.16).
pub const HUNG_CALL_TIMEOUT: Duration = Duration::from_secs(6);

/// The committer gives up its producer if none of its records is delivered while brokers accept this number of
/// heartbeats of the instance (see [`crate::membership::link::HEARTBEAT_INTERVAL`]). Otherwise, librdkafka would retry
/// until the transaction times out, for example after a broker was suspended for some seconds.
const ANSWERS_WITHOUT_DELIVERY: u64 = 40;

/// If sending the offsets takes this long, the first records are sent at the same time.
const DISTANT: Duration = Duration::from_millis(15);

/// A request to a committer.
#[derive(Debug)]
pub enum CommitRequest {
    /// Commit this epoch.
    Commit(Epoch),
    /// Abort transactions that were left open on this partition (see [`crate::kafka::transactional::abort_hanging`]).
    AbortHanging(u32),
    /// Publish the last outputs of a partition again if they are missing.
    RestoreOutputs {
        /// Partition of the outputs.
        partition: u32,
        /// Digest of the partition's store; the outputs must belong to it.
        digest: u64,
    },
    /// Free the memory of this partition's last outputs if the output topic has them.
    ReleaseOutputs(u32),
}

/// What the worker knows about a commit, apart from its epoch.
#[derive(Debug, Default)]
pub(super) struct CommitOptions {
    /// Leave out the offsets of the consumer group. The changelog has them too.
    pub(super) skips_offsets: bool,
    /// By partition, the offsets of the consumer group that are after those of the epoch.
    pub(super) group_offsets: BTreeMap<u32, i64>,
    /// Send the largest requests, because the load is within any quota.
    pub(super) has_large_rounds: bool,
}

/// The result of a request.
#[derive(Debug)]
pub enum CommitOutcome {
    /// The epoch is committed and written to the stores.
    Committed,
    /// The epoch is not committed and never will be. The worker must read again from the last committed offsets.
    Aborted(String),
    /// The producer is fenced, or the outcome of the commit is unknown. The worker must close its tasks, and a new
    /// producer must be initialised.
    Lost(String),
    /// A request other than a commit is done.
    Done,
    /// Retrying does not help: the epoch is committed but a store cannot be written, or Kafka has refused the epoch
    /// several times. The instance must end.
    Failed(String),
}

/// The topics that the producer writes to.
#[derive(Clone, Copy)]
struct OutputTopics {
    changelog: TopicIndex,
    states: TopicIndex,
    dead_letters: TopicIndex,
    reports: TopicIndex,
    /// `None` if the application has no archive topic.
    archive: Option<TopicIndex>,
}

/// Called after a committer has replaced its producer. The instance must send `true` if it still owns all partitions of
/// the worker. A new owner may have fenced the old producer, but has not fenced the new one.
pub type Renewed = Arc<dyn Fn(mpsc::Sender<bool>) + Send + Sync>;

/// Settings of a committer.
pub struct CommitterSettings {
    /// Consumer settings for reading committed records.
    pub consumer: ClientConfig,
    /// Names of the application's topics.
    pub names: Arc<TopicNames>,
    /// Does the application have an archive topic? If not, records for it are dropped.
    pub archives: bool,
    /// The consumer group whose offsets are committed.
    pub group: ConsumerGroupMetadata,
    /// The outputs of each partition's last commit, in case they must be published again.
    pub last_outputs: Arc<LastOutputs>,
    /// Called with each epoch of a task after it was written to the store.
    pub committed: Arc<dyn Fn(&TaskEpoch) + Send + Sync>,
    /// Asks the instance whether the committer may go on with a new producer.
    pub renewed: Renewed,
    /// Tells readers when a commit begins and when it can be read.
    pub signal: Arc<CommitSignal>,
    /// Set when the instance must end; stops retries.
    pub stop: Arc<AtomicBool>,
    /// Shows the watchdog that the committer thread is running.
    pub pulse: Pulse,
    /// Counts the heartbeats of this instance that were read back from the topic `instances`.
    pub answers: Pulse,
}

/// Commits the epochs of one worker.
pub struct Committer {
    /// Settings of the producer.
    config: ClientConfig,
    producer: BatchProducer,
    topics: OutputTopics,
    settings: CommitterSettings,
    store_access: StoreAccess,
    refusals: RefusedEpochs,
    /// The shortest time that sending offsets has taken.
    round_trip: Duration,
    /// The options of the current request.
    options: CommitOptions,
}

impl Committer {
    /// Creates the committer and its producer without contacting a broker.
    ///
    /// # Errors
    /// Fails if librdkafka rejects the configuration.
    pub fn new(
        kafka: &KafkaArgs,
        transactional_id: &str,
        settings: CommitterSettings,
    ) -> anyhow::Result<Self> {
        let config = transactional(kafka, transactional_id);
        let (producer, topics) = producer(&config, &settings)?;
        Ok(Self {
            config,
            producer,
            topics,
            settings,
            store_access: StoreAccess::default(),
            refusals: RefusedEpochs::default(),
            round_trip: Duration::MAX,
            options: CommitOptions::default(),
        })
    }

    /// Initialises the producer: fences earlier producers with the same transactional id and aborts their open
    /// transactions. Retries until it succeeds.
    ///
    /// `worker` shows the watchdog that the worker, which waits for this call, is running.
    ///
    /// # Errors
    /// Fails if the brokers refuse the transactional id.
    pub fn initialise(&self, worker: &Pulse) -> anyhow::Result<()> {
        loop {
            self.settings.pulse.beat();
            worker.beat();
            match claim_id(self.producer.client(), CALL_TIMEOUT) {
                Ok(()) => return Ok(()),
                Err(e) if classify(&e, false) == ErrorAction::Retry && !self.stopping() => {
                    tracing::warn!(error = %e, "cannot initialise the producer yet, retrying");
                    let producer = self.producer.client();
                    producer.context().reconnect(producer.client());
                }
                Err(e) => return Err(self.explain(e)),
            }
        }
    }

    /// Adds the missing permission to the error if the brokers refused the transactional id.
    fn explain(&self, error: KafkaError) -> anyhow::Error {
        let application_id = self.settings.consumer.get("group.id");
        match application_id.filter(|_| is_refused(&error)) {
            Some(id) => {
                let ids = Need::transactional_ids(&format!("{id}-"));
                let missing = MissingAcls(vec![ids]);
                anyhow::Error::new(error).context(missing)
            }
            None => error.into(),
        }
    }

    /// The committer's access to the stores, which the worker can revoke.
    #[must_use]
    pub fn store_access(&self) -> StoreAccess {
        self.store_access.clone()
    }

    /// Handles requests until the channel closes.
    pub fn run(
        self,
        requests: &mpsc::Receiver<CommitRequest>,
        outcomes: &mpsc::Sender<CommitOutcome>,
    ) {
        self.serve(
            |timeout| Ok((requests.recv_timeout(timeout)?, CommitOptions::default())),
            outcomes,
        );
    }

    /// Like [`Self::run`], for requests with options. `next` waits for one.
    pub(super) fn serve(
        mut self,
        next: impl Fn(Duration) -> Result<(CommitRequest, CommitOptions), mpsc::RecvTimeoutError>,
        outcomes: &mpsc::Sender<CommitOutcome>,
    ) {
        loop {
            self.settings.pulse.beat();
            match next(Duration::from_millis(500)) {
                Ok((request, options)) => {
                    self.options = options;
                    let outcome = self.execute(&request);
                    // Drop the epoch before the worker continues, so that the worker can reuse its memory.
                    drop(request);
                    if outcomes.send(outcome).is_err() {
                        return;
                    }
                }
                // While idle, handle errors and statistics of librdkafka.
                Err(mpsc::RecvTimeoutError::Timeout) => self.producer.serve(Duration::ZERO),
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn execute(&mut self, request: &CommitRequest) -> CommitOutcome {
        let done = match request {
            CommitRequest::Commit(epoch) => return self.commit(epoch),
            CommitRequest::AbortHanging(partition) => self.abort_hanging(*partition),
            CommitRequest::RestoreOutputs { partition, digest } => {
                self.restore_outputs(*partition, *digest)
            }
            CommitRequest::ReleaseOutputs(partition) => {
                self.release_outputs(*partition);
                Ok(())
            }
        };
        match done {
            Ok(()) => CommitOutcome::Done,
            Err(reason) => CommitOutcome::Lost(reason),
        }
    }

    /// Commits an epoch and writes its rows to the stores, or aborts it.
    fn commit(&mut self, epoch: &Epoch) -> CommitOutcome {
        let started = Instant::now();
        let mut result = self.transaction(epoch);
        while matches!(result, Err((ErrorAction::Abort, _))) && self.is_forgotten() {
            result = match self.renew() {
                Ok(()) => self.transaction(epoch),
                Err(error) => Err((ErrorAction::Close, format!("{error:#}"))),
            };
        }
        let tasks = epoch
            .tasks
            .iter()
            .map(|task| (task.partition, (task.next_offset, task.outputs.len())));
        let outcome = match result {
            Ok(()) => {
                self.refusals.committed(tasks);
                for task in &epoch.tasks {
                    task.outputs.add_to_metrics();
                }
                self.store(epoch)
            }
            Err((ErrorAction::Abort, reason)) => self.abort(epoch, reason),
            Err((ErrorAction::Refused, reason)) => {
                let final_reason = self.refusals.refused(tasks, &reason);
                let outcome = self.abort(epoch, reason);
                match (final_reason, outcome) {
                    (Some(reason), CommitOutcome::Aborted(_)) => CommitOutcome::Failed(reason),
                    (_, aborted) => aborted,
                }
            }
            Err((_, reason)) => CommitOutcome::Lost(reason),
        };
        if matches!(outcome, CommitOutcome::Aborted(_)) {
            self.settings.signal.end();
        }
        metrics::histogram!(COMMIT_SECONDS).record(started.elapsed());
        let result = match &outcome {
            CommitOutcome::Committed => "committed",
            CommitOutcome::Aborted(_) => "aborted",
            CommitOutcome::Lost(_) => "lost",
            CommitOutcome::Done => "done",
            CommitOutcome::Failed(_) => "failed",
        };
        metrics::counter!(COMMITS, "outcome" => result).increment(1);
        outcome
    }

    /// Has the open transaction failed because Kafka has forgotten the transactional id? It does so after a week without a
    /// commit.
    fn is_forgotten(&self) -> bool {
        // This call fails, because a transaction is open, and returns the error of that transaction.
        let cause = self.producer.client().begin_transaction().err();
        cause.and_then(|cause| cause.rdkafka_error_code())
            == Some(RDKafkaErrorCode::InvalidProducerIdMapping)
    }

    /// Replaces a producer whose transactional id expired. The tasks stay open, so that reads and `/readyz` are not affected.
    fn renew(&mut self) -> anyhow::Result<()> {
        tracing::info!("a worker's transactional id expired; starting a new producer");
        // A committer that was given up must not fence its successor.
        drop(self.lock_stores().map_err(anyhow::Error::msg)?);
        let (producer, topics) = producer(&self.config, &self.settings)?;
        self.producer = producer;
        self.topics = topics;
        self.initialise(&self.settings.pulse)?;
        let (sender, answer) = mpsc::channel();
        (self.settings.renewed)(sender);
        loop {
            match answer.recv_timeout(POLL_INTERVAL) {
                Ok(true) => return Ok(()),
                Err(mpsc::RecvTimeoutError::Timeout) if rounds::goes_on(&self.settings) => {}
                _ => {
                    anyhow::bail!("the transactional id expired, and its partitions are moving")
                }
            }
        }
    }

    /// Writes an epoch to Kafka in one transaction: changelog rows, outputs and input offsets, all or nothing.
    fn transaction(&mut self, epoch: &Epoch) -> Result<(), (ErrorAction, String)> {
        self.producer.forget_deliveries();
        self.call_with_retries("begin", |producer, _| producer.begin_transaction())?;
        let offsets = self.group_offsets(epoch)?;
        self.send_all(epoch, &offsets)?;
        self.keep_outputs(epoch)
            .map_err(|reason| (ErrorAction::Close, reason))?;
        // Until the rows are in the stores, readers that must not miss this commit wait.
        self.settings.signal.begin();
        self.call_with_retries(COMMIT_CALL, |producer, _| {
            producer.commit_transaction(CALL_TIMEOUT)
        })
    }

    /// The offsets for the consumer group. They are for tools that show the lag: a task resumes at the offset in its rows.
    fn group_offsets(&self, epoch: &Epoch) -> Result<TopicPartitionList, (ErrorAction, String)> {
        let mut offsets = TopicPartitionList::new();
        if self.options.skips_offsets {
            return Ok(offsets);
        }
        for task in &epoch.tasks {
            let Some(next_offset) = task.next_offset else {
                continue;
            };
            let after_markers = self.options.group_offsets.get(&task.partition);
            let added = offsets.add_partition_offset(
                &self.settings.names.reports,
                kafka_partition(task.partition),
                Offset::Offset(after_markers.copied().unwrap_or(next_offset)),
            );
            added.map_err(|e| (ErrorAction::Abort, e.to_string()))?;
        }
        Ok(offsets)
    }

    /// Sends the offsets, and the rows and outputs of the epoch. Returns when the brokers have all of them.
    fn send_all(
        &mut self,
        epoch: &Epoch,
        offsets: &TopicPartitionList,
    ) -> Result<(), (ErrorAction, String)> {
        let round_bytes = if self.options.has_large_rounds {
            rounds::ROUND_BYTES
        } else {
            rounds::round_bytes(self.round_trip)
        };
        let mut rounds = Rounds::of(epoch, round_bytes);
        // Brokers refuse offsets and records until the previous transaction has ended on all partitions. librdkafka
        // retries offsets after 2 ms, but records only after 20 ms. So the offsets go first, unless the brokers are so
        // distant that the extra round trip would cost more.
        let is_distant = (DISTANT..Duration::MAX).contains(&self.round_trip);
        let mut has_more =
            !is_distant || rounds.send(&mut self.producer, self.topics, &self.settings)?;
        if offsets.count() > 0 {
            let started = Instant::now();
            self.call_with_retries("send offsets", |producer, group| {
                producer.send_offsets_to_transaction(offsets, group, CALL_TIMEOUT)
            })?;
            self.round_trip = self.round_trip.min(started.elapsed());
        }
        self.deliver()?;
        while has_more {
            has_more = rounds.send(&mut self.producer, self.topics, &self.settings)?;
            self.deliver()?;
        }
        Ok(())
    }

    /// Locks the access to the stores. Fails if it was revoked, because another committer may have taken over.
    fn lock_stores(&self) -> Result<MutexGuard<'_, bool>, String> {
        let is_revoked = self.store_access.0.lock();
        if *is_revoked {
            Err("this committer was given up because it did not respond".into())
        } else {
            Ok(is_revoked)
        }
    }

    /// The offset after the last record delivered to the task's partition of `topic`.
    fn position(&self, topic: TopicIndex, task: &TaskEpoch) -> Option<i64> {
        let partition = kafka_partition(task.partition);
        self.producer.position(topic, partition)
    }

    /// Waits until all records are delivered or have failed.
    fn deliver(&mut self) -> Result<(), (ErrorAction, String)> {
        let mut stall = Stall::at(self.settings.answers.count(), self.producer.in_flight());
        while self.producer.in_flight() > 0 {
            if self.stopping() {
                return Err((
                    ErrorAction::Abort,
                    "stopped while waiting for a broker".into(),
                ));
            }
            if stall.is_stuck(self.settings.answers.count(), self.producer.in_flight()) {
                let reason = "brokers answer other clients, but accept no records of this producer";
                return Err((ErrorAction::Close, reason.into()));
            }
            self.settings.pulse.beat();
            self.producer.serve(POLL_INTERVAL);
        }
        match self.producer.failed() {
            Some(error) => Err((undelivered(error), self.why_undelivered(error))),
            None => Ok(()),
        }
    }

    /// Repeats a call until it succeeds or fails with an error that cannot be retried.
    fn call_with_retries(
        &mut self,
        name: &str,
        call: impl Fn(&kafka::Producer, &ConsumerGroupMetadata) -> Result<(), KafkaError>,
    ) -> Result<(), (ErrorAction, String)> {
        loop {
            self.settings.pulse.beat();
            let Err(error) = call(self.producer.client(), &self.settings.group) else {
                return Ok(());
            };
            match classify(&error, name == COMMIT_CALL) {
                ErrorAction::Retry if !self.stopping() => {
                    tracing::warn!(%error, "{name}: no answer yet, retrying");
                    self.producer.serve(Duration::from_millis(20));
                }
                // If this call was the commit, it may have succeeded, so the epoch must not be aborted.
                ErrorAction::Retry => {
                    return Err((ErrorAction::Close, format!("{name}: {}", describe(&error))));
                }
                action => return Err((action, format!("{name}: {}", describe(&error)))),
            }
        }
    }

    /// Aborts the transaction. librdkafka first waits for the records in flight. The committer must not purge them: if
    /// a broker already has them, librdkafka would reuse their sequence numbers, and the broker would drop the next
    /// records as duplicates.
    fn abort(&mut self, epoch: &Epoch, reason: String) -> CommitOutcome {
        loop {
            self.settings.pulse.beat();
            // With records in flight, use a short timeout, so that their delivery reports are handled between two
            // calls.
            let timeout = match self.producer.in_flight() {
                0 => CALL_TIMEOUT,
                _ => POLL_INTERVAL,
            };
            let Err(error) = self.producer.client().abort_transaction(timeout) else {
                return match self.check_previous_commit(epoch) {
                    Ok(()) => CommitOutcome::Aborted(reason),
                    Err(worse) => CommitOutcome::Lost(format!("{reason}; {worse}")),
                };
            };
            if classify(&error, false) != ErrorAction::Retry || self.stopping() {
                return CommitOutcome::Lost(format!("{reason}; abort: {}", describe(&error)));
            }
            self.producer.serve(POLL_INTERVAL);
        }
    }

    fn abort_hanging(&self, partition: u32) -> Result<(), String> {
        let CommitterSettings { names, group, .. } = &self.settings;
        abort_hanging(self.producer.client(), names, group, partition).map_err(|error| {
            format!("abort hanging transactions on partition {partition}: {error}")
        })
    }

    /// After the commit: writes the rows and changelog positions to the stores, and lets their readers go on.
    fn store(&self, epoch: &Epoch) -> CommitOutcome {
        // While this guard is held, the worker cannot revoke the access.
        let _access = match self.lock_stores() {
            Ok(access) => access,
            Err(reason) => return CommitOutcome::Lost(reason),
        };
        // A flush takes longer than a commit. So if memory allows, flush only after the waiting readers were released.
        let mut unflushed = Vec::new();
        for task in &epoch.tasks {
            self.settings.last_outputs.committed(task.partition);
            let Some(store) = task.store.upgrade() else {
                return CommitOutcome::Lost("the store is closed".into());
            };
            if let Some(position) = self.position(self.topics.changelog, task) {
                store.add_committed(
                    &task.rows,
                    &task.timers,
                    task.digest,
                    position,
                    &task.class_changes,
                );
                if store.may_flush_later(task.rows.bytes() + task.timers.bytes()) {
                    unflushed.push(store);
                } else if let Err(error) = store.flush_if_full() {
                    return not_flushed(&error);
                }
            }
            (self.settings.committed)(task);
        }
        self.settings.signal.end();
        match unflushed.iter().try_for_each(|store| store.flush_if_full()) {
            Ok(()) => CommitOutcome::Committed,
            Err(error) => not_flushed(&error),
        }
    }

    /// Describes the error of the first record that was not delivered.
    fn why_undelivered(&self, error: RDKafkaErrorCode) -> String {
        // When a transaction has failed, librdkafka purges its records, and their errors do not say why.
        // `begin_transaction` fails here, because a transaction is open, and returns the error of that transaction.
        if matches!(
            error,
            RDKafkaErrorCode::PurgeQueue | RDKafkaErrorCode::PurgeInflight
        ) && let Err(cause) = self.producer.client().begin_transaction()
        {
            return cause.to_string();
        }
        format!(
            "a record for topic {} was not delivered: {error}",
            self.failed_topic()
        )
    }

    /// The topic of the first record that was not delivered.
    fn failed_topic(&self) -> &str {
        let topics = &self.topics;
        let names = &self.settings.names;
        let all = [
            (topics.changelog, names.changelog.as_str()),
            (topics.states, &names.states),
            (topics.dead_letters, &names.dead_letters),
            (topics.reports, &names.reports),
        ];
        let failed = self.producer.failed_topic();
        let archive = topics.archive.map(|topic| (topic, names.archive()));
        let mut all = all.into_iter().chain(archive);
        let found = all.find(|(topic, _)| Some(*topic) == failed);
        found.map_or("?", |(_, name)| name)
    }

    fn stopping(&self) -> bool {
        self.settings.stop.load(Ordering::Acquire)
    }
}

fn producer(
    config: &ClientConfig,
    settings: &CommitterSettings,
) -> Result<(BatchProducer, OutputTopics), KafkaError> {
    let names = &settings.names;
    let written = [names.states.as_str(), &names.dead_letters, &names.reports];
    let (mut producer, [states, dead_letters, reports]) = BatchProducer::new(config, written)?;
    // Other programs read the other topics, and some Kafka clients need a plug-in for lz4.
    let changelog = match config.get("compression.type") {
        Some(_) => producer.add(&names.changelog)?,
        None => producer.add_with_lz4(&names.changelog)?,
    };
    let archive = settings.archives.then(|| producer.add(names.archive()));
    let archive = archive.transpose()?;
    Ok((
        producer,
        OutputTopics {
            changelog,
            states,
            dead_letters,
            reports,
            archive,
        },
    ))
}

/// The outcome if a store cannot flush. The epoch is committed, so a restored store will have its rows.
fn not_flushed(error: &StoreError) -> CommitOutcome {
    if error.ends_the_instance() {
        CommitOutcome::Failed(error.to_string())
    } else {
        CommitOutcome::Lost(error.to_string())
    }
}

/// A committer's access to the stores. It is revoked if the committer hangs in a call to a broker: if the call returns
/// later, its result is stale and must not be applied, because another producer has taken over.
#[derive(Debug, Clone, Default)]
pub struct StoreAccess(Arc<Mutex<bool>>);

impl StoreAccess {
    /// Revokes the access. Returns `false` if the committer is writing to the stores at this moment.
    #[must_use]
    pub fn revoke(&self) -> bool {
        let is_revoked = self.0.try_lock();
        is_revoked
            .map(|mut is_revoked| *is_revoked = true)
            .is_some()
    }
}

/// Detects a producer that delivers nothing although brokers answer other clients of this instance.
struct Stall {
    answers: u64,
    in_flight: usize,
}

impl Stall {
    fn at(answers: u64, in_flight: usize) -> Self {
        Self { answers, in_flight }
    }

    fn is_stuck(&mut self, answers: u64, in_flight: usize) -> bool {
        if in_flight != self.in_flight {
            *self = Self::at(answers, in_flight);
        }
        answers - self.answers >= ANSWERS_WITHOUT_DELIVERY
    }
}

#[cfg(test)]
mod tests;
