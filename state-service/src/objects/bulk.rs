//! Executes the same command for many objects. Each object gets its own record, and its own result.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use common::schema::{
    Acknowledgement, Action, ClearAcknowledgement, ClearOverride, ClearSilence, Override,
    SetAcknowledgement, SetSilence, SetState, Silence, Undo,
};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ObjectError, ObjectResult, ObjectService,
    commands::CommandArguments,
    execute::{Precondition, WriteReceipt},
    list::MAX_PAGE_SIZE,
    read::check_id,
};

/// Number of commands that are written and awaited at the same time. Each may need a connection to another instance.
const CONCURRENCY: usize = 100;
/// How often an object is tried whose state changes between the checks and the command.
const MAX_ATTEMPTS: usize = 3;
/// Maximum length of the operator's name and the note together, in bytes. They are copied into each command.
const MAX_TEXT_BYTES: usize = 10_000;

/// A command for many objects.
pub(crate) struct BulkCommand {
    pub(crate) action: Action,
    pub(crate) arguments: CommandArguments,
    /// Does an acknowledgement also replace existing ones?
    pub(crate) take_over: bool,
    /// For some objects, the id of the incident that the command is meant for; `None` if it is meant for a time without one.
    pub(crate) incidents: BTreeMap<String, Option<String>>,
    pub(crate) undo: Option<BulkUndo>,
    pub(crate) deadline: Option<Instant>,
}

/// The actions that a request undoes. An object is changed only if its action is still in force.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename = "Undo", deny_unknown_fields)]
pub(crate) struct BulkUndo {
    /// For each object, the `issued_at_ms` of the action; null if the action has ended something.
    set_at_ms: BTreeMap<String, Option<i64>>,
    /// The operator of the acknowledgement, silence or override that the request gives back.
    restores: Option<String>,
}

impl BulkCommand {
    /// The arguments for one of the objects.
    fn arguments_for(&self, id: &str) -> ObjectResult<CommandArguments> {
        let mut arguments = self.arguments.clone();
        if let Some(undo) = &self.undo {
            let operator = arguments.operator.take();
            let set_at_ms = undo.set_at_ms.get(id).copied();
            arguments.undo = Some(Undo {
                operator: operator.ok_or_else(|| {
                    ObjectError::invalid("an undo needs the name of the operator")
                })?,
                set_at_ms: set_at_ms.ok_or_else(|| {
                    ObjectError::invalid("the object is missing in undo.set_at_ms")
                })?,
            });
            arguments.operator.clone_from(&undo.restores);
        }
        Ok(arguments)
    }

    /// Must an object be skipped if it has an acknowledgement?
    fn needs_free_object(&self) -> bool {
        self.action == Action::Acknowledge && !self.take_over && self.undo.is_none()
    }
}

/// The result of a [`BulkCommand`] for one object.
pub(crate) struct BulkResult {
    pub(crate) receipt: ObjectResult<WriteReceipt>,
    /// The acknowledgement, silence or override that the object had before.
    pub(crate) before: Option<Replaced>,
}

/// What a command has replaced or ended.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum Replaced {
    Override(Override),
    Acknowledgement(Acknowledgement),
    Silence(Silence),
}

impl ObjectService {
    /// Returns the results in the order of `ids`.
    pub(crate) async fn execute_all(
        &self,
        ids: &[String],
        command: &BulkCommand,
    ) -> ObjectResult<Vec<BulkResult>> {
        let arguments = &command.arguments;
        if ids.len() > MAX_PAGE_SIZE {
            return Err(ObjectError::Invalid(format!(
                "objects: at most {MAX_PAGE_SIZE} in one request"
            )));
        }
        if arguments.verdict.is_some() != (command.action == Action::SetState) {
            return Err(ObjectError::Invalid(
                "SET_STATE needs a verdict, and no other action takes one".to_owned(),
            ));
        }
        let restored = command.undo.iter().flat_map(|undo| &undo.restores);
        let texts = arguments
            .operator
            .iter()
            .chain(&arguments.note)
            .chain(restored);
        if texts.map(String::len).sum::<usize>() > MAX_TEXT_BYTES {
            return Err(ObjectError::Invalid(format!(
                "operator and note: at most {MAX_TEXT_BYTES} bytes"
            )));
        }
        let results = stream::iter(ids.to_vec()).map(|id| async move {
            let mut attempts = 0;
            loop {
                attempts += 1;
                let mut before = None;
                let receipt = Box::pin(self.attempt(&id, command, &mut before)).await;
                match receipt {
                    // The state has changed after it was read. The next attempt sees whether a colleague has acknowledged it.
                    Err(ObjectError::VersionChanged(_)) if attempts < MAX_ATTEMPTS => continue,
                    Ok(_) | Err(ObjectError::AlreadyAcknowledged) => {}
                    Err(_) => before = None,
                }
                return BulkResult { receipt, before };
            }
        });
        Ok(results.buffered(CONCURRENCY).collect().await)
    }

    /// Executes the command for one object, and sets `before` to what it replaces.
    async fn attempt(
        &self,
        id: &str,
        command: &BulkCommand,
        before: &mut Option<Replaced>,
    ) -> ObjectResult<WriteReceipt> {
        check_id(id, self.max_object_id_bytes)?;
        let args = command.arguments_for(id)?;
        let meant_incident = command.incidents.get(id);
        let id = &self.stored_id(id.to_owned(), Duration::ZERO).await?;
        let state = self.current_state(id).await?;
        let version = state.as_ref().map_or(0, |state| state.version);
        let incident = state.as_ref().and_then(|state| state.incident.as_ref());
        if meant_incident.is_some_and(|meant| meant.as_ref() != incident.map(|open| &open.id)) {
            return Err(ObjectError::IncidentChanged);
        }
        *before = state.and_then(|state| match command.action {
            Action::SetState | Action::ClearOverride => state.override_.map(Replaced::Override),
            Action::Acknowledge | Action::ClearAcknowledgement => {
                state.acknowledgement.map(Replaced::Acknowledgement)
            }
            Action::Silence | Action::ClearSilence => state.silence.map(Replaced::Silence),
        });
        let must_be_free = command.needs_free_object();
        if must_be_free && before.is_some() {
            return Err(ObjectError::AlreadyAcknowledged);
        }
        let deadline = command.deadline;
        // A condition makes the request wait, so it is set only if the client has asked to wait.
        let depends_on_state = must_be_free || meant_incident.is_some();
        let condition =
            (depends_on_state && deadline.is_some()).then(|| Precondition::Versions(vec![version]));
        #[rustfmt::skip]
        let execution = match command.action {
            Action::SetState => self.execute::<SetState>(id, args, condition, deadline).boxed(),
            Action::ClearOverride => self.execute::<ClearOverride>(id, args, condition, deadline).boxed(),
            Action::Acknowledge => self.execute::<SetAcknowledgement>(id, args, condition, deadline).boxed(),
            Action::ClearAcknowledgement => self.execute::<ClearAcknowledgement>(id, args, condition, deadline).boxed(),
            Action::Silence => self.execute::<SetSilence>(id, args, condition, deadline).boxed(),
            Action::ClearSilence => self.execute::<ClearSilence>(id, args, condition, deadline).boxed(),
        };
        execution.await.map_err(|error| match error {
            ObjectError::VersionChanged(why) if command.undo.is_some() => {
                ObjectError::TooLateToUndo(why)
            }
            other => other,
        })
    }
}
