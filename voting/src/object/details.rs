//! The stored form of an incident's details. They have two sections, because older rows have only the first, or none.

use common::schema::{AgentFinding, IncidentDetails, VerdictChange};
use serde::{Serialize, Serializer};

use crate::votes::row_part::append;

/// The first section's part of an [`AgentFinding`]: its agent, verdict, kind, rate and time.
type StoredFinding = (String, Option<String>, Option<String>, Option<f64>, i64);
/// The second section's part of an [`AgentFinding`]: its first rate, the time of its highest, and the number of its kind.
type LaterFinding = (Option<f64>, Option<i64>, Option<i64>);
/// The second section: whether the incident is about findings, the counts of findings left out, of kinds and of changes, the
/// changes, and the findings. Those without any such value may be missing at the end.
type LaterDetails = (bool, [i64; 3], Vec<VerdictChange>, Vec<LaterFinding>);

/// Writes findings as [`StoredFinding`]s.
struct FindingsInRow<'d>(&'d [AgentFinding]);

impl Serialize for FindingsInRow<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let all = self.0.iter();
        to.collect_seq(all.map(|one| (&one.agent_id, &one.verdict, &one.kind, one.rate, one.at_ms)))
    }
}

/// The fields come last, and as JSON, because postcard cannot read a value whose type it does not know.
pub(super) fn encode(details: &IncidentDetails) -> Vec<u8> {
    let findings = FindingsInRow(&details.findings);
    let mut bytes = Vec::with_capacity(details.bytes() / 2);
    append(
        &mut bytes,
        &(
            &details.cause,
            findings,
            details.action_count,
            &details.actions,
        ),
    );
    if let Some(fields) = &details.fields {
        serde_json::to_writer(&mut bytes, fields).expect("fields are valid JSON");
    }
    bytes
}

/// The content of the second section; `None` if it would say nothing.
pub(super) fn later_part(details: &IncidentDetails) -> Option<impl Serialize> {
    let later = |one: &AgentFinding| (one.first_rate, one.peak_ms, one.kind_number);
    let last = details
        .findings
        .iter()
        .rposition(|one| later(one) != LaterFinding::default());
    let findings = Vec::from_iter(
        details.findings[..last.map_or(0, |last| last + 1)]
            .iter()
            .map(later),
    );
    let counts = [
        details.findings_left_out,
        details.kind_count,
        details.change_count,
    ];
    let is_needed = details.is_about_findings || counts != [0; 3] || !findings.is_empty();
    is_needed.then_some((
        details.is_about_findings,
        counts,
        &details.changes,
        findings,
    ))
}

/// Removes all that the second section has.
pub(super) fn remove_later_part(details: &mut IncidentDetails) {
    set_later_part(details, LaterDetails::default());
}

fn set_later_part(
    details: &mut IncidentDetails,
    (is_about_findings, counts, changes, findings): LaterDetails,
) {
    details.is_about_findings = is_about_findings;
    [
        details.findings_left_out,
        details.kind_count,
        details.change_count,
    ] = counts;
    details.changes = changes;
    let mut findings = findings.into_iter();
    for one in &mut details.findings {
        (one.first_rate, one.peak_ms, one.kind_number) = findings.next().unwrap_or_default();
    }
}

pub(super) fn decode(bytes: &[u8], later_part: Option<&[u8]>) -> Result<IncidentDetails, String> {
    let ((cause, findings, action_count, actions), json): ((_, Vec<StoredFinding>, _, _), _) =
        postcard::take_from_bytes(bytes).map_err(|e| e.to_string())?;
    let findings = findings
        .into_iter()
        .map(|(agent_id, verdict, kind, rate, at_ms)| AgentFinding {
            agent_id,
            verdict,
            kind,
            rate,
            at_ms,
            first_rate: None,
            peak_ms: None,
            kind_number: None,
        });
    let fields = (!json.is_empty()).then(|| serde_json::from_slice(json));
    let mut details = IncidentDetails {
        cause,
        findings: findings.collect(),
        fields: fields.transpose().map_err(|e| e.to_string())?,
        action_count,
        actions,
        ..IncidentDetails::default()
    };
    if let Some(bytes) = later_part {
        set_later_part(
            &mut details,
            postcard::from_bytes(bytes).map_err(|e| e.to_string())?,
        );
    }
    Ok(details)
}
