//! A report of any scenario.

use std::sync::Arc;

use common::schema::CheckFields;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use crate::{checks, profile::Profile, schema::Field};

/// A report whose fields are known only at run time.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    profile: Arc<Profile>,
    /// One value for each field of the schema.
    values: Vec<Value>,
    /// The check fields that the schema does not have. They are not serialized with the report.
    pub(crate) check: CheckFields,
}

impl Record {
    pub(crate) fn new(profile: Arc<Profile>, values: Vec<Value>) -> Self {
        Self {
            profile,
            values,
            check: CheckFields::default(),
        }
    }

    /// Creates a report from its fields in JSON. Fields that are missing get their default values. Besides the fields of
    /// the schema, it can have the [`CheckFields`].
    ///
    /// # Errors
    /// Says which field is wrong, and why.
    pub fn from_json(
        profile: &Arc<Profile>,
        mut fields: Map<String, Value>,
    ) -> Result<Self, String> {
        let schema = &profile.schema;
        let check = checks::take(&mut fields, schema)?;
        if let Some(name) = fields.keys().find(|name| schema.position(name).is_none()) {
            let names = schema.names();
            return Err(format!("unknown field `{name}`, expected one of {names}"));
        }
        let values = schema
            .fields
            .iter()
            .map(|field| take_value(&mut fields, field))
            .collect::<Result<_, _>>()?;
        let mut report = Self::new(Arc::clone(profile), values);
        check
            .validate(report.observed_at_ms())
            .map_err(|why| why.to_string())?;
        report.check = check;
        Ok(report)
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

    /// Replaces `began_at_ms` and `valid_until_ms` by what `change` makes of them.
    pub(crate) fn change_check_times(
        &mut self,
        change: impl FnOnce([Option<i64>; 2]) -> [Option<i64>; 2],
    ) {
        // The schema has these fields itself if an agent that sends them has registered it.
        let schema = &self.profile.schema;
        let places = ["began_at_ms", "valid_until_ms"].map(|name| {
            schema
                .position(name)
                .filter(|at| schema.fields[*at].nullable)
        });
        let own = places.map(|place| self.values[place?].as_i64());
        let times = [&mut self.check.began_at_ms, &mut self.check.valid_until_ms];
        let changed = change([own[0].or(*times[0]), own[1].or(*times[1])]);
        for ((time, place), new_ms) in times.into_iter().zip(places).zip(changed) {
            match (place, new_ms) {
                (Some(place), Some(new_ms)) => self.values[place] = new_ms.into(),
                _ => *time = new_ms,
            }
        }
    }

    /// The value of the field at `place` in the schema.
    #[must_use]
    pub fn value(&self, place: usize) -> &Value {
        &self.values[place]
    }
}

/// Takes the value of `field` out of a report, or returns its default.
fn take_value(fields: &mut Map<String, Value>, field: &Field) -> Result<Value, String> {
    match fields.remove(&field.name) {
        Some(value) => field
            .accept(field.understand(value))
            .map_err(|why| format!("{}: {why}", field.name)),
        None => match &field.default {
            Some(default) => Ok(default.clone()),
            None if field.nullable => Ok(Value::Null),
            None => Err(format!("missing field `{}`", field.name)),
        },
    }
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let names = self.profile.schema.fields.iter().map(|field| &field.name);
        serializer.collect_map(names.zip(&self.values))
    }
}
