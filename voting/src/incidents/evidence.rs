//! The evidence of an object: the highest measurement of its agents since its verdict was last normal.
//!
//! An object has no evidence while its verdict is normal. When the verdict stops being normal, the stored reports of
//! all votes are decoded again to find the highest measurement so far. From then on, each new report can only raise it.

use std::{collections::BTreeMap, sync::Arc};

use common::{
    avro::{Schema, wire},
    schema::{Evidence, number::split_rate, urls::without_secrets},
};

use crate::{
    scenario::{Scenario, VoteOf, measurement},
    update::{Codecs, ScenarioProcessor},
    votes::{Measurement, StoredVote, Votes, first_report::TroubleThreshold},
};

/// Maximum length of [`Measurement::kind`], in bytes. The kind is written into each state, and must leave room for the
/// votes.
const MAX_KIND_BYTES: usize = 1_000;

/// Initial size of the buffer for a report, in bytes. Most reports are shorter.
pub(crate) const USUAL_REPORT_BYTES: usize = 256;

/// Replaces the evidence if the measured rate is higher. The kind is always the one that was reported with the highest
/// rate.
#[inline]
pub(crate) fn raise(evidence: &mut Option<Box<Evidence>>, measured: Measurement<'_>) {
    let rate = measured.rate.filter(|rate| rate.is_finite());
    if measured.kind.is_none() && rate.is_none() {
        return;
    }
    if evidence
        .as_ref()
        .is_some_and(|known| known.measured() >= rate)
    {
        return;
    }
    let kind = measured.kind.map(without_secrets);
    let kind = kind
        .as_deref()
        .map(|kind| &kind[..kind.floor_char_boundary(MAX_KIND_BYTES)]);
    let known = evidence.get_or_insert_with(|| Box::new(Evidence::new(None, None)));
    (known.peak_rate, known.exact_peak_rate) = split_rate(rate);
    if known.kind.as_deref() != kind {
        known.kind = kind.map(str::to_owned);
    }
}

/// For each kind of trouble: how many reports give it, and their highest measurement.
#[derive(Default)]
pub(crate) struct KindTally(BTreeMap<String, (usize, Option<i64>)>);

impl KindTally {
    pub(crate) fn add(&mut self, measured: Measurement<'_>) {
        let Some(kind) = measured.kind.map(without_secrets) else {
            return;
        };
        let kind = &kind[..kind.floor_char_boundary(MAX_KIND_BYTES)];
        let (reports, highest) = self.0.entry(kind.to_owned()).or_default();
        *reports += 1;
        *highest = split_rate(measured.rate).0.max(*highest);
    }

    /// Of equally frequent kinds, the one with the highest measurement wins, as in the evidence.
    pub(crate) fn most_frequent(self) -> Option<String> {
        let (kind, _) = self.0.into_iter().max_by_key(|(_, tally)| *tally)?;
        Some(kind)
    }
}

