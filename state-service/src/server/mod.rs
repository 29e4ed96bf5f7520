//! Starts and stops a service. [`host`] has what all services do; [`scenario`] and [`service`] add the parts of their kind.

pub(crate) mod config;
mod host;
pub(crate) mod last_copy;
pub(crate) mod launcher;
pub(crate) mod manifest;
mod memory;
mod object_gauges;
pub(crate) mod replacement;
pub(crate) mod scenario;
pub(crate) mod scenario_settings;
mod schema_pins;
pub(crate) mod schemas;
pub(crate) mod service;
mod signed_commands;
mod source_topic;
pub(crate) mod stored_rules;
pub(crate) mod topics;
pub(crate) mod validation;
