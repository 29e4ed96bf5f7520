//! Decides how the state of an application is replaced, or refuses. This code is pure.

use std::ops::Range;

use anyhow::{Context as _, Result, bail, ensure};
use common::kafka::topics::TopicNames;

use crate::server::replacement::{
    OwnSettings, PreviousState, ReplacementPlan, ResumePoint, TopicStep, UnfinishedReplacement,
};

/// Room for the framing of a record, and for the rows that complete a partition.
const SPARE_BYTES: usize = 2 << 10;

/// What Kafka has of an application.
pub(super) struct ClusterFacts {
    pub(super) names: TopicNames,
    /// The offsets of each partition of the reports topic. Empty if it is missing.
    pub(super) reports: Vec<Range<i64>>,
    /// The numbers of partitions of these topics, if they exist.
    pub(super) states: Option<u32>,
    pub(super) changelog: Option<u32>,
    /// The number of partitions that instances have worked on. An operator may have added some to the topics by mistake.
    pub(super) assigned: Option<u32>,
    /// `None` if they may not be read.
    pub(super) states_settings: Option<OwnSettings>,
    pub(super) changelog_settings: Option<OwnSettings>,
    /// The setting `max.message.bytes` of the topics that get records, where it is known.
    pub(super) record_limits: Vec<(String, usize)>,
    /// For each partition of the reports topic: the offset before which a reset must not begin. May be empty.
    pub(super) replay_from: Vec<i64>,
    pub(super) previous: PreviousState,
    pub(super) unfinished: Option<UnfinishedReplacement>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplacementRequest {
    Reset,
    /// `partitions` applies to an application without topics.
    Import {
        partitions: u32,
        skips_reports: bool,
    },
    Repartition {
        to: u32,
    },
}

/// What an export file has, in relation to the reports topic.
#[derive(Default)]
pub(super) struct FileFacts {
    pub(super) partitions: u32,
    pub(super) exported_at_ms: i64,
    /// Its position in each partition of the reports topic; `None` if it was made from another topic.
    pub(super) positions: Option<Vec<i64>>,
    /// Is there a record after those positions whose order matters? Only needed for another number of partitions.
    pub(super) has_ordered_backlog: bool,
    pub(super) is_edited: bool,
    /// An object that a service keeps on another partition than that of its id.
    pub(super) misplaced: Option<String>,
    pub(super) has_votes: bool,
    pub(super) largest: LargestRecords,
}

/// The size of the largest record of each kind, with its key, in bytes. 0 if there is none.
#[derive(Clone, Copy, Default)]
pub(super) struct LargestRecords {
    /// Rows and published values. During a replay, the changelog holds both.
    pub(super) state: usize,
    pub(super) archive: usize,
    pub(super) journal: usize,
}

impl ClusterFacts {
    fn report_partitions(&self) -> Option<u32> {
        self.reports
            .len()
            .try_into()
            .ok()
            .filter(|count| *count > 0)
    }

    fn stored_plan(&self) -> Option<&ReplacementPlan> {
        self.unfinished.as_ref()?.plan.as_ref()
    }

    /// The first offset of each partition of the reports topic, once that has at least `partitions`.
    pub(super) fn first_offsets(&self, partitions: u32) -> Vec<i64> {
        padded(
            self.reports.iter().map(|all| all.start).collect(),
            partitions,
        )
    }

