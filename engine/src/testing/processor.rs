//! A test driver for any processor.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::CString,
    marker::PhantomData,
    path::Path,
    sync::{Arc, atomic::AtomicU8},
};

use common::{
    avro::{self, Encoder, registry::Registry, wire},
    kafka::signature,
    schema::{self, DeadLetter, SetValue},
};
use serde::{Serialize, de::DeserializeOwned};
use streams::{
    kafka::headers::{Headers, ORIGINAL_TIME},
    service::{NamedStore, Rejected, Service, hosted},
    store::{
        OBJECT, OBJECT_LAYOUT, Store, StoreResources, TIMER, digest, keys::NAMED,
        memory::MemoryPool, row_key,
    },
    task::{
        ProcessOutcome, Schemas, Task, TaskSettings,
        clock::Tick,
        epoch::{Destination, Output},
        hooks::TaskProcessor,
        intake::{InputRecord, MAX_RECORD_BYTES, RecordLimits, TaskRecord},
        processor::{Failure, Value},
        timers,
    },
};

use super::log::{EventLog, LogEntry};

/// Schema ids of outputs.
pub(super) const STATE: u32 = 5;
const DEAD_LETTER: u32 = 6;
/// Schema id of the first schema that [`ProcessorDriver::record`] registers.
const FIRST_OF_RECORDS: u32 = 1_000;

/// One partition of a processor, without Kafka. Changes are committed only by [`Self::commit`] and by methods that say
/// so.
///
/// The methods panic if they are used incorrectly or if the task fails. If a test fails, the history is printed as a
/// table.
///
/// Leave `Kind` out. It keeps the methods for services apart from those of a [`TestDriver`](super::TestDriver), some of which have
/// the same names.
pub struct ProcessorDriver<P: TaskProcessor, Kind = ()> {
    kind: PhantomData<Kind>,
    pub(crate) task: Task<P>,
    create: Arc<dyn Fn() -> P + Send + Sync>,
    pub(crate) settings: TaskSettings,
    pub(crate) schemas: KnownSchemas,
    /// The schemas that [`Self::record`] has registered.
    of_records: Vec<String>,
    pub(super) now_ms: i64,
    /// See [`Self::hold_timers`].
    postpones_timers: bool,
    next_offset: i64,
    position: i64,
    outputs: Vec<CommittedOutput>,
    /// When each uncommitted output was written, for the history.
    written_ms: Vec<i64>,
    layout: Arc<AtomicU8>,
    /// The headers of the next record.
    headers: Headers,
    log: EventLog,
    /// Describes a value for the history.
    describe: fn(&avro::Schema, &[u8]) -> String,
}

/// Prints the history if the test fails.
impl<P: TaskProcessor, Kind> Drop for ProcessorDriver<P, Kind> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.history());
        }
    }
}

/// An output of a committed epoch.
#[derive(Debug, Clone)]
pub(super) struct CommittedOutput {
    to: Destination,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
}

impl From<Output<'_>> for CommittedOutput {
    fn from(output: Output<'_>) -> Self {
        Self {
            to: output.to,
            key: output.key.map(<[u8]>::to_vec),
            value: output.value.map(<[u8]>::to_vec),
        }
    }
}

pub(crate) struct KnownSchemas(pub(crate) Registry);

impl Schemas for KnownSchemas {
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<avro::Schema>, String>> {
        Some(self.0.known(id).ok_or(format!("schema {id} is not known")))
    }
}

impl<S: Service> ProcessorDriver<S> {
    /// Creates a driver for a service with these settings. It starts at `now_ms` (since 1970).
    ///
    /// # Panics
    /// Panics if the service's schema is invalid.
    #[must_use]
    pub fn of_service(settings: S::Settings, now_ms: i64) -> Self {
        let registry = Registry::offline();
        let schema = registry.remember(STATE, S::VALUE_SCHEMA);
        let values = Encoder::new(schema.expect("a record schema"));
        let create = move || S::new(&settings, values.clone());
        Self::with_registry(registry, create, now_ms, as_json)
    }

