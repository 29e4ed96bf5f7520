//! Tests the client with registries that need a login, allow only reading, have several nodes, or have schemas that
//! refer to other schemas.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read as _, Seek as _, Write as _},
    net::TcpListener,
    thread,
};

use serde_json::{Value, json};

use super::*;
use crate::schema::{SITE_ATTACK_REPORT, STATE};

/// A request that a registry of a test has received.
struct Request {
    /// Method and path, such as `GET /subjects`.
    line: String,
    authorization: Option<String>,
    body: Value,
}

/// Starts a registry that answers each request with `answer`: an HTTP status, which may be followed by headers, and a
/// JSON body. Returns its host and port.
fn serve(answer: impl Fn(&Request) -> (&'static str, Value) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for connection in listener.incoming() {
            let mut reader = BufReader::new(connection.unwrap());
            let mut head = Vec::new();
            loop {
                let mut line = String::new();
                let length = reader.read_line(&mut line).unwrap();
                if length <= 2 {
                    break;
                }
                head.push(line.trim_end().to_owned());
            }
            let header = |name: &str| {
                let mut headers = head.iter().filter_map(|line| line.split_once(": "));
                let found = headers.find(|(key, _)| key.eq_ignore_ascii_case(name));
                found.map(|(_, value)| value.to_owned())
            };
            let length = header("content-length").map_or(0, |length| length.parse().unwrap());
            let mut body = vec![0; length];
            reader.read_exact(&mut body).unwrap();
            let request = Request {
                line: head[0].replace(" HTTP/1.1", ""),
                authorization: header("authorization"),
                body: serde_json::from_slice(&body).unwrap_or_default(),
            };
            let (status, body) = answer(&request);
            let body = body.to_string();
            let length = body.len();
            let answer = format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            reader.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    });
    address
}

fn args(url: &str) -> RegistryArgs {
    RegistryArgs {
        schema_registry_url: url.to_owned(),
        schema_registry_user: None,
        schema_registry_password: None,
        schema_registry_password_file: None,
        schema_registry_ca_file: None,
    }
}

fn registry(url: &str) -> Registry {
    Registry::new(&args(url)).unwrap()
}

const NOT_FOUND: &str = "404 Not Found";

fn not_found() -> (&'static str, Value) {
    let body = json!({"error_code": 40403, "message": "Schema not found"});
    (NOT_FOUND, body)
}

#[test]
fn urls_are_checked_and_shown_without_logins() {
    let cases = [
        ("http://a:8081", Some("http://a:8081")),
        (
            "HTTPS://a/apis/ccompat/v7/",
            Some("https://a/apis/ccompat/v7"),
        ),
        ("http://a:1, https://b:2", Some("http://a:1, https://b:2")),
        (
            "https://me:secret@a:1,http://b",
            Some("https://a:1, http://b"),
        ),
        ("localhost:8081", None),
        ("a", None),
        ("", None),
        ("ftp://a", None),
        ("http://a,", None),
        ("me:secret@a:8081", None),
    ];
    for (list, expected) in cases {
        let shown = urls(list).map(|urls| addresses(&urls));
        assert_eq!(shown.as_deref().ok(), expected, "{list}");
        let text = shown.unwrap_or_else(|error| error);
        assert!(!text.contains("secret"), "{text}");
    }
}

#[test]
fn an_unknown_id_is_final_after_some_seconds() {
    let mut missing = UnknownIds::default();
    let start = Instant::now();
    let after = |ms| start + Duration::from_millis(ms);
    let cases = [
        (1, 0, false),
        (1, 4_999, false),
        (2, 4_999, false),
        (1, 5_000, true),
        (2, 5_000, false),
        (1, 60_000, true),
        (2, 60_000, true),
        // After a long time, the registry can have given the id to a new schema.
        (1, 700_000, false),
        (1, 705_000, true),
    ];
    for (id, ms, expected) in cases {
        assert_eq!(missing.is_final(id, after(ms)), expected, "{id} at {ms}");
    }
    for id in 0..30_000 {
        missing.is_final(id, after(u64::try_from(id).unwrap()));
    }
    assert!(missing.0.len() <= UnknownIds::MANY, "{}", missing.0.len());
}

