//! Writes single values in Avro's binary encoding, for code that encodes a record field by field.

/// Appends an integer in zigzag encoding. Avro uses it for `long`, `int`, the index of an enum symbol or a union
/// branch, and the number of items in a block of an array.
#[inline]
pub fn long(out: &mut Vec<u8>, number: i64) {
    let bits = ((number << 1) ^ (number >> 63)).cast_unsigned();
    match u8::try_from(bits) {
        Ok(byte @ ..0x80) => out.push(byte),
        _ => longer(out, bits),
    }
}

/// Appends seven bits in each byte, the lowest first. The highest bit of a byte says that another one follows.
#[inline]
fn longer(out: &mut Vec<u8>, mut bits: u64) {
    if bits >> 56 == 0 {
        // Spreads the bits over eight bytes at once, which is several times faster than a loop. A time takes six bytes.
        let fours = bits & 0x0fff_ffff | (bits & 0x00ff_ffff_f000_0000) << 4;
        let pairs = fours & 0x0000_3fff_0000_3fff | (fours & 0x0fff_c000_0fff_c000) << 2;
        let sevens = pairs & 0x007f_007f_007f_007f | (pairs & 0x3f80_3f80_3f80_3f80) << 1;
        let unused = sevens.leading_zeros() / 8;
        let goes_on = 0x0080_8080_8080_8080 >> (8 * unused);
        out.extend_from_slice(&(sevens | goes_on).to_le_bytes());
        return out.truncate(out.len() - unused as usize);
    }
    while bits >= 0x80 {
        out.push((bits & 0x7f) as u8 | 0x80);
        bits >>= 7;
    }
    out.push((bits & 0x7f) as u8);
}

/// Appends the length of a string or of bytes. The content must follow.
pub fn length(out: &mut Vec<u8>, length: usize) {
    long(out, i64::try_from(length).unwrap_or(i64::MAX));
}

/// Appends a `string`. The bytes must be UTF-8.
#[inline]
pub fn text(out: &mut Vec<u8>, text: &[u8]) {
    length(out, text.len());
    out.extend_from_slice(text);
}

/// Appends a value of a union with two branches, of which the first is null.
pub fn optional<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    match value {
        None => long(out, 0),
        Some(value) => {
            long(out, 1);
            put(out, value);
        }
    }
}

/// A value that appends itself in Avro's binary encoding. This is several times faster than serde.
pub trait Put {
    /// Appends the value.
    fn put(&self, out: &mut Vec<u8>);
}

impl Put for i64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        long(out, *self);
    }
}

impl Put for f64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.to_le_bytes());
    }
}

impl Put for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
}

impl Put for str {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        text(out, self.as_bytes());
    }
}

impl Put for String {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_str().put(out);
    }
}

impl<T: Put + ?Sized> Put for &T {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        (**self).put(out);
    }
}

impl<T: Put> Put for Option<T> {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        optional(out, self.as_ref(), |out, value| value.put(out));
    }
}

impl<T: Put> Put for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        // One block has all items, and an empty block ends the array.
        if !self.is_empty() {
            length(out, self.len());
            self.iter().for_each(|item| item.put(out));
        }
        length(out, 0);
    }
}

/// Implements [`Put`] for a struct. Name its fields in the order of the schema; the compiler refuses an incomplete list.
macro_rules! record {
    ($record:ident: $($field:ident),*) => {
        impl $crate::avro::put::Put for $record {
            fn put(&self, out: &mut Vec<u8>) {
                let Self { $($field),* } = self;
                $($crate::avro::put::Put::put($field, out);)*
            }
        }
    };
}

/// Implements [`Put`] for enums whose variants have the order of the schema's symbols.
macro_rules! enums {
    ($($name:ident),*) => {$(
        impl $crate::avro::put::Put for $name {
            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                $crate::avro::put::long(out, *self as i64);
            }
        }
    )*};
}

pub(crate) use {enums, record};

#[cfg(test)]
mod tests {
    use apache_avro::{Schema, types::Value, writer::datum::GenericDatumWriter};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn writes_what_the_library_writes(
            number in prop_oneof![any::<i64>(), -200..200_i64, (any::<i64>(), 0..64).prop_map(|(n, bits)| n >> bits)],
            string in ".{0,100}",
            maybe in proptest::option::of(any::<i64>()),
        ) {
            let schema = Schema::parse_str(
                r#"{"type": "record", "name": "All", "fields": [
                    {"name": "number", "type": "long"},
                    {"name": "text", "type": "string"},
                    {"name": "maybe", "type": ["null", "long"]}
                ]}"#,
            )
            .unwrap();
            let branch = match maybe {
                None => Value::Union(0, Box::new(Value::Null)),
                Some(number) => Value::Union(1, Box::new(Value::Long(number))),
            };
            let value = Value::Record(vec![
                ("number".into(), Value::Long(number)),
                ("text".into(), Value::String(string.clone())),
                ("maybe".into(), branch),
            ]);
            let writer = GenericDatumWriter::builder(&schema).build().unwrap();
            let expected = writer.write_value_to_vec(value).unwrap();
            let mut out = Vec::new();
            long(&mut out, number);
            text(&mut out, string.as_bytes());
            optional(&mut out, maybe, long);
            prop_assert_eq!(out, expected);
        }
    }
}
