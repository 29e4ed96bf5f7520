//! How a [tick](crate::schema::TICK) is stored in the reports topic.
//!
//! It has no value, so that the deserializers of other consumers pass it. Its content is in a header, which our readers take for
//! the value.

use std::ffi::CStr;

use rdkafka::{Message as _, message::BorrowedMessage};

use super::native;

/// No object can have this id.
pub const KEY: &[u8] = b".";
pub const HEADER: &str = "shared-state.tick";
pub const C_HEADER: &CStr = c"shared-state.tick";

/// The value of a message, or the content of a tick.
pub(super) fn value_of<'m>(message: &'m BorrowedMessage<'_>) -> Option<&'m [u8]> {
    match message.payload() {
        None if message.key() == Some(KEY) => native::last_header(message, HEADER),
        value => value,
    }
}
