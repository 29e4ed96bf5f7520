//! Writes any datum as JSON text, without building a tree of its values.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor},
};

use super::{AvroError, Schema};

impl Schema {
    /// A whole datum as JSON. A union is the value of its branch, bytes are in Base64, and a number that is infinite or NaN is null.
    ///
    /// # Errors
    /// The bytes are not a datum of this schema.
    pub fn to_json_text(&self, datum: &[u8]) -> Result<String, AvroError> {
        let (schema, datum) = self.branch(datum);
        let JsonText(json) = schema.read_nested(datum)?;
        String::from_utf8(json).map_err(|error| AvroError::Malformed(error.to_string()))
    }
}

struct JsonText(Vec<u8>);

impl JsonText {
    fn write<E: de::Error>(&mut self, value: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(&mut self.0, &value).map_err(E::custom)
    }

    /// Ends a list or an object. Each of its elements is followed by a comma.
    fn close(&mut self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.push(bracket);
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        /// Enough for the usual record of a sensor.
        const USUAL_BYTES: usize = 1_024;
        let mut text = Self(Vec::with_capacity(USUAL_BYTES));
        from.deserialize_any(&mut text)?;
        Ok(text)
    }
}

impl<'de> DeserializeSeed<'de> for &mut JsonText {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut JsonText {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.write(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.write(value)
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<(), E> {
        self.write(value)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<(), E> {
        self.write(value)
    }

    fn visit_f32<E: de::Error>(self, value: f32) -> Result<(), E> {
        self.write(value)
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<(), E> {
        self.write(value)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.write(text)
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<(), E> {
        self.write(STANDARD.encode(bytes))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while list.next_element_seed(&mut *self)?.is_some() {
            self.0.push(b',');
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        while map.next_key_seed(&mut *self)?.is_some() {
            self.0.push(b':');
            map.next_value_seed(&mut *self)?;
            self.0.push(b',');
        }
        self.close(b'}');
        Ok(())
    }
}

#[test]
fn each_type_of_avro_becomes_json() {
    use serde_json::json;

    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2});
    let inner =
        json!({"type": "record", "name": "Inner", "fields": [{"name": "n", "type": "int"}]});
    let duration = json!({"type": "fixed", "name": "D", "size": 12, "logicalType": "duration"});
    #[rustfmt::skip]
    let cases: [(_, &[u8], _); 11] = [
        (json!(["null", "string"]), b"\x02\x04\",", r#""\",""#),
        (json!(["null", inner, "long"]), b"\x02\x0e", r#"{"n":7}"#),
        (json!("bytes"), b"\x04\xff\x00", r#""/wA=""#),
        (json!("boolean"), b"\x01", "true"),
        (json!("float"), &0.1_f32.to_le_bytes(), "0.1"),
        (json!("double"), &f64::NAN.to_le_bytes(), "null"),
        (decimal, b"\x04\x04\xd2", r#""12.34""#),
        (duration, b"\x01\0\0\0\x02\0\0\0\x03\0\0\0", r#"{"months":1,"days":2,"milliseconds":3}"#),
        (json!({"type": "enum", "name": "E", "symbols": ["A", "B"]}), b"\x02", r#""B""#),
        (json!({"type": "array", "items": "long"}), b"\x04\x02\x04\x00", "[1,2]"),
        (json!({"type": "map", "values": "long"}), b"\x00", "{}"),
    ];
    for (kind, datum, expected) in cases {
        let schema =
            json!({"type": "record", "name": "R", "fields": [{"name": "a", "type": kind}]});
        let schema = Schema::parse(1, &schema.to_string()).unwrap();
        assert_eq!(
            schema.to_json_text(datum).unwrap(),
            format!(r#"{{"a":{expected}}}"#)
        );
        assert!(schema.to_json_text(&datum[..datum.len() - 1]).is_err());
    }
}
