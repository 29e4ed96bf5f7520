//! Generates reports from a seed, and sends them. Both systems get the same ones.

use std::time::Duration;

use agent_sim::generator::{Generator, Paced, Settings};
use agent_sim::waves::Waves;
use anyhow::{Context as _, Result};
use common::{
    avro::{
        Encoder,
        registry::{self, RegistryArgs},
    },
    kafka::{self, KafkaArgs, topics::TopicNames},
    schema::{self, SiteAttackReport},
};
use e2e::Application;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::ToBytes;
use rdkafka::producer::{BaseRecord, Producer as _};

/// Time limit until the broker has acknowledged the last reports.
pub(crate) const FLUSH: Duration = Duration::from_mins(2);

/// Number and kind of the generated reports.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Number of reports. Repeated ones are included.
    pub reports: u64,
    /// Number of objects on which the agents report.
    pub objects: usize,
    /// Number of agents that report.
    pub agents: usize,
    /// Seed of all random choices. The same seed gives the same reports, apart from their times.
    pub seed: u64,
    /// If true, some reports come too late, and some are sent twice.
    pub disorder: bool,
}

impl Shape {
    /// Name of the object with this number.
    #[must_use]
    pub fn object(index: usize) -> String {
        format!("site-{index:07}.example.com")
    }

    /// Generates the reports. The last one has the time of observation `end_ms`, in ms since 1970.
    ///
    /// There are ten waves of attacks, with a pause before each. A wave attacks a tenth of the objects. One in ten
    /// agents always reports the opposite of what it sees, and the others sometimes see an attack where there is none.
    /// So votes can be tied, and verdicts change.
    pub fn reports(&self, end_ms: i64) -> impl Iterator<Item = SiteAttackReport> + use<> {
        /// Number of reports per second, by their times of observation.
        const RATE: f64 = 10_000.0;
        let seconds = self.reports as f64 / RATE;
        let wave = Duration::from_secs_f64(seconds / 20.0).max(Duration::from_millis(1));
        let share = if self.disorder { 0.02 } else { 0.0 };
        let settings = Settings {
            agents: self.agents,
            objects: (0..self.objects).map(Self::object).collect(),
            waves: Waves {
                attacked: self.objects.div_ceil(10),
                wave,
                pause: wave,
            },
            attacks: Vec::new(),
            ramp_up: wave / 2,
            false_positives: 0.05,
            silent: 0,
            silent_after: Duration::ZERO,
            lying: self.agents / 10,
            reordered: share,
            repeated: share,
            count: Some(self.reports),
            duration: None,
            first_sequence: 1,
        };
        let lasts_ms = Duration::from_secs_f64(seconds).as_millis();
        let start_ms = end_ms - i64::try_from(lasts_ms).unwrap_or(i64::MAX);
        let reports = Paced::new(Generator::new(settings, self.seed, start_ms), RATE);
        reports.map(|timed| timed.report.into())
    }
}

/// Creates an encoder for the reports of this application.
///
/// # Errors
/// The client of the schema registry cannot be created.
pub async fn encoder(app: &Application) -> Result<Encoder<SiteAttackReport>> {
    let registry = registry::Registry::new(&RegistryArgs {
        schema_registry_url: app.registry_url().to_owned(),
        schema_registry_user: None,
        schema_registry_password: None,
        schema_registry_password_file: None,
        schema_registry_ca_file: None,
    })?;
    let topic = TopicNames::of(app.id()).reports;
    Ok(registry.encoder(&topic, schema::SITE_ATTACK_REPORT).await)
}

/// Creates a producer for large batches, on the brokers of this application.
pub(crate) fn producer(app: &Application) -> Result<kafka::Producer> {
    let args = KafkaArgs {
        bootstrap_servers: app.bootstrap().to_owned(),
        kafka: Vec::new(),
    };
    let mut settings = args.producer("bench");
    settings
        .set("linger.ms", "20")
        .set("batch.size", "262144")
        .set("queue.buffering.max.messages", "500000");
    kafka::create(&settings).context("the Kafka settings make no producer")
}

