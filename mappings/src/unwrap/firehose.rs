//! The records of Amazon Data Firehose.

use std::io::Read as _;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use common::process::text::is_gzip;
use flate2::read::MultiGzDecoder;

use super::texts;
use crate::split::document::NodeRef;

/// Maximum size of an unpacked record of Firehose, in bytes. CloudWatch puts about 1 MB into one.
pub(crate) const MAX_RECORD_BYTES: usize = 4 << 20;

pub(super) fn records(value: NodeRef<'_>) -> Option<Vec<&str>> {
    texts(value, "records", "data")
}

/// Does `body` seem to have a record in gzip, so that it is larger than it looks?
pub fn has_packed_record(body: &str) -> bool {
    /// The first bytes of gzip, in Base64.
    const GZIP: &str = "\"H4sI";
    body.contains(GZIP)
}

/// The text in a record of Firehose, which is in Base64, and in gzip if it comes from CloudWatch.
pub(crate) fn decode_record(data: &str) -> Result<String, String> {
    let mut bytes = STANDARD
        .decode(data)
        .map_err(|error| format!("a record is not Base64: {error}"))?;
    if is_gzip(&bytes) {
        let packed = std::mem::take(&mut bytes);
        MultiGzDecoder::new(&packed[..])
            .take(MAX_RECORD_BYTES as u64 + 1)
            .read_to_end(&mut bytes)
            .map_err(|error| format!("a record is damaged gzip: {error}"))?;
    }
    if bytes.len() > MAX_RECORD_BYTES {
        return Err(format!("a record has more than {MAX_RECORD_BYTES} bytes"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
