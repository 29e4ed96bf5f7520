//! Receives the body of a request into reserved memory, unpacks gzip, and estimates the memory that parsing it needs.

use std::{
    io::{self, Read as _},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody as _},
    http::{StatusCode, request::Parts},
};
use common::{
    http::{Problem, server::LARGEST_BODY},
    process::text,
};
use flate2::read::MultiGzDecoder;
use futures_util::StreamExt as _;
use mappings::{CHUNK_ITEMS, HookBody, split::values::BatchValues};

use super::{
    body_buffer::BodyBuffer,
    error::{ApiResult, overloaded},
};
use crate::{
    budget::{BytePool, FREE_BYTES, HttpBudget, Reserved},
    intake::requests::MAX_REPORTS,
};

/// Maximum size of a webhook's body in bytes. Monitors send all alerts of a storm in one body, and cannot split it.
pub(super) const MAX_HOOK_BODY_BYTES: usize = 16 << 20;
/// Maximum size of a log in a body with gzip, in bytes. Cloudflare puts up to 100,000 lines of 2 KB into one.
const MAX_UNPACKED_LOG_BYTES: usize = 256 << 20;
/// Memory for reading such a log a chunk at a time, in bytes. Most of it is for the values of the longest line.
const PACKED_LOG_MEMORY: usize = 12 * HookBody::MAX_LINE_BYTES;
/// A client must send the whole body within this time.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The unpacked body of a request.
pub(super) struct Upload {
    data: BodyBuffer,
    max_bytes: usize,
    memory: Reserved,
    /// The part of `memory` that the packed body takes, in bytes.
    packed_bytes: usize,
    /// Estimated memory for the body, its JSON values, and the reports made from them.
    pub(super) parsed_bytes: usize,
    /// Set if that memory is enough only for one value of a batch at a time.
    pub(super) needs_splitting: Option<TooLargeToParse>,
    /// Is the body still in gzip, because it is too large to be unpacked at once?
    pub(super) is_packed: bool,
}

/// Marks a request whose [`Upload::is_packed`].
#[derive(Debug, Clone, Copy)]
pub(super) struct StillPacked;

pub(super) fn too_large(max_bytes: usize) -> Problem {
    let why = format!("the body has more than {max_bytes} bytes");
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, why)
}

/// A body needs more memory than one request may have. Both are in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct TooLargeToParse {
    needed: usize,
    allowed: usize,
}

impl From<TooLargeToParse> for Problem {
    fn from(TooLargeToParse { needed, allowed }: TooLargeToParse) -> Self {
        let why = format!(
            "the body needs about {} MiB of memory, and one request may have {} MiB: \
             send fewer items at a time, or set --memory-mb to at least {}",
            needed.div_ceil(1 << 20),
            allowed >> 20,
            HttpBudget::memory_mb_for_request(needed)
        );
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, why)
    }
}

impl Upload {
    /// Reads a body. It takes memory from `pool` only for bytes that have arrived, whatever length the client announces.
    /// Parsing it may need `allowed` bytes.
    pub(super) async fn read(
        pool: &BytePool,
        allowed: usize,
        head: &Parts,
        body: Body,
    ) -> ApiResult<Self> {
        let path = head.uri.path();
        let is_hook = path.starts_with("/v1/hooks/") || path == "/api/v2/alerts";
        // A mapping makes new fields for each report, and copies the object and the agent from the query.
        let (max_bytes, report_bytes) = if is_hook {
            let query = head.uri.query().unwrap_or_default();
            (MAX_HOOK_BODY_BYTES, 2_000 + 3 * query.len())
        } else {
            (LARGEST_BODY, 700)
        };
        let mut upload = Self {
            data: BodyBuffer::default(),
            max_bytes,
            memory: pool.empty(),
            packed_bytes: 0,
            parsed_bytes: 0,
            needs_splitting: None,
            is_packed: false,
        };
        let received = tokio::time::timeout(BODY_TIMEOUT, upload.receive(body)).await;
        received.map_err(|_| {
            let why = format!("the body did not arrive within {BODY_TIMEOUT:?}");
            Problem::new(StatusCode::REQUEST_TIMEOUT, why)
        })??;
        let is_quick = upload.data.len() <= FREE_BYTES && !text::is_gzip(&upload.data);
        if is_quick {
            return upload.finish(allowed, report_bytes, is_hook);
        }
        let finished =
            tokio::task::spawn_blocking(move || upload.finish(allowed, report_bytes, is_hook))
                .await;
        finished.map_err(|error| Problem::internal(&error))?
    }