    /// Sets a value as `PUT /v1/objects/{id}` does. `value` is the body. [`Service::on_write`] has an example.
    ///
    /// # Errors
    /// The body is not a value, or the service refuses it.
    ///
    /// # Panics
    /// Panics if the task fails.
    pub fn set(&mut self, key: &str, value: &impl Serialize) -> Result<(), Rejected> {
        self.write(key, Some(serde_json::to_string(value).expect("JSON")))
    }

    /// Deletes a value as `DELETE /v1/objects/{id}` does. [`Service::on_write`] has an example.
    ///
    /// # Errors
    /// The service refuses that.
    pub fn delete(&mut self, key: &str) -> Result<(), Rejected> {
        self.write(key, None)
    }

    fn write(&mut self, key: &str, json: Option<String>) -> Result<(), Rejected> {
        self.fire();
        let values = Encoder::new(self.schemas.0.known(STATE).expect("the service's schema"));
        let command = SetValue {
            object_id: key.to_owned(),
            json,
            operator: None,
            issued_at_ms: self.now_ms,
        };
        let written = self.task.with_context(self.now_ms, None, |service, task| {
            hosted::write(service, &values, &command, task)
        });
        self.note_outputs();
        match written {
            Ok(_) => Ok(()),
            Err(Failure::Rejected(rejected)) => Err(rejected),
            Err(failure) => panic!("the task has failed: {failure}"),
        }
    }
}

impl<P: TaskProcessor> ProcessorDriver<P> {
    /// Creates a driver that starts at `now_ms` (since 1970). `create` creates the processor, now and after each crash.
    #[must_use]
    pub fn of_processor(create: impl Fn() -> P + Send + Sync + 'static, now_ms: i64) -> Self {
        Self::with_registry(Registry::offline(), create, now_ms, as_json)
    }
}

impl<P: TaskProcessor, Kind> ProcessorDriver<P, Kind> {
    pub(super) fn with_registry(
        registry: Registry,
        create: impl Fn() -> P + Send + Sync + 'static,
        now_ms: i64,
        describe: fn(&avro::Schema, &[u8]) -> String,
    ) -> Self {
        let dead_letters = registry.remember(DEAD_LETTER, schema::DEAD_LETTER);
        let settings = TaskSettings {
            input_topic: "reports".into(),
            partitions: 1,
            limits: RecordLimits {
                object_id_bytes: 512,
                record_bytes: MAX_RECORD_BYTES,
            },
            dead_letters: Encoder::new(dead_letters.expect("a record schema")),
            objects: MemoryPool::of(64 << 20),
        };
        let shared = StoreResources::in_memory().expect("an in-memory environment");
        let store = Store::open(&shared, Path::new("/test"), "test", 0).expect("a store");
        let layout = Arc::new(AtomicU8::new(OBJECT_LAYOUT));
        let task = Task::new(0, settings.clone(), create(), Arc::new(store), 0);
        Self {
            kind: PhantomData,
            task: task.expect("a store").with_layout(Arc::clone(&layout)),
            create: Arc::new(create),
            settings,
            schemas: KnownSchemas(registry),
            of_records: Vec::new(),
            now_ms,
            postpones_timers: false,
            next_offset: 0,
            position: 0,
            outputs: Vec::new(),
            written_ms: Vec::new(),
            layout,
            headers: Headers::default(),
            log: EventLog::default(),
            describe,
        }
    }

    /// A new processor, as after a crash.
    pub(crate) fn processor(&self) -> P {
        (self.create)()
    }

    /// The store with the committed rows.
    #[doc(hidden)]
    #[must_use]
    pub fn store(&self) -> &Store {
        self.task.store()
    }

