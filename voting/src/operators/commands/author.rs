//! Who is behind a command that sets or ends an override, an acknowledgement or a silence. For an undo, that is not the operator
//! whom the command names.

use common::schema::{Action, ActionKind, IncidentAction, Undo, incident::shortened};
use streams::task::processor::{Failure, Reason, Rejected};

use super::Target;
use crate::{
    object::{
        Object,
        history::{HistoryCommand, TransitionHistory},
    },
    scenario::Scenario,
    update::ObjectUpdate,
};

/// The note of an undo in the history of an object.
const UNDO_NOTE: &str = "undo";

/// A command with the names that it leaves in the object.
pub(super) struct Author {
    /// The operator who has the override, the acknowledgement or the silence afterwards.
    pub(super) holder: Option<String>,
    /// The entry for the incident.
    pub(super) action: IncidentAction,
    command: HistoryCommand,
}

impl Author {
    /// Adds the command to the object's history and to its incident.
    pub(super) fn sign<S: Scenario>(
        self,
        update: &mut ObjectUpdate<'_, S>,
        object: &mut Object<S>,
    ) {
        update.command = Some(self.command);
        update.note_action(object, self.action);
    }
}

impl<S: Scenario> Target<'_, '_, S> {
    /// The author of a command that names this `operator`. Rejects an undo whose action is no longer in force.
    pub(super) fn author(
        &mut self,
        action: Action,
        operator: Option<String>,
        note: Option<&str>,
        expires_at_ms: Option<i64>,
    ) -> Result<Author, Failure> {
        let now_ms = self.context.now_ms;
        let kind = kind_of(action);
        let Some(undo) = &self.undo else {
            return Ok(Author {
                action: IncidentAction::new(kind, operator.as_deref(), now_ms)
                    .with_terms(note, expires_at_ms),
                command: HistoryCommand::new(action, operator.as_deref(), note),
                holder: operator,
            });
        };
        let object = self.context.objects.entry(self.key)?.get();
        check_in_force(undo, action, object)?;
        // A login may act only in its own name, so an undo cannot give the object to just anybody.
        let holder = match operator {
            Some(name) if !has_done(object, &name, action) => Some(undo.operator.clone()),
            known => known,
        };
        let is_given_back = matches!(action, Action::Acknowledge | Action::Silence);
        let mut undone = IncidentAction::new(kind, Some(&undo.operator), now_ms)
            .with_terms(None, expires_at_ms)
            .with_target(holder.as_deref().filter(|_| is_given_back));
        undone.is_undo = true;
        Ok(Author {
            holder,
            action: undone,
            command: HistoryCommand::new(action, Some(&undo.operator), Some(UNDO_NOTE)),
        })
    }
}

const fn kind_of(action: Action) -> ActionKind {
    match action {
        Action::SetState => ActionKind::SetState,
        Action::ClearOverride => ActionKind::ClearOverride,
        Action::Acknowledge => ActionKind::Acknowledge,
        Action::ClearAcknowledgement => ActionKind::ClearAcknowledgement,
        Action::Silence => ActionKind::Silence,
        Action::ClearSilence => ActionKind::ClearSilence,
    }
}

/// Rejects an undo unless the object still has what the undone action has left.
fn check_in_force<S: Scenario>(
    undo: &Undo,
    action: Action,
    object: Option<&Object<S>>,
) -> Result<(), Rejected> {
    let (noun, verb, in_force) = match action {
        Action::SetState | Action::ClearOverride => {
            let set = object.and_then(|object| object.override_.as_ref());
            let set = set.map(|set| (set.set_at_ms, &set.operator));
            ("override", "overridden", set)
        }
        Action::Acknowledge | Action::ClearAcknowledgement => {
            let set = object.and_then(|object| object.acknowledgement.as_ref());
            let set = set.map(|set| (set.set_at_ms, &set.operator));
            ("acknowledgement", "acknowledged", set)
        }
        Action::Silence | Action::ClearSilence => {
            let set = object.and_then(|object| object.silence.as_ref());
            let set = set.map(|set| (set.set_at_ms, &set.operator));
            ("silence", "silenced", set)
        }
    };
    let why = match in_force {
        _ if in_force.map(|(set_at_ms, _)| set_at_ms) == undo.set_at_ms => return Ok(()),
        Some((_, operator)) => {
            let name = operator.as_deref().map_or("an operator", shortened);
            format!("{name} has {verb} it since")
        }
        None => format!("the {noun} has ended since"),
    };
    Err(Rejected::new(Reason::VersionChanged, why))
}

/// Does the history of the object have this action by this operator?
fn has_done<S: Scenario>(object: Option<&Object<S>>, operator: &str, action: Action) -> bool {
    let history = object.and_then(|object| object.history.as_deref());
    let entries = TransitionHistory::entries(history, None).unwrap_or_default();
    let mut commands = entries.into_iter().filter_map(|entry| entry.command);
    commands
        .any(|done| done.action == action && done.operator.as_deref() == Some(shortened(operator)))
}
