//! Reads several log files in turn, so that their events come roughly in the order of their times.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    io::{self, BufReader, Read},
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use common::{avro::recording, process::time::now_ms};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::findings::{Findings, Outcome};
use crate::objects::mapping::{
    EventTiming, HookOptions, HookRequest, Mapping, Mappings, NoVote, Vote,
};

/// With more files than this, each is opened only when its time has come.
const MAX_OPEN_FILES: usize = 100;
/// The beginning of the year 2000, and the length of a day, in ms.
const MIN_TIME_MS: i64 = 946_684_800_000;
const DAY_MS: i64 = 86_400_000;

type Lines = Box<dyn Iterator<Item = io::Result<Vec<u8>>>>;

struct LogFile<'m> {
    path: &'m Path,
    options: HookOptions,
    mapping: Option<(&'m str, &'m Mapping)>,
    lines: Option<Lines>,
    line_number: u64,
    /// The time of the last event, in ms since 1970.
    last_ms: i64,
}

pub(super) struct LogReader<'m> {
    mappings: &'m Mappings,
    scenario: &'m str,
    time: RangeInclusive<i64>,
    now_ms: i64,
    /// By the time up to which each was read, and by its number.
    files: BTreeMap<(i64, usize), Box<LogFile<'m>>>,
    events: VecDeque<Vote>,
    findings: Findings,
    /// The first warning of each kind for each edge.
    warnings: BTreeMap<String, String>,
    progress: ProgressBar,
}

impl<'m> LogReader<'m> {
    /// `options` gets the name of an edge. Without a `chosen` mapping, each file gets the first that understands one of its lines.
    pub(super) fn open(
        paths: &'m [PathBuf],
        options: impl Fn(String) -> HookOptions,
        mappings: &'m Mappings,
        chosen: Option<&'m str>,
        scenario: &'m str,
        time: RangeInclusive<i64>,
    ) -> Result<Self> {
        let mut reader = Self {
            mappings,
            scenario,
            time,
            now_ms: now_ms(),
            files: BTreeMap::new(),
            events: VecDeque::new(),
            findings: Findings::default(),
            warnings: BTreeMap::new(),
            progress: ProgressBar::hidden(),
        };
        let mut bytes = 0;
        for (number, path) in paths.iter().enumerate() {
            let mut file = Box::new(LogFile {
                path,
                options: options(edge_of(&path.to_string_lossy()).to_owned()),
                mapping: chosen.zip(chosen.map(|name| mappings.get(name)).transpose()?),
                lines: None,
                line_number: 0,
                last_ms: i64::MIN,
            });
            if paths.len() > MAX_OPEN_FILES && path.is_file() {
                reader.read_event(&mut file)?;
                file.last_ms = reader
                    .events
                    .drain(..)
                    .next()
                    .map_or(i64::MIN, |vote| vote.observed_ms);
                (file.lines, file.line_number, reader.findings) = (None, 0, Findings::default());
            }
            bytes += path.metadata().map_or(0, |file| file.len());
            reader.files.insert((file.last_ms, number), file);
        }
        let style = ProgressStyle::with_template(if bytes > 0 {
            "{wide_bar} {bytes} of {total_bytes}, {eta} left"
        } else {
            "{bytes}"
        })?;
        reader.progress = ProgressBar::new(bytes)
            .with_style(style)
            .with_finish(ProgressFinish::AndClear);
        Ok(reader)
    }

    pub(super) fn next_event(&mut self) -> Result<Option<Vote>> {
        while self.events.is_empty()
            && let Some(((_, number), mut file)) = self.files.pop_first()
        {
            self.read_event(&mut file)?;
            if let Some(vote) = self.events.back() {
                // A single line with a wrong time must not make the rest of its file wait.
                let read_ms =
                    std::mem::replace(&mut file.last_ms, vote.observed_ms).min(vote.observed_ms);
                self.files.insert((read_ms, number), file);
            } else {
                self.findings
                    .mappings
                    .extend(file.mapping.map(|(name, _)| name.to_owned()));
            }
        }
        Ok(self.events.pop_front())
    }

