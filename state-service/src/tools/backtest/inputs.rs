//! Feeds the replays from the reports topic, or from a recording.

use std::{
    fs::File,
    io::{self, BufReader},
    ops::Range,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use common::{
    avro::{
        Schema, recording,
        registry::{self, Registry},
    },
    kafka::{reader::READ_TIMEOUT, record::add_frame},
    process::{
        text::printable,
        time::{now_ms, other_unit},
    },
};
use engine::scenario::Scenario;
use serde_json::Value;
use streams::{
    kafka::fetch::{Fetched, Fetcher},
    task::Schemas,
};
use tokio::runtime::Handle;
use voting::{
    agents::signatures::FailedCheck,
    audit::replay::{Replay, ReplayEvent, is_tick},
};

use super::{
    ReplayFactory, foreign::RecordCounts, recorded::RecordedValues, sorted_replay::SortedReplay,
    sorter::RecordedReport,
};
use crate::tools::offline::archived_rules;

/// Number of records that are taken from librdkafka at once.
const BATCH: usize = 1_000;
/// Timestamps that are out of order by more than this time, in ms, are not explained by clocks and retries.
const MAX_DISORDER_MS: i64 = 60_000;
/// The beginning of the year 2100. A recording has no clock that `--max-skew` could refer to, so this limits its times.
const MAX_TIME_MS: i64 = 4_102_444_800_000;

/// What was read, and what today's rules and the new ones have made of it.
#[derive(Debug, Default)]
pub(super) struct ReplayResult {
    /// From `--since` to `--until`, in ms since 1970. If the first record is newer, the range begins there.
    pub(super) time: Range<i64>,
    pub(super) records: u64,
    /// Number of records of the topic whose timestamp is in the future, or far behind that of an earlier record.
    pub(super) misdated: u64,
    pub(super) found: [ReplayEvent; 2],
    /// Empty unless source topics were read.
    pub(super) topics: Vec<RecordCounts>,
}

impl ReplayResult {
    pub(super) fn finish<S: Scenario>(&mut self, replays: [Replay<S>; 2]) -> anyhow::Result<()> {
        for (all, replay) in self.found.iter_mut().zip(replays) {
            let found = replay.finish(self.time.end)?;
            all.incidents.extend(found.incidents);
            all.rejected += found.rejected;
        }
        Ok(())
    }
}

/// Looks schemas up, and waits for the answer.
pub(super) struct BlockingLookup<'r>(pub(super) &'r Registry);

impl Schemas for BlockingLookup<'_> {
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>> {
        registry::resolve_blocking(self.0, &Handle::current(), id).ok()
    }
}

