//! Runs the task of one partition with simulated agents, without a broker. The benchmarks in `tests/microbench` use it, too.

use std::{path::Path, sync::Arc, time::Duration};

use agent_sim::{
    generator::{Generator, Settings as Fleet, Slot},
    waves::Waves,
};
use common::{
    avro::{Encoder, Schema, registry::Registry},
    kafka::signature::{Signature, SigningKey},
    schema::{self, SiteAttackReport},
};
use engine::scenario::Scenario;
use streams::{
    store::{Store, StoreResources, memory::MemoryPool},
    task::{
        ProcessOutcome, Schemas, Task, TaskSettings,
        epoch::TaskEpoch,
        intake::{InputRecord, RecordLimits},
    },
};
use voting::{
    agents::{activity::AgentActivity, signatures::SigningKeys},
    processor::{Codecs, ScenarioProcessor},
};

/// Number of reports per millisecond of simulated time.
const PER_MS: u64 = 10;
const START_MS: i64 = 1_700_000_000_000;

/// Key, framed value and signature of a report.
pub(crate) type Encoded = (Vec<u8>, Vec<u8>, Signature);

/// Returns the schema of reports for all ids.
pub(crate) struct Known(Arc<Schema>);

impl Schemas for Known {
    fn lookup(&mut self, _: u32) -> Option<Result<Arc<Schema>, String>> {
        Some(Ok(Arc::clone(&self.0)))
    }
}

/// A task and its simulated agents.
pub(crate) struct Drain<S: Scenario> {
    task: Task<ScenarioProcessor<S>>,
    schemas: Known,
    fleet: Generator,
    encoder: Encoder<SiteAttackReport>,
    key: SigningKey,
    is_signed: bool,
    slots: u64,
    now_ms: i64,
    offset: i64,
    position: i64,
}

impl<S: Scenario> Drain<S> {
    /// Creates a task in which each of `agents` has reported about each of `objects` once. The reports of `scenario` must
    /// have the fields of site-attack. With `signed`, the task checks their signatures.
    pub(crate) fn new(scenario: S, objects: usize, agents: usize, signed: bool) -> Self {
        // Install a recorder, as a service does; otherwise metrics would cost nothing.
        let _ = metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder();
        let parse = |id, text| Arc::new(Schema::parse(id, text).expect("a record schema"));
        // As in a service, the registry knows the schema of the stored reports.
        let registry = Registry::offline();
        let report = registry.remember(1, S::report_schema());
        let report = report.expect("a record schema");
        let scenario = Arc::new(scenario);
        let codecs = Codecs::new(Encoder::new(parse(2, schema::STATE))).expect("a record schema");
        let codecs = codecs.with_registry(registry);
        let settings = TaskSettings {
            input_topic: "reports".into(),
            partitions: 1,
            limits: RecordLimits {
                object_id_bytes: 512,
                record_bytes: 1 << 20,
            },
            dead_letters: Encoder::new(parse(3, schema::DEAD_LETTER)),
            objects: MemoryPool::of(1 << 30),
        };
        let shared = StoreResources::in_memory().expect("an in-memory environment");
        let store = Store::open(&shared, Path::new("/bench"), "bench", 0).expect("a store");
        let processor = ScenarioProcessor::new(scenario, Arc::new(codecs), 5_000);
        let processor = processor.with_activity(Arc::new(AgentActivity::new([].into())));
        let secret = "the key of the benchmark".parse().expect("a secret");
        let key = SigningKey::new(&secret, "site-attack");
        let mut keys = SigningKeys::default();
        for number in 1..=agents {
            keys.agents
                .insert(format!("agent-{number:02}"), vec![key.clone()]);
        }
        let processor = processor.with_signatures(signed.then(|| Arc::new(keys.into())));
        let task = Task::new(0, settings, processor, Arc::new(store), 0).expect("a task");
        let mut drain = Self {
            task,
            schemas: Known(Arc::clone(&report)),
            fleet: Generator::new(fleet(objects, agents), 1, START_MS),
            encoder: Encoder::new(report),
            key,
            is_signed: signed,
            slots: 0,
            now_ms: START_MS,
            offset: 0,
            position: 0,
        };
        let first = drain.reports(objects * agents);
        drain.feed(&first);
        let epoch = drain.task.close_epoch();
        drain.store(epoch);
        drain
    }

    /// Generates the next `count` reports.
    pub(crate) fn reports(&mut self, count: usize) -> Vec<Encoded> {
        (0..count).map(|_| self.report()).collect()
    }

    fn report(&mut self) -> Encoded {
        self.slots += 1;
        let at_ms = START_MS + i64::try_from(self.slots / PER_MS).expect("a short time");
        let Slot::Report(seen) = self.fleet.slot(at_ms) else {
            panic!("every slot has a report");
        };
        let report = SiteAttackReport::from(seen);
        self.now_ms = at_ms;
        let value = self.encoder.encode(&report).expect("it encodes");
        let signature = self.key.sign(&value);
        (report.object_id.into_bytes(), value, signature)
    }

    /// Processes these reports. `scripts/instructions.sh` counts the instructions of this function.
    #[inline(never)]
    pub(crate) fn process(&mut self, reports: &[Encoded]) {
        self.feed(reports);
    }

    /// Processes reports as a worker does: due timers first, then a batch of records.
    fn feed(&mut self, reports: &[Encoded]) {
        for batch in reports.chunks(1000) {
            while self.task.fire_timers(self.now_ms).expect("timers fire") {}
            for (key, value, signature) in batch {
                let record = InputRecord {
                    offset: self.offset,
                    timestamp_ms: None,
                    key: Some(key),
                    value: Some(value),
                };
                let signature = self.is_signed.then_some(&signature[..]);
                let progress =
                    self.task
                        .process_signed(&record, signature, &mut self.schemas, self.now_ms);
                assert_eq!(progress.expect("it goes on"), ProcessOutcome::Done);
                self.offset += 1;
            }
        }
    }

    /// Closes the epoch and writes it to the store, as a committer does after the transaction.
    pub(crate) fn commit(&mut self) {
        let epoch = self.cut();
        self.store(epoch);
    }

    fn store(&mut self, epoch: Option<Arc<TaskEpoch>>) {
        if let Some(epoch) = epoch {
            self.position += 1;
            let applied = epoch.apply_to(self.task.store(), self.position);
            applied.expect("rows are applied");
            drop(epoch);
            self.task.committed();
        }
    }

    /// Closes the epoch, which the caller must then write to the store. `scripts/instructions.sh` counts the
    /// instructions of this function.
    #[inline(never)]
    pub(crate) fn cut(&mut self) -> Option<Arc<TaskEpoch>> {
        self.task.close_epoch()
    }
}

fn fleet(objects: usize, agents: usize) -> Fleet {
    let wave = Duration::from_secs(2);
    Fleet {
        agents,
        objects: (0..objects)
            .map(|i| format!("site-{i:07}.example.com"))
            .collect(),
        waves: Waves {
            attacked: objects.div_ceil(10),
            wave,
            pause: wave,
        },
        attacks: Vec::new(),
        ramp_up: wave / 2,
        false_positives: 0.05,
        silent: 0,
        silent_after: Duration::ZERO,
        lying: agents / 10,
        reordered: 0.0,
        repeated: 0.0,
        count: None,
        duration: None,
        first_sequence: 1,
    }
}
