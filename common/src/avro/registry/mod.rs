//! A client of the schema registry. It registers schemas, looks schemas up by id, and caches them.
//!
//! It works with any registry that has Confluent's REST API. A topic has records of several types, so subjects
//! are named `<topic>-<full record name>` (TopicRecordNameStrategy).

mod legacy;
pub mod pins;
mod plain;
mod refill;

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use parking_lot::{Mutex, RwLock};
use reqwest::{Certificate, Url, redirect::Policy};
use schema_registry_converter::{
    async_impl::schema_registry::{SrSettings, perform_sr_call},
    error::SRCError,
    schema_registry_common::{RawError, RawRegisteredSchema, SrCall},
};
use serde::Serialize;
use tokio::sync::watch;

use crate::{
    avro::{Encoder, Schema, wire::SchemaRef},
    process::config::secret::{self, Secret, without_login},
};

use plain::PlainClient;
pub use plain::records_in;

/// How to reach the schema registry.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Schema registry")]
// clap names a group after its struct. Without a group, the name cannot collide with a struct of a scenario.
#[group(skip)]
pub struct RegistryArgs {
    /// URL of a Confluent-compatible registry, such as http://localhost:8081. With several comma-separated URLs, the next one is
    /// tried if one does not respond
    #[arg(
        long,
        env = "SCHEMA_REGISTRY_URL",
        value_name = "URL",
        default_value = "http://localhost:8081",
        value_parser = check_urls,
        // A URL can have a password.
        hide_env_values = true
    )]
    pub schema_registry_url: String,
    /// User for HTTP basic authentication
    #[arg(long, env = "SCHEMA_REGISTRY_USER", value_name = "NAME")]
    pub schema_registry_user: Option<String>,
    /// Password for HTTP basic authentication; safer in a file, see --schema-registry-password-file
    #[arg(
        long,
        env = "SCHEMA_REGISTRY_PASSWORD",
        value_name = "TEXT",
        hide_env_values = true
    )]
    pub schema_registry_password: Option<Secret>,
    /// File that holds the password
    #[arg(long, env = "SCHEMA_REGISTRY_PASSWORD_FILE", value_name = "FILE")]
    pub schema_registry_password_file: Option<PathBuf>,
    /// PEM file with a certificate authority to trust, in addition to the system's
    #[arg(long, env = "SCHEMA_REGISTRY_CA_FILE", value_name = "FILE")]
    pub schema_registry_ca_file: Option<PathBuf>,
}

impl RegistryArgs {
    /// The URLs of the registry without user names and passwords, for messages.
    #[must_use]
    pub fn addresses(&self) -> String {
        addresses(&urls(&self.schema_registry_url).unwrap_or_default())
    }
}

fn addresses(urls: &[Url]) -> String {
    let plain = urls.iter().map(|url| base(&without_login(url.clone())));
    plain.collect::<Vec<_>>().join(", ")
}

/// The URL without a trailing slash, so that the path of a request can be appended.
fn base(url: &Url) -> String {
    url.as_str().trim_end_matches('/').to_owned()
}

fn is_http(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https") && url.has_host()
}

/// Parses a list of URLs that are separated by commas. The error does not show them, because they can contain
/// passwords.
fn urls(list: &str) -> Result<Vec<Url>, String> {
    let urls = list.split(',').map(|url| Url::parse(url.trim()).ok());
    let urls = urls.map(|url| url.filter(is_http)).collect::<Option<_>>();
    urls.ok_or_else(|| {
        "write http://HOST:PORT or https://HOST:PORT; several with commas".to_owned()
    })
}

fn check_urls(list: &str) -> Result<String, String> {
    urls(list).map(|_| list.to_owned())
}

/// Why a schema is not available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The registry has no Avro schema with this id, or the schema cannot be used. Asking again does not help.
    #[error("schema {id}: {reason}")]
    Unknown {
        /// The id of the missing or unusable schema.
        id: u32,
        /// The error message of the registry or of the parser.
        reason: String,
    },
    /// The registry did not answer, or does not know the schema yet. Asking again later may help.
    #[error("no schema from the registry yet: {0}")]
    Unavailable(String),
    /// The registry does not accept a schema, for example because it is not compatible with an earlier version. An
    /// operator must change the registry or the schema.
    #[error("the registry refuses the schema: {0}")]
    Refused(String),
}

