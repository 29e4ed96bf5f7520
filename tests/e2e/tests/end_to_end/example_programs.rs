//! Lets `make test` check and lint the programs that it does not start. Nothing calls them here, so the compiler does
//! not generate the code of their services.
#![expect(dead_code, reason = "only the compiler checks them")]

#[path = "../../../../scenarios/agent-monitor/src/main.rs"]
mod agent_monitor;
#[path = "../../../../tests/counter/src/main.rs"]
mod counter;
#[path = "../../../../scenarios/domain-attacks/src/main.rs"]
mod domain_attacks;
#[path = "../../../../scenarios/link-health/src/main.rs"]
mod link_health;
#[path = "../../../../scenarios/payments/src/main.rs"]
mod payments;
#[path = "../../../../scenarios/template/src/main.rs"]
mod template;
#[path = "../../../../scenarios/threat-level/src/main.rs"]
mod threat_level;
