//! Processes the commands of operators.

use common::{
    process::time::other_unit,
    schema::{
        Acknowledgement, Action, AnyCommand, Cause, Event, SetAcknowledgement, SetSilence,
        SetState, Silence, Verdict as _, WithdrawVote, incident::shortened,
    },
};

use super::{ScenarioProcessor, is_for_another_key, same_key, update::ObjectUpdate, view};
use crate::{
    runtime::task::{
        objects::Objects,
        processor::{Context, EARLIER_RELEASE, Failure, Reason, Record, Rejected, TaskRequest},
    },
    voting::{
        object::{
            EXCLUSIONS_LAYOUT, MAX_COMMAND_BYTES, Object, OverrideRow, Withdrawal,
            history::StoredCommand, verdict_index,
        },
        scenario::general::Scenario,
        silences::PATTERN_SILENCES_LAYOUT,
    },
};

/// Processes a record that is not a report.
pub(crate) fn process<S: Scenario>(
    processor: &mut ScenarioProcessor<S>,
    record: &Record<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<(), Failure> {
    let codecs = &processor.codecs;
    if record.schema.name == codecs.silences.name() {
        return set_pattern_silence(processor, record, context);
    }
    let command = codecs.commands.decode(record.schema, record.datum);
    let Some(command) = command.map_err(Rejected::from)? else {
        let (name, expected) = (&record.schema.name, codecs.report.name());
        let why = match &record.schema.branch(record.datum).0.name {
            branch if branch != name => {
                format!("record type {branch} in a union is not {expected}")
            }
            _ => format!("record type {name} is neither {expected} nor a command"),
        };
        return Err(Rejected::new(Reason::UnexpectedType, why).into());
    };
    let scope = match command {
        AnyCommand::MuteAgent(_) | AnyCommand::UnmuteAgent(_) => CommandScope::Partition,
        _ => CommandScope::Object,
    };
    let Some(conditions) = admit(processor, scope, command.object_id(), record, context)? else {
        return Ok(());
    };
    match &command {
        AnyCommand::MuteAgent(mute) => check_exclusion(record, mute.expires_at_ms, context.layout)?,
        AnyCommand::WithdrawVote(vote) => {
            check_exclusion(record, vote.expires_at_ms, context.layout)?;
        }
        AnyCommand::DeleteObject(_) if processor.keys.is_some() => {
            let longest_ms = processor
                .max_validity_ms
                .max(processor.scenario.freshness_ms());
            (processor.partition.replays_mut()).note_deletion(
                record.key,
                conditions.issued_at_ms,
                longest_ms,
            );
        }
        _ => {}
    }
    if scope == CommandScope::Partition {
        processor.partition.set_mute(&command, context)?;
    }
    let (update, objects) = ObjectUpdate::begin(processor, record.key, context);
    let target = Target {
        update,
        objects,
        record,
    };
    let by =
        |action, operator: Option<String>| StoredCommand::new(action, operator.as_deref(), None);
    match command {
        AnyCommand::SetState(command) => target.set_state(command),
        AnyCommand::ClearOverride(c) => {
            target.clear_override(by(Action::ClearOverride, c.operator))
        }
        AnyCommand::SetAcknowledgement(command) => target.set_acknowledgement(command),
        AnyCommand::ClearAcknowledgement(c) => {
            target.acknowledge(None, by(Action::ClearAcknowledgement, c.operator))
        }
        AnyCommand::SetSilence(command) => target.set_silence(command),
        AnyCommand::ClearSilence(c) => target.silence(None, by(Action::ClearSilence, c.operator)),
        AnyCommand::DeleteObject(command) => target.delete(command.operator.as_deref()),
        AnyCommand::WithdrawVote(command) => target.withdraw(&command),
        AnyCommand::MuteAgent(_) | AnyCommand::UnmuteAgent(_) => Ok(()),
    }
}

fn set_pattern_silence<S: Scenario>(
    processor: &mut ScenarioProcessor<S>,
    record: &Record<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<(), Failure> {
    let command = processor
        .codecs
        .silences
        .decode(record.schema, record.datum);
    let command = command.map_err(Rejected::from)?;
    if admit(
        processor,
        CommandScope::Partition,
        &command.key,
        record,
        context,
    )?
    .is_some()
    {
        check_storable(record, context.layout >= PATTERN_SILENCES_LAYOUT)?;
        check_unit("starts_at_ms", Some(command.starts_at_ms))?;
        check_end(Some(command.expires_at_ms))?;
        processor.partition.set_silence(&command, context)?;
    }
    Ok(())
}

/// What a command changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommandScope {
    Object,
    Partition,
}

/// Checks the signature, the key and the conditions of a command. `key` is the one in its value. Returns `None` if the record
/// will be processed later, or under another key.
fn admit<S: Scenario>(
    processor: &mut ScenarioProcessor<S>,
    scope: CommandScope,
    key: &str,
    record: &Record<'_>,
    context: &mut Context<'_, Object<S>>,
) -> Result<Option<Conditions>, Failure> {
    let keys = processor.keys.as_ref();
    let signature = keys.map(|keys| {
        keys.read()
            .check_command(record.value, context.record.signature)
    });
    let signature = signature.transpose()?;
    if scope == CommandScope::Partition {
        same_key::<S>(record.key, key)?;
        let has_due_work =
            context.timers.is_due(context.now_ms) || processor.new_rules_ms.is_some();
        if processor.partition.must_wait(context.layout, has_due_work) {
            context.request = Some(TaskRequest::Defer);
            return Ok(None);
        }
    } else if is_for_another_key(record.key, key, context)? {
        return Ok(None);
    }
    let conditions = record.read::<Conditions>()?;
    if let Some(signature) = &signature {
        // A command is noted even if it is then rejected, because its copy could succeed later.
        let (replays, newest_ms) = (
            processor.partition.replays_mut(),
            context.commands.newest_ms(),
        );
        replays.admit_command(
            signature,
            conditions.issued_at_ms,
            newest_ms,
            context.now_ms,
        )?;
    }
    check_conditions(&conditions, record, context)?;
    Ok(Some(conditions))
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

/// The object that a command is for. It may not exist yet.
struct Target<'a, S: Scenario> {
    update: ObjectUpdate<'a, S>,
    objects: &'a mut Objects<Object<S>>,
    record: &'a Record<'a>,
}

impl<S: Scenario> Target<'_, S> {
    fn set_state(mut self, command: SetState) -> Result<(), Failure> {
        let verdict = S::Verdict::named(&command.verdict).ok_or_else(|| {
            Rejected::new(
                Reason::UnknownVerdict,
                format!("{:?} is not a verdict of {}", command.verdict, S::name()),
            )
        })?;
        check_size(self.record)?;
        let scenario = &self.update.processor.scenario;
        (scenario.check_object(&command.object_id))
            .map_err(|why| Rejected::new(Reason::Refused, why))?;
        let expires_at_ms = command.expires_at_ms;
        check_end(expires_at_ms)?;
        let entry = self.objects.entry(self.record.key)?;
        let object = entry.get_mut_or(Object::default);
        if expires_at_ms.is_some_and(|at| at <= self.update.now_ms) {
            // The command has expired already. If it had been processed in time, it would have replaced the previous
            // override, and would have ended since. The result must be the same now, so the previous override is
            // removed.
            object.override_ = None;
            self.update.finish(object, Cause::Expiry, None);
            return Ok(());
        }
        let (operator, note) = (command.operator.as_deref(), command.note.as_deref());
        self.update.command = Some(StoredCommand::new(Action::SetState, operator, note));
        object.override_ = Some(Box::new(OverrideRow {
            verdict: verdict_index(verdict),
            operator: command.operator,
            note: command.note,
            set_at_ms: command.issued_at_ms,
            expires_at_ms,
        }));
        self.update.finish(object, Cause::Override, expires_at_ms);
        Ok(())
    }

    fn clear_override(mut self, by: StoredCommand) -> Result<(), Failure> {
        let entry = self.objects.entry(self.record.key)?;
        if entry.get().is_some_and(|o| o.override_.is_some())
            && let Some(object) = entry.get_mut()
        {
            object.override_ = None;
            self.update.command = Some(by);
            self.update.finish(object, Cause::Override, None);
        }
        Ok(())
    }

    fn set_acknowledgement(self, command: SetAcknowledgement) -> Result<(), Failure> {
        check_storable(self.record, self.update.upgraded)?;
        check_end(command.expires_at_ms)?;
        let (operator, note) = (command.operator.as_deref(), command.note.as_deref());
        let by = StoredCommand::new(Action::Acknowledge, operator, note);
        let acknowledgement = Acknowledgement {
            operator: command.operator,
            note: command.note,
            set_at_ms: command.issued_at_ms,
            expires_at_ms: command.expires_at_ms,
        };
        self.acknowledge(Some(acknowledgement), by)
    }

    /// Replaces the acknowledgement of an object; `None` ends it.
    fn acknowledge(
        mut self,
        acknowledgement: Option<Acknowledgement>,
        by: StoredCommand,
    ) -> Result<(), Failure> {
        let now_ms = self.update.now_ms;
        let entry = self.objects.entry(self.record.key)?;
        let known = entry.get().filter(|object| object.current.is_some());
        if acknowledgement.is_some() {
            check_acknowledgeable(self.update.object_id(), known, now_ms)?;
        }
        // A command that is processed after its expiry still ends the previous acknowledgement.
        let has_expired =
            |a: &Acknowledgement| a.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let acknowledgement = acknowledgement.filter(|a| !has_expired(a));
        let had_one = known.is_some_and(|object| object.acknowledgement.is_some());
        if (had_one || acknowledgement.is_some())
            && let Some(object) = entry.get_mut()
        {
            let expires_at_ms = acknowledgement.as_ref().and_then(|a| a.expires_at_ms);
            object.acknowledgement = acknowledgement.map(Box::new);
            self.update.take_incident(object);
            self.update.command = Some(by);
            self.update.finish(object, Cause::Override, expires_at_ms);
        }
        Ok(())
    }

    fn set_silence(self, command: SetSilence) -> Result<(), Failure> {
        check_storable(self.record, self.update.upgraded)?;
        check_end(Some(command.expires_at_ms))?;
        let (operator, note) = (command.operator.as_deref(), command.note.as_deref());
        let by = StoredCommand::new(Action::Silence, operator, note);
        let silence = Silence {
            operator: command.operator,
            note: command.note,
            set_at_ms: command.issued_at_ms,
            expires_at_ms: command.expires_at_ms,
        };
        self.silence(Some(silence), by)
    }

    /// Replaces the silence of an object; `None` ends it. An unknown object can be silenced too. It gets no state
    /// before its first report or override.
    fn silence(mut self, silence: Option<Silence>, by: StoredCommand) -> Result<(), Failure> {
        // A command that is processed after its expiry still ends the previous silence.
        let silence = silence.filter(|silence| silence.expires_at_ms > self.update.now_ms);
        let entry = self.objects.entry(self.record.key)?;
        if silence.is_none() {
            if entry.get().is_none_or(|object| object.silence.is_none()) {
                return Ok(());
            }
            if entry.get().is_some_and(Object::is_only_silenced)
                && let Some(object) = entry.remove()
            {
                self.update.cancel_timer(&object);
                return Ok(());
            }
        }
        let expires_at_ms = silence.as_ref().map(|silence| silence.expires_at_ms);
        let object = entry.get_mut_or(Object::default);
        object.silence = silence.map(Box::new);
        self.update.command = Some(by);
        self.update.finish(object, Cause::Override, expires_at_ms);
        Ok(())
    }

    fn withdraw(mut self, command: &WithdrawVote) -> Result<(), Failure> {
        let (entry, agent_id) = (self.objects.entry(self.record.key)?, &command.agent_id);
        let unknown = || Err(format!("object {:?} is not known", command.object_id));
        let admitted = entry
            .get()
            .map_or_else(unknown, |one| one.admit_withdrawal(agent_id));
        admitted.map_err(|why| Rejected::new(Reason::Refused, why))?;
        let cut = |text: &Option<String>| text.as_deref().map(|text| shortened(text).to_owned());
        let withdrawal = Withdrawal {
            operator: cut(&command.operator),
            note: cut(&command.note),
            set_at_ms: command.issued_at_ms,
            expires_at_ms: command.expires_at_ms,
        };
        let object = entry.get_mut_or(Object::default);
        self.update.has_excluded_trouble = object.withdraw(agent_id, withdrawal);
        self.update.finish(object, Cause::Override, None);
        Ok(())
    }

    fn delete(mut self, operator: Option<&str>) -> Result<(), Failure> {
        let Some(mut object) = self.objects.entry(self.record.key)?.remove() else {
            return Ok(());
        };
        self.update.cancel_timer(&object);
        if let Some(incident) = object.incident.take() {
            self.update
                .end_incident(*incident, Event::Deleted, operator);
        }
        // If the object has no state, nothing was published, and no tombstone is needed.
        if object.current.is_some() {
            self.update.outputs.emit(self.record.key, None);
        }
        Ok(())
    }
}