#[tokio::test]
async fn a_schema_that_is_not_known_yet_is_asked_for_again() {
    let unknown = registry(&format!("http://{}", serve(|_| not_found())));
    let error = unknown.resolve(7).await.unwrap_err();
    assert!(matches!(error, RegistryError::Unavailable(_)), "{error}");
    // The registry says that the schema is not Avro, so the error is final.
    let other = serve(|_| ("200 OK", json!({"schema": "{}", "schemaType": "JSON"})));
    let error = registry(&format!("http://{other}")).resolve(7).await;
    assert!(
        matches!(error, Err(RegistryError::Unknown { .. })),
        "{error:?}"
    );
}

#[tokio::test]
async fn the_schema_of_an_old_record_is_not_waited_for() {
    let registry = registry(&format!("http://{}", serve(|_| not_found())));
    for (id, age, expected) in [(7, Duration::ZERO, false), (8, PROPAGATION_DELAY, true)] {
        registry.note_use(SchemaRef::Id(id), age);
        let error = registry.resolve(id).await.unwrap_err();
        let is_final = matches!(error, RegistryError::Unknown { .. });
        assert_eq!(is_final, expected, "{error}");
    }
}

#[tokio::test]
async fn a_missing_schema_is_final_only_if_the_registry_says_so() {
    let error_page = || (NOT_FOUND, json!("page not found"));
    let registry_itself = serve(|_| not_found());
    let behind_a_proxy = serve(move |request| match request.line.as_str() {
        "GET /schemas/ids/1?deleted=true" => ("200 OK", json!({"schema": STATE})),
        _ => error_page(),
    });
    let proxy_alone = serve(move |_| error_page());
    let forbidden = || {
        (
            "403 Forbidden",
            json!({"error_code": 403, "message": "Forbidden"}),
        )
    };
    let with_access_rules = serve(move |request| match request.line.as_str() {
        "GET /schemas/ids/1?deleted=true" => ("200 OK", json!({"schema": STATE})),
        _ => forbidden(),
    });
    let wrong_password = serve(move |_| forbidden());
    // Nothing listens on this port after this line.
    let down = TcpListener::bind("127.0.0.1:0").unwrap().local_addr();
    let down = down.unwrap();
    let cases = [
        (format!("http://{with_access_rules}"), true),
        (format!("http://{wrong_password}"), false),
        (format!("http://{registry_itself},http://{down}"), true),
        (format!("http://{down},http://{registry_itself}"), true),
        (format!("http://{behind_a_proxy}"), true),
        (format!("http://{proxy_alone}"), false),
    ];
    for (urls, expected) in cases {
        let registry = registry(&urls);
        registry.remember(1, STATE).unwrap();
        let long_ago = Instant::now() - PROPAGATION_DELAY;
        registry.missing.lock().0.insert(7, (long_ago, long_ago));
        let error = registry.resolve(7).await.unwrap_err();
        let is_final = matches!(error, RegistryError::Unknown { .. });
        assert_eq!(is_final, expected, "{urls}: {error}");
    }
}

#[tokio::test]
async fn a_guid_leads_to_the_id_in_the_default_context() {
    let address = serve(|request| match request.line.as_str() {
        "GET /schemas/guids/00000000-0000-0000-0000-0000000000ab/ids" => {
            let ids = json!([{"context": ".staging", "id": 9}, {"context": ".", "id": 4}]);
            ("200 OK", ids)
        }
        "GET /schemas/ids/1?deleted=true" => ("200 OK", json!({"schema": STATE})),
        _ => ("200 OK", json!([])),
    });
    let registry = registry(&format!("http://{address}"));
    registry.remember(1, STATE).unwrap();
    assert_eq!(registry.resolve_guid(0xab).await, Ok(4));
    assert_eq!(registry.known_guid(0xab), Some(4));
    let error = registry.resolve_guid(0xcd).await.unwrap_err();
    assert!(matches!(error, RegistryError::Unavailable(_)), "{error}");
    let long_ago = Instant::now() - PROPAGATION_DELAY;
    registry.missing.lock().0.insert(0xcd, (long_ago, long_ago));
    let error = registry.resolve_guid(0xcd).await.unwrap_err();
    assert!(matches!(error, RegistryError::Unknown { .. }), "{error}");
}

