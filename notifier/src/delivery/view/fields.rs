//! The fields of a state, as templates see them.

use std::sync::Arc;

use common::schema::{FieldValue, Fields};
use minijinja::{
    Value,
    value::{Enumerator, Object},
};

use super::one_line;

/// A map from names to values that also answers other names. Not every state has every field, and a missing one must not cost a
/// message.
#[derive(Debug)]
pub(super) struct FieldsData {
    fields: Vec<(String, Value)>,
    /// The value of all other names.
    missing: Value,
}

impl FieldsData {
    /// A field that is not among `fields` is an empty text.
    pub(super) fn of(fields: Option<&Fields>) -> Value {
        let fields = fields.into_iter().flat_map(Fields::iter);
        let fields = fields.map(|(name, value)| (one_line(name), template_value(value)));
        Value::from_object(Self {
            fields: fields.collect(),
            missing: Value::from(""),
        })
    }

    /// Every field is 0, which the filters for numbers and those for texts both accept.
    pub(super) fn any() -> Value {
        Value::from_object(Self {
            fields: Vec::new(),
            missing: Value::from(0),
        })
    }
}

fn template_value(value: &FieldValue) -> Value {
    match value {
        FieldValue::Integer(number) => Value::from(*number),
        FieldValue::Number(number) => Value::from(*number),
        FieldValue::Boolean(value) => Value::from(*value),
        text => Value::from(one_line(&text.to_string())),
    }
}

impl Object for FieldsData {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        let field = self.fields.iter().find(|(own, _)| own == name);
        Some(field.map_or(&self.missing, |(_, value)| value).clone())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        let names = self
            .fields
            .iter()
            .map(|(name, _)| Value::from(name.as_str()));
        Enumerator::Values(names.collect())
    }
}
