//! Reads all files: this thread cuts them into chunks, and one thread for each core turns the lines of a chunk into votes.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, BufReader, Read},
    ops::RangeInclusive,
    panic::resume_unwind,
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
};

use anyhow::{Context as _, Result};
use common::process::{text, time::now_ms};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use mappings::{
    EventTiming, HookOptions, HookRequest, Hooks, LogLine, Mapping, NoVote, Vote,
    split::chunks::{CHUNK_BYTES, Chunk, Chunks, count_lines},
};
use parking_lot::Mutex;

use super::{
    UNNAMED_SITE,
    files::LogFiles,
    levels::DAY_MS,
    lines::{LineCounts, Outcome, Place},
    votes::{SortedVotes, VoteBatch, VoteSorter},
};

/// The beginning of the year 1990, in ms.
const MIN_TIME_MS: i64 = 631_152_000_000;
/// More threads than this would wait for the one that reads.
const MAX_THREADS: usize = 16;

/// A chunk with the index of its file.
type Job = (usize, Chunk);

pub(super) struct LogReader<'m> {
    pub(super) mappings: &'m Hooks,
    /// Without it, each line gets a mapping that understands it.
    pub(super) chosen: Option<&'m Mapping>,
    pub(super) options: HookOptions,
    /// For each file, the site of its lines that name none.
    pub(super) unnamed_sites: Vec<String>,
    pub(super) scenario: &'m str,
    pub(super) canonical: fn(&str) -> Cow<'_, str>,
    /// Lines from other times are left out.
    pub(super) time: RangeInclusive<i64>,
}

impl LogReader<'_> {
    pub(super) fn read(&self, files: &LogFiles) -> Result<(SortedVotes, LineCounts)> {
        let threads = thread::available_parallelism()
            .map_or(1, usize::from)
            .min(MAX_THREADS);
        let sorter = Mutex::new(VoteSorter::new());
        let (to_threads, jobs) = sync_channel(threads);
        let lines = thread::scope(|scope| {
            // When all threads have failed, the channel closes, and the reading stops.
            let jobs = Arc::new(Mutex::new(jobs));
            let workers = Vec::from_iter(std::iter::repeat_n(jobs, threads).map(|jobs| {
                let sorter = &sorter;
                scope.spawn(move || self.work(&jobs, sorter))
            }));
            let mut lines = LineCounts::default();
            let cut = cut_files(files, to_threads);
            for worker in workers {
                lines.merge(worker.join().unwrap_or_else(|panic| resume_unwind(panic))?);
            }
            lines.gaps = cut?;
            anyhow::Ok(lines)
        })?;
        Ok((sorter.into_inner().finish()?, lines))
    }

    fn work(&self, jobs: &Mutex<Receiver<Job>>, sorter: &Mutex<VoteSorter>) -> Result<LineCounts> {
        let mut lines = LineCounts::default();
        let next_job = || jobs.lock().recv();
        while let Ok((file, chunk)) = next_job() {
            let votes = self.read_chunk(&chunk, file, &mut lines);
            sorter.lock().add(&votes)?;
        }
        Ok(lines)
    }

    fn read_chunk(&self, chunk: &Chunk, file: usize, lines: &mut LineCounts) -> VoteBatch {
        let text = str::from_utf8(&chunk.text)
            .map_or_else(|_| String::from_utf8_lossy(&chunk.text), Cow::from);
        let request = HookRequest {
            given: &self.options,
            login: None,
            scenario: self.scenario,
            arrived_ms: now_ms(),
            timing: EventTiming::Recorded,
        };
        let mut votes = VoteBatch::default();
        let mut place = Place {
            file,
            line: chunk.line,
        };
        let mut position = 0;
        let mut on_line = |line: LogLine<'_>| {
            place.line += count_lines(&text.as_bytes()[position..line.position]);
            position = line.position;
            let (outcome, detail) = self.outcome(&line.vote, request.arrived_ms);
            let unnamed = (detail == UNNAMED_SITE).then(|| &*self.unnamed_sites[file]);
            match &line.vote {
                Err(NoVote::Unjudged(cause)) => lines.count(outcome, place, &cause.to_string()),
                _ => lines.count(outcome, place, unnamed.unwrap_or(detail)),
            }
            let mapped = line.mapping.map(|mapping| lines.mapped_by(mapping));
            if let (Outcome::Counted | Outcome::Request, Ok(vote), Some(mapped)) =
                (outcome, &line.vote, mapped)
            {
                mapped.note_site(unnamed);
                votes.push(vote, &(self.canonical)(unnamed.unwrap_or(detail)), file);
            }
            lines.note(line.warning);
        };
        self.mappings
            .read_log(self.chosen, &text, &request, &mut on_line);
        votes
    }

    /// What has become of a line, and its site or the reason.
    fn outcome<'v>(&self, vote: &'v Result<Vote, NoVote>, now_ms: i64) -> (Outcome, &'v str) {
        match vote {
            Ok(vote) if !(MIN_TIME_MS..now_ms + DAY_MS).contains(&vote.observed_ms) => (
                Outcome::NotUnderstood,
                "the time is in the future, or before the year 1990",
            ),
            Ok(vote) if !self.time.contains(&vote.observed_ms) => (Outcome::OtherTime, ""),
            Ok(vote) if vote.event.as_ref().is_some_and(|event| !event.is_attack) => {
                (Outcome::Request, vote.object())
            }
            Ok(vote) => (Outcome::Counted, vote.object()),
            Err(NoVote::TooLate) => (Outcome::OtherTime, ""),
            Err(NoVote::Harmless) => (Outcome::Harmless, ""),
            Err(NoVote::Message) => (Outcome::Message, ""),
            Err(NoVote::Ignored(rule)) => (Outcome::Ignored, rule),
            Err(NoVote::OtherSite(site)) => (Outcome::OtherSite, site),
            Err(NoVote::Unjudged(_)) => (Outcome::NotUnderstood, ""),
            Err(NoVote::Unclear(why) | NoVote::Refused(why)) => (
                Outcome::NotUnderstood,
                why.trim_start_matches("not understood: "),
            ),
        }
    }
}