    /// Restores the empty store from the rows of a changelog, and starts the task on it.
    ///
    /// # Panics
    /// Panics if the task cannot read the rows.
    #[doc(hidden)]
    pub fn restore(&mut self, changelog: &BTreeMap<Vec<u8>, Vec<u8>>) {
        let store = Arc::clone(self.task.store());
        for (key, row) in changelog {
            let timer = key.strip_prefix(&[OBJECT]).and_then(|id| {
                let due_ms = timers::of_row(P::Value::timer_ms, key, Some(row))?;
                Some(timers::row_key(due_ms, id))
            });
            let timer = timer.as_deref().map(|key| (key, Some(&[][..])));
            let rows = [(&key[..], Some(&row[..]))].into_iter().chain(timer);
            self.position += 1;
            store.apply(rows, self.position, None).expect("a store");
        }
        self.next_offset = store.input_offset().expect("an offset").unwrap_or(0);
        let settings = self.settings.clone();
        let task = Task::new(0, settings, self.processor(), store, self.next_offset);
        self.task = task.expect("readable rows");
    }

    /// Commits, and restarts the task with a processor that `change` has changed.
    #[doc(hidden)]
    pub fn restart_with(&mut self, change: impl Fn(P) -> P + Send + Sync + 'static) {
        self.commit();
        let before = Arc::clone(&self.create);
        self.create = Arc::new(move || change(before()));
        self.crash();
        self.fire();
    }

    /// The last events and outputs, as a table. It is printed when a test fails.
    #[must_use]
    pub fn history(&self) -> String {
        self.log
            .table(|value| self.describe(value), |output| self.tell(output))
    }

    fn describe(&self, value: &[u8]) -> String {
        let Ok((id, datum)) = wire::split(value) else {
            return format!("a record of {} bytes", value.len());
        };
        match self.schemas.0.known(id) {
            Some(writer) => (self.describe)(&writer, datum),
            None => format!("a record with the unknown schema {id}"),
        }
    }

    /// The current time, in ms since 1970.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// Advances the time to `now_ms`, and fires each timer when it is due.
    pub fn advance_to(&mut self, now_ms: i64) {
        let are_postponed = self.postpones_timers || self.task.time().clock.awaits_copies();
        while !are_postponed && self.task.next_timer_ms() < now_ms {
            self.now_ms = self.now_ms.max(self.task.next_timer_ms());
            self.fire();
        }
        self.now_ms = now_ms;
        self.fire();
        self.log.add(now_ms, LogEntry::Advance);
    }

    /// Like [`Self::advance_to`], but Kafka is down until `now_ms`, so that no agent can report.
    pub fn outage_until(&mut self, now_ms: i64) {
        self.tick(true);
        self.task.time_mut().clock.advance(now_ms);
        self.advance_to(now_ms);
    }

    /// Processes a tick, which says that all copies have arrived. If it `repeats`, a long gap after it is an outage.
    #[doc(hidden)]
    pub fn tick(&mut self, repeats: bool) {
        self.process_tick(repeats, None);
    }

    /// Processes a tick that repeats. With `missing_since_ms`, it says that the copier goes on without a partition.
    #[doc(hidden)]
    pub fn tick_without(&mut self, missing_since_ms: Option<i64>) {
        self.process_tick(true, missing_since_ms);
    }

    fn process_tick(&mut self, repeats: bool, missing_since_ms: Option<i64>) {
        let clock = &mut self.task.time_mut().clock;
        clock.now_ms = self.now_ms;
        clock.tick(Tick {
            partition: 0,
            issued_at_ms: self.now_ms,
            repeats,
            copied_until_ms: None,
            missing_since_ms,
        });
    }

    /// While `holds` is true, a due timer fires only before a record that it can affect. In a service, this happens when
    /// more timers are due than a worker fires at once. Each timer still takes effect at its due time.
    pub fn hold_timers(&mut self, holds: bool) {
        self.postpones_timers = holds;
        self.fire();
    }

    pub(super) fn fire(&mut self) {
        while !self.postpones_timers && self.task.fire_timers(self.now_ms).expect("timers fire") {}
        self.note_outputs();
    }

