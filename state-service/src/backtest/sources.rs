//! Feeds the replays from the reports topic, or from a recording.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    ops::Range,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use common::{
    avro::{Encoder, Schema},
    past::{self, PATIENCE},
    registry::Registry,
    wire,
};
use engine::{
    kafka::fetch::{Fetched, Fetcher, SourceRecord},
    scenario::{
        general::Scenario,
        replay::{Found, Replay},
    },
    task::{Schemas, processor::Reason},
};
use flate2::bufread::MultiGzDecoder;
use serde_json::Value;
use tokio::runtime::Handle;

use super::Bench;

/// Number of records that are taken from librdkafka at once.
const BATCH: usize = 1_000;

/// What was read, and what today's rules and the new ones have made of it.
#[derive(Debug, Default)]
pub(super) struct Read {
    /// From `--since` to `--until`, in ms since 1970. If the first record is newer, the range begins there.
    pub(super) time: Range<i64>,
    pub(super) records: u64,
    pub(super) found: [Found; 2],
}

impl Read {
    fn finish<S: Scenario>(&mut self, replays: [Replay<S>; 2]) -> anyhow::Result<()> {
        for (all, replay) in self.found.iter_mut().zip(replays) {
            let found = replay.finish(self.time.end)?;
            all.incidents.extend(found.incidents);
            all.rejected += found.rejected;
        }
        Ok(())
    }
}

/// Looks schemas up, and waits for the answer.
struct Waiting<'r>(&'r Registry);

impl Schemas for Waiting<'_> {
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>> {
        past::schema(self.0, &Handle::current(), id).ok()
    }
}

/// Replays the reports topic from `from_ms` on, one partition after the other. A record is processed at the time of its
/// timestamp.
pub(super) fn topic<S: Scenario>(
    bench: &Bench<'_, S>,
    from_ms: i64,
    time: Range<i64>,
) -> anyhow::Result<Read> {
    let application = bench.application;
    let topic = &application.names.reports;
    let offsets = application.open(topic)?.offsets(from_ms)?;
    // The reports topic can have more partitions than the state. The service has forwarded their records.
    let partitions = application.open(&application.names.states)?.partitions();
    // The timestamp of a record whose agent's clock was ahead would move the clock of the replay.
    let from_the_future = application.rejected(from_ms, |letter| {
        letter.reason == Reason::FromTheFuture.name()
    })?;
    // Batches take much less time than single records.
    let mut fetcher = Fetcher::new(&application.consumer, BATCH)?;
    let (mut read, mut first_ms) = (
        Read {
            time: time.clone(),
            ..Read::default()
        },
        time.end,
    );
    let all: i64 = offsets
        .iter()
        .take(partitions)
        .map(|offsets| offsets.end - offsets.start)
        .sum();
    let mut pace = application.pace(all);
    for (partition, offsets) in (0..)
        .zip(offsets)
        .take(partitions)
        .filter(|(_, offsets)| !offsets.is_empty())
    {
        let mut replays = bench.replays(partition, u32::try_from(partitions)?)?;
        fetcher.assign(topic, partition, offsets.start)?;
        let (mut is_done, mut heard) = (false, Instant::now());
        while !is_done {
            ensure!(
                heard.elapsed() < PATIENCE,
                "partition {partition} of {topic} returns no records"
            );
            let batch = fetcher.next(Duration::from_millis(20));
            for fetched in batch.iter() {
                match fetched {
                    Fetched::Record(of, record) if of == partition && !is_done => {
                        if !from_the_future.is_empty()
                            && from_the_future.contains(&(partition, record.offset))
                        {
                            continue;
                        }
                        let at_ms = record.timestamp_ms.unwrap_or_default();
                        is_done = record.offset >= offsets.end || at_ms > time.end;
                        for replay in replays.iter_mut().filter(|_| !is_done) {
                            replay.feed(
                                &record,
                                at_ms,
                                &mut Waiting(&bench.application.registry),
                            )?;
                        }
                        read.records += u64::from(!is_done);
                        first_ms = first_ms.min(at_ms);
                    }
                    Fetched::End(end) => is_done |= end.partition == partition,
                    Fetched::Trouble(_, why) => {
                        tracing::warn!(why, "cannot read the reports; trying again");
                    }
                    Fetched::Record(..) => {}
                }
            }
            if batch
                .iter()
                .any(|fetched| matches!(fetched, Fetched::Record(..)))
            {
                pace.keep(read.records);
                heard = Instant::now();
            }
        }
        fetcher.unassign(topic, partition)?;
        read.finish(replays)?;
    }
    read.time.start = time.start.max(first_ms);
    Ok(read)
}

/// Replays a recording. A report is processed at the time of its observation.
pub(super) fn recording<S: Scenario>(
    bench: &Bench<'_, S>,
    path: &Path,
    since_ms: Option<i64>,
    until_ms: Option<i64>,
) -> anyhow::Result<Read> {
    let mut file = BufReader::new(File::open(path)?);
    let lines: Box<dyn BufRead> = match file.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(BufReader::new(MultiGzDecoder::new(file))),
        start if common::text::is_utf16(start) => {
            Box::new(std::io::Cursor::new(common::text::read(path)?))
        }
        _ => Box::new(file),
    };
    let reports =
        Encoder::<S::Report>::new(bench.application.registry.remember(1, S::report_schema())?);
    let checks = bench.codecs.checks();
    let with_checks = bench.application.registry.remember(2, checks.schema())?;
    let scenario = S::new(bench.rules[0].scenario.clone());
    let mut replays = bench.replays(0, 1)?;
    let (mut records, mut first_ms, mut last_ms) = (0, i64::MAX, i64::MIN);
    for (line, number) in lines.lines().zip(1..) {
        let line = line.with_context(|| format!("line {number}"))?;
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() {
            continue;
        }
        let encode = || {
            let mut fields: Value =
                serde_json::from_str(line).map_err(|error| error.to_string())?;
            let check = fields.as_object_mut().map(|fields| checks.take(fields));
            let check = check.transpose().map_err(|why| why.to_string())?;
            let report: S::Report = crate::http::reports::read(fields, &[])?;
            let mut value = reports.encode(&report).map_err(|error| error.to_string())?;
            let (object, _, at_ms) =
                bench
                    .codecs
                    .check(&scenario, reports.schema(), &value[wire::HEADER_LEN..])?;
            if let Some(check) = check.filter(|check| !check.is_empty()) {
                check.validate(at_ms).map_err(|why| why.to_string())?;
                value = checks.append(&value, &check, with_checks.id);
            }
            Ok::<_, String>((object, at_ms, value))
        };
        let (object, at_ms, value) =
            encode().map_err(|why| anyhow::anyhow!("line {number}: {why}"))?;
        if until_ms.is_some_and(|until_ms| at_ms > until_ms) {
            continue;
        }
        let record = SourceRecord {
            offset: number,
            timestamp_ms: Some(at_ms),
            key: Some(object.as_bytes()),
            value: Some(&value),
        };
        for replay in &mut replays {
            replay.feed(&record, at_ms, &mut Waiting(&bench.application.registry))?;
        }
        (records, first_ms, last_ms) = (records + 1, first_ms.min(at_ms), last_ms.max(at_ms));
    }
    ensure!(records > 0, "the recording has no reports of this time");
    let time = since_ms.unwrap_or(first_ms).max(first_ms)..until_ms.unwrap_or(last_ms);
    let mut read = Read {
        time,
        records,
        ..Read::default()
    };
    read.finish(replays)?;
    Ok(read)
}
