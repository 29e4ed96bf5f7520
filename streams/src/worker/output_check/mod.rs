//! Keeps the output topic in agreement with the stores of a worker (`docs/adr/0039-results-are-compared.md`).
//!
//! When a task starts, its last committed output must be the last record of the topic. From then on, the topic must never
//! get shorter. If either fails, all keys are [compared](Comparison) and repaired, until they agree. So are they if the registry
//! has lost the schema id of the topic's records. A thread does the reading.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, Weak, mpsc},
    time::{Duration, Instant},
};

use anyhow::Result;
use common::{
    avro::registry::Registry,
    kafka::{self, topics::TopicNames},
};
use rdkafka::{ClientConfig, Offset};

use super::{RunningTask, WorkerSettings, commit::LastOutputs, now_ms};
use crate::{
    kafka::offsets::{self, kafka_partition},
    metrics::OUTPUTS_REPAIRED,
    store::{Store, memory::MemoryPool},
    task::{
        clock::MAX_GAP_MS,
        hooks::TaskProcessor,
        processor::Failure,
        published::{Difference, Fingerprints, OutputMark},
    },
    threads::spawn_thread,
};

mod compare;
mod sorter;
mod topic;

use compare::{COMPARISON_BYTES, Comparison, Finding, OutputLog as _, SORTED_AT_ONCE};
use topic::{HangingTransaction, OutputReader, REQUEST_TIMEOUT};

/// Pause before a check, so that it does not compete with a takeover, and between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
/// Time between two looks at the ends of partitions that agree.
const WATCH_INTERVAL: Duration = Duration::from_secs(15);
/// After an outage, a task waits for its first check for at most this time.
const MAX_BLOCKED: Duration = Duration::from_secs(8);
/// If the checks of a partition fail for this time, the worker is not ready.
const FAILS_AFTER: Duration = Duration::from_secs(20);

/// Aborts the hanging transactions of a partition.
pub(crate) type AbortHanging = Arc<dyn Fn(u32) + Send + Sync>;

/// What to check next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    /// The marked record must be the last one before those of the task.
    Tail(OutputMark),
    All,
    /// The partition agrees, but the registry has lost schema ids that its records may have.
    Schemas,
    /// The partition agrees, and must still reach this offset.
    End(i64),
}

/// The checks of one task.
pub(super) struct PartitionCheck {
    next: Check,
    /// Also identifies the request for `next`.
    due: Instant,
    /// Since when the checks fail, and why.
    failure: Option<(Instant, String)>,
    /// The lost schema ids that the checks have covered.
    superseded: Vec<u32>,
}

struct Request {
    partition: u32,
    check: Check,
    due: Instant,
    store: Weak<Store>,
    /// The hash of the last output that the check covers.
    known: Option<u64>,
}

/// What the reading thread needs.
struct Checker {
    consumer: ClientConfig,
    client: Arc<kafka::Consumer>,
    names: Arc<TopicNames>,
    written: Arc<LastOutputs>,
    fingerprints: Fingerprints,
    registry: Registry,
    /// A comparison takes its memory from the object caches.
    memory: MemoryPool,
}

/// Starts the checks of a worker, and acts on their findings.
pub(super) struct OutputCheck {
    checker: Arc<Checker>,
    abort_hanging: Option<AbortHanging>,
    /// From the thread, while one is running.
    findings: Option<mpsc::Receiver<(Request, Result<Finding>)>>,
}

impl OutputCheck {
    /// `None` if the outputs of this processor cannot be compared.
    pub(super) fn new<P: TaskProcessor>(
        settings: &WorkerSettings<P>,
        abort_hanging: Option<AbortHanging>,
    ) -> Option<Self> {
        let id = &settings.application_id;
        let checker = Checker {
            fingerprints: P::FINGERPRINTS?,
            consumer: settings.kafka.consumer(&format!("{id}-outputs"), id),
            client: Arc::clone(&settings.client),
            names: Arc::clone(&settings.names),
            written: Arc::clone(&settings.last_outputs),
            registry: settings.lookup.registry().clone(),
            memory: settings.task.objects.clone(),
        };
        Some(Self {
            checker: Arc::new(checker),
            abort_hanging,
            findings: None,
        })
    }

    /// Call this for each new task.
    pub(super) fn begin(&self, running: &mut RunningTask<impl TaskProcessor>) {
        self.checker.written.offsets.reset(running.partition);
        running.task.doubt_outputs();
        let time = running.task.time();
        let mut due = Instant::now();
        let mark = time.outputs;
        // Kafka may have been down, and the topic may have the results of the next records already.
        let follows_outage = (1..now_ms() - MAX_GAP_MS).contains(&time.clock.now_ms);
        if follows_outage && mark.last.is_some() {
            running.blocked_until = Some(due + MAX_BLOCKED);
        } else {
            due += PAUSE;
        }
        running.check = Some(PartitionCheck {
            next: Check::Tail(mark),
            due,
            failure: None,
            superseded: Vec::new(),
        });
    }