    /// Reads up to the next line with an event, or to the end of the file.
    fn read_event(&mut self, file: &mut LogFile<'m>) -> Result<()> {
        let mut lines = match file.lines.take() {
            Some(lines) => lines,
            None => self
                .lines_of(file.path)
                .with_context(|| file.path.display().to_string())?,
        };
        while self.events.is_empty()
            && let Some(line) = lines.next()
        {
            file.line_number += 1;
            match line {
                Ok(line) if line.trim_ascii().is_empty() => {}
                Ok(line) => self.read_line(
                    file,
                    &str::from_utf8(&line)
                        .map_or_else(|_| String::from_utf8_lossy(&line), Into::into),
                ),
                Err(error) => {
                    let (path, number) = (file.path.display(), file.line_number);
                    self.findings.gaps.push(format!(
                        "{path} cannot be read from line {number} on: {error}"
                    ));
                    break;
                }
            }
        }
        file.lines = Some(lines);
        Ok(())
    }

    fn lines_of(&self, path: &Path) -> io::Result<Lines> {
        let from: Box<dyn Read + Send> = match path.to_str() {
            Some("-") => Box::new(io::stdin()),
            _ => Box::new(File::open(path)?),
        };
        let from = BufReader::with_capacity(64 << 10, self.progress.wrap_read(from));
        Ok(Box::new(recording::open(Box::new(from))?))
    }

    fn read_line(&mut self, file: &mut LogFile<'m>, line: &str) {
        let request = HookRequest {
            given: &file.options,
            login: None,
            scenario: self.scenario,
            arrived_ms: self.now_ms,
            timing: EventTiming::Recorded,
        };
        let place = (file.path, file.line_number);
        let recognise = || {
            let json = serde_json::from_str(line)
                .map_err(|_| "not JSON: each line must be one JSON object")?;
            (self.mappings.recognise(&json, &request)).ok_or(
                "no shipped mapping fits; one that you name with --mapping says what it lacks",
            )
        };
        let (_, mapping) = match file.mapping.map_or_else(recognise, Ok) {
            Ok(found) => *file.mapping.insert(found),
            Err(why) => return self.findings.count(Outcome::NotUnderstood, place, why),
        };
        let mut on_vote = |vote: Result<Vote, NoVote>| {
            let (outcome, detail) = match &vote {
                Ok(vote) if !(MIN_TIME_MS..self.now_ms + DAY_MS).contains(&vote.observed_ms) => (
                    Outcome::NotUnderstood,
                    "the time is in the future, or before the year 2000",
                ),
                Ok(vote) if self.time.contains(&vote.observed_ms) => {
                    (Outcome::Counted, vote.object())
                }
                Ok(_) | Err(NoVote::TooLate) => (Outcome::OtherTime, ""),
                Err(NoVote::Harmless) => (Outcome::Harmless, ""),
                Err(NoVote::OtherSite(site)) => (Outcome::OtherSite, site.as_str()),
                Err(NoVote::Refused(why)) => (
                    Outcome::NotUnderstood,
                    why.trim_start_matches("not understood: "),
                ),
            };
            self.findings.count(outcome, place, detail);
            self.events
                .extend(vote.ok().filter(|_| outcome == Outcome::Counted));
        };
        for (_, warning) in self
            .mappings
            .votes(mapping, line, &request, &mut on_vote)
            .warnings
        {
            self.warnings
                .entry(warning.topic())
                .or_insert_with(|| format!("Warning: {warning}"));
        }
    }

    pub(super) fn finish(mut self) -> Findings {
        self.findings.notes.extend(self.warnings.into_values());
        self.findings
    }
}

/// The name of a file without what logrotate adds to it.
fn edge_of(path: &str) -> &str {
    let path = path.strip_suffix(".gz").unwrap_or(path);
    let stem = path.trim_end_matches(|c: char| c.is_ascii_digit());
    let separator = if path.len() - stem.len() == "20260131".len() {
        '-'
    } else {
        '.'
    };
    let is_name = |name: &&str| name.ends_with(char::is_alphabetic);
    stem.strip_suffix(separator).filter(is_name).unwrap_or(path)
}

#[test]
fn rotated_files_belong_to_their_edge() {
    for path in [
        "a/audit.log",
        "a/audit.log.1",
        "a/audit.log.12.gz",
        "a/audit.log-20260131.gz",
    ] {
        assert_eq!(edge_of(path), "a/audit.log");
    }
    for path in ["edge-1", "edge2", "10.0.0.7", "-"] {
        assert_eq!(edge_of(path), path);
    }
}
