//! Requests to the API of the state service.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Result, bail, ensure};
use common::{http::access::Access, process::config::secret::Secret};
use serde::de::DeserializeOwned;

use crate::config::Config;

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
    /// `None` if the settings have no address of the service.
    pub(crate) fn new(config: &Config, access: &Access) -> Result<Option<Self>> {
        let Some(base) = config.service_url.as_ref().or(config.api_url.as_ref()) else {
            return Ok(None);
        };
        let own = reqwest::Certificate::from_pem_bundle(&access.ca().unwrap_or_default())?;
        let client = reqwest::Client::builder().tls_certs_merge(own).no_proxy();
        Ok(Some(Self {
            client: client.build()?,
            base: base.trim_end_matches('/').to_owned(),
            // The token of the instances allows everything. So it is sent only to `--service-url`, and never to
            // `--api-url`, which may be a proxy.
            token: config.service_url.as_ref().and(access.instance_token()),
            application_id: config.application_id.clone(),
            is_confirmed: false.into(),
        }))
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
        if let Ok(cluster) = self.get::<serde_json::Value>("/v1/cluster", None).await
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

    /// Fails with the reason that `/readyz` gives. The caller must set a timeout.
    pub(crate) async fn check_ready(&self) -> Result<()> {
        let answer = self
            .client
            .get(format!("{}/readyz", self.base))
            .send()
            .await;
        let answer = answer.map_err(reqwest::Error::without_url)?;
        let status = answer.status();
        if status.is_success() {
            return Ok(());
        }
        let problem: serde_json::Value = answer.json().await.unwrap_or_default();
        match problem["detail"].as_str() {
            Some(why) => bail!("{why}"),
            None => bail!("/readyz answers {status}"),
        }
    }

    /// Reads `path`, which may have a query. `after` is the cursor of a page. There is no timeout.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        after: Option<&str>,
    ) -> reqwest::Result<T> {
        let url = format!("{}{path}", self.base);
        let mut request = self.client.get(url).query(&[("after", after)]);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token.expose());
        }
        request.send().await?.error_for_status()?.json().await
    }
}
