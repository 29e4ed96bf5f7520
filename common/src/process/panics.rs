//! Ends the process when a task or a thread panics, so that it is started again. Otherwise the program would look
//! healthy while a part of it is missing.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    cell::Cell,
    future::poll_fn,
    panic::{self, AssertUnwindSafe},
    pin::pin,
    task::Poll,
    thread,
};

use crate::process::output;

thread_local! {
    /// Is this thread within [`catch`]?
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// From now on, each panic is logged, and ends the process with exit code 101, unless it happens within [`catch`] or
/// [`catch_async`]. This replaces the panic hook of the whole process, so only a `main` should call it.
pub fn end_the_process() {
    panic::set_hook(Box::new(|panic| {
        let trace = Backtrace::capture();
        let thread = thread::current();
        let mut told = format!(
            "thread {} {panic}",
            thread.name().unwrap_or("without a name")
        )
        .replace('\n', " ");
        if trace.status() == BacktraceStatus::Captured {
            told = format!("{told}\n{trace}");
        }
        if tracing::enabled!(tracing::Level::ERROR) {
            tracing::error!("{told}");
        } else {
            output::complain(told);
        }
        if !IS_CAUGHT.get() {
            output::flush();
            signal_hook::low_level::exit(101);
        }
    }));
}

/// Runs `work`, whose panic does not end the process. After a panic, the caller must repair or discard what `work` has
/// changed.
///
/// # Errors
/// Returns the payload of the panic.
pub fn catch<T>(work: impl FnOnce() -> T) -> thread::Result<T> {
    let was_caught = IS_CAUGHT.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CAUGHT.set(was_caught);
    result
}

/// Like [`catch`], for a future. Does not cover the tasks that it spawns.
///
/// # Errors
/// Returns the payload of the panic.
pub async fn catch_async<T>(work: impl Future<Output = T>) -> thread::Result<T> {
    let mut work = pin!(work);
    poll_fn(|context| match catch(|| work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::{env, process::Command};

    use super::*;

    /// Starts itself in a second process, which has the hook.
    #[tokio::test]
    async fn only_a_panic_that_is_not_caught_ends_the_process() {
        if env::var_os("WITH_PANIC_HOOK").is_some() {
            end_the_process();
            assert!(catch(|| panic!("first")).is_err());
            assert!(catch_async(async { panic!("second") }).await.is_err());
            return drop(tokio::spawn(async { panic!("third") }).await);
        }
        let mut again = Command::new(env::current_exe().unwrap());
        let ended = again
            .arg("only_a_panic_that")
            .env("WITH_PANIC_HOOK", "1")
            .output()
            .unwrap();
        assert_eq!(ended.status.code(), Some(101), "{ended:?}");
        assert!(
            String::from_utf8_lossy(&ended.stderr).contains("third"),
            "{ended:?}"
        );
    }
}
