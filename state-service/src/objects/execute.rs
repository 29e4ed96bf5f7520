//! Executes the command of an operator: writes it to the reports topic, and waits for its outcome if the client asks.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use common::{
    kafka::partitioner::partition_of,
    schema::{ClearSilence, Command, IfVersion, SetSilence, Undoing},
};
use futures_util::{StreamExt as _, stream};
use streams::task::processor::Reason;

use super::{
    ObjectError, ObjectResult, ObjectService,
    commands::{CommandArguments, OperatorCommand},
    writer::ReportsWriter,
};
use crate::cluster::{
    Cluster,
    position::{CommandOutcome, RecordPosition},
};

/// How long a command with a condition is awaited by default. The client must learn whether the condition has held.
const CONDITION_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of partitions to which a command is written at the same time.
const CONCURRENCY: usize = 64;

/// What must hold for a command to be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Precondition {
    /// The object must have a state.
    Exists,
    /// The state must have one of these versions. An object without a state has version 0.
    Versions(Vec<i64>),
}

impl Precondition {
    /// The version that the command must expect, if the state has the version `current` now.
    ///
    /// # Errors
    /// The condition cannot hold any more.
    pub(crate) fn version(&self, current: i64) -> ObjectResult<i64> {
        let version = match self {
            Self::Exists => Some(current).filter(|current| *current > 0),
            // A client of `/v1/watch` can see a version some milliseconds before a read returns it. So a version above
            // `current` is not refused here: the object's owner checks it.
            Self::Versions(versions) => versions.iter().copied().filter(|v| *v >= current).min(),
        };
        version
            .ok_or_else(|| ObjectError::VersionChanged(format!("the state has version {current}")))
    }
}

/// A record that Kafka has stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WriteReceipt {
    pub(crate) position: RecordPosition,
    /// Is it known that the owner has applied the record?
    pub(crate) is_applied: bool,
    /// Why the record will not have the effect that the client expects.
    pub(crate) warning: Option<String>,
    /// When the operator's command was created, in ms since 1970; `None` for other records.
    pub(crate) issued_at_ms: Option<i64>,
}

impl ObjectService {
    /// Executes the command `C` for the object that is stored under `id`. With a `deadline`, waits until then for the
    /// owner to apply it.
    pub(crate) async fn execute<C: OperatorCommand>(
        &self,
        id: &str,
        mut arguments: CommandArguments,
        condition: Option<Precondition>,
        mut deadline: Option<Instant>,
    ) -> ObjectResult<WriteReceipt> {
        if arguments.verdict.is_some() {
            self.scenario
                .check_object(id)
                .map_err(ObjectError::Invalid)?;
        }
        let undo = arguments.undo.take();
        let command = C::build(&*self.scenario, id.to_owned(), arguments)?;
        let issued_at_ms = command.issued_at_ms();
        self.check_available::<C>()?;
        if C::INDEX == SetSilence::INDEX
            && id.contains('*')
            && self.current_state(id).await?.is_none()
        {
            let why = "no object has this id; to silence a pattern, use PUT /v1/silences/{id}";
            return Err(ObjectError::invalid(why));
        }
        let mut if_version = None;
        if let Some(condition) = condition {
            // The owner checks the version when it applies the command. This earlier check only saves a dead letter.
            let state = self.current_state(id).await?;
            if_version = Some(condition.version(state.map_or(0, |state| state.version))?);
            deadline.get_or_insert(Instant::now() + CONDITION_TIMEOUT);
        }
        let command = IfVersion {
            command,
            if_version,
        };
        let value = match undo {
            Some(undo) => {
                self.check_available::<Undoing<C>>()?;
                deadline.get_or_insert(Instant::now() + CONDITION_TIMEOUT);
                self.writer.encode(&Undoing { command, undo })?
            }
            None => self.writer.encode(&command)?,
        };
        self.writer.check_size(&value)?;
        let mut receipt = self
            .writer
            .write(&self.cluster, id, &value, deadline)
            .await?;
        receipt.issued_at_ms = Some(issued_at_ms);
        if C::INDEX == ClearSilence::INDEX
            && receipt.is_applied
            && let Ok(Some(state)) = self.current_state(id).await
            && state.silence.is_some()
        {
            receipt.warning = Some(
                "a silence for a pattern still covers the object: see /v1/silences".to_owned(),
            );
        }
        Ok(receipt)
    }

    /// Refuses a command that an instance of the previous release would make a dead letter.
    fn check_available<C: Command>(&self) -> ObjectResult<()> {
        if C::NEEDS.is_some_and(|capability| !self.cluster.query.all_have(capability)) {
            return Err(ObjectError::EarlierRelease);
        }
        Ok(())
    }

    /// Writes a command to each partition. `command` creates it from the key of its record. With a `deadline`, waits until
    /// then. Returns `true` if all partitions are known to have applied it.
    pub(crate) async fn execute_on_all_partitions<C: Command>(
        &self,
        deadline: Option<Instant>,
        command: impl Fn(String) -> C,
    ) -> ObjectResult<bool> {
        self.check_available::<C>()?;
        let partitions = self.cluster.query.view().borrow().partitions;
        let writes = stream::iter(keys_of(partitions)).map(|key| {
            let value = self.writer.encode(&command(key.clone()));
            self.write_command(key, value, deadline)
        });
        // One failure must not cancel the other writes.
        let mut receipts = writes
            .buffer_unordered(CONCURRENCY)
            .collect::<Vec<_>>()
            .await
            .into_iter();
        receipts.try_fold(true, |all, receipt| Ok(receipt?.is_applied && all))
    }

    /// Writes a command, unless its encoding has failed.
    async fn write_command(
        &self,
        key: String,
        value: ObjectResult<Vec<u8>>,
        deadline: Option<Instant>,
    ) -> ObjectResult<WriteReceipt> {
        let value = value?;
        self.writer.check_size(&value)?;
        self.writer
            .write(&self.cluster, &key, &value, deadline)
            .await
    }
}

/// One key for each partition. A record with such a key stays on its partition, whichever tool copies it.
pub(crate) fn keys_of(partitions: u32) -> Vec<String> {
    let mut keys = BTreeMap::new();
    for key in (0_u64..).map(|number| format!("agents-{number}")) {
        if keys.len() == partitions as usize {
            break;
        }
        keys.entry(partition_of(key.as_bytes(), partitions))
            .or_insert(key);
    }
    keys.into_values().collect()
}

impl ReportsWriter {
    /// Writes a record about the object `id`. With a `deadline`, waits until then for its outcome.
    pub(crate) async fn write(
        &self,
        cluster: &Cluster,
        id: &str,
        value: &[u8],
        deadline: Option<Instant>,
    ) -> ObjectResult<WriteReceipt> {
        let position = self.send(id, value).await?;
        let outcome = match deadline {
            Some(deadline) => cluster.outcome(id, position, deadline).await,
            None => CommandOutcome::Unknown,
        };
        WriteReceipt::of(position, outcome)
    }
}

impl WriteReceipt {
    pub(super) fn of(position: RecordPosition, outcome: CommandOutcome) -> ObjectResult<Self> {
        match outcome {
            CommandOutcome::Rejected {
                reason: Some(Reason::VersionChanged),
                detail,
            } => Err(ObjectError::VersionChanged(detail)),
            CommandOutcome::Rejected { reason, detail } => Err(ObjectError::DeadLetter {
                position,
                reason,
                detail,
            }),
            outcome => Ok(Self {
                position,
                is_applied: outcome == CommandOutcome::Accepted,
                warning: None,
                issued_at_ms: None,
            }),
        }
    }
}
