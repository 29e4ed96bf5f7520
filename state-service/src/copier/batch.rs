//! Writes the copies and the dead letters of one transaction.

use common::{
    kafka::{self, record::TopicRecord},
    process::time::now_ms,
};
use engine::{
    runtime::task::{count_dead_letter, dead_letter},
    service::{Reason, Rejected},
    voting::audit::changelog::source_record,
};
use rdkafka::{message::BorrowedMessage, producer::BaseRecord};

use super::{
    TopicCopier,
    history::History,
    meaning::{Original, RecordCopy},
};

/// A transaction takes no more records when it has this size, in bytes.
const FULL_BYTES: usize = 8 << 20;
/// Room for the header with the time, and for Kafka's framing of a record and its batch; in bytes.
const FRAMING_BYTES: usize = 256;
/// Maximum length of the explanation in a dead letter, in bytes. It can quote the record.
const MAX_DETAIL_BYTES: usize = 4 << 10;

/// The records of one transaction.
pub(super) struct Batch<'a> {
    copier: &'a TopicCopier,
    producer: &'a kafka::Producer,
    /// The `max.message.bytes` of the reports topic.
    max_message_bytes: usize,
    bytes: usize,
    /// Why records have become dead letters.
    rejections: Vec<Rejected>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(
        copier: &'a TopicCopier,
        producer: &'a kafka::Producer,
        max_message_bytes: usize,
    ) -> Self {
        Self {
            copier,
            producer,
            max_message_bytes,
            bytes: 0,
            rejections: Vec::new(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= FULL_BYTES
    }

    pub(super) fn add(
        &mut self,
        message: &BorrowedMessage<'_>,
        original: &Original,
        history: Option<&History>,
    ) -> anyhow::Result<()> {
        let record = &original.record;
        let history = history.filter(|history| history.contains(record));
        let header_bytes = kafka::native::header_bytes(message);
        self.bytes += bytes_of(record.key.as_deref(), record.value.as_deref()) + header_bytes;
        let copies = self.copier.meaning.copies(message, original, history)?;
        match copies.and_then(|copies| self.if_all_fit(copies, header_bytes)) {
            Ok(copies) => copies.into_iter().try_for_each(|copy| self.send(copy)),
            Err(why) => self.reject(record, why),
        }
    }

    /// Counts the dead letters for the metrics and the watchdog. Call this after the commit.
    pub(super) fn count_rejections(&self) {
        for rejected in &self.rejections {
            count_dead_letter(rejected.reason);
        }
        if let Some(last) = self.rejections.last() {
            let why = format!("{}: {}", last.reason.name(), last.detail);
            let losses = &self.copier.cluster.source.losses;
            losses.lock().lost(&why, now_ms());
        }
    }

    /// A copy that the brokers reject would fail each attempt to commit. `header_bytes` is the size of the original's headers,
    /// of which a copy may have all.
    fn if_all_fit(
        &self,
        copies: Vec<RecordCopy>,
        header_bytes: usize,
    ) -> Result<Vec<RecordCopy>, Rejected> {
        let allowed = self.max_message_bytes;
        for copy in &copies {
            let bytes = bytes_of(copy.key.as_deref(), copy.value.as_deref()) + header_bytes;
            if bytes > allowed {
                let topic = &self.copier.names.reports;
                let why =
                    format!("{bytes} bytes, but topic {topic} has max.message.bytes={allowed}");
                return Err(Rejected::new(Reason::TooLarge, why));
            }
        }
        Ok(copies)
    }

    fn send(&self, copy: RecordCopy) -> anyhow::Result<()> {
        let record = BaseRecord {
            partition: Some(copy.partition.try_into()?),
            key: copy.key.as_deref(),
            payload: copy.value.as_deref(),
            headers: Some(copy.headers),
            ..BaseRecord::to(&self.copier.names.reports)
        };
        self.producer.send(record).map_err(|(error, _)| error)?;
        Ok(())
    }

    fn reject(&mut self, record: &TopicRecord, mut why: Rejected) -> anyhow::Result<()> {
        why.detail
            .truncate(why.detail.floor_char_boundary(MAX_DETAIL_BYTES));
        let copier = self.copier;
        let partition = record.partition.unsigned_abs();
        let letter = dead_letter(
            &record.topic,
            partition,
            &source_record(record),
            why.clone(),
            now_ms(),
        );
        let value = copier.dead_letters.encode(&letter)?;
        let mut written = BaseRecord::<[u8], [u8]>::to(&copier.names.dead_letters).payload(&value);
        written.key = letter.key.as_deref();
        self.producer.send(written).map_err(|(error, _)| error)?;
        self.rejections.push(why);
        Ok(())
    }
}

/// The size of a record in Kafka, without the headers of its producer.
fn bytes_of(key: Option<&[u8]>, value: Option<&[u8]>) -> usize {
    key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len) + FRAMING_BYTES
}
