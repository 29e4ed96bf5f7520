//! The thresholds of one trial, and the URLs that give them to the service.

use std::num::NonZeroU32;

use common::schema::CheckFields;
use mappings::{CountedRequests, PerSite, RequestRule, RequestThreshold};

use super::{
    levels::{Levels, Peak},
    lines::{LineCounts, MappedLog},
};
use crate::tools::backtest::comparison::MAX_LISTED;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Thresholds {
    /// `None` for that of each mapping.
    pub(super) attackers: Option<PerSite<u8>>,
    /// `None` for the default of the hook.
    pub(super) requests: Option<RequestRule>,
}

impl Thresholds {
    /// Does any of them replace a default?
    pub(super) fn is_given(&self) -> bool {
        self.attackers.is_some() || self.requests.is_some()
    }

    /// If the mappings differ, this is the highest of their thresholds.
    pub(super) fn attackers_of(&self, site: &str, levels: &Levels) -> u8 {
        let (_, highest) = levels.needed.unwrap_or_default();
        self.attackers
            .as_ref()
            .map_or(highest, |given| given.of(site))
    }

    /// The rule for requests that a hook would apply.
    pub(super) fn request_rule(&self, levels: &Levels) -> Option<RequestRule> {
        let by_default = || levels.has_access_log.then(RequestRule::of_busy_clients);
        self.requests.clone().or_else(by_default)
    }

    /// Most sites never come near a threshold, and need no replay. A sample of half the needed requests is too small in all but one of a
    /// billion windows.
    pub(super) fn may_be_reached_by(&self, site: &Peak, levels: &Levels) -> bool {
        let (lowest, _) = levels.needed.unwrap_or_default();
        let attackers = self
            .attackers
            .as_ref()
            .map_or(lowest, |given| given.of(&site.object_id));
        site.attackers >= attackers.into()
            || self.request_rule(levels).is_some_and(|rule| {
                let (peak, threshold) = requests_at(site, &rule);
                2 * peak > threshold.0.get().into()
            })
    }

    /// Doubles the thresholds for requests, or else those for attackers.
    pub(super) fn doubled(&self, of_requests: bool) -> Self {
        const TWO: NonZeroU32 = NonZeroU32::new(2).expect("it is not 0");
        let mut higher = self.clone();
        if let Some(rule) = higher.requests.as_mut().filter(|_| of_requests) {
            rule.thresholds = rule.thresholds.map(|number| number.saturating_mul(TWO));
        } else if let Some(given) = &mut higher.attackers {
            *given = given.map(|number| number.saturating_mul(2).min(CheckFields::MAX_EVENTS));
        }
        higher
    }

    /// The path and the query of the hook for each kind of log. `object` is the value of `--object`.
    pub(super) fn hooks(&self, lines: &LineCounts, object: Option<&str>) -> Vec<String> {
        let mut hooks = Vec::new();
        for (name, mapped) in &lines.by_mapping {
            let counts_requests = mapped.is_access_log || !lines.has_access_log();
            for site in sites_in_urls(mapped, object) {
                hooks.push(format!(
                    "/v1/hooks/{name}?{}",
                    self.query(site, counts_requests)
                ));
            }
        }
        hooks
    }

    /// With a `site`, the query names it, and has only its numbers.
    fn query(&self, site: Option<&str>, counts_requests: bool) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        if let Some(attackers) = &self.attackers {
            query.append_pair("threshold", &written(attackers, site));
        }
        if let Some(rule) = self.requests.as_ref().filter(|_| counts_requests) {
            let name = if rule.counted == CountedRequests::Pages {
                "pages"
            } else {
                "requests"
            };
            query.append_pair(name, &written(&rule.thresholds, site));
        }
        query.extend_pairs(site.map(|site| ("object", site)));
        // A query may have these characters, and people read it.
        query.finish().replace("%2C", ",").replace("%3A", ":")
    }
}

/// The site's peak of the requests that can count, and its threshold.
pub(super) fn requests_at(site: &Peak, rule: &RequestRule) -> (u64, RequestThreshold) {
    let peak = match rule.counted {
        CountedRequests::All => site.requests,
        CountedRequests::Pages | CountedRequests::OfBusyClients => site.pages,
    };
    (peak, rule.threshold_of(&site.object_id))
}

/// The value of `object=` in each URL of a log; `None` for the lines that name their site.
fn sites_in_urls<'s>(mapped: &'s MappedLog, object: Option<&'s str>) -> Vec<Option<&'s str>> {
    let has_plain_url = mapped.names_sites || mapped.unnamed_sites.is_empty();
    let unnamed = mapped
        .unnamed_sites
        .iter()
        .take(MAX_LISTED)
        .map(|site| Some(site.as_str()));
    has_plain_url
        .then_some(object)
        .into_iter()
        .chain(unnamed)
        .collect()
}

fn written<T: Copy + Ord + std::fmt::Display>(numbers: &PerSite<T>, site: Option<&str>) -> String {
    site.map_or_else(|| numbers.to_string(), |site| numbers.of(site).to_string())
}
