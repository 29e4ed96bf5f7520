//! Serves the page for the person on call. Its files are part of the program, and it reads only the public API.

use std::{
    future::ready,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, Write as _},
};

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use flate2::{Compression, write::GzEncoder};

use super::etag;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// An entry of [`FILES`] for a file in the folder `page`.
macro_rules! entry {
    ($name:literal, $content_type:expr) => {
        (
            concat!("/page/", $name),
            $content_type,
            include_str!(concat!("../../page/", $name)),
        )
    };
}

/// Each file of the page: its path, content type and content.
const FILES: [(&str, &str, &str); 43] = [
    ("/", HTML, include_str!("../../page/index.html")),
    entry!("page.css", CSS),
    entry!("acts.js", JAVASCRIPT),
    entry!("agents.js", JAVASCRIPT),
    entry!("alarms.js", JAVASCRIPT),
    entry!("bans.js", JAVASCRIPT),
    entry!("bell.js", JAVASCRIPT),
    entry!("cluster.js", JAVASCRIPT),
    entry!("coverage.js", JAVASCRIPT),
    entry!("cut.js", JAVASCRIPT),
    entry!("days.js", JAVASCRIPT),
    entry!("description.js", JAVASCRIPT),
    entry!("elsewhere.js", JAVASCRIPT),
    entry!("fields.js", JAVASCRIPT),
    entry!("findings.js", JAVASCRIPT),
    entry!("headline.js", JAVASCRIPT),
    entry!("help.js", JAVASCRIPT),
    entry!("incidents.js", JAVASCRIPT),
    entry!("list.js", JAVASCRIPT),
    entry!("main.js", JAVASCRIPT),
    entry!("maintenance.js", JAVASCRIPT),
    entry!("names.js", JAVASCRIPT),
    entry!("night.js", JAVASCRIPT),
    entry!("object.js", JAVASCRIPT),
    entry!("overview.js", JAVASCRIPT),
    entry!("poll.js", JAVASCRIPT),
    entry!("row.js", JAVASCRIPT),
    entry!("scenarios.js", JAVASCRIPT),
    entry!("search.js", JAVASCRIPT),
    entry!("show.js", JAVASCRIPT),
    entry!("silences.js", JAVASCRIPT),
    entry!("status.js", JAVASCRIPT),
    entry!("storm.js", JAVASCRIPT),
    entry!("story.js", JAVASCRIPT),
    entry!("timeline.js", JAVASCRIPT),
    entry!("values.js", JAVASCRIPT),
    entry!("votes.js", JAVASCRIPT),
    entry!("watch.js", JAVASCRIPT),
    entry!("welcome.js", JAVASCRIPT),
    entry!("alarm.svg", SVG),
    entry!("calm.svg", SVG),
    entry!("lost.svg", SVG),
    entry!("warning.svg", SVG),
];

/// The page runs only its own scripts, contacts only this server, and is not shown in frames. Trusted types make a
/// browser refuse to turn text into markup, so a script cannot do that by mistake.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::REFERRER_POLICY, "no-referrer"),
];

/// The routes of the page's files.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES
        .into_iter()
        .fold(Router::new(), |router, (path, content_type, content)| {
            let file = File {
                content_type,
                content,
                // If this fails, all browsers get the uncompressed content.
                compressed: compress(content).ok(),
                tag: tag(content),
            };
            let answer = move |headers: HeaderMap| ready(file.answer(&headers));
            router.route(path, get(answer))
        })
}

/// The entity tag of a file: a checksum of its content.
fn tag(content: &str) -> HeaderValue {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    let tag = format!("\"{:016x}\"", hasher.finish());
    HeaderValue::try_from(tag).unwrap_or(HeaderValue::from_static("\"\""))
}

fn compress(content: &str) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(content.as_bytes())?;
    Ok(encoder.finish()?.into())
}

#[derive(Clone)]
struct File {
    content_type: &'static str,
    content: &'static str,
    compressed: Option<Bytes>,
    tag: HeaderValue,
}

