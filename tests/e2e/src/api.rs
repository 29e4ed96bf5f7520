//! A client of the REST API with Rust types.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use common::schema::ObjectState;
use native_tls::TlsConnector;
use reqwest::{Client, ClientBuilder, Method, StatusCode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::Metrics;

/// The REST API of one state service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Api {
    client: Client,
    url: String,
}

/// An answer of the service with any status.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// HTTP status of the answer.
    pub status: StatusCode,
    /// Body of the answer. If it is not JSON, this is a string.
    pub body: Value,
}

impl Answer {
    /// Decodes the body, if the status is a success.
    ///
    /// # Errors
    /// The status is not a success, or the body does not fit the type `T`.
    pub fn json<T: DeserializeOwned>(self) -> Result<T> {
        ensure!(self.status.is_success(), "{} {}", self.status, self.body);
        let shown = self.body.to_string();
        serde_json::from_value(self.body).with_context(|| format!("unexpected body {shown}"))
    }
}

/// Body of a request that sets the state of an object by an override.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Set<'a> {
    /// The verdict to set: one of the scenario's verdicts.
    pub verdict: &'a str,
    /// Name of the operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operator: Option<&'a str>,
    /// The operator's reason for the override.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<&'a str>,
    /// How long the override lasts, such as `15m`. With `None`, it lasts until an operator ends it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<&'a str>,
}

/// Answer to a request that changes an object.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Written {
    /// Where the command is in the reports topic, as `partition:offset`.
    pub position: String,
    /// Was the command applied before the answer was sent?
    pub applied: bool,
}

/// The latest report of one agent about an object.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Report {
    /// Id of the agent.
    pub agent_id: String,
    /// Does the report count in the current vote? It does not if it is too old.
    pub counted: bool,
    /// Weight of the agent's vote.
    pub weight: u32,
    /// The fields of the report, as the agent sent them.
    pub report: Value,
}

/// One page of the list of objects, sorted by id.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Page {
    /// The states of the objects on this page.
    pub objects: Vec<ObjectState>,
    /// Value of the parameter `after` that returns the next page; `None` on the last page.
    pub next: Option<String>,
}

/// The instances and partitions of an application, as one instance knows them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Cluster {
    /// Id of the instance that has answered.
    pub instance: String,
    /// Id of the application.
    pub application_id: String,
    /// Number of the current plan. It is 0 until the first plan is made.
    pub plan: u64,
    /// Id of the instance that makes the plans.
    pub leader: Option<String>,
    /// Number of partitions of the application's state.
    pub partitions: u32,
    /// All instances that are known, including absent ones.
    pub instances: Vec<Instance>,
    /// All partitions with their owners and standbys.
    pub tasks: Vec<Task>,
    /// Consumers of other programs that have joined the application's consumer group by mistake.
    pub strangers: Vec<String>,
    /// Why the answering instance does not process all partitions that it owns; `None` if it does.
    pub not_ready: Option<String>,
}

/// An instance of the application.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Instance {
    /// Id of the instance.
    pub id: String,
    /// URL at which other instances reach this one.
    pub endpoint: String,
    /// Label of the instance's location; `None` if it has none.
    pub rack: Option<String>,
    /// Does the instance send heartbeats?
    pub present: bool,
    /// Progress of the instance's incomplete stores, by partition.
    pub restores: BTreeMap<u32, Restore>,
}

/// Progress of a store that is being restored.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Restore {
    /// Number of changelog records that are still missing in the store; `None` if that is not known yet.
    pub remaining: Option<i64>,
    /// Number of records that the instance restores per second.
    pub records_per_second: u64,
    /// Estimated time until the store is complete, in seconds; `None` if there is no estimate.
    pub seconds_left: Option<u64>,
}

/// A partition of the application, and the instances that have its state.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Task {
    /// Number of the partition.
    pub partition: u32,
    /// Id of the instance that should process the partition; `None` if no instance can.
    pub owner: Option<String>,
    /// Does the owner already process the partition?
    pub running: bool,
    /// Instances that keep a copy of the partition's store.
    pub standbys: Vec<Standby>,
}

/// An instance that keeps a copy of a partition's store.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Standby {
    /// Id of the instance.
    pub instance: String,
    /// Number of changelog records that are missing in the copy; `None` before the first heartbeat of the instance.
    pub lag: Option<i64>,
}

impl Cluster {
    /// The number of the partition that holds this object.
    pub fn partition_of(&self, id: &str) -> u32 {
        common::kafka::partitioner::partition_of(id.as_bytes(), self.partitions.max(1))
    }

    /// Id of the instance that processes this object; `None` while no instance does.
    pub fn owner_of(&self, id: &str) -> Option<&str> {
        let partition = self.partition_of(id);
        let task = self.tasks.iter().find(|task| task.partition == partition)?;
        task.owner.as_deref().filter(|_| task.running)
    }

