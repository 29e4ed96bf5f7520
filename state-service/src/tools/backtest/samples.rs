//! Shows what a mapping makes of each record in files of samples, as if they were in a source topic.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use common::{
    avro::wire,
    process::{output, text::printable, time::now_ms},
};
use engine::scenario::{ForeignRecord, Scenario};
use indicatif::ProgressBar;
use itertools::Itertools as _;
use mappings::{
    Hooks, Mapping, Skips,
    split::{
        chunks::{CHUNK_BYTES, Chunk, Chunks, count_lines},
        values::BatchValues,
    },
};
use serde_json::{Map, Value, json};

use super::{
    ReplayFactory,
    foreign::{ForeignReader, RecordCounts},
    logs,
};
use crate::{
    intake::{
        admission::AdmittedReport,
        sources::{AdmittedRecord, SourceSetting},
    },
    tools::offline::time,
};

struct SampleReader<'f, S: Scenario> {
    factory: &'f ReplayFactory<'f, S>,
    foreign: ForeignReader,
    mapping: &'f Mapping,
    is_for_json: bool,
    /// The fields that the mapping reads, and that no sample has had so far. They may be misspelt.
    unseen: BTreeSet<&'f str>,
}

/// Prints a line for each report, and for each record without one. Fails at the end if a record was rejected.
pub(super) fn show<'f, S: Scenario>(
    factory: &'f ReplayFactory<'f, S>,
    hooks: &Hooks,
    mapping: &'f Mapping,
    files: &[PathBuf],
    is_for_json: bool,
) -> Result<()> {
    // A topic has no name here, so the mapping's name takes its place as the agent.
    let setting = SourceSetting {
        topic: mapping.name.clone(),
        mapping: Some(mapping.name.clone()),
    };
    let mut reader = SampleReader {
        factory,
        foreign: ForeignReader::new(factory, &[setting], hooks)?,
        mapping,
        is_for_json,
        unseen: mapping.field_names.iter().map(String::as_str).collect(),
    };
    let mut rejected = 0;
    for path in files {
        let counts = reader.show_file(path);
        let counts = counts.with_context(|| path.display().to_string())?;
        if !is_for_json {
            output::say(counts.to_string());
        }
        rejected += counts.rejected;
    }
    if !is_for_json && !reader.unseen.is_empty() {
        let names = printable(&reader.unseen.iter().join(", ")).to_string();
        output::say(format!(
            "warning: the mapping reads fields that no sample has: {names}"
        ));
    }
    ensure!(
        rejected == 0,
        "records that would be dead letters: {rejected}"
    );
    Ok(())
}

impl<S: Scenario> SampleReader<'_, S> {
    fn show_file(&mut self, path: &Path) -> Result<RecordCounts> {
        let mut counts = RecordCounts::named(&path.display().to_string());
        let mut chunks = Chunks::new(logs::open(path, &ProgressBar::hidden())?, CHUNK_BYTES);
        while let Some(chunk) = chunks.next_chunk()? {
            self.show_chunk(&chunk, &mut counts)?;
        }
        Ok(counts)
    }

    fn show_chunk(&mut self, chunk: &Chunk, counts: &mut RecordCounts) -> Result<()> {
        let text = String::from_utf8_lossy(&chunk.text);
        self.unseen.retain(|name| !has_field(&text, name));
        let mut line = chunk.line;
        let mut counted = 0;
        for place in BatchValues::new(&chunk.text, self.mapping.splits_arrays()) {
            line += count_lines(&chunk.text[counted..place.start]);
            counted = place.start;
            let record = ForeignRecord::new(&self.mapping.name, &chunk.text[place], now_ms());
            let read = self.foreign.read(0, &record, 0)?;
            counts.add(&read);
            let skips = self.foreign.reader.take_senders(0).skips;
            counts.add_skips(&skips);
            self.show_record((&counts.name, line), record.value, &read, &skips)?;
        }
        Ok(())
    }

    fn show_record(
        &self,
        (file, line): (&str, u64),
        value: &[u8],
        read: &AdmittedRecord,
        skips: &Skips,
    ) -> Result<()> {
        let reports = read.reports.iter().map(|report| self.fields_of(report));
        let reports: Vec<_> = reports.collect::<Result<_>>()?;
        let rejected = read.rejected.as_ref().map(|why| &why.detail);
        let warnings = Vec::from_iter(read.warnings.iter().map(ToString::to_string));
        let unjudged = Vec::from_iter(skips.counts().map(|(cause, _)| cause.to_string()));
        if self.is_for_json {
            let all = json!({"file": file, "line": line, "reports": reports, "rejected": rejected, "unjudged": unjudged, "warnings": warnings});
            output::say(all.to_string());
            return Ok(());
        }
        let reports = read.reports.iter().zip(&reports);
        let mut results = Vec::from_iter(reports.map(|(report, fields)| {
            format!("{} UTC {}", time(report.observed_at_ms), json!(fields))
        }));
        results.extend(rejected.map(|why| format!("rejected: {why}")));
        results.extend(
            unjudged
                .iter()
                .map(|cause| format!("cannot be judged, {cause}: {}", self.skipped(value))),
        );
        if results.is_empty() {
            results.push(self.skipped(value));
        }
        results.extend(warnings.iter().map(|why| format!("warning: {why}")));
        for result in results {
            output::say(format!("line {line}: {}", printable(&result)));
        }
        Ok(())
    }

    /// Shows what the mapping reads of a skipped record, because the reason is among these fields.
    fn skipped(&self, value: &[u8]) -> String {
        let mut read = Vec::new();
        let json = String::from_utf8_lossy(value);
        match self.mapping.paths.extract(&json, &mut read) {
            Ok(()) if read != b"{}" => format!("skipped {}", String::from_utf8_lossy(&read)),
            _ => "skipped".to_owned(),
        }
    }

    /// The fields that the stored report would have, without the empty ones and the generated sequence number.
    fn fields_of(&self, report: &AdmittedReport) -> Result<Map<String, Value>> {
        let schema = self.factory.application.schema_of(&report.value)?;
        let datum = &report.value[wire::HEADER_LEN..];
        let json = schema.map_err(|why| anyhow!(why))?.to_json_text(datum)?;
        let mut fields: Map<String, Value> = serde_json::from_str(&json)?;
        fields.retain(|name, value| !value.is_null() && name != "sequence");
        Ok(fields)
    }
}

/// Also finds a field of JSON that a shipper has put into a string.
fn has_field(json: &str, name: &str) -> bool {
    json.contains(&format!("\"{name}\"")) || json.contains(&format!("\"{name}\\\""))
}
