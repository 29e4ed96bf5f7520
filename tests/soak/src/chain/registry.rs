//! A schema registry in this process, with the two routes of Confluent's API that the programs need. The start of a real one
//! takes more CPU time than a round, and the end-to-end tests cover its loss.

use std::sync::Arc;

use anyhow::Result;
use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

/// The texts of the schemas from id 1 on; `None` while the registry is down.
type SchemaTexts = Arc<Mutex<Option<Vec<String>>>>;

pub(super) struct MemoryRegistry {
    pub(super) url: String,
    pub(super) schemas: SchemaTexts,
}

impl MemoryRegistry {
    pub(super) async fn start(tasks: &mut JoinSet<()>) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let schemas = Arc::new(Mutex::new(Some(Vec::new())));
        let router = Router::new()
            .route("/subjects/{subject}/versions", post(register))
            .route("/schemas/ids/{id}", get(look_up))
            .with_state(Arc::clone(&schemas));
        tasks.spawn(async { drop(axum::serve(listener, router).await) });
        Ok(Self { url, schemas })
    }
}

async fn register(
    State(schemas): State<SchemaTexts>,
    Json(body): Json<Value>,
) -> Result<Json<Value>, StatusCode> {
    let mut schemas = schemas.lock();
    let schemas = schemas.as_mut().ok_or(StatusCode::BAD_GATEWAY)?;
    let text = body["schema"]
        .as_str()
        .ok_or(StatusCode::UNPROCESSABLE_ENTITY)?;
    let index = schemas
        .iter()
        .position(|one| one == text)
        .unwrap_or_else(|| {
            schemas.push(text.to_owned());
            schemas.len() - 1
        });
    Ok(Json(json!({"id": index + 1})))
}

async fn look_up(
    State(schemas): State<SchemaTexts>,
    Path(id): Path<usize>,
) -> Result<(StatusCode, Json<Value>), StatusCode> {
    let schemas = schemas.lock();
    let schemas = schemas.as_ref().ok_or(StatusCode::BAD_GATEWAY)?;
    Ok(match schemas.get(id.wrapping_sub(1)) {
        Some(text) => (StatusCode::OK, Json(json!({"schema": text}))),
        None => (
            StatusCode::NOT_FOUND,
            Json(json!({"error_code": 40403, "message": "Schema not found"})),
        ),
    })
}