/// Rejects a command that is too large. Also rejects it while an instance of the first release is running, because
/// that release could not read the resulting row.
fn check_storable(record: &Record<'_>, upgraded: bool) -> Result<(), Rejected> {
    if !upgraded {
        return Err(Rejected::new(Reason::EarlierRelease, EARLIER_RELEASE));
    }
    check_size(record)
}

/// Checks a mute or a withdrawal. Both lead to rows that earlier releases cannot read.
fn check_exclusion(
    record: &Record<'_>,
    expires_at_ms: Option<i64>,
    layout: u8,
) -> Result<(), Rejected> {
    check_storable(record, layout >= EXCLUSIONS_LAYOUT)?;
    check_end(expires_at_ms)
}

/// Rejects an expiry that seems to be in another unit than milliseconds. The command would expire at once, or much too
/// late.
fn check_end(expires_at_ms: Option<i64>) -> Result<(), Rejected> {
    check_unit("expires_at_ms", expires_at_ms)
}

fn check_unit(field: &str, at_ms: Option<i64>) -> Result<(), Rejected> {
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

/// Rejects the acknowledgement of an object that is unknown, or that is normal and has no open incident.
fn check_acknowledgeable<S: Scenario>(
    object_id: &str,
    object: Option<&Object<S>>,
    now_ms: i64,
) -> Result<(), Rejected> {
    let incident = object.and_then(|object| object.incident.as_ref());
    if incident.is_some_and(|incident| !incident.is_over(now_ms)) {
        return Ok(());
    }
    let why = match object {
        None => format!("object {object_id:?} is not known"),
        Some(object) if object.is_normal() => {
            let verdict = object.current.as_ref().and_then(|current| current.verdict);
            let verdict = view::name::<S>(verdict);
            format!("the verdict of object {object_id:?} is {verdict}, which needs no attention")
        }
        Some(_) => return Ok(()),
    };
    Err(Rejected::new(Reason::NothingToAcknowledge, why))
}
