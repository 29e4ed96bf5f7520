//! A worker: one thread that processes the tasks of some partitions, and a second thread that commits their epochs.
//!
//! While an epoch is being committed, the worker fills the next one. A worker lives as long as its producer: when the
//! producer is fenced, or the outcome of a commit is unknown, the worker closes its tasks and ends, and the instance
//! starts a new worker.

use std::{
    any::Any,
    collections::BTreeMap,
    rc::Rc,
    sync::{Arc, atomic::Ordering, mpsc},
    time::{Duration, Instant},
};

use anyhow::Context as _;
pub use common::now_ms;
use rdkafka::consumer::Consumer as _;

use crate::{
    kafka::fetch::{self, Fetcher},
    metrics::{INPUT_LAG, RECORDS_CONSUMED},
    store::{Store, StoreError},
    task::{EpochSize, Task, epoch::Epoch, hooks::TaskProcessor, processor::Failure},
    threads::spawn_thread,
    worker::{
        commit::{
            CommitOptions, CommitOutcome, CommitRequest, Committer, HUNG_CALL_TIMEOUT, StoreAccess,
        },
        epoch_memory::EpochMemory,
        fetch_mode::{FETCH_WAIT, FetchMode, FetchTuner},
        running::RunningTask,
        schedule::{CommitSchedule, CommitScope},
        timer_turns::FiredTimers,
        watchdog::Watchdog,
    },
};

mod catch_up;
pub mod commit;
pub(crate) mod copy_progress;
mod epoch_memory;
mod fetch_mode;
mod input;
pub mod losses;
mod messages;
mod output_check;
mod position;
mod readiness;
mod reading;
mod running;
pub(crate) mod schedule;
mod settings;
mod skew;
mod stall;
mod ticks;
pub(crate) mod time;
mod timer_turns;
mod waiting;
pub mod watchdog;

pub use copy_progress::SourceProgress;
pub use messages::{WorkerCommand, WorkerEvent};
pub(crate) use settings::WorkerOptions;
pub use settings::{ProcessorFactory, WorkerSettings};

/// Maximum number of records in an epoch.
const EPOCH_RECORDS: u64 = 1_000_000;
/// Maximum length of an epoch while a worker catches up, in commit intervals. With longer epochs, the worker writes
/// fewer rows, because all changes of an object in one epoch cost one row. The extra delay does no harm, because the
/// results are late in any case.
const INTERVALS_WHILE_BEHIND: u32 = 10;
/// The longest wait for records before the worker looks for commands, timers and the outcome of a commit.
const MAX_POLL: Duration = Duration::from_millis(10);

type Reporter = Rc<dyn Fn(WorkerEvent)>;

/// The metric with the lag of a partition. It keeps its value while a worker is restarted, because the reports still
/// wait.
pub(crate) struct Lag(metrics::Gauge);

impl Lag {
    pub(crate) fn of(partition: u32) -> Self {
        Self(metrics::gauge!(INPUT_LAG, "partition" => partition.to_string()))
    }

    pub(crate) fn set(&self, records: i64) {
        self.0
            .set(f64::from(u32::try_from(records.max(0)).unwrap_or(u32::MAX)));
    }
}

struct Worker<P: TaskProcessor> {
    settings: WorkerSettings<P>,
    input: input::InputConsumer,
    tasks: BTreeMap<u32, RunningTask<P>>,
    requests: mpsc::SyncSender<(CommitRequest, CommitOptions)>,
    outcomes: mpsc::Receiver<CommitOutcome>,
    /// Is the committer busy?
    committing: bool,
    /// When the committer got its last request.
    requested: Instant,
    readiness: readiness::Readiness,
    stalls: stall::StallDetector,
    /// Were all batches full since the last readiness check?
    is_busy: bool,
    store_access: StoreAccess,
    watchdog: Watchdog,
    watchdog_checked: Instant,
    /// The count of [`WorkerSettings::answers`] at that time.
    answers_seen: u64,
    /// Whether the committer hangs in a call. Then the worker does not wait for the committer's thread when it ends.
    committer_hangs: bool,
    epoch_started: Instant,
    schedule: CommitSchedule,
    options: WorkerOptions,
    /// Has the last read emptied the consumer's queue?
    is_drained: bool,
    memory: EpochMemory,
    /// Maximum number of messages to take from librdkafka at once.
    batch: usize,
    /// Is the worker far behind the end of its partitions?
    behind: bool,
    catch_up: catch_up::CatchUpScheduler,
    /// Does the input topic lack the next record of a partition, because of its retention or a cut?
    offset_is_missing: bool,
    /// While the worker catches up, partitions take turns. Has the turn of a partition ended in this epoch?
    turn_ended: bool,
    timer_turns: timer_turns::TimerTurns,
    time: time::Timekeeper,
    outputs: Option<output_check::OutputCheck>,
    consumed: metrics::Counter,
    report: Reporter,
}

