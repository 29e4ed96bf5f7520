//! Decides by the documented rules what the service must do with each record: process it, reject it, or forward it to
//! the right partition.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use common::{
    avro::{
        AvroError, Decoder, Schema,
        registry::Registry,
        wire::{self, WireError},
    },
    kafka::partitioner::partition_of,
    schema::{
        CLEAR_OVERRIDE, ClearOverride, DELETE_OBJECT, DeleteObject, SET_STATE, SITE_ATTACK_REPORT,
        SetState, SiteAttackReport, SiteAttackVerdict, Verdict as _,
    },
};
use e2e::topics::Record;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use crate::model::Change;

/// What the service must do with a record.
#[derive(Clone, Debug)]
pub enum Judged {
    /// The service has written the record itself, to let time pass.
    Tick,
    /// The service has written the record itself, to store how far it has copied the foreign topic.
    Position,
    /// The service must forward the record to this partition, which is the right one for its key.
    Misrouted(u32),
    /// The service must reject the record. The dead letter must have this reason.
    Bad(&'static str),
    /// The service must apply this change to the object with this id.
    Good(String, Change),
    /// The service must apply this change to the object with this id, and keep the report's time if it processes the
    /// record at this time (in ms since 1970) or later. Before that, an earlier release rejects the record.
    GoodFrom(i64, String, Change),
}

/// Records of the reports topic, each with what the service must do.
pub type Stretch = Vec<(Record, Judged)>;

/// The limits with which the service is configured.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Number of partitions of the reports topic.
    pub partitions: u32,
    /// Maximum length of an object id in bytes.
    pub object_id_bytes: usize,
    /// Maximum size of a record's value in bytes.
    pub record_bytes: usize,
    /// How far in the future a report's time of observation may be, in ms.
    pub max_skew_ms: i64,
}

/// Decides what the service must do with each record.
pub struct Reader {
    limits: Limits,
    registry: Registry,
    runtime: Handle,
    schemas: HashMap<u32, Option<Arc<Schema>>>,
    report: Decoder<SiteAttackReport>,
    set_state: Decoder<SetState>,
    clear_override: Decoder<ClearOverride>,
    delete_object: Decoder<DeleteObject>,
}

impl Reader {
    /// Creates a reader. It looks up schemas in `registry`, with async calls on `runtime`.
    ///
    /// # Errors
    /// A schema of the project cannot be parsed.
    pub fn new(limits: Limits, registry: Registry, runtime: Handle) -> Result<Self> {
        Ok(Self {
            limits,
            registry,
            runtime,
            schemas: HashMap::new(),
            report: Decoder::new(SITE_ATTACK_REPORT)?,
            set_state: Decoder::new(SET_STATE)?,
            clear_override: Decoder::new(CLEAR_OVERRIDE)?,
            delete_object: Decoder::new(DELETE_OBJECT)?,
        })
    }

    /// Decides what the service must do with this record. This blocks, so do not call it in async code.
    ///
    /// # Errors
    /// The registry does not answer.
    pub fn judge(&mut self, record: &Record) -> Result<Judged> {
        if record.is_tick() {
            return Ok(Judged::Tick);
        }
        if record.key.as_deref() == Some(b"..") {
            return Ok(Judged::Position);
        }
        // A missing key is as invalid as an empty one.
        let key = record.key.as_deref().unwrap_or_default();
        let Ok(id) = std::str::from_utf8(key) else {
            return Ok(Judged::Bad("invalid-object-id"));
        };
        if key.is_empty() || key.len() > self.limits.object_id_bytes {
            return Ok(Judged::Bad("invalid-object-id"));
        }
        let right = partition_of(key, self.limits.partitions);
        if i32::try_from(right) != Ok(record.partition) {
            return Ok(Judged::Misrouted(right));
        }
        let Some(value) = record.value.as_deref() else {
            return Ok(Judged::Bad("truncated"));
        };
        if value.len() > self.limits.record_bytes {
            return Ok(Judged::Bad("too-large"));
        }
        match wire::split(value) {
            Err(WireError::WrongMagicByte(_)) => Ok(Judged::Bad("wrong-magic-byte")),
            Err(WireError::Truncated(_)) => Ok(Judged::Bad("truncated")),
            Ok((schema, datum)) => match self.schema(schema)? {
                None => Ok(Judged::Bad("unknown-schema")),
                Some(writer) => Ok(self.decode(id, value, &writer, datum)),
            },
        }
    }

    /// Returns the schema with this id, or `None` if the registry has no usable schema with this id.
    ///
    /// # Errors
    /// The registry does not answer.
    pub fn schema(&mut self, id: u32) -> Result<Option<Arc<Schema>>> {
        if let Some(known) = self.schemas.get(&id) {
            return Ok(known.clone());
        }
        let found =
            common::avro::registry::resolve_blocking(&self.registry, &self.runtime, id)?.ok();
        self.schemas.insert(id, found.clone());
        Ok(found)
    }

    fn decode(&self, id: &str, value: &[u8], writer: &Schema, datum: &[u8]) -> Judged {
        let decoded = if writer.name == self.report.name() {
            decode(&self.report, writer, datum).and_then(|report| {
                let about = report.object_id.clone();
                let check = writer.read(datum).map_err(|_| "malformed")?;
                Ok((about, Change::Report(report, check, value.into())))
            })
        } else if writer.name == self.set_state.name() {
            decode(&self.set_state, writer, datum)
                .map(|command| (command.object_id.clone(), Change::Set(command)))
        } else if writer.name == self.clear_override.name() {
            let decoded = decode(&self.clear_override, writer, datum);
            decoded.map(|command| (command.object_id, Change::Clear))
        } else if writer.name == self.delete_object.name() {
            let decoded = decode(&self.delete_object, writer, datum);
            decoded.map(|command| (command.object_id, Change::Delete))
        } else {
            Err("unexpected-type")
        };
        match decoded {
            Err(reason) => Judged::Bad(reason),
            Ok((about, _)) if about != id => Judged::Bad("key-mismatch"),
            Ok((_, Change::Set(command)))
                if SiteAttackVerdict::named(&command.verdict).is_none() =>
            {
                Judged::Bad("unknown-verdict")
            }
            Ok((about, Change::Report(report, check, bytes))) => {
                let from_ms = report.observed_at_ms - self.limits.max_skew_ms;
                Judged::GoodFrom(from_ms, about, Change::Report(report, check, bytes))
            }
            Ok((about, change)) => Judged::Good(about, change),
        }
    }
}

fn decode<T: DeserializeOwned>(
    decoder: &Decoder<T>,
    writer: &Schema,
    datum: &[u8],
) -> Result<T, &'static str> {
    decoder.decode(writer, datum).map_err(|error| match error {
        AvroError::Unresolvable(_) => "unresolvable",
        _ => "malformed",
    })
}
