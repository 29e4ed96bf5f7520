//! Requests to the API of the state service.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Result, ensure};
use common::{http::access::Access, process::config::secret::Secret};
use reqwest::{RequestBuilder, StatusCode, header::CACHE_CONTROL, redirect::Policy};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::config::Config;

/// Maximum number of redirects that a request follows.
const MAX_REDIRECTS: usize = 5;

/// Why a request of a probe has not got the response of a working state service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ServiceFailure {
    /// There is no response, or its status is 5xx.
    Unavailable(String),
    /// The service or a proxy has rejected the request, or has responded with something else, such as a login page.
    Rejected(StatusCode),
}

/// A client with the certificate authorities and the token that the access file had when it was created.
pub(crate) struct ServiceClient {
    client: reqwest::Client,
    base: String,
    token: Option<Secret>,
    application_id: String,
    /// Has the service named that application?
    is_confirmed: AtomicBool,
}

impl ServiceClient {
    pub(crate) fn new(config: &Config, access: &Access) -> Result<Self> {
        let base = config.service_address()?;
        let own = reqwest::Certificate::from_pem_bundle(&access.ca().unwrap_or_default())?;
        let client = reqwest::Client::builder().tls_certs_merge(own).no_proxy();
        Ok(Self {
            client: client.redirect(redirects_within_host()).build()?,
            base: base.trim_end_matches('/').to_owned(),
            // The token of the instances allows everything. So it is sent only to `--service-url`, and never to
            // `--api-url`, which may be a proxy.
            token: config.service_url.as_ref().and(access.instance_token()),
            application_id: config.application_id.clone(),
            is_confirmed: false.into(),
        })
    }

    /// Like [`Self::check_application`], but asks only until the service has named the right one.
    pub(crate) async fn check_application_once(&self) -> Result<()> {
        if self.is_confirmed.load(Relaxed) {
            return Ok(());
        }
        self.check_application().await
    }

    /// Fails if the service says that it runs another application. The caller must set a timeout.
    pub(crate) async fn check_application(&self) -> Result<()> {
        if let Ok(cluster) = self.get::<Value>("/v1/cluster", None).await
            && let Some(found) = cluster["application_id"].as_str()
        {
            let wanted = &self.application_id;
            ensure!(
                found == wanted,
                "--service-url leads to application {found}, not to {wanted}"
            );
            self.is_confirmed.store(true, Relaxed);
        }
        Ok(())
    }

    /// The response of `GET /v1/agents`. The caller must set a timeout.
    pub(crate) async fn list_agents(&self) -> Result<Value, ServiceFailure> {
        let body = body_of(self.request_with_token("/v1/agents?expected=true")).await?;
        match serde_json::from_str::<Value>(&body) {
            Ok(list) if list["agents"].is_array() => Ok(list),
            _ => Err(ServiceFailure::Rejected(StatusCode::OK)),
        }
    }

    /// Succeeds only if a state service says that it is ready. The caller must set a timeout.
    pub(crate) async fn check_ready(&self) -> Result<(), ServiceFailure> {
        match body_of(self.request("/readyz")).await?.trim() {
            "ready" => Ok(()),
            _ => Err(ServiceFailure::Rejected(StatusCode::OK)),
        }
    }

    /// The names of the fields of the states; `None` if the service does not tell them, as for a scenario without a rule
    /// file. The API lists them only when it refuses a filter. The caller must set a timeout.
    pub(crate) async fn field_names(&self) -> Result<Option<Vec<String>>> {
        let request = self.request_with_token("/v1/objects?limit=1&match=none&field=-:-");
        let response = request.send().await.map_err(reqwest::Error::without_url)?;
        let status = response.status();
        if status != StatusCode::BAD_REQUEST {
            ensure!(status.is_success(), "HTTP status {status}");
            return Ok(None);
        }
        let problem: Value = response.json().await.map_err(reqwest::Error::without_url)?;
        Ok(problem["detail"].as_str().and_then(fields_in_refusal))
    }

    /// Reads `path`, which may have a query. `after` is the cursor of a page. There is no timeout. Errors do not have the
    /// URL, which can have a password.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        after: Option<&str>,
    ) -> reqwest::Result<T> {
        let request = self.request_with_token(path).query(&[("after", after)]);
        let reading = async { request.send().await?.error_for_status()?.json().await };
        reading.await.map_err(reqwest::Error::without_url)
    }

    fn request(&self, path: &str) -> RequestBuilder {
        // A proxy in front of the service must not respond from its cache.
        let request = self.client.get(format!("{}{path}", self.base));
        request.header(CACHE_CONTROL, "no-cache")
    }

    fn request_with_token(&self, path: &str) -> RequestBuilder {
        match &self.token {
            Some(token) => self.request(path).bearer_auth(token.expose()),
            None => self.request(path),
        }
    }
}

/// The fields that the service offers when it refuses a filter for an unknown one.
fn fields_in_refusal(detail: &str) -> Option<Vec<String>> {
    match detail.split_once("choose one of ") {
        Some((_, names)) => Some(names.split(", ").map(str::to_owned).collect()),
        None => detail.ends_with("have no fields").then(Vec::new),
    }
}

/// Follows a redirect such as that from HTTP to HTTPS. One to another host usually leads to a login, and whether that host
/// responds says nothing about the service.
fn redirects_within_host() -> Policy {
    Policy::custom(|attempt| {
        let mut previous = attempt.previous().iter();
        let is_same_host = previous.all(|url| url.host() == attempt.url().host());
        if is_same_host && attempt.previous().len() <= MAX_REDIRECTS {
            attempt.follow()
        } else {
            attempt.stop()
        }
    })
}

/// Sends `request`, and returns the body if the status is 2xx.
async fn body_of(request: RequestBuilder) -> Result<String, ServiceFailure> {
    let response = request.send().await.map_err(unavailable)?;
    let status = response.status();
    let body = response.text().await.map_err(unavailable)?;
    if status.is_success() {
        return Ok(body);
    }
    if !status.is_server_error() {
        return Err(ServiceFailure::Rejected(status));
    }
    let problem: Value = serde_json::from_str(&body).unwrap_or_default();
    Err(ServiceFailure::Unavailable(
        match problem["detail"].as_str() {
            Some(why) => why.to_owned(),
            None => format!("HTTP status {status}"),
        },
    ))
}

fn unavailable(error: reqwest::Error) -> ServiceFailure {
    let error = anyhow::Error::new(error.without_url());
    ServiceFailure::Unavailable(error.root_cause().to_string())
}
