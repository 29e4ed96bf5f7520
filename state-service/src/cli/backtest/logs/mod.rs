//! Replays the log files of firewalls, through the code with which hooks read them.

use std::{collections::BTreeMap, ops::RangeInclusive, path::PathBuf};

use anyhow::{Result, anyhow, ensure};
use common::schema::CheckFields;
use engine::{
    runtime::kafka::fetch::SourceRecord, scenario::general::Scenario, voting::audit::replay::Replay,
};

use super::{ReplayFactory, sources::BlockingLookup};
use crate::{
    incidents::rule_set::RuleSet,
    objects::{
        ingest::CHUNK_ITEMS,
        mapping::{HookOptions, Mappings, Vote, reduce_events},
        report::ReportEncoder,
    },
};

mod files;
mod findings;
mod peaks;

use files::LogReader;
use findings::{Findings, Trial};
use peaks::Peaks;

/// This many events are held back to be sorted by their time.
const SORTED_EVENTS: usize = 20_000;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct LogArgs {
    /// A log with JSON on each line, also in gzip; - for standard input. Each file is an edge, together with its rotated files
    #[arg(value_name = "LOG", conflicts_with_all = ["recording", "today", "picture", "warm_up"])]
    files: Vec<PathBuf>,
    /// The file of a mapping, or the name of a shipped one; default: the one that understands the log
    #[arg(long, env = "MAPPING", value_name = "FILE", value_delimiter = ',')]
    mapping: Vec<PathBuf>,
    /// As in the service: your sites, such as example.com,*.example.com; default: all
    #[arg(long, env = "SITES", value_name = "PATTERN", value_delimiter = ',')]
    sites: Vec<String>,
    /// The site of all lines, for a log that names none
    #[arg(long, value_name = "SITE", requires = "files")]
    object: Option<String>,
    /// The thresholds to compare, such as 5,10,25; default: that of the mapping
    #[arg(long, value_name = "EVENTS", value_delimiter = ',', requires = "files", value_parser = clap::value_parser!(u8).range(1..=i64::from(CheckFields::MAX_EVENTS)))]
    threshold: Vec<u8>,
}

impl LogArgs {
    pub(super) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// All mappings, and the name of the one to use. A service's settings can have several, so then the log decides.
    fn mappings<S: Scenario>(&self) -> Result<(Mappings, Option<String>)> {
        let is_file = |path: &&PathBuf| path.extension().is_some() || path.is_file();
        let files = Vec::from_iter(self.mapping.iter().filter(is_file).cloned());
        let sites = if self.sites.is_empty() {
            &["*".to_owned()][..]
        } else {
            &self.sites
        };
        let all = Mappings::read::<S::Verdict>(&files, S::report_schema())
            .and_then(|all| all.with_sites(sites));
        let (all, mut names) = (
            all.map_err(|errors| anyhow!(errors.join("; ")))?,
            Vec::new(),
        );
        for path in &self.mapping {
            let name = path
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            let has_events = all.get(&name)?.has_events();
            ensure!(
                has_events || is_file(&path),
                "the mapping {name} has no [events], so it reads no log"
            );
            names.extend(has_events.then_some(name));
        }
        Ok((all, names.pop().filter(|_| names.is_empty())))
    }
}

/// Replays the events of this `time`, once for each threshold.
pub(super) fn replay<S: Scenario>(
    factory: &ReplayFactory<'_, S>,
    args: &LogArgs,
    time: RangeInclusive<i64>,
    rules: RuleSet,
) -> Result<Findings> {
    let (mappings, chosen) = args.mappings::<S>()?;
    let options = |agent| HookOptions {
        object: args.object.clone(),
        agent: Some(agent),
        // The events for the highest threshold include those for the others.
        threshold: args.threshold.iter().copied().max(),
    };
    let mut reader = LogReader::open(
        &args.files,
        options,
        &mappings,
        chosen.as_deref(),
        S::name(),
        time,
    )?;
    let mut player = Player::new(factory, &args.threshold)?;
    let (mut waiting, mut count) = (BTreeMap::new(), 0_u64);
    while let Some(vote) = reader.next_event()? {
        count += 1;
        waiting.insert((vote.observed_ms, count), Box::new(vote));
        if waiting.len() > SORTED_EVENTS
            && let Some((_, vote)) = waiting.pop_first()
        {
            player.add(*vote)?;
        }
    }
    waiting
        .into_values()
        .try_for_each(|vote| player.add(*vote))?;
    let mut findings = reader.finish();
    findings.rules = rules;
    player.finish(&mut findings)?;
    if args.sites.is_empty() && args.object.is_none() && count > 0 {
        findings.notes.push(
            "All sites have counted. Name yours with --sites, here and in the service.".to_owned(),
        );
    }
    Ok(findings)
}

