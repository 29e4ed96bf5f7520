//! The rows of the membership topics, as JSON.
//!
//! During a rolling upgrade, instances may have different versions. Of a row with a newer version, only the
//! [`Envelope`] is read: the instance counts as present but gets no partitions.

use std::collections::BTreeMap;

use common::schema::Capability;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MAX_SUSPECTED_AFTER, SUSPECTED_AFTER};
use crate::store::OBJECT_LAYOUT;

/// Id of an instance; the same after a restart.
pub type InstanceId = String;
/// Number of a plan. Each new plan has a higher number, until the application is reset.
pub type PlanNumber = u64;

/// Version of the instance rows that this program writes.
pub const VERSION: u32 = 1;
/// The layout of plans with version 1. Its release reads no other version.
const LAYOUT_OF_VERSION_1: u8 = 17;

/// The row of an instance in the topic `instances`, keyed by its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceRow {
    /// Version of the row format.
    pub version: u32,
    /// Identifies the process: it changes when the instance restarts.
    pub incarnation: String,
    /// Number of the last heartbeat of this process. Heartbeats are sent at regular intervals; a row that was written
    /// in between because something changed has the same number.
    pub beat: u64,
    /// Address for HTTP requests, for example `http://10.0.0.7:8080`.
    pub endpoint: String,
    /// Label of the instance's location. Standbys are placed on other racks if possible.
    pub rack: Option<String>,
    /// Whether the instance is running or has left.
    pub status: InstanceStatus,
    /// Transactional ids, one for each worker. Partition `p` is written with the id at index `p %
    /// transactional_ids.len()`.
    pub transactional_ids: Vec<String>,
    /// Number of the last plan for which this instance has closed all partitions that it does not own.
    pub closed_for: PlanNumber,
    /// The partitions that the instance owns.
    pub tasks: BTreeMap<u32, TaskRow>,
    /// Changelog positions of all stores of the instance, by partition.
    pub stores: BTreeMap<u32, i64>,
    /// Progress of stores that are being restored. It is only displayed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restores: BTreeMap<u32, RestoreRow>,
    /// Says which [capabilities](Capability) the instance has; 0 if the row does not say.
    #[serde(default)]
    pub object_layout: u8,
    /// When the last heartbeat was sent, in ms on the clock of [`super::lease::now`]. Only its own process uses this time.
    #[serde(default)]
    pub sent_ms: u64,
    /// Missed heartbeats after which this instance counts as absent. `None` means [`SUSPECTED_AFTER`].
    pub suspected_after: Option<u32>,
}

/// Progress of a store that is being restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreRow {
    /// Changelog records left to read; `None` if unknown.
    pub remaining: Option<i64>,
    /// Speed of the restore, in changelog records per second.
    pub records_per_second: u64,
    /// Estimated remaining time in seconds; `None` if unknown.
    pub seconds_left: Option<u64>,
}

/// The status of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InstanceStatus {
    /// The instance is running.
    Present,
    /// The instance has closed all partitions and ended.
    Left,
}

/// The state of a partition's task, as reported by the owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRow {
    /// Number of the plan that made the instance the owner (see [`Assignment::since`]).
    pub since: PlanNumber,
    /// Is the task running?
    pub running: bool,
}

/// The current plan: the last row in the topic `plans`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The layout that instances may write. An instance with a lower one does not read the plan, so it neither owns
    /// a partition nor leads.
    pub version: u32,
    /// Number of the plan.
    pub number: PlanNumber,
    /// Identifies the changelog. It is set by the first plan of an application, and changes with a reset, so that
    /// stores of an earlier changelog are recognised.
    pub generation: String,
    /// The leader that wrote the plan.
    pub leader: InstanceId,
    /// The process of the leader (see [`InstanceRow::incarnation`]).
    pub leader_incarnation: String,
    /// Ids and incarnations of the present instances that can own partitions.
    pub members: BTreeMap<InstanceId, String>,
    /// The assignments, one for each partition of the application's state.
    pub tasks: Vec<Assignment>,
}

