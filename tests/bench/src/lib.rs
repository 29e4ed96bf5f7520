//! Compares shared-state with Kafka Streams. Both do the same work with the same reports, on the same machine and
//! broker.
//!
//! - [`systems`]: the two systems, and their settings.
//! - [`work`]: the measurements, such as a drain or a restore.
//! - [`lab`]: the servers. [`load`] and [`input`]: the reports. [`topic`]: the topics that the systems write.
//! - [`machine`]: CPU time and memory of a process.
//! - [`run`]: a run of several measurements. [`results`]: their values. [`targets`]: the required ratios.
//! - [`report`], [`plots`], [`document`]: the output. [`flame`]: flame graphs.

pub mod document;
pub mod flame;
pub mod input;
pub mod lab;
pub mod load;
pub mod machine;
pub mod plots;
pub mod progress;
pub mod report;
pub mod results;
pub mod run;
pub mod systems;
pub mod targets;
pub mod topic;
pub mod traffic;
pub mod work;
