//! The mutes of a partition over time. A command about an agent is an input of every object.

use std::borrow::Cow;

use common::{
    avro::wire,
    schema::{AnyCommand, CommandDecoder},
};
use itertools::Itertools as _;

use super::InputRecord;
use crate::voting::agents::mutes::Mutes;

#[derive(Debug, Default)]
pub(super) struct MuteTimeline {
    /// The mutes before the first record that was read.
    first: Mutes,
    /// Each command with the mutes after it, sorted by offset.
    changes: Vec<(InputRecord, Mutes)>,
}

impl MuteTimeline {
    pub(super) fn new(first: Mutes) -> Self {
        let changes = Vec::new();
        Self { first, changes }
    }

    /// Returns `true` if `input` is a command about an agent, which is then added.
    pub(super) fn add(&mut self, input: &InputRecord, commands: &CommandDecoder) -> bool {
        let datum = input.value.get(wire::HEADER_LEN..).unwrap_or_default();
        let Ok(Some(command)) = commands.decode(&input.schema, datum) else {
            return false;
        };
        let mut mutes = self.after(Some(input)).clone();
        mutes.remove_expired(input.written_ms);
        match &command {
            AnyCommand::MuteAgent(command) => _ = mutes.mute(command),
            AnyCommand::UnmuteAgent(command) => mutes.unmute(command),
            _ => return false,
        }
        // A partition can be read several times.
        if (self.changes.last()).is_none_or(|(last, _)| last.offset < input.offset) {
            self.changes.push((input.clone(), mutes));
        }
        true
    }

    /// The mutes after this input; `None` stands for the beginning.
    pub(super) fn after(&self, input: Option<&InputRecord>) -> &Mutes {
        let offset = input.map_or(i64::MIN, |input| input.offset);
        let count = self
            .changes
            .partition_point(|(one, _)| one.offset <= offset);
        self.changes[..count]
            .last()
            .map_or(&self.first, |(_, mutes)| mutes)
    }

    /// Can a mute have begun or ended at all?
    pub(super) fn is_used(&self) -> bool {
        self.first.len() > 0 || !self.changes.is_empty()
    }

    pub(super) fn has(&self, input: &InputRecord) -> bool {
        let found = self
            .changes
            .binary_search_by_key(&input.offset, |(one, _)| one.offset);
        found.is_ok()
    }

    /// The inputs of an object, with the commands between them.
    pub(super) fn merged<'i>(&self, inputs: &'i [InputRecord]) -> Cow<'i, [InputRecord]> {
        if self.changes.is_empty() {
            return Cow::Borrowed(inputs);
        }
        let commands = self.changes.iter().map(|(command, _)| command);
        let all = inputs.iter().merge_by(commands, |a, b| a.offset < b.offset);
        all.cloned().collect()
    }
}
