//! Selects the reports that a scenario takes from the past of a source topic, when it first reads that topic.
//!
//! Only a report that would still count is copied. Older ones would look like reports that came too late, and one that its
//! agent has replaced would repeat an incident that is over. But findings count by their own times, so all of them are copied.
//!
//! The selection depends only on the [`FirstStart`], which the position stores. So a restart does not change it.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
};

use common::kafka;

use super::topic::{Offsets, SourceTopic};
use crate::intake::admission::AdmittedReport;

/// Maximum number of votes whose latest report is searched for. All reports of further votes are copied.
const MAX_VOTES: usize = 1_000_000;
/// A report that expires within this time could be late when its copy arrives; in ms.
const MAX_COPY_DELAY_MS: i64 = 10_000;

/// The moment at which an application first copied a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FirstStart {
    /// In ms since 1970.
    pub(super) at_ms: i64,
    /// The last stable offsets at that time.
    pub(super) ends: Offsets,
}

impl FirstStart {
    /// For each partition, the offset of the first record that is at most `history_ms` older than the start.
    pub(super) fn history_offsets(
        &self,
        consumer: &kafka::Consumer,
        topic: &SourceTopic,
        history_ms: i64,
    ) -> anyhow::Result<Offsets> {
        let recent = topic.offsets_since(consumer, self.at_ms.saturating_sub(history_ms))?;
        let mut offsets = topic.ends(consumer)?;
        for (partition, offset) in recent.iter().chain(&self.ends) {
            let first = offsets.entry(*partition).or_default();
            *first = (*first).min(*offset);
        }
        Ok(offsets)
    }

    /// A partition that was truncated may never reach its earlier end.
    pub(super) fn limit_to(&mut self, present_ends: &Offsets) {
        for (partition, end) in &mut self.ends {
            *end = (*end).min(*present_ends.get(partition).unwrap_or(&0));
        }
    }
}

/// The records that the topic had before the first start.
pub(crate) struct History {
    start: FirstStart,
    freshness_ms: i64,
    /// The latest report of each vote, by a hash of its object, its agent, its check and its finding.
    latest: HashMap<u64, LatestReport>,
    hasher: RandomState,
}

/// The partition and the offset of a record.
type Place = (i32, i64);

struct LatestReport {
    observed_at_ms: i64,
    /// A report without any valid time gets a slightly different one each time that it is read.
    place: Place,
}

impl History {
    pub(super) fn new(start: FirstStart, freshness_ms: i64) -> Self {
        Self {
            start,
            freshness_ms,
            latest: HashMap::new(),
            hasher: RandomState::new(),
        }
    }

    pub(super) fn ends(&self) -> &Offsets {
        &self.start.ends
    }

    pub(super) fn contains(&self, (partition, offset): Place) -> bool {
        let end = self.ends().get(&partition);
        end.is_some_and(|end| offset < *end)
    }

    /// A record with such a timestamp is ignored even if it is invalid.
    pub(super) fn is_too_old(&self, timestamp_ms: Option<i64>) -> bool {
        timestamp_ms < Some(self.start.at_ms.saturating_sub(self.freshness_ms))
    }

    /// Call this for each report of the history, before the first call of [`Self::still_counts`].
    pub(super) fn add(&mut self, place: Place, report: &AdmittedReport) {
        if report.is_kept_finding {
            return;
        }
        let vote = self.vote_of(report);
        let is_latest = match self.latest.get(&vote) {
            Some(latest) => report.observed_at_ms >= latest.observed_at_ms,
            None => self.latest.len() < MAX_VOTES,
        };
        if is_latest {
            let latest = LatestReport {
                observed_at_ms: report.observed_at_ms,
                place,
            };
            self.latest.insert(vote, latest);
        }
    }

    /// Did the report count at the first start?
    pub(super) fn still_counts(&self, place: Place, report: &AdmittedReport) -> bool {
        let latest = self.latest.get(&self.vote_of(report));
        let has_later = latest.is_some_and(|latest| {
            latest.observed_at_ms > report.observed_at_ms && latest.place != place
        });
        // Events and findings add up, instead of replacing each other.
        let is_replaced =
            has_later && report.check.events_needed.is_none() && !report.is_kept_finding;
        let usual_expiry_ms = report.observed_at_ms.saturating_add(self.freshness_ms);
        let expiry_ms = report.check.valid_until_ms.unwrap_or(usual_expiry_ms);
        let margin_ms = MAX_COPY_DELAY_MS.min(self.freshness_ms / 4);
        let arrival_ms = self.start.at_ms + margin_ms;
        !is_replaced && expiry_ms > arrival_ms || report.counts_by_own_time(arrival_ms)
    }

    fn vote_of(&self, report: &AdmittedReport) -> u64 {
        self.hasher.hash_one((
            &report.object,
            &report.agent,
            &report.check.check_id,
            &report.finding,
        ))
    }
}

#[test]
fn only_the_latest_report_of_each_vote_counts_while_it_is_fresh() {
    use common::schema::CheckFields;

    const NOW: i64 = 1_000_000;
    let report = |agent: &str, age_s: i64, check: &CheckFields| AdmittedReport {
        object: "bank".to_owned(),
        other_spelling: None,
        check: check.clone(),
        finding: None,
        is_kept_finding: false,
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
    let finding = |name: &str, age_s: i64, is_problem: bool| AdmittedReport {
        finding: Some(name.to_owned()),
        is_kept_finding: is_problem,
        ..report("e", age_s, &plain)
    };
    let cases = [
        (finding("shell", 4_000, true), true),
        (finding("shell", 90_000, true), false),
        (finding("scan", 30, true), true),
        (finding("scan", 20, false), true),
        (finding("flood", 10, true), true),
        (report("a", 20, &plain), true),
        (report("a", 30, &plain), false),
        (report("a", 40, &named), true),
        (report("b", 55, &plain), false),
        (report("c", 90, &lasting), true),
        (report("d", 20, &event), true),
        (report("d", 10, &event), true),
    ];
    let start = FirstStart {
        at_ms: NOW,
        ends: Offsets::new(),
    };
    let mut history = History::new(start, 60_000);
    for (offset, (report, _)) in (0..).zip(&cases) {
        history.add((0, offset), report);
    }
    for (offset, (report, counts)) in (0..).zip(&cases) {
        let found = history.still_counts((0, offset), report);
        assert_eq!(found, *counts, "case {offset}");
    }
}
