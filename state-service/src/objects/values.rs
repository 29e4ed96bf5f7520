//! The values of a service that does not vote.

use std::sync::Arc;

use common::{avro::Encoder, process::time::now_ms, schema::SetValue};
use engine::service::{Service, Value as _};
use serde_json::{Map, Value};

use super::{
    ObjectError, ObjectResult,
    execute::WriteReceipt,
    list::{ListItem, ListQuery, Page, collect},
    writer::ReportsWriter,
};
use crate::cluster::Cluster;

/// A value as JSON, with its key as `object_id`.
pub(crate) type ValueView = Map<String, Value>;

const OBJECT_ID: &str = "object_id";

impl ListItem for ValueView {
    fn object_id(&self) -> &str {
        let id = self.get(OBJECT_ID).and_then(Value::as_str);
        id.unwrap_or_default()
    }
}

pub(crate) fn view(object_id: &str, value: Value) -> Result<ValueView, String> {
    let Value::Object(mut shown) = value else {
        return Err(format!("{value} has no fields to show"));
    };
    shown.shift_insert(0, OBJECT_ID.to_owned(), object_id.into());
    Ok(shown)
}

pub(crate) fn show<S: Service>(object_id: &str, row: &[u8]) -> Result<ValueView, String> {
    let value = serde_json::to_value(S::Value::decode(row)?);
    view(object_id, value.map_err(|e| e.to_string())?)
}

/// Lists, sets and deletes the values of a running service.
pub(crate) struct ValueService<S: Service> {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) writer: ReportsWriter,
    pub(crate) commands: Encoder<SetValue>,
    pub(crate) values: Encoder<S::Value>,
}

impl<S: Service> ValueService<S> {
    pub(crate) async fn list(&self, query: &ListQuery) -> ObjectResult<Page<ValueView>> {
        collect(&self.cluster, query, None, |id: &str, row: &[u8]| {
            show::<S>(id, row).map(Some)
        })
        .await
    }

    /// Sets a value, or with `None` deletes it. With a `deadline`, waits until then for the owner to apply that.
    pub(crate) async fn write(
        &self,
        object_id: String,
        json: Option<String>,
        operator: Option<String>,
        deadline: Option<std::time::Instant>,
    ) -> ObjectResult<WriteReceipt> {
        if let Some(json) = &json {
            let value = S::Value::from_json(json).map_err(ObjectError::Invalid)?;
            if S::is_published(&value) {
                self.values.encode(&value).map_err(ObjectError::invalid)?;
            }
        }
        let command = SetValue {
            object_id,
            json,
            operator,
            issued_at_ms: now_ms(),
        };
        let record = self
            .commands
            .encode(&command)
            .map_err(ObjectError::internal)?;
        self.writer.check_size(&record)?;
        self.writer
            .write(&self.cluster, &command.object_id, &record, deadline)
            .await
    }
}
