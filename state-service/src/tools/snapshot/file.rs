//! Reads and writes an export file, which `docs/reference/export.md` describes.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use common::process::text::{self, printable};
use serde::{Deserialize, Serialize};
use voting::snapshot::{ExportedObject, ExportedPartition, ExportedRecord, Vocabulary};
use xxhash_rust::xxh3::Xxh3;

use super::{numbers, progress::Progress};
use crate::server::stored_rules::IdSpelling;

pub(super) const FORMAT: u64 = 2;
/// It has all [numbers] as they are, and a checksum of the exact text.
pub(super) const FIRST_FORMAT: u64 = 1;
/// The largest object takes about half of this.
const MAX_LINE_BYTES: u64 = 64 << 20;
const BUFFER_BYTES: usize = 1 << 18;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Line {
    Header(Header),
    /// `text` is `None` if the registry has lost the schema.
    Schema {
        id: u32,
        text: Option<String>,
    },
    Object(Box<ExportedObject>),
    /// A value of a service that does not vote.
    Value {
        id: String,
        #[serde(flatten)]
        row: RowContent,
    },
    /// A row of a named store. `object` is empty for the service's own position in its source topic.
    Stored {
        object: String,
        store: String,
        key: String,
        #[serde(flatten)]
        row: RowContent,
    },
    /// The last record of a key in the states topic of such a service.
    Published {
        id: String,
        value: ExportedRecord,
    },
    Partition(Box<ExportedPartition>),
    /// A record of the incidents topic.
    Archived {
        key: String,
        at_ms: Option<i64>,
        value: ExportedRecord,
    },
    /// A row of the notifier's journal.
    Notified {
        key: String,
        #[serde(flatten)]
        row: RowContent,
    },
    /// The count and the checksum are those of the lines before. A person who edits the file removes both.
    End {
        lines: Option<u64>,
        checksum: Option<String>,
    },
}

/// The bytes of a row: as JSON if that gives the same bytes again.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RowContent {
    Json(serde_json::Value),
    Base64(String),
}

impl RowContent {
    pub(super) fn of(row: &[u8]) -> Self {
        let json = str::from_utf8(row)
            .ok()
            .and_then(|text| numbers::read(text).ok())
            .map(Self::Json);
        let exact = json.filter(|json| json.bytes().is_ok_and(|bytes| bytes == row));
        exact.unwrap_or_else(|| Self::Base64(BASE64_STANDARD.encode(row)))
    }

    pub(super) fn bytes(&self) -> Result<Vec<u8>> {
        Ok(match self {
            Self::Json(json) => serde_json::to_vec(json)?,
            Self::Base64(text) => BASE64_STANDARD.decode(text)?,
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) format: u64,
    pub(super) release: String,
    pub(super) application: String,
    pub(super) scenario: String,
    pub(super) exported_at_ms: i64,
    pub(super) partitions: u32,
    /// `None` for a service that does not vote.
    pub(super) vocabulary: Option<Vocabulary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) spelling: Option<IdSpelling>,
}

/// The count and the checksum of lines, without their line breaks.
#[derive(Default)]
struct LineSum {
    lines: u64,
    hash: Xxh3,
}

impl LineSum {
    fn add(&mut self, line: &str, format: u64) {
        self.lines += 1;
        let mut from = 0;
        // Some tools write 1.0 as 1.
        for (at, _) in line.match_indices('.').filter(|_| format != FIRST_FORMAT) {
            if let [b'.', b'0', b',' | b'}' | b']', ..] = line.as_bytes()[at..] {
                self.hash.update(&line.as_bytes()[from..at]);
                from = at + 2;
            }
        }
        self.hash.update(&line.as_bytes()[from..]);
    }

    fn checksum(&self) -> String {
        format!("{:016x}", self.hash.digest())
    }
}

pub(super) struct ExportWriter<'w> {
    out: BufWriter<&'w mut dyn Write>,
    sum: LineSum,
    buffer: Vec<u8>,
}

impl<'w> ExportWriter<'w> {
    pub(super) fn new(out: &'w mut dyn Write) -> Self {
        Self {
            out: BufWriter::with_capacity(BUFFER_BYTES, out),
            sum: LineSum::default(),
            buffer: Vec::new(),
        }
    }

    pub(super) fn write(&mut self, line: &Line) -> Result<()> {
        self.buffer.clear();
        numbers::write(&mut self.buffer, line)?;
        self.sum.add(str::from_utf8(&self.buffer)?, FORMAT);
        self.buffer.push(b'\n');
        self.out
            .write_all(&self.buffer)
            .context("cannot write the file")
    }

    pub(super) fn finish(mut self) -> Result<()> {
        let (lines, checksum) = (Some(self.sum.lines), Some(self.sum.checksum()));
        self.write(&Line::End { lines, checksum })?;
        self.out.flush().context("cannot write the file")
    }
}

/// What was found at the end of a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FileEnd {
    /// The checksum of the text that was read.
    found: String,
    /// `None` if a person has edited the file.
    stated: Option<String>,
}

impl FileEnd {
    pub(super) fn is_edited(&self) -> bool {
        self.stated.is_none()
    }
}

