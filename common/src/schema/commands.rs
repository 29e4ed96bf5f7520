//! The commands of operators. They are records of the reports topic.

use serde::{Deserialize, Serialize};

use super::Capability;

/// A command of an operator.
pub trait Command: Serialize {
    /// Position of the command's schema in [`COMMAND_SCHEMAS`].
    const INDEX: usize;
    /// The command is refused while a running instance lacks this capability.
    const NEEDS: Option<Capability> = None;

    /// The key of the record: the object that the command changes, unless it is for a whole partition.
    fn object_id(&self) -> &str;
}

/// A command that is applied only if the state of its object has a certain version. The schemas of all commands about
/// objects have the field `if_version`. This wrapper sets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct IfVersion<C> {
    /// The command to apply.
    #[serde(flatten)]
    pub command: C,
    /// The version that the state must have; 0 if the object must have no state. `None`: any version.
    pub if_version: Option<i64>,
}

impl<C: Command> Command for IfVersion<C> {
    const INDEX: usize = C::INDEX;
    const NEEDS: Option<Capability> = C::NEEDS;

    fn object_id(&self) -> &str {
        self.command.object_id()
    }
}

/// A command that undoes an earlier one. The schemas of the commands that set or end an override, an acknowledgement or a silence have
/// the field `undo`. This wrapper sets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Undoing<C> {
    /// The command that gives the object what it had before. Its operator is the one who had set that.
    #[serde(flatten)]
    pub command: C,
    /// Who undoes what.
    pub undo: Undo,
}

/// The action that a command undoes. The command is rejected if that action is no longer in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// Name of the operator who undoes it.
    pub operator: String,
    /// The `set_at_ms` of what the action has set; `None` if the action has ended something.
    pub set_at_ms: Option<i64>,
}

impl<C: Command> Command for Undoing<C> {
    const INDEX: usize = C::INDEX;
    const NEEDS: Option<Capability> = C::NEEDS;

    fn object_id(&self) -> &str {
        self.command.object_id()
    }
}

/// Declares each command with the field that is the key of its record, and its schema. A command that the previous release lacks
/// also `needs` a capability.
macro_rules! commands {
    ($($command:ident.$key:ident: $schema:ident $(, needs $needs:ident)?;)*) => {
        $(
            impl Command for $command {
                const INDEX: usize = Index::$command as usize;
                $(const NEEDS: Option<Capability> = Some(Capability::$needs);)?

                fn object_id(&self) -> &str {
                    &self.$key
                }
            }
        )*

        enum Index {
            $($command,)*
        }

        /// The Avro schemas of all commands.
        pub const COMMAND_SCHEMAS: &[&str] = &[$($schema,)*];
    };
}

/// Avro schema of [`SetState`].
pub const SET_STATE: &str = include_schema!("set-state.avsc");
/// Avro schema of [`ClearOverride`].
pub const CLEAR_OVERRIDE: &str = include_schema!("clear-override.avsc");
/// Avro schema of [`SetAcknowledgement`].
pub const SET_ACKNOWLEDGEMENT: &str = include_schema!("set-acknowledgement.avsc");
/// Avro schema of [`ClearAcknowledgement`].
pub const CLEAR_ACKNOWLEDGEMENT: &str = include_schema!("clear-acknowledgement.avsc");
/// Avro schema of [`SetSilence`].
pub const SET_SILENCE: &str = include_schema!("set-silence.avsc");
/// Avro schema of [`ClearSilence`].
pub const CLEAR_SILENCE: &str = include_schema!("clear-silence.avsc");
/// Avro schema of [`DeleteObject`].
pub const DELETE_OBJECT: &str = include_schema!("delete-object.avsc");
/// Avro schema of [`WithdrawVote`].
pub const WITHDRAW_VOTE: &str = include_schema!("withdraw-vote.avsc");
/// Avro schema of [`MuteAgent`].
pub const MUTE_AGENT: &str = include_schema!("mute-agent.avsc");
/// Avro schema of [`UnmuteAgent`].
pub const UNMUTE_AGENT: &str = include_schema!("unmute-agent.avsc");
/// Avro schema of [`SetPatternSilence`].
pub const SET_PATTERN_SILENCE: &str = include_schema!("set-pattern-silence.avsc");

commands! {
    SetState.object_id: SET_STATE;
    ClearOverride.object_id: CLEAR_OVERRIDE;
    SetAcknowledgement.object_id: SET_ACKNOWLEDGEMENT;
    ClearAcknowledgement.object_id: CLEAR_ACKNOWLEDGEMENT;
    SetSilence.object_id: SET_SILENCE;
    ClearSilence.object_id: CLEAR_SILENCE;
    DeleteObject.object_id: DELETE_OBJECT;
    WithdrawVote.object_id: WITHDRAW_VOTE;
    MuteAgent.key: MUTE_AGENT;
    UnmuteAgent.key: UNMUTE_AGENT;
    SetPatternSilence.key: SET_PATTERN_SILENCE;
}

