//! Tests two instances that speak HTTPS with each other and with clients, and accept only the logins in the access
//! file.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, Service, TIMEOUT, eventually, run_test, until};
use native_tls::{Certificate as Root, TlsConnector};
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};
use test_servers::tls::Certificate;

/// The token of the operator `ann`, and its SHA-256.
const ANN: &str = "token-of-ann";
const ANN_SHA256: &str = "a3656c50c59b9dd17e7b7539929effb20169a63d77b0453e14162984b611c5f8";
/// The token of the agent `waf-1`, and its SHA-256.
const AGENT: &str = "token-of-waf-1";
const AGENT_SHA256: &str = "7a3fcd478f5dfa84f9aa5f1840eb62c0cd52b5c18f2cf2e6712a62384a94bcb6";

#[tokio::test(flavor = "multi_thread")]
async fn instances_behind_https_let_in_only_known_callers() -> Result<()> {
    run_test("access", async |app| {
        let (old, new) = (Certificate::make()?, Certificate::make()?);
        let folder = app.folder();
        // The instances already trust the authority of the next certificate.
        fs::write(folder.join("ca.pem"), [&*old.ca_pem, &new.ca_pem].concat())?;
        fs::write(folder.join("server.pem"), &old.key_and_chain)?;
        for name in ["a", "b"] {
            let file = folder.join(format!("{name}.token"));
            fs::write(file, "a-token-of-both-instances")?;
        }
        restrict(folder, true)?;
        let (a, b) = (start(app, "a")?, start(app, "b")?);
        let client = trusting(&old.ca_pem)?;
        let (a, b) = (ready(&client, &a).await?, ready(&client, &b).await?);

        // The health check of the containers also speaks HTTPS.
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/http-ok.sh");
        let port = a.rsplit(':').next().unwrap_or_default();
        let mut check = tokio::process::Command::new("bash");
        let checked = check.args([script, port, "/readyz"]).status().await?;
        ensure!(checked.success(), "{checked}");

        let path = "/v1/objects/shop.example.com";
        for (token, status) in [(None, 401), (Some("guess"), 401), (Some(ANN), 404)] {
            let (found, body) = send(&client, Method::GET, &a, path, token, None).await?;
            ensure!(found.as_u16() == status, "{token:?}: {found} {body}");
        }
        let hop = client.get(format!("{a}{path}")).bearer_auth(ANN);
        let hop = hop.header("x-shared-state-hop", "1").send().await?;
        ensure!(hop.status() == StatusCode::FORBIDDEN, "{hop:?}");

        // One of the instances does not own the object, and asks the other one.
        let set = json!({"verdict": "UNDER_ATTACK", "operator": "somebody else"});
        let write = format!("{path}?wait=10s");
        let (status, body) = send(&client, Method::PUT, &a, &write, Some(ANN), Some(&set)).await?;
        ensure!(status == StatusCode::OK, "{status} {body}");
        for instance in [&a, &b] {
            let (status, state) =
                send(&client, Method::GET, instance, path, Some(ANN), None).await?;
            ensure!(status == StatusCode::OK, "{status} {state}");
            ensure!(state["override"]["operator"] == "ann", "{state}");
        }

        // An agent can send only its own reports, and change nothing else.
        let reports = "/v1/objects/news.example.com/reports?wait=10s";
        let report = |agent| json!({"agent_id": agent, "verdict": "CLEAR"});
        for (token, agent, status) in [
            (AGENT, "waf-1", 200),
            (AGENT, "waf-2", 403),
            (ANN, "ann", 403),
        ] {
            let report = Some(report(agent));
            let (found, body) = send(
                &client,
                Method::POST,
                &b,
                reports,
                Some(token),
                report.as_ref(),
            )
            .await?;
            ensure!(found.as_u16() == status, "{agent}: {found} {body}");
        }
        let (status, _) = send(&client, Method::PUT, &a, path, Some(AGENT), Some(&set)).await?;
        ensure!(status == StatusCode::FORBIDDEN, "{status}");

        // The next connection gets the new certificate, and the instances still reach each other.
        fs::write(folder.join("server.pem"), &new.key_and_chain)?;
        let client = trusting(&new.ca_pem)?;
        for instance in [&a, &b] {
            let what = "the new certificate counts, and the object is found";
            let look = async || send(&client, Method::GET, instance, path, Some(ANN), None).await;
            until(what, TIMEOUT, look, |(status, _)| *status == StatusCode::OK).await?;
        }

        // Instances with different tokens must refuse each other's requests.
        replace(&folder.join("b.token"), "a-token-of-only-one-instance")?;
        let mut refused = 0;
        for instance in [&a, &b] {
            let (status, body) =
                send(&client, Method::GET, instance, path, Some(ANN), None).await?;
            let detail = body["detail"].as_str().unwrap_or_default();
            // The reason comes from the forwarded request, or from the regular check of the other instance.
            let names_it = detail.contains("need the same") && detail.contains("[instances]");
            ensure!((status == StatusCode::OK) != names_it, "{status} {body}");
            refused += u32::from(names_it);
        }
        ensure!(refused == 1, "{refused} instances had to ask");
        replace(&folder.join("b.token"), "a-token-of-both-instances")?;
        let watch = async || {
            let watch = client.get(format!("{a}/v1/watch")).bearer_auth(ANN);
            anyhow::Ok(watch.send().await?)
        };
        let begins = |answer: &reqwest::Response| answer.status() == StatusCode::OK;
        let mut watch = until("a watch begins", TIMEOUT, watch, begins).await?;
        restrict(folder, false)?;
        let ends = async {
            while watch.chunk().await?.is_some() {}
            anyhow::Ok(())
        };
        tokio::time::timeout(TIMEOUT, ends).await??;
        let (status, body) = send(&client, Method::GET, &a, path, Some(ANN), None).await?;
        ensure!(status == StatusCode::UNAUTHORIZED, "{status} {body}");

        // Other instances know the address with the scheme `https`. So the instance must speak HTTPS until its restart,
        // even if the access file no longer has a certificate.
        let file = folder.join("a.toml");
        let text = fs::read_to_string(&file)?;
        let (_, without_tls) = text.split_once("[instances]").context("no section")?;
        fs::write(file, format!("[instances]{without_tls}"))?;
        let answer = client.get(format!("{a}/livez")).send().await?;
        ensure!(answer.status() == StatusCode::OK, "{answer:?}");
        Ok(())
    })
    .await
}