    fn note_outputs(&mut self) {
        self.written_ms
            .resize(self.task.output_count(), self.now_ms);
    }

    /// Processes a record. `schema` is the Avro schema of `value`.
    ///
    /// # Panics
    /// Panics if the value does not match the schema.
    pub fn record<T: Serialize>(&mut self, key: &str, schema: &str, value: &T) {
        let known = self.of_records.iter().position(|text| text == schema);
        let place = known.unwrap_or_else(|| {
            self.of_records.push(schema.to_owned());
            self.of_records.len() - 1
        });
        let id = FIRST_OF_RECORDS + u32::try_from(place).expect("few schemas");
        if known.is_none() {
            self.register(id, schema);
        }
        let value = self.encode(id, value);
        self.raw(Some(key.as_bytes()), Some(&value));
    }

    /// Processes a record whose value is JSON, for a processor with [`Processor::RAW_RECORDS`](crate::service::Processor::RAW_RECORDS).
    /// [`NamedStores::open`](crate::service::NamedStores::open) has an example.
    ///
    /// # Panics
    /// Panics if JSON cannot represent the value.
    pub fn json(&mut self, key: Option<&str>, value: &impl Serialize) {
        let json = serde_json::to_vec(value).expect("JSON");
        self.raw(key.map(str::as_bytes), Some(&json));
    }

    /// Gives the next record a header. [`Processor::RAW_RECORDS`](crate::service::Processor::RAW_RECORDS) has an example.
    ///
    /// # Panics
    /// Panics if the name has a zero byte.
    pub fn header(&mut self, name: &str, value: &[u8]) -> &mut Self {
        let name = CString::new(name).expect("the name of a header");
        self.headers.push(name, Some(value.to_vec()));
        self
    }

    /// Makes the next record a copy of one that was written to a source topic at `at_ms` (since 1970).
    /// [`Processor::RAW_RECORDS`](crate::service::Processor::RAW_RECORDS) has an example.
    pub fn written_at(&mut self, at_ms: i64) -> &mut Self {
        (self.headers).set_once(ORIGINAL_TIME, Some(at_ms.to_string().into()));
        self
    }

    /// Simulates a rolling upgrade, in which the oldest instance has this layout.
    #[doc(hidden)]
    pub fn run_release_with(&mut self, layout: u8) {
        self.layout
            .store(layout, std::sync::atomic::Ordering::Relaxed);
    }

    /// Processes a record with any key and value.
    ///
    /// # Panics
    /// Panics if the task fails. A record that makes a value too large becomes a dead letter, but only directly after a
    /// [commit](Self::commit), because the driver does not repeat the uncommitted records.
    pub fn raw(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.raw_signed(key, value, None);
    }

    /// Like [`Self::raw`], with this value in the header `signature`.
    #[doc(hidden)]
    pub fn raw_signed(
        &mut self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        signature: Option<&[u8]>,
    ) {
        if let Some(signature) = signature {
            self.header(signature::HEADER, signature);
        }
        // Like a worker, fire due timers before a record is processed.
        self.fire();
        let line = LogEntry::Record(value.unwrap_or_default().to_vec());
        self.log.add(self.now_ms, line);
        let record = InputRecord {
            offset: self.next_offset,
            timestamp_ms: Some(self.now_ms),
            key,
            value,
        };
        let headers = std::mem::take(&mut self.headers);
        let record = TaskRecord::new(&record, &headers);
        let is_committed = self.task.pending().records == 0 && self.written_ms.is_empty();
        let mut progress = self
            .task
            .process_at(&record, &mut self.schemas, self.now_ms);
        if self.task.must_abandon() && is_committed {
            self.task.abandon();
            progress = self
                .task
                .process_at(&record, &mut self.schemas, self.now_ms);
        }
        assert_eq!(progress.expect("the task goes on"), ProcessOutcome::Done);
        self.note_outputs();
        self.next_offset += 1;
    }

