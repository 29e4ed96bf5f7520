//! Writes the reports among the dead letters to the reports topic again, with their key, value and headers.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher as _, RandomState},
    process::ExitCode,
};

use anyhow::{Context as _, ensure};
use common::{
    avro::{Schema, wire},
    kafka::RecordWriter,
    process::output,
};
use rdkafka::{
    message::{Header, OwnedHeaders},
    producer::FutureRecord,
};
use streams::task::is_truncated;
use tokio::runtime::Handle;

use super::{DeadLettersConfig, Place, StoredLetter, schemas::OriginalSchemas};
use crate::tools::offline::OfflineApp;

/// Reports are written when they have this number, or this size in bytes.
const BATCH_RECORDS: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;

/// Why a dead letter is not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SkipReason {
    Truncated,
    NoSchema,
    /// An old command would undo what operators have done since.
    NotAReport,
    NoKey,
    /// Only the copier can give it the key that the reports topic needs.
    FromSourceTopic,
}

impl SkipReason {
    fn describe(self) -> &'static str {
        match self {
            Self::Truncated => "the dead letter has only the beginning of the record",
            Self::NoSchema => "the value names no schema that the registry knows",
            Self::NotAReport => "not a report of this scenario; repeat commands through the API",
            Self::NoKey => "the key is missing, or is not text",
            Self::FromSourceTopic => {
                "the record is from the source topic; write it to that topic again"
            }
        }
    }
}

struct OriginalReport {
    place: Place,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Option<OwnedHeaders>,
}

impl OriginalReport {
    /// `name` is the full name of the scenario's report schema. Without one, all records but commands count as reports.
    fn of(
        stored: &StoredLetter,
        schemas: &mut OriginalSchemas<'_>,
        name: Option<&str>,
    ) -> anyhow::Result<Result<Self, SkipReason>> {
        if is_truncated(&stored.letter) {
            return Ok(Err(SkipReason::Truncated));
        }
        let (found, key) = (schemas.resolve(stored)?, &stored.letter.key);
        let own_name = (found.as_ref())
            .map(|(schema, value)| &*schema.branch(&value[wire::HEADER_LEN..]).0.name);
        let has_text_key = key.as_ref().is_some_and(|key| str::from_utf8(key).is_ok());
        match (name, own_name) {
            (None, Some(own)) if own.starts_with("sharedstate.command.") => {
                return Ok(Err(SkipReason::NotAReport));
            }
            (Some(_), None) => return Ok(Err(SkipReason::NoSchema)),
            (Some(_), _) if name != own_name => return Ok(Err(SkipReason::NotAReport)),
            (Some(_), _) if !has_text_key => return Ok(Err(SkipReason::NoKey)),
            _ => {}
        }
        let mut headers = stored.headers.all.clone();
        if stored.headers.schema.is_some() && found.is_some() {
            // The value has its frame now. rdkafka cannot remove a header, but the last one with a name counts.
            let (key, value) = (wire::ORIGINAL_SCHEMA_HEADER, None::<&[u8]>);
            headers = headers.map(|all| all.insert(Header { key, value }));
        }
        Ok(Ok(Self {
            place: stored.place,
            key: key.clone(),
            value: found
                .map(|(_, value)| value)
                .or(stored.letter.value.clone()),
            headers,
        }))
    }
}

/// Writes reports in batches.
struct BatchWriter<'t> {
    writer: RecordWriter,
    topic: &'t str,
    batch: Vec<OriginalReport>,
    bytes: usize,
    sent: u64,
}

impl BatchWriter<'_> {
    fn push(&mut self, report: OriginalReport) -> anyhow::Result<()> {
        self.bytes += report
            .key
            .iter()
            .chain(&report.value)
            .map(Vec::len)
            .sum::<usize>();
        self.batch.push(report);
        if self.batch.len() >= BATCH_RECORDS || self.bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let (batch, topic) = (std::mem::take(&mut self.batch), self.topic);
        let records = batch.iter().map(|report| FutureRecord {
            headers: report.headers.clone(),
            key: report.key.as_deref(),
            payload: report.value.as_deref(),
            ..FutureRecord::to(topic)
        });
        let results = Handle::current().block_on(self.writer.write_all_with_any_keys(records));
        self.bytes = 0;
        self.sent += results.iter().flatten().count() as u64;
        for (result, report) in results.into_iter().zip(&batch) {
            result.with_context(|| {
                format!("cannot write the record of {} to {topic}; a large one needs a higher max.message.bytes there", report.place)
            })?;
        }
        Ok(())
    }
}

/// Sends the selected reports. The exit code is 1 if a dead letter was skipped.
pub(super) fn run(
    config: &DeadLettersConfig,
    application: &OfflineApp,
    report_schema: Option<&str>,
) -> anyhow::Result<ExitCode> {
    ensure!(
        report_schema.is_some() || !config.places.is_empty(),
        "this service processes a record each time that it is sent, so name the places of the dead letters, such as 0:17"
    );
    if !config.places.is_empty() {
        // With a mistyped place, send nothing.
        config.read(application, |_| Ok(()))?;
    }
    let schema = report_schema
        .map(|text| Schema::parse(0, text))
        .transpose()?;
    let mut producer = config.application.kafka.producer("dead-letters");
    if producer.get("message.timeout.ms").is_none() {
        producer.set("message.timeout.ms", "60000");
    }
    let mut writer = BatchWriter {
        writer: RecordWriter::new(&producer)?,
        topic: &application.names.reports,
        batch: Vec::new(),
        bytes: 0,
        sent: 0,
    };
    // A report that is refused again gets a second dead letter. Without `seen`, each run would double their number.
    let (hasher, mut seen, mut copies) = (RandomState::new(), HashSet::new(), 0_u64);
    let (mut schemas, mut skipped) = (OriginalSchemas::new(application), BTreeMap::new());
    let read = config.read(application, |stored| {
        let name = schema.as_ref().map(|one| &*one.name);
        let original = match name.is_some() && stored.letter.topic != application.names.reports {
            true => Err(SkipReason::FromSourceTopic),
            false => OriginalReport::of(&stored, &mut schemas, name)?,
        };
        match original {
            Ok(report)
                if schema.is_none()
                    || seen.insert(hasher.hash_one((
                        &report.key,
                        &report.value,
                        &stored.headers.signature,
                    ))) =>
            {
                writer.push(report)?;
            }
            Ok(_) => copies += 1,
            Err(why) => skipped.entry(why).or_insert((0_u64, stored.place)).0 += 1,
        }
        Ok(())
    });
    let written = read.and_then(|()| writer.flush());
    output::say(format!("Sent: {}", writer.sent));
    if copies > 0 {
        output::say(format!("Duplicates of these: {copies}"));
    }
    for (why, (count, first)) in &skipped {
        output::say(format!(
            "Not sent: {count}, such as {first}: {}",
            why.describe()
        ));
    }
    written?;
    if writer.sent > 0 {
        output::say("If the service rejects a report again, the list gets a new dead letter.");
    }
    Ok(u8::from(!skipped.is_empty()).into())
}