    /// Unpacks the body, and checks that parsing it takes at most `allowed` bytes of memory.
    fn finish(mut self, allowed: usize, report_bytes: usize, is_hook: bool) -> ApiResult<Self> {
        self.unpack(is_hook)?;
        if self.is_packed {
            self.parsed_bytes = self.data.len() + PACKED_LOG_MEMORY;
            return Ok(self);
        }
        self.parsed_bytes = parsed_bytes(&self.data, report_bytes);
        if self.parsed_bytes > allowed && is_hook && !text::is_utf16(&self.data) {
            self.needs_splitting = Some(TooLargeToParse {
                needed: self.parsed_bytes,
                allowed,
            });
            self.parsed_bytes = split_bytes(&self.data, report_bytes);
        }
        if self.parsed_bytes > allowed {
            return Err(TooLargeToParse {
                needed: self.parsed_bytes,
                allowed,
            }
            .into());
        }
        Ok(self)
    }

    pub(super) fn into_body(self) -> Body {
        Bytes::from_owner(self.data).into()
    }

    async fn receive(&mut self, body: Body) -> ApiResult<()> {
        let announced = body.size_hint().exact();
        let announced = announced.and_then(|bytes| usize::try_from(bytes).ok());
        let mut chunks = body.into_data_stream();
        while let Some(chunk) = chunks.next().await {
            if let Err(refused) = self.push(
                &chunk
                    .map_err(|e| Problem::bad_request(format!("the body cannot be read: {e}")))?,
                announced,
            ) {
                self.data = BodyBuffer::default();
                self.memory.resize(0);
                // Many clients read no answer before they have sent the whole body.
                while refused.status().is_server_error()
                    && let Some(Ok(_)) = chunks.next().await
                {}
                return Err(refused);
            }
        }
        Ok(())
    }

    /// Appends to the body. `total` is the length of the whole body, if it is known.
    fn push(&mut self, chunk: &[u8], total: Option<usize>) -> ApiResult<()> {
        let length = self.data.len() + chunk.len();
        if length > self.max_bytes {
            return Err(too_large(self.max_bytes));
        }
        if length > self.data.capacity() {
            let most = total.unwrap_or(usize::MAX).clamp(length, self.max_bytes);
            let capacity = length.next_power_of_two().min(most);
            if capacity > FREE_BYTES && !self.memory.resize(self.packed_bytes + capacity) {
                return Err(overloaded());
            }
            self.data.grow(capacity).map_err(|_| overloaded())?;
        }
        self.data.append(chunk);
        Ok(())
    }

    /// Undoes gzip. Clients that forget `Content-Encoding: gzip` are understood, too. The body of a hook may stay packed.
    fn unpack(&mut self, is_hook: bool) -> ApiResult<()> {
        if !text::is_gzip(&self.data) {
            return Ok(());
        }
        if is_hook && claimed_length(&self.data) > self.max_bytes / 2 {
            let length = unpacked_length(&self.data)?;
            if length > self.max_bytes {
                self.is_packed = true;
                return Ok(());
            }
        }
        let packed = std::mem::take(&mut self.data);
        self.packed_bytes = packed.capacity();
        let mut decoder = MultiGzDecoder::new(&packed[..]);
        let mut chunk = [0; 16 << 10];
        loop {
            match decoder.read(&mut chunk).map_err(damaged_gzip)? {
                0 => return Ok(()),
                length => self.push(&chunk[..length], None)?,
            }
        }
    }
}

/// The most that a body in gzip is likely to have when it is unpacked, in bytes. Its end names the length, but only of its last
/// member. Logs shrink to no less than a hundredth.
fn claimed_length(packed: &[u8]) -> usize {
    let last_member = packed.last_chunk().copied().map_or(0, u32::from_le_bytes);
    (last_member as usize).max(packed.len().saturating_mul(100))
}

