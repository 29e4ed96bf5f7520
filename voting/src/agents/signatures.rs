//! Checks the [signatures](common::kafka::signature) of records, and refuses copies that would have another effect than
//! the original.
//!
//! A copy of a report is harmless while the object has that report or a newer one. So only commands, and reports about deleted
//! or forgotten objects, need a guard.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::{Duration, Instant},
};

use common::{
    kafka::signature::{Signature, SigningKey},
    schema::DeadLetter,
};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use streams::task::{
    epoch::Outputs,
    processor::{Reason, Rejected},
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The detail of each dead letter of this module begins with this text. Dead letters have no reason of their own for signatures,
/// so this text is part of their stored format. `refuse` writes it, and only [`FailedCheck`] reads it.
pub const DETAIL_PREFIX: &str = "signature: ";
/// Commands can arrive out of order by this time, in ms, because the clocks of instances differ.
const MAX_DISORDER_MS: i64 = 60_000;
/// Maximum number of commands, and of deleted objects, that a partition remembers.
const MAX_REMEMBERED: usize = 4_096;
/// Refusals are logged at most this often, and with at most so many bytes.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_LOGGED_BYTES: usize = 300;

/// The keys that are valid at the moment.
#[derive(Debug, Default)]
pub struct SigningKeys {
    /// They sign commands, and the reports that come by HTTP. An instance signs with the first one.
    pub instances: Vec<SigningKey>,
    /// The keys of each agent that writes to Kafka.
    pub agents: HashMap<String, Vec<SigningKey>>,
    /// From this time of the log on, in ms since 1970, commands need a signature even if reports do not. `None` until the
    /// instances have agreed on it.
    pub commands_from_ms: Option<i64>,
}

/// The keys of a running instance, which are replaced when their files change.
pub type Keyring = RwLock<SigningKeys>;

/// Which check has made a record a dead letter. A replay has neither the clock nor the keys, so it cannot repeat all checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedCheck {
    /// The record was too far in the future.
    Clock,
    /// Its signature was missing, wrong or copied.
    Signature,
    /// The record itself, or the state of its object, was the reason.
    Content,
}

impl FailedCheck {
    fn of(reason: &str, detail: &str) -> Self {
        if reason == Reason::FromTheFuture.name() {
            Self::Clock
        } else if reason == Reason::Refused.name() && detail.starts_with(DETAIL_PREFIX) {
            Self::Signature
        } else {
            Self::Content
        }
    }
}

impl From<&DeadLetter> for FailedCheck {
    fn from(letter: &DeadLetter) -> Self {
        Self::of(&letter.reason, &letter.detail)
    }
}

/// Rejects a record for its signature.
#[cold]
pub(crate) fn refuse(why: impl std::fmt::Display) -> Rejected {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut logged = LOGGED.lock();
    if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
        *logged = Some(Instant::now());
        let why = why.to_string();
        let why = &why[..why.floor_char_boundary(MAX_LOGGED_BYTES)];
        tracing::warn!(
            why,
            "a record was refused for its signature; the dead letters have all such records"
        );
    }
    Rejected::new(Reason::Refused, format!("{DETAIL_PREFIX}{why}"))
}

/// Counts a rejection if it comes from [`refuse`].
#[cold]
pub(crate) fn count_signature_failure(rejected: &Rejected, outputs: &mut Outputs) {
    if FailedCheck::of(rejected.reason.name(), &rejected.detail) == FailedCheck::Signature {
        outputs.counts.signature_failures += 1;
    }
}

impl SigningKeys {
    /// A report needs the signature of its agent, or of an instance.
    #[inline(always)]
    pub(crate) fn check_report(
        &self,
        agent_id: &str,
        value: &[u8],
        signature: Option<&Signature>,
    ) -> Result<(), Rejected> {
        let own = self.agents.get(agent_id).map_or(&[][..], Vec::as_slice);
        let Some(signature) = signature else {
            return Err(refuse(format_args!(
                "the report of agent {agent_id:?} has no header `signature` of 32 bytes"
            )));
        };
        if has_signed(own, value, signature) || has_signed(&self.instances, value, signature) {
            return Ok(());
        }
        Err(match own {
            [] => refuse(format_args!(
                "--signing-keys has no key for agent {agent_id:?}"
            )),
            _ => refuse(format_args!(
                "the report was not signed with a key of agent {agent_id:?}"
            )),
        })
    }

    /// Does a command at this time of the log need a signature, even if reports do not?
    #[must_use]
    pub fn guards_commands_at(&self, now_ms: i64) -> bool {
        !self.instances.is_empty()
            && self
                .commands_from_ms
                .is_some_and(|from_ms| from_ms <= now_ms)
    }

    /// A command needs the signature of an instance, which is returned.
    ///
    /// # Errors
    /// The signature is missing or wrong.
    pub fn check_command(
        &self,
        value: &[u8],
        signature: Option<Signature>,
    ) -> Result<Signature, Rejected> {
        match signature {
            Some(signature) if has_signed(&self.instances, value, &signature) => Ok(signature),
            _ => Err(refuse(
                "the command was not signed by an instance: send it to the API",
            )),
        }
    }
}

