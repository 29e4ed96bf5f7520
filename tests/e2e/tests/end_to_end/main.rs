//! End-to-end tests with real servers. Most of them share one Kafka and one schema registry, and each has its own
//! application id. Tests that break a broker start their own.
//!
//! Each folder is an area, with a job of its own in CI. `tests/README.md` says what each proves, and how to run it.

mod api;
mod commands;
mod deployment;
mod example_programs;
mod failover;
mod integrations;
mod kafka;
mod notifications;
mod page;
mod reports;
mod services;

use common::schema::{SiteAttackReport, SiteAttackVerdict};

/// A report of an agent that makes its observation now.
fn report(
    object_id: &str,
    agent_id: &str,
    verdict: SiteAttackVerdict,
    sequence: i64,
) -> SiteAttackReport {
    SiteAttackReport {
        object_id: object_id.to_owned(),
        agent_id: agent_id.to_owned(),
        verdict,
        observed_at_ms: streams::worker::now_ms(),
        sequence,
        attack_kind: Some("http-flood".to_owned()),
        requests_per_second: Some(900.0),
        detail: None,
    }
}
