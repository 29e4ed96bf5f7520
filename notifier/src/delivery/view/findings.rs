//! What each agent has found, as templates see it.

use common::schema::{AgentFinding, Evidence};
use serde::Serialize;

use super::{ZonedClock, evidence, one_line, words};

#[derive(Debug, Clone, Serialize)]
pub(super) struct FindingData {
    agent_id: String,
    /// The kind and the measurement, or else the verdict.
    text: String,
    time: String,
}

impl FindingData {
    /// Empty if the findings say no more than the votes. `amount` writes a measurement with its unit.
    pub(super) fn all(
        findings: &[AgentFinding],
        clock: &ZonedClock,
        amount: impl Fn(f64) -> String,
    ) -> Vec<Self> {
        let has_content = |finding: &AgentFinding| finding.kind.is_some() || finding.rate.is_some();
        if !findings.iter().any(has_content) {
            return Vec::new();
        }
        let shown = findings.iter().map(|finding| Self {
            agent_id: one_line(&finding.agent_id),
            text: evidence(&Evidence::new(finding.kind.clone(), finding.rate), &amount)
                .or_else(|| finding.verdict.as_deref().map(words))
                .unwrap_or_default(),
            time: clock.show(finding.at_ms),
        });
        shown.collect()
    }
}
