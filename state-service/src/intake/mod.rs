//! Takes reports in, and writes them to the reports topic. They arrive in [`requests`], or in the records of source topics, which
//! the [`copier`] reads. Both ways lead through [`admission`].

pub(crate) mod admission;
pub(crate) mod copier;
pub(crate) mod requests;
mod rollout;
pub(crate) mod sources;
