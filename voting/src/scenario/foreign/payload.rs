//! Removes what serializers put around the content of a record, and names the formats that are not read.

use std::{borrow::Cow, sync::Arc};

use common::{
    avro::{Schema, wire},
    process::text,
};
use serde::Deserialize;
use serde_json::value::RawValue;
use streams::task::processor::{Reason, Rejected};

/// The content of a record.
#[derive(Debug)]
pub enum Payload<'v> {
    /// JSON, or a line of a log. It is empty if there is no content.
    Text {
        /// Without the registry's prefix and the envelope of Kafka Connect.
        text: Cow<'v, str>,
        /// Were bytes replaced, because they are not UTF-8?
        has_bad_bytes: bool,
    },
    /// Avro from the registry.
    Avro {
        /// The schema of the writer.
        schema: &'v Schema,
        /// The bytes after the registry's prefix.
        datum: &'v [u8],
    },
}

impl<'v> Payload<'v> {
    pub(super) fn of(
        value: &'v [u8],
        schema: Option<&'v Result<Arc<Schema>, String>>,
    ) -> Result<Self, Rejected> {
        match (wire::split(value), schema) {
            (_, Some(Err(why))) => Err(Rejected::new(Reason::UnknownSchema, why)),
            (Ok((_, datum)), Some(Ok(schema))) => Ok(Self::Avro { schema, datum }),
            (Ok((_, json)), None) => Self::of_text(json),
            (Err(why), _) if value.first() == Some(&wire::MAGIC) => {
                Err(Rejected::new(Reason::Truncated, why.to_string()))
            }
            (Err(_), _) => Self::of_text(value),
        }
    }

    fn of_text(bytes: &'v [u8]) -> Result<Self, Rejected> {
        if let Some(format) = unread_format(bytes) {
            let why = format!("the value is {format}: write JSON, or Avro with Confluent's prefix");
            return Err(Rejected::new(Reason::WrongMagicByte, why));
        }
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        Ok(match str::from_utf8(bytes) {
            Ok(text) => Self::Text {
                text: without_envelope(text),
                has_bad_bytes: false,
            },
            Err(_) => Self::Text {
                text: without_envelope(&String::from_utf8_lossy(bytes))
                    .into_owned()
                    .into(),
                has_bad_bytes: true,
            },
        })
    }
}

/// The name of the format of a value that is not text.
fn unread_format(value: &[u8]) -> Option<&'static str> {
    /// Protobuf has a control character in the tag or the length of nearly each field.
    fn is_control(byte: &u8) -> bool {
        byte.is_ascii_control() && !b"\t\n\r\x1b".contains(byte)
    }
    Some(match value {
        [] | [b'{', ..] => return None,
        // A version, a kind of compression, and the id of a schema in 16 bytes.
        [3, 0 | 5, rest @ ..] if rest.len() >= 16 => {
            "in the format of the AWS Glue Schema Registry"
        }
        [b'O', b'b', b'j', 1, ..] => "an Avro container file",
        [0xc3, 1, ..] => "Avro in single-object encoding",
        _ if text::is_gzip(value) => "compressed with gzip",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "UTF-16",
        [0x80..=0x9f | 0xde | 0xdf, ..] => "binary, probably MessagePack",
        _ if value.iter().any(is_control) => "binary, such as Protobuf or Avro without a prefix",
        _ => return None,
    })
}

/// What the `JsonConverter` of Kafka Connect writes by default.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'j> {
    #[serde(rename = "schema", deserialize_with = "Option::deserialize")]
    _schema: Option<ConnectSchema>,
    #[serde(borrow)]
    payload: &'j RawValue,
}

#[derive(Deserialize)]
struct ConnectSchema {
    #[serde(rename = "type")]
    _kind: String,
}

/// A connector that reads lines puts each into the envelope as a string.
fn without_envelope(json: &str) -> Cow<'_, str> {
    let Some(envelope) = envelope_of(json) else {
        return json.into();
    };
    let payload = envelope.payload.get();
    match serde_json::from_str::<Option<String>>(payload) {
        Ok(line) => line.unwrap_or_default().into(),
        Err(_) => payload.into(),
    }
}

fn envelope_of(json: &str) -> Option<Envelope<'_>> {
    let fields = json
        .trim_ascii_start()
        .strip_prefix('{')?
        .trim_ascii_start();
    // Most records are no envelopes, and must not be parsed twice.
    let may_be_one = fields.starts_with(r#""schema""#) || fields.starts_with(r#""payload""#);
    may_be_one.then(|| serde_json::from_str(json).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(value: &[u8]) -> String {
        match Payload::of(value, None) {
            Ok(Payload::Text { text, .. }) => text.into_owned(),
            Ok(Payload::Avro { .. }) => unreachable!("there is no schema"),
            Err(rejected) => rejected.detail,
        }
    }

    #[test]
    fn json_is_found_after_a_prefix_and_in_an_envelope() {
        let cases: [&[u8]; 6] = [
            br#"{"a":1}"#,
            b"\xef\xbb\xbf{\"a\":1}",
            b"\0\0\0\0\x07{\"a\":1}",
            br#"{"schema":{"type":"struct","fields":[]},"payload":{"a":1}}"#,
            br#" { "payload": {"a":1}, "schema": null }"#,
            br#"{"schema":{"type":"string"},"payload":"{\"a\":1}"}"#,
        ];
        for value in cases {
            assert_eq!(content(value), r#"{"a":1}"#, "{}", value.escape_ascii());
        }
        assert_eq!(content(br#"{"schema":null,"payload":null}"#), "");
    }

    #[test]
    fn other_text_stays_as_it_is() {
        for text in [
            r#"{"payload":"AAEC"}"#,
            r#"{"schema":"2.0","payload":{"a":1}}"#,
            r#"{"schema":{"type":"struct"},"payload":{"a":1},"host":"web-1"}"#,
            "Jan 31 sshd: \x1b[31mfailed\x1b[0m\tlogin\r\n",
        ] {
            assert_eq!(content(text.as_bytes()), text);
        }
    }

    #[test]
    fn a_format_that_is_not_read_is_named() {
        let cases: [(&[u8], &str); 8] = [
            (b"\x03\x000123456789abcdef{\"a\":1}", "AWS Glue"),
            (b"\x0a\x05web-1\x10\x03", "Protobuf"),
            (b"\x81\xa1a\x01", "MessagePack"),
            (b"\x1f\x8b\x08\0", "gzip"),
            (b"Obj\x01\x04", "container file"),
            (b"\xc3\x01abcdefgh", "single-object"),
            (b"\xff\xfe{\0}\0", "UTF-16"),
            (b"\0\0\0", "too few"),
        ];
        for (value, name) in cases {
            assert!(content(value).contains(name), "{}", content(value));
        }
    }
}