    /// Call this while no commit is under way. Returns `true` after a repair, which the caller must commit at once.
    pub(super) fn poll<P: TaskProcessor>(
        &mut self,
        tasks: &mut BTreeMap<u32, RunningTask<P>>,
    ) -> Result<bool, Failure> {
        match self.findings.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Ok((request, finding))) => {
                if let Some(running) = tasks.get_mut(&request.partition) {
                    return self.act(running, &request, finding);
                }
            }
            Some(Err(mpsc::TryRecvError::Empty)) => {}
            Some(Err(mpsc::TryRecvError::Disconnected)) => self.findings = None,
            None => self.start_due(tasks),
        }
        Ok(false)
    }

    fn start_due<P: TaskProcessor>(&mut self, tasks: &BTreeMap<u32, RunningTask<P>>) {
        let now = Instant::now();
        if !tasks
            .values()
            .any(|running| due_request(running, now).is_some())
        {
            return;
        }
        // One thread also takes the checks that are due soon.
        let due = Vec::from_iter(
            tasks
                .values()
                .filter_map(|running| due_request(running, now + PAUSE)),
        );
        let (sender, findings) = mpsc::sync_channel(1);
        let checker = Arc::clone(&self.checker);
        self.findings = Some(findings);
        // If the thread cannot be started, the channel closes, and a later call tries again.
        drop(spawn_thread("outputs", move || checker.run(due, sender)));
    }

    fn act(
        &self,
        running: &mut RunningTask<impl TaskProcessor>,
        request: &Request,
        finding: Result<Finding>,
    ) -> Result<bool, Failure> {
        let Some(check) = running
            .check
            .as_mut()
            .filter(|check| check.due == request.due)
        else {
            return Ok(false);
        };
        let partition = request.partition;
        let topic = &self.checker.names.states;
        let now = Instant::now();
        let offsets = &self.checker.written.offsets;
        let failure = check.failure.take();
        let is_watch = matches!(check.next, Check::End(_) | Check::Schemas);
        check.due = now + PAUSE;
        running.blocked_until.take_if(|_| finding.is_ok());
        let may_have_gap =
            matches!(check.next, Check::Tail(mark) if mark.unverified_since_ms.is_some());
        match finding {
            Ok(Finding::Agrees { .. }) if may_have_gap => check.next = Check::All,
            Ok(Finding::Agrees { end, last }) => {
                if check.next == Check::All {
                    tracing::info!(topic, partition, "the topic agrees with the store");
                }
                if !is_watch {
                    if running.task.time().outputs.unverified_since_ms.is_some() {
                        running.offset_due = Some(now);
                    }
                    running.task.trust_outputs(request.known, last);
                    offsets.reached(partition, end);
                    tracing::debug!(topic, partition, "the outputs are verified");
                }
                let superseded = self.checker.registry.superseded_ids();
                check.watch(offsets.of(partition).end, superseded, now);
            }
            Ok(Finding::UnknownSchemas) => {
                running.task.doubt_outputs();
                check.next = Check::All;
            }
            Ok(Finding::OtherTail(published)) => {
                tracing::info!(
                    topic,
                    partition,
                    "the topic does not end as expected; comparing it with the store"
                );
                running.task.doubt_outputs().published = published;
                offsets.reset(partition);
                check.next = Check::All;
            }
            Ok(Finding::Differs(differences)) => {
                self.checker.report(partition, &differences);
                running.task.repair(&differences)?;
                return Ok(true);
            }
            // Other checks report that Kafka does not answer.
            Err(_) if is_watch => check.due = now + WATCH_INTERVAL,
            Err(error) => {
                let why = format!("partition {partition} of {topic} cannot be checked: {error:#}");
                let since = failure.map_or(now, |(since, _)| since);
                if let Some(abort) = self
                    .abort_hanging
                    .as_ref()
                    .filter(|_| error.is::<HangingTransaction>())
                {
                    tracing::warn!(topic, partition, "a transaction hangs; aborting it");
                    abort(partition);
                    // An abort can fence running producers, so the pause grows.
                    check.due += (now - since).min(4 * WATCH_INTERVAL);
                }
                check.failure = Some((since, why));
            }
        }
        Ok(false)
    }
}

/// The task's next check, if it is due at the time `by` and can run.
fn due_request<P: TaskProcessor>(running: &RunningTask<P>, by: Instant) -> Option<Request> {
    let check = running.check.as_ref().filter(|check| check.due <= by)?;
    let time = running.task.time();
    let known = match check.next {
        Check::Tail(mark) => mark.last,
        // The records that wait may bring the store to where the topic is.
        Check::All if time.replay.is_some() || !running.time.is_current(now_ms()) => {
            return None;
        }
        Check::All | Check::Schemas | Check::End(_) => time.outputs.last,
    };
    let store = Arc::downgrade(running.task.store());
    Some(Request {
        partition: running.partition,
        check: check.next,
        due: check.due,
        store,
        known,
    })
}