/// Replays the reports topic from `from_ms` on, one partition after the other. A record is processed at the time of its
/// timestamp.
pub(super) fn topic<S: Scenario>(
    factory: &ReplayFactory<'_, S>,
    from_ms: i64,
    time: Range<i64>,
) -> anyhow::Result<ReplayResult> {
    let application = factory.application;
    let topic = &application.names.reports;
    let offsets = application.open(topic)?.offsets(from_ms)?;
    // The reports topic can have more partitions than the state. The service has forwarded their records.
    let partitions = application
        .open(&application.names.states)?
        .partitions()
        .len();
    // The timestamp of a record whose agent's clock was ahead would move the clock of the replay. And the replay has no keys
    // to check signatures.
    let skipped = application.rejected(from_ms, |letter| {
        FailedCheck::from(letter) != FailedCheck::Content
    })?;
    // The line about today's rules says if the archive cannot be read.
    let mutes = archived_rules::mutes_at(application, from_ms, u32::try_from(partitions)?)
        .unwrap_or_default();
    // Batches take much less time than single records.
    let mut fetcher = Fetcher::new(&application.consumer, BATCH)?;
    let (mut read, mut first_ms) = (
        ReplayResult {
            time: time.clone(),
            ..ReplayResult::default()
        },
        time.end,
    );
    let all: i64 = offsets
        .iter()
        .take(partitions)
        .map(|offsets| offsets.end - offsets.start)
        .sum();
    let (mut pace, future_ms) = (application.pace(all), now_ms() + MAX_DISORDER_MS);
    for (partition, offsets) in (0..)
        .zip(offsets)
        .take(partitions)
        .filter(|(_, offsets)| !offsets.is_empty())
    {
        let mut replays = factory.replays(partition, u32::try_from(partitions)?)?;
        if let Some(mutes) = mutes.get(partition as usize) {
            replays
                .iter_mut()
                .for_each(|replay| replay.set_mutes(mutes));
        }
        // A misdated first record must not take effect at `from_ms`, where its report would seem to come from a fast clock.
        let first_time_ms =
            first_time_ms(&mut fetcher, topic, partition, &offsets, from_ms..future_ms)?;
        let mut clock_ms = first_time_ms.unwrap_or(time.end);
        fetcher.assign(topic, partition, offsets.start)?;
        let (mut is_done, mut heard) = (false, Instant::now());
        while !is_done {
            ensure!(
                heard.elapsed() < READ_TIMEOUT,
                "partition {partition} of {topic} returns no records"
            );
            let batch = fetcher.next(Duration::from_millis(20));
            for ((fetched, schema), original) in batch.with_schemas().zip(batch.originals()) {
                match fetched {
                    Fetched::Record(of, record) if of == partition && !is_done => {
                        let mut framed = Vec::new();
                        let mut record = record;
                        if let (Some(schema), Some(datum)) = (schema, record.value) {
                            framed.extend(datum);
                            add_frame(&mut framed, schema, &application.registry)?;
                            record.value = Some(&framed);
                        }
                        if skipped.reason_of(partition, &record).is_some() {
                            continue;
                        }
                        let mut at_ms = record.timestamp_ms.unwrap_or_default();
                        if !(clock_ms.saturating_sub(MAX_DISORDER_MS)..future_ms).contains(&at_ms) {
                            read.misdated += u64::from(record.offset < offsets.end);
                            at_ms = clock_ms;
                        }
                        clock_ms = clock_ms.max(at_ms);
                        is_done = record.offset >= offsets.end || at_ms > time.end;
                        for replay in replays.iter_mut().filter(|_| !is_done) {
                            replay.feed_marked(
                                &record,
                                original,
                                at_ms,
                                &mut BlockingLookup(&factory.application.registry),
                            )?;
                        }
                        read.records += u64::from(!is_done && !is_tick(&record));
                        first_ms = first_ms.min(at_ms);
                    }
                    Fetched::End(end) => is_done |= end.partition == partition,
                    Fetched::Trouble(_, why) => {
                        tracing::warn!(why, "cannot read the reports, retrying");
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

/// The first timestamp at these `offsets` that is `plausible`, in ms since 1970.
fn first_time_ms(
    fetcher: &mut Fetcher,
    topic: &str,
    partition: u32,
    offsets: &Range<i64>,
    plausible: Range<i64>,
) -> anyhow::Result<Option<i64>> {
    fetcher.assign(topic, partition, offsets.start)?;
    let started = Instant::now();
    let mut found = None;
    while found.is_none() {
        ensure!(
            started.elapsed() < READ_TIMEOUT,
            "partition {partition} of {topic} returns no records"
        );
        found = fetcher
            .next(Duration::from_millis(20))
            .iter()
            .find_map(|fetched| match fetched {
                Fetched::Record(of, record) if of == partition => {
                    let at_ms = record
                        .timestamp_ms
                        .filter(|at_ms| plausible.contains(at_ms));
                    (at_ms.is_some() || record.offset >= offsets.end).then_some(at_ms)
                }
                Fetched::End(end) if end.partition == partition => Some(None),
                _ => None,
            });
    }
    fetcher.unassign(topic, partition)?;
    Ok(found.flatten())
}

/// Replays a recording. A report is processed at the time of its observation, wherever its line is.
pub(super) fn recording<S: Scenario>(
    factory: &ReplayFactory<'_, S>,
    path: &Path,
    since_ms: Option<i64>,
    until_ms: Option<i64>,
) -> anyhow::Result<ReplayResult> {
    let lines = recording::open(match path.to_str() {
        Some("-") => Box::new(BufReader::new(io::stdin())),
        _ => Box::new(BufReader::new(File::open(path)?)),
    })?;
    let (of_today, schemas) = factory.encoder(0)?;
    let (of_new, _) = factory.encoder(1)?;
    let ids = schemas.map(|schema| Some(schema.id));
    let values = RecordedValues::<S::Report>::new(S::report_schema())?;
    let mut sorted = SortedReplay::new(factory)?;
    for (line, number) in lines.zip(1_u64..) {
        let add = || {
            let line = line?;
            let parse = || recording::parse_line(&line).map_err(anyhow::Error::msg);
            let Some(fields) = parse()? else {
                return Ok(());
            };
            let sequence = fields.get("sequence").and_then(Value::as_i64);
            let report = match of_today.encode(fields.into(), &|_| false, ids) {
                Ok(report) => report,
                Err(_) => {
                    let fields = values.for_rust_type(parse()?.unwrap_or_default());
                    let report = of_today.encode(fields.clone().into(), &|_| false, ids);
                    // The new rules may accept what today's refuse.
                    report.or_else(|_| of_new.encode(fields.into(), &|_| false, ids))?
                }
            };
            let observed_at_ms = report.observed_at_ms;
            if let Some(unit) = other_unit(observed_at_ms) {
                bail!(
                    "the time {observed_at_ms} seems to be in {unit}: it must be in milliseconds"
                );
            }
            ensure!(
                (0..MAX_TIME_MS).contains(&observed_at_ms),
                "the time {observed_at_ms} is not between 1970 and 2100"
            );
            if until_ms.is_some_and(|until_ms| observed_at_ms > until_ms) {
                return Ok(());
            }
            sorted.add(RecordedReport {
                observed_at_ms,
                sequence: sequence.unwrap_or_default(),
                value: report.value.as_slice().into(),
                object: report.object.into(),
            })
        };
        // The error can quote the line.
        add().map_err(|why| anyhow!("line {number}: {}", printable(&format!("{why:#}"))))?;
    }
    sorted.finish(|all| {
        let all = all.context("the recording has no reports of this time")?;
        let start_ms = since_ms.unwrap_or(all.start).max(all.start);
        Ok(start_ms..until_ms.unwrap_or(all.end).min(MAX_TIME_MS))
    })
}
