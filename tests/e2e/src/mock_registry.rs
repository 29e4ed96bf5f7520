//! A schema registry in this process, which numbers and deletes as Confluent documents it.
//!
//! - Ids count up from the first one: 1 in Confluent Platform, and 100001 in Confluent Cloud.
//! - Equal schemas have one id, under whatever subject.
//! - After a soft deletion, a schema can still be read by its id.
//! - A hard deletion needs a soft one first. It removes the schemas that no other subject has, and their ids are never used again.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Result;
use axum::{
    Json, Router,
    extract::{Path, Query, State},
    http::StatusCode,
    routing::{get, post},
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

type SharedContent = Arc<Mutex<Content>>;
type Refusal = (StatusCode, Json<Value>);
type Answer = Result<Json<Value>, Refusal>;

/// A running registry. Dropping this value stops it.
#[derive(Debug)]
pub struct MockRegistry {
    url: String,
    content: SharedContent,
    _server: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Content {
    is_down: bool,
    next_id: u32,
    schemas: BTreeMap<u32, Value>,
    subjects: BTreeMap<String, Subject>,
    lookups: usize,
    registrations: usize,
}

#[derive(Debug, Default)]
struct Subject {
    ids: Vec<u32>,
    is_deleted: bool,
}

#[derive(Deserialize)]
struct SchemaBody {
    schema: String,
}

#[derive(Deserialize)]
struct Deletion {
    #[serde(default)]
    permanent: bool,
}

impl MockRegistry {
    /// Starts an empty registry whose ids begin at `first_id`.
    ///
    /// # Errors
    /// No port is free.
    pub async fn start(first_id: u32) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let content = Arc::new(Mutex::new(Content::new(first_id)));
        let router = Router::new()
            .route("/subjects/{subject}", post(find).delete(delete))
            .route("/subjects/{subject}/versions", post(register))
            .route("/schemas/ids/{id}", get(look_up))
            .with_state(Arc::clone(&content));
        let mut server = JoinSet::new();
        server.spawn(async { drop(axum::serve(listener, router).await) });
        Ok(Self {
            url,
            content,
            _server: server,
        })
    }

    /// The URL for clients, without a slash at the end.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Answers 502 until [`Self::replace`] is called.
    pub fn stop(&self) {
        self.content.lock().is_down = true;
    }

    /// Puts another registry at this address, whose ids begin at `first_id`. Other programs have registered the `foreign` schemas.
    pub fn replace(&self, first_id: u32, foreign: impl IntoIterator<Item = Value>) {
        let mut content = Content::new(first_id);
        for schema in foreign {
            content.add("foreign", schema);
        }
        *self.content.lock() = content;
    }

    /// The number of requests for a schema by its id.
    #[must_use]
    pub fn lookups(&self) -> usize {
        self.content.lock().lookups
    }

    /// The number of requests to register a schema.
    #[must_use]
    pub fn registrations(&self) -> usize {
        self.content.lock().registrations
    }
}

impl Content {
    fn new(first_id: u32) -> Self {
        Self {
            next_id: first_id,
            ..Self::default()
        }
    }

    fn check_up(&self) -> Result<(), Refusal> {
        if self.is_down {
            return Err((StatusCode::BAD_GATEWAY, Json(Value::Null)));
        }
        Ok(())
    }

    fn id_of(&self, schema: &Value) -> Option<u32> {
        let (id, _) = self.schemas.iter().find(|(_, known)| *known == schema)?;
        Some(*id)
    }

    fn add(&mut self, subject: &str, schema: Value) -> u32 {
        let id = self.id_of(&schema).unwrap_or(self.next_id);
        self.next_id = self.next_id.max(id + 1);
        self.schemas.insert(id, schema);
        let subject = self.subjects.entry(subject.to_owned()).or_default();
        subject.is_deleted = false;
        if !subject.ids.contains(&id) {
            subject.ids.push(id);
        }
        id
    }

    fn remove(&mut self, subject: &str) {
        self.subjects.remove(subject);
        let subjects = &self.subjects;
        self.schemas
            .retain(|id, _| subjects.values().any(|one| one.ids.contains(id)));
    }
}

impl SchemaBody {
    fn parse(&self) -> Result<Value, Refusal> {
        let error = json!({"error_code": 42201, "message": "Invalid schema"});
        serde_json::from_str(&self.schema)
            .map_err(|_| (StatusCode::UNPROCESSABLE_ENTITY, Json(error)))
    }
}

fn not_found(error_code: u32, message: &str) -> Refusal {
    let error = json!({"error_code": error_code, "message": message});
    (StatusCode::NOT_FOUND, Json(error))
}

async fn register(
    State(content): State<SharedContent>,
    Path(subject): Path<String>,
    Json(body): Json<SchemaBody>,
) -> Answer {
    let mut content = content.lock();
    content.check_up()?;
    content.registrations += 1;
    Ok(Json(json!({"id": content.add(&subject, body.parse()?)})))
}

async fn find(
    State(content): State<SharedContent>,
    Path(name): Path<String>,
    Json(body): Json<SchemaBody>,
) -> Answer {
    let content = content.lock();
    content.check_up()?;
    let subject = content.subjects.get(&name).filter(|one| !one.is_deleted);
    let subject = subject.ok_or_else(|| not_found(40401, "Subject not found"))?;
    let id = content.id_of(&body.parse()?);
    let index = subject.ids.iter().position(|one| Some(*one) == id);
    let index = index.ok_or_else(|| not_found(40403, "Schema not found"))?;
    Ok(Json(
        json!({"subject": name, "id": id, "version": index + 1, "schema": body.schema}),
    ))
}

async fn look_up(State(content): State<SharedContent>, Path(id): Path<u32>) -> Answer {
    let mut content = content.lock();
    content.check_up()?;
    content.lookups += 1;
    let schema = content.schemas.get(&id);
    let schema = schema.ok_or_else(|| not_found(40403, "Schema not found"))?;
    Ok(Json(json!({"schema": schema.to_string()})))
}

async fn delete(
    State(content): State<SharedContent>,
    Path(name): Path<String>,
    Query(deletion): Query<Deletion>,
) -> Answer {
    let mut content = content.lock();
    content.check_up()?;
    let subject = content.subjects.get_mut(&name);
    let subject = subject.ok_or_else(|| not_found(40401, "Subject not found"))?;
    let versions = Vec::from_iter(1..=subject.ids.len());
    match (deletion.permanent, subject.is_deleted) {
        (false, false) => subject.is_deleted = true,
        (false, true) => return Err(not_found(40404, "Subject was soft deleted")),
        (true, false) => return Err(not_found(40405, "Subject was not deleted first")),
        (true, true) => content.remove(&name),
    }
    Ok(Json(json!(versions)))
}