    /// Encodes a value, including its frame, with one of the driver's schemas; for [`Self::raw`].
    ///
    /// # Panics
    /// Panics if the value does not match the schema.
    pub fn encode<T: Serialize>(&self, schema_id: u32, value: &T) -> Vec<u8> {
        let schema = self.schemas.0.known(schema_id);
        let encoder = Encoder::new(schema.expect("a driver's schema"));
        encoder
            .encode(value)
            .expect("the Rust type fits its Avro schema")
    }

    /// Registers another schema, as an agent with another version would. The driver uses the ids below 100 itself. A
    /// schema with one of these ids replaces the driver's.
    ///
    /// # Panics
    /// Panics if the text is not a record schema.
    pub fn register(&self, id: u32, text: &str) -> Arc<avro::Schema> {
        let schema = self.schemas.0.remember(id, text);
        schema.expect("a record schema")
    }

    /// Commits all changes: rows are written to the store, and outputs can be read.
    ///
    /// # Panics
    /// Panics if the store fails.
    pub fn commit(&mut self) {
        if let Some(epoch) = self.task.close_epoch() {
            self.position += 1;
            let store = Arc::clone(self.task.store());
            epoch
                .apply_to(&store, self.position)
                .expect("rows are applied");
            self.outputs
                .extend(epoch.outputs.iter().map(CommittedOutput::from));
            for (output, at_ms) in epoch.outputs.iter().zip(self.written_ms.drain(..)) {
                self.log.add(at_ms, LogEntry::Output(output.into()));
            }
            self.task.committed();
        }
    }

    /// Describes an output for the history.
    fn tell(&self, output: &CommittedOutput) -> String {
        let key = String::from_utf8_lossy(output.key.as_deref().unwrap_or_default());
        match (output.to, output.value.as_deref()) {
            (Destination::States, Some(value)) => format!("{key} is {}", self.describe(value)),
            (Destination::States, None) => format!("{key} is deleted"),
            (Destination::DeadLetters(reason), _) => {
                let letter: DeadLetter = self.decode(output.value.as_deref().unwrap_or_default());
                format!("dead letter: {}: {}", reason.name(), letter.detail)
            }
            (Destination::Archive, value) => self.describe(value.unwrap_or_default()),
            (Destination::Input { partition }, _) => format!("sent to partition {partition}"),
        }
    }

    /// Discards uncommitted changes and restarts the task from its store, as after a crash. A real service would then
    /// read the records since the last commit again. The driver does not repeat them, but the test can. Also checks
    /// that a restored store would have the same timers.
    ///
    /// # Panics
    /// Panics if the digest or the timer index is wrong (see [`Self::assert_derived`]).
    pub fn crash(&mut self) {
        self.assert_derived();
        self.written_ms.clear();
        self.log.add(self.now_ms, LogEntry::Crash);
        let store = Arc::clone(self.task.store());
        self.next_offset = self.task.committed_offset();
        let settings = self.settings.clone();
        let task = Task::new(0, settings, self.processor(), store, self.next_offset);
        let layout = Arc::clone(&self.layout);
        self.task = task
            .expect("a store")
            .with_layout(layout)
            .after_crash_of(&self.task);
    }

    /// Commits, and returns the key and the value of each record for the output topic since the last call. `None` is a
    /// record without a value.
    ///
    /// # Panics
    /// Panics if an output does not have the fields of `T`.
    pub fn outputs<T: DeserializeOwned>(&mut self) -> Vec<(String, Option<T>)> {
        let taken = self.take(|to| to == Destination::States);
        taken
            .into_iter()
            .map(|output| {
                let key = output.key.unwrap_or_default();
                let value = output.value.map(|value| self.decode(&value));
                (String::from_utf8_lossy(&key).into_owned(), value)
            })
            .collect()
    }

    /// Commits, and returns the dead letters written since the last call.
    ///
    /// # Panics
    /// Panics if an output is not a dead letter.
    pub fn dead_letters(&mut self) -> Vec<DeadLetter> {
        self.take_values(|to| matches!(to, Destination::DeadLetters(_)))
    }

