//! Selects the open incidents of other applications that a notice names, because they are on the same host.

use std::collections::BTreeMap;

use common::schema::pattern::host_of;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use super::notice::Notice;
use crate::routing::{RouteTarget, routes::Routes};

/// Maximum number of related incidents in a notice.
const MAX_RELATED: usize = 10;

/// An open incident of another application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RelatedIncident {
    pub application_id: String,
    pub object_id: String,
    pub verdict: String,
    /// The object's page; `None` without `--api-url`.
    pub url: Option<String>,
}

/// Open incidents by their host.
#[derive(Debug, Default)]
pub(crate) struct IncidentsByHost(BTreeMap<String, Vec<RelatedIncident>>);

impl IncidentsByHost {
    pub(crate) fn new(incidents: impl IntoIterator<Item = RelatedIncident>) -> Self {
        let mut all = Self::default();
        for incident in incidents {
            if let Some(host) = host_of(&incident.object_id) {
                all.0.entry(host).or_default().push(incident);
            }
        }
        all
    }

    /// The incidents on the hosts of `notice`. Customers can share a host, so an object must match a route of `to`.
    pub(crate) fn related_to(
        &self,
        notice: &Notice,
        to: &str,
        routes: &Routes,
    ) -> Vec<RelatedIncident> {
        let objects = notice.items.iter().filter(|item| item.is_object());
        let hosts = objects
            .filter_map(|item| host_of(&item.state.object_id))
            .unique();
        let found = hosts.filter_map(|host| self.0.get(&host)).flatten();
        let visible = found.filter(|other| {
            routes
                .of_target(RouteTarget::Object(&other.object_id, &[]))
                .any(|route| route.has(to))
        });
        visible.take(MAX_RELATED).cloned().collect()
    }
}
