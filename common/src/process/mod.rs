//! What each program needs as a process: settings, logs, metrics, shutdown, the clock, and reading its files.

pub mod config;
pub mod logging;
pub mod metrics;
pub mod output;
pub mod panics;
pub mod pem;
pub mod private_files;
pub mod recent;
pub mod shutdown;
pub mod text;
pub mod time;
pub mod watched_file;