impl PartitionCheck {
    /// Chooses the next check of a partition that agrees up to the offset `end`.
    fn watch(&mut self, end: i64, superseded: Vec<u32>, now: Instant) {
        if superseded.iter().all(|id| self.superseded.contains(id)) {
            self.next = Check::End(end);
            self.due = now + WATCH_INTERVAL;
        } else {
            self.next = Check::Schemas;
        }
        self.superseded = superseded;
    }

    /// Why the worker is not ready, if the checks have failed for long.
    pub(super) fn obstacle(&self) -> Option<String> {
        let (since, why) = self.failure.as_ref()?;
        (since.elapsed() >= FAILS_AFTER).then(|| why.clone())
    }
}

impl Checker {
    fn run(&self, due: Vec<Request>, findings: mpsc::SyncSender<(Request, Result<Finding>)>) {
        let mut reader = None;
        let watched = due.iter().filter(|one| matches!(one.check, Check::End(_)));
        let watched = Vec::from_iter(watched.map(|one| kafka_partition(one.partition)));
        let mut ends = (!watched.is_empty())
            .then(|| {
                offsets::ask(
                    &self.client,
                    &self.names.states,
                    &watched,
                    Offset::End,
                    REQUEST_TIMEOUT,
                )
                .ok()
            })
            .flatten()
            .into_iter()
            .flatten();
        for request in due {
            let finding = match request.check {
                Check::End(known) => self.watch(&request, known, ends.next()),
                Check::Tail(_) | Check::All | Check::Schemas => self.read(&request, &mut reader),
            };
            if findings.send((request, finding)).is_err() {
                break;
            }
        }
        // Closing the reader takes a moment, for which the next check need not wait.
        drop(findings);
    }

    fn watch(&self, request: &Request, known: i64, end: Option<i64>) -> Result<Finding> {
        let end = end.ok_or_else(|| anyhow::anyhow!("the brokers do not answer"))?;
        Ok(
            if end < known || self.written.offsets.of(request.partition).has_gone_back {
                Finding::OtherTail(HashSet::new())
            } else {
                Finding::Agrees {
                    end,
                    last: request.known.unwrap_or_default(),
                }
            },
        )
    }

    fn read(&self, request: &Request, reader: &mut Option<OutputReader>) -> Result<Finding> {
        let connected = reader
            .take()
            .map_or_else(|| OutputReader::new(&self.consumer, &self.names.states), Ok)?;
        let log = reader.insert(connected);
        log.partition = request.partition;
        match request.check {
            Check::Tail(mark) => self.check_tail(log, mark),
            Check::Schemas => self.check_schemas(log, request),
            Check::All | Check::End(_) => self.compare_all(log, request),
        }
    }

    fn check_tail(&self, log: &mut OutputReader, mark: OutputMark) -> Result<Finding> {
        let offsets = log.offsets()?;
        let own = self.written.offsets.of(log.partition).first;
        let end = offsets.end.min(own.unwrap_or(i64::MAX));
        compare::tail(log, offsets.start..end, mark.last)
    }

    fn check_schemas(&self, log: &mut OutputReader, request: &Request) -> Result<Finding> {
        if compare::head(log, &self.registry.superseded_ids())? {
            return Ok(Finding::UnknownSchemas);
        }
        let known = self.written.offsets.of(request.partition).end;
        self.watch(request, known, Some(log.offsets()?.end))
    }

    fn compare_all(&self, log: &mut OutputReader, request: &Request) -> Result<Finding> {
        let mut memory = self.memory.open();
        memory.set(COMPARISON_BYTES);
        let comparison = Comparison {
            store: &request.store,
            fingerprints: self.fingerprints,
            superseded: &self.registry.superseded_ids(),
            sorted_at_once: SORTED_AT_ONCE,
        };
        comparison.run(log)
    }

    /// Logs and counts what is about to be repaired.
    fn report(&self, partition: u32, differences: &[Difference]) {
        let topic = &self.names.states;
        let lost = differences.iter().filter(|one| {
            let published = one.published.as_deref();
            published.and_then(self.fingerprints.of_output) != one.stored
        });
        let objects = lost.count();
        if objects > 0 {
            tracing::warn!(
                topic,
                partition,
                objects,
                "the topic differs from the store, so Kafka has lost records; correcting it"
            );
            metrics::counter!(OUTPUTS_REPAIRED).increment(objects as u64);
        }
        if objects < differences.len() {
            tracing::info!(
                topic,
                partition,
                objects = differences.len() - objects,
                "publishing states again, with a schema id that the registry knows"
            );
        }
    }
}
