//! The notifier's responses to `GET /v1/notices` and `GET /v1/notices/routes`. The state service passes them on.

use schemars::JsonSchema;
use serde::Serialize;

/// What has not reached its recipients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct NoticeBacklog {
    /// Is this notifier the active one? The others stand by.
    pub is_active: bool,
    /// The number of changes that recipients should have been told of by now, but were not.
    pub waiting: usize,
    /// When the oldest of these changes happened, in ms since 1970.
    pub waiting_since_ms: Option<i64>,
    /// Has an attempt failed since no change was waiting? Otherwise, the changes only wait for their turn.
    pub is_retrying: bool,
    /// Notices that were refused for good since this notifier has started.
    pub refused: u64,
    /// A line for each part of the notifier that does not work.
    pub problems: Vec<String>,
    /// Missing if each alarm has a route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrouted: Option<UnroutedAlarms>,
}

/// The present alarms that no route reports to any recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct UnroutedAlarms {
    /// The number of such alarms.
    pub count: usize,
    /// The first ids, sorted.
    pub objects: Vec<String>,
}

/// The routes that match an object.
#[derive(Debug, Serialize, JsonSchema)]
pub struct MatchingRoutes {
    /// In the order of the routes file.
    pub routes: Vec<RouteAdvice>,
}

/// The runbook and the contact of a route. Recipients are left out, because a URL can be a secret.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RouteAdvice {
    /// The name of the route.
    pub name: String,
    /// What to do: a text or a URL.
    pub runbook: Option<String>,
    /// Whom to ask.
    pub contact: Option<String>,
}
