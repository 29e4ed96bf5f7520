//! The web server that the monitors watch. It also plays the team's default receiver in the Alertmanagers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::Result;
use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use common::now_ms;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::TcpListener;

/// This site has outages.
pub(super) const SHOP: &str = "shop.example.com";
/// This site is always up, although alerts about its disk and its certificate fire.
pub(super) const BLOG: &str = "blog.example.com";

/// How the shop answers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Health {
    #[default]
    Fine,
    Slow,
    /// The probe fails, and so does the rule about server errors.
    Status503,
    /// Only the probe fails.
    Status404,
    /// The shop is fine, but the probe of this place fails.
    CutOffFrom(&'static str),
}

#[derive(Default)]
pub(super) struct Site {
    pub(super) address: String,
    pub(super) health: Mutex<Health>,
    /// The names of the alerts that the team has got.
    pub(super) paged: Mutex<BTreeSet<String>>,
}

impl Site {
    pub(super) async fn start() -> Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let site = Arc::new(Self {
            address: listener.local_addr()?.to_string(),
            ..Self::default()
        });
        let router = Router::new()
            .route("/pages/{site}/{place}", get(page))
            .route("/metrics/{site}", get(metrics))
            .route("/team", post(team))
            .with_state(Arc::clone(&site));
        tokio::spawn(axum::serve(listener, router).into_future());
        Ok(site)
    }

    fn health_of(&self, name: &str) -> Health {
        match name {
            SHOP => *self.health.lock(),
            _ => Health::Fine,
        }
    }
}

async fn page(
    State(site): State<Arc<Site>>,
    Path((name, place)): Path<(String, String)>,
) -> StatusCode {
    match site.health_of(&name) {
        Health::Status503 => StatusCode::SERVICE_UNAVAILABLE,
        Health::Status404 => StatusCode::NOT_FOUND,
        Health::CutOffFrom(cut_off) if cut_off == place => StatusCode::NOT_FOUND,
        Health::Slow => {
            tokio::time::sleep(Duration::from_millis(150)).await;
            StatusCode::OK
        }
        _ => StatusCode::OK,
    }
}

/// A full disk, and a certificate that expires tomorrow. As with a real probe by TLS, the certificate's metric
/// disappears while the site is down, which ends its alerts.
async fn metrics(State(site): State<Arc<Site>>, Path(name): Path<String>) -> String {
    match site.health_of(&name) {
        Health::Status503 | Health::Status404 => String::new(),
        _ => format!(
            "node_filesystem_avail_bytes 0\nprobe_ssl_earliest_cert_expiry {}\n",
            now_ms() / 1_000 + 86_400
        ),
    }
}

async fn team(State(site): State<Arc<Site>>, Json(body): Json<Value>) {
    let alerts = body["alerts"].as_array().into_iter().flatten();
    let names = alerts.filter_map(|alert| alert["labels"]["alertname"].as_str());
    site.paged.lock().extend(names.map(str::to_owned));
}
