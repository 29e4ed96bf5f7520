//! The command `reset`: replaces the state by an empty one, from which the service replays the reports topic.

use std::{ffi::OsString, process::ExitCode};

use anyhow::{Result, ensure};
use clap::Parser;
use common::{
    process::{
        config::{Validate, parse_part, program},
        output,
        time::now_ms,
    },
    schema::MutesInForce,
};
use engine::{
    runtime::{
        instance::reset::{self, ResetPlan},
        task::source_position::SourcePosition,
    },
    voting::snapshot::{ExportedPartition, ImportTarget},
};

use super::{
    application::{FoundApp, Replacement, TargetArgs},
    export::MemoryArgs,
    losses, previous,
    rows::{self, NewChangelog},
};
use crate::{
    cli::{
        kind::StateKind,
        offline::{OfflineArgs, time},
    },
    server::manifest::{Manifest, PreviousState, UnfinishedImport, hex},
};

/// A mute that was issued up to this time after the first record, in ms, may still be older, because clocks differ.
const MUTE_DELAY_MS: i64 = 10_000;

/// Build the state of an application again from its reports
///
/// The next instance processes the reports topic from its beginning, with its own rules, and then publishes only what has changed.
/// All instances must be stopped. Without --execute, the command shows what would be lost, and changes nothing. If it is
/// interrupted, run it again.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} reset [OPTIONS]", program()),
    after_help = format!("Example: {} reset --bootstrap-servers localhost:9092 --execute", program())
)]
struct ResetConfig {
    /// Do it, instead of showing what would be done
    #[arg(long)]
    execute: bool,
    /// Reset although that loses state from before a repartition or an import
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    memory: MemoryArgs,
    #[command(flatten)]
    application: OfflineArgs,
}

