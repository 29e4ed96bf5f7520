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
use streams::task::{replay::ReplayEnd, source_position::SourcePosition};
use voting::snapshot::{ExportedPartition, ImportTarget};

use super::{
    application::{FoundApp, TargetArgs},
    export::MemoryArgs,
    losses,
    plan::{ReplacementRequest, plan},
    replacement::Replacement,
    rows::NewChangelog,
};
use crate::{
    server::{
        manifest::Manifest,
        replacement::{ReplacementPlan, UnfinishedReplacement},
    },
    tools::offline::{OfflineArgs, kind::StateKind, time},
};

/// A mute that was issued up to this time after the first record, in ms, may still be older, because clocks differ.
const MUTE_DELAY_MS: i64 = 10_000;

/// Rebuild the state of an application from its reports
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
    /// Apply the change, instead of only showing what would be done
    #[arg(long)]
    execute: bool,
    /// Reset even if that loses state from before a repartition or an import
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
    (config.application).run_urgently(("reset", K::name()), ExitCode::FAILURE, |offline| {
        output::say(format!("looking at {} ...", offline.id));
        let application = FoundApp::look(offline, &config.application.kafka)?;
        run::<K>(&config, &application).map(|()| ExitCode::SUCCESS)
    })
}

fn run<K: StateKind>(config: &ResetConfig, application: &FoundApp<'_>) -> Result<()> {
    let replacement = Replacement::survey::<K>(
        application,
        (&config.target, &config.memory),
        config.execute,
    )?;
    let plan = plan(&replacement.facts, ReplacementRequest::Reset, None)?;
    replacement.present(&plan)?;
    let first_ms = first_times(&replacement, &plan)?;
    let has_losses = show_replay::<K>(&replacement, &plan, &first_ms)?;
    ensure_loss_is_accepted::<K>(
        config,
        application,
        has_losses && application.manifest.replay_from.is_some(),
    )?;
    if !config.execute {
        replacement.path_of_old_state(None)?;
        output::say("nothing was changed; --execute does it");
        return Ok(());
    }
    let work = UnfinishedReplacement {
        command: "reset --execute".to_owned(),
        kept: replacement.keep_old_state::<K>(None)?,
        ..UnfinishedReplacement::default()
    };
    replacement.run(&plan, work, |_| {
        write_empty_state(&replacement, &plan, first_ms)?;
        Ok(Manifest {
            replay_from: application.manifest.replay_from.clone(),
            schemas: application.manifest.schemas.clone(),
            ..Manifest::default()
        })
    })?;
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

/// For each partition: the time of the first record of its replay, or the present time if there is none. `None` if no earlier
/// record is missing, and no import has brought state that the records do not explain.
fn first_times(replacement: &Replacement<'_>, plan: &ReplacementPlan) -> Result<Vec<Option<i64>>> {
    let FoundApp {
        offline, manifest, ..
    } = replacement.application;
    let (mut first_ms, mut reports) = (Vec::new(), None);
    for (partition, start) in (0..plan.partitions).zip(&plan.offsets) {
        let mut at_ms = (*start > 0 || manifest.replay_from.is_some()).then(now_ms);
        if let Some(all) = replacement
            .facts
            .reports
            .get(partition as usize)
            .filter(|_| at_ms.is_some())
        {
            let reports = match &mut reports {
                Some(open) => open,
                None => reports.insert(offline.open(&offline.names.reports)?),
            };
            reports.start([(partition.cast_signed(), *start..all.end)])?;
            let first =
                reports.next_message(|first| rdkafka::Message::timestamp(first).to_millis())?;
            at_ms = first.flatten().or(at_ms);
        }
        first_ms.push(at_ms);
    }
    Ok(first_ms)
}

/// Returns `true` if something may be lost.
fn show_replay<K: StateKind>(
    replacement: &Replacement<'_>,
    plan: &ReplacementPlan,
    first_ms: &[Option<i64>],
) -> Result<bool> {
    let (previous, memory) = (&replacement.facts.previous, replacement.memory);
    let (application, reports) = (
        replacement.application,
        &replacement.application.offline.names.reports,
    );
    let all = previous.ends.iter().zip(&plan.offsets).take(first_ms.len());
    let offsets: i64 = all
        .map(|(end, first)| (end.next_offset - first).max(0))
        .sum();
    output::say(format!(
        "  {reports}: about {offsets} records are processed again"
    ));
    if plan.offsets.len() > first_ms.len() {
        let (own, all) = (first_ms.len(), plan.offsets.len());
        output::say(format!(
            "  the state keeps its {own} partitions; `{} repartition --to {all}` uses the others",
            program()
        ));
    }
    let Some(since_ms) = first_ms.iter().flatten().max() else {
        output::say("  nothing is lost, because Kafka has all records");
        return Ok(false);
    };
    output::say(format!(
        "  records before {} UTC may be missing, because of the retention, a repartition or an import; that loses:",
        time(*since_ms)
    ));
    let mut lines = Vec::new();
    if previous.is_lost || application.manifest.unfinished.is_some() {
        lines.push("their effects, such as votes and mutes; the changelog is not whole, so these cannot be listed".to_owned());
    } else if application.partitions().is_ok() {
        let vocabulary = (application.manifest.vocabulary.clone()).or_else(K::vocabulary);
        lines = losses::describe(application, first_ms, vocabulary.as_ref(), memory)?;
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
    plan: &ReplacementPlan,
    first_ms: Vec<Option<i64>>,
) -> Result<()> {
    let (application, partitions) = (replacement.application, plan.partitions);
    let mut previous = replacement.facts.previous.clone();
    previous
        .ends
        .resize(plan.offsets.len(), ReplayEnd::default());
    let writer = replacement.writer()?;
    let mut changelog = NewChangelog::new(application, &writer, partitions, replacement.memory)?;
    changelog.add_published()?;
    for (key, row) in previous.sources.iter().filter_map(SourcePosition::row) {
        changelog.add(0, key, row)?;
    }
    let mut empty = Vec::new();
    for ((number, first_ms), end) in (0..).zip(first_ms).zip(&mut previous.ends) {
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
        // After a reset with added partitions, the operator may have deleted the states topic.
        end.republishes |= plan.offsets.len() > partitions as usize;
    }
    changelog.finish(&ImportTarget {
        exported: &empty,
        partitions,
        topic_id: None,
        first_offsets: plan.offsets.clone(),
        replays: previous.ends,
    })
}
