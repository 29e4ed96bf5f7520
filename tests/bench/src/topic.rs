//! Lists, reads and deletes the topics of a measured application.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use common::kafka::{self, KafkaArgs};
use e2e::Application;
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::Consumer as _;
use streams::kafka::fetch::{Fetched, Fetcher};

const CALL: Duration = Duration::from_secs(30);
/// Time limit for reading a whole topic.
const READ: Duration = Duration::from_mins(3);

/// Settings of Kafka clients for these brokers.
#[must_use]
pub fn clients(bootstrap: &str) -> KafkaArgs {
    KafkaArgs {
        bootstrap_servers: bootstrap.to_owned(),
        kafka: Vec::new(),
    }
}

/// Number and size of the committed records in a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// Number of records.
    pub records: u64,
    /// Total size of all keys and values in bytes.
    pub bytes: u64,
}

impl Content {
    /// Average size of a record in bytes, with its key.
    #[must_use]
    pub fn mean_bytes(&self) -> f64 {
        self.bytes as f64 / self.records.max(1) as f64
    }
}

/// All topics whose name begins with `prefix`, each with its number of partitions.
///
/// # Errors
/// The broker does not answer.
pub fn named(bootstrap: &str, prefix: &str) -> Result<Vec<(String, u32)>> {
    let consumer: kafka::Consumer = kafka::create(&clients(bootstrap).client("bench"))?;
    let metadata = consumer.fetch_metadata(None, CALL)?;
    let topics = metadata.topics().iter();
    let own = topics.filter(|topic| topic.name().starts_with(prefix));
    own.map(|topic| {
        let partitions = u32::try_from(topic.partitions().len())?;
        Ok((topic.name().to_owned(), partitions))
    })
    .collect()
}

/// Reads a whole topic, and returns the number and size of its records.
///
/// # Errors
/// The broker does not answer, or the topic is not read in time.
pub fn content(bootstrap: &str, topic: &str, partitions: u32) -> Result<Content> {
    let mut config = clients(bootstrap).consumer("bench", "bench-content");
    config.set("enable.partition.eof", "true");
    let mut fetcher = Fetcher::new(&config, 5_000)?;
    for partition in 0..partitions {
        fetcher.assign(topic, partition, 0)?;
    }
    let (started, mut ended, mut found) = (Instant::now(), 0, Content::default());
    while ended < partitions {
        ensure!(started.elapsed() < READ, "{topic} is not read in {READ:?}");
        for fetched in fetcher.next(Duration::from_millis(20)).iter() {
            match fetched {
                Fetched::Record(_, record) => {
                    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len) as u64;
                    found.records += 1;
                    found.bytes += length(record.key) + length(record.value);
                }
                Fetched::End(_) => ended += 1,
                Fetched::Trouble(code, why) => tracing::debug!(%code, why, "reading {topic}"),
            }
        }
    }
    Ok(found)
}

/// Number and size of the records that an application has written, first to the changelog and then to the states topic.
/// Works for both systems.
///
/// # Errors
/// A topic does not exist, or cannot be read.
pub async fn produced(app: &Application) -> Result<(Content, Content)> {
    let (bootstrap, id) = (app.bootstrap().to_owned(), app.id().to_owned());
    let read = move || {
        let topics = named(&bootstrap, &id)?;
        let of = |end: &str| {
            let found = topics.iter().find(|(name, _)| name.ends_with(end));
            let (name, partitions) = found.with_context(|| format!("{id} has no {end}"))?;
            content(&bootstrap, name, *partitions)
        };
        Ok((of("changelog")?, of(".states")?))
    };
    tokio::task::spawn_blocking(read).await?
}

/// Deletes all topics of an application, because many topics make the broker slower.
///
/// # Errors
/// The broker does not answer, or refuses to delete a topic.
pub async fn delete_all(app: &Application) -> Result<()> {
    let topics = named(app.bootstrap(), app.id())?;
    let names: Vec<&str> = topics.iter().map(|(name, _)| name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let client = clients(app.bootstrap()).client("bench");
    let admin: AdminClient<DefaultClientContext> = client.create()?;
    let options = AdminOptions::new().operation_timeout(Some(CALL));
    for result in admin.delete_topics(&names, &options).await? {
        result.map_err(|(name, code)| anyhow::anyhow!("cannot delete {name}: {code}"))?;
    }
    Ok(())
}