/// Sends the chunks of all files, and then closes the channel. Returns a sentence for each file that cannot be read to its end.
fn cut_files(files: &LogFiles, to_threads: SyncSender<Job>) -> Result<Vec<String>> {
    let progress = progress_bar(files.bytes())?;
    let mut gaps = Vec::new();
    for (number, file) in files.files.iter().enumerate() {
        let path = file.path.display();
        let text = open(&file.path, &progress).with_context(|| path.to_string())?;
        let mut chunks = Chunks::new(text, CHUNK_BYTES);
        loop {
            match chunks.next_chunk() {
                Ok(Some(chunk)) => to_threads
                    .send((number, chunk))
                    .ok()
                    .context("all threads have failed")?,
                Ok(None) => break,
                Err(error) => gaps.push(format!(
                    "{path} cannot be read from line {} on: {error}",
                    chunks.line
                )),
            }
        }
    }
    drop(to_threads);
    Ok(gaps)
}

pub(in crate::tools::backtest) fn open(
    path: &Path,
    progress: &ProgressBar,
) -> io::Result<impl Read + use<>> {
    let from: Box<dyn Read + Send> = match path.to_str() {
        Some("-") => Box::new(io::stdin()),
        _ => Box::new(File::open(path)?),
    };
    text::stream(Box::new(BufReader::with_capacity(
        64 << 10,
        progress.wrap_read(from),
    )))
}

fn progress_bar(bytes: u64) -> Result<ProgressBar> {
    let template = if bytes > 0 {
        "{wide_bar} {bytes} of {total_bytes}, {eta} left"
    } else {
        "{bytes}"
    };
    let bar = ProgressBar::new(bytes).with_style(ProgressStyle::with_template(template)?);
    Ok(bar.with_finish(ProgressFinish::AndClear))
}