/// Command of an operator: set, replace or end a silence for all objects that match some patterns, on one partition.
///
/// ```
/// let tonight = common::schema::SetPatternSilence {
///     key: "any key of the partition".into(),
///     id: "new-database".into(),
///     objects: vec!["*.acme.example".into()],
///     starts_at_ms: 1_801_432_800_000,
///     expires_at_ms: 1_801_440_000_000,
///     issued_at_ms: common::now_ms(),
///     ..Default::default()
/// };
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPatternSilence {
    /// The record's key, which only chooses the partition.
    pub key: String,
    /// The name of the silence. The command replaces the silence with this name.
    pub id: String,
    /// The patterns, such as `*.example.com`. An empty list ends the silence.
    pub objects: Vec<String>,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// The operator's reason.
    pub note: Option<String>,
    /// When the silence begins, in ms since 1970. If that is not after `issued_at_ms`, it begins at once.
    pub starts_at_ms: i64,
    /// When the silence ends, in ms since 1970.
    pub expires_at_ms: i64,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Avro schema of [`SetValue`].
pub const SET_VALUE: &str = include_schema!("set-value.avsc");

/// Command of an operator: set or delete a value of a service that does not vote. Scenarios refuse it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetValue {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// The new value; `None` deletes it.
    pub json: Option<String>,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Command of an operator: set the state of an object. It wins over the votes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetState {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// The verdict to set: one of the scenario's verdicts.
    pub verdict: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// The operator's reason for the override.
    pub note: Option<String>,
    /// When the override expires, in ms since 1970. `None`: it has no fixed end.
    pub expires_at_ms: Option<i64>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
    /// If the verdict is normal and the object has an incident: does the override end with that incident?
    #[serde(default)]
    pub ends_with_incident: bool,
}

impl SetState {
    /// An override without an end, an operator or a note.
    #[must_use]
    pub fn new(object_id: &str, verdict: &str, issued_at_ms: i64) -> Self {
        Self {
            object_id: object_id.to_owned(),
            verdict: verdict.to_owned(),
            operator: None,
            note: None,
            expires_at_ms: None,
            issued_at_ms,
            ends_with_incident: false,
        }
    }
}

/// Command of an operator: end the override of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearOverride {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Command of an operator: acknowledge an object, which means to take care of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAcknowledgement {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// The operator's note for others who read the state.
    pub note: Option<String>,
    /// When the acknowledgement ends at the latest, in ms since 1970. `None`: it ends with the incident.
    pub expires_at_ms: Option<i64>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

impl SetAcknowledgement {
    /// An acknowledgement without an end, an operator or a note.
    #[must_use]
    pub fn new(object_id: &str, issued_at_ms: i64) -> Self {
        Self {
            object_id: object_id.to_owned(),
            operator: None,
            note: None,
            expires_at_ms: None,
            issued_at_ms,
        }
    }
}

/// Command of an operator: end the acknowledgement of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearAcknowledgement {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Command of an operator: send no notifications about an object for a time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSilence {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// The operator's reason for the silence.
    pub note: Option<String>,
    /// When the silence ends, in ms since 1970.
    pub expires_at_ms: i64,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

impl SetSilence {
    /// A silence until `expires_at_ms`, without an operator or a note.
    #[must_use]
    pub fn new(object_id: &str, expires_at_ms: i64, issued_at_ms: i64) -> Self {
        Self {
            object_id: object_id.to_owned(),
            operator: None,
            note: None,
            expires_at_ms,
            issued_at_ms,
        }
    }
}

/// Command of an operator: end the silence of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearSilence {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Command of an operator: delete an object and all reports about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteObject {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Command of an operator: discard the present vote of an agent about one object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithdrawVote {
    /// Id of the object; also the record's key.
    pub object_id: String,
    /// Id of the agent.
    pub agent_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// The operator's reason.
    pub note: Option<String>,
    /// Until this time, later reports of the agent about the object do not count either; in ms since 1970. `None`: its next
    /// report counts.
    pub expires_at_ms: Option<i64>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Command of an operator: stop counting the votes of an agent, on one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MuteAgent {
    /// The record's key, which only chooses the partition.
    pub key: String,
    /// Id of the agent.
    pub agent_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// The operator's reason.
    pub note: Option<String>,
    /// When the mute ends by itself, in ms since 1970. `None`: it lasts until an operator ends it.
    pub expires_at_ms: Option<i64>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}

/// Command of an operator: end the mute of an agent, on one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmuteAgent {
    /// The record's key, which only chooses the partition.
    pub key: String,
    /// Id of the agent.
    pub agent_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub issued_at_ms: i64,
}
