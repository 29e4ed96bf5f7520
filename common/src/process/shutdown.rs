//! Ends a program in an orderly way. SIGTERM and Ctrl-C cancel a token that all parts of the program watch.

use std::{
    io::Write as _,
    process::ExitCode,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use signal_hook::consts::SIGHUP;
use tokio::runtime::Runtime;

use crate::process::output;

pub use tokio_util::sync::CancellationToken as Shutdown;

/// Runs `service` until it returns, logs its error, and ends the process. `service` gets the token of [`on_signal`].
pub fn run(service: impl AsyncFnOnce(Shutdown) -> anyhow::Result<()>) -> ! {
    let result = Runtime::new().context("no runtime").and_then(|runtime| {
        let result = runtime.block_on(async {
            let shutdown = on_signal().context("signal handlers")?;
            service(shutdown).await
        });
        // Do not wait for threads that are blocked in a call to a broker.
        runtime.shutdown_background();
        result
    });
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    };
    exit(code)
}

/// Ends the process without running destructors. If a disk or a broker does not answer, a thread can still be in a call
/// of RocksDB or librdkafka. Destructors would free the memory that it uses.
pub fn exit(code: ExitCode) -> ! {
    let failed = code != ExitCode::SUCCESS;
    // This fails only if the reader has closed the output.
    drop(std::io::stdout().flush());
    output::flush();
    signal_hook::low_level::exit(i32::from(failed))
}

/// Returns a future that waits until the terminal of this program is closed (SIGHUP). If the program was started with
/// `nohup`, the future waits forever. Call this before [`on_signal`], because `nohup` cannot be recognised afterwards.
/// Meant for programs that a person starts, and ends with Ctrl-C.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn on_hang_up() -> std::io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let is_ignored = ignores_hang_ups();
    let mut hang_ups = signal(SignalKind::hangup())?;
    Ok(async move {
        if is_ignored {
            std::future::pending::<()>().await;
        }
        hang_ups.recv().await;
    })
}

/// Keeps SIGHUP from ending a service while it reads its settings, before [`on_signal`]. `systemctl reload` sends it.
pub fn survive_hang_ups() {
    // If this fails, so does `on_signal`, which says why.
    let flag = Arc::new(AtomicBool::new(false));
    drop(signal_hook::flag::register(SIGHUP, flag));
}

/// Was the program started with `nohup`? Always `false` on systems other than Linux.
fn ignores_hang_ups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut lines = status.lines();
    let ignored = lines.find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok());
    // Bit 0 is signal 1, which is SIGHUP.
    ignored.is_some_and(|signals| signals & 1 == 1)
}

/// Some programs send the same signal twice at once, for example `timeout`. After the first signal, others are ignored for
/// this time.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

/// Returns a token that SIGTERM and SIGINT cancel. A later such signal ends the process at once. SIGHUP is only logged,
/// because by convention it asks a service to read its files again, not to end.
///
/// # Errors
/// A signal handler cannot be installed.
pub fn on_signal() -> std::io::Result<Shutdown> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    let shutdown = Shutdown::new();
    let token = shutdown.clone();
    tokio::spawn(async move {
        let mut first: Option<Instant> = None;
        loop {
            let name = tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
                _ = hang_up.recv() => {
                    tracing::info!("SIGHUP: the program goes on");
                    continue;
                }
            };
            match first {
                None => {
                    tracing::info!("{name}: shutting down");
                    first = Some(Instant::now());
                    token.cancel();
                }
                Some(first) if first.elapsed() < DUPLICATE_SIGNAL_WINDOW => {}
                Some(_) => {
                    tracing::warn!("{name} again: leaving without finishing");
                    std::process::exit(130);
                }
            }
        }
    });
    Ok(shutdown)
}
