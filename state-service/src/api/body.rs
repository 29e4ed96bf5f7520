//! Reads the body of a request: a JSON object, in any encoding in which programs save text, also with gzip.

use std::io::Read as _;

use axum::{
    Json,
    body::{Bytes, HttpBody as _},
    extract::{FromRequest, Request},
    http::{HeaderMap, StatusCode, header},
};
use common::{
    http::{
        Problem,
        server::{self, LARGEST_BODY},
    },
    process::text,
};
use flate2::read::MultiGzDecoder;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum size of a webhook's body in bytes. Monitors send all alerts of a storm in one body, and cannot split it.
const MAX_HOOK_BODY_BYTES: usize = 16 << 20;
/// Maximum number of JSON values in a webhook's body. A parsed value takes about 100 bytes, however short its text is.
/// This many also fit into an ordinary body.
const MAX_VALUES: usize = LARGEST_BODY / 2;
/// Limits how many bodies that may exceed [`LARGEST_BODY`] are in memory at a time.
static LARGE_BODIES: Semaphore = Semaphore::const_new(2);
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The JSON object in the body of a request.
#[derive(Debug)]
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let (head, body) = request.into_parts();
        let bytes = Bytes::from_request(Request::from_parts(head.clone(), body), state).await;
        let bytes = bytes.map_err(|e| Problem::new(e.status(), e.body_text()))?;
        let text = decode(&head.headers, unpack(&head.headers, bytes, LARGEST_BODY)?)?;
        // serde would take the items of an array for the fields, in their order.
        if text.trim_start().starts_with('[') {
            let why = "the body is an array, but must be an object: {\"name\": \"value\"}";
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, why));
        }
        let request = Request::from_parts(head, text.into());
        let Json(object) = Json::from_request(request, state)
            .await
            .map_err(|e| Problem::new(e.status(), e.body_text()))?;
        Ok(Self(object))
    }
}

/// The body of a request as text. Any `Content-Type` is accepted, because some tools send none.
#[derive(Debug)]
pub(crate) struct TextBody(pub(crate) String);

impl<S: Send + Sync> FromRequest<S> for TextBody {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let headers = request.headers().clone();
        refuse_forms(&headers)?;
        let bytes = Bytes::from_request(request, state).await;
        let bytes = bytes.map_err(|e| Problem::new(e.status(), e.body_text()))?;
        decode(&headers, unpack(&headers, bytes, LARGEST_BODY)?).map(Self)
    }
}

/// Whether requests to this path have a [`HookBody`], which must not be read in advance.
pub(super) fn is_for_hook(path: &str) -> bool {
    path.starts_with("/v1/hooks/") || path == "/api/v2/alerts"
}

/// The body of a webhook. It is like [`TextBody`], but may be larger. Keep it for as long as its parsed content.
#[derive(Debug)]
pub(crate) struct HookBody {
    text: String,
    _permit: Option<SemaphorePermit<'static>>,
}

impl<S: Send + Sync> FromRequest<S> for HookBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        refuse_forms(request.headers())?;
        let size = request.body().size_hint().upper();
        let mut permit = None;
        if size.is_none_or(|size| size > LARGEST_BODY as u64) {
            permit = LARGE_BODIES.acquire().await.ok();
        }
        let request = server::read_body_up_to(MAX_HOOK_BODY_BYTES, request).await?;
        let (head, body) = request.into_parts();
        let bytes = axum::body::to_bytes(body, MAX_HOOK_BODY_BYTES).await;
        let bytes = bytes.map_err(|error| Problem::internal(&error))?;
        if permit.is_none() && bytes.starts_with(&GZIP_MAGIC) {
            permit = LARGE_BODIES.acquire().await.ok();
        }
        let plain = unpack(&head.headers, bytes, MAX_HOOK_BODY_BYTES)?;
        Ok(Self {
            text: decode(&head.headers, plain)?,
            _permit: permit,
        })
    }
}

impl HookBody {
    pub(crate) fn parse(&self) -> Result<Value, Problem> {
        // Each value in a list or an object follows one of these. Those within strings only make the estimate higher.
        let marks = || {
            self.text
                .bytes()
                .filter(|b| matches!(b, b',' | b'[' | b'{'))
        };
        if self.text.len() > LARGEST_BODY && marks().count() > MAX_VALUES {
            let why =
                format!("the body has more than {MAX_VALUES} values: send fewer alerts at a time");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, why));
        }
        serde_json::from_str(&self.text).map_err(not_json)
    }
}

pub(super) fn not_json(error: serde_json::Error) -> Problem {
    Problem::bad_request(format!("the body is not JSON: {error}"))
}

/// A page of another site may post a form or plain text without asking. For JSON, the browser asks first.
fn refuse_forms(headers: &HeaderMap) -> Result<(), Problem> {
    let kind = value(headers, header::CONTENT_TYPE);
    let is_json = kind.split(';').next().unwrap_or_default().ends_with("json");
    if headers.contains_key(header::ORIGIN) && !is_json {
        let why = "a browser must send Content-Type: application/json";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    Ok(())
}

/// The value of a header in lower case; empty if it is missing.
fn value(headers: &HeaderMap, name: header::HeaderName) -> String {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().trim().to_ascii_lowercase()
}

/// Undoes the compression of a body. Clients that forget `Content-Encoding: gzip` are understood, too.
fn unpack(headers: &HeaderMap, body: Bytes, max_bytes: usize) -> Result<Vec<u8>, Problem> {
    if !body.starts_with(&GZIP_MAGIC) {
        let encoding = value(headers, header::CONTENT_ENCODING);
        if ["br", "compress", "deflate", "snappy", "zstd"].contains(&encoding.as_str())
            && str::from_utf8(&body).is_err()
        {
            let why = format!(
                "Content-Encoding {encoding} is not supported: send gzip, or do not compress the body"
            );
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
        }
        return Ok(body.into());
    }
    let mut plain = Vec::new();
    let read = MultiGzDecoder::new(&body[..])
        .take(max_bytes as u64 + 1)
        .read_to_end(&mut plain);
    read.map_err(|error| Problem::bad_request(format!("the body is damaged gzip: {error}")))?;
    if plain.len() > max_bytes {
        let why = format!("the unpacked body has more than {max_bytes} bytes");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, why));
    }
    Ok(plain)
}

