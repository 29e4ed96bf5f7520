//! A service gets each record of its source topics as it is, or else the JSON that a mapping makes of it. A bad record becomes a
//! dead letter later, unless it is too large, or its mapping cannot read it.

use std::sync::Arc;

use common::{
    kafka::{native::header_bytes, partitioner::partition_of, tick},
    schema::urls::without_logins,
};
use engine::service::{Reason, Rejected, Service};
use mappings::{
    EventTiming,
    fields::{Fields, change_texts},
};
use rdkafka::{
    Message as _,
    message::{BorrowedHeaders, Header, OwnedHeaders},
};
use serde_json::{Map, Value};
use streams::task::{ORIGINAL_TIME, source_position::SourcePosition};

use super::{
    history::History,
    meaning::{Copies, Meaning, NewMeaning, RecordCopy, with_header},
    original::Original,
};
use crate::intake::{
    admission::IncomingReport,
    requests::log_warning,
    sources::{COMMAND_PREFIX, SourceReader, Sources},
};

/// The header that tells a service from which topic a record was copied.
const TOPIC_HEADER: &str = "shared-state.topic";
/// Maximum size of the key and the headers of a copy, in bytes.
const MAX_EXTRA_BYTES: usize = 64 << 10;

pub(crate) struct ForService {
    /// Number of partitions of the application's state.
    partitions: u32,
    max_record_bytes: usize,
    /// Only a service for raw records can process a record without a value.
    takes_tombstones: bool,
    reader: SourceReader,
}

/// The key and the value of a copy.
type Content = (Option<Vec<u8>>, Option<Vec<u8>>);

impl Meaning for ForService {
    fn copies(&mut self, original: &Original<'_>, _: Option<&History>) -> anyhow::Result<Copies> {
        let mut copies = Copies::default();
        let message = &original.message;
        if self.reader.sources().all()[original.source]
            .mapping
            .is_some()
        {
            self.add_mapped(original, &mut copies);
        } else if !self.skips(original) {
            let [key, value] = [message.key(), message.payload()].map(|part| part.map(Vec::from));
            self.add((key, value), original, &mut copies);
        }
        Ok(copies)
    }

    /// A service has no list of agents, so only its log shows what was skipped.
    fn note_commit(&mut self) {
        for source in 0..self.reader.sources().all().len() {
            let skips = self.reader.take_senders(source).skips;
            mappings::MonitorWarning::about(&skips).for_each(|warning| log_warning(&warning));
        }
    }
}

impl ForService {
    pub(crate) fn factory<S: Service>(
        sources: &Arc<Sources>,
        partitions: u32,
        max_record_bytes: usize,
    ) -> NewMeaning {
        let sources = Arc::clone(sources);
        Arc::new(move || {
            Box::new(Self {
                partitions,
                max_record_bytes,
                takes_tombstones: S::RAW_RECORDS,
                reader: SourceReader::new(Arc::clone(&sources)),
            })
        })
    }

    /// The topic may be the reports topic of another application, whose commands, ticks and positions are not for this one.
    fn skips(&self, original: &Original<'_>) -> bool {
        let record = original.as_input_record();
        if record.value.is_none() {
            return !self.takes_tombstones || record.key == Some(tick::KEY);
        }
        matches!(&original.framing.schema, Some(Ok(schema)) if schema.name.starts_with(COMMAND_PREFIX))
            || SourcePosition::of(&record).is_some()
    }

    fn add_mapped(&mut self, original: &Original<'_>, copies: &mut Copies) {
        let Some(record) = original.as_foreign() else {
            return;
        };
        let content = self
            .reader
            .read(original.source, &record, EventTiming::Plain);
        content.warnings.iter().for_each(log_warning);
        copies.rejected = content.rejected;
        for found in content.reports {
            if let IncomingReport::Fields(fields) = found {
                self.add(as_json(fields), original, copies);
            }
        }
    }

    fn add(&self, (key, value): Content, original: &Original<'_>, copies: &mut Copies) {
        let extra_bytes = key.as_ref().map_or(0, Vec::len) + header_bytes(&original.message);
        if let Some(why) = self.too_large(value.as_ref().map_or(0, Vec::len), extra_bytes) {
            let rejected = Rejected::new(Reason::TooLarge, why);
            copies.rejected.get_or_insert(rejected);
            return;
        }
        // Records without a key keep the order of their partition.
        let partition = match &key {
            Some(key) => partition_of(key, self.partitions),
            None => original.message.partition().unsigned_abs() % self.partitions,
        };
        copies.records.push(RecordCopy {
            partition,
            key,
            value,
            headers: headers_of(original),
        });
    }

    /// `extra` is the size of the key and the headers.
    fn too_large(&self, value: usize, extra: usize) -> Option<String> {
        let allowed = self.max_record_bytes;
        if value > allowed {
            return Some(format!("{value} bytes, more than the {allowed} allowed"));
        }
        (extra > MAX_EXTRA_BYTES).then(|| {
            format!(
                "its key and headers have {extra} bytes, more than the {MAX_EXTRA_BYTES} allowed"
            )
        })
    }
}

/// The object is the key.
fn as_json(fields: Fields<'_>) -> Content {
    let object = fields.get("object_id").and_then(Value::as_str);
    let key = object.map(Vec::from);
    let mut value = Value::Object(Map::from(fields));
    change_texts(&mut value, without_logins);
    (key, Some(value.to_string().into_bytes()))
}

fn headers_of(original: &Original<'_>) -> OwnedHeaders {
    let own = original.message.headers().map(BorrowedHeaders::detach);
    let headers = own.unwrap_or_default().insert(Header {
        key: TOPIC_HEADER,
        value: Some(original.topic),
    });
    let time = original.time;
    with_header(
        headers,
        ORIGINAL_TIME,
        time.timestamp_ms.unwrap_or(time.now_ms),
    )
}
