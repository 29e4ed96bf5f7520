//! What the offline commands share, such as `backtest`, `verify` and `export`. They read the topics of an application, and
//! need no running instance.

use std::{
    collections::HashMap,
    path::PathBuf,
    process::ExitCode,
    sync::{Arc, Once},
    time::{Duration, Instant},
};

use common::{
    avro::{
        Decoder, Encoder, Schema,
        registry::{self, Registry},
        wire,
    },
    kafka::{
        self,
        bookmark::Bookmark,
        reader::{self, TopicReader},
        topics::{TopicNames, check_application_id},
    },
    process::{logging, output},
    schema::{DEAD_LETTER, DeadLetter},
};
use engine::service::Reason;
use serde::de::DeserializeOwned;
use streams::kafka::fetch::InputRecord;
use tokio::runtime::Handle;

use crate::server::manifest::ManifestStore;

pub(crate) mod archived_rules;
pub(crate) mod kind;

/// Where the application is.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct OfflineArgs {
    /// Read at most this many records per second, to limit the load on the brokers
    #[arg(long, value_name = "RECORDS", default_value_t = 500_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_rate: u32,
    /// TOML file with the settings of the service
    #[arg(long, env = "CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Id of the application; default: the scenario's name
    #[arg(long, env = "APPLICATION_ID", value_name = "NAME", value_parser = check_application_id)]
    application_id: Option<String>,
    #[command(flatten)]
    pub(crate) kafka: kafka::KafkaArgs,
    #[command(flatten)]
    registry: registry::RegistryArgs,
    #[command(flatten)]
    telemetry: logging::LogArgs,
}

impl OfflineArgs {
    /// Like [`Self::run_urgently`], for a command that only reads the state. A service on the same machine gets the processor
    /// first, and schema ids mean what they mean to the service.
    pub(crate) fn run(
        &self,
        names: (&str, &str),
        failure: ExitCode,
        run: impl FnOnce(&OfflineApp) -> anyhow::Result<ExitCode>,
    ) -> ExitCode {
        _ = rustix::process::nice(10);
        self.run_with(names, failure, |mut application| {
            application.stored_schemas = Some(StoredSchemas {
                kafka: self.kafka.clone(),
                runtime: Handle::current(),
                loading: Once::new(),
            });
            run(&application)
        })
    }

    /// Runs the command `command` of the scenario `name`. If it fails, prints why, and returns `failure`.
    pub(crate) fn run_urgently(
        &self,
        (command, name): (&str, &str),
        failure: ExitCode,
        run: impl FnOnce(&OfflineApp) -> anyhow::Result<ExitCode>,
    ) -> ExitCode {
        self.run_with((command, name), failure, |application| run(&application))
    }

    fn run_with(
        &self,
        (command, name): (&str, &str),
        failure: ExitCode,
        run: impl FnOnce(OfflineApp) -> anyhow::Result<ExitCode>,
    ) -> ExitCode {
        logging::init(&self.telemetry);
        let in_runtime = || {
            let runtime = tokio::runtime::Runtime::new()?;
            let _entered = runtime.enter();
            let id = self.application_id.as_deref().unwrap_or(name);
            run(OfflineApp {
                id: id.to_owned(),
                names: TopicNames::of(id),
                registry: Registry::new(&self.registry)?,
                consumer: reader::offline_settings(&self.kafka, command),
                max_rate: self.max_rate,
                stored_schemas: None,
            })
        };
        in_runtime().unwrap_or_else(|error| {
            output::complain(format!("{command}: {}", kafka::explain(&error)));
            failure
        })
    }
}

/// The topics and the schemas of an application.
pub(crate) struct OfflineApp {
    pub(crate) id: String,
    pub(crate) names: TopicNames,
    pub(crate) registry: Registry,
    /// The settings of a consumer.
    pub(crate) consumer: rdkafka::ClientConfig,
    max_rate: u32,
    stored_schemas: Option<StoredSchemas>,
}

/// The service's copies of its schemas. They are loaded with the first topic, because some commands need no Kafka.
struct StoredSchemas {
    kafka: kafka::KafkaArgs,
    runtime: Handle,
    loading: Once,
}

impl StoredSchemas {
    /// Without the plans topic, or the permission to read it, the registry decides.
    async fn load(&self, application: &OfflineApp) -> anyhow::Result<()> {
        let manifests = ManifestStore {
            kafka: &self.kafka,
            application_id: &application.id,
        };
        let plans_id = manifests.topic_id(&application.names.plans).await?;
        if plans_id.is_some() {
            for (id, pinned) in manifests.read_existing().await?.schemas {
                application.registry.remember(id, &pinned.text)?;
            }
        }
        Ok(())
    }
}

impl OfflineApp {
    fn load_stored_schemas(&self) {
        let Some(stored) = &self.stored_schemas else {
            return;
        };
        stored.loading.call_once(|| {
            if let Err(error) = stored.runtime.block_on(stored.load(self)) {
                tracing::debug!(%error, "cannot read the stored schemas");
            }
        });
    }