/// A client of the registry that caches every schema. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Registry {
    /// One client for each URL.
    nodes: Arc<[SrSettings]>,
    url: Arc<str>,
    known: Arc<RwLock<HashMap<u32, Arc<Schema>>>>,
    /// The id that belongs to each GUID that was looked up.
    guids: Arc<RwLock<HashMap<u128, u32>>>,
    /// `None` without a registry.
    plain: Option<Arc<PlainClient>>,
    missing: Arc<Mutex<UnknownIds>>,
    /// `None` unless [`Self::pin`] was called.
    pins: Arc<Mutex<Option<pins::PinState>>>,
    refilling: Arc<tokio::sync::Mutex<()>>,
    /// The last error when a schema could not be registered; empty if there was none.
    trouble: watch::Sender<String>,
}

/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The registry can have several nodes. Each of them learns of a new schema within this time.
pub const PROPAGATION_DELAY: Duration = Duration::from_secs(5);

/// Schema ids and GUIDs that the registry has not returned, with the times of their first and last use.
#[derive(Debug, Default)]
struct UnknownIds(HashMap<u128, (Instant, Instant)>);

impl UnknownIds {
    /// When this number of ids is stored, those older than [`PROPAGATION_DELAY`] are removed. Without a limit, records that
    /// are not Avro could fill the memory, because they can contain any id.
    const MANY: usize = 10_000;

    /// An id that was not looked up for this time counts as new, because the registry may have given it to a new
    /// schema.
    const FORGOTTEN_AFTER: Duration = Duration::from_mins(10);

    /// Notes that the registry does not know `id`. Returns `true` if the id has been in use for [`PROPAGATION_DELAY`]:
    /// then no node will learn of the schema any more.
    fn is_final(&mut self, id: u128, now: Instant) -> bool {
        now.duration_since(*self.first_use(id, now)) >= PROPAGATION_DELAY
    }

    /// Notes that `id` is in use `now`, and returns since when it is.
    fn first_use(&mut self, id: u128, now: Instant) -> &mut Instant {
        if self.0.len() >= Self::MANY && !self.0.contains_key(&id) {
            self.0
                .retain(|_, (first, _)| now.duration_since(*first) < PROPAGATION_DELAY);
        }
        let (first, last) = self.0.entry(id).or_insert((now, now));
        if now.duration_since(*last) >= Self::FORGOTTEN_AFTER {
            *first = now;
        }
        *last = now;
        first
    }
}

impl Registry {
    /// Creates a client with these settings. Sends no request.
    ///
    /// # Errors
    /// A URL is invalid, or a file named in `args` cannot be read or has no certificate.
    pub fn new(args: &RegistryArgs) -> anyhow::Result<Self> {
        let mut urls = urls(&args.schema_registry_url)
            .map_err(|why| anyhow::anyhow!("schema-registry-url: {why}"))?;
        let url = addresses(&urls);
        let has_password =
            args.schema_registry_password.is_some() || args.schema_registry_password_file.is_some();
        if has_password && args.schema_registry_user.is_none() {
            tracing::warn!(
                "the password for the schema registry has no effect without --schema-registry-user"
            );
        }
        if args.schema_registry_user.is_some() {
            urls = urls.into_iter().map(without_login).collect();
        }
        // Read it only once, because it may come from a pipe.
        let password = match &args.schema_registry_user {
            Some(_) => secret::read(
                args.schema_registry_password.as_ref(),
                args.schema_registry_password_file.as_deref(),
            )?,
            None => None,
        };
        let mut nodes = Vec::new();
        for node in &urls {
            // The HTTP client uses the login in a URL, and never shows it in error messages.
            let mut settings = SrSettings::new_builder(base(node));
            settings.set_timeout(TIMEOUT);
            if let Some(user) = &args.schema_registry_user {
                settings.set_basic_authorization(user, password.as_ref().map(Secret::expose));
            }
            let settings = settings.build_with(http(args, &urls)?);
            nodes.push(settings.context("client of the schema registry")?);
        }
        Ok(Self {
            nodes: nodes.into(),
            url: url.into(),
            guids: Arc::default(),
            plain: Some(Arc::new(PlainClient::new(args, password)?)),
            known: Arc::default(),
            missing: Arc::default(),
            pins: Arc::default(),
            refilling: Arc::default(),
            trouble: watch::Sender::default(),
        })
    }

