//! Gives reports their check fields. The id of an object says what kind of reports it gets.
//!
//! As the [model](crate::model) requires, all reports of an agent about an object count for the same length of time: one
//! freshness, or the maximum validity.

use common::schema::{CheckFields, SiteAttackReport, SiteAttackVerdict};

use super::Shape;

/// No report has check fields.
const PLAIN: &str = "site";
/// Agents have several checks. Some say how long a report holds, but their attacks end only by another report.
const CHECKS: &str = "checks";
/// Like [`CHECKS`], but incidents also end by `valid_until_ms`. These objects get a new id after each pause.
pub(super) const ENDS: &str = "ends";
/// So many agents report that the service must remove expired votes. Some of them have checks.
pub(super) const CROWD: &str = "crowd";

/// The beginnings of the ids of objects, in the proportion in which they are used.
pub(super) const KINDS: [&str; 8] = [PLAIN, CHECKS, PLAIN, ENDS, PLAIN, CHECKS, CROWD, ENDS];

/// The check fields of a report. They depend only on the report, so a report that is sent again has the same ones.
pub(super) fn fields(report: &SiteAttackReport, shape: &Shape) -> CheckFields {
    if report.object_id.starts_with(PLAIN) || report.agent_id.ends_with('1') {
        return CheckFields::default();
    }
    let fields = match report.sequence.rem_euclid(6) {
        0 | 1 => CheckFields::named("probe"),
        2 | 3 => CheckFields::named("waf"),
        _ => CheckFields::default(),
    };
    if report.agent_id.ends_with('2') {
        return fields;
    }
    let is_attack = report.verdict == SiteAttackVerdict::UnderAttack;
    let is_cut = is_attack && !report.object_id.starts_with(ENDS);
    let validity_ms = shape.max_validity_ms + i64::from(is_cut);
    fields.valid_until(report.observed_at_ms + validity_ms)
}
