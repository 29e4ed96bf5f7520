//! Runs end-to-end tests, and waits for conditions.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow};
use test_servers::Servers;
use tokio::sync::OnceCell;

use crate::Application;

/// Time limit for conditions that are normally met at once. It is long enough for a busy machine. A test that checks a
/// speed needs its own limit.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(30);

/// Time limit for a single check.
const LOOK: Duration = Duration::from_secs(15);

/// Calls `look` until it succeeds, and returns its value. `what` describes the condition.
///
/// # Errors
/// `look` did not succeed within `patience`. The error contains `what` and the last error of `look`.
pub async fn eventually<T>(
    what: &str,
    patience: Duration,
    mut look: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    let mut last: Option<Error> = None;
    loop {
        // Each call of `look` ends at the deadline at the latest, but gets at least `POLL`.
        let left = patience.saturating_sub(started.elapsed()).max(POLL);
        match tokio::time::timeout(left.min(LOOK), look()).await {
            Ok(Ok(seen)) => return Ok(seen),
            Ok(Err(error)) => last = Some(error),
            Err(_) => {
                let open = "the look did not end";
                last = Some(last.map_or_else(|| anyhow!(open), |seen| seen.context(open)));
            }
        }
        if started.elapsed() >= patience {
            let last = last.unwrap_or_else(|| anyhow!("nothing"));
            return Err(anyhow!(
                "not seen within {patience:?}: {what}; last seen: {last:#}"
            ));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Calls `look` until `wanted` accepts its value, and returns this value. `what` describes the condition.
///
/// # Errors
/// No value was accepted within `patience`. The error contains `what` and the last value.
pub async fn until<T: Debug>(
    what: &str,
    patience: Duration,
    mut look: impl AsyncFnMut() -> Result<T>,
    wanted: impl Fn(&T) -> bool,
) -> Result<T> {
    eventually(what, patience, async || {
        let value = look().await?;
        if wanted(&value) {
            Ok(value)
        } else {
            Err(anyhow!("{value:?}"))
        }
    })
    .await
}

/// Kafka and the schema registry for all tests of this process. If the environment names existing servers, these are
/// used. Otherwise, they are started, and end with the process.
///
/// # Errors
/// A server cannot be downloaded, or does not start.
pub async fn shared_servers() -> Result<&'static Servers> {
    static SERVERS: OnceCell<Servers> = OnceCell::const_new();
    SERVERS.get_or_try_init(Servers::acquire).await
}

/// Runs a test with a new application on the shared servers. `name` is the first part of the application id.
///
/// # Errors
/// Fails like [`run_test_with`].
pub async fn run_test(
    name: &str,
    test: impl AsyncFnOnce(&Application) -> Result<()>,
) -> Result<()> {
    run_test_with(Application::on(name, shared_servers().await?)?, test).await
}

/// Runs a test with this application.
///
/// # Errors
/// The test has failed. The error contains the end of each log, and the application's folder is kept.
pub async fn run_test_with(
    mut app: Application,
    test: impl AsyncFnOnce(&Application) -> Result<()>,
) -> Result<()> {
    let told = test(&app).await;
    told.map_err(|error| {
        app.keep();
        error.context(format!("test {}\n{}", app.id(), app.tails()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_returns_what_was_awaited() {
        let mut looks = 0;
        let look = async || {
            looks += 1;
            Ok(looks)
        };
        let seen = until("three looks", TIMEOUT, look, |n| *n == 3).await;
        assert_eq!(seen.unwrap(), 3);
    }

    #[tokio::test]
    async fn waiting_in_vain_says_for_what_and_what_was_there() {
        let patience = Duration::from_millis(5);
        let look = async || Ok("a cat");
        let error = until("a dog", patience, look, |v| *v == "a dog").await;
        assert_eq!(
            error.unwrap_err().to_string(),
            "not seen within 5ms: a dog; last seen: \"a cat\""
        );
        let error = eventually("an end", patience, std::future::pending::<Result<()>>).await;
        assert_eq!(
            error.unwrap_err().to_string(),
            "not seen within 5ms: an end; last seen: the look did not end"
        );
    }
}