impl<S: Scenario> ScenarioProcessor<S> {
    /// See [`Codecs::measure_votes`].
    pub(crate) fn measure_votes(&self, votes: &Votes, found: impl FnMut(Measurement<'_>, i64)) {
        self.codecs.measure_votes(&self.scenario, votes, found);
    }
}

impl<S: Scenario> Codecs<S> {
    /// Passes the measurement and the time of each fresh report of trouble to `found`. A report whose schema this process
    /// has not looked up yet is skipped. That can only happen after a takeover at which the registry did not answer.
    #[cold]
    pub(crate) fn measure_votes(
        &self,
        scenario: &S,
        votes: &Votes,
        found: impl FnMut(Measurement<'_>, i64),
    ) {
        let threshold = TroubleThreshold::new(scenario.trouble_from());
        self.measure_some_votes(scenario, votes, |vote| threshold.is_reached_by(vote), found);
    }

    /// Like [`Self::measure_votes`], for the fresh votes that are wanted.
    pub(crate) fn measure_some_votes(
        &self,
        scenario: &S,
        votes: &Votes,
        is_wanted: impl Fn(VoteOf<S>) -> bool,
        mut found: impl FnMut(Measurement<'_>, i64),
    ) {
        self.read_votes(votes, is_wanted, |report, vote| {
            found(measurement(scenario, report), vote.observed_at_ms);
        });
    }

    /// Passes the measurement in a stored report to `found`. It is empty if the report is lost, or its schema is unknown.
    pub(crate) fn measure_report(
        &self,
        scenario: &S,
        value: &[u8],
        found: impl FnOnce(Measurement<'_>),
    ) {
        let mut converted = Vec::new();
        if let Ok((id, datum)) = wire::split(value)
            && let Some(writer) = self.registry.as_ref().and_then(|all| all.known(id))
            && let Ok(report) = self.report.read(&writer, datum, &mut converted)
        {
            found(measurement(scenario, &report));
        } else {
            found(Measurement::default());
        }
    }

    /// Passes each fresh vote that is wanted to `found`, with its report.
    fn read_votes<'v>(
        &self,
        votes: &'v Votes,
        is_wanted: impl Fn(VoteOf<S>) -> bool,
        mut found: impl FnMut(&S::Read<'_>, &StoredVote<'v>),
    ) {
        let Some(registry) = &self.registry else {
            return;
        };
        let mut schema = None;
        let mut report = Vec::with_capacity(USUAL_REPORT_BYTES);
        for vote in votes.iter().filter(|vote| vote.counted) {
            if !vote.verdict.read::<VoteOf<S>>().is_some_and(&is_wanted) {
                continue;
            }
            vote.copy_report_to(&mut report);
            let Ok((id, datum)) = wire::split(&report) else {
                continue;
            };
            // Nearly all reports have the same schema, so the schema of the previous report is tried first.
            schema = schema
                .filter(|known: &Arc<Schema>| known.id == id)
                .or_else(|| registry.known(id));
            let mut converted = Vec::new();
            if let Some(writer) = &schema
                && let Ok(report) = self.report.read(writer, datum, &mut converted)
            {
                found(&report, &vote);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_that_most_reports_give_wins() {
        let (expired, dns) = (Some("expired"), Some("dns"));
        for (reports, expected) in [
            (&[(None, 9.0)][..], None),
            (&[(dns, 2_000.0), (expired, 60.0), (expired, 60.0)], expired),
            (&[(dns, 2_000.0), (expired, 60.0)], dns),
            (&[(None, 9.0), (None, 9.0), (dns, 1.0)], dns),
        ] {
            let mut tally = KindTally::default();
            for (kind, latency) in reports {
                tally.add(Measurement::new(*kind, Some(*latency)));
            }
            assert_eq!(tally.most_frequent().as_deref(), expected, "{reports:?}");
        }
    }

    #[test]
    fn the_highest_rate_counts_with_its_kind() {
        type Case<'a> = (
            &'a [(Option<&'a str>, Option<f64>)],
            Option<(Option<&'a str>, Option<i64>)>,
        );
        let cases: [Case<'_>; 8] = [
            (&[], None),
            (&[(None, None)], None),
            (&[(None, Some(f64::NAN))], None),
            (
                &[(Some("a"), None), (Some("b"), None)],
                Some((Some("a"), None)),
            ),
            (
                &[(Some("a"), None), (None, Some(0.6))],
                Some((None, Some(1))),
            ),
            (
                &[(Some("a"), Some(9.0)), (Some("b"), Some(8.0))],
                Some((Some("a"), Some(9))),
            ),
            (
                &[(Some("a"), Some(9.0)), (Some("b"), Some(9.0))],
                Some((Some("a"), Some(9))),
            ),
            (
                &[(Some("a"), Some(9.0)), (Some("b"), Some(1e99))],
                Some((Some("b"), Some(i64::MAX))),
            ),
        ];
        for (measured, expected) in cases {
            let mut evidence = None;
            for (kind, rate) in measured {
                raise(
                    &mut evidence,
                    Measurement {
                        kind: *kind,
                        rate: *rate,
                    },
                );
            }
            let found = evidence
                .as_deref()
                .map(|e| (e.kind.as_deref(), e.peak_rate));
            assert_eq!(found, expected, "{measured:?}");
        }
        let mut evidence = None;
        let long = "ä".repeat(MAX_KIND_BYTES);
        raise(
            &mut evidence,
            Measurement {
                kind: Some(&long),
                rate: None,
            },
        );
        assert_eq!(evidence.unwrap().kind.unwrap().len(), MAX_KIND_BYTES);
    }
}
