use std::{fs, time::SystemTime};

use axum::{Extension, Router, body::Body, middleware::from_fn_with_state, routing::get};
use tower::ServiceExt as _;

use super::*;

/// The password of every user in these tests.
const PASSWORD: &str = "open sesame";
static HEADERS: [HeaderName; 1] = [HeaderName::from_static("x-hop")];

fn content(ann_may: &str) -> String {
    let hash = bcrypt::hash(PASSWORD, 4).unwrap();
    let token = Sha256::digest("dashboard-token");
    let token: String = token.iter().map(|byte| format!("{byte:02x}")).collect();
    format!(
        "[[users]]\nname = 'ann'\nbcrypt = '{hash}'\nroles = [{ann_may}]\n\
         [[tokens]]\nname = 'dashboard'\nsha256 = '{token}'\nroles = ['read']\n\
         [proxy]\nheader = 'X-User'\naddresses = ['10.0.0.0/8']\nroles = ['operate']\n\
         [instances]\ntoken_file = 'instances.token'\n"
    )
}

fn restricted(folder: &Path) -> Access {
    fs::write(folder.join("instances.token"), "0123456789abcdef\n").unwrap();
    let path = folder.join("access.toml");
    fs::write(&path, content("'operate'")).unwrap();
    Access::read(&AccessArgs {
        access_file: Some(path),
    })
    .unwrap()
}

/// The status and body of an answer to a request with these headers.
async fn ask(
    access: &Access,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    peer: &str,
) -> (u16, String) {
    let answer = async |Extension(caller): Extension<Caller>| caller.name.unwrap_or_default();
    let state = (access.clone(), Internal(&HEADERS));
    let router = Router::new()
        .route("/", get(answer).put(answer))
        .route("/readyz", get(async || "ready"))
        .layer(from_fn_with_state(state, check));
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    let mut request = request.body(Body::empty()).unwrap();
    request.extensions_mut().insert(Peer(peer.parse().unwrap()));
    let answer = router.oneshot(request).await.unwrap();
    let status = answer.status().as_u16();
    let body = axum::body::to_bytes(answer.into_body(), 10_000)
        .await
        .unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

fn basic(name: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))
}

#[tokio::test]
async fn each_door_opens_for_the_right_callers() {
    let folder = tempfile::tempdir().unwrap();
    let access = restricted(folder.path());
    let (ann, wrong) = (basic("ann", PASSWORD), basic("ann", "guess"));
    let nobody = basic("bob", PASSWORD);
    let instance = "Bearer 0123456789abcdef";
    let (get, put) = (Method::GET, Method::PUT);
    type Case<'c> = (
        &'c Method,
        &'c str,
        &'c [(&'c str, &'c str)],
        &'c str,
        u16,
        &'c str,
    );
    let cases: [Case<'_>; 18] = [
        (&get, "/readyz", &[], "192.0.2.1", 200, "ready"),
        (&get, "/", &[], "192.0.2.1", 401, ""),
        (
            &get,
            "/",
            &[("authorization", &ann)],
            "192.0.2.1",
            200,
            "ann",
        ),
        (
            &put,
            "/",
            &[("authorization", &ann)],
            "192.0.2.1",
            200,
            "ann",
        ),
        (
            &get,
            "/",
            &[("authorization", &wrong)],
            "192.0.2.1",
            401,
            "",
        ),
        (
            &get,
            "/",
            &[("authorization", &nobody)],
            "192.0.2.1",
            401,
            "",
        ),
        (
            &get,
            "/",
            &[("authorization", "Basic ?")],
            "192.0.2.1",
            401,
            "",
        ),
        (
            &get,
            "/",
            &[("authorization", "Bearer dashboard-token")],
            "192.0.2.1",
            200,
            "dashboard",
        ),
        (
            &put,
            "/",
            &[("authorization", "Bearer dashboard-token")],
            "192.0.2.1",
            403,
            "",
        ),
        (
            &get,
            "/",
            &[("authorization", "Bearer other-token")],
            "192.0.2.1",
            401,
            "",
        ),
        (
            &get,
            "/",
            &[(FIREHOSE_TOKEN, "dashboard-token")],
            "192.0.2.1",
            200,
            "dashboard",
        ),
        (
            &get,
            "/",
            &[(FIREHOSE_TOKEN, "other-token")],
            "192.0.2.1",
            401,
            "",
        ),
        (&put, "/", &[("x-user", "Zoë")], "10.1.2.3", 200, "Zoë"),
        (&put, "/", &[("x-user", "eve")], "192.0.2.1", 401, ""),
        (
            &get,
            "/",
            &[("authorization", &ann), ("x-hop", "1")],
            "192.0.2.1",
            403,
            "",
        ),
        (
            &get,
            "/",
            &[("authorization", instance), ("x-hop", "1")],
            "192.0.2.1",
            200,
            "",
        ),
        (
            &put,
            "/",
            &[("authorization", &ann), ("sec-fetch-site", "cross-site")],
            "192.0.2.1",
            403,
            "",
        ),
        (
            &get,
            "/",
            &[("authorization", &ann), ("sec-fetch-site", "cross-site")],
            "192.0.2.1",
            200,
            "ann",
        ),
    ];
    for (method, path, headers, peer, status, name) in cases {
        let (found, body) = ask(&access, method.clone(), path, headers, peer).await;
        assert_eq!(
            found, status,
            "{method} {path} {headers:?} from {peer}: {body}"
        );
        if status == 200 {
            assert_eq!(body, name, "{method} {path} {headers:?} from {peer}");
        }
    }
}

