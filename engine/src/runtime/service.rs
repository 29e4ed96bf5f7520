//! Services that do not vote: a [`Processor`] with a name, settings and a schema.
//!
//! `state_service::processor::main` hosts such a service in the same way as a scenario. [`ProcessorDriver`] tests it
//! without a broker. The service `agent-monitor` is an example.
//!
//! [`ProcessorDriver`]: crate::testing::ProcessorDriver

use serde::{Serialize, de::DeserializeOwned};

pub use crate::runtime::task::processor::{
    Context, Event, Failure, Processor, Reason, Record, Rejected, Value,
};
pub use common::avro::Encoder;

/// A processor that the state service can host. The API shows each value as JSON: with the fields that [`Serialize`]
/// writes, and with the key as `object_id`.
pub trait Service: Processor<Value: Serialize> {
    /// Default application id, and so the first part of the topic names.
    const NAME: &'static str;
    /// Avro schema of the values, for the output topic.
    const VALUE_SCHEMA: &'static str;
    /// The settings, which are command-line flags.
    type Settings: clap::Args + Clone + std::fmt::Debug + Send + Sync + 'static;

    /// Creates the processor of one partition. `values` encodes values for [`Context::outputs`].
    fn new(settings: &Self::Settings, values: Encoder<Self::Value>) -> Self;
}

/// A value that is stored as JSON. It needs no code for its layout, but is slower than a type that implements [`Value`]
/// itself.
///
/// Rows that are already stored do not have fields that are added later. So mark new fields with `#[serde(default)]`.
/// Floating-point numbers must be finite, because JSON cannot represent infinity and NaN.
pub trait JsonValue: Serialize + DeserializeOwned + Send + 'static {
    /// When the value's timer is due, in ms since 1970; `None` if it has no timer. It must be the timer that the
    /// processor has set with [`Context::timers`].
    fn timer_ms(&self) -> Option<i64> {
        None
    }
}

impl<T: JsonValue> Value for T {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(json(self));
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(bytes).map_err(|e| e.to_string())
    }

    fn timer_ms(row: &[u8]) -> Option<i64> {
        JsonValue::timer_ms(&<Self as Value>::decode(row).ok()?)
    }

    fn heap_bytes(&self) -> usize {
        json(self).len()
    }
}

/// Panics if JSON cannot represent the type, for example a map whose keys are structs. The first test of a service
/// detects that.
fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("JSON can represent the value")
}