    pub(crate) fn open(&self, topic: &str) -> anyhow::Result<TopicReader> {
        let reader = TopicReader::connect(&self.consumer, topic)?;
        self.load_stored_schemas();
        // A dead letter has the headers of another record.
        Ok(if topic == self.names.reports {
            reader.with_registry(&self.registry)
        } else {
            reader
        })
    }

    /// The schema of a value. The inner error says why it has none.
    pub(crate) fn schema_of(&self, value: &[u8]) -> anyhow::Result<Result<Arc<Schema>, String>> {
        match wire::split(value) {
            Ok((id, _)) => registry::resolve_blocking(&self.registry, &Handle::current(), id),
            Err(error) => Ok(Err(error.to_string())),
        }
    }

    /// Decodes a value. The inner error says why that is not possible.
    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        decoder: &Decoder<T>,
        value: &[u8],
    ) -> anyhow::Result<Result<T, String>> {
        Ok(self.schema_of(value)?.and_then(|schema| {
            if schema.name == decoder.name() {
                decoder
                    .decode(&schema, &value[wire::HEADER_LEN..])
                    .map_err(|error| error.to_string())
            } else {
                Err(format!("it is a {}, not a {}", schema.name, decoder.name()))
            }
        }))
    }

    /// The records since `since_ms` whose dead letter is `wanted`.
    pub(crate) fn rejected(
        &self,
        since_ms: i64,
        wanted: impl Fn(&DeadLetter) -> bool,
    ) -> anyhow::Result<RejectedRecords> {
        let (decoder, mut found) = (Decoder::new(DEAD_LETTER)?, HashMap::new());
        self.open(&self.names.dead_letters)?
            .read(since_ms, |record| {
                let letter = self
                    .decode(&decoder, &record.value.unwrap_or_default())?
                    .ok()
                    .filter(&wanted);
                found.extend(letter.map(|letter| {
                    let content = fingerprint(letter.key.as_deref(), letter.value.as_deref());
                    let place = (letter.partition.unsigned_abs(), letter.offset, content);
                    (
                        place,
                        Reason::named(&letter.reason).unwrap_or(Reason::Refused),
                    )
                }));
                Ok(())
            })?;
        Ok(RejectedRecords(found))
    }

    /// The pace for reading about this number of records.
    pub(crate) fn pace(&self, records: i64) -> RateLimiter {
        RateLimiter {
            max_rate: self.max_rate,
            total: records,
            began: Instant::now(),
            reported: Instant::now(),
        }
    }
}

/// Records that have become dead letters. Their offsets alone would name other records in a copy of the topic.
pub(crate) struct RejectedRecords(HashMap<(u32, i64, u64), Reason>);

impl RejectedRecords {
    /// `None` if the record has no dead letter.
    pub(crate) fn reason_of(&self, partition: u32, record: &InputRecord<'_>) -> Option<Reason> {
        if self.0.is_empty() {
            return None;
        }
        let content = fingerprint(record.key, record.value);
        self.0.get(&(partition, record.offset, content)).copied()
    }
}

/// A hash of the beginning of a record, because a dead letter lacks the end of a very large one.
fn fingerprint(key: Option<&[u8]>, value: Option<&[u8]>) -> u64 {
    let [key, value] = [key, value].map(|part| part.map(|all| &all[..all.len().min(4_096)]));
    Bookmark::hash(key, value)
}

/// Keeps the reading below `--max-rate`, and shows its progress.
pub(crate) struct RateLimiter {
    max_rate: u32,
    total: i64,
    began: Instant,
    reported: Instant,
}

impl RateLimiter {
    /// Call this from time to time, with the number of records that were read so far.
    pub(crate) fn wait(&self, records: u64) {
        let allowed = Duration::from_secs(records) / self.max_rate;
        std::thread::sleep(allowed.saturating_sub(self.began.elapsed()));
    }

    /// Like [`Self::wait`], and shows the progress.
    pub(crate) fn keep(&mut self, records: u64) {
        self.wait(records);
        // Cron mails everything that a command prints.
        if self.reported.elapsed() >= Duration::from_secs(10)
            && std::io::IsTerminal::is_terminal(&std::io::stderr())
        {
            self.reported = Instant::now();
            output::complain(format!("{records} of about {} records", self.total));
        }
    }
}

/// An encoder whose schema is not registered.
pub(crate) fn encoder<T: serde::Serialize>(schema: &str) -> anyhow::Result<Encoder<T>> {
    Ok(Encoder::new(Arc::new(Schema::parse(0, schema)?)))
}

/// A time as a report shows it, in UTC.
pub(crate) fn time(at_ms: i64) -> String {
    let at = jiff::Timestamp::from_millisecond(at_ms).unwrap_or_default();
    at.strftime("%Y-%m-%d %H:%M:%S").to_string()
}
