//! Writes the topics and the findings of a failed run to files, so that the cause can be found.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::checker::Finding;
use crate::faults::inject::Done;
use crate::tail::Tail;
use crate::world::World;

/// Writes the faults, the findings and the records of all topics to files, one in each line.
///
/// # Errors
/// A topic cannot be read, or a file cannot be written.
pub(crate) fn write(
    folder: &Path,
    faults: &[Done],
    findings: &[Finding],
    world: &World,
) -> Result<()> {
    let lines = |name: &str, lines: Vec<String>| {
        let path = folder.join(name);
        fs::write(&path, lines.join("\n") + "\n").with_context(|| format!("{}", path.display()))
    };
    let json = |faults: &Done| serde_json::to_string(faults);
    lines(
        "faults.jsonl",
        faults.iter().map(json).collect::<Result<_, _>>()?,
    )?;
    lines(
        "findings.txt",
        findings.iter().map(ToString::to_string).collect(),
    )?;
    let names = world.app.names();
    for topic in [
        &names.reports,
        &names.states,
        &names.dead_letters,
        &names.changelog,
        &names.instances,
        &names.plans,
    ] {
        let records = Tail::new(&world.client, topic)?.advance_with_originals()?;
        let records = records.into_iter().map(|(record, original_ms)| {
            let text = |bytes: &Option<Vec<u8>>| bytes.as_deref().map(shown);
            json!({
                "partition": record.partition,
                "offset": record.offset,
                "timestamp_ms": record.timestamp_ms,
                "original_ms": original_ms,
                "key": text(&record.key),
                "value": text(&record.value),
            })
            .to_string()
        });
        lines(&format!("{topic}.jsonl"), records.collect())?;
    }
    Ok(())
}

/// Shows printable ASCII characters unchanged, and all other bytes in hexadecimal.
fn shown(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        if byte.is_ascii_graphic() || *byte == b' ' {
            text.push(char::from(*byte));
        } else {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}
