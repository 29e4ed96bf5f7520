//! Collects the facts for a [plan](super::plan), shows it, and carries it out. All methods block.

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use common::kafka::topics::topic_id_text;
use common::{
    kafka::{
        RecordWriter,
        permissions::{MissingAcls, Operation},
        topics::REPLICAS,
    },
    process::{config::program, output, time::now_ms},
};
use streams::instance::{
    kafka_monitor,
    reset::{self, ResetPlan, ResetTarget},
};

use super::{
    application::{FoundApp, TargetArgs, block_on, list_topics},
    changelog::ChangelogScan,
    copies,
    export::{Export, MemoryArgs, Unexportable},
    journal,
    plan::ClusterFacts,
    previous,
    refusals::PlanCheck,
    topics::TopicEditor,
};
use crate::{
    server::{
        last_copy,
        manifest::Manifest,
        replacement::{OldTopics, ReplacementPlan, ResumePoint, TopicStep, UnfinishedReplacement},
        topics::{RequiredTopics, TopicLayout},
    },
    tools::offline::kind::StateKind,
};

const TAKEN_OVER: &str = "another command has taken over, so this one has stopped";

/// Replaces the state of an application.
pub(super) struct Replacement<'a> {
    pub(super) application: &'a FoundApp<'a>,
    pub(super) memory: &'a MemoryArgs,
    pub(super) facts: ClusterFacts,
    /// The number of replicas of new topics.
    pub(super) replication: i32,
    target: ResetTarget,
    instances: ResetPlan,
    editor: TopicEditor,
    /// The offsets of the changelog for which the facts hold.
    changelog: Vec<Range<i64>>,
    has_incidents: bool,
}

