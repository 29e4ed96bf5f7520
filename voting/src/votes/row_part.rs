//! The parts of rows that postcard serialises.

use std::convert::Infallible;

use serde::Serialize;

use super::packed;

pub(crate) type ReadError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

pub(crate) fn append(out: &mut Vec<u8>, part: &impl Serialize) {
    postcard::to_extend(part, out).expect("plain data serialises");
}

/// Appends the length of a part, and then the part.
pub(crate) fn append_with_length(out: &mut Vec<u8>, part: &impl Serialize) {
    let mut bytes = Vec::new();
    append(&mut bytes, part);
    packed::put_bytes(out, &bytes);
}