const CHANGED: &str = r#"the file was changed after the export; if that is intended, replace its last line by {"end":{}}"#;

/// A file that can be read several times. It stays open, so a new export with the same name does not affect it.
pub(super) struct ExportFile {
    pub(super) path: PathBuf,
    pub(super) header: Header,
    file: File,
}

impl ExportFile {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let open = || {
            ensure!(
                path != Path::new("-") && path.metadata()?.is_file(),
                "it must be a regular file, because it is read more than once"
            );
            let file = File::open(path)?;
            let header = header(
                LineReader::new(&file)?
                    .next_line()?
                    .context("it is empty")?,
            )?;
            let path = std::path::absolute(path)?;
            Ok(Self { path, header, file })
        };
        open().with_context(|| path.display().to_string())
    }

    /// Fails if the content is not what was exported. A tool may have changed its spelling.
    pub(super) fn check_sum(&self, end: &FileEnd) -> Result<()> {
        let Some(stated) = end.stated.as_ref().filter(|stated| **stated != end.found) else {
            return Ok(());
        };
        let mut nowhere = std::io::sink();
        let mut again = ExportWriter::new(&mut nowhere);
        self.read("checking", |line| again.write(&line))?;
        ensure!(
            *stated == again.sum.checksum(),
            "{}: {CHANGED}",
            self.path.display()
        );
        Ok(())
    }

    /// Passes each line before the last one to `found`. An error names the line.
    pub(super) fn read(
        &self,
        step: &'static str,
        mut found: impl FnMut(Line) -> Result<()>,
    ) -> Result<FileEnd> {
        let (mut reader, mut sum) = (LineReader::new(&self.file)?, LineSum::default());
        let (mut progress, size) = (Progress::of(step), self.file.metadata()?.len());
        let mut read = || loop {
            let text = reader
                .next_line()?
                .context("the file is cut off: its last line is missing")?;
            let text = str::from_utf8(text)?;
            let line = match self.header.format {
                FIRST_FORMAT => serde_json::from_str(text),
                _ => numbers::read(text),
            };
            match line.map_err(|error| explain(&error))? {
                Line::Header(_) if sum.lines > 0 => bail!("a second header"),
                Line::End { lines, checksum } => {
                    ensure!(lines.is_none_or(|lines| lines == sum.lines), CHANGED);
                    ensure!(
                        reader.next_line()?.is_none(),
                        "the file has data after its last line"
                    );
                    return Ok(FileEnd {
                        found: sum.checksum(),
                        stated: checksum,
                    });
                }
                line => found(line)?,
            }
            sum.add(text, self.header.format);
            if sum.lines.is_multiple_of(1_000) {
                progress.set((&self.file).stream_position()?, size);
            }
        };
        read().map_err(|error: anyhow::Error| {
            anyhow!(
                "{}, line {}: {}",
                self.path.display(),
                reader.number,
                printable(&format!("{error:#}"))
            )
        })
    }
}

/// An error of JSON, without the parser's own line number, which is always 1.
fn explain(error: &serde_json::Error) -> anyhow::Error {
    if error.is_eof() {
        return anyhow!("the line is cut off");
    }
    anyhow!(
        error
            .to_string()
            .replace(" at line 1 column ", " at column ")
    )
}

fn header(line: &[u8]) -> Result<Header> {
    let line: serde_json::Value = serde_json::from_slice(line).unwrap_or_default();
    match line["header"]["format"].as_u64() {
        Some(FIRST_FORMAT..=FORMAT) => Header::deserialize(&line["header"]).context("line 1"),
        Some(other) => {
            bail!("it has format {other}, and this release reads formats up to {FORMAT}")
        }
        None => bail!("it does not begin with the header of an export"),
    }
}

struct LineReader<'f> {
    file: text::Input<'f>,
    line: Vec<u8>,
    number: u64,
}

impl<'f> LineReader<'f> {
    fn new(mut file: &'f File) -> Result<Self> {
        file.rewind()?;
        Ok(Self {
            file: text::stream(Box::new(BufReader::with_capacity(BUFFER_BYTES, file)))?,
            line: Vec::new(),
            number: 0,
        })
    }

    /// The next line that is not empty, without white space around it. An indented object counts as one line.
    fn next_line(&mut self) -> Result<Option<&[u8]>> {
        self.line.clear();
        let mut is_indented = false;
        loop {
            let start = self.line.len();
            if (&mut self.file)
                .take(MAX_LINE_BYTES)
                .read_until(b'\n', &mut self.line)?
                == 0
            {
                return Ok(is_indented.then_some(&self.line));
            }
            self.number += 1;
            ensure!(
                (self.line.len() as u64) < MAX_LINE_BYTES,
                "a line is longer than {} MiB",
                MAX_LINE_BYTES >> 20
            );
            match self.line[start..].trim_ascii_end() {
                b"" => self.line.truncate(start),
                b"{" => is_indented = true,
                part if is_indented && part != b"}" => {}
                _ => return Ok(Some(self.line.trim_ascii())),
            }
        }
    }
}