#[test]
fn a_file_without_a_certificate_is_named() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "a certificate").unwrap();
    let mut args = args("https://registry.example");
    args.schema_registry_ca_file = Some(file.path().into());
    let error = format!("{:#}", Registry::new(&args).unwrap_err());
    assert!(
        error.contains(&file.path().display().to_string()),
        "{error}"
    );
}

#[tokio::test]
async fn references_are_followed() {
    let address = serve(|request| {
        let record = |name: &str, of: &str| {
            let fields = json!([{"name": "inner", "type": of}]);
            json!({"type": "record", "name": name, "namespace": "n", "fields": fields}).to_string()
        };
        let to = |name: &str| json!([{"name": name, "subject": name, "version": 1}]);
        let answer = match request.line.as_str() {
            "GET /schemas/ids/1?deleted=true" => {
                json!({"schema": record("A", "B"), "references": to("n.B")})
            }
            "GET /subjects/n.B/versions/1" => {
                json!({"id": 2, "schema": record("B", "n.C"), "references": to("n.C")})
            }
            "GET /subjects/n.C/versions/1" => json!({"id": 3, "schema": record("C", "long")}),
            _ => return not_found(),
        };
        ("200 OK", answer)
    });
    let schema = registry(&format!("http://{address}")).resolve(1).await;
    assert_eq!(schema.unwrap().name, "n.A");
}

#[tokio::test]
async fn where_registering_is_refused_the_schema_is_looked_up() {
    let subject = "/subjects/t-sharedstate.State";
    let address = serve(move |request| match request.line.as_str() {
        line if line == format!("POST {subject}?deleted=false") => ("200 OK", json!({"id": 5})),
        _ => (
            "403 Forbidden",
            json!({"error_code": 40301, "message": "read only"}),
        ),
    });
    let registry = registry(&format!("http://{address}"));
    assert_eq!(registry.register("t", STATE).await.unwrap().id, 5);
    let error = registry.register("t", SITE_ATTACK_REPORT).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("read only"), "{error}");
}

#[tokio::test]
async fn a_login_in_the_url_is_used_and_never_shown() {
    // `me:s3cret/` in Base64.
    let guarded = |request: &Request| match request.authorization.as_deref() {
        Some("Basic bWU6czNjcmV0Lw==") => ("200 OK", json!({"schema": STATE})),
        _ => (
            "401 Unauthorized",
            json!({"error_code": 401, "message": "who?"}),
        ),
    };
    let address = serve(guarded);
    // The first URL leads to a port on which nothing listens.
    let url = format!("http://me:s3cret%2F@127.0.0.1:9,http://me:s3cret%2F@{address}");
    assert!(registry(&url).resolve(1).await.is_ok());
    for url in [
        format!("http://me:wrong-s3cret@{address}"),
        "http://me:s3cret@127.0.0.1:9".to_owned(),
    ] {
        let error = registry(&url).resolve(1).await.unwrap_err().to_string();
        assert!(error.contains("http://127.0.0.1:"), "{error}");
        assert!(!error.contains("s3cret"), "{error}");
    }
    // The settings for user and password take precedence over a login in the URL.
    let mut args = args(&format!("http://other:wrong@{address}"));
    args.schema_registry_user = Some("me".to_owned());
    args.schema_registry_password = Some("s3cret/".parse().unwrap());
    assert!(Registry::new(&args).unwrap().resolve(1).await.is_ok());
}

#[tokio::test]
async fn a_registry_that_has_moved_to_https_is_told() {
    let moved = "308 Moved\r\nLocation: https://registry.example/ids";
    let address = serve(move |_| (moved, Value::Null));
    let registry = registry(&format!("http://{address}"));
    let log: Arc<File> = Arc::new(tempfile::tempfile().unwrap());
    let subscriber = tracing_subscriber::fmt().with_writer(Arc::clone(&log));
    let logging = tracing::subscriber::set_default(subscriber.finish());
    registry.resolve(7).await.unwrap_err();
    drop(logging);
    let mut said = String::new();
    (&*log).rewind().unwrap();
    (&*log).read_to_string(&mut said).unwrap();
    assert!(said.contains("https://registry.example/ids"), "{said}");
}

