//! Processes the commands of operators. Each one is decoded, [admitted](admission::admit), and [applied](Apply).

use common::schema::{self, COMMAND_SCHEMAS, Command, Undo};
use serde::de::DeserializeOwned;
use streams::task::{
    objects::Objects,
    processor::{Context, Failure, Reason, Record, Rejected},
};

use crate::{
    object::Object,
    scenario::Scenario,
    update::{ObjectUpdate, ScenarioProcessor},
};

mod acknowledgement;
mod admission;
mod author;
mod deletion;
mod mute;
mod overrides;
mod pattern_silence;
mod silence;
mod withdrawal;

/// What a command does.
trait Apply: Command + DeserializeOwned {
    const SCOPE: Scope = Scope::Object;

    /// A command that is rejected must not have changed anything.
    fn apply<S: Scenario>(self, target: Target<'_, '_, S>) -> Result<(), Failure>;
}

/// What a command changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Object,
    Partition,
}

/// What a command is applied to.
struct Target<'t, 'c, S: Scenario> {
    processor: &'t mut ScenarioProcessor<S>,
    context: &'t mut Context<'c, Object<S>>,
    key: &'t [u8],
    /// Set if the command undoes an action.
    undo: Option<Undo>,
}

/// The field that only some commands have.
#[derive(serde::Deserialize)]
struct UndoField {
    undo: Option<Undo>,
}

impl<'t, S: Scenario> Target<'t, '_, S> {
    /// See [`ObjectUpdate::begin`]. The object may not exist yet.
    fn begin_update(self) -> (ObjectUpdate<'t, S>, &'t mut Objects<Object<S>>) {
        ObjectUpdate::begin(self.processor, self.key, self.context)
    }
}

type Handler<S> =
    fn(&mut ScenarioProcessor<S>, &Record<'_>, &mut Context<'_, Object<S>>) -> Result<(), Failure>;

/// In the order of [`COMMAND_SCHEMAS`].
fn handlers<S: Scenario>() -> [Handler<S>; COMMAND_SCHEMAS.len()] {
    [
        handle::<S, schema::SetState>,
        handle::<S, schema::ClearOverride>,
        handle::<S, schema::SetAcknowledgement>,
        handle::<S, schema::ClearAcknowledgement>,
        handle::<S, schema::SetSilence>,
        handle::<S, schema::ClearSilence>,
        handle::<S, schema::DeleteObject>,
        handle::<S, schema::WithdrawVote>,
        handle::<S, schema::MuteAgent>,
        handle::<S, schema::UnmuteAgent>,
        handle::<S, schema::SetPatternSilence>,
    ]
}

/// Processes a record that is not a report.
#[inline(never)]
pub(crate) fn process<S: Scenario>(
    processor: &mut ScenarioProcessor<S>,
    record: &Record<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<(), Failure> {
    let codecs = &processor.codecs;
    let name = &record.schema.name;
    if let Some(index) = codecs.commands.0.iter().position(|one| one.name() == name) {
        return handlers::<S>()[index](processor, record, context);
    }
    let expected = codecs.report.name();
    let why = match &record.schema.branch(record.datum).0.name {
        branch if branch != name => {
            format!("record type {branch} in a union is not {expected}")
        }
        _ => format!("record type {name} is neither {expected} nor a command"),
    };
    Err(Rejected::new(Reason::UnexpectedType, why).into())
}

fn handle<S: Scenario, C: Apply>(
    processor: &mut ScenarioProcessor<S>,
    record: &Record<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<(), Failure> {
    let decoder = &processor.codecs.commands.0[C::INDEX];
    debug_assert_eq!(decoder.name(), record.schema.name, "the order of handlers");
    let command: C = decoder.read(record.schema, record.datum, &mut Vec::new())?;
    let key = record.key;
    let named = command.object_id();
    if admission::admit(processor, C::SCOPE, C::NEEDS, named, record, context)? {
        command.apply(Target {
            processor,
            context,
            key,
            undo: record.read::<UndoField>()?.undo,
        })?;
    }
    Ok(())
}
