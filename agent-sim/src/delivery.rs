//! Sends many reports quickly. librdkafka queues them, sends them in batches and retries. Its callbacks count the
//! results.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use common::{avro::Encoder, kafka, process::shutdown::Shutdown};
use rdkafka::{
    ClientContext,
    config::RDKafkaLogLevel,
    error::{KafkaError, RDKafkaErrorCode},
    producer::{
        BaseRecord, DeliveryResult, Producer as _, ProducerContext, PurgeConfig, ThreadedProducer,
    },
};
use tokio::runtime::Handle;

use crate::{
    checks::CheckWriter,
    connection,
    profile::{Files, Profile},
    record::Record,
    signing::Signer,
};

/// After Ctrl-C, queued reports are given up if they are not delivered within this time.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts delivered and failed reports. librdkafka calls it for each report.
#[derive(Debug)]
pub struct Outcome {
    connection: kafka::KafkaContext,
    delivered: AtomicU64,
    failed: AtomicU64,
    first_error: OnceLock<String>,
}

impl Outcome {
    /// Number of reports that the brokers have acknowledged.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Number of reports that were not delivered.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// The error of the first report that was not delivered.
    #[must_use]
    pub fn first_error(&self) -> Option<&str> {
        self.first_error.get().map(String::as_str)
    }

    fn fail(&self, error: &KafkaError) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        // Log only the first error, because the same error can come for each queued report.
        if self.first_error.set(error.to_string()).is_ok() {
            tracing::warn!(%error, "a report was not delivered; further ones are only counted");
        }
    }
}

impl ClientContext for Outcome {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.connection.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.connection.error(error, reason);
    }
}

impl ProducerContext for Outcome {
    type DeliveryOpaque = ();
    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        match result {
            Ok(_) => {
                self.delivered.fetch_add(1, Ordering::Relaxed);
            }
            Err((error, _)) => self.fail(error),
        }
    }
}

/// A producer of reports. Its methods block the thread, so do not call them in async code.
pub struct Delivery {
    producer: ThreadedProducer<Outcome>,
    encoder: Encoder<Record>,
    checks: CheckWriter,
    signer: Option<Signer>,
    runtime: Handle,
    topic: String,
    /// What the reports contain.
    pub profile: Arc<Profile>,
}

impl Delivery {
    /// Creates the producer. Waits until the reports topic exists and the schema registry answers.
    ///
    /// # Errors
    /// The settings or the profile are invalid, or the application cannot read these reports.
    pub async fn open(args: &connection::Args, files: &Files) -> anyhow::Result<Self> {
        let (schema, fields, checks) = args.ready_for_checks(files.schema.as_deref()).await?;
        let profile = files.profile(fields)?;
        let settings = args.producer();
        let outcome = Outcome {
            connection: kafka::KafkaContext::of(&settings),
            delivered: AtomicU64::default(),
            failed: AtomicU64::default(),
            first_error: OnceLock::new(),
        };
        let producer = kafka::create_with(&settings, outcome)
            .context("the Kafka settings make no producer")?;
        Ok(Self {
            producer,
            encoder: Encoder::new(schema),
            checks,
            signer: None,
            runtime: Handle::current(),
            topic: args.topic(),
            profile,
        })
    }

    pub(crate) fn signed_by(self, signer: Option<Signer>) -> Self {
        Self { signer, ..self }
    }

    /// The numbers of delivered and of failed reports so far.
    #[must_use]
    pub fn outcome(&self) -> &Outcome {
        self.producer.context()
    }

    /// Queues a report for sending. Blocks while the queue is full. Returns `false` if `shutdown` was cancelled before
    /// the report was queued.
    ///
    /// # Errors
    /// The report cannot be encoded or signed, the schema for its check fields cannot be registered, or the producer can
    /// no longer send anything. If librdkafka refuses only this report, that is not an error here: the report counts as
    /// failed.
    pub fn send(&self, report: &Record, shutdown: &Shutdown) -> anyhow::Result<bool> {
        let mut value = self.encoder.encode(report)?;
        if !report.check.is_empty() {
            value = self
                .runtime
                .block_on(self.checks.append(&value, &report.check))?;
        }
        let mut record = BaseRecord::to(&self.topic)
            .key(report.object_id())
            .payload(&value);
        if let Some(signer) = &self.signer {
            record = record.headers(signer.headers(report.agent_id(), &value)?);
        }
        loop {
            let connection = &self.outcome().connection;
            connection.reconnect(self.producer.client());
            match self.producer.send(record) {
                Ok(()) => return Ok(true),
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), back)) => {
                    if shutdown.is_cancelled() {
                        return Ok(false);
                    }
                    record = back;
                    // The producer's own thread sends the queued reports. Wait until there is room.
                    std::thread::sleep(Duration::from_millis(1));
                }
                Err((error, _)) => {
                    if let Some((code, why)) = self.producer.client().fatal_error() {
                        bail!("the producer cannot go on ({code}): {why}");
                    }
                    self.outcome().fail(&error);
                    return Ok(true);
                }
            }
        }
    }

    /// Waits until each queued report was delivered or has failed. If `shutdown` is cancelled, gives up the remaining
    /// reports after 10 s.
    pub fn finish(&self, shutdown: &Shutdown) {
        let mut asked_to_stop: Option<Instant> = None;
        while self.producer.in_flight_count() > 0 {
            if shutdown.is_cancelled() {
                let since = *asked_to_stop.get_or_insert_with(Instant::now);
                if since.elapsed() > DELIVERY_TIMEOUT {
                    self.producer
                        .purge(PurgeConfig::default().queue().inflight());
                }
            }
            let connection = &self.outcome().connection;
            connection.reconnect(self.producer.client());
            // `flush` fails only at its timeout. The loop then calls it again.
            drop(self.producer.flush(Duration::from_millis(100)));
        }
    }
}
