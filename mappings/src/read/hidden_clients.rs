//! Notices a log whose lines name only proxies, so that it can show neither attackers nor busy clients. This code is pure.

use std::collections::BTreeSet;

use common::schema::events::EventDetails;
use xxhash_rust::xxh3::xxh3_64;

use super::{clients, warning::WarningCause};

/// The warning needs this many requests in a row that name only proxies.
const MIN_REQUESTS: u32 = 200;
/// It also needs this many different paths, because a proxy's health checks ask for only a few.
const MIN_PATHS: usize = 20;
/// A scanner can claim to forward for others, but is rarely a site's only visitor for this long; in ms.
const MIN_FORWARDING_MS: i64 = 3_600_000;

/// The latest requests in a row that have come through proxies.
#[derive(Debug, Default)]
pub(super) struct ProxiedRequests {
    count: u32,
    /// Hashes of the first different paths.
    paths: BTreeSet<u64>,
    /// When the first of them was made, in ms since 1970.
    since_ms: Option<i64>,
}

impl ProxiedRequests {
    /// Takes the next request of a log. Warns as long as its clients are hidden.
    pub(super) fn add(&mut self, request: &EventDetails, at_ms: i64) -> Option<WarningCause> {
        if !request.forwards && !clients::is_unknown(request) {
            if self.count > 0 {
                *self = Self::default();
            }
            return None;
        }
        self.count = self.count.saturating_add(1);
        if self.paths.len() < MIN_PATHS {
            self.paths
                .extend(request.path.as_deref().map(|path| xxh3_64(path.as_bytes())));
        }
        let lasted_ms = at_ms.saturating_sub(*self.since_ms.get_or_insert(at_ms));
        let is_certain = self.count >= MIN_REQUESTS
            && self.paths.len() >= MIN_PATHS
            && (!request.forwards || lasted_ms >= MIN_FORWARDING_MS);
        is_certain
            .then(|| WarningCause::ClientsHidden(request.key.clone().filter(|_| request.forwards)))
    }
}

#[test]
fn clients_are_hidden_if_many_different_requests_in_a_row_name_only_proxies() {
    // Each step has a client, the number of its requests and of their paths, and the seconds between them.
    let is_hidden = |steps: &[(&str, i64, i64, i64)]| {
        let (mut log, mut warning) = (ProxiedRequests::default(), None);
        for (client, count, paths, seconds) in steps {
            for number in 0..*count {
                let mut request = EventDetails::default();
                request.key = Some((*client).to_owned());
                request.forwards = *client == "forwarder";
                request.path = Some(format!("/{}", number % paths));
                warning = log.add(&request, number * seconds * 1_000);
            }
        }
        warning.is_some()
    };
    assert!(is_hidden(&[("proxies", 200, 20, 0)]));
    assert!(!is_hidden(&[("proxies", 199, 20, 0)]));
    assert!(!is_hidden(&[("proxies", 9_000, 3, 10)]), "health checks");
    assert!(!is_hidden(&[
        ("proxies", 200, 20, 0),
        ("visitor", 1, 1, 0),
        ("proxies", 100, 20, 0)
    ]));
    assert!(!is_hidden(&[("forwarder", 2_000, 2_000, 1)]), "a scanner");
    assert!(is_hidden(&[("forwarder", 200, 20, 20)]));
}
