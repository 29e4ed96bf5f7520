//! Records of the topics that the state service writes, and how their values are decoded.

use std::sync::Once;

use crate::{
    avro::{
        AvroError, Decoder, Schema,
        registry::{Registry, RegistryError, block_on_lookup},
        wire::{self, SchemaRef, WireError},
    },
    kafka::{native, tick},
    schema::legacy::stored_forms,
};
use rdkafka::{Message, message::BorrowedMessage};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

/// A record of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicRecord {
    /// Name of the topic from which the record was read.
    pub topic: String,
    /// Partition from which the record was read.
    pub partition: i32,
    /// Offset of the record in its partition.
    pub offset: i64,
    /// Timestamp, in ms since 1970.
    pub timestamp_ms: Option<i64>,
    /// Key of the record, byte for byte.
    pub key: Option<Vec<u8>>,
    /// Value; `None` is a tombstone: in the states topic, the object was deleted.
    pub value: Option<Vec<u8>>,
}

impl TopicRecord {
    /// A copy of `message`.
    #[must_use]
    pub fn of(message: &impl Message) -> Self {
        Self {
            topic: message.topic().to_owned(),
            partition: message.partition(),
            offset: message.offset(),
            timestamp_ms: message.timestamp().to_millis(),
            key: message.key().map(<[u8]>::to_vec),
            value: message.payload().map(<[u8]>::to_vec),
        }
    }

    /// Like [`Self::of`]. If a header names a known schema, the value gets its frame. A tick gets its value.
    /// Blocks, and needs a tokio runtime.
    ///
    /// # Errors
    /// The registry does not answer for ten seconds.
    pub fn framed(message: &BorrowedMessage<'_>, registry: &Registry) -> anyhow::Result<Self> {
        let mut record = Self::of(message);
        if record.value.is_none() {
            record.value = tick::value_of(message).map(<[u8]>::to_vec);
        }
        let header = native::last_header(message, wire::SCHEMA_HEADER);
        if let (Some(schema), Some(datum)) =
            (header.and_then(SchemaRef::of_header), &mut record.value)
        {
            add_frame(datum, schema, registry)?;
        }
        Ok(record)
    }
}

/// Puts the frame in front of `datum`, if the registry knows its `schema`. Blocks, and needs a tokio runtime.
///
/// # Errors
/// The registry does not answer for ten seconds.
pub fn add_frame(
    datum: &mut Vec<u8>,
    schema: SchemaRef,
    registry: &Registry,
) -> anyhow::Result<()> {
    let id = match schema {
        SchemaRef::Id(id) => Some(id),
        SchemaRef::Guid(guid) => {
            block_on_lookup(&Handle::current(), || registry.resolve_guid(guid))?.ok()
        }
    };
    if let Some(id) = id {
        datum.splice(..0, wire::header(id));
    }
    Ok(())
}

/// Why a value could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecodeError {
    /// The value can never be decoded. Has one of the [`REASONS`], and a sentence with the details.
    Undecodable(&'static str, String),
    /// The registry does not answer. A later attempt may succeed.
    Unavailable(String),
}

impl From<RegistryError> for DecodeError {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Unavailable(why) | RegistryError::Refused(why) => Self::Unavailable(why),
            unknown @ RegistryError::Unknown { .. } => {
                Self::Undecodable("unknown-schema", unknown.to_string())
            }
        }
    }
}

/// Reasons of [`DecodeError::Undecodable`].
pub const REASONS: [&str; 5] = [
    "wrong-magic-byte",
    "truncated",
    "unknown-schema",
    "unexpected-type",
    "malformed",
];

/// Decodes values of any schema that resolves to the schema of `T`.
#[derive(Debug)]
pub struct ValueDecoder<T> {
    decoder: Decoder<T>,
    registry: Registry,
    /// The schemas that are tried if the registry has none, or that of another record, for the id of a value.
    own: Vec<Schema>,
}

impl<T: DeserializeOwned> ValueDecoder<T> {
    /// A reader for `schema`, which is the schema of `T`. It looks other schemas up in `registry`.
    ///
    /// # Errors
    /// The schema is invalid, which is a bug.
    pub fn new(schema: &str, registry: Registry) -> anyhow::Result<Self> {
        Ok(Self {
            decoder: Decoder::new(schema)?,
            registry,
            own: Vec::new(),
        })
    }

    /// Like [`Self::new`], but also tries `schema` itself if the registry has lost the schema of a value.
    ///
    /// # Errors
    /// The schema is invalid, which is a bug.
    pub fn with_fallback(schema: &str, registry: Registry) -> anyhow::Result<Self> {
        Ok(Self {
            own: stored_forms(schema)?,
            ..Self::new(schema, registry)?
        })
    }

