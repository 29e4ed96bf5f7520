//! Notices that the certificates of the Kafka clients were renewed.
//!
//! librdkafka reads certificates only when it creates a client. A client that has outlived its certificate cannot open
//! another connection, although the file has a new one. Only a new start replaces all clients.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    process::Command,
    sync::OnceLock,
    time::{Duration, Instant},
};

use crate::process::{output, shutdown::Shutdown};
use anyhow::Context as _;
use openssl::x509::X509;
use parking_lot::Mutex;
use rdkafka::{ClientConfig, producer::BaseProducer};

/// The settings that name files with certificates.
const SETTINGS: [&str; 3] = [
    "ssl.certificate.location",
    "ssl.keystore.location",
    "ssl.ca.location",
];

/// What the first client with certificates has read.
static FIRST: OnceLock<Loaded> = OnceLock::new();
/// Until when TLS counts as failing.
static FAILS_UNTIL: Mutex<Option<Instant>> = Mutex::new(None);
/// The advice that was logged last.
static LOGGED: Mutex<String> = Mutex::new(String::new());

struct Loaded {
    /// The settings of the client, without its brokers.
    offline: ClientConfig,
    /// The path and the content of each file.
    files: Vec<(String, Vec<u8>)>,
}

/// Runs `service` until `shutdown`. If its [certificates for Kafka are outdated](outdated), stops it, and
/// starts the program again with the same process id and arguments. Only a `main` should call this.
///
/// # Errors
/// Returns the error of `service`, or why the program cannot start again.
pub async fn restart_on_renewal(
    shutdown: Shutdown,
    service: impl AsyncFnOnce(Shutdown) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // Ask now, because the path is unknown once an upgrade has replaced the file.
    let program = std::env::current_exe();
    let stop = shutdown.child_token();
    let mut running = Box::pin(service(stop.clone()));
    tokio::select! {
        ended = &mut running => return ended,
        () = outdated() => {}
    }
    tracing::warn!(target: "common::process::shutdown", "starting again, to use the renewed certificates for Kafka");
    stop.cancel();
    match running.await {
        ended if shutdown.is_cancelled() => return ended,
        Err(error) => tracing::warn!(target: "common::process::shutdown", "{error:#}"),
        Ok(()) => {}
    }
    output::flush();
    let failed = program.map(|program| {
        Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec()
    });
    Err(failed.unwrap_or_else(|error| error)).context("cannot start the program again")
}

/// Waits until TLS to a broker has failed while the files have other certificates than at the start. The program must
/// then start again to use them.
pub async fn outdated() {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let fails = FAILS_UNTIL
            .lock()
            .is_some_and(|until| Instant::now() < until);
        if fails && let Ok((true, _)) = tokio::task::spawn_blocking(advise).await {
            return;
        }
    }
}

/// Remembers the certificates that a new client with these settings reads.
pub(super) fn remember(config: &ClientConfig) {
    let mut paths = SETTINGS.iter().filter_map(|key| config.get(key)).peekable();
    if paths.peek().is_some() {
        let files = paths.filter_map(|path| Some((path.to_owned(), fs::read(path).ok()?)));
        FIRST.get_or_init(|| Loaded {
            offline: config.clone().remove("bootstrap.servers").clone(),
            files: files.collect(),
        });
    }
}

/// Records that TLS to a broker counts as failing `until` this time. Returns what an operator should do about it.
pub(super) fn failed(until: Instant) -> String {
    *FAILS_UNTIL.lock() = Some(until);
    advise().1
}

/// Like [`examine`], and logs the advice if it is new.
fn advise() -> (bool, String) {
    let (is_renewed, advice) = examine();
    let advice = format!("TLS to Kafka fails, {advice}");
    if std::mem::replace(&mut *LOGGED.lock(), advice.clone()) != advice {
        tracing::warn!("{advice}");
    }
    (is_renewed, advice)
}

/// Returns whether the files have new certificates that a client can use, and what to do.
fn examine() -> (bool, String) {
    let Some(Loaded { offline, files }) = FIRST.get().filter(|first| !first.files.is_empty())
    else {
        return (
            false,
            "check the certificates in the settings ssl.*".to_owned(),
        );
    };
    let is_renewed = |(path, old): &&(String, Vec<u8>)| fs::read(path).is_ok_and(|new| new != *old);
    if let Some((path, _)) = files.iter().find(is_renewed) {
        // A program would not start with a half-written file, or with a new certificate and the old key.
        return match offline.create::<BaseProducer>() {
            Ok(_) => (
                true,
                format!("the program must start again to use the renewed certificate {path}"),
            ),
            Err(error) => (
                false,
                format!("repair the renewed certificate {path} or its key ({error})"),
            ),
        };
    }
    let named = files
        .iter()
        .map(|(path, content)| match X509::from_pem(content) {
            Ok(certificate) => format!("{path} (valid until {})", certificate.not_after()),
            Err(_) => path.clone(),
        });
    let named = named.collect::<Vec<_>>().join(" and ");
    (false, format!("check or renew the certificates in {named}"))
}
