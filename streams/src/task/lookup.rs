//! Schema lookup for worker threads. Known schemas are returned at once, others are fetched in the background.
//!
//! While the registry is unavailable, records wait and are not dead-lettered. They also wait while the registry may
//! still learn of a new schema ([`common::avro::registry::PROPAGATION_DELAY`]).

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use common::avro::{
    Schema,
    registry::{Registry, RegistryError},
    wire::{self, SchemaRef},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Semaphore};

use super::Schemas;

/// How long to wait before asking the registry again for a schema id that it did not know.
const UNKNOWN_FOR: Duration = Duration::from_secs(10);
/// Maximum number of concurrent requests to the registry.
const MAX_REQUESTS: usize = 8;

/// The state of a lookup that has not returned a schema.
enum LookupState {
    Pending,
    Unknown(String, Instant),
}

impl LookupState {
    fn is_outdated(&self) -> bool {
        matches!(self, Self::Unknown(_, since) if since.elapsed() >= UNKNOWN_FOR)
    }
}

/// Finds schemas by id.
#[derive(Clone)]
pub struct SchemaLookup {
    registry: Registry,
    runtime: Handle,
    recent: HashMap<u32, Arc<Schema>>,
    answers: Arc<Mutex<HashMap<SchemaRef, LookupState>>>,
    requests: Arc<Semaphore>,
}

impl SchemaLookup {
    /// Uses `registry` for lookups, in tasks on `runtime`.
    #[must_use]
    pub fn new(registry: Registry, runtime: Handle) -> Self {
        Self {
            registry,
            runtime,
            recent: HashMap::new(),
            answers: Arc::default(),
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        }
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Starts the lookup for a record that will be processed later.
    pub fn prepare(&mut self, value: &[u8]) {
        if let Ok((id, _)) = wire::split(value) {
            self.lookup(id);
        }
    }

    /// The id of a schema that a header names, or why the registry does not have it. `None` while the lookup is under way.
    #[must_use]
    pub fn id_of(&self, schema: SchemaRef) -> Option<Result<u32, String>> {
        let known = match schema {
            SchemaRef::Id(id) => Some(id),
            SchemaRef::Guid(guid) => self.registry.known_guid(guid),
        };
        known.map(Ok).or_else(|| self.refusal(schema).map(Err))
    }

    /// Why the registry does not have a schema. If that is not known, starts a lookup and returns `None`.
    fn refusal(&self, schema: SchemaRef) -> Option<String> {
        let mut answers = self.answers.lock();
        match answers.get(&schema) {
            Some(LookupState::Pending) => return None,
            Some(answer) if answer.is_outdated() => {}
            Some(LookupState::Unknown(why, _)) => return Some(why.clone()),
            None => {}
        }
        answers.insert(schema, LookupState::Pending);
        drop(answers);
        self.ask(schema);
        None
    }

    fn ask(&self, id: SchemaRef) {
        tracing::info!(%id, "looking up a schema; its records wait");
        let registry = self.registry.clone();
        let answers = Arc::clone(&self.answers);
        let requests = Arc::clone(&self.requests);
        self.runtime.spawn(async move {
            let mut pause = Duration::from_millis(100);
            loop {
                let permit = requests.acquire().await;
                let found = match id {
                    SchemaRef::Id(id) => registry.resolve(id).await.map(drop),
                    SchemaRef::Guid(guid) => registry.resolve_guid(guid).await.map(drop),
                };
                drop(permit);
                match found {
                    Ok(()) => {
                        answers.lock().remove(&id);
                        return;
                    }
                    Err(RegistryError::Unknown { reason, .. }) => {
                        let mut answers = answers.lock();
                        answers.retain(|_, answer| !answer.is_outdated());
                        answers.insert(id, LookupState::Unknown(reason, Instant::now()));
                        return;
                    }
                    Err(error) => tracing::warn!(%error, %id, "schema lookup failed, retrying"),
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(Duration::from_secs(2));
            }
        });
    }
}

impl Schemas for SchemaLookup {
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>> {
        if let Some(schema) = self.recent.get(&id) {
            return Some(Ok(Arc::clone(schema)));
        }
        if let Some(schema) = self.registry.known(id) {
            self.recent.insert(id, Arc::clone(&schema));
            return Some(Ok(schema));
        }
        self.refusal(SchemaRef::Id(id)).map(Err)
    }
}

#[cfg(test)]
mod tests {
    use common::{avro::wire, schema};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Starts a registry that does not know any schema until each of `ids` was asked for. Returns its URL.
    async fn learning_registry(ids: &'static [u32]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut asked = Vec::new();
            while let Ok((mut connection, _)) = listener.accept().await {
                let mut request = [0; 4096];
                let length = connection.read(&mut request).await.unwrap();
                let request = String::from_utf8_lossy(&request[..length]).into_owned();
                let knows = ids.iter().all(|id| asked.contains(id));
                let is_for = |id: &&u32| request.contains(&format!("/ids/{id}?"));
                asked.extend(ids.iter().find(is_for));
                let (status, body) = if knows {
                    (200, serde_json::json!({"schema": schema::STATE}))
                } else {
                    (
                        404,
                        serde_json::json!({"error_code": 40403, "message": "?"}),
                    )
                };
                let body = body.to_string();
                let length = body.len();
                let head = format!("HTTP/1.1 {status} -\r\nconnection: close");
                let answer = format!("{head}\r\ncontent-length: {length}\r\n\r\n{body}");
                connection.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn records_wait_together_for_schemas_that_the_registry_learns_late() {
        let registry = Registry::new(&common::avro::registry::RegistryArgs {
            schema_registry_url: learning_registry(&[7, 8]).await,
            schema_registry_user: None,
            schema_registry_password: None,
            schema_registry_password_file: None,
            schema_registry_ca_file: None,
        });
        let mut lookup = SchemaLookup::new(registry.unwrap(), Handle::current());
        assert!(lookup.lookup(7).is_none());
        // The registry knows no schema until it was asked for both ids, so the second one must be looked up, too.
        lookup.prepare(&wire::header(8));
        let found = loop {
            match lookup.lookup(7) {
                Some(found) => break found,
                None => tokio::task::yield_now().await,
            }
        };
        assert_eq!(found.unwrap().name, "sharedstate.State");
    }
}