/// The assignment of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The owner; `None` if no instance was present. An absent owner may keep the partition for a while.
    pub owner: Option<InstanceId>,
    /// Number of the plan that made `owner` the owner.
    pub since: PlanNumber,
    /// Instances that keep a copy of the store, to take over quickly.
    pub standbys: Vec<InstanceId>,
    /// The instance that becomes the owner after it has caught up.
    pub warming_up: Option<InstanceId>,
    /// All transactional ids that may still write to the partition: the id of the last owner that has confirmed that it
    /// runs the partition, and the ids of all owners assigned after it.
    pub writers: Vec<PossibleWriter>,
}

/// A transactional id that may still write to a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PossibleWriter {
    /// The instance that uses the id.
    pub instance: InstanceId,
    /// The transactional id.
    pub transactional_id: String,
}

impl Plan {
    /// The version of a plan that allows this layout.
    pub(crate) fn version_for(layout: u8) -> u32 {
        match layout {
            ..=LAYOUT_OF_VERSION_1 => 1,
            _ => layout.into(),
        }
    }

    /// The layout that instances may write. No later plan has a lower one, because such rows may already be stored.
    pub(crate) fn layout(&self) -> u8 {
        let layout = u8::try_from(self.version).unwrap_or(u8::MAX);
        layout.max(LAYOUT_OF_VERSION_1)
    }
}

impl InstanceRow {
    /// The row of a process that has just started.
    #[must_use]
    pub fn first(incarnation: &str, transactional_ids: Vec<String>) -> Self {
        Self {
            version: VERSION,
            incarnation: incarnation.to_owned(),
            beat: 0,
            endpoint: String::new(),
            rack: None,
            status: InstanceStatus::Present,
            transactional_ids,
            closed_for: 0,
            tasks: BTreeMap::new(),
            stores: BTreeMap::new(),
            restores: BTreeMap::new(),
            object_layout: OBJECT_LAYOUT,
            sent_ms: 0,
            suspected_after: Some(SUSPECTED_AFTER),
        }
    }

    /// Missed heartbeats after which this instance counts as absent.
    pub(crate) fn suspected_after(&self) -> u32 {
        let wanted = self.suspected_after.unwrap_or(SUSPECTED_AFTER);
        wanted.clamp(SUSPECTED_AFTER, MAX_SUSPECTED_AFTER)
    }

    /// Is the instance older than the previous release? It could not read what this one writes.
    pub(crate) fn is_too_old(&self) -> bool {
        self.object_layout < Capability::PREVIOUS_LAYOUT
    }

    /// The transactional id with which this instance writes `partition`.
    #[must_use]
    pub fn writer_of(&self, partition: u32) -> String {
        let count = self.transactional_ids.len().max(1);
        let id = self.transactional_ids.get(partition as usize % count);
        id.cloned().unwrap_or_default()
    }

    /// Changelog positions of the running tasks.
    pub(super) fn running_positions(&self) -> BTreeMap<u32, i64> {
        let stores = self.stores.iter();
        let running =
            stores.filter(|(partition, _)| self.tasks.get(partition).is_some_and(|t| t.running));
        running.map(|(partition, at)| (*partition, *at)).collect()
    }

    /// Parses a row.
    ///
    /// # Errors
    /// Fails if the row is invalid for this version and has no newer version.
    pub fn read(json: &[u8]) -> Result<Self, serde_json::Error> {
        let envelope: Envelope = serde_json::from_slice(json)?;
        if envelope.version > VERSION {
            return Ok(envelope.into());
        }
        serde_json::from_slice(json)
    }
}

/// The fields that rows of all versions have.
#[derive(Debug, Deserialize)]
struct Envelope {
    version: u32,
    incarnation: String,
    beat: u64,
    endpoint: String,
    status: InstanceStatus,
    suspected_after: Option<u32>,
}

impl From<Envelope> for InstanceRow {
    fn from(envelope: Envelope) -> Self {
        Self {
            version: envelope.version,
            beat: envelope.beat,
            endpoint: envelope.endpoint,
            status: envelope.status,
            suspected_after: envelope.suspected_after,
            // This includes `object_layout`, because later releases read everything that this one stores.
            ..Self::first(&envelope.incarnation, Vec::new())
        }
    }
}

