//! A scenario together with the means to read the reports that an object has stored.

use std::ops::Deref;

use common::avro::{Decoder, registry::Registry, wire};

use super::{Scenario, checked_opinion};
use crate::votes::{StoredValue, StoredVote};

/// What decides about an object. It can be used like the scenario itself.
pub(crate) struct Judge<'a, S: Scenario> {
    scenario: &'a S,
    /// `None` unless the scenario [reads reports](Scenario::READS_REPORTS).
    reader: Option<ReportReader<'a, S>>,
}

/// The decoder of the scenario's reports, and the registry whose cache has the schemas of their writers.
type ReportReader<'a, S> = (&'a Decoder<<S as Scenario>::Report>, &'a Registry);

impl<S: Scenario> Clone for Judge<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: Scenario> Copy for Judge<'_, S> {}

impl<S: Scenario> Deref for Judge<'_, S> {
    type Target = S;

    #[inline(always)]
    fn deref(&self) -> &S {
        self.scenario
    }
}

impl<'a, S: Scenario> Judge<'a, S> {
    #[inline(always)]
    pub(crate) fn new(
        scenario: &'a S,
        decoder: &'a Decoder<S::Report>,
        registry: Option<&'a Registry>,
    ) -> Self {
        let registry = registry.filter(|_| scenario.reads_reports());
        Self {
            scenario,
            reader: registry.map(|registry| (decoder, registry)),
        }
    }

    /// A judge for whom no vote has a report.
    #[inline(always)]
    pub(crate) fn without_reports(scenario: &'a S) -> Self {
        Self {
            scenario,
            reader: None,
        }
    }

    /// Decodes a stored report; `None` if it is empty, or does not fit the scenario's type.
    pub(super) fn decode(self, report: &[u8]) -> Option<S::Report> {
        let (decoder, registry) = self.reader?;
        let (id, datum) = wire::split(report).ok()?;
        decoder.decode(&*registry.known(id)?, datum).ok()
    }

    /// Does the vote say what its report says? With too few events, it does not.
    pub(super) fn follows_report(self, vote: &StoredVote<'_>) -> bool {
        let reported = self.read(&vote.report.concat(), |report| {
            let opinion = checked_opinion(self.scenario, report).ok()?;
            Some(StoredValue::of(opinion.verdict))
        });
        let reported = reported.flatten();
        reported.is_some_and(|sent| [sent, sent.in_steps()].contains(&vote.verdict))
    }

    /// Like [`Self::decode`], but passes the report to `look` without copying its texts.
    pub(crate) fn read<T>(self, report: &[u8], look: impl FnOnce(&S::Read<'_>) -> T) -> Option<T> {
        let (decoder, registry) = self.reader?;
        let (id, datum) = wire::split(report).ok()?;
        let mut scratch = Vec::new();
        let report = decoder.read(&*registry.known(id)?, datum, &mut scratch);
        Some(look(&report.ok()?))
    }

    /// Would the scenario miss the report of this vote, only because its schema was not looked up yet?
    pub(crate) fn awaits_schema_of(self, vote: &StoredVote<'_>) -> bool {
        let value = vote.report.concat();
        let is_known = |id| {
            self.reader
                .is_some_and(|(_, registry)| registry.known(id).is_some())
        };
        // An import gives a report the id 0 if its schema is lost.
        wire::split(&value).is_ok_and(|(id, _)| id != 0 && !is_known(id))
    }
}