/// A word as a shell must get it.
pub(super) fn quoted(word: &Path) -> String {
    let word = word.display().to_string();
    match word
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-=".contains(c))
    {
        true => word,
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// See [`ClusterFacts::record_limits`].
fn record_limits(application: &FoundApp<'_>, editor: &TopicEditor) -> Result<Vec<(String, usize)>> {
    let (names, mut limits) = (&application.offline.names, Vec::new());
    for topic in [
        &names.changelog,
        &names.states,
        &names.incidents,
        &journal::topic(application),
    ] {
        limits.extend(
            editor
                .max_message_bytes(topic)?
                .map(|bytes| (topic.clone(), bytes)),
        );
    }
    Ok(limits)
}

impl<'a> Replacement<'a> {
    /// Fails if a permission is missing. If the command `executes`, fails if an instance is running, and fences suspended ones.
    pub(super) fn survey<K: StateKind>(
        application: &'a FoundApp<'a>,
        (settings, memory): (&TargetArgs, &'a MemoryArgs),
        executes: bool,
    ) -> Result<Self> {
        let FoundApp {
            offline,
            kafka,
            topics,
            manifest,
        } = application;
        let names = &offline.names;
        if let Err(MissingAcls(mut lacking)) =
            block_on(topics.check_permissions(kafka, &kafka_monitor::needs(&offline.id, names)))
        {
            // Brokers do not say whether a missing topic may be created.
            lacking.retain(|need| need.operations != [Operation::Create]);
            ensure!(lacking.is_empty(), MissingAcls(lacking));
        }
        let target = ResetTarget {
            kafka: (*kafka).clone(),
            application_id: offline.id.clone(),
            state_dir: std::path::absolute(&settings.state_dir)?,
        };
        let instances = reset::survey_without_offsets(&target)?;
        if executes {
            block_on(reset::fence_stopped(&target, &instances))?;
        }
        let (editor, reports) = (
            TopicEditor::connect(kafka)?,
            application.offsets(&names.reports)?,
        );
        let (changelog, reports_id) = (
            application.offsets(&names.changelog)?,
            application.reports_id()?.map(topic_id_text),
        );
        let replay_from = manifest
            .replay_from
            .clone()
            .filter(|from| from.topic_id == reports_id);
        let facts = ClusterFacts {
            record_limits: record_limits(application, &editor)?,
            names: names.clone(),
            states: topics.partitions(&names.states),
            changelog: topics.partitions(&names.changelog),
            assigned: instances.partitions,
            states_settings: editor.settings(&names.states)?,
            changelog_settings: editor.settings(&names.changelog)?,
            replay_from: replay_from.map(|from| from.offsets).unwrap_or_default(),
            previous: previous::find(application, &reports)?,
            unfinished: manifest.unfinished.clone(),
            reports,
        };
        let replication = match settings.replication_factor {
            explicit @ 1.. => explicit,
            automatic => replicas_of_others(application, &editor)?.unwrap_or(automatic),
        };
        Ok(Self {
            application,
            memory,
            facts,
            replication,
            target,
            instances,
            editor,
            changelog,
            has_incidents: K::votes(),
        })
    }

    /// Prints the plan, and fails if the brokers say that they would refuse one of its steps.
    pub(super) fn present(&self, plan: &ReplacementPlan) -> Result<()> {
        let (names, say) = (&self.facts.names, |line: String| {
            output::say(format!("  {line}"));
        });
        output::say("the plan:");
        for id in &self.instances.active {
            say(format!("instance {id} runs: it must be stopped first"));
        }
        for id in &self.instances.silent {
            say(format!("instance {id} never said goodbye: it is fenced"));
        }
        for step in &plan.steps {
            say(self.describe(step, plan.partitions));
        }
        say(format!("overwrite the rows of {}", names.changelog));
        for slot in &self.instances.slots {
            say(format!("remove the stores in {}", slot.folder.display()));
        }
        say(format!(
            "the instances then read {} {}",
            names.reports,
            match plan.resume {
                ResumePoint::Start => "from its beginning",
                ResumePoint::Export => "from the time of the export on",
                ResumePoint::End => "from its present end on",
            }
        ));
        if plan.replays {
            say(
                "they catch up without publishing, and then publish only the states that differ"
                    .to_owned(),
            );
        }
        let check = PlanCheck {
            application: self.application,
            editor: &self.editor,
            required: self.required(plan),
        };
        check.run(plan)
    }

    fn describe(&self, step: &TopicStep, partitions: u32) -> String {
        let names = &self.facts.names;
        match step {
            TopicStep::TryEmptyStates(_) => format!("check that {} may be emptied", names.states),
            TopicStep::Grow(topic) => format!("grow {topic} to {partitions} partitions"),
            TopicStep::CreateMissing => "check the topics, and create missing ones".to_owned(),
            TopicStep::RecreateChangelog(_) => format!(
                "create {} again, with {partitions} partitions",
                names.changelog
            ),
            TopicStep::EmptyStates(_) => {
                format!("empty {}, which then gets the present states", names.states)
            }
        }
    }

    /// A producer whose batches fit all topics, also those that the plan has created.
    pub(super) fn writer(&self) -> Result<RecordWriter> {
        let mut config = self.application.kafka.producer("import");
        if config.get("compression.type").is_none() {
            config.set("compression.type", "lz4");
        }
        let limits = record_limits(self.application, &self.editor)?;
        if let Some(bytes) = limits.iter().map(|(_, bytes)| bytes).min()
            && config.get("batch.size").is_none()
        {
            // Compression can also make a batch larger.
            config.set("batch.size", (bytes / 2).to_string());
        }
        Ok(RecordWriter::new(&config)?)
    }

    /// The path of the application's file with this name in the state directory. Fails if no file can be written there.
    pub(super) fn own_file(&self, name: &str) -> Result<PathBuf> {
        let folder = &self.target.state_dir;
        fs::create_dir_all(folder)
            .and_then(|()| tempfile::tempfile_in(folder))
            .context("cannot write to --state-dir, which keeps the old state")?;
        Ok(folder.join(format!("{}.{name}.jsonl", self.target.application_id)))
    }

    pub(super) fn export<K: StateKind>(&self) -> Result<Export<'a>> {
        let export = Export::prepare::<K>(self.application, self.memory)?;
        Ok(export.without_added_partitions(self.facts.assigned))
    }

    /// Where [`Self::keep_old_state`] puts the old state. That is never the imported file `imported`.
    pub(super) fn path_of_old_state(&self, imported: Option<&Path>) -> Result<PathBuf> {
        let path = self.own_file("replaced")?;
        if imported.is_some_and(|imported| imported.canonicalize().ok() == path.canonicalize().ok())
        {
            return self.own_file("undone");
        }
        Ok(path)
    }

    /// Exports the old state, unless an interrupted run has left its export. Returns the path, or `None` if the state is incomplete.
    pub(super) fn keep_old_state<K: StateKind>(
        &self,
        imported: Option<&Path>,
    ) -> Result<Option<PathBuf>> {
        let found = self.application;
        let unfinished = self.facts.unfinished.as_ref();
        let earlier = unfinished.and_then(|stored| stored.kept.as_ref());
        if let Some(path) = earlier.filter(|path| path.is_file()) {
            return Ok(Some(path.clone()));
        }
        if self.facts.changelog.is_none() || !found.has_whole_state(&found.manifest)? {
            if let Some(path) = earlier {
                output::say(format!(
                    "the old state is not kept: {} is gone",
                    path.display()
                ));
            }
            return Ok(None);
        }
        let path = self.path_of_old_state(imported)?;
        let saved = self.export::<K>().and_then(|export| {
            copies::set_aside(&path)?;
            export.save(&path)
        });
        match saved {
            Ok(()) => Ok(Some(path)),
            Err(error) if error.is::<Unexportable>() => {
                output::say(format!("the old state is not kept: {error:#}"));
                Ok(None)
            }
            Err(error) => Err(error.context("cannot keep the old state")),
        }
    }

    fn old_topics(&self) -> Result<Option<OldTopics>> {
        if let Some(unfinished) = &self.facts.unfinished {
            return Ok(unfinished.old_topics.clone());
        }
        let Some(partitions) = self.facts.assigned.or(self.facts.changelog) else {
            return Ok(None);
        };
        let states =
            (!self.has_incidents).then(|| self.application.offsets(&self.facts.names.states));
        Ok(Some(OldTopics {
            partitions,
            changelog: self.changelog.clone(),
            states: states.transpose()?,
        }))
    }

    /// Carries out the plan. Until its end, the manifest stores `work`, which keeps instances from starting. `write` writes the new
    /// state, and returns its manifest.
    pub(super) fn run(
        &self,
        plan: &ReplacementPlan,
        mut work: UnfinishedReplacement,
        write: impl FnOnce(TopicLayout) -> Result<Manifest>,
    ) -> Result<()> {
        let found = self.application;
        work.plan = Some(plan.clone());
        work.previous = self.facts.previous.clone();
        work.run_ms = now_ms();
        work.old_topics = self.old_topics()?;
        work.previous.partitions = plan.partitions;
        block_on(self.required(plan).ensure_plans(&found.topics))?;
        block_on(found.manifests().write(&self.locked(&work)))?;
        output::say("finished: store the plan");
        let result = match self.change_topics(plan, &mut work) {
            Ok(instances) => self.write_state(plan, &work, &instances, write),
            Err(error)
                if self.is_intact(plan).unwrap_or(false)
                    && self.store(&work, &found.manifest).is_ok() =>
            {
                return Err(error.context("the state is unchanged"));
            }
            Err(error) => Err(error),
        };
        if result.is_err() {
            ensure!(self.is_in_charge(&work).unwrap_or(true), TAKEN_OVER);
        }
        result.with_context(|| {
            format!(
                "no instance starts until `{} {}` has finished",
                program(),
                work.command
            )
        })
    }

    fn locked(&self, work: &UnfinishedReplacement) -> Manifest {
        Manifest {
            unfinished: Some(work.clone()),
            ..self.application.manifest.clone()
        }
    }

    /// Writes the manifest, unless another run has taken over.
    fn store(&self, work: &UnfinishedReplacement, manifest: &Manifest) -> Result<()> {
        ensure!(self.is_in_charge(work)?, TAKEN_OVER);
        block_on(self.application.manifests().write(manifest))
    }

    fn is_in_charge(&self, work: &UnfinishedReplacement) -> Result<bool> {
        let stored = block_on(self.application.manifests().read_existing())?.unfinished;
        Ok(stored.is_some_and(|stored| stored.run_ms == work.run_ms))
    }

    /// Do the topics still hold the old state, after a step has failed?
    fn is_intact(&self, plan: &ReplacementPlan) -> Result<bool> {
        let (facts, names) = (&self.facts, &self.facts.names);
        let fits = |topic, before: Option<u32>| {
            anyhow::Ok(Some(self.editor.shape(topic)?.0).filter(|count| *count > 0) == before)
        };
        let may_be_emptied = facts.states == Some(plan.partitions)
            && matches!(plan.steps.last(), Some(TopicStep::EmptyStates(_)));
        Ok(facts.unfinished.is_none()
            && !may_be_emptied
            && fits(&names.states, facts.states)?
            && fits(&names.changelog, facts.changelog)?)
    }

    fn change_topics(
        &self,
        plan: &ReplacementPlan,
        work: &mut UnfinishedReplacement,
    ) -> Result<ResetPlan> {
        let (found, names) = (self.application, &self.facts.names);
        // An instance may have started since the survey, but none can from now on.
        let instances = reset::survey_without_offsets(&self.target)?;
        ensure!(self.is_in_charge(work)?, TAKEN_OVER);
        block_on(reset::fence_stopped(&self.target, &instances))?;
        let ends = |all: &[Range<i64>]| Vec::from_iter(all.iter().map(|one| one.end));
        ensure!(
            ends(&found.offsets(&names.changelog)?) == ends(&self.changelog),
            "another process has written to {} since the plan was made: stop it, and try again",
            names.changelog
        );
        for step in &plan.steps {
            let action = self.describe(step, plan.partitions);
            self.take_step(step, plan)
                .with_context(|| format!("failed to {action}"))?;
            output::say(format!("finished: {action}"));
        }
        if plan.steps != [TopicStep::CreateMissing] {
            work.plan = Some(ReplacementPlan {
                steps: Vec::new(),
                ..plan.clone()
            });
            self.store(work, &self.locked(work))?;
        }
        Ok(instances)
    }

    fn take_step(&self, step: &TopicStep, plan: &ReplacementPlan) -> Result<()> {
        let (names, editor) = (&self.facts.names, &self.editor);
        match step {
            TopicStep::TryEmptyStates(settings) => {
                editor.delete_records(&names.states, &[0], settings)
            }
            TopicStep::Grow(topic) => editor.grow(topic, plan.partitions),
            TopicStep::CreateMissing => block_on(
                self.required(plan)
                    .for_replacement(&list_topics(self.application.kafka)?),
            )
            .map(drop),
            TopicStep::RecreateChangelog(settings) => {
                (editor.recreate(&names.changelog, plan.partitions, settings))
                    .context("`repartition` could use the added partitions instead")
            }
            TopicStep::EmptyStates(settings) => {
                editor.delete_records(&names.states, &self.ends_of_states()?, settings)
            }
        }
    }

    /// The offset after the last record of each partition. A consumer that has read them all can be there, before a commit marker.
    fn ends_of_states(&self) -> Result<Vec<i64>> {
        let mut states =
            ChangelogScan::open(self.application.offline, &self.facts.names.states, 0)?;
        let mut ends = vec![0; states.partitions()];
        for (partition, end) in (0..).zip(&mut ends) {
            states.read(partition, |offset, _, _| {
                *end = offset + 1;
                Ok(())
            })?;
        }
        Ok(ends)
    }

    fn write_state(
        &self,
        plan: &ReplacementPlan,
        work: &UnfinishedReplacement,
        instances: &ResetPlan,
        write: impl FnOnce(TopicLayout) -> Result<Manifest>,
    ) -> Result<()> {
        let (found, names) = (self.application, &self.facts.names);
        let layout = block_on(
            self.required(plan)
                .for_replacement(&list_topics(found.kafka)?),
        )?;
        block_on(reset::begin_generation(
            &self.target,
            instances,
            plan.partitions,
        ))?;
        for slot in &instances.slots {
            // Without an export, the stores may be the last copy.
            if work.kept.is_none() {
                last_copy::keep_aside(&slot.stores())?;
            }
            slot.remove_stores()?;
        }
        output::say("finished: remove the stores");
        let mut manifest = write(layout)?;
        output::say(format!(
            "finished: overwrite the rows of {}",
            names.changelog
        ));
        found.commit_offsets(&plan.offsets)?;
        manifest.changelog_id =
            block_on(found.manifests().topic_id(&names.changelog))?.map(topic_id_text);
        manifest.replaced_ms = work.run_ms;
        manifest.signed_commands_from_ms = found.manifest.signed_commands_from_ms;
        self.store(work, &manifest)
    }

    fn required(&self, plan: &ReplacementPlan) -> RequiredTopics<'_> {
        RequiredTopics {
            kafka: self.application.kafka,
            application_id: &self.target.application_id,
            names: &self.facts.names,
            partitions: plan.partitions,
            replication: self.replication,
            has_incidents: self.has_incidents,
        }
    }
}

/// The number of replicas that a lost topic takes from the other topics. `None` if they have fewer than a new topic gets.
fn replicas_of_others(application: &FoundApp<'_>, editor: &TopicEditor) -> Result<Option<i32>> {
    let names = &application.offline.names;
    let mut most = 0;
    for topic in [&names.changelog, &names.states, &names.plans] {
        if application.topics.partitions(topic).is_some() {
            most = most.max(editor.shape(topic)?.1);
        }
    }
    Ok((most >= REPLICAS).then_some(most))
}
