//! The README, the tutorial, the installer and the shipped manifests work as written.

mod harness;
mod installation;
mod invalid_settings;
pub(crate) mod manifests;
mod registry;
mod tutorial;
