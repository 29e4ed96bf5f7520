//! The command `import`. `repartition` ends with the same steps.

use std::{ffi::OsString, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use common::kafka::topics::topic_id_text;
use common::{
    avro::{Encoder, Schema},
    process::{
        config::{Validate, parse_part, program},
        output,
        text::printable,
        time::now_ms,
    },
    schema::STATE,
};
use voting::{
    silences::PatternSilences,
    snapshot::{ImportTarget, Vocabulary},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    application::{FoundApp, TargetArgs, block_on},
    backlog,
    check::CheckedFile,
    export::MemoryArgs,
    file::ExportFile,
    journal,
    load::Load,
    plan::{FileFacts, ReplacementRequest, plan},
    replacement::{Replacement, quoted},
    states::PublishedStates,
};
use crate::{
    server::{
        manifest::{Manifest, ReplayStart},
        replacement::{
            ImportOptions, ReplacementPlan, ResumePoint, TopicStep, UnfinishedReplacement,
        },
    },
    tools::offline::{
        OfflineApp, OfflineArgs,
        kind::{RowConverter, StateKind},
        time,
    },
};

/// Restore the state of an application from an export file
///
/// The whole file is checked first. Its objects are converted to the rules of this command, so run it with the settings of the
/// service. All instances must be stopped. If the command is interrupted, run it again.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} import [OPTIONS] FILE", program()),
    after_help = format!("Example: {} import backup.jsonl", program())
)]
#[group(skip)]
struct ImportConfig<K: StateKind> {
    /// The file that `export` has written
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace the application's existing objects, instead of only showing what would be done
    #[arg(long)]
    replace: bool,
    /// Skip all records that are now in the reports topic, instead of processing those written after the export
    #[arg(long)]
    skip_reports: bool,
    /// Only check the file; this needs no Kafka
    #[arg(long, conflicts_with = "replace")]
    check: bool,
    /// Import a verdict of the file as another one; repeatable
    #[arg(long, value_name = "OLD=NEW", value_delimiter = ',', value_parser = parse_rename)]
    rename: Vec<(String, String)>,
    /// Give each object the id that its reports would get now, unless that id is taken
    #[arg(long)]
    canonical_ids: bool,
    /// Number of partitions if the application has no topics yet; default: as in the file
    #[arg(long, env = "PARTITIONS", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    partitions: Option<u32>,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    memory: MemoryArgs,
    #[command(flatten)]
    application: OfflineArgs,
    #[command(flatten, next_help_heading = "Rules")]
    rules: K,
}

fn parse_rename(text: &str) -> Result<(String, String)> {
    let (old, new) = text.split_once('=').context("write OLD=NEW")?;
    Ok((old.trim().to_owned(), new.trim().to_owned()))
}