    /// Commits, and removes and decodes the outputs with these destinations.
    pub(super) fn take_values<T: DeserializeOwned>(
        &mut self,
        which: fn(Destination) -> bool,
    ) -> Vec<T> {
        let taken = self.take(which);
        taken
            .into_iter()
            .map(|output| self.decode(&output.value.unwrap_or_default()))
            .collect()
    }

    fn take(&mut self, which: impl Fn(Destination) -> bool) -> Vec<CommittedOutput> {
        self.commit();
        let all = std::mem::take(&mut self.outputs);
        let (taken, kept) = all.into_iter().partition(|output| which(output.to));
        self.outputs = kept;
        taken
    }

    fn decode<T: DeserializeOwned>(&self, value: &[u8]) -> T {
        let (id, datum) = wire::split(value).expect("a framed value");
        let writer = self.schemas.0.known(id).expect("a driver's schema");
        writer.read(datum).expect("it decodes")
    }

    /// Commits, and returns the value that is stored under `key`.
    ///
    /// # Panics
    /// Panics if the store fails.
    #[must_use]
    pub fn value(&mut self, key: &str) -> Option<P::Value> {
        self.commit();
        let row = self.row(key)?;
        Some(P::Value::decode(&row).expect("a row"))
    }

    /// Commits, and returns the rows that a named store has for the object `key`.
    /// [`NamedStores::open`](crate::service::NamedStores::open) has an example.
    ///
    /// # Panics
    /// Panics if the store fails, or if a value is not a `V`.
    pub fn rows<V: Serialize + DeserializeOwned>(
        &mut self,
        store: &NamedStore<V>,
        key: &str,
    ) -> BTreeMap<String, V> {
        self.commit();
        let mut rows = BTreeMap::new();
        let read = self.task.with_context(self.now_ms, None, |_, task| {
            rows = task
                .stores
                .open(store, key)
                .scan("")
                .collect::<Result<_, _>>()?;
            Ok(())
        });
        read.expect("the store answers");
        rows
    }

    /// The committed row under `key`.
    pub(super) fn row(&self, key: &str) -> Option<Vec<u8>> {
        let row = self.task.store().get(&row_key(OBJECT, key.as_bytes()));
        row.expect("the store answers")
    }

    /// Checks that the digest matches the rows of all objects, and that the timer index has exactly the timers of all
    /// objects.
    ///
    /// # Panics
    /// Panics if the digest or the timer index is wrong.
    pub fn assert_derived(&self) {
        let store = self.task.store();
        let mut sum = 0_u64;
        let mut named = BTreeSet::new();
        let mut add = |key: &[u8], row: &[u8]| {
            sum = sum.wrapping_add(digest::of_row(key, row));
            let timer_ms = timers::of_row(P::Value::timer_ms, key, Some(row));
            named.extend(timer_ms.map(|ms| timers::row_key(ms, &key[1..]).to_vec()));
            true
        };
        for from in [&[OBJECT], NAMED] {
            store.scan(from, &mut add).expect("the store answers");
        }
        assert_eq!(store.digest().expect("the store answers"), sum);
        let mut indexed = BTreeSet::new();
        let index = |key: &[u8], _: &[u8]| indexed.insert(key.to_vec());
        store.scan(&[TIMER], index).expect("the store answers");
        assert_eq!(
            indexed, named,
            "the processor has set other timers than the values name: a restored store would lose them"
        );
    }
}

/// The name of a record, and its fields as JSON unless one of them has the Avro type `bytes`.
pub(super) fn as_json(schema: &avro::Schema, datum: &[u8]) -> String {
    let name = schema.name.rsplit('.').next().unwrap_or_default();
    match schema.read_json(datum) {
        Ok(fields) => format!("{name} {fields}"),
        Err(_) => name.to_owned(),
    }
}
