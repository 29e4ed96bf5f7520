//! The manifest of an application says what its stored rows mean, and whether they are complete. An instance checks it before
//! it touches any of them.
//!
//! It is a record of the plans topic, which is short.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use common::kafka::topics::topic_id_text;
use common::{
    avro::registry::pins::PinnedSchemas,
    kafka::{
        self, KafkaArgs, RecordWriter, access,
        reader::{TopicReader, offline_settings},
        topics::{TopicAdmin, TopicNames},
    },
    process::config::program,
};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::Consumer as _,
    error::{KafkaError, RDKafkaErrorCode},
    producer::FutureRecord,
};
use serde::{Deserialize, Serialize};
use streams::{membership::link::MANIFEST_KEY, store::OBJECT, task::stores::NamedKey};
use tokio::task::spawn_blocking;
use voting::snapshot::Vocabulary;

use super::{
    replacement::UnfinishedReplacement,
    stored_rules::{IdSpelling, StoredRules},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// `None` until an instance has stored it, or if the service does not vote.
    pub(crate) vocabulary: Option<Vocabulary>,
    /// The name of the scenario or service, and its spelling of ids; `None` until an instance has stored them.
    pub(crate) scenario: Option<String>,
    pub(crate) spelling: Option<IdSpelling>,
    /// Kafka's id of the changelog, in hexadecimal. With another id, the topic was deleted.
    pub(crate) changelog_id: Option<String>,
    /// Has an instance begun with this changelog when it was empty? Then it does not continue any earlier state.
    #[serde(default)]
    pub(crate) began_empty: bool,
    /// Set if an import has made the earlier records of the reports topic useless for a reset.
    pub(crate) replay_from: Option<ReplayStart>,
    /// Set while the rows are being replaced.
    pub(crate) unfinished: Option<UnfinishedReplacement>,
    /// When the last finished replacement began, in ms since 1970; 0 if there was none.
    #[serde(default)]
    pub(crate) replaced_ms: i64,
    /// What the schema ids in the topics and in the stored reports mean.
    #[serde(default)]
    pub(crate) schemas: PinnedSchemas,
    /// From this time of the log on, in ms since 1970, commands need a signature; `None` if the instances never had a token.
    pub(crate) signed_commands_from_ms: Option<i64>,
}

/// Where a reset begins to read.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReplayStart {
    /// Kafka's id of the reports topic, in hexadecimal.
    pub(crate) topic_id: Option<String>,
    /// By partition.
    pub(crate) offsets: Vec<i64>,
}

