//! Several scenarios behind one proxy, as in an installation.

use anyhow::{Result, ensure};
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    response::{IntoResponse as _, Response},
};
use e2e::{Api, Application, Service, api::client_builder};
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::failover::cluster::shared;

pub(super) struct Installation {
    /// The proxy's address.
    pub(super) url: String,
    /// One for each scenario.
    pub(super) apis: Vec<Api>,
    /// Two for each scenario, because the page is not calm without a standby.
    pub(super) services: Vec<Service>,
}

impl Installation {
    /// The application id of a scenario is `prefix` and its name.
    pub(super) async fn start(app: &Application, prefix: &str, scenarios: &[&str]) -> Result<Self> {
        let ids = Vec::from_iter(scenarios.iter().map(|name| format!("{prefix}{name}")));
        let installed = ids.join(",");
        let (mut services, mut apis, mut proxy) = (Vec::new(), Vec::new(), Router::new());
        for (scenario, id) in scenarios.iter().zip(&ids) {
            let file = scenario_file(scenario);
            let flags = [
                ("scenario", file.as_str()),
                ("application-id", id),
                ("installed-scenarios", &installed),
                ("partitions", "2"),
                ("freshness", "1h"),
            ];
            let service = app.state_service(scenario, &flags)?;
            service.ready().await?;
            let (client, url) = (client_builder().build()?, service.url().await?);
            let upstream = Router::new().fallback(move |request| async move {
                let answer = forward(&client, &url, request).await;
                answer.unwrap_or_else(|_| StatusCode::BAD_GATEWAY.into_response())
            });
            if apis.is_empty() {
                proxy = proxy.fallback_service(upstream.clone());
            }
            proxy = proxy.nest_service(&format!("/scenarios/{id}"), upstream);
            apis.push(service.api().await?);
            services.extend([
                service,
                app.state_service(&format!("{scenario}-b"), &flags)?,
            ]);
        }
        // While a partition moves, requests can fail.
        for (api, name) in apis.iter().zip(scenarios) {
            shared(api, &[(name, 1), (&format!("{name}-b"), 1)]).await?;
        }
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        tokio::spawn(axum::serve(listener, proxy).into_future());
        Ok(Self {
            url,
            apis,
            services,
        })
    }
}

pub(super) fn scenario_file(name: &str) -> String {
    let root = env!("CARGO_MANIFEST_DIR");
    format!("{root}/../../scenarios/from-file/{name}.toml")
}

async fn forward(client: &Client, url: &str, request: Request) -> Result<Response> {
    let (head, body) = request.into_parts();
    let request = client.request(head.method, format!("{url}{}", head.uri));
    let body = to_bytes(body, usize::MAX).await?;
    let answer = request.headers(head.headers).body(body).send().await?;
    let (status, headers) = (answer.status(), answer.headers().clone());
    Ok((status, headers, Body::from_stream(answer.bytes_stream())).into_response())
}

/// Lets three agents report these fields about each object.
pub(super) async fn report_all(
    api: &Api,
    objects: &[impl AsRef<str>],
    fields: Value,
) -> Result<()> {
    let reports = objects.iter().flat_map(|id| {
        ["berlin", "paris", "oslo"].map(|agent| {
            let mut report = fields.clone();
            (report["object_id"], report["agent_id"]) = (json!(id.as_ref()), json!(agent));
            report
        })
    });
    write(api, Method::POST, "reports", reports.collect()).await
}

/// Sends a write to a path below `/v1`.
pub(super) async fn write(api: &Api, method: Method, path: &str, body: Value) -> Result<()> {
    let answer = api
        .request(method, &format!("/v1/{path}?wait=30s"), Some(&body))
        .await?;
    ensure!(answer.status.is_success(), "{answer:?}");
    Ok(())
}
