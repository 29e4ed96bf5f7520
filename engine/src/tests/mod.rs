//! Tests with scenarios and processors that use only the public interface.

mod decisions;
mod timers;
pub(crate) mod voting;