/// Queues a record for sending. Blocks only if the queue is full.
pub(crate) fn enqueue<K: ToBytes + ?Sized, P: ToBytes + ?Sized>(
    producer: &kafka::Producer,
    mut record: BaseRecord<'_, K, P>,
) -> Result<()> {
    loop {
        match producer.send(record) {
            Ok(()) => return Ok(()),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), back)) => {
                record = back;
                producer.poll(Duration::from_millis(10));
            }
            Err((error, _)) => return Err(error).context("a record was not taken"),
        }
    }
}

/// Sends reports to one application as fast as the broker accepts them.
pub struct Sender {
    producer: kafka::Producer,
    encoder: Encoder<SiteAttackReport>,
    topic: String,
    /// Is the time of observation the timestamp of a record? If not, that is the time of sending.
    has_old_times: bool,
    /// Is the agent the key of a record? If not, that is the object.
    is_keyed_by_agent: bool,
}

impl Sender {
    /// Creates a sender for the reports topic of this application.
    ///
    /// # Errors
    /// The Kafka client or the client of the schema registry cannot be created.
    pub async fn to(app: &Application) -> Result<Self> {
        Ok(Self {
            producer: producer(app)?,
            encoder: encoder(app).await?,
            topic: TopicNames::of(app.id()).reports,
            has_old_times: false,
            is_keyed_by_agent: false,
        })
    }

    /// Gives each record the time of its observation as its timestamp.
    #[must_use]
    pub fn with_times_of_observation(mut self) -> Self {
        self.has_old_times = true;
        self
    }

    /// Writes to `topic` instead, with the agent as the key of each record.
    #[must_use]
    pub fn keyed_by_agent_to(mut self, topic: &str) -> Self {
        topic.clone_into(&mut self.topic);
        self.is_keyed_by_agent = true;
        self
    }

    /// Queues a report for sending. Blocks only if the queue is full.
    ///
    /// # Errors
    /// The report cannot be encoded, or librdkafka refuses it.
    pub fn send(&self, report: &SiteAttackReport) -> Result<()> {
        let value = self.encoder.encode(report)?;
        let key = match self.is_keyed_by_agent {
            true => &report.agent_id,
            false => &report.object_id,
        };
        let mut record = BaseRecord::to(&self.topic)
            .key(key.as_bytes())
            .payload(&value);
        record.timestamp = self.has_old_times.then_some(report.observed_at_ms);
        enqueue(&self.producer, record)
    }

    /// Lets librdkafka process the answers of the broker. Call this regularly between reports.
    pub fn poll(&self) {
        self.producer.poll(Duration::ZERO);
    }

    /// Waits until the broker has acknowledged all reports in the queue.
    ///
    /// # Errors
    /// The broker does not acknowledge all reports in time.
    pub fn flush(&self) -> Result<()> {
        self.producer.flush(FLUSH).context("reports are not taken")
    }

    /// Sends these reports, and waits until the broker has acknowledged them. Returns their number.
    ///
    /// # Errors
    /// Fails like [`Self::send`] and [`Self::flush`].
    pub fn send_all(&self, reports: impl IntoIterator<Item = SiteAttackReport>) -> Result<u64> {
        let mut sent = 0;
        for report in reports {
            self.send(&report)?;
            sent += 1;
            if sent % 1000 == 0 {
                self.poll();
            }
        }
        self.flush()?;
        Ok(sent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_makes_the_same_reports_that_end_on_time() {
        let shape = Shape {
            reports: 2_000,
            objects: 50,
            agents: 10,
            seed: 7,
            disorder: true,
        };
        let end_ms = 1_700_000_000_000;
        let all: Vec<_> = shape.reports(end_ms).collect();
        assert_eq!(all.len(), 2_000);
        assert_eq!(all, shape.reports(end_ms).collect::<Vec<_>>());
        assert!(all.iter().all(|report| report.observed_at_ms <= end_ms));
        let attacks = all.iter().filter(|r| r.attack_kind.is_some()).count();
        assert!((100..1_500).contains(&attacks), "{attacks}");
    }
}
