//! Reads journals in which the address of a webhook is its whole URL. That URL can be a secret, so today's address is a hash.

use std::collections::HashMap;

use anyhow::Result;

use super::{PositionsMetadata, RECIPIENT, decode, encode};
use crate::{
    policy::{TrackedObject, recipient::Recipient},
    routing::Receiver,
};

/// Moves the rows of such webhooks to their addresses. Returns the records that do the same in the topic.
pub(super) fn remove_urls(
    rows: &mut HashMap<String, Vec<u8>>,
) -> Result<Vec<(String, Option<Vec<u8>>)>> {
    let mut records = Vec::new();
    for old_key in Vec::from_iter(rows.keys().cloned()) {
        if let Some(to) = old_key.strip_prefix(RECIPIENT).and_then(webhook_of)
            && let Some(value) = rows.remove(&old_key)
        {
            let key = RECIPIENT.to_owned() + &to.address();
            // Encoding the row again drops the secrets in its notice.
            let row: Recipient = decode(&key, &value)?.row;
            let value = encode(&row, PositionsMetadata::default())?;
            rows.insert(key.clone(), value.clone());
            records.extend([(key, Some(value)), (old_key, None)]);
        }
    }
    Ok(records)
}

/// Replaces the URLs among the recipients of an object. The policy writes each object again after its start.
pub(super) fn remove_urls_from(object: &mut TrackedObject) {
    for (address, _) in &mut object.told {
        if let Some(webhook) = webhook_of(address) {
            *address = webhook.address();
        }
    }
}

/// `None` unless `address` is a whole URL.
fn webhook_of(address: &str) -> Option<Receiver> {
    address.contains("://").then(|| address.parse().ok())?
}
