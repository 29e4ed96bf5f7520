//! All that you need to write and test a scenario: a service that decides one trusted state for each object from the reports of
//! many agents, exactly once, on Kafka.
//!
//! To build such a service, implement [`Scenario`](scenario::Scenario): say what a report means and how the votes
//! decide. The engine stores the votes, expires those of silent agents, applies the commands of operators, and publishes
//! each change of state. `state_service::main::<YourScenario>()` then is the whole program.
//!
//! # A scenario
//!
//! Probes report whether a site is down, and the majority decides:
//!
//! ```
//! use engine::{
//!     scenario::{Decision, Opinion, Scenario, majority},
//!     serde::{Deserialize, Serialize},
//!     testing::TestDriver,
//! };
//!
//! #[derive(Clone, Serialize, Deserialize)]
//! #[serde(crate = "engine::serde")]
//! struct Report {
//!     site: String,
//!     probe: String,
//!     at_ms: i64,
//!     is_down: bool,
//! }
//!
//! engine::verdicts! {
//!     /// The state of a site.
//!     enum Site { Up = "UP" Normal, Down = "DOWN" Critical }
//! }
//!
//! struct SiteDown(majority::Rules);
//!
//! impl Scenario for SiteDown {
//!     const NAME: &'static str = "site-down";
//!     const REPORT_SCHEMA: &'static str = r#"{"type": "record", "name": "SiteReport", "fields": [
//!         {"name": "site", "type": "string"}, {"name": "probe", "type": "string"},
//!         {"name": "at_ms", "type": "long"}, {"name": "is_down", "type": "boolean"}]}"#;
//!     type Report = Report;
//!     type Read<'r> = Report;
//!     type Verdict = Site;
//!     type Tally = majority::Count<Site>;
//!     // The flags --quorum, --freshness and --weight.
//!     type Rules = majority::Rules;
//!
//!     fn new(rules: majority::Rules) -> Self {
//!         Self(rules)
//!     }
//!
//!     fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, Site> {
//!         let verdict = if report.is_down { Site::Down } else { Site::Up };
//!         Opinion::new(&report.site, &report.probe, verdict, report.at_ms)
//!     }
//!
//!     fn freshness_ms(&self) -> i64 {
//!         self.0.freshness_ms()
//!     }
//!
//!     fn decide(&self, tally: &Self::Tally) -> Decision<Site> {
//!         self.0.decide(tally)
//!     }
//! }
//!
//! // A test runs the same code as a service, without a broker.
//! let now_ms = 1_700_000_000_000;
//! let mut driver = TestDriver::new(SiteDown::new(majority::Rules::default()), now_ms);
//! for (probe, is_down) in [("paris", true), ("tokyo", true), ("lima", false)] {
//!     let site = "a.example".to_owned();
//!     let probe = probe.to_owned();
//!     driver.report("a.example", &Report { site, probe, at_ms: now_ms, is_down });
//! }
//! assert_eq!(driver.state("a.example").unwrap().verdict, "DOWN");
//! ```
//!
//! # Where to go next
//!
//! | To | see |
//! |---|---|
//! | decide by who has voted, validate reports, or explain a verdict | [`scenario`] |
//! | decide by majority, or by k of n | [`scenario::majority`] |
//! | vote with numbers instead of verdicts | [`scenario::Histogram`] |
//! | test expiry, commands, restarts and random histories | [`testing`] |
//! | write a service that does not vote | [`service`] |
//! | read published states, or send commands | [`schema`] |
//!
//! These four modules are the public API. This crate has only the test drivers, and does not know how a service is started or
//! served. The implementation is in the crates `streams` and `voting`, whose other names can change with any release.

pub mod testing;

#[doc(inline)]
pub use {
    common::schema,
    streams::service,
    voting::{scenario, verdicts},
};

// What scenarios and services need for their reports, settings and tests, so that they can depend on this crate and on
// `state-service` alone. With serde's macros, add `#[serde(crate = "engine::serde")]`.
pub use {clap, humantime, serde};

#[cfg(test)]
mod tests;