impl Validate for ResetConfig {
    fn validate(&self) -> Vec<String> {
        let kafka = &self.application.kafka;
        kafka.mistakes(&kafka.producer("check"))
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<K: StateKind>(args: Vec<OsString>) -> ExitCode {
    let config: ResetConfig = parse_part(args, &K::service_command());
    (config.application).run(("reset", K::name()), ExitCode::FAILURE, |offline| {
        output::say(format!("looking at {} ...", offline.id));
        let application = FoundApp::look(offline, &config.application.kafka)?;
        run::<K>(&config, &application).map(|()| ExitCode::SUCCESS)
    })
}

fn run<K: StateKind>(config: &ResetConfig, application: &FoundApp<'_>) -> Result<()> {
    let mut replacement = Replacement {
        application,
        settings: &config.target,
        partitions: 0,
        has_incidents: K::votes(),
    };
    let plan = reset::survey_without_offsets(&replacement.target())?;
    show_plan(&plan);
    replacement.partitions = partitions(application, &plan)?;
    if config.execute {
        replacement.ensure_stopped()?;
    }
    let previous = previous::find(&replacement)?;
    let start = ReplayBeginning::find(&replacement)?;
    let has_losses = show_replay::<K>(&replacement, &previous, &start, &config.memory)?;
    if !config.execute {
        output::say("nothing was changed; --execute does it");
        return Ok(());
    }
    ensure_loss_is_accepted::<K>(config, application, has_losses && start.follows_import)?;
    let (_, plan) = replacement.begin(UnfinishedImport {
        command: "reset --execute".to_owned(),
        file: None,
        exported_at_ms: 0,
        previous: previous.clone(),
    })?;
    write_empty_state(&replacement, previous, start, &config.memory)?;
    let manifest = Manifest {
        replay_from: application.manifest.replay_from.clone(),
        schemas: application.manifest.schemas.clone(),
        ..Manifest::default()
    };
    replacement.finish(plan, &manifest)?;
    output::say(
        "done: the next instance replays the reports topic, and publishes what has changed",
    );
    Ok(())
}

/// The retention is what users expect a reset to lose. They do not expect that of an earlier command.
fn ensure_loss_is_accepted<K: StateKind>(
    config: &ResetConfig,
    application: &FoundApp<'_>,
    loses_import: bool,
) -> Result<()> {
    match &application.manifest.unfinished {
        _ if config.accept_loss => {}
        Some(unfinished) => ensure!(
            unfinished.file.is_none(),
            "`{} {}` has not finished: run it again, or add --accept-loss to do without its state",
            program(),
            unfinished.command
        ),
        None => ensure!(
            !loses_import,
            "the records before the last repartition or import cannot be processed again: {}, or add --accept-loss",
            match K::votes() {
                true => "restore a backup",
                false =>
                    "start the service with a new --application-id to read the whole source topic",
            }
        ),
    }
    Ok(())
}

/// The number of partitions of the state. An operator may have added some to its topics by mistake.
fn partitions(application: &FoundApp<'_>, plan: &ResetPlan) -> Result<u32> {
    let (id, names) = (&application.offline.id, &application.offline.names);
    let [reports, states, changelog] = [&names.reports, &names.states, &names.changelog]
        .map(|topic| application.topics.partitions(topic));
    let count = match &application.manifest.unfinished {
        Some(unfinished) if unfinished.previous.partitions > 0 => {
            Some(unfinished.previous.partitions)
        }
        // An import may have replaced the topics, but not yet the plan.
        Some(_) => states.or(changelog),
        None => (plan.partitions).or(states.into_iter().chain(changelog).min()),
    };
    let count = count.or(reports).unwrap_or(0);
    ensure!(
        count > 0,
        "the brokers have no topics of the application {id}: give the --application-id and the Kafka settings of the service"
    );
    ensure!(
        states.is_none_or(|states| states == count),
        "topic {} must have {count} partitions, like the state: delete it, and run this command again",
        names.states
    );
    Ok(count)
}

/// Where the replay of each partition begins.
struct ReplayBeginning {
    /// Also for partitions that were added to the reports topic.
    offsets: Vec<i64>,
    /// The time of the first record, or the present time if there is none. `None` if no earlier record is missing.
    first_ms: Vec<Option<i64>>,
    /// Has an import or a repartition brought state that no record of the replay explains?
    follows_import: bool,
}

impl ReplayBeginning {
    fn find(replacement: &Replacement<'_>) -> Result<Self> {
        let (application, offline) = (replacement.application, replacement.application.offline);
        let mut ranges = replacement.report_offsets()?;
        let follows_import = application.manifest.replay_from.is_some();
        if let Some(from) = &application.manifest.replay_from
            && from.topic_id == hex(application.reports_id()?)
        {
            for (range, offset) in ranges.iter_mut().zip(&from.offsets) {
                range.start = range.start.max(*offset).min(range.end);
            }
        }
        let (mut first_ms, mut reports) = (Vec::new(), None);
        for (partition, range) in (0..).zip(&ranges).take(replacement.partitions as usize) {
            let mut at_ms = None;
            if range.start > 0 || follows_import {
                let reports = match &mut reports {
                    Some(open) => open,
                    None => reports.insert(offline.open(&offline.names.reports)?),
                };
                reports.start([(partition, range.clone())])?;
                let first =
                    reports.next_message(|first| rdkafka::Message::timestamp(first).to_millis())?;
                at_ms = Some(first.flatten().unwrap_or_else(now_ms));
            }
            first_ms.push(at_ms);
        }
        let offsets = ranges.iter().map(|range| range.start).collect();
        Ok(Self {
            offsets,
            first_ms,
            follows_import,
        })
    }
}

fn show_plan(plan: &ResetPlan) {
    for id in &plan.active {
        output::say(format!("  instance {id} runs: it must be stopped first"));
    }
    for id in &plan.silent {
        output::say(format!("  instance {id} never said goodbye: it is fenced"));
    }
    for (topic, records) in &plan.internal {
        output::say(format!("  {topic}: to be emptied, with {records} records"));
    }
    for slot in &plan.slots {
        let fate = match slot.in_use {
            true => "in use, its instance must be stopped first",
            false => "its stores are removed",
        };
        output::say(format!("  {}: {fate}", slot.folder.display()));
    }
}

/// Returns `true` if something may be lost.
fn show_replay<K: StateKind>(
    replacement: &Replacement<'_>,
    previous: &PreviousState,
    start: &ReplayBeginning,
    memory: &MemoryArgs,
) -> Result<bool> {
    let (application, reports) = (
        replacement.application,
        &replacement.application.offline.names.reports,
    );
    let all = previous
        .ends
        .iter()
        .zip(&start.offsets)
        .take(start.first_ms.len());
    let offsets: i64 = all
        .map(|(end, first)| (end.next_offset - first).max(0))
        .sum();
    output::say(format!(
        "  {reports}: about {offsets} records are processed again"
    ));
    if start.offsets.len() > start.first_ms.len() {
        let (own, all) = (start.first_ms.len(), start.offsets.len());
        output::say(format!(
            "  the state keeps its {own} partitions; `{} repartition --to {all}` uses the others",
            program()
        ));
    }
    let Some(since_ms) = start.first_ms.iter().flatten().max() else {
        output::say("  nothing is lost, because Kafka has all records");
        return Ok(false);
    };
    output::say(format!(
        "  records before {} UTC may be missing, because of the retention, a repartition or an import; that loses:",
        time(*since_ms)
    ));
    let mut lines = Vec::new();
    if previous.is_lost || application.manifest.unfinished.is_some() {
        lines.push("their effects, such as votes and mutes; the changelog is gone, so these cannot be listed".to_owned());
    } else if application.partitions().is_ok() {
        let vocabulary = (application.manifest.vocabulary.clone()).or_else(K::vocabulary);
        lines = losses::describe(application, &start.first_ms, vocabulary.as_ref(), memory)?;
    }
    let has_losses = !lines.is_empty();
    if !has_losses {
        lines.push("nothing that still counts".to_owned());
    }
    for line in lines {
        output::say(format!("    {line}"));
    }
    Ok(has_losses)
}

fn write_empty_state(
    replacement: &Replacement<'_>,
    mut previous: PreviousState,
    start: ReplayBeginning,
    memory: &MemoryArgs,
) -> Result<()> {
    let (application, partitions) = (replacement.application, replacement.partitions);
    let writer = rows::writer(application)?;
    let mut changelog = NewChangelog::new(application, &writer, partitions);
    changelog.add_published(memory)?;
    for (key, row) in previous.sources.iter().filter_map(SourcePosition::row) {
        changelog.add(0, key, row)?;
    }
    let mut empty = Vec::new();
    for ((number, first_ms), end) in (0..).zip(start.first_ms).zip(&mut previous.ends) {
        // The other mutes and silences begin when their commands are replayed.
        let is_earlier =
            |set_at_ms| first_ms.is_some_and(|first_ms| set_at_ms <= first_ms + MUTE_DELAY_MS);
        let (mut mutes, mut silences) = (previous.mutes.mutes.clone(), previous.silences.clone());
        mutes.retain(|mute| is_earlier(mute.set_at_ms));
        silences.retain(|silence| is_earlier(silence.set_at_ms));
        empty.push(ExportedPartition::empty(
            number,
            MutesInForce {
                mutes,
                ..previous.mutes.clone()
            },
            silences,
        ));
        if end.until_ms == 0 {
            end.until_ms = first_ms.unwrap_or(0);
        }
        // The manual of release 0.4 deletes the states topic after a reset with added partitions.
        end.republishes |= start.offsets.len() > partitions as usize;
    }
    changelog.finish(&ImportTarget {
        exported: &empty,
        partitions,
        topic_id: None,
        first_offsets: start.offsets,
        replays: previous.ends,
    })
}
