//! The real numbers of a row, apart from those of its votes. The evidence, the incident and the checks are stored with whole
//! numbers, and a section of the row has the exact ones.

use common::schema::{
    Evidence, FirstReport, Incident, IncidentDetails, Pause, Peak, Phase, Severity, Taken,
};
use serde::{Deserialize, Serialize};

use super::{Object, row::ObjectRow};
use crate::scenario::Scenario;

/// Stored rows contain this type, so a change needs a new section.
#[derive(Serialize, Deserialize)]
pub(super) struct ExactNumbers {
    evidence: Option<f64>,
    peak: Option<f64>,
    /// The bits of the number of each check, and then of each awaited vote. Empty if none has one.
    checks: Vec<Option<u64>>,
}

impl<S: Scenario> Object<S> {
    /// Does the evidence or the incident have a rate that is not a whole number?
    #[inline(always)]
    pub(super) fn has_exact_rate(&self) -> bool {
        self.exact_rates() != (None, None)
    }

    #[inline(always)]
    fn exact_rates(&self) -> (Option<f64>, Option<f64>) {
        (
            self.evidence.as_ref().and_then(|one| one.exact_peak_rate),
            self.incident
                .as_ref()
                .and_then(|open| open.peak.as_ref()?.exact_rate),
        )
    }

    /// `None` if the row needs no section for them.
    pub(super) fn exact_numbers(&self) -> Option<ExactNumbers> {
        let checks = self
            .checks
            .iter()
            .flat_map(|all| all.iter())
            .map(|(_, check)| check);
        let awaited = self.grace.iter().flat_map(|all| all.awaited.values());
        let all = checks.chain(awaited.map(|one| &one.check));
        let mut checks = Vec::from_iter(all.map(|check| check.vote.number_bits));
        if checks.iter().all(Option::is_none) {
            checks.clear();
        }
        let (evidence, peak) = self.exact_rates();
        (self.has_exact_rate() || !checks.is_empty()).then_some(ExactNumbers {
            evidence,
            peak,
            checks,
        })
    }
}

impl ExactNumbers {
    pub(super) fn add_to(self, row: &mut ObjectRow) {
        if let (_, _, Some(evidence)) = &mut row.extras {
            evidence.exact_peak_rate = self.evidence;
        }
        if let Some(peak) = row.incident.as_mut().and_then(|open| open.peak.as_mut()) {
            peak.exact_rate = self.peak;
        }
        let checks = row.checks.iter_mut().flat_map(|all| all.iter_mut());
        let awaited = row
            .grace
            .iter_mut()
            .flat_map(|all| all.awaited.values_mut());
        for (check, bits) in checks
            .chain(awaited.map(|one| &mut one.check))
            .zip(self.checks)
        {
            check.vote.number_bits = bits;
        }
    }
}

/// An [`Evidence`] in a row.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Evidence")]
struct EvidenceRow {
    kind: Option<String>,
    peak_rate: Option<i64>,
    #[serde(skip)]
    exact_peak_rate: Option<f64>,
}

/// A [`Peak`] in a row.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Peak")]
struct PeakRow {
    kind: Option<String>,
    rate: Option<i64>,
    at_ms: i64,
    #[serde(skip)]
    exact_rate: Option<f64>,
}

/// An [`Incident`] in a row.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Incident")]
struct IncidentRow {
    id: String,
    verdict: String,
    severity: Severity,
    phase: Phase,
    phase_since_ms: i64,
    first_report: Option<FirstReport>,
    began_ms: i64,
    ended_ms: Option<i64>,
    over_ms: Option<i64>,
    #[serde(with = "optional_peak")]
    peak: Option<Peak>,
    pause_count: i64,
    pauses: Vec<Pause>,
    agents: Vec<String>,
    taken: Option<Taken>,
    #[serde(skip)]
    details: Option<IncidentDetails>,
}

/// Writes or reads an evidence, a peak or an incident as rows have it.
pub(super) struct InRow<T>(pub(super) T);

macro_rules! in_row {
    ($($type:ty: $row:ident),*) => {$(
        impl Serialize for InRow<&$type> {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                $row::serialize(self.0, to)
            }
        }

        impl<'de> Deserialize<'de> for InRow<$type> {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                $row::deserialize(from).map(Self)
            }
        }
    )*};
}

in_row!(Evidence: EvidenceRow, Peak: PeakRow, Incident: IncidentRow);

mod optional_peak {
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use super::{InRow, Peak};

    pub(super) fn serialize<S: Serializer>(peak: &Option<Peak>, to: S) -> Result<S::Ok, S::Error> {
        peak.as_ref().map(InRow).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Peak>, D::Error> {
        Ok(Option::<InRow<Peak>>::deserialize(from)?.map(|peak| peak.0))
    }
}