    /// Decodes `value`, which must be in the Confluent wire format. Asks the registry for its schema if that is not in
    /// the cache.
    ///
    /// # Errors
    /// A retry can succeed after [`DecodeError::Unavailable`], but not after [`DecodeError::Undecodable`].
    pub async fn read(&self, value: &[u8]) -> Result<T, DecodeError> {
        let (id, datum) = wire::split(value).map_err(|error| {
            let reason = match error {
                WireError::WrongMagicByte(_) => "wrong-magic-byte",
                WireError::Truncated(_) => "truncated",
            };
            DecodeError::Undecodable(reason, error.to_string())
        })?;
        let read = self.by_registry(id, datum).await;
        // A registry that has lost its schemas does not know the id, or has given it to another schema. Other bytes are
        // hardly ever a complete datum of our own schema.
        if let Err(DecodeError::Undecodable(_, why)) = &read
            && let Some(value) = self.by_own_schema(datum)
        {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    id,
                    "the registry seems to have lost its schemas, so records are read with the built-in one; restore \
                     the registry, because other consumers need it: {why}"
                );
            });
            return Ok(value);
        }
        read
    }

    fn by_own_schema(&self, datum: &[u8]) -> Option<T> {
        let mut forms = self.own.iter();
        forms.find_map(|own| self.decoder.decode(own, datum).ok())
    }

    async fn by_registry(&self, id: u32, datum: &[u8]) -> Result<T, DecodeError> {
        let writer = self.registry.resolve(id).await?;
        if writer.name != self.decoder.name() {
            let detail = format!("{} is not {}", writer.name, self.decoder.name());
            return Err(DecodeError::Undecodable("unexpected-type", detail));
        }
        self.decoder.decode(&writer, datum).map_err(|error| {
            let reason = match error {
                AvroError::Unresolvable(_) => "unexpected-type",
                _ => "malformed",
            };
            DecodeError::Undecodable(reason, error.to_string())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        avro::Encoder,
        schema::{CLEAR_OVERRIDE, ClearOverride, Evidence, ObjectState, SET_STATE, STATE},
    };

    fn command() -> ClearOverride {
        ClearOverride {
            object_id: "shop.example.com".to_owned(),
            operator: Some("ann".to_owned()),
            issued_at_ms: 1_769_860_800_000,
        }
    }

    /// A reader that has cached its own schema with id 1, and another schema with id 2. Its registry does not answer.
    fn reader() -> ValueDecoder<ClearOverride> {
        let registry = Registry::new(&crate::avro::registry::RegistryArgs {
            schema_registry_url: "http://127.0.0.1:9".to_owned(),
            schema_registry_user: None,
            schema_registry_password: None,
            schema_registry_password_file: None,
            schema_registry_ca_file: None,
        })
        .unwrap();
        registry.remember(1, CLEAR_OVERRIDE).unwrap();
        registry.remember(2, SET_STATE).unwrap();
        ValueDecoder::new(CLEAR_OVERRIDE, registry).unwrap()
    }

    fn encoded() -> Vec<u8> {
        let schema = Schema::parse(1, CLEAR_OVERRIDE).unwrap();
        Encoder::new(schema.into()).encode(&command()).unwrap()
    }

    #[tokio::test]
    async fn reads_a_value() {
        assert_eq!(reader().read(&encoded()).await, Ok(command()));
    }

    #[tokio::test]
    async fn a_state_is_read_although_the_registry_has_lost_its_schema() {
        let state: ObjectState = serde_json::from_value(serde_json::json!({
            "object_id": "shop", "scenario": "site-attack", "verdict": "CLEAR", "basis": "VOTES", "cause": "VOTE",
            "since_ms": 1, "version": 1, "votes": [],
        }))
        .unwrap();
        let reader = ValueDecoder::<ObjectState>::with_fallback(STATE, reader().registry).unwrap();
        // The first id belongs to another schema now, and no registry has the second one.
        for id in [2, u32::MAX] {
            let encoder = Encoder::new(Schema::parse(id, STATE).unwrap().into());
            let value = encoder.encode(&state).unwrap();
            assert_eq!(reader.read(&value).await.as_ref(), Ok(&state));
            // A state may end before its last four fields.
            let old = &value[..value.len() - 4];
            assert_eq!(reader.read(old).await.as_ref(), Ok(&state));
            let cut = reader.read(&old[..old.len() - 1]).await;
            assert!(matches!(cut, Err(DecodeError::Undecodable(..))), "{cut:?}");
        }
    }

    #[tokio::test]
    async fn evidence_is_read_without_a_registry_with_and_without_an_exact_rate() {
        let mut state: ObjectState = serde_json::from_value(serde_json::json!({
            "object_id": "shop", "scenario": "site-attack", "verdict": "CLEAR", "basis": "VOTES", "cause": "VOTE",
            "since_ms": 1, "version": 1, "votes": [], "why": "a text after the evidence",
        }))
        .unwrap();
        let reader = ValueDecoder::<ObjectState>::with_fallback(STATE, reader().registry).unwrap();
        for (form, rate) in stored_forms(STATE).unwrap().into_iter().zip([0.85, 900.0]) {
            state.evidence = Some(Evidence::new(None, Some(rate)));
            let mut value = Encoder::new(form.into()).encode(&state).unwrap();
            value[4] = 2;
            assert_eq!(reader.read(&value).await.as_ref(), Ok(&state));
        }
    }

    #[tokio::test]
    async fn says_why_there_is_none() {
        let mut cut = encoded();
        cut.truncate(20);
        let mut other = encoded();
        other[4] = 2;
        let cases: [(&[u8], &str); 5] = [
            (b"", "truncated"),
            (b"\0\0\0", "truncated"),
            (b"{}", "wrong-magic-byte"),
            (&cut, "malformed"),
            (&other, "unexpected-type"),
        ];
        for (value, expected) in cases {
            match reader().read(value).await {
                Err(DecodeError::Undecodable(reason, _)) => {
                    assert_eq!(reason, expected, "{value:?}");
                }
                other => panic!("{value:?}: {other:?}"),
            }
        }
    }
}
