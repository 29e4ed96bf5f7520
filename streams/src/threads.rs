//! Starts the threads of an instance.

use std::thread::{Builder, JoinHandle};

use anyhow::Context as _;

/// Starts a thread. Its `name` appears in `top` and in panic messages.
pub(crate) fn spawn_thread(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> anyhow::Result<JoinHandle<()>> {
    let started = Builder::new().name(name.into()).spawn(work);
    started.with_context(|| format!("cannot start the thread {name:?}"))
}
