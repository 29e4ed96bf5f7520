//! Tests with scenarios and processors that use only the public interface.

mod decisions;
mod services;
mod timers;
pub(crate) mod voting;
