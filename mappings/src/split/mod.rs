//! The first stage: cuts bytes into chunks, and text into JSON values and lines.

pub(crate) mod chunks;
pub(super) mod document;
pub(super) mod paths;
pub(crate) mod pattern;
pub(crate) mod values;
