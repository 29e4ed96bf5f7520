//! End-to-end tests with real servers. Most of them share one Kafka and one schema registry, and each has its own
//! application id. Tests that break a broker start their own.
//!
//! `make test-all` runs all of them. `CONTRIBUTING.md` says which ones the other targets run, and how to run a few.

mod access;
mod agent_monitor;
mod agents;
mod applications;
mod backtest;
mod bad_input;
mod bans;
mod brokers;
mod busy;
mod catching_up;
mod changelog;
mod checks;
mod clients;
mod clocks;
mod cluster;
mod conditions;
mod config;
mod connections;
mod dead_letters;
mod deployments;
mod disk;
mod example_programs;
mod expected_agents;
mod fetching;
mod group_lag;
mod harness;
mod headers;
mod healing;
mod incidents;
mod installation;
mod logs;
mod mail;
mod mail_faults;
mod maintenance;
mod many;
mod metrics;
mod million;
mod misconfiguration;
mod monitors;
mod mutes;
mod night;
mod notes;
mod notifiers;
mod outages;
mod overload;
mod page;
mod panics;
mod python;
mod reads;
mod receivers;
mod recipes;
mod registry;
mod registry_ids;
mod rest;
mod restorer;
mod rounds;
mod rules_in_force;
mod sample;
mod scenarios;
mod services;
mod signatures;
mod snapshots;
mod source_topic;
mod standbys;
mod steady_load;
mod stores;
mod takeovers;
mod time;
mod timers;
mod tutorial;
mod verify;
mod watch;
mod watchdog;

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
        observed_at_ms: engine::runtime::worker::now_ms(),
        sequence,
        attack_kind: Some("http-flood".to_owned()),
        requests_per_second: Some(900.0),
        detail: None,
    }
}
