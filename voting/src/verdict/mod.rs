//! Which verdict follows?

mod grace;
mod hold;
pub mod missing_voters;
