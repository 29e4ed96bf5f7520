//! Writes the generated records and the probes to the reports topic, and remembers which of them the brokers have
//! acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use common::kafka::{KafkaArgs, KafkaContext};
use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::message::{DeliveryResult, Message as _};
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};

use crate::checker::ledger::{Written, content};
use crate::generator::{History, Write, foreign_topic};
use crate::now_ms;
use crate::probes::{self, Probes};

/// A record is given up if the brokers do not acknowledge it within this time. It is then unknown whether it was
/// written.
const PATIENCE: Duration = Duration::from_mins(10);

/// Remembers what the brokers answer for each record.
#[derive(Clone)]
struct Account {
    /// The reports topic. The checker reads the foreign topic itself.
    topic: String,
    written: Arc<Mutex<Vec<Written>>>,
    connection: KafkaContext,
}

impl ClientContext for Account {
    fn log(&self, level: rdkafka::config::RDKafkaLogLevel, facility: &str, message: &str) {
        self.connection.log(level, facility, message);
    }

    fn error(&self, error: rdkafka::error::KafkaError, reason: &str) {
        self.connection.error(error, reason);
    }
}

impl ProducerContext for Account {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let (message, at) = match result {
            Ok(message) => (message, Some((message.partition(), message.offset()))),
            Err((_, message)) => (message, None),
        };
        if message.topic() != self.topic {
            return;
        }
        self.written.lock().push(Written {
            at,
            content: content(message.key(), message.payload()),
        });
    }
}

struct Shared {
    history: Mutex<History>,
    probes: Arc<Probes>,
    rate: u32,
    topic: String,
    wanted: AtomicBool,
    idle: AtomicBool,
    over: AtomicBool,
}

/// Writes records on its own thread. It begins when [`Self::go`] is called.
pub struct Writer {
    shared: Arc<Shared>,
    account: Account,
    producer: Arc<ThreadedProducer<Account>>,
}

impl Writer {
    /// Starts the thread. It writes the records of `history` to `topic`, `rate` per second, and also the probes.
    ///
    /// # Errors
    /// The Kafka producer or the thread cannot be created.
    pub fn start(
        kafka: &KafkaArgs,
        topic: &str,
        history: History,
        probes: Arc<Probes>,
        rate: u32,
    ) -> Result<Self> {
        let mut config = kafka.producer("soak");
        config
            .set("linger.ms", "5")
            .set("message.timeout.ms", PATIENCE.as_millis().to_string());
        let account = Account {
            topic: topic.to_owned(),
            written: Arc::default(),
            connection: KafkaContext::of(&config),
        };
        let producer: ThreadedProducer<Account> = config.create_with_context(account.clone())?;
        let producer = Arc::new(producer);
        let shared = Arc::new(Shared {
            history: Mutex::new(history),
            probes,
            rate,
            topic: topic.to_owned(),
            wanted: AtomicBool::new(false),
            idle: AtomicBool::new(true),
            over: AtomicBool::new(false),
        });
        let (at_work, out) = (Arc::clone(&shared), Arc::clone(&producer));
        thread::Builder::new()
            .name("writer".to_owned())
            .spawn(move || at_work.write(&out))
            .context("a thread")?;
        Ok(Self {
            shared,
            account,
            producer,
        })
    }

    /// Begins or continues to write.
    pub fn go(&self) {
        self.shared.wanted.store(true, Ordering::Release);
    }

    /// Pauses writing, and waits until each record was acknowledged or given up. Returns all records that were written
    /// since the last call.
    ///
    /// # Errors
    /// The thread does not pause, or records are neither acknowledged nor given up in time.
    pub fn rest(&self) -> Result<Vec<Written>> {
        self.pause()?;
        Ok(std::mem::take(&mut *self.account.written.lock()))
    }

    /// Like [`Self::rest`], but leaves the written records for its next call.
    ///
    /// # Errors
    /// Fails like [`Self::rest`].
    pub fn pause(&self) -> Result<()> {
        self.shared.wanted.store(false, Ordering::Release);
        let deadline = Instant::now() + PATIENCE;
        while !self.shared.idle.load(Ordering::Acquire) {
            if Instant::now() > deadline {
                bail!("the writer does not come to rest");
            }
            thread::sleep(Duration::from_millis(5));
        }
        self.producer.flush(PATIENCE).context("flushing the writer")
    }

    /// Generates a record for this partition that changes nothing.
    pub fn idle_command(&self, partition: i32) -> Option<Write> {
        self.shared.history.lock().idle_command(partition, now_ms())
    }

    /// Generates up to `count` reports for the foreign topic, which the caller must write.
    pub fn foreign_reports(&self, count: u32) -> Vec<Write> {
        let mut history = self.shared.history.lock();
        let reports = (0..count).filter_map(|_| history.foreign_report(now_ms()));
        reports.collect()
    }

    /// Writes a record, also while the writer is paused.
    pub fn send(&self, write: Option<Write>) {
        self.shared.send(&self.producer, write);
    }

    /// Sets how far the clock of an agent is ahead, in ms. Returns the id of the agent.
    pub fn set_clock(&self, agent: u32, ahead_ms: i64) -> Option<String> {
        self.shared.history.lock().set_clock(agent, ahead_ms)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Release);
    }
}

impl Shared {
    fn write(&self, producer: &ThreadedProducer<Account>) {
        let mut last = Instant::now();
        let mut last_probes = Instant::now();
        let mut owed = 0.0;
        while !self.over.load(Ordering::Acquire) {
            // This pause sets the rate of writing. It does not wait for a condition.
            thread::sleep(Duration::from_millis(5));
            producer.context().connection.reconnect(producer.client());
            if !self.wanted.load(Ordering::Acquire) {
                self.idle.store(true, Ordering::Release);
                last = Instant::now();
                continue;
            }
            self.idle.store(false, Ordering::Release);
            if !self.wanted.load(Ordering::Acquire) {
                continue;
            }
            owed += last.elapsed().as_secs_f64() * f64::from(self.rate);
            last = Instant::now();
            while owed >= 1.0 {
                owed -= 1.0;
                let write = self.history.lock().next(now_ms());
                self.send(producer, write);
            }
            if last_probes.elapsed() >= probes::EVERY {
                last_probes = Instant::now();
                for (partition, id) in self.probes.ids().iter().enumerate() {
                    let number = self.probes.send(partition);
                    let write = self.history.lock().probe(id, number, now_ms());
                    self.send(producer, write);
                }
            }
        }
    }

    fn send(&self, producer: &ThreadedProducer<Account>, write: Option<Write>) {
        let Some(write) = write else { return };
        let topic = match write.is_foreign {
            true => foreign_topic(&self.topic),
            false => self.topic.clone(),
        };
        let mut record: BaseRecord<'_, [u8], [u8]> =
            BaseRecord::to(&topic).partition(write.partition);
        if let Some(key) = &write.key {
            record = record.key(key);
        }
        if let Some(value) = &write.value {
            record = record.payload(value);
        }
        // `send` fails only if the queue is full. The record is then not queued, so send it again.
        while let Err((_, refused)) = producer.send(record) {
            if self.over.load(Ordering::Acquire) {
                return;
            }
            thread::sleep(Duration::from_millis(5));
            record = refused;
        }
    }
}
