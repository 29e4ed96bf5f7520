//! The first stage: cuts bytes into chunks, and text into JSON values and lines.

pub mod chunks;
pub(super) mod document;
pub(super) mod paths;
pub mod pattern;
pub mod values;