    /// A client without a registry, for tests. It knows only the schemas that it is told to [remember](Self::remember).
    /// It saves the 0.1 s that an HTTP client takes to load the system's certificates.
    #[must_use]
    pub fn offline() -> Self {
        Self {
            nodes: Arc::new([]),
            url: "".into(),
            guids: Arc::default(),
            plain: None,
            known: Arc::default(),
            missing: Arc::default(),
            pins: Arc::default(),
            refilling: Arc::default(),
            trouble: watch::Sender::default(),
        }
    }

    /// Registers the schema `text` for records in `topic`, and returns it with its id. A schema that is already
    /// registered keeps its id. If the registry refuses, for example because the user has only read access, looks for
    /// an earlier registration of the schema.
    ///
    /// # Errors
    /// [`RegistryError::Refused`] if the registry does not accept the schema. [`RegistryError::Unavailable`] if it cannot be reached, or
    /// refuses the user.
    pub async fn register(&self, topic: &str, text: &str) -> Result<Arc<Schema>, RegistryError> {
        let name = Schema::parse(0, text)
            .map_err(|e| RegistryError::Unavailable(e.to_string()))?
            .name;
        self.register_as(format!("{topic}-{name}"), text).await
    }

    /// Like [`Self::register`], under any subject.
    ///
    /// # Errors
    /// Fails like [`Self::register`].
    pub async fn register_as(
        &self,
        subject: String,
        text: &str,
    ) -> Result<Arc<Schema>, RegistryError> {
        if self.pins.lock().is_some() {
            return Box::pin(self.register_pinned(subject, text)).await;
        }
        self.remember(self.post(&subject, text).await?, text)
    }

    /// Registers a schema without caching it, and returns its id.
    async fn post(&self, subject: &str, text: &str) -> Result<u32, RegistryError> {
        let registered = self.ask(SrCall::PostNew(subject, &body(text))).await;
        match registered.and_then(|found| id_of(&found)) {
            Ok(id) => Ok(id),
            Err(refused) => self.find(subject, text).await.ok_or_else(|| {
                let why = self.explain(&format!("register {subject}"), &refused);
                match status(&refused) {
                    Some(409 | 422) => RegistryError::Refused(why),
                    _ => RegistryError::Unavailable(why),
                }
            }),
        }
    }

    /// Returns the id of the schema `text` if it is registered under `subject`, in any version.
    pub async fn find(&self, subject: &str, text: &str) -> Option<u32> {
        let found = self.ask(SrCall::PostForVersion(subject, &body(text))).await;
        found.ok()?.id
    }

    /// Sends a request to each URL in turn until one returns a schema. If none does, returns the most useful error:
    /// that the schema does not exist is more useful than another refusal, and a refusal is more useful than no answer.
    async fn ask(&self, call: SrCall<'_>) -> Result<RawRegisteredSchema, SRCError> {
        let mut failed = SRCError::non_retryable_without_cause("the list of registries is empty");
        for node in &*self.nodes {
            match perform_sr_call(node, call).await {
                Ok(found) => return Ok(found),
                Err(error) if usefulness(&error) >= usefulness(&failed) => failed = error,
                Err(_) => {}
            }
        }
        Err(failed)
    }

    /// Receives the error each time [`Self::register_patiently`] fails to register a schema.
    #[must_use]
    pub fn trouble(&self) -> watch::Receiver<String> {
        self.trouble.subscribe()
    }

