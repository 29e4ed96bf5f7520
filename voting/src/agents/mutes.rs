//! The muted agents of one partition. This code is pure.

use common::{
    process::recent::MAX_NAME_BYTES,
    schema::{Mute, MuteAgent, MutesInForce, UnmuteAgent, incident::shortened},
};
use serde::{Deserialize, Serialize};
use streams::task::processor::{Reason, Rejected};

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

    /// The mute of an agent. It may have expired.
    pub(crate) fn of(&self, agent_id: &str) -> Option<&Mute> {
        self.0.mutes.get(self.find(agent_id.as_bytes()).ok()?)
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

    /// A new mute replaces the agent's previous one.
    pub(crate) fn mute(&mut self, command: &MuteAgent) -> Result<(), Rejected> {
        let cut = |text: &Option<String>| text.as_deref().map(|text| shortened(text).to_owned());
        let mute = Mute {
            agent_id: command.agent_id.clone(),
            operator: cut(&command.operator),
            note: cut(&command.note),
            set_at_ms: command.issued_at_ms,
            expires_at_ms: command.expires_at_ms,
        };
        match self.find(mute.agent_id.as_bytes()) {
            Ok(at) => self.0.mutes[at] = mute,
            Err(_) if self.len() >= MAX_MUTES || mute.agent_id.len() > MAX_NAME_BYTES => {
                let why = format!(
                    "at most {MAX_MUTES} agents can be muted, each with an id of at most {MAX_NAME_BYTES} bytes"
                );
                return Err(Rejected::new(Reason::Refused, why));
            }
            Err(at) => self.0.mutes.insert(at, mute),
        }
        (self.0.key, self.0.changed_ms) = (command.key.clone(), command.issued_at_ms);
        Ok(())
    }

    pub(crate) fn unmute(&mut self, command: &UnmuteAgent) {
        self.0.mutes.retain(|one| one.agent_id != command.agent_id);
        (self.0.key, self.0.changed_ms) = (command.key.clone(), command.issued_at_ms);
    }
}