/// Why a worker cannot continue.
struct WorkerError {
    reason: String,
    /// Must the instance end, because a new worker would fail too?
    ends_instance: bool,
}

impl From<String> for WorkerError {
    fn from(reason: String) -> Self {
        Self {
            reason,
            ends_instance: false,
        }
    }
}

impl From<&str> for WorkerError {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

impl From<StoreError> for WorkerError {
    fn from(error: StoreError) -> Self {
        Self {
            ends_instance: error.ends_the_instance(),
            reason: error.to_string(),
        }
    }
}

impl From<Failure> for WorkerError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Store(error) => error.into(),
            other => other.to_string().into(),
        }
    }
}

/// Starts a worker. It ends when the returned sender is dropped, or after an error.
///
/// # Errors
/// Fails if the thread cannot be started.
pub(crate) fn start<P: TaskProcessor>(
    settings: WorkerSettings<P>,
    options: WorkerOptions,
    report: impl Fn(WorkerEvent) + Send + 'static,
) -> anyhow::Result<mpsc::Sender<WorkerCommand>> {
    let (sender, orders) = mpsc::channel();
    spawn_thread("worker", move || {
        let report: Reporter = Rc::new(report);
        match Worker::connect(settings, options, Rc::clone(&report)) {
            Ok(worker) => worker.run(&orders),
            Err(error) => report(WorkerEvent::Ended(Some(format!("{error:#}")))),
        }
    })?;
    Ok(sender)
}

impl<P: TaskProcessor> Worker<P> {
    /// Connects to Kafka, fences earlier producers with the same transactional id, and starts the committer thread.
    fn connect(
        settings: WorkerSettings<P>,
        options: WorkerOptions,
        report: Reporter,
    ) -> anyhow::Result<Self> {
        let consumer = settings
            .kafka
            .consumer(&settings.transactional_id, &settings.application_id);
        let mut config = consumer.clone();
        // If the next offset no longer exists, input records were deleted before they were read. librdkafka must then
        // return an error, and not skip them silently.
        config.set("auto.offset.reset", "error");
        fetch::bound_queue(&mut config, settings.queue_bytes);
        let fetcher = Fetcher::new(&config, reading::BATCH)?;
        let group = fetcher
            .consumer()
            .group_metadata()
            .context("the consumer has no group")?;
        let committer = Committer::new(
            &settings.kafka,
            &settings.transactional_id,
            commit::CommitterSettings {
                consumer,
                names: Arc::clone(&settings.names),
                archives: settings.archives,
                group,
                last_outputs: Arc::clone(&settings.last_outputs),
                committed: Arc::clone(&settings.committed),
                renewed: Arc::clone(&settings.renewed),
                signal: Arc::clone(&settings.signal),
                stop: Arc::clone(&settings.stop),
                pulse: settings.commit_pulse.clone(),
                answers: settings.answers.clone(),
            },
        )?;
        committer.initialise(&settings.pulse)?;
        let tuner = FetchTuner::new(config).filter(|_| options.adapts_to_load);
        let input = input::InputConsumer::new(fetcher, tuner, &settings)
            .context("cannot look up the ids of the topics")?;
        let store_access = committer.store_access();
        let (requests, received) = mpsc::sync_channel(1);
        let (done, outcomes) = mpsc::channel();
        spawn_thread("commit", move || {
            committer.serve(move |timeout| received.recv_timeout(timeout), &done);
        })?;
        let time = time::Timekeeper::start(options.time.clone(), &settings)?;
        let mut watchdog = Watchdog::default();
        watchdog.watch("committer".into(), settings.commit_pulse.clone());
        report(WorkerEvent::Ready(input.origin()));
        let readiness = readiness::Readiness::new(settings.failure.clone());
        Ok(Self {
            memory: EpochMemory::new(
                settings.epoch_bytes,
                &settings.epochs,
                options.rows.as_ref(),
            ),
            stalls: stall::StallDetector::new(
                Arc::clone(&settings.client),
                &settings.names.reports,
                settings.open_transaction_limit,
            ),
            outputs: output_check::OutputCheck::new(&settings, options.abort_hanging.clone()),
            settings,
            input,
            tasks: BTreeMap::new(),
            requests,
            outcomes,
            committing: false,
            requested: Instant::now(),
            readiness,
            is_busy: false,
            store_access,
            watchdog,
            watchdog_checked: Instant::now(),
            answers_seen: 0,
            committer_hangs: false,
            epoch_started: Instant::now(),
            schedule: CommitSchedule::new(options.has_no_standbys, Instant::now()),
            options,
            is_drained: true,
            batch: reading::BATCH,
            behind: false,
            catch_up: catch_up::CatchUpScheduler::default(),
            offset_is_missing: false,
            turn_ended: false,
            timer_turns: timer_turns::TimerTurns::default(),
            time,
            consumed: metrics::counter!(RECORDS_CONSUMED),
            report,
        })
    }