/// Checks a whole body in gzip, so that none of it counts if it is damaged or too large.
fn unpacked_length(packed: &[u8]) -> ApiResult<usize> {
    let mut decoder = MultiGzDecoder::new(packed).take(MAX_UNPACKED_LOG_BYTES as u64 + 1);
    let length = io::copy(&mut decoder, &mut io::sink()).map_err(damaged_gzip)?;
    let length = usize::try_from(length).ok();
    let allowed = length.filter(|length| *length <= MAX_UNPACKED_LOG_BYTES);
    allowed.ok_or_else(|| too_large(MAX_UNPACKED_LOG_BYTES))
}

fn damaged_gzip(error: io::Error) -> Problem {
    Problem::bad_request(format!("the body is damaged gzip: {error}"))
}

/// Estimates the memory for parsing JSON, without parsing it. A value takes far more memory than its text: `{"a":0}` has
/// 7 bytes, and takes about 500. Each item that can become a report adds `report_bytes`.
fn parsed_bytes(json: &[u8], report_bytes: usize) -> usize {
    // Other encodings grow when they are decoded, and their quotes cannot be told from parts of other characters.
    let is_utf8 = str::from_utf8(json).is_ok();
    let mut objects = 0;
    let mut arrays = 0;
    let mut commas = 0;
    let mut colons = 0;
    let mut rest = json;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'"' if is_utf8 => rest = after_string(rest),
            b'{' => objects += 1,
            b'[' => arrays += 1,
            b',' => commas += 1,
            b':' => colons += usize::from(is_utf8),
            _ => {}
        }
    }
    let in_arrays = usize::saturating_sub(objects + arrays + commas, colons);
    let reports = in_arrays.max(objects).min(MAX_REPORTS + 1);
    let copies = if is_utf8 { 2 } else { 8 };
    json.len() * copies + objects * 400 + arrays * 300 + commas * 150 + reports * report_bytes
}

/// What follows the string in which `rest` begins. Each line may be parsed by itself, so an open quote must not hide the next line.
fn after_string(mut rest: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr3(b'"', b'\\', b'\n', rest) {
        match &rest[at..] {
            [b'\\', b'\n', after @ ..] => return after,
            [b'\\', _, after @ ..] => rest = after,
            _ => return &rest[at + 1..],
        }
    }
    &[]
}

/// Like [`parsed_bytes`], if the values of a batch are parsed one at a time.
fn split_bytes(json: &[u8], report_bytes: usize) -> usize {
    /// Memory that stays in use for each value until the end of the request, and for each remark in the answer.
    const VALUE_BYTES: usize = 100;
    const REMARK_BYTES: usize = 400;
    let mut values = 0;
    let mut largest = 0;
    for place in BatchValues::new(json, true) {
        values += 1;
        largest = largest.max(parsed_bytes(&json[place], 0));
    }
    let reports = values.min(CHUNK_ITEMS) * report_bytes + values.min(MAX_REPORTS) * REMARK_BYTES;
    let text_bytes = text::lossy_length(json);
    let while_parsing = text_bytes + largest + values * VALUE_BYTES + reports;
    let has_bad_bytes = text_bytes > json.len();
    if !has_bad_bytes {
        return while_parsing;
    }
    // The body is decoded into a copy, and dropped before the copy is parsed.
    let while_decoding = json.len() + text_bytes;
    while_parsing.max(while_decoding)
}

#[cfg(test)]
mod tests {
    use axum::extract::Request;

