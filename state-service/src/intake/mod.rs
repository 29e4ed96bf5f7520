//! Takes reports in, and writes them to the reports topic.
//!
//! They arrive in [`requests`], or in the records of source topics: the [`copier`] reads those, and [`sources`] finds the reports
//! in each. Both ways lead through [`admission`].

pub(crate) mod admission;
pub(crate) mod copier;
pub(crate) mod doubts;
pub(crate) mod origin;
pub(crate) mod requests;
mod rollout;
pub(crate) mod sources;
