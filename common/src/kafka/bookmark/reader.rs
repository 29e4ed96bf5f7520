//! Reads single records of one partition from Kafka.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList, consumer::Consumer as _,
    error::KafkaError,
};

use super::{Bookmark, PartitionLog};
use crate::kafka;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A [`PartitionLog`] in Kafka. All methods block.
pub struct PartitionReader {
    consumer: kafka::Consumer,
    topic: String,
    partition: i32,
    /// The offset at which the consumer continues, if it is reading.
    next: Option<i64>,
}

impl PartitionReader {
    /// A reader for partition 0 of `topic`. `settings` are those of a consumer, whose group is not joined.
    ///
    /// # Errors
    /// The Kafka settings are invalid.
    pub fn new(settings: &ClientConfig, topic: &str) -> Result<Self> {
        let mut settings = settings.clone();
        settings
            .set("enable.partition.eof", "true")
            .set("auto.offset.reset", "error")
            .set("fetch.wait.max.ms", "10")
            .set("queued.max.messages.kbytes", "1024");
        Ok(Self {
            consumer: kafka::create(&settings)?,
            topic: topic.to_owned(),
            partition: 0,
            next: None,
        })
    }

    /// Changes to another partition.
    pub fn partition(&mut self, partition: i32) -> &mut Self {
        (self.partition, self.next) = (partition, None);
        self
    }

    /// The offset that the consumer group has committed.
    ///
    /// # Errors
    /// The brokers do not answer.
    pub fn group_offset(&self) -> Result<Option<i64>> {
        let list = self.list(Offset::Invalid)?;
        only_offset(&self.consumer.committed_offsets(list, REQUEST_TIMEOUT)?)
    }

    fn offset_at(&self, time: Offset) -> Result<Option<i64>> {
        let list = self.list(time)?;
        only_offset(&self.consumer.offsets_for_times(list, REQUEST_TIMEOUT)?)
    }

    fn list(&self, offset: Offset) -> Result<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.topic, self.partition, offset)?;
        Ok(list)
    }
}

fn only_offset(answer: &TopicPartitionList) -> Result<Option<i64>> {
    let element = answer.elements().pop().context("the answer is empty")?;
    element.error()?;
    Ok(element.offset().to_raw().filter(|offset| *offset >= 0))
}

impl PartitionLog for PartitionReader {
    fn offsets(&mut self) -> Result<Range<i64>> {
        let at = |time| self.offset_at(time)?.context("the answer has no offset");
        Ok(at(Offset::Beginning)?..at(Offset::End)?)
    }

    fn first_since(&mut self, timestamp_ms: i64) -> Result<Option<i64>> {
        self.offset_at(Offset::Offset(timestamp_ms.max(0)))
    }

    fn first_from(&mut self, offset: i64) -> Result<Option<Bookmark>> {
        if self.next.take() != Some(offset) {
            self.consumer.assign(&self.list(Offset::Offset(offset))?)?;
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while Instant::now() < deadline {
            let message = match self.consumer.poll(Duration::from_millis(100)) {
                None => continue,
                Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
                Some(message) => message?,
            };
            self.next = Some(message.offset() + 1);
            return Ok(Some(Bookmark::of(&message, 0)));
        }
        bail!("the brokers return no record at offset {offset}")
    }
}