    /// Number of partitions that this instance processes.
    pub fn running_at(&self, instance: &str) -> usize {
        let mine = |task: &&Task| task.running && task.owner.as_deref() == Some(instance);
        self.tasks.iter().filter(mine).count()
    }
}

impl Api {
    /// Creates a client for the state service at `url`.
    pub fn new(client: Client, url: String) -> Self {
        Self { client, url }
    }

    /// URL of the state service, without a path.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// URL of an object in the API.
    pub fn object_url(&self, id: &str) -> String {
        format!("{}{}", self.url, object(id))
    }

    /// Sends a request. `path` is the part of the URL after the port, including the query.
    ///
    /// # Errors
    /// The service does not answer.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Answer> {
        let url = format!("{}{path}", self.url);
        let mut request = self.client.request(method.clone(), &url);
        if let Some(body) = body {
            request = request.json(body);
        }
        let context = || format!("{method} {url}");
        let answer = request.send().await.with_context(context)?;
        let status = answer.status();
        let text = answer.text().await.with_context(context)?;
        let body = serde_json::from_str(&text).unwrap_or(Value::String(text));
        Ok(Answer { status, body })
    }

    async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.request(Method::GET, path, None).await?.json()
    }

    /// Returns the state of an object, or `None` if the service does not know the object.
    ///
    /// # Errors
    /// The service does not answer, or answers with an error.
    pub async fn get(&self, id: &str) -> Result<Option<ObjectState>> {
        let answer = self.request(Method::GET, &object(id), None).await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        answer.json().map(Some)
    }

    /// Returns the state of an object that the service must know.
    ///
    /// # Errors
    /// The service does not know the object, or does not answer.
    pub async fn state(&self, id: &str) -> Result<ObjectState> {
        let state = self.get(id).await?;
        state.with_context(|| format!("{id} is not known"))
    }

    /// Returns the latest report of each agent about an object.
    ///
    /// # Errors
    /// The service does not know the object, or does not answer.
    pub async fn reports(&self, id: &str) -> Result<Vec<Report>> {
        self.read(&format!("{}/reports", object(id))).await
    }

    /// Returns a page of objects. `query` is empty, or a query such as `?verdict=CLEAR&limit=10`.
    ///
    /// # Errors
    /// The service does not answer.
    pub async fn list(&self, query: &str) -> Result<Page> {
        self.read(&format!("/v1/objects{query}")).await
    }

    /// Returns the instances and partitions, as this instance knows them.
    ///
    /// # Errors
    /// The service does not answer.
    pub async fn cluster(&self) -> Result<Cluster> {
        self.read("/v1/cluster").await
    }

    /// Sets the state of an object, and waits until this is applied.
    ///
    /// # Errors
    /// The service refuses the request, or does not apply the command within 10 s.
    pub async fn set(&self, id: &str, set: &Set<'_>) -> Result<Written> {
        let body = serde_json::to_value(set)?;
        self.write(Method::PUT, &object(id), Some(&body)).await
    }

    /// Ends the override of an object, and waits until this is applied.
    ///
    /// # Errors
    /// The service refuses the request, or does not apply the command within 10 s.
    pub async fn clear(&self, id: &str) -> Result<Written> {
        let path = format!("{}/override", object(id));
        self.write(Method::DELETE, &path, None).await
    }

    /// Deletes an object, and waits until this is applied.
    ///
    /// # Errors
    /// The service refuses the request, or does not apply the command within 10 s.
    pub async fn delete(&self, id: &str) -> Result<Written> {
        self.write(Method::DELETE, &object(id), None).await
    }

    async fn write(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Written> {
        let path = format!("{path}?wait=10s");
        let written: Written = self.request(method, &path, body).await?.json()?;
        ensure!(written.applied, "not applied within 10 s: {written:?}");
        Ok(written)
    }

    /// Reads the current metrics of the instance.
    ///
    /// # Errors
    /// The instance does not answer.
    pub async fn metrics(&self) -> Result<Metrics> {
        let url = format!("{}/metrics", self.url);
        let answer = self.client.get(url).send().await?.error_for_status()?;
        Ok(Metrics::new(answer.text().await?))
    }
}

/// Starts to build an HTTP client. All clients share one TLS configuration, because loading the system's certificates
/// takes 0.1 s.
pub fn client_builder() -> ClientBuilder {
    static TLS: LazyLock<TlsConnector> =
        LazyLock::new(|| TlsConnector::new().expect("the system's TLS library works"));
    Client::builder()
        .no_proxy()
        .tls_backend_preconfigured(TLS.clone())
}

pub(crate) fn client() -> Result<Client> {
    let client = client_builder()
        .connect_timeout(Duration::from_secs(2))
        .timeout(Duration::from_secs(15));
    client.build().context("an HTTP client")
}

/// The path of an object in the API.
fn object(id: &str) -> String {
    let id: String = form_urlencoded::byte_serialize(id.as_bytes()).collect();
    // A plus means a space in a query, but not in a path. So write `%20`.
    format!("/v1/objects/{}", id.replace('+', "%20"))
}
