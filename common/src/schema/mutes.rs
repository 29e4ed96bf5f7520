//! Muted agents, as the incidents topic archives them.

use serde::{Deserialize, Serialize};

/// Avro schema of [`MutesInForce`].
pub const MUTES_IN_FORCE: &str = include_schema!("mutes-in-force.avsc");

/// The votes of an agent are stored, but do not count. Stores keep this type, so a change needs a new layout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mute {
    /// Id of the agent.
    pub agent_id: String,
    /// Name of the operator who sent the command.
    pub operator: Option<String>,
    /// The operator's reason.
    pub note: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub set_at_ms: i64,
    /// When the mute ends by itself, in ms since 1970. `None`: it lasts until an operator ends it.
    pub expires_at_ms: Option<i64>,
}

/// A record of the incidents topic: the muted agents of one partition. A mute can outlast the retention of its command, so
/// `backtest` and `verify` begin with this record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MutesInForce {
    /// The key of the last command about a mute, which identifies the partition.
    pub key: String,
    /// When that command was sent, in ms since 1970.
    pub changed_ms: i64,
    /// Sorted by agent.
    pub mutes: Vec<Mute>,
}
