//! Is a link up? A scenario that implements every method, with a tally and rules of its own.

use std::time::Duration;

use common::schema::Verdict;
use engine::scenario::{Decision, Opinion, Scenario, Tally};
use serde::{Deserialize, Serialize};

/// One probe's measurement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The link.
    pub object_id: String,
    /// The probe.
    pub agent_id: String,
    /// When it measured, in ms since 1970.
    pub observed_at_ms: i64,
    /// Orders measurements of the same millisecond.
    pub sequence: i64,
    /// Does the link answer?
    pub up: bool,
    /// Packets lost, in percent.
    pub loss: Option<f64>,
}

/// The same, borrowed from the record.
#[derive(Deserialize)]
#[allow(missing_docs)]
pub struct LinkReportRead<'r> {
    pub object_id: &'r str,
    pub agent_id: &'r str,
    pub observed_at_ms: i64,
    pub sequence: i64,
    pub up: bool,
    pub loss: Option<f64>,
}

/// The schema of a report.
pub const SCHEMA: &str = r#"{"type": "record", "name": "LinkReport", "namespace": "example", "fields": [
    {"name": "object_id", "type": "string"},
    {"name": "agent_id", "type": "string"},
    {"name": "observed_at_ms", "type": "long"},
    {"name": "sequence", "type": "long"},
    {"name": "up", "type": "boolean"},
    {"name": "loss", "type": ["null", "double"], "default": null}
]}"#;

/// The state of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    /// It answers.
    Up,
    /// It does not.
    Down,
}

impl Verdict for Link {
    const ALL: &'static [Self] = &[Self::Up, Self::Down];

    fn name(self) -> &'static str {
        match self {
            Self::Up => "UP",
            Self::Down => "DOWN",
        }
    }
}

/// Weights of those who see the link up, and of those who see it down.
#[derive(Debug, Default)]
pub struct Sides {
    up: u32,
    down: u32,
}

impl Tally<Link> for Sides {
    fn add(&mut self, verdict: Link, weight: u32) {
        match verdict {
            Link::Up => self.up += weight,
            Link::Down => self.down += weight,
        }
    }

    fn subtract(&mut self, verdict: Link, weight: u32) {
        match verdict {
            Link::Up => self.up -= weight,
            Link::Down => self.down -= weight,
        }
    }
}

/// The rules, as flags.
#[derive(Debug, Clone, clap::Args)]
pub struct Rules {
    /// How long a measurement counts
    #[arg(long, default_value = "30s", value_parser = humantime::parse_duration)]
    pub keep: Duration,
    /// Fewer probes decide nothing
    #[arg(long, default_value_t = 2)]
    pub probes: u32,
}

/// The scenario.
pub struct LinkHealth(Rules);

impl Scenario for LinkHealth {
    const NAME: &'static str = "link-health";
    const REPORT_SCHEMA: &'static str = SCHEMA;
    type Report = LinkReport;
    type Read<'r> = LinkReportRead<'r>;
    type Verdict = Link;
    type Tally = Sides;
    type Rules = Rules;

    fn new(rules: Rules) -> Self {
        Self(rules)
    }

    fn check(rules: &Rules) -> Vec<String> {
        let wrong = rules.probes == 0;
        wrong
            .then(|| "probes: must be at least 1".to_owned())
            .into_iter()
            .collect()
    }

    fn opinion<'r>(&self, report: &'r LinkReportRead<'_>) -> Opinion<'r, Link> {
        let lossy = report.loss.is_some_and(|loss| loss > 50.0);
        Opinion {
            object_id: report.object_id,
            agent_id: report.agent_id,
            verdict: if report.up && !lossy {
                Link::Up
            } else {
                Link::Down
            },
            weight: 1,
            observed_at_ms: report.observed_at_ms,
            sequence: report.sequence,
        }
    }

    fn freshness_ms(&self) -> i64 {
        i64::try_from(self.0.keep.as_millis()).unwrap_or(i64::MAX)
    }

    fn decide(&self, tally: &Sides) -> Decision<Link> {
        if tally.up + tally.down < self.0.probes {
            return Decision::NoQuorum;
        }
        match tally.up.cmp(&tally.down) {
            std::cmp::Ordering::Greater => Decision::Verdict(Link::Up),
            std::cmp::Ordering::Less => Decision::Verdict(Link::Down),
            std::cmp::Ordering::Equal => Decision::Tie,
        }
    }
}