    /// The worker's loop. Commands of the instance come before records.
    fn run(mut self, orders: &mpsc::Receiver<WorkerCommand>) {
        let error = loop {
            self.settings.pulse.beat();
            let result = match orders.try_recv() {
                Ok(order) => self.execute(order),
                Err(mpsc::TryRecvError::Empty) => self.run_once_or_undo(),
                Err(mpsc::TryRecvError::Disconnected) => break self.finish().err(),
            };
            if let Err(error) = result {
                break Some(error);
            }
        };
        self.end(error);
    }

    /// One pass of the loop. Nothing in it waits for a commit, unless the next epoch is full already.
    fn run_once(&mut self) -> Result<(), WorkerError> {
        self.poll_outcome()?;
        self.check_committer()?;
        self.check_stores()?;
        self.report_readiness()?;
        self.keep_time();
        if self.committing && self.is_full() {
            // Back-pressure: the broker commits more slowly than the worker reads.
            return self.await_outcome(self.poll_timeout());
        }
        self.resume_found()?;
        let records_before = self.pending().records;
        let now_ms = now_ms();
        self.process_waiting(now_ms)?;
        let timers = self.fire_timers(now_ms)?;
        self.read(self.read_timeout(&timers))?;
        self.measure_epoch(records_before);
        self.poll_outcome()?;
        self.release_idle_outputs()?;
        if self.check_outputs()? {
            return self.close_epoch(CommitScope::All);
        }
        match self.due_scope(timers.waits) {
            Some(scope) => self.close_epoch(scope),
            None => Ok(()),
        }
    }

    /// Runs one pass. If a record or a timer panics or makes a value too large, the epoch is discarded and read again.
    fn run_once_or_undo(&mut self) -> Result<(), WorkerError> {
        match common::process::panics::catch(|| self.run_once()) {
            Ok(Err(error)) if self.tasks.values().any(|one| one.task.must_abandon()) => {
                tracing::error!("an event is undone: {}", error.reason);
                self.discard_epoch()
            }
            Ok(result) => result,
            Err(panic) => self.recover(&*panic),
        }
    }