#[tokio::test]
async fn without_a_file_everything_is_open() {
    let access = Access::read(&AccessArgs::default()).unwrap();
    let (status, _) = ask(&access, Method::PUT, "/", &[("x-hop", "1")], "192.0.2.1").await;
    assert_eq!(status, 200);
    let site = [("sec-fetch-site", "cross-site")];
    let (status, _) = ask(&access, Method::PUT, "/", &site, "192.0.2.1").await;
    assert_eq!(status, 403, "a page of another site cannot write even then");
}

/// Replaces the access file. It gets a later time, because the clock of the file system may not have moved since the last
/// change.
fn change(folder: &Path, content: &str, seconds: u64) {
    let path = folder.join("access.toml");
    fs::write(&path, content).unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    let later = SystemTime::now() + Duration::from_secs(seconds);
    file.set_modified(later).unwrap();
}

#[tokio::test]
async fn a_file_counts_as_soon_as_the_files_that_it_names_are_right() {
    let folder = tempfile::tempdir().unwrap();
    let access = restricted(folder.path());
    let ann = basic("ann", PASSWORD);
    let login = [("authorization", ann.as_str())];
    let status = async || ask(&access, Method::GET, "/", &login, "192.0.2.1").await.0;
    let content = content("'read'").replace("instances.token", "next.token");
    change(folder.path(), &content.replace("'ann'", "'eve'"), 1);
    assert_eq!(status().await, 200, "the previous rules stay");
    fs::write(folder.path().join("next.token"), "0123456789abcdef").unwrap();
    // Make the mistake old enough for another attempt.
    {
        let mut current = access.0.as_ref().unwrap().current.write();
        let error = current.error.as_mut().unwrap();
        error.at = error.at.checked_sub(TRY_AGAIN).unwrap();
    }
    assert_eq!(status().await, 401, "the new rules count");
}

#[test]
fn a_mistake_in_the_file_shows_no_secret() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("access.toml");
    for content in [
        "[instances]\ntoken = 's3cret'\n",
        "[instances]\ntoken_file = 's3cret\n",
        "\ninstances = 's3cret \"token'\n",
    ] {
        fs::write(&path, content).unwrap();
        let access_file = Some(path.clone());
        let why = Access::read(&AccessArgs { access_file }).unwrap_err();
        let why = format!("{why:#}");
        assert!(why.contains("line 2") && !why.contains("s3cret"), "{why}");
    }
}

