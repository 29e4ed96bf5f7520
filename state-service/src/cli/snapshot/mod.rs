//! The commands `export`, `import` and `repartition`.

mod application;
mod backlog;
mod changelog;
mod check;
pub(super) mod export;
mod file;
pub(super) mod import;
mod load;
mod progress;
pub(super) mod repartition;
mod states;
