//! Finds the largest number of attackers that each site has had within one window, at all edges together.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Debug, Default, Serialize)]
pub(super) struct Peak {
    pub(super) object_id: String,
    /// Distinct events.
    pub(super) attackers: usize,
    pub(super) within_ms: i64,
    /// When the peak was first reached, in ms since 1970.
    pub(super) at_ms: i64,
    /// All events of the site.
    pub(super) events: u64,
}

#[derive(Default)]
struct Site {
    peak: Peak,
    /// Until when each attacker counts, in ms since 1970; and the same in the order of that time.
    until_ms: BTreeMap<u64, i64>,
    expiries: BTreeSet<(i64, u64)>,
}

#[derive(Default)]
pub(super) struct Peaks(BTreeMap<String, Site>);

impl Peaks {
    /// Events must come in the order of their times. Those without a `key` all differ.
    pub(super) fn add(&mut self, site: &str, key: Option<&str>, at_ms: i64, within_ms: i64) {
        let site = self.0.entry(site.to_owned()).or_default();
        for (_, attacker) in site.expiries.extract_if(..=(at_ms, u64::MAX), |_| true) {
            site.until_ms.remove(&attacker);
        }
        site.peak.events += 1;
        let attacker = key.map_or(site.peak.events, |key| xxh3_64(key.as_bytes()));
        let until_ms = at_ms.saturating_add(within_ms);
        if let Some(old_ms) = site.until_ms.insert(attacker, until_ms) {
            site.expiries.remove(&(old_ms, attacker));
        }
        site.expiries.insert((until_ms, attacker));
        if site.expiries.len() > site.peak.attackers {
            (site.peak.attackers, site.peak.at_ms, site.peak.within_ms) =
                (site.expiries.len(), at_ms, within_ms);
        }
    }

    /// The highest peak comes first.
    pub(super) fn into_sorted(self) -> Vec<Peak> {
        let mut all = Vec::from_iter(self.0.into_iter().map(|(object_id, site)| Peak {
            object_id,
            ..site.peak
        }));
        all.sort_by_key(|peak| std::cmp::Reverse(peak.attackers));
        all
    }
}

#[test]
fn an_attacker_counts_once_and_from_its_last_event() {
    let mut peaks = Peaks::default();
    for (key, at_ms) in [
        ("a", 0),
        ("b", 1),
        ("a", 9),
        ("c", 11),
        ("d", 12),
        ("e", 19),
    ] {
        peaks.add("shop", Some(key), at_ms, 10);
    }
    let peak = peaks.into_sorted().remove(0);
    assert_eq!((peak.attackers, peak.at_ms, peak.events), (3, 12, 6));
}
