//! The reports of the scenario site-attack. They are not in the crate of the scenario, because that crate depends on
//! the engine. `agent-sim report` writes reports without the engine.

use serde::{Deserialize, Serialize};

use super::Verdict;

/// Avro schema of [`SiteAttackReport`].
pub const SITE_ATTACK_REPORT: &str = include_schema!("site-attack-report.avsc");

/// What an agent reports about a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum SiteAttackVerdict {
    /// The agent sees nothing unusual.
    Clear,
    /// The site is under attack.
    UnderAttack,
}

impl Verdict for SiteAttackVerdict {
    const ALL: &'static [Self] = &[Self::Clear, Self::UnderAttack];

    fn name(self) -> &'static str {
        match self {
            Self::Clear => "CLEAR",
            Self::UnderAttack => "UNDER_ATTACK",
        }
    }
}

/// One agent's report about one site at one moment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SiteAttackReport {
    /// Id of the site, such as `shop.example.com`; also the record's key.
    pub object_id: String,
    /// Id of the agent that reports.
    pub agent_id: String,
    /// Is the site under attack?
    pub verdict: SiteAttackVerdict,
    /// When the agent made its observation, in ms since 1970.
    pub observed_at_ms: i64,
    /// Number that grows with each report of the agent. It decides which of two reports with the same time is newer.
    pub sequence: i64,
    /// The kind of attack in the agent's words, such as `http-flood`.
    #[serde(default)]
    pub attack_kind: Option<String>,
    /// The rate that the agent measured at the site.
    #[serde(default)]
    pub requests_per_second: Option<f64>,
    /// Other details that an operator may want to read.
    #[serde(default)]
    pub detail: Option<String>,
}

/// A [`SiteAttackReport`] whose strings borrow from the bytes that were decoded.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub struct SiteAttackReportRead<'r> {
    /// Id of the site, such as `shop.example.com`; also the record's key.
    pub object_id: &'r str,
    /// Id of the agent that reports.
    pub agent_id: &'r str,
    /// Is the site under attack?
    pub verdict: SiteAttackVerdict,
    /// When the agent made its observation, in ms since 1970.
    pub observed_at_ms: i64,
    /// Number that grows with each report of the agent. It decides which of two reports with the same time is newer.
    pub sequence: i64,
    /// The kind of attack in the agent's words, such as `http-flood`.
    #[serde(default)]
    pub attack_kind: Option<&'r str>,
    /// The rate that the agent measured at the site.
    #[serde(default)]
    pub requests_per_second: Option<f64>,
    /// Other details that an operator may want to read.
    #[serde(default)]
    pub detail: Option<&'r str>,
}