/// Writes the access files of both instances. `ann` says whether they contain the operator's token.
fn restrict(folder: &Path, ann: bool) -> Result<()> {
    let mut file = "[tls]\ncertificate = 'server.pem'\nkey = 'server.pem'\nca = 'ca.pem'\n\
        [instances]\ntoken_file = 'NAME.token'\n"
        .to_owned();
    file += &format!("[[tokens]]\nname = 'waf-1'\nsha256 = '{AGENT_SHA256}'\nroles = ['report']\n");
    if ann {
        file +=
            &format!("[[tokens]]\nname = 'ann'\nsha256 = '{ANN_SHA256}'\nroles = ['operate']\n");
    }
    for name in ["a", "b"] {
        let path = folder.join(format!("{name}.toml"));
        fs::write(path, file.replace("NAME", name))?;
    }
    Ok(())
}

/// Replaces a file in one step. An instance that reads a half-written file ignores it for 2 s.
fn replace(path: &Path, content: &str) -> Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, content)?;
    Ok(fs::rename(new, path)?)
}

fn start(app: &Application, name: &str) -> Result<Service> {
    let file = app.folder().join(format!("{name}.toml"));
    let file = file.display().to_string();
    app.state_service(name, &[("access-file", &file)])
}

/// A client that trusts this authority, and opens a new connection for each request.
fn trusting(ca: &str) -> Result<Client> {
    let root = Root::from_pem(ca.as_bytes())?;
    let tls = TlsConnector::builder()
        .disable_built_in_roots(true)
        .add_root_certificate(root)
        .build()?;
    let client = Client::builder().no_proxy().pool_max_idle_per_host(0);
    Ok(client.tls_backend_preconfigured(tls).build()?)
}

/// Waits until the instance is ready. This health check needs no login. Returns the URL of the instance.
async fn ready(client: &Client, service: &Service) -> Result<String> {
    let what = format!("{} is ready", service.name());
    eventually(&what, TIMEOUT, async || {
        let url = service.url().await?.replace("http:", "https:");
        let answer = client.get(format!("{url}/readyz")).send().await?;
        answer.error_for_status()?;
        Ok(url)
    })
    .await
}

async fn send(
    client: &Client,
    method: Method,
    url: &str,
    path: &str,
    token: Option<&str>,
    body: Option<&Value>,
) -> Result<(StatusCode, Value)> {
    let mut request = client.request(method, format!("{url}{path}"));
    if let Some(token) = token {
        request = request.bearer_auth(token);
    }
    if let Some(body) = body {
        request = request.json(body);
    }
    let answer = request.send().await?;
    Ok((answer.status(), answer.json().await?))
}