/// Decodes UTF-8 or UTF-16. Only a body that is neither is read in the charset that `Content-Type` names, because many
/// clients name ISO-8859-1 and send UTF-8.
fn decode(headers: &HeaderMap, body: Vec<u8>) -> Result<String, Problem> {
    /// The characters of the bytes 0x80 to 0x9f in Windows-1252. All other bytes are their own code points.
    const WINDOWS: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
    if text::is_utf16(&body) || str::from_utf8(&body).is_ok() {
        return text::decode(body)
            .map_err(|_| Problem::bad_request("the body is damaged UTF-16: send UTF-8"));
    }
    let kind = value(headers, header::CONTENT_TYPE);
    let charset = kind
        .split(';')
        .find_map(|part| part.trim().strip_prefix("charset="));
    match charset.map(|name| name.trim_matches('"')) {
        // Browsers read ISO-8859-1 as Windows-1252, too.
        Some("iso-8859-1" | "latin1" | "windows-1252" | "cp1252") => {
            let special = |byte: u8| WINDOWS.chars().nth(usize::from(byte.checked_sub(0x80)?));
            Ok(body
                .into_iter()
                .map(|byte| special(byte).unwrap_or(char::from(byte)))
                .collect())
        }
        _ => Err(Problem::bad_request(
            "the body is not UTF-8: send UTF-8, or add `; charset=windows-1252` to Content-Type if that is its charset",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use axum::{http::header::CONTENT_TYPE, response::IntoResponse as _};

    use super::*;

    #[tokio::test]
    async fn a_body_is_an_object_in_any_encoding() {
        let read = async |bytes: Vec<u8>, kind: &str| {
            let request = Request::builder().header(CONTENT_TYPE, kind);
            let request = request.body(bytes.into()).unwrap();
            let body = JsonBody::<BTreeMap<String, u8>>::from_request(request, &()).await;
            match body {
                Ok(JsonBody(object)) => Ok(object.into_iter().collect::<Vec<_>>()),
                Err(problem) => Err(problem.into_response().status().as_u16()),
            }
        };
        let json = "application/json";
        let text = "{\"a\": 1}\r\n";
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [0xff, 0xfe].into_iter().chain(utf16).collect(),
        ] {
            assert_eq!(read(bytes, json).await, Ok(vec![("a".to_owned(), 1)]));
        }
        for (wrong, kind, status) in [
            ("[1]", json, 422),
            ("{\"a\": -1}", json, 422),
            ("{", json, 400),
            ("", json, 400),
            (text, "text/plain", 415),
        ] {
            assert_eq!(read(wrong.into(), kind).await, Err(status), "{wrong}");
        }
        assert_eq!(read(b"{\"Z\xfc\": 1}".to_vec(), json).await, Err(400));
        let named = read(
            b"{\"Z\xfc\x80\x9f\": 1}".to_vec(),
            "application/json; charset=\"ISO-8859-1\"",
        )
        .await;
        assert_eq!(named, Ok(vec![("Zü€Ÿ".to_owned(), 1)]));
    }

    #[tokio::test]
    async fn a_hook_takes_a_large_body_with_few_values() {
        let text = |bytes: usize| format!("\"{}\"", "x".repeat(bytes - 2));
        for (body, expected) in [
            (text(LARGEST_BODY), Ok(false)),
            (text(MAX_HOOK_BODY_BYTES), Ok(true)),
            (text(MAX_HOOK_BODY_BYTES + 1), Err(413)),
            (format!("[{}0]", "0,".repeat(MAX_VALUES)), Err(413)),
            ("{".to_owned(), Err(400)),
        ] {
            let body = HookBody::from_request(Request::new(body.into()), &()).await;
            let has_permit = body.and_then(|body| {
                body.parse()?;
                Ok(LARGE_BODIES.available_permits() < 2)
            });
            assert_eq!(
                has_permit.map_err(|problem| problem.status().as_u16()),
                expected
            );
        }
    }

    #[test]
    fn a_body_is_unpacked_within_the_limit() {
        let gzip = |plain: &[u8]| {
            let mut packed = Vec::new();
            flate2::read::GzEncoder::new(plain, flate2::Compression::fast())
                .read_to_end(&mut packed)
                .unwrap();
            packed
        };
        let cases = [
            ("gzip", gzip(b"{}"), Ok(b"{}".to_vec())),
            ("identity", gzip(b"{}"), Ok(b"{}".to_vec())),
            // Some clients put the charset into this header.
            ("utf-8", b"{}".to_vec(), Ok(b"{}".to_vec())),
            ("gzip", gzip(b"{}")[..12].to_vec(), Err(400)),
            ("gzip", gzip(&vec![b' '; LARGEST_BODY + 1]), Err(413)),
            ("zstd", vec![0x28, 0xb5, 0x2f, 0xfd], Err(415)),
        ];
        for (encoding, body, expected) in cases {
            let headers =
                HeaderMap::from_iter([(header::CONTENT_ENCODING, encoding.parse().unwrap())]);
            let found = unpack(&headers, body.into(), LARGEST_BODY)
                .map_err(|problem| problem.into_response().status().as_u16());
            assert_eq!(found, expected, "{encoding}");
        }
    }
}
