//! Prints dead letters, for people or as JSON.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Write as _},
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use common::{
    avro::wire,
    process::text::printable,
    schema::{DeadLetter, incident::shortened},
};
use serde_json::json;

use super::{DeadLettersConfig, Place, StoredLetter, schemas::OriginalSchemas};
use crate::tools::offline::{OfflineApp, time};

/// The text lists at most this number of dead letters.
const MAX_LISTED: usize = 100;

/// The newest dead letters, and the number of all by reason.
#[derive(Default)]
struct LetterSummary {
    lines: BTreeMap<(i64, Place), String>,
    reasons: BTreeMap<String, usize>,
}

impl LetterSummary {
    /// A line names the original record unless that is in the topic `reports`.
    fn add(&mut self, place: Place, letter: DeadLetter, reports: &str) {
        let key = letter
            .key
            .as_deref()
            .map_or("(no key)".into(), String::from_utf8_lossy);
        let mut line = format!("{}  {}: {}", shortened(&key), letter.reason, letter.detail);
        if letter.topic != reports {
            line += &format!(
                " (topic {}, partition {}, offset {})",
                letter.topic, letter.partition, letter.offset
            );
        }
        self.lines.insert((letter.failed_at_ms, place), line);
        if self.lines.len() > MAX_LISTED {
            self.lines.pop_first();
        }
        *self.reasons.entry(letter.reason).or_default() += 1;
    }
}

impl fmt::Display for LetterSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((at_ms, place), line) in &self.lines {
            writeln!(f, "{place:8}  {} UTC  {}", time(*at_ms), printable(line))?;
        }
        let count: usize = self.reasons.values().sum();
        write!(f, "Dead letters: {count}")?;
        if count > MAX_LISTED {
            write!(
                f,
                "; these are the newest {MAX_LISTED}, and --json lists all"
            )?;
        }
        let mut reasons = self.reasons.iter();
        reasons.try_for_each(|(reason, count)| write!(f, "\n  {}: {count}", printable(reason)))
    }
}

pub(super) fn text(config: &DeadLettersConfig, application: &OfflineApp) -> anyhow::Result<()> {
    let mut summary = LetterSummary::default();
    config.read(application, |stored| {
        summary.add(stored.place, stored.letter, &application.names.reports);
        Ok(())
    })?;
    Ok(writeln!(io::stdout(), "{summary}")?)
}

pub(super) fn json(config: &DeadLettersConfig, application: &OfflineApp) -> anyhow::Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut schemas = OriginalSchemas::new(application);
    config.read(application, |stored| {
        let framed = schemas.resolve(&stored)?;
        let record =
            framed.and_then(|(schema, value)| schema.read_json(&value[wire::HEADER_LEN..]).ok());
        let StoredLetter { place, letter, .. } = stored;
        let line = json!({
            "place": place.to_string(),
            "failed_at_ms": letter.failed_at_ms,
            "reason": letter.reason,
            "detail": letter.detail,
            "topic": letter.topic,
            "partition": letter.partition,
            "offset": letter.offset,
            "timestamp_ms": letter.timestamp_ms,
            "key": letter.key.as_deref().map(String::from_utf8_lossy),
            "record": record,
            "value_base64": letter.value.map(|value| BASE64_STANDARD.encode(value)),
        });
        Ok(writeln!(out, "{line}")?)
    })?;
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_letters_are_one_line_each_and_all_are_counted() {
        let mut summary = LetterSummary::default();
        for second in (0..150).rev() {
            let letter = DeadLetter {
                topic: "reports".to_owned(),
                partition: 0,
                offset: 0,
                timestamp_ms: None,
                reason: if second < 10 { "too-large" } else { "refused" }.to_owned(),
                detail: "\u{1b}[2J".to_owned(),
                key: Some(b"a\nb\xff".repeat(1_000)),
                value: None,
                failed_at_ms: second * 1_000,
            };
            let reports = if second == 149 { "other" } else { "reports" };
            summary.add(Place(3, second), letter, reports);
        }
        let text = summary.to_string();
        assert!(
            text.starts_with("3:50      1970-01-01 00:00:50 UTC  a"),
            "{text}"
        );
        assert_eq!(
            text.matches("(topic reports, partition 0, offset 0)")
                .count(),
            1
        );
        assert!(text.lines().all(|line| line.len() < 500) && !text.contains('\u{1b}'));
        assert_eq!(
            Vec::from_iter(text.lines().skip(MAX_LISTED)),
            [
                "Dead letters: 150; these are the newest 100, and --json lists all",
                "  refused: 140",
                "  too-large: 10"
            ]
        );
    }
}