    /// Registers a schema like [`Self::register`], and retries with growing pauses of up to 5 s until it succeeds.
    pub async fn register_patiently(&self, topic: &str, text: &str) -> Arc<Schema> {
        let mut pause = Duration::from_millis(200);
        loop {
            match self.register(topic, text).await {
                Ok(schema) => return schema,
                Err(error) => {
                    tracing::warn!(%error, topic, "schema not registered yet, trying again");
                    self.trouble.send_replace(error.to_string());
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_secs(5));
        }
    }

    /// Registers a schema like [`Self::register_patiently`], and returns an encoder for it.
    pub async fn encoder<T: Serialize>(&self, topic: &str, text: &str) -> Encoder<T> {
        Encoder::new(self.register_patiently(topic, text).await)
    }

    /// Returns the schema with this id if it is in the cache. Sends no request.
    #[must_use]
    pub fn known(&self, id: u32) -> Option<Arc<Schema>> {
        self.known.read().get(&id).cloned()
    }

    /// Notes that a record with this `schema` has existed for `age`. That time counts towards [`PROPAGATION_DELAY`], so a
    /// reader of a backlog does not wait anew for each unknown schema. Sends no request.
    pub fn note_use(&self, schema: SchemaRef, age: Duration) {
        let id = match schema {
            SchemaRef::Id(id) if self.known(id).is_none() => id.into(),
            SchemaRef::Guid(guid) if self.known_guid(guid).is_none() => guid,
            _ => return,
        };
        let now = Instant::now();
        let written = now.checked_sub(age.min(PROPAGATION_DELAY)).unwrap_or(now);
        let mut missing = self.missing.lock();
        let first = missing.first_use(id, now);
        *first = written.min(*first);
    }

    /// Returns the schema with this id, from the cache or from the registry.
    ///
    /// # Errors
    /// [`RegistryError::Unknown`] if there is no usable schema with this id. [`RegistryError::Unavailable`] if asking again later may
    /// help.
    pub async fn resolve(&self, id: u32) -> Result<Arc<Schema>, RegistryError> {
        if let Some(schema) = self.known(id) {
            return Ok(schema);
        }
        // Schema ids have at most 31 bits. For a larger id, some registries do not say that it is unknown, but that the
        // request is invalid.
        if i32::try_from(id).is_err() {
            let reason = "schema ids have at most 31 bits".to_owned();
            return Err(RegistryError::Unknown { id, reason });
        }
        let error = match self.fetch(id).await {
            Ok((text, referenced)) => return self.add(id, &text, &referenced),
            Err(error) => error,
        };
        let reason = self.explain(&format!("look up schema {id}"), &error);
        let is_final = match status(&error) {
            Some(404) if has_error_code(&error) => {
                self.missing.lock().is_final(id.into(), Instant::now())
            }
            Some(status) => self.is_refused_for_good(id.into(), status).await,
            _ => error.error.starts_with(NOT_AVRO),
        };
        if is_final {
            Err(RegistryError::Unknown { id, reason })
        } else {
            Err(RegistryError::Unavailable(reason))
        }
    }

    /// Is `status` the final answer about one schema, and not about this client or the whole registry? A proxy that does
    /// not find the registry can answer 404, and a registry with access rules answers 403 for an unknown id as it does for a
    /// wrong password. So check that it still returns a schema that it has.
    async fn is_refused_for_good(&self, id: u128, status: u16) -> bool {
        let known = self.known.read().keys().min().copied();
        let is_refusal = matches!(status, 400..500) && !matches!(status, 408 | 429);
        match known.filter(|_| is_refusal) {
            Some(known) if self.ask(SrCall::GetById(known)).await.is_ok() => {
                self.missing.lock().is_final(id, Instant::now())
            }
            _ => false,
        }
    }

    /// The id of the schema with this GUID, if it is in the cache. Sends no request.
    #[must_use]
    pub fn known_guid(&self, guid: u128) -> Option<u32> {
        self.guids.read().get(&guid).copied()
    }

    /// The id of the schema with this GUID, from the cache or from the registry.
    ///
    /// # Errors
    /// Fails like [`Self::resolve`]. The id in the error is 0.
    pub async fn resolve_guid(&self, guid: u128) -> Result<u32, RegistryError> {
        if let Some(id) = self.known_guid(guid) {
            return Ok(id);
        }
        let name = uuid::Uuid::from_u128(guid);
        let plain = self.plain.as_ref().context("there is no registry");
        let answer = async { plain?.id_of_guid(name).await }.await;
        let answer = answer
            .map_err(|why| RegistryError::Unavailable(format!("look up GUID {name}: {why:#}")))?;
        let status = match answer {
            Ok(id) => {
                self.guids.write().insert(guid, id);
                return Ok(id);
            }
            Err(status) => status.as_u16(),
        };
        let reason = format!(
            "{} has no schema with GUID {name} (status {status})",
            self.url
        );
        Err(if self.is_refused_for_good(guid, status).await {
            RegistryError::Unknown { id: 0, reason }
        } else {
            RegistryError::Unavailable(reason)
        })
    }

    /// Reads a schema from the registry. Returns its text, and the texts of all schemas whose types it uses.
    async fn fetch(&self, id: u32) -> Result<(String, Vec<String>), SRCError> {
        let schema = self.ask(SrCall::GetById(id)).await?;
        self.with_references(schema).await
    }

    /// Returns the text of a schema, and the texts of all schemas whose types it uses.
    async fn with_references(
        &self,
        schema: RawRegisteredSchema,
    ) -> Result<(String, Vec<String>), SRCError> {
        let mut open = schema.references.clone().unwrap_or_default();
        let text = text_of(schema)?;
        let mut seen = HashSet::new();
        let mut referenced = Vec::new();
        while let Some(reference) = open.pop() {
            if seen.insert(reference.name) {
                let call = SrCall::GetBySubjectAndVersion(&reference.subject, reference.version);
                let found = self.ask(call).await?;
                open.extend(found.references.clone().unwrap_or_default());
                referenced.push(text_of(found)?);
            }
        }
        Ok((text, referenced))
    }

    /// Returns the latest version of the schema for the record `name` in `topic`. Also returns its text, and the texts
    /// of all schemas whose types it uses.
    ///
    /// # Errors
    /// [`RegistryError::Unavailable`] if the registry does not answer, or has no such schema. [`RegistryError::Unknown`] if the schema
    /// cannot be used.
    pub async fn latest(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<(Arc<Schema>, String, Vec<String>), RegistryError> {
        let subject = format!("{topic}-{name}");
        let found = async {
            let found = self.ask(SrCall::GetLatest(&subject)).await?;
            Ok::<_, SRCError>((id_of(&found)?, self.with_references(found).await?))
        };
        let (id, (text, referenced)) = found.await.map_err(|error| {
            let doing = format!("look up the latest version of {subject}");
            RegistryError::Unavailable(self.explain(&doing, &error))
        })?;
        Ok((self.add(id, &text, &referenced)?, text, referenced))
    }

    /// Adds a schema to the cache without asking the registry. Tests use this to run without a registry.
    ///
    /// # Errors
    /// [`RegistryError::Unknown`] if the text is not a record schema.
    pub fn remember(&self, id: u32, text: &str) -> Result<Arc<Schema>, RegistryError> {
        self.add(id, text, &[])
    }

    fn add(
        &self,
        id: u32,
        text: &str,
        referenced: &[String],
    ) -> Result<Arc<Schema>, RegistryError> {
        let schema =
            Schema::parse_with(id, text, referenced).map_err(|e| RegistryError::Unknown {
                id,
                reason: e.to_string(),
            })?;
        let schema = Arc::new(schema);
        self.known.write().insert(id, Arc::clone(&schema));
        Ok(schema)
    }

    fn explain(&self, doing: &str, error: &SRCError) -> String {
        let mut text = format!("{doing} at {}: {}", self.url, error.error);
        let mut cause = std::error::Error::source(error);
        while let Some(error) = cause {
            text.push_str(&format!(": {error}"));
            cause = error.source();
        }
        text
    }
}

/// Has the registry itself sent this error, and not a proxy?
fn has_error_code(error: &SRCError) -> bool {
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref());
    source.is_some_and(|RawError { error_code, .. }| *error_code != 0)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let address = host.parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// The settings of the HTTP client: how long it waits for a connection, and which certificate authorities it trusts.
fn http(args: &RegistryArgs, urls: &[Url]) -> anyhow::Result<reqwest::ClientBuilder> {
    // This timeout is shorter than that of a request, so that the next URL is tried soon if a node is down.
    let mut client = reqwest::Client::builder().connect_timeout(Duration::from_secs(3));
    // A proxy cannot reach the registry on this machine.
    if urls.iter().all(is_loopback) {
        client = client.no_proxy();
    }
    if !urls.iter().any(|url| url.scheme() == "https") {
        client = without_certificates(client);
    }
    if let Some(path) = &args.schema_registry_ca_file {
        let pem = crate::process::pem::authorities(path).context("schema-registry-ca-file")?;
        for certificate in Certificate::from_pem_bundle(&pem)? {
            client = client.add_root_certificate(certificate);
        }
    }
    Ok(client)
}

/// Saves 2 MiB of memory by not loading the system's certificates, if no URL is https. The client then cannot follow a
/// redirect to https. It logs the new URL, so that the settings can be corrected.
fn without_certificates(client: reqwest::ClientBuilder) -> reqwest::ClientBuilder {
    let policy = Policy::custom(|attempt| {
        if attempt.url().scheme() == "https" {
            tracing::warn!(url = %attempt.url(), "the schema registry has moved: use its https URL");
            return attempt.error("moved to https");
        }
        Policy::default().redirect(attempt)
    });
    client.tls_certs_only([]).redirect(policy)
}

/// The error message for a schema of another type begins with this.
const NOT_AVRO: &str = "the schema is not an Avro schema";

/// The body of a request that registers or finds a schema.
fn body(text: &str) -> String {
    serde_json::json!({"schema": text, "schemaType": "AVRO"}).to_string()
}

fn id_of(found: &RawRegisteredSchema) -> Result<u32, SRCError> {
    found
        .id
        .ok_or_else(|| SRCError::non_retryable_without_cause("the answer has no schema id"))
}

fn text_of(found: RawRegisteredSchema) -> Result<String, SRCError> {
    if let Some(kind) = found.schema_type.filter(|kind| kind != "AVRO") {
        let name = match kind.as_str() {
            "PROTOBUF" => "Protobuf",
            "JSON" => "JSON Schema",
            other => other,
        };
        let why = format!("{NOT_AVRO}, but {name}");
        return Err(SRCError::non_retryable_without_cause(&why));
    }
    found
        .schema
        .ok_or_else(|| SRCError::non_retryable_without_cause("the answer has no schema"))
}

/// Ranks the errors of several registries; see [`Registry::ask`].
fn usefulness(error: &SRCError) -> u8 {
    match status(error) {
        Some(404) => 2,
        Some(_) => 1,
        None => 0,
    }
}

/// The HTTP status of a refusal. [`SRCError`] has it only in its text.
fn status(error: &SRCError) -> Option<u16> {
    let (_, status) = error.error.split_once("failed with status ")?;
    status.split(' ').next()?.parse().ok()
}

/// Looks a schema up, and waits for the answer. The inner error says that the registry does not have it.
///
/// # Errors
/// The registry does not answer for ten seconds.
pub fn resolve_blocking(
    registry: &Registry,
    runtime: &tokio::runtime::Handle,
    id: u32,
) -> anyhow::Result<Result<Arc<Schema>, String>> {
    if let Some(known) = registry.known(id) {
        return Ok(Ok(known));
    }
    block_on_lookup(runtime, || registry.resolve(id))
}

/// Repeats a lookup until its answer is final, like [`resolve_blocking`].
pub(crate) fn block_on_lookup<T, F: Future<Output = Result<T, RegistryError>>>(
    runtime: &tokio::runtime::Handle,
    lookup: impl Fn() -> F,
) -> anyhow::Result<Result<T, String>> {
    let began = Instant::now();
    loop {
        match runtime.block_on(lookup()) {
            Ok(found) => return Ok(Ok(found)),
            Err(error @ RegistryError::Unknown { .. }) => return Ok(Err(error.to_string())),
            Err(error) => anyhow::ensure!(began.elapsed() < Duration::from_secs(10), "{error}"),
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[cfg(test)]
mod tests;
