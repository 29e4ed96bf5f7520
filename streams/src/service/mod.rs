//! Services that do not vote: a [`Processor`] with a name, settings and a schema.
//!
//! `state_service::processor::main` hosts such a service in the same way as a scenario. `engine::testing::ProcessorDriver` tests it
//! without a broker. The services `domain-attacks` and `agent-monitor` are examples.
//!
//! # Stores
//!
//! | data | where | API |
//! |---|---|---|
//! | one value for each object | [`Context::objects`] | get, list, set, delete |
//! | any number of auxiliary rows for each object | [`Context::stores`] | none |
//!
//! Both are committed with the outputs, restored from the changelog, and exported.

use serde::{Serialize, de::DeserializeOwned};

pub use crate::store::StoreError;
pub use crate::task::{
    epoch::Outputs,
    objects::{Entry, Objects},
    processor::{Context, Event, Failure, Processor, Reason, Record, Rejected, Value},
    raw::RawRecord,
    stores::{NamedStore, NamedStores, StoreRows},
    timers::Timers,
};
pub use common::avro::Encoder;

#[doc(hidden)]
pub mod hosted;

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

    /// Called before an operator sets or deletes a value. It can change the new value, update the object's named stores, or
    /// refuse. Afterwards, the value and its timer are replaced, and the value or a tombstone is published. A deletion also
    /// removes the object's rows from all named stores.
    ///
    /// ```
    /// use engine::{clap, serde::{Deserialize, Serialize}, service::*, testing::ProcessorDriver};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// #[serde(crate = "engine::serde")]
    /// struct Quota { calls: i64 }
    /// impl JsonValue for Quota {}
    ///
    /// struct Quotas;
    /// # #[derive(Debug, Clone, clap::Args)]
    /// # struct Settings {}
    /// # impl Processor for Quotas {
    /// #     type Value = Quota;
    /// #     fn process(&mut self, _: Event<'_>, _: &mut Context<'_, Quota>) -> Result<(), Failure> { Ok(()) }
    /// # }
    ///
    /// impl Service for Quotas {
    /// #   const NAME: &'static str = "quotas";
    /// #   const VALUE_SCHEMA: &'static str = r#"{"type": "record", "name": "Quota", "fields": [{"name": "calls", "type": "long"}]}"#;
    /// #   type Settings = Settings;
    /// #   fn new(_: &Settings, _: Encoder<Quota>) -> Self { Self }
    ///     fn on_write(&mut self, write: Write<'_, Quota>, _: &mut Context<'_, Quota>) -> Result<(), Failure> {
    ///         if write.value.is_some_and(|quota| quota.calls < 0) {
    ///             return Err(Rejected::new(Reason::Refused, "a quota cannot be negative").into());
    ///         }
    ///         Ok(())
    ///     }
    ///
    ///     fn is_published(quota: &Quota) -> bool {
    ///         quota.calls > 0
    ///     }
    /// }
    ///
    /// let mut driver = ProcessorDriver::<Quotas>::of_service(Settings {}, 0);
    /// assert!(driver.set("ann", &Quota { calls: -1 }).is_err());
    /// driver.set("ann", &Quota { calls: 7 }).unwrap();
    /// driver.set("ann", &Quota { calls: 0 }).unwrap();
    /// driver.delete("ann").unwrap();
    /// let published = driver.outputs::<Quota>().into_iter().map(|(_, quota)| quota.is_some());
    /// assert!(published.eq([true, false, false]) && driver.value("ann").is_none());
    /// ```
    ///
    /// # Errors
    /// With [`Failure::Rejected`], the command becomes a dead letter, and a client that waits gets status 422.
    fn on_write(
        &mut self,
        _write: Write<'_, Self::Value>,
        _task: &mut Context<'_, Self::Value>,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Is this value published when an operator has set it? If not, a tombstone is. Override this if the output topic has only
    /// some values, such as alarms. [`Self::on_write`] has an example.
    fn is_published(_value: &Self::Value) -> bool {
        true
    }
}

/// An operator's `PUT` or `DELETE`. [`Service::on_write`] has an example.
#[non_exhaustive]
#[derive(Debug)]
pub struct Write<'a, V> {
    /// The id of the object.
    pub key: &'a str,
    /// The new value; `None` for a deletion.
    pub value: Option<&'a mut V>,
    /// The operator's login, or the name that the request gives.
    pub operator: Option<&'a str>,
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

    fn from_json(json: &str) -> Result<Self, String> {
        let mut unknown = None;
        let mut text = serde_json::Deserializer::from_str(json);
        let value = serde_ignored::deserialize(&mut text, |field| {
            // An answer of the API has this field too, so that a client can send it back.
            let field = Some(field.to_string()).filter(|field| field != "object_id");
            unknown = unknown.take().or(field);
        });
        let value = value.and_then(|value| text.end().map(|()| value));
        match unknown {
            Some(field) => Err(format!("the value has no field `{field}`")),
            None => value.map_err(|error| error.to_string()),
        }
    }
}

/// Panics if JSON cannot represent the type, for example a map whose keys are structs. The first test of a service
/// detects that.
fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("JSON can represent the value")
}
