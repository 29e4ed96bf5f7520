//! Selects the reports that a scenario takes from the past of its source topic, at its first start.
//!
//! Only a report that would still count is copied. Older ones would look like reports that came too late, and one that its
//! agent has replaced would repeat an incident that is over.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
};

use common::schema::CheckFields;

use super::topic::Offsets;
use crate::objects::source::SourceReport;

/// Maximum number of votes whose latest report is searched for. All reports of further votes are copied.
const MAX_VOTES: usize = 1_000_000;
/// A report that expires within this time could be late when its copy arrives; in ms.
const MAX_COPY_DELAY_MS: i64 = 10_000;

/// The records that the topic had before the first start.
pub(super) struct History {
    ends: Offsets,
    /// Records from before this time are ignored, even if they are invalid.
    since_ms: i64,
    freshness_ms: i64,
    /// The time of the latest report of each vote, by a hash of its object, its agent and its check.
    latest_ms: HashMap<u64, i64>,
    hasher: RandomState,
}

impl History {
    pub(super) fn new(ends: Offsets, freshness_ms: i64, now_ms: i64) -> Self {
        Self {
            ends,
            since_ms: now_ms.saturating_sub(freshness_ms),
            freshness_ms,
            latest_ms: HashMap::new(),
            hasher: RandomState::new(),
        }
    }

    pub(super) fn since_ms(&self) -> i64 {
        self.since_ms
    }

    pub(super) fn ends(&self) -> &Offsets {
        &self.ends
    }

    pub(super) fn contains(&self, partition: i32, offset: i64) -> bool {
        self.ends.get(&partition).is_some_and(|end| offset < *end)
    }

    /// Call this for each report of the history, before the first call of [`Self::still_counts`].
    pub(super) fn add(&mut self, report: &SourceReport, check: &CheckFields) {
        let vote = self.vote_of(report, check);
        if self.latest_ms.len() < MAX_VOTES || self.latest_ms.contains_key(&vote) {
            let latest_ms = self.latest_ms.entry(vote).or_insert(i64::MIN);
            *latest_ms = report.observed_at_ms.max(*latest_ms);
        }
    }

    pub(super) fn still_counts(
        &self,
        report: &SourceReport,
        check: &CheckFields,
        now_ms: i64,
    ) -> bool {
        let latest_ms = self.latest_ms.get(&self.vote_of(report, check));
        // Events add up, instead of replacing each other.
        let is_replaced = check.events_needed.is_none() && latest_ms > Some(&report.observed_at_ms);
        let usual_expiry_ms = report.observed_at_ms.saturating_add(self.freshness_ms);
        let expiry_ms = check.valid_until_ms.unwrap_or(usual_expiry_ms);
        let margin_ms = MAX_COPY_DELAY_MS.min(self.freshness_ms / 4);
        !is_replaced && expiry_ms > now_ms + margin_ms
    }

    fn vote_of(&self, report: &SourceReport, check: &CheckFields) -> u64 {
        self.hasher
            .hash_one((&report.object, &report.agent, &check.check_id))
    }
}

#[test]
fn only_the_latest_report_of_each_vote_counts_while_it_is_fresh() {
    const NOW: i64 = 1_000_000;
    let report = |agent: &str, age_s: i64| SourceReport {
        object: "bank".to_owned(),
        agent: agent.to_owned(),
        observed_at_ms: NOW - age_s * 1_000,
        value: Vec::new(),
    };
    let plain = CheckFields::default();
    let named = CheckFields::named("login");
    let mut lasting = CheckFields::default();
    lasting.valid_until_ms = Some(NOW + 60_000);
    let mut event = CheckFields::default();
    event.events_needed = Some(3);
    let cases = [
        (report("a", 20), &plain, true),
        (report("a", 30), &plain, false),
        (report("a", 40), &named, true),
        (report("b", 55), &plain, false),
        (report("c", 90), &lasting, true),
        (report("d", 20), &event, true),
        (report("d", 10), &event, true),
    ];
    let mut history = History::new(Offsets::new(), 60_000, NOW);
    for (report, check, _) in &cases {
        history.add(report, check);
    }
    for (index, (report, check, counts)) in cases.iter().enumerate() {
        assert_eq!(
            history.still_counts(report, check, NOW),
            *counts,
            "case {index}"
        );
    }
}