/// Takes events in the order of their times, and passes those of each second to the replays as one batch.
struct Player<'f, S: Scenario> {
    encoder: (ReportEncoder<S>, [Option<u32>; 2]),
    schemas: BlockingLookup<'f>,
    /// Each with its threshold; `None` for that of the mapping.
    replays: Vec<(Option<u8>, Replay<S>)>,
    batch: Vec<Vote>,
    peaks: Peaks,
    /// The times of the first event and of the latest, and when all have ended, in ms since 1970.
    first_ms: Option<i64>,
    clock_ms: i64,
    end_ms: i64,
    /// The highest threshold of a mapping.
    needed: u8,
    offset: i64,
    misplaced: u64,
    /// The number of events that the scenario has refused, and the last reason.
    refused: (u64, String),
}

impl<'f, S: Scenario> Player<'f, S> {
    fn new(factory: &'f ReplayFactory<'_, S>, thresholds: &[u8]) -> Result<Self> {
        let thresholds = thresholds
            .iter()
            .copied()
            .map(Some)
            .chain(thresholds.is_empty().then_some(None));
        Ok(Self {
            encoder: factory.encoder(1)?,
            schemas: BlockingLookup(&factory.application.registry),
            replays: thresholds
                .map(|one| Ok((one, factory.replay(1, 0, 1)?)))
                .collect::<Result<_>>()?,
            batch: Vec::new(),
            peaks: Peaks::default(),
            first_ms: None,
            clock_ms: 0,
            end_ms: 0,
            needed: 0,
            offset: 0,
            misplaced: 0,
            refused: (0, String::new()),
        })
    }

    fn add(&mut self, vote: Vote) -> Result<()> {
        let at_ms = vote.observed_ms;
        if at_ms / 1_000 > self.clock_ms / 1_000 || self.batch.len() == CHUNK_ITEMS {
            self.flush()?;
        }
        self.first_ms.get_or_insert(at_ms);
        self.clock_ms = self.clock_ms.max(at_ms);
        if let Some(event) = &vote.event {
            if self.clock_ms - at_ms >= event.within_ms {
                self.misplaced += 1;
                return Ok(());
            }
            self.needed = self.needed.max(event.needed);
            self.peaks.add(
                &S::canonical(vote.object()),
                event.details.key.as_deref(),
                at_ms,
                event.within_ms,
            );
        }
        self.batch.push(vote);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let mut votes = Vec::from_iter(self.batch.drain(..).map(|vote| Ok(Some(vote))));
        reduce_events(&mut votes, self.clock_ms);
        for vote in votes.into_iter().flatten().flatten() {
            self.offset += 1;
            let until_ms = vote
                .fields
                .get("valid_until_ms")
                .and_then(serde_json::Value::as_i64);
            self.end_ms = self.end_ms.max(until_ms.unwrap_or(self.clock_ms));
            for (threshold, replay) in &mut self.replays {
                let mut fields = vote.fields.clone();
                fields["object_id"] = S::canonical(vote.object()).into();
                fields.entry("sequence").or_insert(self.offset.into());
                if let Some((needed, threshold)) = fields.get_mut("events_needed").zip(*threshold) {
                    *needed = threshold.into();
                }
                let report = match self
                    .encoder
                    .0
                    .encode(fields.into(), |_| false, self.encoder.1)
                {
                    Ok(report) => report,
                    Err(why) => {
                        self.refused = (self.refused.0 + 1, why.to_string());
                        break;
                    }
                };
                let record = SourceRecord {
                    offset: self.offset,
                    timestamp_ms: Some(vote.observed_ms),
                    key: Some(report.object.as_bytes()),
                    value: Some(&report.value),
                };
                replay.feed(&record, vote.observed_ms, &mut self.schemas)?;
            }
        }
        Ok(())
    }

    fn finish(mut self, findings: &mut Findings) -> Result<()> {
        self.flush()?;
        (findings.since_ms, findings.until_ms) = self
            .first_ms
            .map(|first_ms| (first_ms, self.clock_ms))
            .unzip();
        findings.peaks = self.peaks.into_sorted();
        let mut rejected = 0;
        for (threshold, replay) in self.replays {
            let found = replay.finish(self.end_ms)?;
            rejected = found.rejected.max(rejected);
            findings.trials.push(Trial::new(
                threshold.unwrap_or(self.needed),
                found.incidents,
            ));
        }
        let refused = format!("were refused by the rules: {}", self.refused.1);
        let losses = [
            (
                self.misplaced,
                "were too far out of order to count: pass joined logs as separate files, each with its oldest line first",
            ),
            (self.refused.0, &refused),
            (rejected, "would have become dead letters"),
        ];
        for (count, what) in losses.into_iter().filter(|(count, _)| *count > 0) {
            findings.gaps.push(format!("{count} events {what}"));
        }
        if self.encoder.0.scenario.vote_of_combined_events().is_none() {
            findings.explain_missing_incident();
        }
        Ok(())
    }
}
