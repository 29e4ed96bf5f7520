//! The fields of a state, as templates see them.

use std::sync::Arc;

use common::schema::{FieldValue, Fields, ObjectState, text_list, urls::has_hidden_query};
use minijinja::{
    Value,
    value::{Enumerator, Object},
};
use parking_lot::Mutex;

use super::{cut_line, one_line};

/// Only a link or a verbatim field can be this long.
const MAX_FIELD_CHARS: usize = 1_000;
/// The field in which the bundled mappings put the name that a monitor has for its check.
const MONITOR: &str = "monitor";

/// A map from names to values that also answers other names. Not every state has every field, and a missing one must not cost a
/// message.
#[derive(Debug)]
pub(super) struct FieldsData(Vec<(String, Value)>);

impl FieldsData {
    /// A field that is not among `fields` is an empty text.
    pub(super) fn of(fields: Option<&Fields>) -> Value {
        let fields = fields.into_iter().flat_map(Fields::iter);
        let fields = fields.map(|(name, value)| (one_line(name), template_value(value)));
        Value::from_object(Self(fields.collect()))
    }
}

/// The names of the fields that the scenario declares as links, and that have a web address.
pub(super) fn links(state: &ObjectState) -> Vec<String> {
    let declared = state.field_roles.iter().flat_map(|roles| &roles.links);
    let has_url = |name: &&String| {
        state
            .fields
            .as_ref()
            .is_some_and(|all| all.url(name).is_some())
    };
    declared.filter(has_url).cloned().collect()
}

/// Adds the monitor's name to the `name` of an object whose query is hidden, because the hash says nothing to people.
pub(super) fn with_monitor(name: String, state: &ObjectState) -> String {
    let monitor = state.fields.as_ref().and_then(|all| all.get(MONITOR));
    match monitor.filter(|_| has_hidden_query(&state.object_id)) {
        Some(monitor) => format!("{name} ({})", one_line(&monitor.to_string())),
        None => name,
    }
}

fn template_value(value: &FieldValue) -> Value {
    match value {
        FieldValue::Integer(number) => Value::from(*number),
        FieldValue::Number(number) => Value::from(*number),
        FieldValue::Boolean(value) => Value::from(*value),
        text => {
            let list = Vec::from_iter(text_list::values_of(&text.to_string())).join(", ");
            Value::from(cut_line(&list, MAX_FIELD_CHARS))
        }
    }
}

impl Object for FieldsData {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        let field = self.0.iter().find(|(own, _)| own == name);
        Some(field.map_or(Value::from(""), |(_, value)| value.clone()))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        let names = self.0.iter().map(|(name, _)| Value::from(name.as_str()));
        Enumerator::Values(names.collect())
    }
}

/// The fields of a sample. The notifier does not know those of the scenario, so each name that a template asks for exists.
/// It is the text `(name)` until a template needs a number.
#[derive(Debug, Default)]
pub(in crate::delivery) struct SampleFields {
    /// The names that were asked for as texts, the latest one last.
    texts: Mutex<Vec<String>>,
    numbers: Mutex<Vec<String>>,
}

impl SampleFields {
    /// Makes the text that was asked for last a number. Returns `false` if there is none.
    pub(in crate::delivery) fn turn_last_into_number(&self) -> bool {
        let last = std::mem::take(&mut *self.texts.lock()).pop();
        last.map(|name| self.numbers.lock().push(name)).is_some()
    }
}

impl Object for SampleFields {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?.to_owned();
        if self.numbers.lock().contains(&name) {
            return Some(Value::from(1));
        }
        let text = format!("({name})");
        self.texts.lock().push(name);
        Some(Value::from(text))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Empty
    }
}
