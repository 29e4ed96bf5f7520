//! The HTTP client for requests to other instances and to notifiers, and the headers that instances send each other.

use std::{borrow::Cow, sync::Arc, time::Duration};

use axum::http::{HeaderName, HeaderValue, Method};
use common::http::access::Access;
use reqwest::Certificate;
use tokio::sync::Mutex;

/// Header of a request that another instance has forwarded. The receiver answers it itself or refuses it, but never
/// forwards it.
pub(crate) const HOP: HeaderName = HeaderName::from_static("x-shared-state-hop");
/// The value of [`HOP`].
const HOP_VERSION: HeaderValue = HeaderValue::from_static("2");
/// Header of a request that a stopping instance has passed on. If the receiver is stopping too, its answer also has this
/// header.
pub(crate) const HANDED_OVER: HeaderName = HeaderName::from_static("x-shared-state-handed-over");
/// Header of a forwarded request: the numbers of the partitions that the receiver should own. It refuses a list request
/// if it does not have all of them.
pub(crate) const PARTITIONS: HeaderName = HeaderName::from_static("x-shared-state-partitions");
/// The headers that only instances may send.
pub(crate) static INTERNAL_HEADERS: [HeaderName; 3] = [HOP, HANDED_OVER, PARTITIONS];
/// Header of a response: the outcome of the command whose position the request gave in `at_least`.
pub(crate) const OUTCOME: HeaderName = HeaderName::from_static("x-shared-state-outcome");

/// An HTTP client for requests to other instances and to notifiers. The inner client is created only for the first
/// request, because that loads the system's certificates. An instance that runs alone may never need them.
#[derive(Debug)]
pub(crate) struct PeerClient {
    current: Mutex<Option<ClientWithCa>>,
    access: Access,
}

/// An HTTP client, and the certificate authority that it trusts in addition to those of the system.
#[derive(Debug)]
struct ClientWithCa {
    ca: Option<Arc<[u8]>>,
    client: reqwest::Client,
}

impl PeerClient {
    /// Creates a client that logs in at other instances as `access` says.
    pub(crate) fn new(access: Access) -> Self {
        Self {
            current: Mutex::default(),
            access,
        }
    }

    pub(crate) async fn request(
        &self,
        method: Method,
        url: String,
    ) -> reqwest::Result<reqwest::RequestBuilder> {
        let request = self.current().await?.request(method, url);
        Ok(match self.access.instance_token() {
            Some(token) => request.bearer_auth(token.expose()),
            None => request,
        })
    }

    /// A request that this instance makes on behalf of a client. The receiver answers it itself.
    pub(crate) async fn forward(
        &self,
        method: Method,
        url: String,
    ) -> reqwest::Result<reqwest::RequestBuilder> {
        let request = self.request(method, url).await?;
        Ok(request.header(HOP, HOP_VERSION))
    }

    /// The current client. Creates a new one if the access file names another authority.
    async fn current(&self) -> reqwest::Result<reqwest::Client> {
        let ca = self.access.ca();
        let mut current = self.current.lock().await;
        if let Some(current) = current.as_ref().filter(|current| current.ca == ca) {
            return Ok(current.client.clone());
        }
        let mut client = reqwest::Client::builder()
            .connect_timeout(Duration::from_secs(1))
            .no_proxy();
        for certificate in Certificate::from_pem_bundle(ca.as_deref().unwrap_or_default())? {
            client = client.add_root_certificate(certificate);
        }
        let client = client.build()?;
        *current = Some(ClientWithCa {
            ca,
            client: client.clone(),
        });
        Ok(client)
    }
}

/// The innermost cause of an error, such as `Connection refused` or an unknown certificate.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().unwrap_or(error).to_string()
}

/// Adds `scheme` to an address that has none. So the setting can be a plain `host:port`, like
/// `application.server` of Kafka Streams.
pub(crate) fn with_scheme<'u>(url: &'u str, scheme: &str) -> Cow<'u, str> {
    if url.contains("://") {
        Cow::Borrowed(url)
    } else {
        Cow::Owned(format!("{scheme}://{url}"))
    }
}
