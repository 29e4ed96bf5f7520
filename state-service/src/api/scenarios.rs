//! Tells the page which scenarios are behind the same proxy, and which other pages it links to.

use axum::Json;
use schemars::JsonSchema;
use serde::Serialize;

use super::extract::App;
use crate::config::PageLink;

/// The scenarios of an installation, in the order of `--installed-scenarios`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(crate) struct InstalledScenarios {
    scenarios: Vec<InstalledScenario>,
    /// The links of `--page-link`.
    links: Vec<PageLink>,
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
struct InstalledScenario {
    /// Its application id.
    name: String,
    /// The path of its page and its API.
    url: String,
    /// Is it the one that answers?
    current: bool,
}

impl InstalledScenarios {
    pub(crate) fn new(names: &[String], own: &str, links: &[PageLink]) -> Self {
        let scenario = |name: &String| InstalledScenario {
            name: name.clone(),
            url: format!("/scenarios/{name}/"),
            current: name == own,
        };
        Self {
            scenarios: names.iter().map(scenario).collect(),
            links: links.to_vec(),
        }
    }
}

/// GET /v1/scenarios
pub(super) async fn list(app: App) -> Json<InstalledScenarios> {
    Json(app.scenarios.clone())
}