    use super::*;

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut packed = Vec::new();
        flate2::read::GzEncoder::new(plain, flate2::Compression::fast())
            .read_to_end(&mut packed)
            .unwrap();
        packed
    }

    /// The length of the unpacked body, or the status of the refusal.
    async fn read(pool: &BytePool, path: &str, body: impl Into<Body>) -> Result<usize, u16> {
        let (head, ()) = Request::post(path).body(()).unwrap().into_parts();
        let upload = Upload::read(pool, usize::MAX, &head, body.into()).await;
        let length = upload.map(|upload| upload.data.len());
        length.map_err(|problem| problem.status().as_u16())
    }

    async fn read_hook(budget: &HttpBudget, body: Vec<u8>) -> ApiResult<Upload> {
        let (head, ()) = Request::post("/v1/hooks/ids")
            .body(())
            .unwrap()
            .into_parts();
        Upload::read(
            &budget.transfers,
            budget.max_request_bytes(),
            &head,
            body.into(),
        )
        .await
    }

    #[tokio::test]
    async fn a_body_is_unpacked_within_its_limit() {
        let spaces = |length| vec![b' '; length];
        let hook = MAX_HOOK_BODY_BYTES;
        let cases = [
            ("/v1/reports", gzip(b"{}"), Ok(2)),
            ("/v1/reports", gzip(b"{}")[..12].to_vec(), Err(400)),
            ("/v1/reports", spaces(LARGEST_BODY), Ok(LARGEST_BODY)),
            ("/v1/reports", spaces(LARGEST_BODY + 1), Err(413)),
            ("/v1/reports", gzip(&spaces(LARGEST_BODY + 1)), Err(413)),
            ("/v1/hooks/grafana", spaces(hook), Ok(hook)),
            ("/api/v2/alerts", gzip(&spaces(hook)), Ok(hook)),
            ("/v1/hooks/grafana", spaces(hook + 1), Err(413)),
        ];
        // The largest body is larger than the pool of the smallest budget.
        let pool = HttpBudget::of(160).transfers;
        for (path, body, expected) in cases {
            assert_eq!(read(&pool, path, body).await, expected, "{path}");
        }
    }

    #[tokio::test]
    async fn without_free_memory_only_small_bodies_are_read() {
        let pool = HttpBudget::of(160).transfers;
        let _all = pool.reserve(usize::MAX).await;
        let large = vec![b' '; FREE_BYTES + 1];
        assert_eq!(read(&pool, "/v1/reports", "{}").await, Ok(2));
        assert_eq!(read(&pool, "/v1/reports", gzip(&large)).await, Err(503));
        assert_eq!(read(&pool, "/v1/reports", large).await, Err(503));
    }

    #[tokio::test]
    async fn the_largest_batch_of_vector_fits_the_default_memory_unless_it_is_one_value() {
        let budget = HttpBudget::of(576);
        let event = &b"{\"a\":{\"b\":[1,2,3]},\"agent\":\"caf\xe9\",\"src_ip\":\"192.0.2.1\"}"[..];
        let events = vec![event; 10_000_000 / event.len()].join(&b',');
        for (start, end, fits) in [("[", "]", true), ("{\"alerts\":[", "]}", false)] {
            let body = [start.as_bytes(), &events, end.as_bytes()].concat();
            let upload = read_hook(&budget, body).await;
            let found = upload
                .map(|upload| upload.needs_splitting.is_some())
                .map_err(|problem| problem.status().as_u16());
            assert_eq!(found, if fits { Ok(true) } else { Err(413) });
        }
    }

    #[tokio::test]
    async fn one_bad_byte_does_not_make_a_log_too_large_for_the_smallest_budget() {
        let budget = HttpBudget::of(160);
        let line = format!(
            "{:<179}\n",
            "192.0.2.1 - - [04/Jan/2027:10:00:00 +0000] \"GET / HTTP/1.1\" 200 5"
        );
        for last_byte in [b'u', 0xfc] {
            let mut log = line.repeat(60_000).into_bytes();
            log.push(last_byte);
            let upload = read_hook(&budget, log).await;
            assert!(upload.is_ok(), "{last_byte}: {:?}", upload.err());
        }
    }

    #[test]
    fn the_estimate_counts_values_outside_of_strings() {
        let extra = |json: &str| parsed_bytes(json.as_bytes(), 10_000) - 2 * json.len();
        assert_eq!(extra(r#"{"a":"[{,\"[{,","b":1}"#), 400 + 150 + 10_000);
        assert_eq!(extra("[0,0,0]"), 300 + 2 * 150 + 3 * 10_000);
        assert_eq!(extra("\"\\\n{\"a\":1}"), 400 + 10_000);
    }
}