/// Some tools give all files that they install the same time.
#[tokio::test]
async fn a_changed_file_with_the_same_time_counts() {
    let folder = tempfile::tempdir().unwrap();
    let access = restricted(folder.path());
    let ann = basic("ann", PASSWORD);
    let login = [("authorization", ann.as_str())];
    let path = folder.path().join("access.toml");
    let modified = fs::metadata(&path).unwrap().modified().unwrap();
    fs::write(&path, "").unwrap();
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_modified(modified).unwrap();
    let (status, _) = ask(&access, Method::GET, "/", &login, "192.0.2.1").await;
    assert_eq!(status, 401);
}

#[tokio::test]
async fn somebody_who_guesses_passwords_keeps_nobody_else_out() {
    let folder = tempfile::tempdir().unwrap();
    let access = restricted(folder.path());
    let ann = basic("ann", PASSWORD);
    let login = [("authorization", ann.as_str())];
    let status = async |from| ask(&access, Method::GET, "/", &login, from).await.0;
    let shared = access.0.as_ref().unwrap();
    let guessing = Some("192.0.2.66".parse().unwrap());
    let places: Vec<_> = (0..MAX_WAITING).map(|_| shared.place(guessing)).collect();
    assert_eq!(status("192.0.2.66").await, 503);
    assert_eq!(status("192.0.2.1").await, 200);
    drop(places);
    assert!(shared.waiting.lock().is_empty());
}

/// A check that has begun cannot be stopped, so it must count until its end.
#[tokio::test]
async fn a_password_is_checked_to_the_end_after_its_client_has_gone() {
    let folder = tempfile::tempdir().unwrap();
    let access = restricted(folder.path());
    let shared = access.0.as_ref().unwrap();
    let ann = basic("ann", PASSWORD);
    let login = [("authorization", ann.as_str())];
    let asked = ask(&access, Method::GET, "/", &login, "192.0.2.1");
    let begun = async {
        while shared.checks.available_permits() == CHECKS {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = begun => {}
        _ = asked => {}
    }
    drop(shared.checks.acquire().await);
    assert_eq!(shared.checked.lock().len(), 1);
    assert!(shared.waiting.lock().is_empty());
}

#[tokio::test]
async fn a_changed_file_counts_at_the_next_request() {
    let folder = tempfile::tempdir().unwrap();
    let access = restricted(folder.path());
    let ann = basic("ann", PASSWORD);
    let login = [("authorization", ann.as_str())];
    let status = async |method| ask(&access, method, "/", &login, "192.0.2.1").await.0;
    assert_eq!(status(Method::PUT).await, 200);
    let write = |content: &str, seconds| change(folder.path(), content, seconds);
    write(&content("'read'"), 1);
    assert_eq!(status(Method::PUT).await, 403);
    write("this is no access file", 2);
    assert_eq!(status(Method::PUT).await, 403, "the previous rules stay");
    assert_eq!(status(Method::GET).await, 200);
    write("", 3);
    assert_eq!(status(Method::GET).await, 401);
}

#[tokio::test]
async fn a_login_with_umlauts_may_be_utf8_or_latin1() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let hash = bcrypt::hash("süß", 4).unwrap();
    fs::write(
        &file,
        format!("[[users]]\nname = 'ju\u{308}rgen'\nbcrypt = '{hash}'\nroles = ['read']"),
    )
    .unwrap();
    let access_file = Some(file.path().to_owned());
    let access = Access::read(&AccessArgs { access_file }).unwrap();
    for (login, expected) in [
        ("jürgen:süß".as_bytes(), 200),
        ("ju\u{308}rgen:süß".as_bytes(), 200),
        (b"j\xfcrgen:s\xfc\xdf", 200),
        (b"j\xfcrgen:s\xfc\xde", 401),
    ] {
        let login = format!("Basic {}", STANDARD.encode(login));
        let (status, name) = ask(
            &access,
            Method::GET,
            "/",
            &[("authorization", &login)],
            "192.0.2.1",
        )
        .await;
        assert_eq!((status, name == "jürgen"), (expected, expected == 200));
    }
}

