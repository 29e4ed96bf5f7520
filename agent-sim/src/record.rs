//! A report of any scenario.

use std::sync::Arc;

use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use crate::{profile::Profile, schema::Field};

/// A report whose fields are known only at run time.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    profile: Arc<Profile>,
    /// One value for each field of the schema.
    values: Vec<Value>,
}

impl Record {
    pub(crate) fn new(profile: Arc<Profile>, values: Vec<Value>) -> Self {
        Self { profile, values }
    }

    /// Creates a report from its fields in JSON. Fields that are missing get their default values.
    ///
    /// # Errors
    /// Says which field is wrong, and why.
    pub fn from_json(
        profile: &Arc<Profile>,
        mut fields: Map<String, Value>,
    ) -> Result<Self, String> {
        let schema = &profile.schema;
        if let Some(name) = fields.keys().find(|name| schema.position(name).is_none()) {
            let names = schema.names();
            return Err(format!("unknown field `{name}`, expected one of {names}"));
        }
        let value = |field: &Field| match fields.remove(&field.name) {
            Some(value) => field
                .accept(field.understand(value))
                .map_err(|why| format!("{}: {why}", field.name)),
            None => match &field.default {
                Some(default) => Ok(default.clone()),
                None if field.nullable => Ok(Value::Null),
                None => Err(format!("missing field `{}`", field.name)),
            },
        };
        let values = schema.fields.iter().map(value).collect::<Result<_, _>>()?;
        Ok(Self::new(Arc::clone(profile), values))
    }

    /// The id of the object, which is also the key of the record in Kafka.
    #[must_use]
    pub fn object_id(&self) -> &str {
        self.values[self.profile.object]
            .as_str()
            .unwrap_or_default()
    }

    /// The id of the agent.
    #[must_use]
    pub fn agent_id(&self) -> &str {
        self.values[self.profile.agent].as_str().unwrap_or_default()
    }

    /// When the agent made its observation, in ms since 1970.
    #[must_use]
    pub fn observed_at_ms(&self) -> i64 {
        self.values[self.profile.time].as_i64().unwrap_or_default()
    }

    /// Changes the time of observation.
    pub fn set_observed_at_ms(&mut self, ms: i64) {
        self.values[self.profile.time] = ms.into();
    }

    /// The value of the field at `place` in the schema.
    #[must_use]
    pub fn value(&self, place: usize) -> &Value {
        &self.values[place]
    }
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let names = self.profile.schema.fields.iter().map(|field| &field.name);
        serializer.collect_map(names.zip(&self.values))
    }
}
