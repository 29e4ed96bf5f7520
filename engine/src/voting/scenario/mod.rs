//! Scenarios: one trusted state per object, decided by the latest report of each agent.
//!
//! A [`Scenario`] defines what a report means and how the votes decide. This module stores the reports, keeps the tally
//! up to date, expires the votes of silent agents, applies the commands of operators, and publishes the state whenever
//! it changes.

use std::borrow::Cow;

use common::schema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub mod address;
pub mod general;
mod verdicts;
pub(crate) mod vocabulary;

pub use super::{
    rules::{histogram, majority},
    votes::{Decision, Measurement, Opinion, Tally},
};
use crate::compat::in_general::default_meaning;
#[doc(hidden)]
pub use crate::compat::in_scenario::*;
pub use common::schema::{Severity, Verdict};
use general::Case;

/// Implement this trait to create a shared-state service.
pub trait Scenario: Send + Sync + 'static {
    /// Default application id. It is also the field `scenario` of each published state.
    const NAME: &'static str;
    /// Avro schema of [`Self::Report`].
    const REPORT_SCHEMA: &'static str;
    /// The report of one agent about one object.
    type Report: Serialize + DeserializeOwned + Send;
    /// A borrowed form of [`Self::Report`] for fast reading: the same fields in the order of the schema, with `&'r str`
    /// for strings. It must have all fields, because it is also used to validate a report before it is stored.
    /// [`Self::Report`] itself can be used too, at the cost of one allocation per string.
    type Read<'r>: Deserialize<'r>;
    /// The possible verdicts about an object.
    type Verdict: Verdict;
    /// A running count of the fresh votes of an object.
    type Tally: Tally<Self::Verdict>;
    /// The rules, which are configured with command-line flags.
    type Rules: clap::Args + Clone + std::fmt::Debug + Send + Sync;

    /// Creates the scenario with these rules.
    fn new(rules: Self::Rules) -> Self;

    /// Validates the rules. Returns one sentence for each mistake.
    fn check(_rules: &Self::Rules) -> Vec<String> {
        Vec::new()
    }

    /// A text that is equal for all spellings of the same rules, such as `60s` and `1m`, and differs for other rules. It must not
    /// have secrets. When it changes, the service decides again about all stored objects. With `None`, the service does so
    /// after each change of a flag. By default, only the types of [`majority`] have a meaning.
    #[must_use]
    fn meaning(rules: &Self::Rules) -> Option<String> {
        default_meaning(rules)
    }

    /// The question that the agents answer, such as `Is this site down?`. The page shows it in its headline.
    fn question(&self) -> Option<&str> {
        None
    }

    /// The canonical spelling of an object id. Reports and requests in any spelling then reach the same object. Applied
    /// to its own result, this function must return the same text.
    #[must_use]
    fn canonical(object_id: &str) -> Cow<'_, str> {
        Cow::Borrowed(object_id)
    }

    /// Checks a report before its vote counts. By default, every report is accepted.
    ///
    /// # Errors
    /// If the report is invalid. It becomes a dead letter with the returned explanation.
    fn validate(&self, _report: &Self::Read<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Extracts the vote from a report.
    fn opinion<'r>(&self, report: &'r Self::Read<'_>) -> Opinion<'r, Self::Verdict>;

    /// What the agent measured, according to its report. While the verdict of an object is not normal, its states
    /// include the highest measured rate. Reports that vote for a normal verdict do not count for that. By default,
    /// reports measure nothing.
    fn measurement<'r>(&self, _report: &'r Self::Read<'_>) -> Measurement<'r> {
        Measurement::default()
    }

    /// The unit of [`Measurement::rate`], such as `ms`. By default, it is per second.
    #[must_use]
    fn unit() -> &'static str {
        schema::PER_SECOND
    }

    /// How long a vote counts after its observation, in ms.
    fn freshness_ms(&self) -> i64;

    /// Decides the state from the fresh votes.
    fn decide(&self, tally: &Self::Tally) -> Decision<Self::Verdict>;

    /// Decides the state with more knowledge than the tally, such as the previous verdict. By default, calls
    /// [`Self::decide`], which the engine does not call directly.
    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Self::Verdict>
    where
        Self: Sized,
    {
        self.decide(case.tally)
    }

    /// Says in a few words why the votes have this result, for the API, the page and mails. `verdict` is `None` if the
    /// state is undetermined. Called when a state is published or read, and not for each report. Only the first 200 bytes
    /// are used.
    fn why(&self, _case: &Case<'_, Self>, _verdict: Option<Self::Verdict>) -> Option<String>
    where
        Self: Sized,
    {
        None
    }

    /// Return a vote if the agents share an object's traffic, so that each sees only some of its events. Their events then count
    /// together, and each agent that takes part gives this vote. By default, each agent must reach the threshold alone.
    fn vote_of_combined_events(&self) -> Option<Self::Verdict> {
        None
    }

    /// An object is decided again after this time in ms, even without a new report. Return a time if
    /// [`Self::decide_case`] depends on [`Case::now_ms`]. An object without fresh votes is decided again only during an
    /// alarm. By default, only reports, expiries and operators cause a decision.
    fn decides_every_ms(&self) -> Option<i64> {
        None
    }
}