#[tokio::test]
async fn finds_what_a_topic_holds() {
    let address = serve(|request| match request.line.as_str() {
        line if line.starts_with("GET /subjects?subjectPrefix=a.reports-&limit=") => {
            let subjects = ["a.reports-n.A", "a.reports-new-n.B", "b.reports-n.C"];
            ("200 OK", json!(subjects))
        }
        "GET /subjects/a.reports-n.A/versions/latest" => {
            let schema = json!({"type": "record", "name": "n.A", "fields": []}).to_string();
            ("200 OK", json!({"id": 7, "version": 2, "schema": schema}))
        }
        _ => not_found(),
    });
    // The first URL leads to a port on which nothing listens.
    let args = args(&format!("http://127.0.0.1:9,http://{address}"));
    assert_eq!(records_in(&args, "a.reports").await.unwrap(), ["n.A"]);
    // The test's registry refuses this request, as some registries do for users with few permissions.
    assert!(records_in(&args, "b.reports").await.unwrap().is_empty());
    let registry = Registry::new(&args).unwrap();
    let (schema, text, referenced) = registry.latest("a.reports", "n.A").await.unwrap();
    assert_eq!((schema.id, schema.name.as_str()), (7, "n.A"));
    assert!(text.contains("n.A") && referenced.is_empty());
}

/// Some registries refuse such an id with 400, as if asking again could help.
#[tokio::test]
async fn an_id_that_no_registry_can_have_is_unknown() {
    let node = serve(|_| ("400 Bad Request", json!({"error_code": 40002})));
    let registry = registry(&format!("http://{node}"));
    let resolved = registry.resolve(1 << 31).await;
    assert!(matches!(resolved, Err(RegistryError::Unknown { .. })));
}

#[tokio::test]
async fn a_refill_that_another_program_overtakes_makes_no_id_ambiguous() {
    let schemas = Mutex::new(Vec::<Value>::new());
    let address = serve(move |request| {
        let mut schemas = schemas.lock();
        if let Some(path) = request.line.strip_prefix("GET /schemas/ids/") {
            let id: usize = path.split('?').next().unwrap().parse().unwrap();
            return match schemas.get(id - 1) {
                Some(schema) => ("200 OK", json!({"schema": schema})),
                None => (
                    "404 Not Found",
                    json!({"error_code": 40403, "message": "Schema not found"}),
                ),
            };
        }
        let wanted = &request.body["schema"];
        for schema in [&json!(crate::schema::DEAD_LETTER), wanted] {
            if !schemas.contains(schema) {
                schemas.push(schema.clone());
            }
        }
        let id = schemas.iter().position(|one| one == wanted).unwrap() + 1;
        ("200 OK", json!({"id": id}))
    });
    let [service, agent] =
        [(); 2].map(|()| Registry::new(&args(&format!("http://{address}"))).unwrap());
    let pinned = [(1, SITE_ATTACK_REPORT), (2, STATE)].map(|(id, text)| {
        let (subject, text) = (Some(format!("subject-{id}")), text.to_owned());
        (id, pins::PinnedSchema { subject, text })
    });
    service.pin(pinned.into());
    service.refill().await.unwrap();
    let drifts = service.compare(vec![1, 2]).await.unwrap();
    assert_eq!(
        drifts,
        [1, 2].map(|id| (id, pins::SchemaDrift::Replaced)).into()
    );
    assert_eq!(agent.register("t", SITE_ATTACK_REPORT).await.unwrap().id, 3);
}

#[tokio::test]
async fn a_pin_without_logical_types_gets_them_back_and_another_unit_is_ambiguous() {
    let with = |kind: Value| {
        json!({"type": "record", "name": "Probe", "fields": [{"name": "at", "type": kind}]})
            .to_string()
    };
    let time = |unit: &str| with(json!({"type": "long", "logicalType": unit}));
    let original = time("timestamp-micros");
    let response = json!({"schema": original});
    let registry = registry(&format!(
        "http://{}",
        serve(move |_| ("200 OK", response.clone()))
    ));
    let pins = [(1, with("long".into())), (2, time("timestamp-millis"))];
    registry.pin(
        pins.map(|(id, text)| (id, pins::PinnedSchema::new(None, text)))
            .into(),
    );

    let drifts = registry.compare(vec![1, 2]).await.unwrap();
    let ambiguous = pins::SchemaDrift::Ambiguous("Probe".to_owned());
    assert_eq!(drifts, [(2, ambiguous)].into());
    assert_eq!(registry.known(1).unwrap().text(), original);
    assert_eq!(registry.pinned()[&1].text, original);
}