fn with_file(folder: &Path, content: &str) -> Access {
    let path = folder.join("access.toml");
    fs::write(&path, content).unwrap();
    let access_file = Some(path);
    Access::read(&AccessArgs { access_file }).unwrap()
}

async fn status(access: &Access, method: Method, headers: &[(&str, &str)]) -> u16 {
    ask(access, method, "/", headers, "192.0.2.1").await.0
}

#[test]
fn without_an_access_file_only_loopback_is_served() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("access.toml");
    for (address, is_local) in [
        ("127.0.0.1:80", true),
        ("127.0.0.2:80", true),
        ("[::1]:80", true),
        ("[::ffff:127.0.0.1]:80", true),
        ("0.0.0.0:80", false),
        ("[::]:80", false),
        ("192.0.2.1:80", false),
    ] {
        let address = address.parse().unwrap();
        let found = Access::for_listener(&AccessArgs::default(), address);
        assert_eq!(found.is_ok(), is_local, "{address}");
        if let Err(error) = found {
            // The message ends with a file that works.
            fs::write(&path, error.to_string().split_once('\n').unwrap().1).unwrap();
            let access_file = Some(path.clone());
            Access::for_listener(&AccessArgs { access_file }, address).unwrap();
        }
    }
}

#[tokio::test]
async fn a_page_under_another_host_name_cannot_use_an_anonymous_api() {
    let folder = tempfile::tempdir().unwrap();
    let content = "[anonymous]\nroles = ['report', 'operate']\nhosts = ['states.example']";
    for (access, listed) in [
        (Access::open(), 403),
        (with_file(folder.path(), content), 200),
    ] {
        for (host, expected) in [
            ("localhost:8080", 200),
            ("states.example", listed),
            ("other.example:8080", 403),
        ] {
            // Neither the header of instances nor an invented login helps.
            for more in [
                ("accept", "*/*"),
                ("x-hop", "1"),
                ("authorization", "Bearer x"),
            ] {
                for method in [Method::GET, Method::PUT] {
                    let found = status(&access, method, &[("host", host), more]).await;
                    assert_eq!(found, expected, "{host} {more:?}");
                }
            }
        }
    }
}

#[tokio::test]
async fn beside_logins_anonymous_callers_have_only_their_roles() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("instances.token"), "0123456789abcdef").unwrap();
    let content = content("'operate'") + "[anonymous]\nroles = ['read']";
    let access = with_file(folder.path(), &content);
    let ann = basic("ann", PASSWORD);
    let other_host = ("host", "other.example");
    for (method, headers, expected) in [
        (Method::GET, &[][..], 200),
        (Method::PUT, &[], 401),
        (Method::GET, &[("x-hop", "1")], 401),
        (Method::GET, &[("authorization", "Bearer wrong")], 401),
        (Method::GET, &[other_host], 401),
        (Method::PUT, &[other_host, ("authorization", &ann)], 200),
    ] {
        let found = status(&access, method, headers).await;
        assert_eq!(found, expected, "{headers:?}");
    }
}

#[tokio::test]
async fn a_token_is_also_the_password_of_its_name() {
    let folder = tempfile::tempdir().unwrap();
    let access = restricted(folder.path());
    for (name, password, expected) in [
        ("dashboard", "dashboard-token", 200),
        ("ann", "dashboard-token", 401),
        ("", "0123456789abcdef", 401),
    ] {
        let headers = [("authorization", &*basic(name, password))];
        assert_eq!(
            status(&access, Method::GET, &headers).await,
            expected,
            "{name}"
        );
    }
}