impl File {
    /// Answers with the file, or with status 304 if the browser already has it.
    fn answer(&self, headers: &HeaderMap) -> Response {
        let known = etag::listed(headers, header::IF_NONE_MATCH);
        let is_known = known.iter().any(|known| self.tag == format!("\"{known}\""));
        // Browsers ask each time whether the file has changed. So all files are of the same release after an upgrade. Icons
        // are kept, because the page needs one to show that the service does not respond.
        let caching = if self.content_type == SVG {
            "max-age=86400"
        } else {
            "no-cache"
        };
        let tag = [
            (header::ETAG, self.tag.clone()),
            (header::CACHE_CONTROL, HeaderValue::from_static(caching)),
            (header::VARY, HeaderValue::from_static("accept-encoding")),
        ];
        if is_known {
            return (StatusCode::NOT_MODIFIED, HEADERS, tag).into_response();
        }
        let accepted = headers
            .get(header::ACCEPT_ENCODING)
            .and_then(|accepted| accepted.to_str().ok());
        let is_accepted =
            accepted.is_some_and(|accepted| accepted.split(',').any(|one| one.trim() == "gzip"));
        let head = (HEADERS, tag, [(header::CONTENT_TYPE, self.content_type)]);
        match &self.compressed {
            Some(compressed) if is_accepted => (
                head,
                [(header::CONTENT_ENCODING, "gzip")],
                compressed.clone(),
            )
                .into_response(),
            _ => (head, self.content).into_response(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use axum::{body::Body, extract::Request};
    use tower::ServiceExt as _;

    use super::*;

    async fn ask(path: &str, known: Option<&HeaderValue>) -> Response {
        let mut request = Request::get(path);
        if let Some(known) = known {
            request = request.header(header::IF_NONE_MATCH, known);
        }
        let request = request.body(Body::empty()).unwrap();
        let router: Router = routes();
        router.oneshot(request).await.unwrap()
    }

    #[tokio::test]
    async fn files_are_sent_once_and_only_with_a_strict_policy() {
        for (path, content_type, content) in FILES {
            let answer = ask(path, None).await;
            assert_eq!(answer.status(), StatusCode::OK);
            let headers = answer.headers().clone();
            assert_eq!(headers[header::CONTENT_TYPE], content_type);
            assert_eq!(
                headers[header::CONTENT_SECURITY_POLICY],
                CONTENT_SECURITY_POLICY
            );
            let body = axum::body::to_bytes(answer.into_body(), usize::MAX)
                .await
                .unwrap();
            assert_eq!(body, content);

            let tag = headers.get(header::ETAG);
            let answer = ask(path, tag).await;
            assert_eq!(answer.status(), StatusCode::NOT_MODIFIED, "{path}");
            assert_eq!(answer.headers().get(header::ETAG), tag);
        }
        assert!(!CONTENT_SECURITY_POLICY.contains("unsafe"));
    }

    #[test]
    fn all_files_of_the_folder_are_served() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("page");
        let files = fs::read_dir(folder).unwrap();
        let there: BTreeSet<String> = files
            .map(|file| file.unwrap().file_name().into_string().unwrap())
            .collect();
        let served = FILES.iter().map(|(path, ..)| match *path {
            "/" => "index.html".to_owned(),
            path => path.trim_start_matches("/page/").to_owned(),
        });
        assert_eq!(served.collect::<BTreeSet<_>>(), there);
    }

    #[tokio::test]
    async fn the_first_visit_is_small() {
        let mut bytes = 0;
        for (path, _, content) in FILES {
            let request = Request::get(path).header(header::ACCEPT_ENCODING, "br, gzip");
            let router: Router = routes();
            let answer = router.oneshot(request.body(Body::empty()).unwrap()).await;
            let answer = answer.unwrap();
            assert_eq!(answer.headers()[header::CONTENT_ENCODING], "gzip");
            let body = axum::body::to_bytes(answer.into_body(), usize::MAX).await;
            let body = body.unwrap();
            let unpacked = io::read_to_string(flate2::read::GzDecoder::new(&*body));
            assert_eq!(unpacked.unwrap(), content);
            bytes += body.len();
        }
        assert!(bytes < 117 * 1024, "{bytes} bytes");
    }
}
