//! What each step of a change of an object works with: the processor's settings, the time, and the task's outputs.

use common::schema::{Capability, IncidentAction};
use streams::task::{
    Original, clock::LogClock, epoch::Outputs, objects::Objects, processor::Context, timers::Timers,
};

use crate::{
    agents::changes::{Change, Suppressions},
    object::{Object, history::HistoryCommand},
    scenario::Scenario,
    votes::checks::Check,
};

pub(crate) mod changes;
mod codecs;
mod effects;
pub mod keys;
pub(crate) mod partition;
mod settings;

pub use codecs::{Codecs, ReportIds};
pub(crate) use effects::Effects;
pub use settings::ScenarioProcessor;

/// A held alarm that findings of the past have raised.
pub(crate) struct LateAlarm {
    /// The rule's reason at that time.
    pub(crate) why: String,
    /// The findings that counted then, each with its agent.
    pub(crate) findings: Vec<(String, Check)>,
}

/// One change of one object, with what its steps need from the task.
pub(crate) struct ObjectUpdate<'a, S: Scenario> {
    pub(crate) processor: &'a ScenarioProcessor<S>,
    pub(crate) key: &'a [u8],
    pub(crate) now_ms: i64,
    /// The mutes and silences at `now_ms`.
    pub(crate) suppressions: &'a Suppressions,
    /// The operator's command that changes the object, if any. It becomes part of the object's history.
    pub(crate) command: Option<HistoryCommand>,
    /// An operator's action on an object without an incident. If the action begins one, it becomes part of that.
    pub(crate) first_action: Option<Box<IncidentAction>>,
    /// Set if the report has raised such an alarm.
    pub(crate) late_alarm: Option<Box<LateAlarm>>,
    /// Set while the object takes a change of the mutes or the silences for patterns.
    pub(crate) change: Option<&'a Change<'a>>,
    /// Set if the change is a copied report, or a timer that is due before that.
    pub(crate) original: Option<Original>,
    /// Can all running instances read the parts of a row that [`Capability::NewSections`] has added?
    pub(crate) stores_new_sections: bool,
    pub(crate) clock: &'a LogClock,
    pub(crate) timers: &'a mut Timers,
    pub(crate) outputs: &'a mut Outputs,
}

impl<'a, S: Scenario> ObjectUpdate<'a, S> {
    /// Prepares an update of the object `key`. Also returns the task's objects, from which the caller gets the object.
    #[inline]
    pub(crate) fn begin(
        processor: &'a ScenarioProcessor<S>,
        key: &'a [u8],
        context: &'a mut Context<'_, Object<S>>,
    ) -> (Self, &'a mut Objects<Object<S>>) {
        let update = Self {
            processor,
            key,
            now_ms: context.now_ms,
            suppressions: processor.partition.present(),
            command: None,
            first_action: None,
            late_alarm: None,
            change: None,
            original: context.original,
            stores_new_sections: context.all_have(Capability::NewSections),
            clock: context.clock,
            timers: &mut *context.timers,
            outputs: &mut *context.outputs,
        };
        (update, &mut *context.objects)
    }

    /// The key as text. The task has refused keys that are not UTF-8.
    pub(crate) fn object_id(&self) -> &'a str {
        str::from_utf8(self.key).unwrap_or_default()
    }
}