    /// Closes the tasks without a commit, and tells the instance why the worker has ended.
    fn end(self, error: Option<WorkerError>) {
        let Self {
            tasks,
            requests,
            outcomes,
            report,
            committer_hangs,
            ..
        } = self;
        // Wait for the committer thread, which uses the stores too. It ends when its channel closes.
        drop(requests);
        while !committer_hangs && outcomes.recv().is_ok() {}
        let mut stores = tasks.values().map(|running| running.task.store());
        let disk_fails = stores.any(|store| store.is_on_failing_disk());
        drop(tasks);
        report(match error {
            Some(error) if disk_fails => {
                WorkerEvent::Failed(format!("the disk seems to fail: {}", error.reason))
            }
            Some(error) if error.ends_instance => WorkerEvent::Failed(error.reason),
            error => WorkerEvent::Ended(error.map(|error| error.reason)),
        });
    }

    fn execute(&mut self, order: WorkerCommand) -> Result<(), WorkerError> {
        match order {
            WorkerCommand::Open {
                partition,
                store,
                offset,
            } => self.open(partition, store, offset),
            WorkerCommand::Close(partition) => {
                self.input.note_unread(&mut self.tasks)?;
                self.commit_all()?;
                if let Some(running) = self.tasks.remove(&partition) {
                    self.input.remove(partition)?;
                    running.task.store().flush()?;
                }
                self.settings.last_outputs.forget(partition);
                (self.report)(WorkerEvent::Closed(partition));
                Ok(())
            }
            WorkerCommand::AbortHanging(partition) => {
                self.commit_all()?;
                self.request(CommitRequest::AbortHanging(partition))
            }
            WorkerCommand::Input { partitions, id } => {
                self.input.check_id(id)?;
                self.input.grow(partitions, &self.tasks)
            }
        }
    }

    fn open(&mut self, partition: u32, store: Arc<Store>, offset: i64) -> Result<(), WorkerError> {
        let digest = store.digest()?;
        if self.settings.last_outputs.has(partition, digest) {
            // The outputs of the last commit may be lost, because the previous worker of this partition ended early.
            self.commit_all()?;
            self.request(CommitRequest::RestoreOutputs { partition, digest })?;
        }
        let task = Task::new(
            partition,
            self.settings.task.clone(),
            (self.settings.factory)(partition),
            store,
            offset,
        )?
        .with_layout(Arc::clone(&self.settings.layout))
        .with_origin(self.input.origin(), now_ms())?;
        self.input.assign(partition, &task)?;
        let mut running = RunningTask::new(partition, task);
        if let Some(outputs) = &self.outputs {
            outputs.begin(&mut running);
        }
        self.tasks.insert(partition, running);
        self.schedule.refill(Instant::now());
        (self.report)(WorkerEvent::Running(partition));
        Ok(())
    }

    /// Commits everything and writes the stores to disk.
    fn finish(&mut self) -> Result<(), WorkerError> {
        self.input.note_unread(&mut self.tasks)?;
        self.commit_all()?;
        for running in self.tasks.values() {
            running.task.store().flush()?;
        }
        Ok(())
    }

    /// Goes on after a panic in the code of a scenario, or of another processor. One bad report must not stop its
    /// partition: it is read again from the last commit, and becomes a dead letter. A bad timer is skipped.
    ///
    /// # Errors
    /// The panic was caused neither by a record nor by a timer, or the commit under way fails.
    fn recover(&mut self, panic: &(dyn Any + Send)) -> Result<(), WorkerError> {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        let why = format!("the code has panicked: {}", text.unwrap_or("no message"));
        if !self.note_cause_of_panic(&why) {
            return Err(why.into());
        }
        self.discard_epoch()
    }

    /// Lets the task that has panicked remember its record or timer. Returns `false` if no task was processing one.
    fn note_cause_of_panic(&mut self, why: &str) -> bool {
        for (partition, running) in &mut self.tasks {
            if let Some(offset) = running.task.note_panic(why) {
                tracing::error!(partition, offset, "a report becomes a dead letter: {why}");
                return true;
            }
            if let Some(key) = running.task.note_timer_panic() {
                tracing::error!(
                    partition,
                    key,
                    "a timer has failed, and is skipped if it fails twice: {why}"
                );
                return true;
            }
        }
        false
    }

