//! The manifest of an application says what its stored rows mean, and whether they are complete. An instance checks it before
//! it touches any of them.
//!
//! It is a record of the plans topic, which is short, and which a reset deletes together with the rows.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use common::{
    kafka::{
        self, KafkaArgs, RecordWriter,
        reader::{TopicReader, offline_settings},
        topics::{TopicAdmin, TopicNames},
    },
    process::config::program,
};
use engine::{
    runtime::{membership::link::MANIFEST_KEY, store::OBJECT},
    voting::snapshot::Vocabulary,
};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::Consumer as _,
    error::{KafkaError, RDKafkaErrorCode},
    producer::FutureRecord,
};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// `None` if only releases before 0.5 have run, or the service does not vote.
    pub(crate) vocabulary: Option<Vocabulary>,
    /// Set while the rows are being replaced.
    pub(crate) unfinished: Option<UnfinishedImport>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct UnfinishedImport {
    /// The command that finishes it, without the program.
    pub(crate) command: String,
    pub(crate) file: PathBuf,
    /// Identifies the content of the file.
    pub(crate) exported_at_ms: i64,
}

impl Manifest {
    /// Fails while the rows are incomplete.
    pub(crate) fn check_complete(&self) -> Result<()> {
        match &self.unfinished {
            Some(import) => bail!(
                "the state is being replaced by that in {}: wait until `{} {}` has finished, or run it again",
                import.file.display(),
                program(),
                import.command
            ),
            None => Ok(()),
        }
    }
}

/// Reads and writes the manifest of an application.
#[derive(Clone, Copy)]
pub(crate) struct ManifestStore<'a> {
    pub(crate) kafka: &'a KafkaArgs,
    pub(crate) application_id: &'a str,
}

impl ManifestStore<'_> {
    fn consumer(self) -> ClientConfig {
        let mut config = offline_settings(self.kafka, "manifest");
        // The service has the permission only for this group.
        config.set("group.id", self.application_id);
        // The open transaction of a killed instance would hide later records for a minute.
        config.set("isolation.level", "read_uncommitted");
        config
    }

    pub(crate) async fn read(self, topics: &TopicAdmin) -> Result<Manifest> {
        let (config, topic) = (self.consumer(), TopicNames::of(self.application_id).plans);
        if topics.partitions(&topic).is_none() {
            return Ok(Manifest::default());
        }
        let read = move || {
            let consumer: kafka::Consumer = kafka::create(&config)?;
            let found = last_in(&consumer, &topic);
            // Closing a consumer takes up to 0.1 s.
            spawn_blocking(move || drop(consumer));
            found.with_context(|| format!("cannot read the manifest in topic {topic}"))
        };
        spawn_blocking(read).await?
    }

    pub(crate) async fn write(self, manifest: &Manifest) -> Result<()> {
        let (topic, value) = (
            TopicNames::of(self.application_id).plans,
            serde_json::to_vec(manifest)?,
        );
        let mut config = self.kafka.producer("manifest");
        // A repeated record does no harm, and waiting for a producer id would delay the start.
        config.set("enable.idempotence", "false");
        config.set(
            "message.timeout.ms",
            REQUEST_TIMEOUT.as_millis().to_string(),
        );
        let writer = RecordWriter::new(&config)?;
        let record = FutureRecord::to(&topic).partition(0).key(MANIFEST_KEY);
        let written = writer.write(record.payload(&value)).await;
        spawn_blocking(move || drop(writer));
        written
            .map(drop)
            .with_context(|| format!("cannot write the manifest to topic {topic}"))
    }

    /// Does the changelog have the row of any object? The topic must exist.
    pub(crate) async fn has_objects(self) -> Result<bool> {
        let (config, topic) = (
            self.consumer(),
            TopicNames::of(self.application_id).changelog,
        );
        let search = move || {
            let mut changelog = TopicReader::connect(&config, &topic)?;
            changelog.start((0..).zip(changelog.offsets(0)?))?;
            while let Some(record) = changelog.next_record()? {
                if record.key.is_some_and(|key| key.starts_with(&[OBJECT])) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        spawn_blocking(search).await?
    }

    /// Makes `own` the vocabulary of the application, unless that would give stored rows another meaning.
    pub(super) async fn adopt(self, mut manifest: Manifest, own: &Vocabulary) -> Result<()> {
        let stored = manifest.vocabulary.replace(own.clone());
        if stored.as_ref() == Some(own) {
            return Ok(());
        }
        if let Some(conflict) = stored.and_then(|stored| stored.conflict_with(own))
            && self.has_objects().await?
        {
            bail!(
                "the rules do not fit the stored objects: {conflict}. Undo the change, or convert the objects: stop all \
                 instances, and run `{0} export state.jsonl` and `{0} import state.jsonl --replace` with the new settings",
                program()
            );
        }
        self.write(&manifest).await
    }
}

/// The last manifest in `topic`. A timeout is an error of Kafka, so that a starting service tries again.
fn last_in(consumer: &kafka::Consumer, topic: &str) -> Result<Manifest> {
    consumer.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, 0, Offset::Beginning)?;
    consumer.assign(&list)?;
    let (mut last, mut read_at) = (Manifest::default(), Instant::now());
    while read_at.elapsed() < REQUEST_TIMEOUT {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(record)) if record.key() == Some(MANIFEST_KEY.as_bytes()) => {
                last = serde_json::from_slice(record.payload().unwrap_or(b"{}"))?;
            }
            Some(Ok(_)) => read_at = Instant::now(),
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(last),
            Some(Err(error))
                if error.rdkafka_error_code()
                    == Some(RDKafkaErrorCode::TopicAuthorizationFailed) =>
            {
                return Err(error.into());
            }
            // librdkafka tries again by itself.
            Some(Err(_)) | None => {}
        }
    }
    Err(KafkaError::MessageConsumption(RDKafkaErrorCode::OperationTimedOut).into())
}
