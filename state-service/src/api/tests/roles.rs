use std::fs;

use sha2::{Digest as _, Sha256};

use super::*;
use crate::cluster::client::HOP;

/// Starts with one token for each role. The name of the role is the token, and also its login.
pub(super) async fn restricted(folder: &std::path::Path) -> TestApp {
    let mut text = "[instances]\ntoken_file = 'instances.token'\n".to_owned();
    for role in ["read", "report", "operate"] {
        let hash: String = Sha256::digest(role)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        text += &format!(
            "[[tokens]]\nname = '{role}'\nsha256 = '{hash}'\nroles = ['{role}']\nagents = ['probe-*']\n"
        );
    }
    let path = folder.join("access.toml");
    fs::write(folder.join("instances.token"), "0123456789abcdef").unwrap();
    fs::write(&path, text).unwrap();
    TestApp::start(&["--access-file", path.to_str().unwrap()]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_needs_its_role() {
    let folder = tempfile::tempdir().unwrap();
    let app = restricted(folder.path()).await;
    let report = json!({"object_id": "a", "verdict": "CLEAR"});
    let bulk = json!({"objects": ["a"], "action": "CLEAR_SILENCE"});
    // The statuses are for no token, and for the roles read, report and operate.
    #[rustfmt::skip]
    let cases = [
        ("GET /livez", &NO_BODY, [200, 200, 200, 200]),
        ("GET /v1/objects", &NO_BODY, [401, 200, 403, 200]),
        ("GET /v1/watch?verdict=BAD", &NO_BODY, [401, 400, 403, 400]),
        ("POST /v1/reports", &report, [401, 403, 202, 403]),
        ("POST /v1/objects/a/reports", &report, [401, 403, 202, 403]),
        ("POST /v1/hooks/alertmanager", &json!({"alerts": []}), [401, 403, 202, 403]),
        ("PUT /v1/objects/a", &json!({"verdict": "CLEAR"}), [401, 403, 403, 202]),
        ("DELETE /v1/objects/a", &NO_BODY, [401, 403, 403, 202]),
        ("GET /v1/agents", &NO_BODY, [401, 200, 403, 200]),
        ("PUT /v1/agents/a/mute", &json!({}), [401, 403, 403, 202]),
        ("PATCH /v1/objects", &bulk, [401, 403, 403, 200]),
    ];
    for (line, body, expected) in cases {
        let request = || app.request(OTHER, line).json(body);
        let mut statuses = vec![send(request()).await.status];
        for token in ["read", "report", "operate"] {
            statuses.push(send(request().bearer_auth(token)).await.status);
        }
        assert_eq!(statuses, expected, "{line}");
    }
    let forged = app
        .request(OWNER, "POST /v1/internal/states")
        .header(HOP, "1");
    assert_eq!(
        send(forged.bearer_auth("operate").json(&["a"]))
            .await
            .status,
        403
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_login_is_the_name_of_the_operator_or_the_agent() {
    let folder = tempfile::tempdir().unwrap();
    let app = restricted(folder.path()).await;
    let call =
        |token, line, body: Value| send(app.request(OTHER, line).bearer_auth(token).json(&body));
    let bulk =
        json!({"objects": ["b"], "action": "SET_STATE", "verdict": "CLEAR", "operator": "ann"});
    call(
        "operate",
        "PUT /v1/objects/a?wait=30s",
        json!({"verdict": "CLEAR", "operator": "ann"}),
    )
    .await;
    call("operate", "PATCH /v1/objects?wait=30s", bulk).await;
    let page = call("read", "GET /v1/objects", NO_BODY).await.body;
    assert_eq!(
        column(&column(&page["objects"], "override"), "operator"),
        json!(["operate", "operate"])
    );

    let other = call(
        "report",
        "POST /v1/objects/a/reports",
        json!({"verdict": "CLEAR", "agent_id": "waf-2"}),
    );
    other.await.assert_problem(403, "cannot report as");
    assert_eq!(
        call("read", "GET /v1/me", NO_BODY).await.body,
        json!({"name": "read", "roles": ["read"]})
    );
}