/// A row that was read from the membership topics.
#[derive(Debug)]
pub enum MembershipUpdate {
    /// A row of the topic `instances`; `None` removes the instance.
    Row(InstanceId, Option<InstanceRow>),
    /// A row of the topic `plans`.
    Plan(PlanRow),
}

/// A parsed row of the topic `plans`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanRow {
    /// A plan of a supported version.
    Known(Box<Plan>),
    /// A plan of a newer version, which is in force but cannot be read.
    Newer {
        /// Version of the format in which the plan is written.
        version: u32,
        /// Number of the plan.
        number: PlanNumber,
        /// Generation of the plan, if it has one.
        generation: Option<String>,
    },
}

impl PlanRow {
    pub(crate) fn number(&self) -> PlanNumber {
        match self {
            Self::Known(plan) => plan.number,
            Self::Newer { number, .. } => *number,
        }
    }

    /// The generation of the plan.
    #[must_use]
    pub fn generation(&self) -> Option<&str> {
        match self {
            Self::Known(plan) => Some(&plan.generation),
            Self::Newer { generation, .. } => generation.as_deref(),
        }
    }

    /// Parses a plan.
    ///
    /// # Errors
    /// Fails if the plan is invalid for this version and has no newer version.
    pub fn read(json: &[u8]) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct Envelope {
            version: u32,
            number: PlanNumber,
            generation: Option<String>,
        }
        let envelope: Envelope = serde_json::from_slice(json)?;
        if envelope.version > Plan::version_for(OBJECT_LAYOUT) {
            return Ok(Self::Newer {
                version: envelope.version,
                number: envelope.number,
                generation: envelope.generation,
            });
        }
        serde_json::from_slice(json).map(|plan| Self::Known(Box::new(plan)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_envelope_of_a_newer_version_is_read() {
        let row =
            br#"{"version":2,"incarnation":"x","beat":7,"endpoint":"http://b","status":"present",
            "tasks":[{"partition":1,"as":"something new"}],"writers":{"a":1}}"#;
        let row = InstanceRow::read(row).unwrap();
        assert_eq!(
            (row.version, row.beat, row.status),
            (2, 7, InstanceStatus::Present)
        );
        assert!(row.tasks.is_empty() && row.transactional_ids.is_empty());

        let plan = r#"{"version":200,"number":41,"tasks":"something new"}"#;
        let newer = |generation| PlanRow::Newer {
            version: 200,
            number: 41,
            generation,
        };
        assert_eq!(PlanRow::read(plan.as_bytes()).unwrap(), newer(None));
        let plan = plan.replace("\"tasks\"", "\"generation\":\"g\",\"tasks\"");
        let read = PlanRow::read(plan.as_bytes()).unwrap();
        assert_eq!(read, newer(Some("g".into())));
    }

    #[test]
    fn all_fields_of_this_version_are_required() {
        let row =
            br#"{"version":1,"incarnation":"x","beat":7,"endpoint":"http://b","status":"present"}"#;
        assert!(InstanceRow::read(row).is_err());
        assert!(PlanRow::read(br#"{"version":1,"number":41}"#).is_err());
        assert!(PlanRow::read(b"nonsense").is_err());
    }

    #[test]
    fn fields_that_the_first_release_does_not_write_are_optional() {
        let json = r#"{"version":1,"incarnation":"x","beat":7,"endpoint":"http://b","rack":null,
            "status":"present","transactional_ids":[],"closed_for":0,"tasks":{},"stores":{}}"#;
        let mut row = InstanceRow::read(json.as_bytes()).unwrap();
        assert!(row.restores.is_empty());
        assert_eq!(row.object_layout, 0);
        assert_eq!(row.suspected_after(), SUSPECTED_AFTER);
        let restore = RestoreRow {
            remaining: Some(9),
            records_per_second: 3,
            seconds_left: None,
        };
        row.restores.insert(4, restore);
        let json = serde_json::to_vec(&row).unwrap();
        assert_eq!(InstanceRow::read(&json).unwrap(), row);
    }
}