impl Manifest {
    /// Fails while the rows are incomplete.
    pub(crate) fn check_complete(&self) -> Result<()> {
        match &self.unfinished {
            Some(import) => bail!(
                "the state is being replaced{}: wait until `{} {}` has finished, or run it again{}",
                (import.file.as_ref()).map_or_else(String::new, |file| format!(
                    " by that in {}",
                    file.display()
                )),
                program(),
                import.command,
                (import.kept.as_ref().filter(|_| import.kept != import.file)).map_or_else(
                    String::new,
                    |file| format!(". The old state is in {}", file.display())
                )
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
        let mut config = kafka::without_rebootstrap(&offline_settings(self.kafka, "manifest"));
        // The service has the permission only for this group.
        config.set("group.id", self.application_id);
        // The open transaction of a killed instance would hide later records for a minute.
        config.set("isolation.level", "read_uncommitted");
        config
    }

    pub(crate) async fn read(self, topics: &TopicAdmin) -> Result<Manifest> {
        match topics.partitions(&TopicNames::of(self.application_id).plans) {
            Some(_) => self.read_existing().await,
            None => Ok(Manifest::default()),
        }
    }

    /// The plans topic must exist.
    pub(crate) async fn read_existing(self) -> Result<Manifest> {
        let (config, topic) = (self.consumer(), TopicNames::of(self.application_id).plans);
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
                let key = record.key.unwrap_or_default();
                if key.starts_with(&[OBJECT]) && NamedKey::of(&key).is_none() {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        spawn_blocking(search).await?
    }

    /// The topic must exist.
    pub(super) async fn is_changelog_empty(self) -> Result<bool> {
        let (config, topic) = (
            self.consumer(),
            TopicNames::of(self.application_id).changelog,
        );
        let look = move || {
            Ok(TopicReader::connect(&config, &topic)?
                .offsets(0)?
                .iter()
                .all(|all| all.end == 0))
        };
        spawn_blocking(look).await?
    }

    /// Kafka's id of a topic; `None` if the topic is missing, or the brokers do not tell it.
    pub(crate) async fn topic_id(self, topic: &str) -> Result<Option<u128>> {
        Ok(self.ids(topic).await?.1)
    }

    /// The id of the cluster, and [that of a topic](Self::topic_id).
    pub(super) async fn ids(self, topic: &str) -> Result<(Option<String>, Option<u128>)> {
        let (config, topic) = (self.consumer(), topic.to_owned());
        let look = move || {
            let client: kafka::Consumer = kafka::create(&config)?;
            let found = access::topics(client.client(), &[&topic], REQUEST_TIMEOUT);
            let cluster_id = found
                .is_ok()
                .then(|| client.client().fetch_cluster_id(REQUEST_TIMEOUT));
            spawn_blocking(move || drop(client));
            Ok((
                cluster_id.flatten(),
                found?.first().and_then(|topic| topic.id),
            ))
        };
        spawn_blocking(look).await?
    }

    /// The offsets that the application's consumer group has in the first `partitions` partitions of the reports topic.
    pub(crate) async fn group_offsets(self, partitions: u32) -> Result<Vec<Option<i64>>> {
        let (config, topic) = (self.consumer(), TopicNames::of(self.application_id).reports);
        let mut reports = TopicPartitionList::new();
        for partition in 0..i32::try_from(partitions)? {
            reports.add_partition(&topic, partition);
        }
        let committed = spawn_blocking(move || {
            let client: kafka::Consumer = kafka::create(&config)?;
            client.committed_offsets(reports, REQUEST_TIMEOUT)
        });
        let committed = (committed.await?).context("cannot read the committed offsets")?;
        let offsets = committed
            .elements()
            .into_iter()
            .map(|one| match one.offset() {
                Offset::Offset(offset) => Some(offset),
                _ => None,
            });
        Ok(offsets.collect())
    }

    /// Notes the name and the rules of this program, unless stored objects do not fit them. Also notes the id of a new changelog.
    pub(super) async fn adopt(
        self,
        mut manifest: Manifest,
        name: &str,
        rules: Option<&StoredRules>,
        has_token: bool,
    ) -> Result<Manifest> {
        let before = serde_json::to_vec(&manifest)?;
        // A new application has never accepted a command without a signature.
        if has_token && manifest.scenario.is_none() && manifest.began_empty {
            manifest.signed_commands_from_ms = Some(0);
        }
        manifest.scenario = Some(name.to_owned());
        if manifest.changelog_id.is_none() {
            let changelog = TopicNames::of(self.application_id).changelog;
            manifest.changelog_id = self
                .topic_id(&changelog)
                .await
                .unwrap_or(None)
                .map(topic_id_text);
        }
        if let Some(rules) = rules.cloned() {
            let (kafka, id) = (self.kafka.clone(), self.application_id.to_owned());
            let began = Instant::now();
            manifest = spawn_blocking(move || rules.adopt(manifest, &kafka, &id)).await??;
            // A command may have begun to replace the objects while they were checked.
            if began.elapsed() > Duration::from_secs(1) {
                self.read_existing().await?.check_complete()?;
            }
        }
        if serde_json::to_vec(&manifest)? != before {
            self.write(&manifest).await?;
        }
        Ok(manifest)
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

#[cfg(test)]
mod tests;