    /// The number of partitions of the new state; 0 if there is nothing to reset.
    pub(super) fn partitions_for(&self, request: ReplacementRequest) -> u32 {
        let (states, changelog) = (self.states, self.changelog);
        let is_reset = request == ReplacementRequest::Reset;
        let existing = match &self.unfinished {
            // The states topic grows before the changelog does.
            Some(unfinished) => {
                let planned = Some(unfinished.previous.partitions).filter(|count| *count > 0);
                states.or(changelog.into_iter().chain(planned).min())
            }
            None if states == changelog && !is_reset => states,
            None => self.assigned.or(states.into_iter().chain(changelog).min()),
        };
        let reports = self.report_partitions().unwrap_or(0);
        match request {
            ReplacementRequest::Reset => existing.unwrap_or(reports),
            ReplacementRequest::Import { partitions, .. } => {
                existing.unwrap_or(partitions.max(reports))
            }
            ReplacementRequest::Repartition { to } => to,
        }
    }
}

fn padded(mut offsets: Vec<i64>, partitions: u32) -> Vec<i64> {
    offsets.resize(offsets.len().max(partitions as usize), 0);
    offsets
}

/// `file` is `None` for a reset, and for a repartition before its export. After an interruption, the plan has what is left to do.
pub(super) fn plan(
    facts: &ClusterFacts,
    request: ReplacementRequest,
    file: Option<&FileFacts>,
) -> Result<ReplacementPlan> {
    let partitions = facts.partitions_for(request);
    check_partitions(facts, request, partitions)?;
    check_sizes(facts, file.map(|file| file.largest).unwrap_or_default())?;
    let (resume, offsets) = resume(facts, request, file);
    let offsets = padded(offsets, partitions);
    let replays = match request {
        ReplacementRequest::Reset => true,
        ReplacementRequest::Import { .. } => {
            let mut both = facts.previous.ends.iter().zip(&offsets);
            resume == ResumePoint::Export && both.any(|(end, next)| end.next_offset > *next)
        }
        ReplacementRequest::Repartition { .. } => false,
    };
    let plan = ReplacementPlan {
        partitions,
        resume,
        offsets,
        replays,
        steps: steps(facts, partitions)?,
    };
    ensure!(
        !(replays && file.is_some_and(|file| file.is_edited)),
        "the file is edited, and the service has run since the export, so catching up would undo the edits: edit an export of \
         the stopped service, or add --skip-reports"
    );
    // An interrupted command must be able to finish, because no instance can start before.
    if let Some(file) = file.filter(|file| !continues(facts, file, resume)) {
        check_file(facts, request, file, &plan)?;
    }
    Ok(plan)
}

/// Was the same import interrupted?
fn continues(facts: &ClusterFacts, file: &FileFacts, resume: ResumePoint) -> bool {
    facts
        .unfinished
        .as_ref()
        .is_some_and(|stored| stored.exported_at_ms == file.exported_at_ms)
        && facts
            .stored_plan()
            .is_none_or(|stored| stored.resume == resume)
}

fn check_partitions(
    facts: &ClusterFacts,
    request: ReplacementRequest,
    partitions: u32,
) -> Result<()> {
    let names = &facts.names;
    ensure!(
        partitions > 0,
        "the brokers have no topic {}: give the --application-id and the Kafka settings of the service",
        names.reports
    );
    if let ReplacementRequest::Repartition { .. } = request {
        for (topic, found) in [
            (&names.reports, facts.report_partitions()),
            (&names.states, facts.states),
            (&names.changelog, facts.changelog),
        ] {
            let found = found.unwrap_or(0);
            ensure!(
                found <= partitions,
                "topic {topic} has {found} partitions, and Kafka cannot remove any"
            );
        }
        return Ok(());
    }
    ensure!(
        facts.states.is_none_or(|found| found == partitions),
        "topic {} must have {partitions} partitions, like the state: delete it, and run this command again",
        names.states
    );
    Ok(())
}

fn check_sizes(facts: &ClusterFacts, largest: LargestRecords) -> Result<()> {
    let names = &facts.names;
    for (topic, limit) in &facts.record_limits {
        let bytes = if [&names.changelog, &names.states].contains(&topic) {
            largest.state
        } else if *topic == names.incidents {
            largest.archive
        } else {
            largest.journal
        };
        let needed = bytes + SPARE_BYTES;
        ensure!(
            needed <= *limit,
            "topic {topic} has max.message.bytes={limit}, and the new state needs {needed}: raise it with kafka-configs"
        );
    }
    Ok(())
}

fn resume(
    facts: &ClusterFacts,
    request: ReplacementRequest,
    file: Option<&FileFacts>,
) -> (ResumePoint, Vec<i64>) {
    let mut first = facts.first_offsets(0);
    match (request, file) {
        (ReplacementRequest::Reset, _) => {
            for ((first, all), from) in first.iter_mut().zip(&facts.reports).zip(&facts.replay_from)
            {
                *first = all.start.max(*from).min(all.end);
            }
            (ResumePoint::Start, first)
        }
        (
            ReplacementRequest::Import {
                skips_reports: true,
                ..
            },
            Some(file),
        ) => match facts.stored_plan() {
            // The reports since the first run are not skipped.
            Some(stored) if continues(facts, file, ResumePoint::End) => {
                (ResumePoint::End, stored.offsets.clone())
            }
            _ => (
                ResumePoint::End,
                facts.reports.iter().map(|all| all.end).collect(),
            ),
        },
        (_, Some(file)) => file
            .positions
            .clone()
            .map_or((ResumePoint::Start, first), |all| {
                (ResumePoint::Export, all)
            }),
        (_, None) => (
            ResumePoint::Export,
            facts
                .previous
                .ends
                .iter()
                .map(|end| end.next_offset)
                .collect(),
        ),
    }
}

fn check_file(
    facts: &ClusterFacts,
    request: ReplacementRequest,
    file: &FileFacts,
    plan: &ReplacementPlan,
) -> Result<()> {
    let moves_objects = plan.partitions != file.partitions;
    if let Some(id) = file.misplaced.as_ref().filter(|_| moves_objects) {
        bail!(
            "the service has stored {id:?} while it processed another key, so its state needs {} partitions: keep such rows in a named store",
            file.partitions
        );
    }
    // Forwarded records could overtake each other, and a mute would reach only some of the objects.
    let reorders = moves_objects && (plan.replays || file.has_ordered_backlog);
    if let ReplacementRequest::Repartition { .. } = request {
        ensure!(
            !reorders,
            "{} start an instance, let it catch up, and try again",
            match file.has_votes {
                true => "an operator's command is not processed yet:",
                false =>
                    "a record is not processed yet: stop the producers, leave out --source-topic,",
            }
        );
    } else if plan.resume == ResumePoint::Export {
        ensure!(
            !reorders,
            "the file has another number of partitions, so the time since the export cannot be repeated: import a newer file, or add \
             --skip-reports"
        );
        ensure!(
            facts
                .reports
                .iter()
                .zip(&plan.offsets)
                .all(|(all, next)| all.start <= *next),
            "Kafka has deleted reports from after the export, so the service cannot repeat that time: import a newer file, or add \
             --skip-reports"
        );
    }
    Ok(())
}

/// The steps that leave the old state usable come first.
fn steps(facts: &ClusterFacts, partitions: u32) -> Result<Vec<TopicStep>> {
    let names = &facts.names;
    // An interrupted step may have changed a topic, so only the stored settings are its own.
    let (mut emptied, mut recreated) = (None, None);
    for step in facts.stored_plan().iter().flat_map(|stored| &stored.steps) {
        match step {
            TopicStep::EmptyStates(settings) if facts.states.is_some() => {
                emptied = Some(settings.clone());
            }
            TopicStep::RecreateChangelog(settings) => recreated = Some(settings.clone()),
            _ => {}
        }
    }
    let known = |settings: &Option<OwnSettings>, topic: &str| {
        settings.clone().with_context(|| format!("cannot read the settings of topic {topic}, which must be kept: grant DescribeConfigs on it"))
    };
    let is_smaller = |found: Option<u32>| found.is_some_and(|found| found < partitions);
    let before = facts
        .assigned
        .filter(|_| facts.unfinished.is_none())
        .or(facts.changelog);
    if emptied.is_none()
        && facts.states.is_some()
        && (is_smaller(facts.states) || is_smaller(before))
    {
        emptied = Some(known(&facts.states_settings, &names.states)?);
    }
    if recreated.is_none() && facts.changelog > Some(partitions) {
        recreated = Some(known(&facts.changelog_settings, &names.changelog)?);
    }
    let grow = |topic: &String, found| is_smaller(found).then(|| TopicStep::Grow(topic.clone()));
    let steps = [
        emptied.clone().map(TopicStep::TryEmptyStates),
        grow(&names.reports, facts.report_partitions()),
        Some(TopicStep::CreateMissing),
        grow(&names.states, facts.states),
        grow(&names.changelog, facts.changelog),
        recreated.map(TopicStep::RecreateChangelog),
        emptied.map(TopicStep::EmptyStates),
    ];
    Ok(steps.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests;
