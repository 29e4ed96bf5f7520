//! The checks that commands have in common.

use common::{kafka::signature::Signature, process::time::other_unit, schema::Capability};
use streams::task::processor::{
    Context, EARLIER_RELEASE, Failure, Reason, Record, Rejected, TaskRequest,
};

use super::Scope;
use crate::{
    object::{MAX_COMMAND_BYTES, Object},
    scenario::Scenario,
    update::{
        ScenarioProcessor,
        keys::{is_for_another_key, same_key},
    },
};

/// Checks whether a command may be applied now. `key` is the one in its value. Returns `false` if the record
/// will be processed later, or under another key.
pub(super) fn admit<S: Scenario>(
    processor: &mut ScenarioProcessor<S>,
    scope: Scope,
    needs: Option<Capability>,
    key: &str,
    record: &Record<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<bool, Failure> {
    let signature = check_signature(processor, record, context)?;
    let conditions = record.read::<Conditions>()?;
    if scope == Scope::Partition {
        same_key::<S>(record.key, key)?;
        if processor.partition.is_queue_full() {
            context.request = Some(TaskRequest::Defer);
            return Ok(false);
        }
    } else if is_for_another_key(record.key, key, conditions.if_version.is_some(), context)? {
        return Ok(false);
    }
    if let Some(signature) = &signature {
        // Note the command even if it is rejected below. Otherwise, a replayed copy of it could succeed later.
        let replays = processor.partition.replays_mut();
        let newest_ms = context.commands.newest_ms();
        replays.admit_command(
            signature,
            conditions.issued_at_ms,
            newest_ms,
            context.now_ms,
        )?;
    }
    check_conditions(&conditions, record, context)?;
    if needs.is_some_and(|capability| !context.all_have(capability)) {
        return Err(Rejected::new(Reason::EarlierRelease, EARLIER_RELEASE).into());
    }
    check_size(record)?;
    Ok(true)
}

/// Returns the signature of the command; `None` if it needs none.
fn check_signature<S: Scenario>(
    processor: &ScenarioProcessor<S>,
    record: &Record<'_>,
    context: &Context<'_, Object<S>>,
) -> Result<Option<Signature>, Rejected> {
    let keys = processor
        .keys
        .as_ref()
        .unwrap_or(&processor.command_keys)
        .read();
    if processor.keys.is_none() && !keys.guards_commands_at(context.now_ms) {
        return Ok(None);
    }
    keys.check_command(record.value, context.signature())
        .map(Some)
}

/// The fields of any command that say whether it may be applied.
#[derive(serde::Deserialize)]
struct Conditions {
    issued_at_ms: i64,
    if_version: Option<i64>,
}

/// Rejects a command that may have been applied before, or that expects another version of the state (see
/// [`common::schema::IfVersion`]).
fn check_conditions<S: Scenario>(
    conditions: &Conditions,
    record: &Record<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<(), Failure> {
    context.admit_command(conditions.issued_at_ms)?;
    let Some(expected) = conditions.if_version else {
        return Ok(());
    };
    let entry = context.objects.entry(record.key)?;
    let current = entry.get().and_then(|object| object.current.as_ref());
    let version = current.map_or(0, |current| current.version);
    if version == expected {
        return Ok(());
    }
    let why = format!("the state has version {version}, not {expected}");
    Err(Rejected::new(Reason::VersionChanged, why).into())
}

/// Rejects an expiry that seems to be in another unit than milliseconds. The command would expire at once, or much too
/// late.
pub(super) fn check_end(expires_at_ms: Option<i64>) -> Result<(), Rejected> {
    check_unit("expires_at_ms", expires_at_ms)
}

pub(super) fn check_unit(field: &str, at_ms: Option<i64>) -> Result<(), Rejected> {
    let Some(unit) = at_ms.and_then(other_unit) else {
        return Ok(());
    };
    let why = format!("{field} seems to be in {unit}: it must be in milliseconds since 1970");
    Err(Rejected::new(Reason::Malformed, why))
}

/// Rejects a command whose texts would leave too little room for the votes.
fn check_size(record: &Record<'_>) -> Result<(), Rejected> {
    if record.value.len() <= MAX_COMMAND_BYTES {
        return Ok(());
    }
    let why = format!("a command may have at most {MAX_COMMAND_BYTES} bytes");
    Err(Rejected::new(Reason::ObjectTooLarge, why))
}
