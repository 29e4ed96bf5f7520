//! Programs that follow the manual of release 0.10 (`aae829bd`). **Do not adapt them**: where they no longer compile or pass, the
//! programs of users are broken too.
//!
//! The modules are that release's template and examples, with their tests. `host_compromise` is the template after the steps of
//! its guide "Your own scenario".
//!
//! The folders `mappings`, `rules` and `sensors` have that release's mappings and rule files, which users have copied.
//! `backtests.json` has what its `backtest` printed for them, mostly with the input in `samples`. That test needs the service's
//! binary, so it is in `state-service/tests/stored_data/previous_release.rs`.

use std::process::ExitCode;

use common::{
    process::shutdown::Shutdown,
    schema::{Fields, ObjectState},
};
use state_service::processor;

#[path = "../agent-monitor/src/lib.rs"]
pub mod agent_monitor;
#[path = "../domain-attacks/src/lib.rs"]
pub mod domain_attacks;
#[expect(missing_docs, reason = "the guide leaves a field without a comment")]
#[path = "../host-compromise/src/lib.rs"]
pub mod host_compromise;
#[path = "../link-health/src/lib.rs"]
pub mod link_health;
#[path = "../payments/src/lib.rs"]
pub mod payments;
#[path = "../template/src/lib.rs"]
pub mod template;
#[path = "../threat-level/src/lib.rs"]
pub mod threat_level;

// The functions need Kafka, so they are only compiled. They are private, which saves the time for generating their code.

#[expect(dead_code, reason = "only the compiler checks it")]
fn mains() -> [fn() -> ExitCode; 7] {
    [
        state_service::main::<template::MyScenario>,
        state_service::main::<host_compromise::HostCompromise>,
        state_service::main::<payments::Payments>,
        state_service::main::<link_health::LinkHealth>,
        state_service::main::<threat_level::ThreatLevel>,
        processor::main::<agent_monitor::AgentMonitor>,
        processor::main::<domain_attacks::DomainAttacks>,
    ]
}

#[expect(dead_code, reason = "only the compiler checks it")]
async fn run_within_another_program() -> anyhow::Result<()> {
    let config: state_service::Config<payments::Payments> = engine::clap::Parser::parse();
    state_service::run(config, Shutdown::new()).await
}

#[expect(dead_code, reason = "only the compiler checks it")]
fn consume(state: ObjectState) -> Option<Fields> {
    state.fields
}

#[cfg(test)]
mod settings;
