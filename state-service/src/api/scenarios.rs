//! Describes this scenario for the page, and lists the scenarios behind the same proxy and the other pages to link to.

use axum::Json;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::extract::App;
use crate::objects::example::ExampleReport;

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

/// What a client needs to present a scenario that it does not know.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ScenarioDescription {
    /// The fewest agents with the weight 1 that can raise an alarm.
    agents_for_alarm: usize,
    /// Does the number of votes for each verdict decide? It does not if votes are numbers, or if the rule reads the reports.
    counts_votes: bool,
    /// The names of the fields that are links.
    link_fields: Vec<&'static str>,
    /// The Avro schema of a report.
    report_schema: Value,
    /// Null if the scenario rejects the generated report.
    example: Option<ExampleReport>,
}

/// GET /v1/scenario
pub(super) async fn describe(app: App) -> Json<ScenarioDescription> {
    let scenario = &*app.objects.scenario;
    Json(ScenarioDescription {
        agents_for_alarm: app.agents.needed_for_alarm(),
        counts_votes: scenario.counts_votes(),
        link_fields: scenario.link_fields().to_vec(),
        report_schema: serde_json::from_str(scenario.report_schema().text()).unwrap_or_default(),
        example: ExampleReport::of(scenario),
    })
}

/// A link from the page to another one.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub(crate) struct PageLink {
    name: String,
    url: String,
}

impl PageLink {
    /// Accepts only HTTP and HTTPS, because a link with another scheme could run a script.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "write a name, = and a URL that begins with http:// or https://";
        let (name, url) = text.split_once('=').ok_or(EXPECTED)?;
        let name = name.trim();
        let url = reqwest::Url::parse(url).map_err(|_| EXPECTED)?;
        if name.is_empty() || !matches!(url.scheme(), "http" | "https") {
            return Err(EXPECTED);
        }
        Ok(Self {
            name: name.to_owned(),
            url: url.into(),
        })
    }
}
