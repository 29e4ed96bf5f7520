//! The harness of the end-to-end tests: real Kafka, a schema registry, and the programs of this workspace.
//!
//! - [`run_test`]: runs a test, and prints the ends of all logs if it fails.
//! - [`Application`]: a unique application id, the addresses of the servers, and a folder for state and logs.
//! - [`Service`]: a state service or notifier, which can be killed, stopped, suspended and restarted.
//! - [`Agents`]: a running `agent-sim`.
//! - [`Api`]: a client of the REST API.
//! - [`Browser`]: Chromium, for tests of the page.
//! - [`MockRegistry`]: a schema registry with Confluent's rules for ids and deletions.
//! - [`Topics`]: reads and writes the application's topics.
//! - [`eventually`] and [`until`]: wait for a condition, and report the last value if it is not met.
//!
//! ```no_run
//! # async fn example() -> anyhow::Result<()> {
//! use e2e::{TIMEOUT, run_test, until};
//!
//! run_test("attack", async |app| {
//!     let a = app.state_service("a", &[("quorum", "1")])?;
//!     a.ready().await?;
//!     let report = ["report", "shop.example.com", "UNDER_ATTACK", "--agent", "me"];
//!     app.agents("me", &report)?.finished().await?;
//!     let api = a.api().await?;
//!     let verdict = async || Ok(api.get("shop.example.com").await?.map(|state| state.verdict));
//!     until("the site is under attack", TIMEOUT, verdict, |v| {
//!         v.as_deref() == Some("UNDER_ATTACK")
//!     })
//!     .await?;
//!     Ok(())
//! })
//! .await
//! # }
//! ```

pub mod api;
mod application;
mod binaries;
mod browser;
mod flags;
mod log;
mod metrics;
mod mock_registry;
mod runner;
mod service;
pub mod topics;

pub use api::Api;
pub use application::Application;
pub use binaries::{binary, installed, require};
pub use browser::Browser;
pub use log::Log;
pub use metrics::Metrics;
pub use mock_registry::MockRegistry;
pub use runner::{TIMEOUT, eventually, run_test, run_test_with, shared_servers, until};
pub use service::{Agents, Service};
pub use topics::{Topics, published};