    /// Waits for the commit under way, and reads the input again from there.
    fn discard_epoch(&mut self) -> Result<(), WorkerError> {
        while self.committing {
            self.settings.pulse.beat();
            self.await_outcome(Duration::from_secs(1))?;
        }
        self.rewind()
    }

    /// Lets time pass on all partitions, also on those without reports.
    fn keep_time(&mut self) {
        self.time
            .poll(&mut self.tasks, &self.input, &self.settings, now_ms());
    }

    /// Starts new tasks, and processes the records that had to wait, for example for their schema.
    fn process_waiting(&mut self, now_ms: i64) -> Result<(), WorkerError> {
        for running in self.tasks.values_mut() {
            running.start(&mut self.settings.lookup);
            running.process_waiting(&mut self.settings.lookup, now_ms)?;
        }
        Ok(())
    }

    /// Fires a batch of due timers in each task, and more while the worker catches up.
    fn fire_timers(&mut self, now_ms: i64) -> Result<FiredTimers, WorkerError> {
        let fired = self
            .timer_turns
            .fire(&mut self.tasks, self.behind, now_ms)?;
        if self.behind {
            let started = self.tasks.values_mut().filter(|one| one.is_started());
            let max_bytes = self.memory.limit() as u64 / 8;
            timer_turns::keep_up(started.map(|one| &mut one.task), max_bytes)?;
        }
        Ok(fired)
    }

    /// How long the next read may wait for records. It does not wait while timers can go on.
    fn read_timeout(&self, timers: &FiredTimers) -> Duration {
        if timers.has_more || timers.waits && !self.committing {
            return Duration::ZERO;
        }
        if !self.is_steady() {
            return self.poll_timeout();
        }
        // The responses of the brokers set the pace, so that each commit has the latest records.
        if self.is_drained {
            FETCH_WAIT + MAX_POLL
        } else {
            Duration::ZERO
        }
    }

    /// Counts the records of this pass, and adapts the memory limit of the epoch to its size.
    fn measure_epoch(&mut self, records_before: u64) {
        let pending = self.pending();
        self.consumed.increment(pending.records - records_before);
        let bytes = usize::try_from(pending.bytes).unwrap_or(usize::MAX);
        self.memory.update(bytes, self.is_steady());
    }

    /// Lets an idle committer release the copy that it keeps of the last outputs of a quiet partition.
    fn release_idle_outputs(&mut self) -> Result<(), WorkerError> {
        if self.committing {
            return Ok(());
        }
        let last_outputs = &self.settings.last_outputs;
        match last_outputs.find_idle(|partition| self.tasks.contains_key(&partition)) {
            Some(partition) => self.request(CommitRequest::ReleaseOutputs(partition)),
            None => Ok(()),
        }
    }

    /// Between two commits, goes on comparing the states topic with the stores. Returns `true` after a repair, which
    /// must be committed at once.
    fn check_outputs(&mut self) -> Result<bool, WorkerError> {
        match &mut self.outputs {
            Some(outputs) if !self.committing => Ok(outputs.poll(&mut self.tasks)?),
            _ => Ok(false),
        }
    }

    /// Reports a change of readiness to the instance.
    fn report_readiness(&mut self) -> Result<(), WorkerError> {
        if !self.readiness.is_due() {
            return Ok(());
        }
        let positions = self.input.unpaused(&self.tasks)?;
        for (partition, position) in &positions {
            if let Some(running) = self.tasks.get_mut(partition)
                && !self.input.check.doubts(*partition)
            {
                running.set_position(position.next, Instant::now());
            }
        }
        let is_busy = std::mem::replace(&mut self.is_busy, true);
        let waiting = self.tasks.iter().filter_map(|(partition, running)| {
            Some((running.waiting_since?.elapsed(), *partition))
        });
        let lost = self.input.check.obstacle().or_else(|| {
            let mut tasks = self.tasks.values();
            tasks.find_map(|one| one.check.as_ref()?.obstacle())
        });
        let progress = readiness::WorkerProgress {
            committing: self.committing.then(|| self.requested.elapsed()),
            waiting: waiting.max(),
            stall: lost.as_deref().or(self.stalls.look(positions, is_busy)),
        };
        if let Some(report) = self.readiness.update(progress) {
            (self.report)(report);
        }
        Ok(())
    }

