//! Selects the open incidents of other applications that a notice names, because they are on the same host.

use std::{collections::BTreeMap, net::IpAddr};

use itertools::Itertools as _;
use serde::{Deserialize, Serialize};
use url::Url;

use super::notice::Notice;
use crate::routing::routes::Routes;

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
            if let Some(host) = host(&incident.object_id) {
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
            .filter_map(|item| host(&item.state.object_id))
            .unique();
        let found = hosts.filter_map(|host| self.0.get(&host)).flatten();
        let visible = found.filter(|other| {
            routes
                .of_object(&other.object_id)
                .any(|route| route.has(to))
        });
        visible.take(MAX_RELATED).cloned().collect()
    }
}

/// The host in an object id, in one spelling and without scheme, port and path.
fn host(object_id: &str) -> Option<String> {
    if let Ok(address) = object_id.parse::<IpAddr>() {
        return Some(address.to_string());
    }
    let rest = match object_id.split_once("://") {
        Some((scheme, rest)) if !scheme.contains('/') => rest,
        _ => object_id,
    };
    let url = Url::parse(&format!("http://{rest}")).ok()?;
    Some(url.host_str()?.trim_matches(['[', ']', '.']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_one_spelling() {
        for (id, expected) in [
            ("Shop.Example.", Some("shop.example")),
            ("https://shop.example:8443/health?a=b", Some("shop.example")),
            ("tcp://shop.example:25", Some("shop.example")),
            ("shop.example/to/https://blog.example", Some("shop.example")),
            ("münchen.example", Some("xn--mnchen-3ya.example")),
            ("2001:DB8:0::1", Some("2001:db8::1")),
            ("[2001:db8::1]:443", Some("2001:db8::1")),
            ("the shop", None),
            ("", None),
        ] {
            assert_eq!(host(id).as_deref(), expected, "{id}");
        }
    }
}