/// Has one of these keys signed `value`?
#[inline(always)]
fn has_signed(keys: &[SigningKey], value: &[u8], signature: &Signature) -> bool {
    keys.iter().any(|key| key.has_signed(value, signature))
}

/// Recognises signed records that another writer has copied. Times are in ms since 1970.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ReplayGuard {
    /// The latest commands: when each was issued, and the beginning of its signature.
    commands: BTreeSet<(i64, [u8; 8])>,
    /// Commands until this time are no longer in `commands`, so all of them are refused.
    floor_ms: i64,
    /// When the newest command was issued that this guard knows of.
    newest_ms: i64,
    /// When each recently deleted object was deleted, by the hash of its key. With the hash of an agent as the seed: the latest
    /// time that this agent's fast clock gave to a report about the object.
    deleted: BTreeMap<u64, i64>,
}

impl ReplayGuard {
    /// A guard that refuses all commands that `guards` know of, and remembers their newest deletions.
    pub(crate) fn merged<'g>(guards: impl Iterator<Item = &'g Self> + Clone) -> Self {
        let newest_ms = guards.clone().map(|one| one.newest_ms).max().unwrap_or(0);
        let mut deleted = Vec::from_iter(guards.flat_map(|one| one.deleted.clone()));
        deleted.sort_unstable_by_key(|&(key, at_ms)| (at_ms, key));
        deleted.dedup();
        let oldest_kept = deleted.len().saturating_sub(MAX_REMEMBERED);
        Self {
            commands: BTreeSet::new(),
            floor_ms: newest_ms,
            newest_ms,
            deleted: deleted.drain(oldest_kept..).collect(),
        }
    }

    /// Notes a command, or refuses it if it may have been seen before. `processed_ms` is when the newest command so far was
    /// issued, including those that were processed while signatures were off.
    pub(crate) fn admit_command(
        &mut self,
        signature: &Signature,
        issued_at_ms: i64,
        processed_ms: i64,
        now_ms: i64,
    ) -> Result<(), Rejected> {
        if processed_ms > self.newest_ms {
            self.floor_ms = self.floor_ms.max(processed_ms);
        }
        let command = (issued_at_ms, std::array::from_fn(|at| signature[at]));
        if issued_at_ms <= self.floor_ms || self.commands.contains(&command) {
            return Err(refuse(
                "the command is a copy of an earlier one, or older than the commands before it; issue it again if it is needed",
            ));
        }
        self.commands.insert(command);
        self.newest_ms = self.newest_ms.max(processed_ms).max(issued_at_ms);
        let oldest_kept_ms = issued_at_ms.min(now_ms).saturating_sub(MAX_DISORDER_MS);
        while let Some(&(at_ms, _)) = self.commands.first()
            && (at_ms < oldest_kept_ms || self.commands.len() > MAX_REMEMBERED)
        {
            self.commands.pop_first();
            self.floor_ms = self.floor_ms.max(at_ms);
        }
        Ok(())
    }

    /// Notes the deletion of an object. No report counts for longer than `longest_ms`.
    pub(crate) fn note_deletion(&mut self, key: &[u8], at_ms: i64, longest_ms: i64) {
        let oldest_ms = at_ms.saturating_sub(longest_ms);
        self.deleted.retain(|_, deleted_ms| *deleted_ms > oldest_ms);
        self.remember_deletion(xxh3_64(key), at_ms);
    }

    /// Notes that a deleted object had a report that a fast clock has dated at `dated_ms`.
    pub(crate) fn note_deleted_early_report(&mut self, key: &[u8], agent_hash: u64, dated_ms: i64) {
        let hash = xxh3_64_with_seed(key, agent_hash);
        let known_ms = self.deleted.get(&hash).copied();
        self.remember_deletion(hash, known_ms.map_or(dated_ms, |ms| ms.max(dated_ms)));
    }

    fn remember_deletion(&mut self, hash: u64, at_ms: i64) {
        if self.deleted.len() >= MAX_REMEMBERED {
            let oldest_ms = self.deleted.values().copied().min();
            self.deleted
                .retain(|_, deleted_ms| Some(*deleted_ms) > oldest_ms);
        }
        self.deleted.insert(hash, at_ms);
    }

    /// Refuses a report that was observed before its object was deleted.
    #[inline]
    pub(crate) fn admit_report(
        &self,
        key: &[u8],
        agent_id: &str,
        dated_ms: i64,
    ) -> Result<(), Rejected> {
        if self.deleted.is_empty() {
            return Ok(());
        }
        let hashes = [
            xxh3_64(key),
            xxh3_64_with_seed(key, xxh3_64(agent_id.as_bytes())),
        ];
        if hashes
            .iter()
            .any(|hash| self.deleted.get(hash) >= Some(&dated_ms))
        {
            return Err(refuse(
                "the report is older than the deletion of its object, so it may be a copy",
            ));
        }
        Ok(())
    }
}
