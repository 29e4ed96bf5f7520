//! Finds the reports in one record.

use std::{mem::take, sync::Arc};

use common::{avro::recording, kafka::tick, process::panics};
use engine::{
    scenario::ForeignRecord,
    service::{Reason, Rejected},
};
use mappings::{
    EventTiming, HookBody, HookRequest, Hooks, Mapping, MonitorWarning, SkipCache, TopicSenders,
    fields::Fields,
};
use voting::scenario::Payload;

use super::Sources;
use crate::intake::{admission::IncomingReport, requests::MAX_REPORTS};

/// The names of the schemas of operators' commands start with this.
pub(crate) const COMMAND_PREFIX: &str = "sharedstate.command.";

/// What a record contains. Without reports and without an error, it is skipped.
#[derive(Default)]
pub(crate) struct RecordContent<'r> {
    pub(crate) reports: Vec<IncomingReport<'r>>,
    /// What is wrong with the record, or with the first of its items that cannot be read. Its other items still count.
    pub(crate) rejected: Option<Rejected>,
    /// Were bytes replaced, because they are not UTF-8?
    pub(crate) has_bad_bytes: bool,
    pub(crate) warnings: Vec<MonitorWarning>,
}

impl<'r> RecordContent<'r> {
    fn of(reports: Result<Vec<IncomingReport<'r>>, Rejected>) -> Self {
        match reports {
            Ok(reports) => Self {
                reports,
                ..Self::default()
            },
            Err(rejected) => Self {
                rejected: Some(rejected),
                ..Self::default()
            },
        }
    }
}

/// Reads each record once. Some mappings count what they have seen, so reading the records again needs a new reader.
pub(crate) struct SourceReader {
    sources: Arc<Sources>,
    hooks: Hooks,
    /// For each topic.
    caches: Vec<SkipCache>,
}

impl SourceReader {
    pub(crate) fn new(sources: Arc<Sources>) -> Self {
        Self {
            hooks: sources.hooks.without_memory(),
            caches: sources.all.iter().map(|_| SkipCache::default()).collect(),
            sources,
        }
    }

    pub(crate) fn sources(&self) -> &Sources {
        &self.sources
    }

    /// What the records of a topic have said about their senders since the last call, even if they were skipped.
    pub(crate) fn take_senders(&mut self, source: usize) -> TopicSenders {
        take(&mut self.caches[source]).senders
    }

    /// `source` is the index of the record's topic.
    pub(crate) fn read<'r>(
        &mut self,
        source: usize,
        record: &'r ForeignRecord<'r>,
        timing: EventTiming,
    ) -> RecordContent<'r> {
        let mut content = match &self.sources.all[source].mapping {
            _ if is_empty(record) => return RecordContent::default(),
            Some(mapping) => {
                let request = HookRequest {
                    given: &self.sources.all[source].options,
                    login: None,
                    scenario: self.sources.application,
                    arrived_ms: record.written_ms,
                    timing,
                };
                let cache = &mut self.caches[source];
                by_mapping(&self.hooks, mapping, record, &request, cache)
                    .unwrap_or_else(|why| RecordContent::of(Err(why)))
            }
            None => RecordContent::of(self.without_mapping(record)),
        };
        if content.reports.len() > MAX_REPORTS {
            let why = format!("the record has more than {MAX_REPORTS} reports");
            return RecordContent::of(Err(Rejected::new(Reason::TooLarge, why)));
        }
        if let Ok(Payload::Text { has_bad_bytes, .. }) = record.payload {
            content.has_bad_bytes = has_bad_bytes;
        }
        content
    }

    /// The topic may be the reports topic of another application, whose commands and ticks are not for this one.
    fn without_mapping<'r>(
        &self,
        record: &'r ForeignRecord<'r>,
    ) -> Result<Vec<IncomingReport<'r>>, Rejected> {
        if is_command(record) {
            return Ok(Vec::new());
        }
        if let Some(reports) = self.by_scenario(record)? {
            return Ok(reports.into_iter().map(IncomingReport::Fields).collect());
        }
        match as_report(record) {
            Err(why) if why.reason == Reason::WrongMagicByte && record.key == Some(tick::KEY) => {
                Ok(Vec::new())
            }
            report => Ok(vec![report?]),
        }
    }

    fn by_scenario(
        &self,
        record: &ForeignRecord<'_>,
    ) -> Result<Option<Vec<Fields<'static>>>, Rejected> {
        let Some(reports_in) = &self.sources.reports_in else {
            return Ok(None);
        };
        match panics::catch(|| reports_in(record)) {
            Ok(reports) => reports.map_err(|why| Rejected::new(Reason::Refused, why)),
            Err(_) => Err(Rejected::new(
                Reason::Panicked,
                "the scenario has panicked; the log has the message",
            )),
        }
    }
}

fn as_report<'r>(record: &'r ForeignRecord<'r>) -> Result<IncomingReport<'r>, Rejected> {
    match record.payload.as_ref().map_err(Rejected::clone)? {
        Payload::Avro { schema, datum } => Ok(IncomingReport::Avro {
            value: record.value,
            writer: schema,
            datum,
        }),
        Payload::Text { text, .. } => {
            json_fields(text)
                .map(IncomingReport::Fields)
                .ok_or_else(|| {
                    let why =
                        "the value is neither Avro in the Confluent wire format nor a JSON object";
                    Rejected::new(Reason::WrongMagicByte, why)
                })
        }
    }
}

fn by_mapping<'r>(
    hooks: &Hooks,
    mapping: &Mapping,
    record: &ForeignRecord<'_>,
    request: &HookRequest<'_>,
    cache: &mut SkipCache,
) -> Result<RecordContent<'r>, Rejected> {
    let malformed = |why: String| Rejected::new(Reason::Malformed, why);
    let json;
    let text = match record.payload.as_ref().map_err(Rejected::clone)? {
        Payload::Text { text, .. } => text,
        Payload::Avro { schema, datum } => {
            json = schema.to_json_text(datum)?;
            json.as_str()
        }
    };
    let mut content = RecordContent::default();
    if cache.skips(mapping, text, request) {
        return Ok(content);
    }
    let mut on_report = |report: Result<Option<Fields<'static>>, String>| match report {
        Ok(fields) => content.reports.extend(fields.map(IncomingReport::Fields)),
        Err(why) if content.rejected.is_none() => {
            content.rejected = Some(malformed(format!("mapping {}: {why}", mapping.name)));
        }
        Err(_) => {}
    };
    let body = HookBody::Text(text);
    let mapped = hooks.reports(mapping, body, request, &mut on_report);
    for agent in mapped.speakers.0.keys() {
        cache.senders.speakers.add(agent, None);
    }
    cache.senders.skips.merge(mapped.skips);
    let warnings = mapped.warnings.into_iter();
    content.warnings.extend(warnings.map(|(_, one)| one));
    Ok(content)
}

/// A shipper writes an empty record for an empty line.
fn is_empty(record: &ForeignRecord<'_>) -> bool {
    matches!(&record.payload, Ok(Payload::Text { text, .. }) if text.trim_ascii().is_empty())
}

fn is_command(record: &ForeignRecord<'_>) -> bool {
    matches!(&record.payload, Ok(Payload::Avro { schema, .. }) if schema.name.starts_with(COMMAND_PREFIX))
}

fn json_fields(json: &str) -> Option<Fields<'_>> {
    Fields::of_plain(json).or_else(|| Some(recording::parse_line(json.as_bytes()).ok()??.into()))
}
