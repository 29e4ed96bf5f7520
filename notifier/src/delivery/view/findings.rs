//! What each agent has found, as templates see it.

use common::schema::{AgentFinding, Evidence};
use serde::Serialize;

use super::{ZonedClock, evidence, one_line, words};
use crate::policy::notice::NoticeItem;

#[derive(Debug, Clone, Serialize)]
pub(super) struct FindingData {
    agent_id: String,
    /// The kind and the measurement, or else the verdict.
    pub(super) text: String,
    time: String,
    /// Is the message sent because of it?
    pub(super) is_new: bool,
}

impl FindingData {
    /// Empty if statuses say no more than their votes. `amount` writes a measurement with its unit.
    pub(super) fn all(
        item: &NoticeItem,
        clock: &ZonedClock,
        amount: impl Fn(f64) -> String,
    ) -> Vec<Self> {
        let has_content = |finding: &AgentFinding| finding.kind.is_some() || finding.rate.is_some();
        if !item.summary.is_about_findings && !item.findings.iter().any(has_content) {
            return Vec::new();
        }
        let shown = item.findings.iter().map(|finding| Self {
            agent_id: one_line(&finding.agent_id),
            text: evidence(&Evidence::new(finding.kind.clone(), finding.rate), &amount)
                .or_else(|| finding.verdict.as_deref().map(words))
                .unwrap_or_default(),
            time: clock.show(finding.rate_ms()),
            is_new: item.summary.is_new(finding),
        });
        shown.collect()
    }
}
