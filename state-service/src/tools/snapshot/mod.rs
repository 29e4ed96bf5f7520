//! The commands that read or replace the whole state: `export`, `import`, `repartition` and `reset`.

mod application;
mod backlog;
mod changelog;
mod check;
mod copies;
pub(crate) mod export;
mod file;
pub(crate) mod import;
mod journal;
mod last_rows;
mod load;
mod losses;
mod numbers;
mod plan;
mod previous;
mod progress;
mod refusals;
pub(crate) mod repartition;
mod replacement;
pub(crate) mod reset;
mod rows;
mod states;
mod topics;
