//! What the manifest says about an import, a reset or a repartition that has not finished.

use std::{collections::BTreeMap, ops::Range, path::PathBuf};

use common::schema::MutesInForce;
use serde::{Deserialize, Serialize};
use streams::task::{replay::ReplayEnd, source_position::SourcePosition};
use voting::silences::PatternSilences;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct UnfinishedReplacement {
    /// The command that finishes it, without the program.
    pub(crate) command: String,
    /// `None` for a reset.
    pub(crate) file: Option<PathBuf>,
    /// Identifies the content of the file.
    pub(crate) exported_at_ms: i64,
    #[serde(default)]
    pub(crate) options: ImportOptions,
    #[serde(default)]
    pub(crate) previous: PreviousState,
    /// A stored replacement can lack its plan.
    pub(crate) plan: Option<ReplacementPlan>,
    /// An export of the state that is being replaced.
    pub(crate) kept: Option<PathBuf>,
    /// Identifies the run of the command that works on it, in ms since 1970.
    #[serde(default)]
    pub(crate) run_ms: i64,
    /// A stored replacement can lack these, too.
    pub(crate) old_topics: Option<OldTopics>,
}

/// What the topics had when a replacement began. Until that changes, Kafka has the whole old state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct OldTopics {
    /// The number of partitions of the old state.
    pub(crate) partitions: u32,
    pub(crate) changelog: Vec<Range<i64>>,
    /// `None` for a scenario, whose states follow from its rows.
    pub(crate) states: Option<Vec<Range<i64>>>,
}

impl OldTopics {
    /// Do topics with these offsets have the same records? Partitions that were added since are empty.
    pub(crate) fn are_in(&self, changelog: &[Range<i64>], states: &[Range<i64>]) -> bool {
        let has_states = |old: &Vec<_>| has_same_records(old, states);
        has_same_records(&self.changelog, changelog) && self.states.iter().all(has_states)
    }
}

/// Compaction can move the first offset of a partition, but never empties it.
fn has_same_records(old: &[Range<i64>], new: &[Range<i64>]) -> bool {
    let used = |all: &[Range<i64>]| {
        let used = all.iter().enumerate().filter(|(_, one)| one.end > 0);
        Vec::from_iter(used.map(|(partition, one)| (partition, one.end, one.is_empty())))
    };
    used(old) == used(new)
}

/// The flags that decide what an import makes of its file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImportOptions {
    pub(crate) skips_reports: bool,
    pub(crate) has_canonical_ids: bool,
    /// The old and the new name of verdicts.
    pub(crate) renamed: Vec<(String, String)>,
}

/// What is needed of a state after it has been overwritten.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct PreviousState {
    /// The number of partitions of the new state; 0 if it is not known.
    pub(crate) partitions: u32,
    /// How far each partition of the reports topic was processed.
    pub(crate) ends: Vec<ReplayEnd>,
    pub(crate) mutes: MutesInForce,
    #[serde(default)]
    pub(crate) silences: PatternSilences,
    pub(crate) sources: Vec<SourcePosition>,
    /// Was the changelog deleted or emptied?
    pub(crate) is_lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplacementPlan {
    pub(crate) partitions: u32,
    pub(crate) resume: ResumePoint,
    /// Where the service continues in each partition of the reports topic.
    pub(crate) offsets: Vec<i64>,
    /// Has the old state processed records after those offsets? Then the service publishes nothing until it has come as far.
    pub(crate) replays: bool,
    /// What is left to do before the new state is written.
    pub(crate) steps: Vec<TopicStep>,
}

/// Where the service continues in the reports topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ResumePoint {
    Start,
    Export,
    End,
}

/// A change of the topics. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TopicStep {
    /// Finds out whether the brokers allow [`Self::EmptyStates`].
    TryEmptyStates(OwnSettings),
    Grow(String),
    /// Creates missing topics, and checks the settings of the others.
    CreateMissing,
    /// Only for a changelog with too many partitions.
    RecreateChangelog(OwnSettings),
    /// Objects move to other partitions, and a tombstone on the old one would look like a deletion.
    EmptyStates(OwnSettings),
}

/// What was set for one topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnSettings {
    pub(crate) replicas: i32,
    pub(crate) values: BTreeMap<String, String>,
}

#[test]
fn the_old_state_is_whole_until_a_record_is_written_or_deleted() {
    let old = [0..5, 0..0];
    for (new, is_whole) in [
        (&[0..5, 0..0, 0..0][..], true),
        (&[2..5, 0..0], true),
        (&[0..6, 0..0], false),
        (&[0..5, 0..0, 0..1], false),
        (&[5..5, 0..0], false),
        (&[], false),
    ] {
        assert_eq!(has_same_records(&old, new), is_whole, "{new:?}");
    }
}