impl<K: StateKind> Validate for ImportConfig<K> {
    fn validate(&self) -> Vec<String> {
        self.rules.mistakes()
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<K: StateKind>(args: Vec<OsString>) -> ExitCode {
    let config: ImportConfig<K> = parse_part(args, &K::service_command());
    config
        .application
        .run_urgently(("import", K::name()), ExitCode::FAILURE, |offline| {
            run(&config, offline).map(|()| ExitCode::SUCCESS)
        })
}

fn run<K: StateKind>(config: &ImportConfig<K>, offline: &OfflineApp) -> Result<()> {
    let file = ExportFile::open(&config.file)?;
    let mut options = ImportOptions {
        skips_reports: config.skip_reports,
        has_canonical_ids: config.canonical_ids,
        renamed: config.rename.clone(),
    };
    if config.check {
        return Import::check(file, &config.rules, options).map(drop);
    }
    if file.header.application != offline.id {
        output::say(format!(
            "the file is an export of another application: {}",
            printable(&file.header.application)
        ));
    }
    let application = FoundApp::look(offline, &config.application.kafka)?;
    let unfinished = application.manifest.unfinished.as_ref();
    let is_ordered = config.replace || unfinished.is_some();
    if let Some(same) =
        unfinished.filter(|stored| stored.exported_at_ms == file.header.exported_at_ms)
        && options == ImportOptions::default()
    {
        output::say(format!("continuing `{}`", same.command));
        options = same.options.clone();
    }
    let request = ReplacementRequest::Import {
        partitions: config.partitions.unwrap_or(file.header.partitions),
        skips_reports: options.skips_reports,
    };
    let mut import = Import::check(file, &config.rules, options)?;
    let executes = is_ordered
        || application.partitions().is_err()
        || !block_on(application.manifests().has_objects())?;
    let replacement =
        Replacement::survey::<K>(&application, (&config.target, &config.memory), executes)?;
    let plan = import.plan(&replacement, request)?;
    replacement.present(&plan)?;
    let is_present_state = import.is_present_state(&replacement, &plan);
    if !executes {
        if !is_present_state {
            replacement.path_of_old_state(Some(&import.file.path))?;
        }
        import.compare(&replacement, &plan)?;
    }
    ensure!(
        executes,
        "nothing was changed, because the application {} has objects: add --replace",
        offline.id
    );
    let kept = match is_present_state {
        true => Some(import.file.path.clone()),
        false => replacement.keep_old_state::<K>(Some(&import.file.path))?,
    };
    let command = import.command();
    import.run(&replacement, &plan, command, kept)
}

/// Stands for the id of the reports topic if the brokers tell none. Kafka never assigns it.
const UNTOLD_TOPIC_ID: u128 = 0;

/// The import of a file without mistakes.
pub(super) struct Import {
    file: ExportFile,
    checked: CheckedFile,
    converter: Box<dyn RowConverter>,
    vocabulary: Option<Vocabulary>,
    options: ImportOptions,
}

impl Import {
    pub(super) fn check<K: StateKind>(
        file: ExportFile,
        rules: &K,
        options: ImportOptions,
    ) -> Result<Self> {
        let header = &file.header;
        ensure!(
            header.scenario == K::name(),
            "the file is of the scenario {:?}, and this is {:?}: give the settings of the service",
            header.scenario,
            K::name()
        );
        let mut converter = rules.converter(header.vocabulary.as_ref(), &options.renamed)?;
        let checked = CheckedFile::of(&file, &mut *converter, &options.renamed)?;
        let (objects, exported) = (checked.objects(), time(header.exported_at_ms));
        output::say(format!(
            "the file is complete and fits the rules: {objects} objects from {exported} UTC"
        ));
        Ok(Self {
            file,
            checked,
            converter,
            vocabulary: K::vocabulary(),
            options,
        })
    }

    /// The command line of this import, without the program and the settings of the service.
    fn command(&self) -> String {
        let mut words = vec![format!("import {} --replace", quoted(&self.file.path))];
        words.extend(
            self.options
                .skips_reports
                .then(|| "--skip-reports".to_owned()),
        );
        words.extend(
            self.options
                .has_canonical_ids
                .then(|| "--canonical-ids".to_owned()),
        );
        for (old, new) in &self.options.renamed {
            words.push(format!(
                "--rename {}",
                quoted(format!("{old}={new}").as_ref())
            ));
        }
        words.join(" ")
    }

    pub(super) fn plan(
        &mut self,
        replacement: &Replacement<'_>,
        request: ReplacementRequest,
    ) -> Result<ReplacementPlan> {
        let (facts, offline) = (&replacement.facts, replacement.application.offline);
        let (topic_id, has_reports) = (
            replacement.application.reports_id()?,
            !facts.reports.is_empty(),
        );
        let exported = &mut self.checked.partitions;
        let is_own_export = matches!(request, ReplacementRequest::Repartition { .. });
        if topic_id.is_none()
            && has_reports
            && (is_own_export || backlog::has_last_records(offline, exported, &facts.reports)?)
        {
            for partition in exported {
                partition.assume_topic(UNTOLD_TOPIC_ID);
            }
        }
        let (partitions, header) = (facts.partitions_for(request), &self.file.header);
        let target = ImportTarget {
            exported: &self.checked.partitions,
            partitions,
            topic_id: topic_id.or(Some(UNTOLD_TOPIC_ID)),
            first_offsets: facts.first_offsets(partitions),
            replays: Vec::new(),
        };
        let positions = Vec::from_iter(
            (0..)
                .take(target.first_offsets.len())
                .map(|at| target.next_offset(at)),
        );
        let (continues, has_votes) = (
            target.is_same_log() && !self.options.skips_reports,
            self.vocabulary.is_some(),
        );
        let file = FileFacts {
            partitions: header.partitions,
            exported_at_ms: header.exported_at_ms,
            has_ordered_backlog: continues
                && has_reports
                && partitions != header.partitions
                && backlog::has_ordered_records(offline, &positions, has_votes)?,
            positions: continues.then_some(positions),
            is_edited: self.checked.end.is_edited(),
            misplaced: self.checked.misplaced.clone(),
            has_votes,
            largest: self.checked.largest,
        };
        let plan = plan(facts, request, Some(&file))?;
        if has_votes {
            block_on(offline.registry.check_answers())?;
        }
        Ok(plan)
    }

    /// Is the file an export of the state that it replaces, as for a change of the rules?
    fn is_present_state(&self, replacement: &Replacement<'_>, plan: &ReplacementPlan) -> bool {
        let facts = &replacement.facts;
        plan.resume == ResumePoint::Export
            && !(self.checked.end.is_edited()
                || facts.previous.is_lost
                || facts.unfinished.is_some())
            && facts
                .previous
                .ends
                .iter()
                .map(|end| &end.next_offset)
                .eq(&plan.offsets)
    }

    /// Compares the file with the states topic, and says what happens to alarms. `None` if the service will compare them.
    fn compare(
        &self,
        replacement: &Replacement<'_>,
        plan: &ReplacementPlan,
    ) -> Result<Option<PublishedStates<'_>>> {
        if plan.replays {
            return Ok(None);
        } else if replacement.facts.states.is_none()
            || matches!(plan.steps.last(), Some(TopicStep::EmptyStates(_)))
        {
            return Ok(Some(PublishedStates::none(&self.checked)));
        }
        let (offline, file) = (
            replacement.application.offline,
            (&self.file.header, &self.checked),
        );
        let published = PublishedStates::read(
            offline,
            file,
            &*self.converter,
            plan.resume != ResumePoint::Export,
        )?;
        // An interrupted command may have emptied the topic, although its alarms go on.
        if replacement.facts.unfinished.is_none() || plan.partitions == self.file.header.partitions
        {
            for line in &published.changes {
                output::say(format!("  {line}"));
            }
        }
        Ok(Some(published))
    }

    /// An import that skips the later commands would undo their silences, and so end the planned work that it is a part of.
    /// Replaces the file's silences for patterns by the present ones if those are newer, and returns them.
    fn keep_later_silences(
        &mut self,
        replacement: &Replacement<'_>,
        plan: &ReplacementPlan,
    ) -> Option<PatternSilences> {
        let mut present = replacement.facts.previous.silences.clone();
        let exported = &mut self.checked.partitions;
        let is_later = exported
            .iter()
            .all(|partition| partition.silences.changed_ms < present.changed_ms);
        if plan.resume == ResumePoint::Export || !is_later {
            return None;
        }
        present.retain(|silence| silence.expires_at_ms > now_ms());
        for partition in exported {
            partition.silences = present.clone();
        }
        Some(present)
    }

    /// Replaces the state. `command` is what finishes the import if it is interrupted, and the file `kept` has the old state.
    pub(super) fn run(
        mut self,
        replacement: &Replacement<'_>,
        plan: &ReplacementPlan,
        command: String,
        kept: Option<PathBuf>,
    ) -> Result<()> {
        let (application, offline) = (replacement.application, replacement.application.offline);
        self.register_schemas(offline)?;
        let register = |_| block_on(offline.registry.register(&offline.names.states, STATE));
        let states = self.vocabulary.as_ref().map(register).transpose()?;
        let continues = plan.resume == ResumePoint::Export;
        let kept_silences = self.keep_later_silences(replacement, plan);
        let header = &self.file.header;
        let published = self.compare(replacement, plan)?;
        let added = published.as_ref().map_or(0, |all| {
            all.newer
                .keys()
                .filter(|id| all.removed.contains(*id))
                .count()
        });
        let has_journal = self.checked.largest.journal > 0
            && !continues
            && journal::prepare(application, replacement.replication)?;
        let work = UnfinishedReplacement {
            command,
            file: Some(self.file.path.clone()),
            exported_at_ms: header.exported_at_ms,
            options: self.options.clone(),
            kept,
            ..UnfinishedReplacement::default()
        };
        replacement.run(plan, work, |layout| {
            let topic_id = application.reports_id()?;
            let load = Load {
                application,
                file: &self.file,
                checked: &self.checked,
                target: ImportTarget {
                    exported: &self.checked.partitions,
                    partitions: plan.partitions,
                    topic_id: continues.then_some(topic_id.unwrap_or(UNTOLD_TOPIC_ID)),
                    first_offsets: plan.offsets.clone(),
                    replays: if plan.replays {
                        replacement.facts.previous.ends.clone()
                    } else {
                        Vec::new()
                    },
                },
                converter: &*self.converter,
                states: states.map(Encoder::new),
                kept_silences,
                memory: replacement.memory,
                has_canonical_ids: self.options.has_canonical_ids,
                has_archive: self.vocabulary.is_some()
                    && layout.archive.map_err(output::complain).is_ok(),
                has_journal,
            };
            load.run(&replacement.writer()?, published)?;
            Ok(Manifest {
                vocabulary: self.vocabulary.clone(),
                scenario: Some(header.scenario.clone()),
                // An instance with another spelling then checks the ids.
                spelling: header.spelling.clone(),
                replay_from: match continues && plan.partitions == header.partitions {
                    true => application.manifest.replay_from.clone(),
                    // Earlier records were skipped, are in another log, or are on the partitions that their keys had then.
                    false => Some(ReplayStart {
                        topic_id: topic_id.map(topic_id_text),
                        offsets: plan.offsets[..plan.partitions as usize].to_vec(),
                    }),
                },
                // A repartition keeps the ids. An import has changed them to those of the registry.
                schemas: offline.registry.pinned(),
                ..Manifest::default()
            })
        })?;
        output::say(format!(
            "done: {} has {} objects on {} partitions. Start the instances",
            offline.id,
            self.checked.objects() + added,
            plan.partitions
        ));
        Ok(())
    }

    /// Registers the file's schemas, unless the registry has them under the same ids. Each gets a subject of its own, because
    /// the registry could refuse an old schema as the next version of a subject.
    fn register_schemas(&mut self, offline: &OfflineApp) -> Result<()> {
        for (id, text) in &self.checked.schemas {
            let subject = format!("{}.imported-{:016x}", offline.id, xxh3_64(text.as_bytes()));
            let schema = match block_on(offline.registry.resolve(*id)) {
                Ok(known) if is_original(&known, text) => known,
                _ => block_on(offline.registry.register_as(subject, text))?,
            };
            self.converter.schemas_mut().set(*id, Some(schema));
        }
        Ok(())
    }
}

/// Is `text`, from an export file, a copy of the registry's schema `known`?
fn is_original(known: &Schema, text: &str) -> bool {
    Schema::parse_with(known.id, text, &[]).is_ok_and(|copy| known.is_original_of(&copy))
}
