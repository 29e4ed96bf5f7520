//! Applies the commands of operators to the values of a service, and passes all other events on to it.

use std::sync::Arc;

use common::{
    avro::{Encoder, wire},
    kafka::signature::Signature,
    schema::SetValue,
};

use super::{Context, Event, Failure, Processor, Reason, Record, Rejected, Service, Value, Write};

/// The full name of the schema of [`SetValue`].
const SET_VALUE_NAME: &str = "sharedstate.command.SetValue";

/// Rejects a command that lacks a required signature. It gets the value, the signature and the time of the record.
pub type SignatureCheck =
    Arc<dyn Fn(&[u8], Option<Signature>, i64) -> Result<(), Rejected> + Send + Sync>;

/// The processor that runs a service.
pub struct HostedService<S: Service> {
    service: S,
    values: Encoder<S::Value>,
    check_signature: SignatureCheck,
}

impl<S: Service> HostedService<S> {
    pub fn new(
        settings: &S::Settings,
        values: Encoder<S::Value>,
        check_signature: SignatureCheck,
    ) -> Self {
        let service = S::new(settings, values.clone());
        Self {
            service,
            values,
            check_signature,
        }
    }
}

/// The record in an event, if it is Avro and has a valid key.
fn avro_record<'e>(event: &Event<'e>) -> Option<Record<'e>> {
    match event {
        Event::Record(record) => Some(*record),
        Event::Raw(raw) => Some(Record {
            key: raw.key?.as_bytes(),
            value: raw.value?,
            datum: raw.value?.get(wire::HEADER_LEN..)?,
            schema: raw.schema?,
        }),
        _ => None,
    }
}

impl<S: Service> Processor for HostedService<S> {
    type Value = S::Value;

    const RAW_RECORDS: bool = S::RAW_RECORDS;

    fn process(
        &mut self,
        event: Event<'_>,
        task: &mut Context<'_, S::Value>,
    ) -> Result<(), Failure> {
        let Some(record) = avro_record(&event).filter(|one| one.schema.name == SET_VALUE_NAME)
        else {
            return self.service.process(event, task);
        };
        (self.check_signature)(record.value, task.signature(), task.now_ms)
            .inspect_err(|_| task.outputs.counts.signature_failures += 1)?;
        let command: SetValue = record.read()?;
        if record.key != command.object_id.as_bytes() {
            let why = format!("the key is not the object id {:?}", command.object_id);
            return Err(Rejected::new(Reason::KeyMismatch, why).into());
        }
        task.admit_command(command.issued_at_ms)?;
        write(&mut self.service, &self.values, &command, task)
    }
}

/// Sets or deletes a value with its timer, and publishes the result, unless the service refuses.
pub fn write<S: Service>(
    service: &mut S,
    values: &Encoder<S::Value>,
    command: &SetValue,
    task: &mut Context<'_, S::Value>,
) -> Result<(), Failure> {
    let (key, json) = (command.object_id.as_bytes(), command.json.as_deref());
    let value = json.map(S::Value::from_json).transpose();
    let mut value = value.map_err(|why| Rejected::new(Reason::Malformed, why))?;
    let encode = |value: &Option<S::Value>| {
        let published = value.as_ref().filter(|value| S::is_published(value));
        published.map(|value| values.encode(value)).transpose()
    };
    // The service may change other values in `on_write`, so refuse before that.
    encode(&value).map_err(|why| Rejected::new(Reason::Unresolvable, why.to_string()))?;
    task.objects.discard_if_unreadable(key)?;
    let write = Write {
        key: &command.object_id,
        value: value.as_mut(),
        operator: command.operator.as_deref(),
    };
    service.on_write(write, task)?;
    let (output, new_timer_ms) = (encode(&value)?, value.as_ref().and_then(timer_ms));
    let entry = task.objects.entry(key)?;
    if let Some(due_ms) = entry.remove().as_ref().and_then(timer_ms) {
        task.timers.cancel(key, due_ms);
    }
    match value {
        Some(value) => _ = entry.get_mut_or(|| value),
        None => task.stores.clear(key)?,
    }
    if let Some(due_ms) = new_timer_ms {
        task.timers.set(key, due_ms);
    }
    task.outputs.emit(key, output.as_deref());
    Ok(())
}

fn timer_ms<V: Value>(value: &V) -> Option<i64> {
    let mut row = Vec::new();
    value.encode(&mut row);
    V::timer_ms(&row)
}
