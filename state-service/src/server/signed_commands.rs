//! Agrees on the time from which commands need the signature of an instance.
//!
//! Earlier commands were accepted without one, and must count in a replay, too. So the manifest keeps that time, and the
//! processor compares it with the time of each command in the log.

use std::time::Duration;

use anyhow::Result;
use common::process::time::now_ms;
use streams::instance::query::Query;
use tokio::time::sleep;
use voting::agents::signatures::Keyring;

use super::manifest::ManifestStore;

/// Time between two attempts.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time is this far ahead, in ms. Until then, each instance reads it, and one that cannot sign finishes its last requests.
const NOTICE_MS: i64 = 30_000;

/// Sets the time in `keys`, once this instance has a token. Never returns.
pub(super) async fn agree(keys: &Keyring, manifests: ManifestStore<'_>, query: &Query) {
    while keys.read().commands_from_ms.is_none() {
        sleep(POLL_INTERVAL).await;
        let has_token = !keys.read().instances.is_empty();
        // Without Kafka, an attempt would block a thread, and so delay the end of the process.
        if !has_token || !query.is_connected() {
            continue;
        }
        match read_or_propose(manifests).await {
            Ok(from_ms) => keys.write().commands_from_ms = from_ms,
            Err(error) => {
                tracing::warn!(
                    "cannot store from when commands need a signature, retrying: {error:#}"
                );
            }
        }
    }
    std::future::pending::<()>().await;
}

/// Returns the time in the manifest. If there is none, writes one. Another instance may overwrite that, so only a later read
/// confirms it.
async fn read_or_propose(manifests: ManifestStore<'_>) -> Result<Option<i64>> {
    let mut manifest = manifests.read_existing().await?;
    manifest.check_complete()?;
    let stored = manifest.signed_commands_from_ms;
    if stored.is_none() {
        manifest.signed_commands_from_ms = Some(now_ms() + NOTICE_MS);
        manifests.write(&manifest).await?;
        tracing::info!(
            "all instances sign their commands, so others are rejected in {} s",
            NOTICE_MS / 1_000
        );
    }
    Ok(stored)
}
