//! Decodes the body of a request: a JSON object, in any encoding in which programs save text. [`upload`](super::upload)
//! has received and unpacked it.

use std::borrow::Cow;

use axum::{
    Json,
    body::{Body, Bytes},
    extract::{FromRequest, Request},
    http::{HeaderMap, StatusCode, header},
};
use common::{http::Problem, process::text};
use serde::de::DeserializeOwned;

use super::upload::{StillPacked, TooLargeToParse};

/// Valid UTF-8. Unlike a `String`, it can stay in the [memory that the body arrived in](super::body_buffer).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Text(Bytes);

impl Text {
    pub(super) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("`decode` has checked it")
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

/// The JSON object in the body of a request.
#[derive(Debug)]
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let (head, body) = request.into_parts();
        let (text, has_bad_bytes) = read_text(&head.headers, body).await?;
        if has_bad_bytes {
            return Err(Problem::bad_request(
                "the body is not UTF-8: send UTF-8, or add `; charset=windows-1252` to Content-Type if that is its charset",
            ));
        }
        // serde would take the items of an array for the fields, in their order.
        if text.as_str().trim_start().starts_with('[') {
            let why = "the body is an array, but must be an object: {\"name\": \"value\"}";
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, why));
        }
        let request = Request::from_parts(head, text.0.into());
        let Json(object) = Json::from_request(request, state)
            .await
            .map_err(|e| Problem::new(e.status(), e.body_text()))?;
        Ok(Self(object))
    }
}

/// The body of a request as text. Any `Content-Type` is accepted, because some tools send none.
#[derive(Debug)]
pub(crate) struct TextBody {
    pub(super) text: Text,
    /// Were bytes replaced, because they are not UTF-8? One such byte in a log must not cost a whole batch.
    pub(crate) has_bad_bytes: bool,
    /// Set if there is memory only for one item at a time.
    pub(super) needs_splitting: Option<TooLargeToParse>,
    /// Set instead of `text` for a hook whose body is too large to be unpacked at once.
    pub(super) packed: Option<Bytes>,
}

impl<S: Send + Sync> FromRequest<S> for TextBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let (head, body) = request.into_parts();
        refuse_forms(&head.headers)?;
        if head.extensions.get::<StillPacked>().is_some() {
            return Ok(Self {
                text: Text::default(),
                // It may have some.
                has_bad_bytes: true,
                needs_splitting: None,
                packed: Some(read_bytes(body).await?),
            });
        }
        let (text, has_bad_bytes) = read_text(&head.headers, body).await?;
        Ok(Self {
            text,
            has_bad_bytes,
            packed: None,
            needs_splitting: head.extensions.get().copied(),
        })
    }
}

pub(super) fn not_json(error: serde_json::Error) -> Problem {
    Problem::bad_request(format!("the body is not JSON: {error}"))
}

/// This prevents cross-site request forgery: a page of another site may post a form or plain text, but for JSON, the
/// browser sends a CORS preflight request first.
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

async fn read_bytes(body: Body) -> Result<Bytes, Problem> {
    let bytes = axum::body::to_bytes(body, usize::MAX).await;
    bytes.map_err(|error| Problem::internal(&error))
}

async fn read_text(headers: &HeaderMap, body: Body) -> Result<(Text, bool), Problem> {
    let body = read_bytes(body).await?;
    let encoding = value(headers, header::CONTENT_ENCODING);
    if ["br", "compress", "deflate", "snappy", "zstd"].contains(&encoding.as_str())
        && str::from_utf8(&body).is_err()
    {
        let why = format!(
            "Content-Encoding {encoding} is not supported: send gzip, or do not compress the body"
        );
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    if value(headers, header::CONTENT_TYPE).ends_with("msgpack") && str::from_utf8(&body).is_err() {
        let why = "the body is MessagePack: send JSON, in Fluent Bit with `format json`";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    decode(headers, &body)
}

/// Returns the text of a body, and whether bad bytes were replaced in it.
fn decode(headers: &HeaderMap, body: &Bytes) -> Result<(Text, bool), Problem> {
    let kind = value(headers, header::CONTENT_TYPE);
    let charset = kind
        .split(';')
        .find_map(|part| part.trim().strip_prefix("charset="))
        .map(|name| name.trim_matches('"'));
    match text::decode_lossy(body, charset) {
        Ok(Cow::Borrowed(text)) => Ok((Text(body.slice_ref(text.as_bytes())), false)),
        Ok(Cow::Owned(text)) => {
            let has_bad_bytes = text.contains(char::REPLACEMENT_CHARACTER);
            Ok((text.into(), has_bad_bytes))
        }
        Err(why) => Err(Problem::bad_request(format!(
            "the body cannot be decoded: {why}"
        ))),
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

    #[test]
    fn utf8_is_not_copied() {
        for (body, start) in [("{}", 0), ("\u{feff}{}", 3)] {
            let body = Bytes::from(body);
            let (text, _) = decode(&HeaderMap::new(), &body).unwrap();
            assert!(std::ptr::eq(
                text.as_str().as_bytes(),
                &raw const body[start..]
            ));
        }
    }

    #[tokio::test]
    async fn the_default_format_of_fluent_bit_is_rejected_with_the_setting_to_change() {
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, "application/msgpack".parse().unwrap())]);
        let problem = read_text(&headers, vec![0x92, 0x00, 0x80].into())
            .await
            .unwrap_err();
        assert!(
            format!("{problem:?}").contains("`format json`"),
            "{problem:?}"
        );
    }

    #[tokio::test]
    async fn other_compressions_than_gzip_are_refused() {
        let cases = [
            // Some clients put the charset into this header.
            ("utf-8", b"{}".to_vec(), Ok(("{}".to_owned().into(), false))),
            ("zstd", vec![0x28, 0xb5, 0x2f, 0xfd], Err(415)),
        ];
        for (encoding, body, expected) in cases {
            let headers =
                HeaderMap::from_iter([(header::CONTENT_ENCODING, encoding.parse().unwrap())]);
            let found = read_text(&headers, body.into()).await;
            let found = found.map_err(|problem| problem.status().as_u16());
            assert_eq!(found, expected, "{encoding}");
        }
    }
}
