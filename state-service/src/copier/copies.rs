//! Decides what becomes of one record of the source topic, and writes its copy or its dead letter.

use common::{
    avro::{registry::RegistryError, wire},
    kafka::{self, partitioner::partition_of, record::TopicRecord, signature},
    process::time::now_ms,
};
use engine::{
    runtime::task::{ORIGINAL_TIME, dead_letter},
    service::{Reason, Rejected},
    voting::audit::changelog::source_record,
};
use rdkafka::{
    Message as _,
    message::{BorrowedHeaders, BorrowedMessage, Header, OwnedHeaders},
    producer::BaseRecord,
};
use tokio::runtime::Handle;

use super::{TopicCopier, history::History};
use crate::objects::{
    ObjectService,
    source::{COMMAND_PREFIX, SourceContent, SourceReport},
};

/// Maximum size of the key and the headers of a copy, in bytes.
const MAX_EXTRA_BYTES: usize = 64 << 10;
/// Maximum length of the explanation in a dead letter, in bytes. It can quote the record.
const MAX_DETAIL_BYTES: usize = 4 << 10;

/// The records of one transaction.
pub(super) struct Batch<'a> {
    copier: &'a TopicCopier,
    producer: &'a kafka::Producer,
    history: Option<&'a History>,
    /// When the batch was started, in ms since 1970.
    now_ms: i64,
    /// All records from before this time were copied earlier.
    copied_until_ms: Option<i64>,
    /// Why records have become dead letters.
    pub(super) rejections: Vec<Rejected>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(
        copier: &'a TopicCopier,
        producer: &'a kafka::Producer,
        history: Option<&'a History>,
    ) -> Self {
        Self {
            copier,
            producer,
            history,
            now_ms: now_ms(),
            copied_until_ms: copier.cluster.query.complete_until_ms(0),
            rejections: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, message: &BorrowedMessage<'_>) -> anyhow::Result<()> {
        let record = TopicRecord::framed(message, &self.copier.registry)?;
        match &self.copier.objects {
            Some(objects) => self.add_for_scenario(objects, message, &record),
            None => self.add_for_service(message, &record),
        }
    }

    /// A service gets the record as it is. A bad one becomes a dead letter later, unless it is too large for the reports topic.
    fn add_for_service(
        &mut self,
        message: &BorrowedMessage<'_>,
        record: &TopicRecord,
    ) -> anyhow::Result<()> {
        if self.is_command(record)? {
            return Ok(());
        }
        if let Some(why) = self.too_large(message) {
            return self.reject(record, Rejected::new(Reason::TooLarge, why));
        }
        let partitions = self.copier.partitions;
        // Records without a key keep the order of their partition.
        let own = message.partition().unsigned_abs() % partitions;
        let partition = message
            .key()
            .map_or(own, |key| partition_of(key, partitions));
        let headers = message.headers().map(BorrowedHeaders::detach);
        let headers = self.with_original_time(headers.unwrap_or_default(), record)?;
        self.send(partition, message.key(), message.payload(), headers)
    }

    /// A scenario gets a report, with its object as the key. Of the headers, only the signature is kept.
    fn add_for_scenario(
        &mut self,
        objects: &ObjectService,
        message: &BorrowedMessage<'_>,
        record: &TopicRecord,
    ) -> anyhow::Result<()> {
        let history = self
            .history
            .filter(|history| history.contains(record.partition, record.offset));
        let report = match objects.read_source_record(record, self.now_ms)? {
            SourceContent::Report(report) => report,
            SourceContent::Command => return Ok(()),
            SourceContent::Invalid(_)
                if history
                    .is_some_and(|history| record.timestamp_ms < Some(history.since_ms())) =>
            {
                return Ok(());
            }
            SourceContent::Invalid(why) => return self.reject(record, why),
        };
        if history.is_some_and(|history| {
            !history.still_counts(&report, &objects.check_of(&report), self.now_ms)
        }) {
            return Ok(());
        }
        let mut headers = OwnedHeaders::new_with_capacity(2);
        if let Some(value) = kafka::native::last_header(message, signature::HEADER) {
            headers = headers.insert(Header {
                key: signature::HEADER,
                value: Some(value),
            });
        }
        if self.was_fresh_when_written(&report, record, objects.scenario.freshness_ms()) {
            headers = self.with_original_time(headers, record)?;
        }
        let key = report.object.as_bytes();
        let partition = partition_of(key, self.copier.partitions);
        self.send(partition, Some(key), Some(&report.value), headers)
    }

    /// If not, the report is not marked as a copy. The engine then blames the agent's clock for its delay, and not the copier.
    fn was_fresh_when_written(
        &self,
        report: &SourceReport,
        record: &TopicRecord,
        freshness_ms: i64,
    ) -> bool {
        // The timestamp can come from the same wrong clock as the report.
        let written_ms = record.timestamp_ms.max(self.copied_until_ms);
        written_ms < Some(report.observed_at_ms.saturating_add(freshness_ms))
    }

    fn is_command(&self, record: &TopicRecord) -> anyhow::Result<bool> {
        let Ok((id, _)) = wire::split(record.value.as_deref().unwrap_or_default()) else {
            return Ok(false);
        };
        let registry = &self.copier.registry;
        let known = registry.known(id).map(Ok);
        match known.unwrap_or_else(|| Handle::current().block_on(registry.resolve(id))) {
            Ok(schema) => Ok(schema.name.starts_with(COMMAND_PREFIX)),
            Err(RegistryError::Unknown { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn too_large(&self, message: &BorrowedMessage<'_>) -> Option<String> {
        let value = message.payload_len();
        let allowed = self.copier.max_record_bytes;
        if value > allowed {
            return Some(format!("{value} bytes, more than the {allowed} allowed"));
        }
        let extra = message.key_len() + kafka::native::header_bytes(message);
        (extra > MAX_EXTRA_BYTES).then(|| {
            format!(
                "its key and headers have {extra} bytes, more than the {MAX_EXTRA_BYTES} allowed"
            )
        })
    }

    fn with_original_time(
        &self,
        headers: OwnedHeaders,
        record: &TopicRecord,
    ) -> anyhow::Result<OwnedHeaders> {
        let time = record.timestamp_ms.unwrap_or(self.now_ms).to_string();
        Ok(headers.insert(Header {
            key: ORIGINAL_TIME.to_str()?,
            value: Some(&time),
        }))
    }

    fn send(
        &self,
        partition: u32,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: OwnedHeaders,
    ) -> anyhow::Result<()> {
        let copy = BaseRecord {
            partition: Some(partition.try_into()?),
            key,
            payload: value,
            headers: Some(headers),
            ..BaseRecord::to(&self.copier.names.reports)
        };
        self.producer.send(copy).map_err(|(error, _)| error.into())
    }

    fn reject(&mut self, record: &TopicRecord, mut why: Rejected) -> anyhow::Result<()> {
        why.detail
            .truncate(why.detail.floor_char_boundary(MAX_DETAIL_BYTES));
        let copier = self.copier;
        let partition = record.partition.unsigned_abs();
        let letter = dead_letter(
            &copier.from,
            partition,
            &source_record(record),
            why.clone(),
            self.now_ms,
        );
        let value = copier.dead_letters.encode(&letter)?;
        let mut written = BaseRecord::<[u8], [u8]>::to(&copier.names.dead_letters).payload(&value);
        written.key = letter.key.as_deref();
        self.producer.send(written).map_err(|(error, _)| error)?;
        self.rejections.push(why);
        Ok(())
    }
}
