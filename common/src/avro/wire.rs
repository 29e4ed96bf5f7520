//! The Confluent wire format, in which values are written to Kafka: a zero byte, the schema id in four bytes
//! (big-endian), then the Avro datum.
//!
//! Source: <https://docs.confluent.io/platform/current/schema-registry/fundamentals/serdes-develop/index.html#wire-format>

/// First byte of each value in this format.
pub const MAGIC: u8 = 0;
/// Number of bytes before the Avro datum.
pub const HEADER_LEN: usize = 5;

/// Why a value is not in the Confluent wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The first byte is not [`MAGIC`].
    #[error("first byte is {0:#04x}, not 0x00: this is not the Confluent wire format")]
    WrongMagicByte(u8),
    /// Fewer than [`HEADER_LEN`] bytes.
    #[error("{0} bytes are too few for the 5 bytes of magic and schema id")]
    Truncated(usize),
}

/// Splits a value into its schema id and its Avro datum.
///
/// # Errors
/// The value has fewer than [`HEADER_LEN`] bytes, or its first byte is not [`MAGIC`].
pub fn split(value: &[u8]) -> Result<(u32, &[u8]), WireError> {
    match value {
        [MAGIC, a, b, c, d, datum @ ..] => Ok((u32::from_be_bytes([*a, *b, *c, *d]), datum)),
        [first, ..] if *first != MAGIC => Err(WireError::WrongMagicByte(*first)),
        short => Err(WireError::Truncated(short.len())),
    }
}

/// The header in which Confluent's serializers can name the schema. The value is then only the Avro datum.
pub const SCHEMA_HEADER: &str = "__value_schema_id";
/// The name under which a dead letter keeps the [`SCHEMA_HEADER`] of its original record.
pub const ORIGINAL_SCHEMA_HEADER: &str = "source.__value_schema_id";

/// How a record names its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SchemaRef {
    /// By its id in the registry.
    Id(u32),
    /// By its GUID, which Confluent's registry has since version 8.
    Guid(u128),
}

impl std::fmt::Display for SchemaRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Guid(guid) => uuid::Uuid::from_u128(*guid).fmt(f),
        }
    }
}

impl SchemaRef {
    /// Reads the value of [`SCHEMA_HEADER`]: a zero byte and an id, or the byte 1 and a GUID.
    #[must_use]
    pub fn of_header(value: &[u8]) -> Option<Self> {
        match value.split_first()? {
            (&MAGIC, id) => Some(Self::Id(u32::from_be_bytes(*id.first_chunk()?))),
            (1, guid) => Some(Self::Guid(u128::from_be_bytes(*guid.first_chunk()?))),
            _ => None,
        }
    }
}

/// Initial capacity of a buffer for a value. Most values fit, for example a state with the votes of three agents.
const USUAL_BYTES: usize = 192;

/// Returns a new buffer with the header for the schema `schema_id`. The caller appends the datum.
#[must_use]
pub fn header(schema_id: u32) -> Vec<u8> {
    let mut value = Vec::with_capacity(USUAL_BYTES);
    put_header(&mut value, schema_id);
    value
}

/// Appends the header for the schema `schema_id`.
pub fn put_header(out: &mut Vec<u8>, schema_id: u32) {
    out.push(MAGIC);
    out.extend_from_slice(&schema_id.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_what_header_starts() {
        let mut value = header(0x0102_0304);
        value.extend_from_slice(b"datum");
        assert_eq!(split(&value), Ok((0x0102_0304, &b"datum"[..])));
    }

    #[test]
    fn names_what_is_wrong() {
        let cases: [(&[u8], WireError); 4] = [
            (b"", WireError::Truncated(0)),
            (&[0], WireError::Truncated(1)),
            (&[0, 0, 0, 1], WireError::Truncated(4)),
            (b"{\"json\":1}", WireError::WrongMagicByte(b'{')),
        ];
        for (value, error) in cases {
            assert_eq!(split(value), Err(error), "{value:?}");
        }
    }
}
