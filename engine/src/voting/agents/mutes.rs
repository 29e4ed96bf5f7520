//! The muted agents of one partition. This code is pure.

use common::{
    process::recent::MAX_NAME_BYTES,
    schema::{AnyCommand, Mute, MutesInForce, incident::shortened},
};
use serde::{Deserialize, Serialize};

use crate::runtime::task::processor::{Reason, Rejected};

/// Maximum number of muted agents. Their list must fit into a record of the incidents topic.
const MAX_MUTES: usize = 500;

/// The mutes of a partition. The list can include some that have expired.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mutes(pub(crate) MutesInForce);

impl From<MutesInForce> for Mutes {
    fn from(archived: MutesInForce) -> Self {
        Self(archived)
    }
}

/// When a mute ends, in ms since 1970; `i64::MAX` if it has no end.
pub(crate) fn end_ms(mute: &Mute) -> i64 {
    mute.expires_at_ms.unwrap_or(i64::MAX)
}

impl Mutes {
    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.0.mutes.len()
    }

    /// The mutes that are in force at `now_ms`, sorted by agent.
    pub fn active(&self, now_ms: i64) -> impl Iterator<Item = &Mute> {
        (self.0.mutes.iter()).filter(move |mute| end_ms(mute) > now_ms)
    }

    /// When the mute of an agent ends; `None` if the agent is not muted at `now_ms`.
    pub(crate) fn until_ms(&self, agent: &[u8], now_ms: i64) -> Option<i64> {
        let mute = &self.0.mutes[self.find(agent).ok()?];
        Some(end_ms(mute)).filter(|end_ms| *end_ms > now_ms)
    }

    fn find(&self, agent: &[u8]) -> Result<usize, usize> {
        (self.0.mutes).binary_search_by(|mute| mute.agent_id.as_bytes().cmp(agent))
    }

    pub(crate) fn remove_expired(&mut self, now_ms: i64) {
        self.0.mutes.retain(|mute| end_ms(mute) > now_ms);
    }

    /// Applies a command that begins or ends a mute. Returns `false` for all other commands. A new mute replaces the agent's
    /// previous one.
    pub(crate) fn apply(&mut self, command: &AnyCommand) -> Result<bool, Rejected> {
        let cut = |text: &Option<String>| text.as_deref().map(|text| shortened(text).to_owned());
        let (agent_id, issued_at_ms, mute) = match command {
            AnyCommand::UnmuteAgent(command) => (&command.agent_id, command.issued_at_ms, None),
            AnyCommand::MuteAgent(command) => {
                let mute = Mute {
                    agent_id: command.agent_id.clone(),
                    operator: cut(&command.operator),
                    note: cut(&command.note),
                    set_at_ms: command.issued_at_ms,
                    expires_at_ms: command.expires_at_ms,
                };
                (&command.agent_id, command.issued_at_ms, Some(mute))
            }
            _ => return Ok(false),
        };
        let is_full = self.len() >= MAX_MUTES || agent_id.len() > MAX_NAME_BYTES;
        match (self.find(agent_id.as_bytes()), mute) {
            (Err(_), Some(_)) if is_full => {
                let why = format!(
                    "at most {MAX_MUTES} agents can be muted, each with an id of at most {MAX_NAME_BYTES} bytes"
                );
                return Err(Rejected::new(Reason::Refused, why));
            }
            (Err(at), Some(mute)) => self.0.mutes.insert(at, mute),
            (Ok(at), Some(mute)) => self.0.mutes[at] = mute,
            (Ok(at), None) => drop(self.0.mutes.remove(at)),
            (Err(_), None) => {}
        }
        command.object_id().clone_into(&mut self.0.key);
        self.0.changed_ms = issued_at_ms;
        Ok(true)
    }
}
