//! Programs written against the third release, `c12bd5b`. **Do not adapt them**: where they no longer compile or pass, a
//! later release has broken the programs of its users.
//!
//! `paths` names every public item, and `signatures` calls functions. The other modules are that release's own examples with their tests: a
//! `Scenario`, a `general::Scenario` and a `Service`.
//! The functions are what a `main` calls. They need Kafka, so they are only compiled. They are private, which saves
//! the time for generating their code.
#![allow(
    deprecated,
    reason = "a deprecation is a warning, but this workspace denies warnings"
)]

use std::{process::ExitCode, time::Duration};

use common::shutdown::Shutdown;
use engine::scenario::{Scenario as _, majority};
use site_attack::SiteAttack;
use state_service::processor;

#[path = "../agent-monitor/src/lib.rs"]
pub mod agent_monitor;
mod paths;
mod signatures;
#[path = "../template/src/lib.rs"]
pub mod template;
#[path = "../threat-level/src/lib.rs"]
pub mod threat_level;

/// The `main` of each kind of program.
#[expect(dead_code, reason = "only the compiler checks it")]
fn mains() -> [fn() -> ExitCode; 4] {
    [
        state_service::main::<SiteAttack>,
        state_service::main::<template::MyScenario>,
        state_service::main::<threat_level::ThreatLevel>,
        processor::main::<agent_monitor::AgentMonitor>,
    ]
}

/// Runs two services within another program.
///
/// # Errors
/// When one of them cannot go on.
#[expect(dead_code, reason = "only the compiler checks it")]
async fn run(
    threats: state_service::Config<threat_level::ThreatLevel>,
    agents: processor::Config<agent_monitor::AgentMonitor>,
) -> anyhow::Result<()> {
    state_service::run(threats, Shutdown::new()).await?;
    processor::run(agents, Shutdown::new()).await
}

/// The shipped scenario, with rules that name each field.
#[must_use]
pub fn site_attack() -> SiteAttack {
    SiteAttack::new(majority::Rules {
        freshness: Duration::from_secs(60),
        quorum: 2,
        weight: Vec::new(),
    })
}

// Checks the flags in this crate's `settings.txt`.
#[cfg(test)]
#[path = "../../0.1/src/settings.rs"]
mod settings;