    /// Do records arrive all the time, and does the worker keep up with them?
    fn is_steady(&self) -> bool {
        !self.behind && self.input.fetch_mode() == FetchMode::Batched
    }

    /// The size of the epoch that is being filled.
    fn pending(&self) -> EpochSize {
        self.tasks.values().map(|r| r.task.pending()).sum()
    }

    /// Has the epoch reached its maximum size?
    fn is_full(&self) -> bool {
        !self.pending().is_within(EpochSize {
            records: EPOCH_RECORDS,
            bytes: self.memory.limit() as u64,
        })
    }

    /// How long the current epoch may last.
    fn epoch_duration(&self) -> Duration {
        let interval = self.settings.commit_interval;
        match (self.behind, self.turn_ended) {
            (true, false) => interval * INTERVALS_WHILE_BEHIND,
            // After its turn, a partition delivers few records for a while, so a longer epoch would save hardly any
            // rows.
            (true, true) => interval,
            // Leave a quarter of the interval for the commit, so that a change can be read about one interval after its
            // report.
            (false, _) => interval * 3 / 4,
        }
    }

    /// How long to wait for records or for the outcome of a commit in one pass of the loop.
    fn poll_timeout(&self) -> Duration {
        let left = self
            .epoch_duration()
            .saturating_sub(self.epoch_started.elapsed());
        if left.is_zero() && !self.committing && self.scope() == CommitScope::Urgent {
            // The epoch stays open until a record makes a task urgent.
            return MAX_POLL;
        }
        left.clamp(Duration::from_millis(1), MAX_POLL)
    }

    fn scope(&self) -> CommitScope {
        if self.options.adapts_to_load && !self.behind {
            self.schedule.scope(Instant::now())
        } else {
            CommitScope::All
        }
    }

    /// Which tasks must commit now, if any.
    fn due_scope(&self, timers_wait: bool) -> Option<CommitScope> {
        if self.committing {
            return None;
        }
        let ends_takeover = self.is_steady()
            && self.is_drained
            && self.tasks.values().any(RunningTask::has_first_records);
        if timers_wait || ends_takeover || self.is_full() {
            return Some(CommitScope::All);
        }
        // Let the epoch take the rest of a response.
        let factor = if self.is_steady() && !self.is_drained {
            2
        } else {
            1
        };
        (self.epoch_started.elapsed() >= factor * self.epoch_duration()).then(|| self.scope())
    }

    /// Closes the epochs of the tasks in `scope` and passes them to the committer, unless they are empty.
    fn close_epoch(&mut self, scope: CommitScope) -> Result<(), WorkerError> {
        let now = Instant::now();
        let is_all = scope == CommitScope::All;
        let chosen = self
            .tasks
            .values_mut()
            .filter(|running| is_all || running.is_urgent(&self.options.waiters));
        let tasks = Vec::from_iter(chosen.filter_map(|running| {
            let is_confirmed = !self.input.check.doubts(running.partition);
            running.close_epoch(scope, is_confirmed, now)
        }));
        if tasks.is_empty() && !is_all {
            return Ok(());
        }
        self.epoch_started = now;
        self.turn_ended = false;
        if tasks.is_empty() {
            self.readiness.has_nothing_to_commit();
            self.time.publish(&self.tasks);
            return Ok(());
        }
        if is_all {
            self.schedule.take_token(now);
        }
        let after_markers = tasks.iter().filter_map(|task| {
            let markers = &self.tasks[&task.partition].markers;
            (task.next_offset == Some(markers.start)).then_some((task.partition, markers.end))
        });
        let options = CommitOptions {
            group_offsets: after_markers.collect(),
            skips_offsets: !is_all,
            has_large_rounds: self.is_steady() && !self.schedule.is_throttled(now),
        };
        self.request_with(CommitRequest::Commit(Epoch { tasks }), options)
    }

