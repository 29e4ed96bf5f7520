//! Entity tags: reads answer with `ETag` and obey `If-None-Match`, and writes obey `If-Match`.
//!
//! The tag of a state is its version and a checksum, such as `"4-9750ba2ac58d8966"`. A read compares the whole tag, because
//! votes change without a transition. A write compares only the version. Otherwise, each report would make it fail.

use axum::{
    body::{Body, HttpBody as _},
    extract::FromRequestParts,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use common::http::Problem;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use crate::objects::execute::Precondition;

/// The version of the state in an answer. A handler that knows it adds it as an extension, which saves parsing the body.
#[derive(Clone, Copy, Deserialize)]
pub(super) struct StateVersion {
    pub(super) version: i64,
}

/// The tags in a header, without their quotes. Proxies that compress an answer make its tag weak, or append the encoding.
/// Both changes are undone.
pub(super) fn listed(headers: &HeaderMap, name: HeaderName) -> Vec<String> {
    let values = headers.get_all(name).into_iter();
    let tags = values.flat_map(|tags| tags.to_str().unwrap_or_default().split(','));
    tags.map(plain_tag).collect()
}

/// A tag without its quotes, and without what a proxy adds when it compresses the answer.
fn plain_tag(tag: &str) -> String {
    let tag = tag.trim().trim_start_matches("W/").trim_matches('"');
    let mut encodings = ["-gzip", "-br", "-zstd"].into_iter();
    let plain = encodings.find_map(|encoding| tag.strip_suffix(encoding));
    plain.unwrap_or(tag).to_owned()
}

/// Adds the tag to a successful answer in JSON. Answers 304 instead if the tag is one of `known`.
pub(super) async fn tagged(response: Response, path: &str, known: &[String]) -> Response {
    let format = response.headers().get(header::CONTENT_TYPE);
    if response.status() != StatusCode::OK
        || format.is_none_or(|format| format != "application/json")
        || response.body().size_hint().exact().is_none()
    {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let body = match axum::body::to_bytes(body, usize::MAX).await {
        Ok(body) => body,
        Err(error) => return Problem::internal(&error).into_response(),
    };
    let tag = tag(path, head.extensions.get().copied(), &body);
    let is_known = known
        .iter()
        .any(|known| known == "*" || known == tag.trim_matches('"'));
    if let Ok(tag) = HeaderValue::try_from(tag) {
        head.headers.insert(header::ETAG, tag);
    }
    if !is_known {
        return Response::from_parts(head, body.into());
    }
    head.status = StatusCode::NOT_MODIFIED;
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, Body::empty())
}

/// The tag of an answer, with its quotes.
fn tag(path: &str, known: Option<StateVersion>, body: &[u8]) -> String {
    let is_state = path
        .strip_prefix("/v1/objects/")
        .is_some_and(|id| !id.contains('/'));
    match known.or_else(|| is_state.then(|| serde_json::from_slice(body).ok())?) {
        Some(StateVersion { version }) => format!("\"{version}-{:016x}\"", xxh3_64(body)),
        None => format!("\"x{:016x}\"", xxh3_64(body)),
    }
}

/// The header `If-Match` of a write.
pub(super) struct IfMatch(pub(super) Option<Precondition>);

impl<S: Sync> FromRequestParts<S> for IfMatch {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Self::of(&listed(&parts.headers, header::IF_MATCH))
    }
}

impl IfMatch {
    fn of(tags: &[String]) -> Result<Self, Problem> {
        let malformed = "If-Match: send the ETag of GET /v1/objects/{id}, or the state's version, such as \"4\"";
        Ok(Self(match tags {
            [] => None,
            [any] if any == "*" => Some(Precondition::Exists),
            tags => {
                let versions: Option<_> = tags
                    .iter()
                    .map(|tag| tag.split('-').next()?.parse().ok())
                    .collect();
                Some(Precondition::Versions(
                    versions.ok_or_else(|| Problem::bad_request(malformed))?,
                ))
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use axum::Json;
    use serde_json::json;

    use super::*;

    fn tags(header: &str) -> Vec<String> {
        let headers = HeaderMap::from_iter([(header::IF_MATCH, header.parse().unwrap())]);
        listed(&headers, header::IF_MATCH)
    }

    #[test]
    fn a_write_expects_the_version_of_its_tag() {
        for (header, current, expected) in [
            ("\"4-9750ba2ac58d8966\"", 4, Ok(4)),
            ("W/\"4-9750ba2ac58d8966-gzip\"", 4, Ok(4)),
            ("4", 4, Ok(4)),
            ("\"4\"", 5, Err(412)),
            ("\"4\"", 3, Ok(4)),
            ("\"6\", \"3\", \"5\"", 5, Ok(5)),
            ("\"0\"", 0, Ok(0)),
            ("\"0\"", 1, Err(412)),
            ("*", 7, Ok(7)),
            ("*", 0, Err(412)),
            ("\"x9750ba2ac58d8966\"", 4, Err(400)),
            ("\"-1\"", 4, Err(400)),
            ("", 4, Err(400)),
        ] {
            let version = IfMatch::of(&tags(header))
                .and_then(|IfMatch(condition)| Ok(condition.unwrap().version(current)?));
            let version = version.map_err(|problem| problem.into_response().status().as_u16());
            assert_eq!(version, expected, "{header}");
        }
        assert_eq!(IfMatch::of(&[]).unwrap().0, None);
    }

    #[tokio::test]
    async fn a_read_is_not_modified_while_its_body_is_the_same() {
        let read = async |path: &str, votes: u8, known: &[String]| {
            let state = json!({"object_id": "a,\"version\":9,", "version": 4, "votes": votes});
            let answer = tagged(Json(state).into_response(), path, known).await;
            let tag = answer.headers()[header::ETAG].to_str().unwrap();
            (answer.status().as_u16(), tag.to_owned())
        };
        let (status, tag) = read("/v1/objects/a", 1, &[]).await;
        assert!(status == 200 && tag.starts_with("\"4-"), "{tag}");
        let known = tags(&format!("\"other\", W/{tag}"));
        assert_eq!(read("/v1/objects/a", 1, &known).await, (304, tag));
        assert_eq!(read("/v1/objects/a", 2, &known).await.0, 200);
        assert!(read("/v1/objects", 1, &[]).await.1.starts_with("\"x"));

        let error = Problem::bad_request("wrong").into_response();
        let error = tagged(error, "/v1/objects/a", &tags("*")).await;
        assert!(error.status() == 400 && !error.headers().contains_key(header::ETAG));
    }
}
