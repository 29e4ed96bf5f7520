//! Many tools read each number of JSON as a double, which has 53 bits. So an export has a larger integer as `{"int64":"…"}`.

use std::io::{self, Write};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{
    Serializer, Value,
    ser::{CompactFormatter, Formatter},
};

const KEY: &str = "int64";
const MAX_EXACT: u64 = 1 << 53;

#[derive(Default)]
struct ExactIntegers {
    /// An integer that is the key of a map is written as text anyway.
    is_in_key: bool,
}

impl Formatter for ExactIntegers {
    fn write_u64<W: ?Sized + Write>(&mut self, out: &mut W, value: u64) -> io::Result<()> {
        match self.is_in_key || value <= MAX_EXACT {
            true => CompactFormatter.write_u64(out, value),
            false => write!(out, r#"{{"{KEY}":"{value}"}}"#),
        }
    }

    fn write_i64<W: ?Sized + Write>(&mut self, out: &mut W, value: i64) -> io::Result<()> {
        match self.is_in_key || value.unsigned_abs() <= MAX_EXACT {
            true => CompactFormatter.write_i64(out, value),
            false => write!(out, r#"{{"{KEY}":"{value}"}}"#),
        }
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        self.is_in_key = true;
        CompactFormatter.begin_object_key(out, first)
    }

    fn end_object_key<W: ?Sized + Write>(&mut self, _: &mut W) -> io::Result<()> {
        self.is_in_key = false;
        Ok(())
    }
}

pub(super) fn write(out: &mut Vec<u8>, value: &impl Serialize) -> serde_json::Result<()> {
    value.serialize(&mut Serializer::with_formatter(
        out,
        ExactIntegers::default(),
    ))
}

pub(super) fn read<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    if !text.contains(KEY) {
        return serde_json::from_str(text);
    }
    let mut value = serde_json::from_str(text)?;
    unwrap_integers(&mut value);
    serde_json::from_value(value)
}

fn unwrap_integers(value: &mut Value) {
    match value {
        Value::Array(all) => all.iter_mut().for_each(unwrap_integers),
        Value::Object(all) => match all.get(KEY).and_then(|text| text.as_str()?.parse().ok()) {
            Some(number) if all.len() == 1 => *value = Value::Number(number),
            _ => all.values_mut().for_each(unwrap_integers),
        },
        _ => {}
    }
}

#[test]
fn only_integers_beyond_a_double_are_text() {
    let value = (
        MAX_EXACT,
        i64::MIN,
        std::collections::BTreeMap::from([(u64::MAX, MAX_EXACT + 1)]),
    );
    let expected = r#"[9007199254740992,{"int64":"-9223372036854775808"},{"18446744073709551615":{"int64":"9007199254740993"}}]"#;
    let mut text = Vec::new();
    write(&mut text, &value).unwrap();
    assert_eq!(text, expected.as_bytes());
    assert_eq!(value, read(expected).unwrap());
}