    /// Sends a request to the committer, which must be idle.
    fn request(&mut self, request: CommitRequest) -> Result<(), WorkerError> {
        self.request_with(request, CommitOptions::default())
    }

    fn request_with(
        &mut self,
        request: CommitRequest,
        options: CommitOptions,
    ) -> Result<(), WorkerError> {
        self.committing = true;
        self.requested = Instant::now();
        self.requests
            .send((request, options))
            .map_err(|_| "the committer has ended".into())
    }

    /// Commits until nothing is left to commit.
    fn commit_all(&mut self) -> Result<(), WorkerError> {
        loop {
            while self.committing {
                self.settings.pulse.beat();
                self.await_outcome(Duration::from_secs(1))?;
            }
            self.close_epoch(CommitScope::All)?;
            if !self.committing {
                return Ok(());
            }
        }
    }

    fn poll_outcome(&mut self) -> Result<(), WorkerError> {
        let outcome = self.outcomes.try_recv();
        outcome.map_or(Ok(()), |outcome| self.handle(outcome))
    }

    fn await_outcome(&mut self, timeout: Duration) -> Result<(), WorkerError> {
        match self.outcomes.recv_timeout(timeout) {
            Ok(outcome) => self.handle(outcome),
            Err(mpsc::RecvTimeoutError::Timeout) => self.check_committer(),
            Err(mpsc::RecvTimeoutError::Disconnected) => Err("the committer has ended".into()),
        }
    }

    /// Gives up the committer if it hangs in a call to a broker. The producer of the next worker fences the producer of
    /// this committer.
    ///
    /// That worker cannot start without Kafka, and the partitions could not be read until then. So this waits for an answer of
    /// the brokers. Waiting is safe, because the stores have only committed rows.
    fn check_committer(&mut self) -> Result<(), WorkerError> {
        let passed = self.watchdog_checked.elapsed();
        self.watchdog_checked = Instant::now();
        let stuck = self.watchdog.look(passed, HUNG_CALL_TIMEOUT).is_some();
        let answers = self.settings.answers.count();
        let has_answer = std::mem::replace(&mut self.answers_seen, answers) != answers;
        let may_give_up = has_answer || self.settings.stop.load(Ordering::Acquire);
        if stuck && may_give_up && self.committing && self.store_access.revoke() {
            self.committer_hangs = true;
            return Err(
                format!("a call to the broker has not ended within {HUNG_CALL_TIMEOUT:?}").into(),
            );
        }
        Ok(())
    }

    /// Ends the worker if a query has found damage in a store. The restorer then replaces the store.
    fn check_stores(&self) -> Result<(), WorkerError> {
        let mut tasks = self.tasks.values();
        let damage = tasks.find_map(|running| running.task.store().damage());
        damage.map_or(Ok(()), |what| Err(what.into()))
    }

    fn handle(&mut self, outcome: CommitOutcome) -> Result<(), WorkerError> {
        self.committing = false;
        match outcome {
            CommitOutcome::Committed => {
                self.readiness.committed();
                self.time.publish(&self.tasks);
                let took = self.requested.elapsed();
                self.timer_turns.committed(took);
                self.schedule.committed(took, Instant::now());
                for running in self.tasks.values_mut() {
                    running.task.committed();
                }
                Ok(())
            }
            CommitOutcome::Aborted(reason) => {
                tracing::warn!(
                    reason,
                    "transaction aborted, reading again from the last commit"
                );
                self.readiness.failed(reason);
                self.rewind()
            }
            CommitOutcome::Done => Ok(()),
            CommitOutcome::Lost(reason) => Err(reason.into()),
            CommitOutcome::Failed(reason) => Err(WorkerError {
                reason,
                ends_instance: true,
            }),
        }
    }

    /// Discards all uncommitted changes and reads the input again from the last committed offsets.
    fn rewind(&mut self) -> Result<(), WorkerError> {
        self.tasks.values_mut().for_each(RunningTask::abandon);
        self.schedule.refill(Instant::now());
        for (partition, running) in &self.tasks {
            self.input.unassign(*partition)?;
            self.input.assign(*partition, &running.task)?;
        }
        Ok(())
    }
}
