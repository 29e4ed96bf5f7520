//! The optional fields that a report of any scenario can have: `check_id`, `began_at_ms` and `valid_until_ms`.

use std::sync::{LazyLock, OnceLock};

use anyhow::Context as _;
use common::{
    avro::registry::Registry,
    schema::{CheckCodec, CheckFields},
};
use serde_json::{Map, Value};

use crate::schema::{Field, Schema};

/// The names and types of the check fields.
static FIELDS: LazyLock<Vec<Field>> = LazyLock::new(|| {
    let codec = CheckCodec::new(r#"{"type": "record", "name": "Checks", "fields": []}"#);
    let schema = Schema::parse(codec.expect("it is a record").window_schema(), &[]);
    schema.expect("the codec makes a valid schema").fields
});

/// Is this the name of a check field?
pub(crate) fn is_field(name: &str) -> bool {
    FIELDS.iter().any(|field| field.name == name)
}

/// Removes the check fields from a report in JSON, and returns them. Those that `schema` has itself stay in the report.
pub(crate) fn take(
    report: &mut Map<String, Value>,
    schema: &Schema,
) -> Result<CheckFields, String> {
    let mut taken = Map::new();
    for field in FIELDS
        .iter()
        .filter(|field| schema.position(&field.name).is_none())
    {
        if let Some(value) = report.remove(&field.name) {
            let value = field.accept(field.understand(value));
            let value = value.map_err(|why| format!("{}: {why}", field.name))?;
            taken.insert(field.name.clone(), value);
        }
    }
    serde_json::from_value(taken.into()).map_err(|error| error.to_string())
}

/// Adds check fields to encoded reports. It registers their schema at the first use, so that other reports do not need it.
pub(crate) struct CheckWriter {
    codec: CheckCodec,
    registry: Registry,
    topic: String,
    /// The ids of the schemas without and with a window.
    schema_ids: [OnceLock<u32>; 2],
}

impl CheckWriter {
    /// `report_schema` is the schema with which the reports for `topic` are encoded.
    pub(crate) fn new(
        registry: Registry,
        topic: &str,
        report_schema: &str,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            codec: CheckCodec::new(report_schema)?,
            registry,
            topic: CheckCodec::subject_topic(topic),
            schema_ids: Default::default(),
        })
    }

    /// Returns the value of a record with the encoded `report` and `fields`. Fails if the schema cannot be registered.
    pub(crate) async fn append(
        &self,
        report: &[u8],
        fields: &CheckFields,
    ) -> anyhow::Result<Vec<u8>> {
        let (known_id, text) = match fields.event_window_ms {
            None => (&self.schema_ids[0], self.codec.schema()),
            Some(_) => (&self.schema_ids[1], self.codec.window_schema()),
        };
        let schema_id = match known_id.get() {
            Some(id) => *id,
            None => {
                let schema = self.registry.register(&self.topic, text).await;
                let schema =
                    schema.context("cannot send check_id, began_at_ms or valid_until_ms")?;
                *known_id.get_or_init(|| schema.id)
            }
        };
        Ok(self.codec.append(report, fields, schema_id))
    }
}

#[cfg(test)]
mod tests {
    use common::schema::SITE_ATTACK_REPORT;

    use super::*;

    #[tokio::test]
    async fn a_report_is_not_sent_without_its_check_if_the_registry_fails() {
        let writer =
            CheckWriter::new(Registry::offline(), "a.reports", SITE_ATTACK_REPORT).unwrap();
        let error = writer
            .append(&[], &CheckFields::named("probe"))
            .await
            .unwrap_err();
        let why = format!("{error:#}");
        assert!(
            why.contains("cannot send check_id") && why.contains("a.reports.checks-"),
            "{why}"
        );
    }
}
